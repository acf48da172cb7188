//! The last syncs of a disk. An oracle that has read an earlier version of the durable image needs
//! to read only the bytes that these syncs changed.

use std::collections::VecDeque;
use std::ops::Range;

/// How many syncs are kept. A machine makes fewer between two frames that an oracle checks.
const KEPT: usize = 32;

/// The last syncs that succeeded, each with the version of the durable image that it made.
#[derive(Default)]
pub(super) struct Recent(VecDeque<Synced>);

struct Synced {
    version: u64,
    file: u64,
    /// The range of bytes that the sync changed.
    changed: Range<u64>,
}

impl Recent {
    /// Adds a sync that has just succeeded.
    pub fn add(&mut self, version: u64, file: u64, changed: Range<u64>) {
        if self.0.len() == KEPT {
            self.0.pop_front();
        }
        self.0.push_back(Synced { version, file, changed });
    }

    /// The range of `file` that has changed between two versions of the durable image. `None` if
    /// one of `others` has changed too, if something other than a sync changed the image, or if
    /// `version` is too old.
    pub fn since(&self, version: u64, now: u64, file: u64, others: &[u64]) -> Option<Range<u64>> {
        let syncs = usize::try_from(now.checked_sub(version)?).ok()?;
        let first = self.0.len().checked_sub(syncs)?;
        if self.0.get(first).is_some_and(|synced| synced.version != version + 1) {
            return None;
        }
        let mut changed = 0..0;
        for synced in self.0.range(first..) {
            if others.contains(&synced.file) {
                return None;
            }
            if synced.file == file && !synced.changed.is_empty() {
                let from = if changed.is_empty() { u64::MAX } else { changed.start };
                changed = synced.changed.start.min(from)..synced.changed.end.max(changed.end);
            }
        }
        Some(changed)
    }
}
