//! Why an administrator's call has failed, and which gRPC code says so.

use crate::mounts::own_session::Stop;
use mooseng_core::errno::Errno;
use mooseng_raft::ProposeError;
use mooseng_wire::{Refusal, RefusalCode};
use tonic::{Code, Status};

/// Why a call was not carried out: a gRPC code and one line for the administrator.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) code: Code,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(code: Code, message: impl Into<String>) -> Failure {
        Failure { code, message: message.into() }
    }

    /// The request is wrong, whatever the state of the cluster.
    pub(super) fn invalid(message: impl Into<String>) -> Failure {
        Failure::new(Code::InvalidArgument, message)
    }

    /// The state of the cluster does not allow the request.
    pub(super) fn not_now(message: impl Into<String>) -> Failure {
        Failure::new(Code::FailedPrecondition, message)
    }

    /// The request names something that does not exist.
    pub(super) fn not_found(message: impl Into<String>) -> Failure {
        Failure::new(Code::NotFound, message)
    }

    /// The leader's own operations on `what` have stopped.
    pub(super) fn of(what: &str, stop: Stop) -> Failure {
        match stop {
            Stop::Failed(errno) => Failure::errno(what, errno),
            Stop::Refused(refusal) => refusal.into(),
        }
    }

    /// The namespace has refused an operation on `what`, for example a path.
    pub(super) fn errno(what: &str, errno: Errno) -> Failure {
        let code = match errno {
            Errno::ENOENT | Errno::ENOTDIR => Code::NotFound,
            Errno::EINVAL | Errno::ENAMETOOLONG | Errno::EISDIR => Code::InvalidArgument,
            Errno::EEXIST => Code::AlreadyExists,
            Errno::ENOSPC => Code::ResourceExhausted,
            _ => Code::FailedPrecondition,
        };
        Failure::new(code, format!("{what}: {errno}"))
    }
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Failure {
        let code = match error {
            // The call was certainly not carried out. The administrator may repeat it.
            ProposeError::NotLeader(_) | ProposeError::Busy => Code::Unavailable,
            ProposeError::Refused(_) => Code::FailedPrecondition,
            ProposeError::Unknown(_) | ProposeError::Deadline => Code::Unknown,
        };
        Failure::new(code, error.to_string())
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        let code = match refusal.code {
            RefusalCode::BadRequest => Code::FailedPrecondition,
            RefusalCode::Internal => Code::Unknown,
            RefusalCode::Denied => Code::PermissionDenied,
            _ => Code::Unavailable,
        };
        Failure::new(code, refusal.to_string())
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Status {
        Status::new(failure.code, failure.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_become_codes_that_say_whether_to_repeat_the_call() {
        let code = |error: ProposeError| Failure::from(error).code;
        assert_eq!(code(ProposeError::NotLeader(None)), Code::Unavailable);
        assert_eq!(code(ProposeError::Refused("x".to_owned())), Code::FailedPrecondition);
        assert_eq!(code(ProposeError::Deadline), Code::Unknown);
        assert_eq!(Failure::errno("/a", Errno::ENOENT).code, Code::NotFound);
        assert!(Failure::errno("/a", Errno::ENOENT).message.starts_with("/a: "));
    }
}
