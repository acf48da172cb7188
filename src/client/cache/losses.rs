//! The inodes with changes that were lost after a program had been told that they succeeded.
//!
//! Each descriptor that was open at a loss reports it at its next fsync. If there was none, the
//! first later one does.

use mooseng_core::ids::InodeId;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, shrunk};
use std::collections::BTreeMap;

/// Maximum number of inodes for which the client remembers a loss.
const LOSSES_MAX: usize = 16 << 10;

/// The losses of one mount.
#[derive(Debug, Default)]
pub struct Losses(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    inodes: BTreeMap<InodeId, LastLoss>,
    /// The time of the latest loss. No two losses have the same time.
    latest: Mono,
}

#[derive(Debug)]
struct LastLoss {
    at: Mono,
    is_reported: bool,
}

impl Losses {
    /// The inodes with a loss that no descriptor has reported.
    pub fn unreported(&self) -> Vec<u64> {
        let state = self.0.lock();
        let unreported = state.inodes.iter().filter(|(_, loss)| !loss.is_reported);
        unreported.map(|(inode, _)| inode.get()).collect()
    }

    /// Records a loss.
    pub fn add(&self, inode: InodeId) {
        let mut state = self.0.lock();
        let at = seam::now().max(Mono(state.latest.0 + 1));
        state.latest = at;
        state.inodes.insert(inode, LastLoss { at, is_reported: false });
        if state.inodes.len() > shrunk!(LOSSES_MAX) {
            // Directories are older than their files, and more programs depend on their reports.
            state.inodes.pop_last();
        }
    }

    /// Whether a descriptor that owes the losses from `since` on has one to report.
    pub fn is_owed(&self, inode: InodeId, since: Mono) -> bool {
        self.0.lock().inodes.get(&inode).is_some_and(|loss| since <= loss.at)
    }

    /// Returns whether such a descriptor must report a loss now, and records the report.
    pub fn report(&self, inode: InodeId, since: &mut Mono) -> bool {
        let mut state = self.0.lock();
        let Some(loss) = state.inodes.get_mut(&inode) else { return false };
        let is_owed = guard!(ONE_FSYNC_TAKES_LOSS, *since <= loss.at);
        *since = Mono(loss.at.0 + 1).max(*since);
        !std::mem::replace(&mut loss.is_reported, true) || is_owed
    }
}
