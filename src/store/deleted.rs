//! Remembers which replicas the masters have deleted, so that a late append or rebuild does not
//! create them again.

use super::format::ReplicaId;
use mooseng_core::ids::Generation;
use std::collections::{BTreeSet, VecDeque};

/// Number of ids that are remembered: more than a disk's queue has requests.
const IDS_MAX: usize = 4096;

/// The ids of the replicas that were deleted last. An append that arrives after the delete of its
/// replica must not create the replica again, because the masters would never delete it a second
/// time.
///
/// Only the last [`IDS_MAX`] ids are kept. Of the others only the latest generation is known, and
/// every replica up to that generation counts as deleted. If the first append to an undeleted one
/// comes so late, it is refused, and the client opens another chunk.
#[derive(Clone, Default)]
pub(super) struct Deleted {
    order: VecDeque<ReplicaId>,
    ids: BTreeSet<ReplicaId>,
    /// The latest generation among the forgotten ids.
    forgotten: Generation,
}

impl Deleted {
    pub fn insert(&mut self, id: ReplicaId) {
        if !self.ids.insert(id) {
            return;
        }
        self.order.push_back(id);
        if self.order.len() > IDS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.ids.remove(&oldest);
            self.forgotten = self.forgotten.max(oldest.generation);
        }
    }

    pub fn contains(&self, id: ReplicaId) -> bool {
        id.generation <= self.forgotten || self.ids.contains(&id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::ids::ChunkId;

    #[test]
    fn deleted_replicas_stay_deleted() {
        let id = |generation| ReplicaId {
            chunk: ChunkId(generation),
            generation: Generation(generation),
            shard: 0,
            data_shards: 1,
        };
        let mut deleted = Deleted::default();
        let last = 2 * IDS_MAX as u64;
        for generation in 1..=last {
            deleted.insert(id(generation));
            deleted.insert(id(generation));
        }
        assert!((1..=last).all(|generation| deleted.contains(id(generation))));
        assert!(!deleted.contains(id(last + 1)));
        assert_eq!((deleted.order.len(), deleted.ids.len()), (IDS_MAX, IDS_MAX));
    }
}
