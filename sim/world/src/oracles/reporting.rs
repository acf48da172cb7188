//! O11: a failed write-back is reported to each open file description, by its next fsync or close.
//! No later call repeats the report, except that the next fsync repeats that of a close, which may
//! have been a child process's. Source: the client's count of failed write-backs, and the answers
//! of fsync and close.
//!
//! A description that was open when a write-back failed must report one error; one that is opened
//! later reports none. Several failures between two calls are reported as one.
//!
//! Not checked: whether the client's count is right. The scenario knows which write-backs must
//! fail, because it takes away the session or the servers, and compares the data that an fsync
//! confirmed with what another mount reads.

use crate::failure::{Oracle, violation};
use crate::stats;
use mooseng_core::errno::Errno;

/// One open file description.
pub struct Description {
    name: String,
    /// Number of failed write-backs that the description has reported, or that happened before it
    /// was opened.
    reported: u64,
    /// The same without those that only a close has reported.
    synced: u64,
}

impl Description {
    /// A description that is opened when `failed` write-backs have failed.
    pub fn new(name: &str, failed: u64) -> Description {
        Description { name: name.to_owned(), reported: failed, synced: failed }
    }

    /// Checks the result of an fsync or a write that ended when `failed` write-backs had failed.
    pub fn answered(&mut self, call: &str, outcome: Result<(), Errno>, failed: u64) {
        self.check(call, outcome, failed, self.synced);
        stats::add("O11 reports of a close repeated", u64::from(self.reported > self.synced));
        self.reported = failed;
        self.synced = failed;
    }

    /// Checks the result of a close that ended when `failed` write-backs had failed.
    pub fn closed(&mut self, outcome: Result<(), Errno>, failed: u64) {
        self.check("close", outcome, failed, self.reported);
        self.reported = failed;
    }

    fn check(&self, call: &str, outcome: Result<(), Errno>, failed: u64, reported: u64) {
        stats::count("O11 calls checked");
        let owed = failed > reported;
        if owed != outcome.is_err() {
            violation(
                Oracle::ErrorReporting,
                format!(
                    "{call} through {} answers {outcome:?}; {failed} write-backs have failed, of \
                     which {reported} were reported there or happened before it was opened",
                    self.name
                ),
            );
        }
        if owed {
            stats::count("O11 failures told");
        }
    }
}
