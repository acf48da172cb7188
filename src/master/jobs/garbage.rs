//! Frees space, in bounded steps. While it leads, a master
//!
//! - purges the rows of removed files, a few seconds after the file lost its last name,
//! - purges the rows of removed chunkservers, and the pins and locks of ended sessions,
//! - deletes chunks that no file refers to, and replicas that a committed command took out of their
//!   chunk.
//!
//! A replica is deleted only by its id, and only by a leader that has applied an entry of its own
//! term (invariant A2).

use super::delay::Delay;
use crate::Shared;
use crate::chunks::claims::claim_chunk;
use crate::chunks::replicas::{self, delete_at};
use crate::chunkservers;
use crate::cursor::Cursor;
use crate::leadership::refusal;
use crate::mounts::space;
use futures_util::future::try_join_all;
use mooseng_core::ids::{ChunkId, Generation, InodeId, ServerId, SessionId};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark, pb, shrunk};
use mooseng_namespace::tables::{
    Chunks, Deletable, Deleting, Doomed, Inodes, Orphans, SessionLocks, SessionPins, Sessions,
};
use mooseng_tables::{Read, TableError};
use mooseng_wire::Refusal;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Most sessions that one round looks at; also most chunks, and most replicas, that it deletes.
const ROWS_MAX: usize = 64;
/// Most chunks, and most replicas, among which one round looks for those whose delay is over.
const DELAYED_READ_MAX: usize = 1024;
/// Most inodes purged in one round.
const PURGES_MAX: usize = 2048;
/// Most rows of `Orphans` read in one round.
const ORPHANS_READ_MAX: usize = 4096;
/// Lingering inodes that a leader remembers. Beyond that the oldest are purged early.
const LINGERING_MAX: usize = 1 << 18;
/// Most proposals under way at once. Clients' operations wait in the same queue and must find room
/// there.
const PROPOSALS_AT_ONCE: usize = 256;

/// The bounds of a round above are those for so many chunkservers.
const SERVERS: usize = 8;

/// A bound of a round for this cluster. It grows `times_max` times at most, to leave claims and the
/// leader's thread to others.
fn scaled(shared: &Shared, bound: usize, times_max: usize) -> usize {
    let servers = shared.leader_state().beats.count(&shared.limits);
    (bound * servers / SERVERS).clamp(bound, bound * times_max)
}

/// Most chunks that a round deletes; also most replicas.
fn deleted_max(shared: &Shared) -> usize {
    scaled(shared, shrunk!(ROWS_MAX), 8)
}

/// What the collection of garbage remembers from round to round.
#[derive(Default)]
pub(crate) struct GarbageState {
    /// Removed inodes that are not purged yet.
    lingering: Lingering,
    /// The next session whose pins are looked at.
    pinning: Cursor<SessionId>,
    /// The next chunk under deletion.
    deleting: Cursor<ChunkId>,
    /// The next replica that was taken out of its chunk and is to be deleted.
    doomed: Cursor<(ServerId, ChunkId, Generation)>,
}

/// One step of each kind of cleaning: commits what may go, and then has the chunkservers delete
/// replicas.
pub(crate) async fn step(shared: &Arc<Shared>) -> Result<(), Refusal> {
    let fatal = shared.stops();
    let view = shared.raft.view();
    let mut proposals = Vec::new();
    for (inode, lingering) in inodes_to_purge(shared).map_err(fatal)? {
        let max_extents = shared.limits.purge_extents;
        proposals.push(pb::proposal::Kind::PurgeInode(pb::PurgeInodeCmd {
            inode: inode.get(),
            max_extents,
            lingering,
        }));
    }
    // For a session that has ended already, this command drops some more of its pins and locks.
    for session in ended_with_pins(shared).map_err(fatal)? {
        let command =
            pb::EndSessionCmd { session: session.get(), expired: true, ..Default::default() };
        proposals.push(pb::proposal::Kind::EndSession(command));
    }
    for row in view.range::<Deletable>(&ChunkId(0), None).take(deleted_max(shared)) {
        let (chunk, _) = row.map_err(fatal)?;
        proposals.push(pb::proposal::Kind::DeleteChunk(pb::DeleteChunkCmd { chunk: chunk.get() }));
    }
    let servers = chunkservers::rows(shared).map_err(fatal)?;
    for row in servers.iter().filter(|row| row.state() == pb::ServerState::Removed) {
        let command = pb::RemoveServerCmd { server: row.id };
        proposals.push(pb::proposal::Kind::RemoveServer(command));
    }
    let at_once = shrunk!(PROPOSALS_AT_ONCE).min(shared.limits.proposals_waiting_max / 4).max(1);
    for group in proposals.chunks(at_once) {
        let proposed =
            group.iter().map(|kind| async { shared.propose(kind.clone()).await.map_err(refusal) });
        try_join_all(proposed).await?;
    }
    let mut delay = Delay::now(shared);
    let deleting = deleting(shared, &mut delay).map_err(fatal)?;
    let doomed = doomed(shared, &mut delay).map_err(fatal)?;
    delay.end(shared).await?;
    by_chunk(deleting.into_iter().chain(doomed)).into_iter().for_each(|work| delete(shared, work));
    Ok(())
}

