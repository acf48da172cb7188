//! Which failures an open file description has reported.
//!
//! The kernel sends a close for each copy of a descriptor, also for one that a child process has
//! inherited and drops unseen when it starts its program. So a close that fails may tell no
//! program, and fsync must report the failure too.

use crate::cache::file::FileData;
use crate::cause::Cause;
use mooseng_core::errno::Errno;
use mooseng_core::guard;
use mooseng_core::pb::HandedFile;

/// The kind of call that reports a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reporter {
    /// close(2) of one copy of the descriptor. Later closes do not repeat its report, but the next
    /// fsync does.
    Close,
    /// fsync(2) or write(2), whose result the writer gets. No later call repeats the report.
    SyncOrWrite,
}

/// The reports of one open file description.
#[derive(Debug)]
pub struct Reports {
    /// How many of the inode's failed write-backs any call has reported, or which happened before
    /// the open.
    by_any: u64,
    /// The same without those that only a close has reported.
    by_sync: u64,
    /// Whether only a close has reported that changes of the inode's names or attributes were lost.
    owes_changes: bool,
}

impl Reports {
    /// For a successor.
    pub fn handed(&self) -> HandedFile {
        let Reports { by_any: reported_by_any, by_sync: reported_by_sync, owes_changes } = *self;
        HandedFile { reported_by_any, reported_by_sync, owes_changes, ..Default::default() }
    }

    /// The reverse of [`Reports::handed`].
    pub fn taken(from: &HandedFile) -> Reports {
        Reports {
            by_any: from.reported_by_any,
            by_sync: from.reported_by_sync,
            owes_changes: from.owes_changes,
        }
    }

    /// The reports of a description that need not report the first `failures` failed write-backs.
    pub fn after(failures: u64) -> Reports {
        Reports { by_any: failures, by_sync: failures, owes_changes: false }
    }

    /// Fails with the error of the file's last failed write-back if `by` has to report it, and
    /// records the report.
    pub fn write_back(&mut self, file: &FileData, by: Reporter) -> Result<(), Errno> {
        let mut reported = std::mem::replace(&mut self.by_any, file.failures.count());
        if guard!(CLOSE_HIDES_ERROR_FROM_FSYNC, by == Reporter::SyncOrWrite) {
            reported = std::mem::replace(&mut self.by_sync, file.failures.count());
        }
        file.failures.after(reported).map_or(Ok(()), |errno| Err(file.failures.explain(errno)))
    }

    /// Whether the next fsync has to report a failed write-back of the file.
    pub fn owes_write_back(&self, file: &FileData) -> bool {
        file.failures.count() > self.by_sync
    }

    /// Fails with EIO if `by` has to report lost changes of names or attributes. `lost` says
    /// whether the caller has taken such a loss from the mount's list.
    pub fn changes(&mut self, lost: bool, by: Reporter) -> Result<(), Errno> {
        let owed = std::mem::take(&mut self.owes_changes);
        let fails = match by {
            Reporter::Close => {
                self.owes_changes = owed || lost;
                lost
            }
            Reporter::SyncOrWrite => owed || lost,
        };
        if fails { Err(Cause::ChangesLost.into()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::Reporter::{Close, SyncOrWrite};
    use super::*;

    #[test]
    fn fsync_repeats_the_report_of_a_close_and_no_call_repeats_that_of_fsync() {
        let mut file = FileData::default();
        file.failures.record(Errno::ENOSPC);
        for (calls, expected) in [
            ([Close, Close, SyncOrWrite, SyncOrWrite], [true, false, true, false]),
            ([SyncOrWrite, Close, SyncOrWrite, Close], [true, false, false, false]),
        ] {
            let mut reports = Reports::after(0);
            assert_eq!(calls.map(|by| reports.write_back(&file, by).is_err()), expected);
            let mut lost = true;
            let changes = |by| reports.changes(std::mem::take(&mut lost), by).is_err();
            assert_eq!(calls.map(changes), expected);
        }
    }
}
