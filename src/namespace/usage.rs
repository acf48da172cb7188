//! Counts the inodes and bytes that files use.

use super::state::State;

/// A change of what is used.
#[derive(Clone, Copy)]
pub(super) enum Charge {
    InodeMade,
    InodeFreed,
    BytesAdded(u64),
    BytesFreed(u64),
}

impl State<'_> {
    /// Must be called for every inode and extent that enters or leaves the tables.
    pub(super) fn charge(&mut self, charge: Charge) {
        match charge {
            Charge::InodeMade => self.counters.inodes += 1,
            Charge::InodeFreed => self.counters.inodes -= 1,
            Charge::BytesAdded(bytes) => self.counters.bytes += bytes,
            Charge::BytesFreed(bytes) => self.counters.bytes -= bytes,
        }
    }
}
