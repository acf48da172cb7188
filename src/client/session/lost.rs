//! The ways in which an operation can end without a result.

use crate::cause::{Cause, Wait};
use mooseng_core::errno::Errno;

/// Why an operation has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lost {
    /// The session ended; the operation may have been executed.
    Expired,
    /// No answer before the operation deadline; it may yet be executed.
    TimedOut,
    /// The operation was not sent, because one before it was given up.
    GivenUp,
    /// The operation was not sent, because the masters give the client no session any more.
    Denied,
    /// The client is closed.
    Closed,
}

impl From<Lost> for Errno {
    fn from(lost: Lost) -> Errno {
        match lost {
            Lost::Denied => Errno::EACCES,
            Lost::Expired => Cause::SessionEnded.into(),
            Lost::TimedOut => Cause::Timeout(Wait::Masters).into(),
            Lost::GivenUp => Cause::BehindTimeout.into(),
            Lost::Closed => Cause::Closed.into(),
        }
    }
}
