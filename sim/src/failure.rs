//! How a run fails: at once, with the oracle whose property was violated and the kind of the
//! failure.

use mooseng_core::seam::Mutex;
use serde::{Deserialize, Serialize};

/// Kinds of failure. Each has its own exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The code panicked.
    Crash,
    /// Something that must happen did not.
    Liveness,
    /// Something happened that must not.
    Correctness,
}

impl Kind {
    /// Exit code of the process that ran the seed.
    pub fn exit_code(self) -> i32 {
        match self {
            Kind::Crash => 10,
            Kind::Liveness => 11,
            Kind::Correctness => 12,
        }
    }
}

/// A failure with the oracle that saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Kind.
    pub kind: Kind,
    /// Which oracle or check, for instance "O13".
    pub oracle: String,
    /// What is wrong, one line.
    pub message: String,
}

impl Failure {
    /// Whether an oracle reported it. False for a panic, an assertion of the library, a process
    /// that died, and a run that took too long.
    pub fn by_oracle(&self) -> bool {
        let number = self.oracle.strip_prefix('O');
        number.is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
    }

    /// Whether the code panicked, in an `invariant!` or elsewhere.
    pub fn by_panic(&self) -> bool {
        self.oracle == OWN_ASSERTION || self.oracle.starts_with(PANIC)
    }
}

/// Reported in place of an oracle when an `invariant!` of the library fails.
pub const OWN_ASSERTION: &str = "own assertion";
/// Reported in place of an oracle, followed by the file, when other code panics.
pub const PANIC: &str = "panic";
/// Reported in place of an oracle when a run's process has died.
pub const PROCESS: &str = "process";

static FIRST: Mutex<Option<Failure>> = Mutex::new(None);

/// The first failure of this process.
pub fn first() -> Option<Failure> {
    FIRST.lock().clone()
}

/// Ends the run: something that must not happen did.
#[track_caller]
pub fn violation(oracle: &str, message: impl Into<String>) -> ! {
    fail(Kind::Correctness, oracle, message.into())
}

/// Ends the run: something that must happen did not.
#[track_caller]
pub fn stuck(oracle: &str, message: impl Into<String>) -> ! {
    fail(Kind::Liveness, oracle, message.into())
}

#[track_caller]
fn fail(kind: Kind, oracle: &str, message: String) -> ! {
    let failure = Failure { kind, oracle: oracle.to_owned(), message };
    crate::trace::say(
        crate::trace::Kind::Broken,
        "-",
        &format!("{oracle} fails: {}", failure.message),
    );
    FIRST.lock().get_or_insert(failure.clone());
    panic!("{oracle}: {}", failure.message)
}
