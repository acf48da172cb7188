//! Replicas that are corrupt, too short or missing. The leader remembers them until repair has
//! replaced them.

use super::claims::claim_chunk;
use super::replicas::{address, replica_id, shard_len};
use crate::Shared;
use crate::cursor::Cursor;
use mooseng_core::ids::{ChunkId, ReplicaKey, ServerId};
use mooseng_core::{guard, mark, pb, seam, shrunk};
use mooseng_namespace::tables::Chunks;
use mooseng_tables::Read;
use mooseng_wire::calls;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Most chunks with a bad replica that are remembered. Servers report the others again.
const BAD_MAX: usize = 16 << 10;
/// Deadline for a server to read a whole replica and verify it.
const VERIFY_DEADLINE: Duration = Duration::from_secs(10);

/// Bad replicas that are not replaced yet.
#[derive(Default)]
pub(crate) struct BadReplicas {
    by_chunk: BTreeMap<u64, BTreeSet<ReplicaKey>>,
    /// Those of them that can still be read, on a disk that takes no writes. They are sources of
    /// last resort (invariant D1).
    readable: BTreeSet<(u64, ReplicaKey)>,
    next: Cursor<u64>,
}

impl BadReplicas {
    /// At most `most` chunks with a bad replica. Each call goes on where the last one stopped, so
    /// that chunks beyond repair do not hold up the others.
    pub(crate) fn some(&mut self, most: usize) -> Vec<u64> {
        self.next.next_ids(most, |ids| self.by_chunk.range(ids).map(|(id, _)| id))
    }

    /// A copy of all of them by chunk, for a scan during which other tasks run.
    pub(crate) fn all(&self) -> BTreeMap<u64, BTreeSet<ReplicaKey>> {
        self.by_chunk.clone()
    }

    /// The same without those that can still be read.
    pub(crate) fn all_lost(&self) -> BTreeMap<u64, BTreeSet<ReplicaKey>> {
        self.by_chunk.keys().map(|chunk| (*chunk, self.lost(*chunk))).collect()
    }

    /// The bad replicas of a chunk that cannot be read.
    pub(crate) fn lost(&self, chunk: u64) -> BTreeSet<ReplicaKey> {
        let bad = self.by_chunk.get(&chunk).into_iter().flatten().copied();
        bad.filter(|replica| !self.readable.contains(&(chunk, *replica))).collect()
    }

    /// The chunks that have one, in ascending order.
    pub(crate) fn chunks(&self) -> Vec<u64> {
        self.by_chunk.keys().copied().collect()
    }

    /// Whether further bad replicas may have been left out.
    pub(crate) fn is_full(&self) -> bool {
        self.by_chunk.len() >= shrunk!(BAD_MAX)
    }

    /// Forgets the bad replicas of a chunk that is deleted.
    pub(crate) fn forget_chunk(&mut self, chunk: u64) {
        for replica in self.by_chunk.remove(&chunk).unwrap_or_default() {
            self.readable.remove(&(chunk, replica));
        }
    }
}

/// Remembers that a replica is bad: corrupt, too short or missing. The background rounds then
/// rebuild it.
pub(crate) fn found_bad(shared: &Shared, replica: &pb::ReplicaId) {
    found(shared, replica, false);
}

/// The same for a replica that may be bad only because its disk takes no writes.
pub(crate) fn found(shared: &Shared, replica: &pb::ReplicaId, is_readable: bool) {
    // Repair leaves deleted chunks alone. With a delay of freeing they would fill the list for days,
    // and keep the bad replicas of files out of it.
    let chunk = shared.raft.view().get::<Chunks>(&ChunkId(replica.chunk));
    if let Ok(Some(chunk)) = chunk
        && guard!(DELETED_CHUNKS_BLOCK_REPAIR, chunk.state() == pb::ChunkState::Deleting)
    {
        return;
    }
    let mut leader = shared.leader_state();
    if leader.bad.by_chunk.len() < shrunk!(BAD_MAX)
        || leader.bad.by_chunk.contains_key(&replica.chunk)
    {
        tracing::warn!(
            chunk = replica.chunk,
            generation = replica.r#gen,
            shard = replica.shard,
            "found a bad replica; it will be rebuilt elsewhere"
        );
        leader.bad.by_chunk.entry(replica.chunk).or_default().insert(replica.key());
        let readable = &mut leader.bad.readable;
        let key = (replica.chunk, replica.key());
        _ = if guard!(FAILED_DISK_IS_NO_SOURCE, is_readable) {
            readable.insert(key)
        } else {
            readable.remove(&key)
        };
    }
}

