//! The chunks that may not be as their policy wants them. Openings, rebuilds and audits add them,
//! and repair takes them.

use crate::cursor::Cursor;
use mooseng_core::shrunk;
use std::collections::BTreeSet;

/// Most chunks that are due. A later audit finds the others.
const DUE_MAX: usize = 16 << 10;
/// Due chunks that one round of repair looks at.
const DUE_IN_ROUND: usize = 128;

/// The chunks that repair compares with their policies.
#[derive(Default)]
pub(crate) struct Due {
    chunks: BTreeSet<u64>,
    next: Cursor<u64>,
    /// Whether all other chunks were settled at the last audit, and no chunk has become unsettled
    /// since.
    is_all: bool,
}

impl Due {
    pub(crate) fn add(&mut self, chunk: u64) {
        if self.chunks.len() < shrunk!(DUE_MAX) {
            self.chunks.insert(chunk);
        } else {
            self.is_all = false;
        }
    }

    /// Repair has nothing to do for this chunk now. If it is unsettled, an audit brings it back
    /// when that changes.
    pub(crate) fn remove(&mut self, chunk: u64, is_unsettled: bool) {
        self.chunks.remove(&chunk);
        self.is_all &= !is_unsettled;
    }

    /// The chunks for one round.
    pub(crate) fn some(&mut self) -> Vec<u64> {
        self.next.next_ids(shrunk!(DUE_IN_ROUND), |ids| self.chunks.range(ids))
    }

    /// Whether an audit need read only the chunks that are due.
    pub(crate) fn is_few(&self) -> bool {
        self.is_all
    }

    /// The chunks that an audit must read; `None` if others may be unsettled too. The caller must
    /// audit, because from now on all other chunks count as settled.
    pub(crate) fn take_for_audit(&mut self) -> Option<BTreeSet<u64>> {
        std::mem::replace(&mut self.is_all, true).then(|| self.chunks.clone())
    }
}
