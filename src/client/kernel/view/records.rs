//! How long the view keeps its record of an inode.
//!
//! The kernel counts the answers that have named an inode, and FORGET returns a part of that count. It also sends
//! FORGET for an inode that it keeps: if a cached name turns out to lead to another inode, it returns that one answer.
//! So a record ends when the whole count is returned.
//!
//! The kernel may cache many millions of inodes, so old records end earlier. That is safe for an inode that is not
//! open: an open that finds no record makes the kernel drop all that it has of the file.

use super::{KernelView, Known, SHARDS};
use crate::ids::InodeId;
use crate::seam::{Mono, now};
use std::hash::{BuildHasherDefault, Hasher};
use std::time::Duration;

/// A hash map, because there are many records. It has no random seed, so that simulations can be repeated.
#[expect(clippy::disallowed_types, reason = "its order is never read")]
type Records = std::collections::HashMap<InodeId, Known, BuildHasherDefault<IdHasher>>;

/// The masters choose inode ids, so a multiplication spreads them well enough.
#[derive(Default)]
pub(super) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u64(&mut self, id: u64) {
        self.0 = (self.0 ^ id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// The low bits of the product are the same for all ids of a shard, and the map chooses buckets by its low bits.
    fn finish(&self) -> u64 {
        self.0.rotate_left(26)
    }
}

/// A part of the records.
#[derive(Default)]
pub(super) struct Shard {
    pub records: Records,
    /// [`KernelView::moment`] when a record last ended although the kernel may keep its inode. The kernel may ignore the
    /// attributes in answers to older requests.
    pub pruned_at: u64,
    /// The next search for old records waits for this many, so that a search which finds few is not repeated at once.
    pruned_above: usize,
}

/// Which records may end before the kernel has dropped their inode.
pub struct Pruning<F> {
    /// About this many records are kept.
    pub records_max: usize,
    /// A younger record stays, because the kernel may still use the attributes that it got.
    pub age_min: Duration,
    /// Whether a file is open.
    pub is_open: F,
}

impl KernelView {
    /// Counts an answer that names an inode. Must be called before the kernel gets the answer.
    pub fn names(&self, ino: InodeId, pruning: &Pruning<impl Fn(InodeId) -> bool>) {
        let mut shard = self.shard(ino);
        let known = self.known(&mut shard, ino);
        known.lookups += 1;
        known.named_at = now();
        if shard.records.len() > shard.pruned_above.max(pruning.records_max / SHARDS) {
            self.prune(&mut shard, pruning);
        }
    }

    /// Ends the older half of the records.
    fn prune(&self, shard: &mut Shard, pruning: &Pruning<impl Fn(InodeId) -> bool>) {
        let mut times: Vec<Mono> = shard.records.values().map(|known| known.named_at).collect();
        let (before, now) = (times.len(), now());
        let median = *times.select_nth_unstable(before / 2).1;
        shard.records.retain(|ino, known| {
            let is_old = known.named_at <= median && now.since(known.named_at) > pruning.age_min;
            !is_old || known.directories > 0 || (pruning.is_open)(*ino)
        });
        let left = shard.records.len();
        if left < before {
            crate::mark!("records of the kernel's inodes pruned");
            shard.pruned_at = self.next_moment();
        }
        shard.pruned_above = left + left / 4;
        shard.records.shrink_to(before);
    }

    /// The kernel returns `lookups` of the answers that have named an inode. The count of a record that was pruned and
    /// made anew is too low, so the record of an open file stays in any case.
    pub fn forget(&self, ino: InodeId, lookups: u64, is_open: impl Fn(InodeId) -> bool) {
        let mut shard = self.shard(ino);
        let Some(known) = shard.records.get_mut(&ino) else { return };
        known.lookups = known.lookups.saturating_sub(lookups);
        if crate::guard!(
            ANY_FORGET_ENDS_INODE,
            known.lookups > 0 || known.directories > 0 || is_open(ino)
        ) {
            // The kernel has not taken the attributes of the answer that it returns. Or it has dropped the inode, and
            // takes those of any answer that is under way.
            (known.attrs, known.fit_for_locks) = (None, None);
        } else {
            shard.records.remove(&ino);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::FILE;
    use super::*;

    fn records(view: &KernelView) -> usize {
        view.shards.iter().map(|shard| shard.lock().records.len()).sum()
    }

    fn pruning() -> Pruning<impl Fn(InodeId) -> bool> {
        Pruning { records_max: 160, age_min: Duration::ZERO, is_open: |ino| ino == FILE }
    }

    #[test]
    fn a_record_ends_when_all_its_lookups_are_returned() {
        let view = KernelView::default();
        (0..3).for_each(|_| view.names(FILE, &pruning()));
        view.forget(FILE, 1, |_| false);
        assert_eq!(records(&view), 1);
        view.forget(FILE, 2, |_| false);
        assert_eq!(records(&view), 0);
    }

    #[test]
    #[cfg(not(feature = "sim"))]
    fn records_are_bounded_and_those_of_open_files_stay() {
        let view = KernelView::default();
        (1..20_000).for_each(|ino| view.names(InodeId(ino), &pruning()));
        assert!(records(&view) <= 2 * 160, "{}", records(&view));
        view.forget(FILE, 5, |_| true);
        assert!(view.shard(FILE).records.contains_key(&FILE));
    }
}
