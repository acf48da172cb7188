//! Removals of names and openings of files that happen at the same time on one mount.
//!
//! When the client removes a name whose inode is open here, it asks the masters to pin the inode.
//! While a file is being opened it does not count as open yet. If its last name were removed at
//! that moment, no pin would keep the inode. So a removal and an opening each register here first,
//! and then check for the other. The removal checks whether the inode is open. The opening checks
//! whether a name may have been removed, and if so, it pins the inode itself.

use mooseng_core::ids::InodeId;
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_core::shrunk;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// Most inodes of ended removals that are remembered while files are being opened. Beyond that
/// every inode counts as removed.
const ENDED_MAX: usize = 1024;

#[derive(Debug, Default)]
struct State {
    /// Inodes with removals under way, and the number of these.
    under_way: BTreeMap<InodeId, usize>,
    /// Inodes of removals that have ended while an opening was under way.
    ended: BTreeSet<InodeId>,
    /// Whether more than [`ENDED_MAX`] inodes had to be remembered in `ended`.
    too_many: bool,
    /// Openings under way.
    opening: usize,
}

/// The removals and openings of one mount that are under way.
#[derive(Debug, Default)]
pub struct Removals(Mutex<State>);

impl Removals {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Registers that a name of this inode, or the session's pin on it, is about to be removed.
    /// Must be called before the caller checks whether the inode is open.
    pub fn begin(&self, inode: InodeId) -> Removal<'_> {
        *self.state().under_way.entry(inode).or_default() += 1;
        Removal { all: self, inode }
    }

    /// Registers that a file is about to be opened.
    pub fn open(&self) -> Opening<'_> {
        self.state().opening += 1;
        Opening { all: self }
    }
}

/// A removal under way.
#[derive(Debug)]
pub struct Removal<'a> {
    all: &'a Removals,
    inode: InodeId,
}

impl Drop for Removal<'_> {
    fn drop(&mut self) {
        let mut state = self.all.state();
        if let Entry::Occupied(mut count) = state.under_way.entry(self.inode) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if state.opening > 0 {
            state.ended.insert(self.inode);
            state.too_many |= state.ended.len() > shrunk!(ENDED_MAX);
            if state.too_many {
                state.ended.clear();
            }
        }
    }
}

/// A file that is being opened.
#[derive(Debug)]
pub struct Opening<'a> {
    all: &'a Removals,
}

impl Opening<'_> {
    /// Whether a name of the inode may have been removed without a pin since the opening began.
    /// Must be called after the inode counts as open.
    pub fn may_be_removed(&self, inode: InodeId) -> bool {
        let state = self.all.state();
        // `ended` also has removals that began before this opening and ended during it.
        state.under_way.contains_key(&inode) || state.ended.contains(&inode) || state.too_many
    }
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        let mut state = self.all.state();
        state.opening -= 1;
        if state.opening == 0 {
            state.ended.clear();
            state.too_many = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_opening_learns_of_removals_of_its_inode() {
        let removals = Removals::default();
        let before = removals.begin(InodeId(7));
        let opening = removals.open();
        assert!(opening.may_be_removed(InodeId(7)), "it is under way");
        assert!(!opening.may_be_removed(InodeId(8)));
        drop(before);
        assert!(opening.may_be_removed(InodeId(7)), "it ended meanwhile");
        drop(opening);
        let opening = removals.open();
        assert!(!opening.may_be_removed(InodeId(7)), "that removal ended before");
        for inode in 100..100 + 2 * ENDED_MAX as u64 {
            drop(removals.begin(InodeId(inode)));
        }
        assert!(removals.state().ended.len() <= ENDED_MAX);
        assert!(opening.may_be_removed(InodeId(8)), "more removals than are remembered");
        drop(opening);
        assert!(!removals.open().may_be_removed(InodeId(8)));
    }
}
