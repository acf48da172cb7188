//! O4: all masters that have applied the log up to an index have the same state and the same
//! members there. This also holds after restarts, and for masters that installed a snapshot instead
//! of applying the entries. Source: what the masters report when they apply.
//!
//! Not checked: whether this state is the right one (O1); whether the tables on the disk have this
//! hash, because masters read their checkpoints only when they start.

use super::Applies;
use crate::failure::{Oracle, violation};
use crate::stats;
use mooseng_core::seam::Mutex;
use mooseng_raft::{Applied, Taken};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A master's state at an index: the state hash, and the index of the entry that set its members.
type At = (u64, u64);

/// The first state seen at each index, and the machine that had it. Clones share their state.
#[derive(Clone, Default)]
pub struct StateHash {
    seen: Arc<Mutex<BTreeMap<u64, (At, String)>>>,
    /// The machines whose state a scenario has changed.
    diverged: Arc<Mutex<BTreeSet<String>>>,
}

impl StateHash {
    fn reached(&self, node: &str, index: u64, at: At) {
        let mut seen = self.seen.lock();
        let (first, by) = seen.entry(index).or_insert_with(|| (at, node.to_owned())).clone();
        drop(seen);
        if first != at {
            let text = |at: At| format!("state {:016x} and the members of entry {}", at.0, at.1);
            let first = text(first);
            let here = text(at);
            violation(
                Oracle::StateAgreement,
                format!("at index {index} {by} has {first}, {node} has {here}"),
            );
        }
        stats::count("states compared");
    }

    /// Leaves this machine out until it installs a snapshot.
    pub fn expect_divergence(&self, node: &str) {
        self.diverged.lock().insert(node.to_owned());
    }

    /// The highest index that a master has applied.
    pub fn highest(&self) -> u64 {
        let seen = self.seen.lock();
        seen.keys().next_back().copied().unwrap_or(0)
    }
}

impl Applies for StateHash {
    fn applied(&self, node: &str, applied: &Applied<'_>) {
        if matches!(applied.what, Taken::Snapshot) {
            self.diverged.lock().remove(node);
        }
        if !self.diverged.lock().contains(node) {
            self.reached(node, applied.index.0, (applied.hash, applied.members_since.0));
        }
    }
}