pub(crate) fn known_bad(shared: &Shared, chunk: &pb::Chunk) -> BTreeSet<ReplicaKey> {
    shared.leader_state().bad.by_chunk.get(&chunk.id).cloned().unwrap_or_default()
}

/// Whether this replica is remembered as bad.
pub(crate) fn is_bad(shared: &Shared, replica: &pb::ReplicaId) -> bool {
    let leader = shared.leader_state();
    leader.bad.by_chunk.get(&replica.chunk).is_some_and(|bad| bad.contains(&replica.key()))
}

/// Forgets that a replica is bad, because it is good again or has been replaced.
pub(crate) fn forget_bad(shared: &Shared, chunk: u64, replica: ReplicaKey) {
    let mut leader = shared.leader_state();
    leader.bad.readable.remove(&(chunk, replica));
    if let Some(bad) = leader.bad.by_chunk.get_mut(&chunk) {
        bad.remove(&replica);
        if bad.is_empty() {
            leader.bad.by_chunk.remove(&chunk);
        }
    }
}

/// Has a replica verified that a client could not read, and remembers it if it is bad.
pub(crate) fn check_reported(shared: &Arc<Shared>, chunk: &pb::Chunk, named: &pb::Replica) {
    if let Some(replica) = named_by(chunk, named.r#gen, named.shard) {
        verify(shared, chunk, replica, |shared, id, good, is_readable| {
            if !good {
                found(shared, id, is_readable);
            }
        });
    }
}

/// Has a replica verified again that is remembered as bad, and forgets it if it is good now.
pub(crate) fn recheck_bad(shared: &Arc<Shared>, chunk: &pb::Chunk, named: &pb::ReplicaId) {
    if let Some(replica) = named_by(chunk, named.r#gen, named.shard) {
        verify(shared, chunk, replica, |shared, id, good, _| {
            if good {
                mark!("bad replica is good again");
                forget_bad(shared, id.chunk, id.key());
            }
        });
    }
}

/// The replica or copy of the chunk with this generation and shard.
fn named_by(chunk: &pb::Chunk, generation: u64, shard: u32) -> Option<pb::Replica> {
    chunk.stored().find(|r| r.r#gen == generation && r.shard == shard).copied()
}

/// Has a server read and verify its whole replica, and tells `judge` whether the replica is good,
/// and whether it is a source of last resort. A good replica is not corrupt and holds at least the
/// committed bytes of the chunk, even if the chunk is open. If the server does not answer, `judge`
/// is not called.
fn verify(
    shared: &Arc<Shared>,
    chunk: &pb::Chunk,
    replica: pb::Replica,
    judge: impl FnOnce(&Shared, &pb::ReplicaId, bool, bool) + Send + 'static,
) {
    let Some(claim) = claim_chunk(shared, chunk.id) else { return };
    let id = replica_id(chunk, &replica);
    let wanted = shard_len(chunk);
    let server = ServerId(replica.server);
    let shared = shared.clone();
    seam::spawn(async move {
        let request =
            pb::StatRequest { replicas: vec![id], verify: true, holes: false, kinds: false };
        if let Some(address) = address(&shared, server)
            && let Ok((reply, _)) =
                shared.pool.call::<calls::Stat>(&address, &request, vec![], VERIFY_DEADLINE).await
            && let Some(state) = reply.states.first()
        {
            judge(
                &shared,
                &id,
                !state.corrupt && state.length >= wanted,
                state.is_readable && state.length >= wanted,
            );
        }
        drop(claim);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    use mooseng_core::ids::Generation;

    #[test]
    fn chunks_with_bad_replicas_take_turns() {
        let mut bad = BadReplicas::default();
        for chunk in 1..=5 {
            bad.by_chunk
                .entry(chunk)
                .or_default()
                .insert(ReplicaKey { generation: Generation(chunk), shard: 0 });
        }
        assert_eq!(bad.some(2), [1, 2]);
        assert_eq!(bad.some(2), [3, 4], "each call goes on where the last one stopped");
        assert_eq!(bad.some(2), [5]);
        assert_eq!(bad.some(9), [1, 2, 3, 4, 5]);
    }
}
