//! Refusals and other failures of calls.

use std::fmt;

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $value:literal $text:literal;)*) => {
        /// Why a peer refused. The numbers are part of the protocol.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum RefusalCode {
            $($(#[$doc])* $name = $value,)*
        }

        impl RefusalCode {
            /// Every code.
            pub const ALL: &[RefusalCode] = &[$(RefusalCode::$name),*];

            /// From the wire. A number that this version of the program does not know counts as
            /// `Internal`.
            pub fn from_wire(value: u16) -> RefusalCode {
                match value {
                    $($value => RefusalCode::$name,)*
                    _ => RefusalCode::Internal,
                }
            }

            fn text(self) -> &'static str {
                match self {
                    $(RefusalCode::$name => $text,)*
                }
            }
        }
    };
}

codes! {
    /// The request cannot be understood or breaks the protocol.
    BadRequest = 1 "bad request";
    /// This master does not lead. The message is the leader's address, or empty if it is unknown.
    NotLeader = 2 "not the leader";
    /// Too many requests are waiting. Nothing was done; the caller may try again later.
    Busy = 3 "busy";
    /// The peers belong to different clusters.
    WrongCluster = 4 "wrong cluster";
    /// Another node than the expected one answers at this address.
    WrongNode = 5 "wrong node";
    /// The command comes from a master whose term is over.
    StaleTerm = 6 "stale term";
    /// The server does not have the replica. The reader fetches the extents again (invariant A5).
    NoSuchReplica = 7 "no such replica";
    /// The append does not begin at the replica's current length.
    WrongOffset = 8 "wrong offset";
    /// The request was meant for another incarnation. The chunkserver has restarted, so
    /// acknowledged bytes may be gone (invariant A1); or the master has another data directory
    /// (invariant B4).
    WrongIncarnation = 9 "wrong incarnation";
    /// Bytes do not match their CRC.
    Corrupt = 10 "corrupt";
    /// The disk is out of use after a failure.
    DiskFailed = 11 "disk failed";
    /// No space left.
    NoSpace = 12 "no space";
    /// The bytes that the caller asked for are not durable on this server.
    NotDurable = 13 "not durable";
    /// The process is shutting down.
    ShuttingDown = 14 "shutting down";
    /// An error inside the process that was called.
    Internal = 15 "internal error";
    /// The peers speak different protocol versions.
    WrongVersion = 16 "wrong protocol version";
/// The caller has no right to this call.
Denied = 17 "not allowed";
/// The caller has shown no credential or no valid ticket, or the process that was called does not
/// know its key yet.
Unproven = 18 "no valid credential or ticket";
/// The calling master belongs to an epoch that has ended, because another master has gone on alone
/// (invariant R4).
Superseded = 19 "the caller's epoch was superseded";
}

/// The answer of a peer that refused a call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Refusal {
    /// The reason as a code, for programs.
    pub code: RefusalCode,
    /// One line for people, except for `NotLeader`, where it is the leader's address or empty.
    pub message: String,
}

impl Refusal {
    /// A refusal.
    pub fn new(code: RefusalCode, message: impl Into<String>) -> Refusal {
        Refusal { code, message: message.into() }
    }

    /// The refusal of a call that the handler does not serve.
    pub fn not_served(method: u16) -> Refusal {
        let name = super::calls::name(method).unwrap_or("an unknown method");
        Refusal::new(RefusalCode::BadRequest, format!("{name} ({method}) is not supported here"))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code.text())?;
        if self.message.is_empty() { Ok(()) } else { write!(f, ": {}", self.message) }
    }
}

/// How a call failed. The variants differ in whether the peer may have executed it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not sent completely. The peer did not execute it, because it acts on
    /// complete frames only.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The connection broke after the request was sent. The peer may have executed it.
    #[error("connection lost: {0}")]
    Lost(String),
    /// No answer came in time. The peer may have executed the request, or may still do so.
    #[error("deadline exceeded")]
    Deadline,
    /// The peer refused the call.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl CallError {
    /// The code with which the peer has refused the call; `None` for other failures.
    pub fn code(&self) -> Option<RefusalCode> {
        if let CallError::Refused(refusal) = self { Some(refusal.code) } else { None }
    }

    /// Whether the peer may have executed the call, or may still do so.
    pub fn outcome_unknown(&self) -> bool {
        matches!(self, CallError::Lost(_) | CallError::Deadline)
    }

    /// Whether the peer wants a credential or a newer ticket.
    pub fn is_unproven(&self) -> bool {
        match self {
            CallError::Refused(refusal) => refusal.code == RefusalCode::Unproven,
            CallError::NotSent(why) => why.contains(RefusalCode::Unproven.text()),
            CallError::Lost(_) | CallError::Deadline => false,
        }
    }

    /// Whether there was no connection because the peers belong to different clusters.
    pub fn wrong_cluster(&self) -> bool {
        matches!(self, CallError::NotSent(why) if why.contains(RefusalCode::WrongCluster.text()))
    }
}

/// Stands in the masters' refusals. The chunkserver puts the ids of its disks in the place of `ID`.
pub const ADOPT_FLAG: &str = "--adopt-disk ID";