/// The lingering inodes that this leader has seen.
///
/// An inode that has lost its last name is kept for a few seconds: an application that has just
/// looked up that name must still find the inode, and a mount that has just opened the file needs
/// time to pin it.
#[derive(Default)]
struct Lingering {
    /// The inode from which on the next round reads `Orphans`.
    next: Cursor<InodeId>,
    seen: BTreeSet<InodeId>,
    /// The same inodes with the time at which this leader first saw them, oldest first.
    since: VecDeque<(Mono, InodeId)>,
}

impl Lingering {
    fn add(&mut self, inode: InodeId) {
        if self.seen.insert(inode) {
            self.since.push_back((seam::now(), inode));
        }
    }

    /// Takes out the oldest inode, if it has lingered for `time` or if there are too many.
    fn take_expired(&mut self, time: Duration) -> Option<InodeId> {
        let (since, inode) = *self.since.front()?;
        let early = self.seen.len() > LINGERING_MAX;
        if seam::now().since(since) < time && !early {
            return None;
        }
        self.since.pop_front();
        self.seen.remove(&inode);
        Some(inode)
    }
}

/// Inodes to purge in this round: those that have lingered long enough, and those that have rows to
/// purge and do not linger, for example truncated files. Each round goes on where the last one
/// stopped. The flag says that the command may end the lingering: a truncated file may lose its
/// name before the command is applied.
fn inodes_to_purge(shared: &Shared) -> Result<Vec<(InodeId, bool)>, TableError> {
    let view = shared.raft.view();
    let mut lingering = std::mem::take(&mut shared.leader_state().garbage.lingering);
    let [most, read_max] =
        [shrunk!(PURGES_MAX), shrunk!(ORPHANS_READ_MAX)].map(|it| scaled(shared, it, 4));
    let from = lingering.next.take();
    let mut found = Vec::new();
    for (looked, row) in view.range::<Orphans>(&from, None).enumerate() {
        let (inode, _) = row?;
        if looked == read_max || found.len() == most {
            lingering.next.set(inode);
            break;
        }
        if lingering.seen.contains(&inode) {
            continue;
        }
        let row = view.get::<Inodes>(&inode)?.unwrap_or_default();
        if row.lingers {
            lingering.add(inode);
        } else {
            let is_used = row.pins > 0 || row.attr.is_some_and(|it| it.nlink > 0);
            found.push((inode, !guard!(PURGE_OF_CUTS_ENDS_LINGERING, is_used)));
        }
    }
    let time = lingering_time(shared);
    while found.len() < most
        && let Some(inode) = lingering.take_expired(time)
    {
        found.push((inode, true));
    }
    shared.leader_state().garbage.lingering = lingering;
    Ok(found)
}

/// How long a removed inode lingers. A mount uses a cached name for one `attr_ttl` without asking
/// the masters, and then needs time to open and pin the file: 3 × `attr_ttl` together. While disks
/// are nearly full it is one `attr_ttl`, so that removed files make room sooner.
fn lingering_time(shared: &Shared) -> Duration {
    let full = space::runs_full(shared) || shared.raft.space_is_low();
    shared.limits.attr_ttl * if full { 1 } else { 3 }
}

/// Merges all replicas to delete of a chunk into one task, because only one task at a time may
/// claim a chunk. With a task for each replica, the task for a server that never comes back could
/// claim the chunk first in every round, and the other replicas would never be deleted.
fn by_chunk(work: impl Iterator<Item = pb::Chunk>) -> Vec<pb::Chunk> {
    let mut chunks: BTreeMap<u64, pb::Chunk> = BTreeMap::new();
    for chunk in work {
        match chunks.entry(chunk.id) {
            Entry::Occupied(mut first) => first.get_mut().replicas.extend(chunk.replicas),
            Entry::Vacant(first) => _ = first.insert(chunk),
        }
    }
    chunks.into_values().collect()
}

/// Ended sessions that still have pins or locks. Each round goes on where the last one stopped.
fn ended_with_pins(shared: &Shared) -> Result<Vec<SessionId>, TableError> {
    let view = shared.raft.view();
    let mut next = shared.leader_state().garbage.pinning.take();
    let mut found = Vec::new();
    for _ in 0..shrunk!(ROWS_MAX) {
        let pin = view.range::<SessionPins>(&(next, InodeId(0)), None).next().transpose()?;
        let lock = view.range::<SessionLocks>(&(next, InodeId(0)), None).next().transpose()?;
        let sessions = [pin, lock].into_iter().flatten().map(|((session, _), _)| session);
        let Some(session) = sessions.min() else { return Ok(found) };
        if view.get::<Sessions>(&session)?.is_none_or(|row| row.ended) {
            found.push(session);
        }
        next = SessionId(session.get() + 1);
    }
    shared.leader_state().garbage.pinning.set(next);
    Ok(found)
}

/// Replicas that a committed command took out of their chunks. Each is returned as a chunk that has
/// only this replica. Each round goes on where the last one stopped.
fn doomed(shared: &Shared, delay: &mut Delay) -> Result<Vec<pb::Chunk>, TableError> {
    let view = shared.raft.view();
    let most = deleted_max(shared);
    let from = shared.leader_state().garbage.doomed.take();
    let mut found = Vec::new();
    for row in view.range::<Doomed>(&from, None).take(shrunk!(DELAYED_READ_MAX)) {
        if found.len() == most {
            break;
        }
        let ((server, id, generation), row) = row?;
        shared.leader_state().garbage.doomed.set((server, id, Generation(generation.get() + 1)));
        if delay.waits(row.since_ns, &row.replica) {
            continue;
        }
        found.push(pb::Chunk {
            id: id.get(),
            // A replica's id needs only the number of data shards. The chunk's row, which has the
            // whole layout, may be gone already.
            layout: Some(pb::Layout { data: row.data_shards, parity: 0 }),
            replicas: row.replica.into_iter().collect(),
            ..Default::default()
        });
    }
    Ok(found)
}

/// Chunks whose deletion is committed, but not yet confirmed by every server. Each round goes on
/// where the last one stopped, and begins anew after the last chunk.
fn deleting(shared: &Shared, delay: &mut Delay) -> Result<Vec<pb::Chunk>, TableError> {
    let view = shared.raft.view();
    let most = deleted_max(shared);
    let from = shared.leader_state().garbage.deleting.take();
    let mut next = ChunkId(0);
    let mut chunks = Vec::new();
    for row in view.range::<Deleting>(&from, None).take(shrunk!(DELAYED_READ_MAX)) {
        if chunks.len() == most {
            break;
        }
        let (id, since) = row?;
        next = ChunkId(id.get() + 1);
        let is_due = |chunk: &pb::Chunk| {
            !guard!(DELETION_IGNORES_DELAY, delay.waits(since.ns, &chunk.replicas))
        };
        chunks.extend(view.get::<Chunks>(&id)?.filter(is_due));
    }
    shared.leader_state().garbage.deleting.set(next);
    Ok(chunks)
}

/// Asks every reachable server to delete its replica, then commits which replicas are gone.
fn delete(shared: &Arc<Shared>, chunk: pb::Chunk) {
    let Some(claim) = claim_chunk(shared, chunk.id) else { return };
    let shared = shared.clone();
    seam::spawn(async move {
        let mut gone = Vec::new();
        for replica in &chunk.replicas {
            if delete_one(&shared, &chunk, replica).await {
                gone.push(*replica);
            }
        }
        if !gone.is_empty() {
            let command = pb::ForgetReplicasCmd { chunk: chunk.id, gone };
            if let Err(error) = shared.propose(pb::proposal::Kind::ForgetReplicas(command)).await {
                tracing::debug!(
                    chunk = chunk.id,
                    %error,
                    "replicas deleted, but not recorded as deleted; deleting them again later"
                );
            }
            mark!("chunk deleted");
        }
        drop(claim);
    });
}

/// Asks a server to delete its replica. Returns whether the replica is gone for certain.
async fn delete_one(shared: &Shared, chunk: &pb::Chunk, replica: &pb::Replica) -> bool {
    delete_at(shared, ServerId(replica.server), replicas::replica_id(chunk, replica)).await
}
