//! Frees parts of chunks that are still in use. In the reverse index the leader finds the *dead*
//! ranges of a chunk, to which no file refers. It commits them as holes, and then has every server
//! of the chunk free their blocks (invariant A6).

use super::delay::Delay;
use crate::Shared;
use crate::chunks::claims::claim_chunk;
use crate::chunks::{replicas, seals};
use crate::cursor::Cursor;
use crate::leadership::{is_restoring, refusal};
use crate::mounts::space;
use mooseng_core::erasure::Layout;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::pb::{self, ChunkState, Hole};
use mooseng_core::{guard, mark, seam, shrunk};
use mooseng_namespace::tables::{Chunks, Garbage, Holes, Punching};
use mooseng_namespace::{hole_unit, next_holes};
use mooseng_tables::{Read, TableError};
use mooseng_wire::{Refusal, calls};
use std::sync::Arc;

/// Most rows that each of the two scans reads in one round.
const SCAN_CHUNKS: usize = 64;
/// Most chunks with garbage that one round handles. The search for dead ranges may read thousands
/// of references of each.
const MAP_CHUNKS: usize = 8;
/// Most chunks whose servers are asked to free holes in one round.
const FREE_CHUNKS: usize = 16;

/// Where the two scans go on.
#[derive(Default)]
pub(crate) struct PunchState {
    /// The next chunk whose garbage is looked at.
    garbage: Cursor<ChunkId>,
    /// The next chunk whose servers are to free its holes.
    punching: Cursor<ChunkId>,
}

/// Gives holes to some chunks with garbage, and has the servers of some chunks free theirs.
pub(crate) async fn step(shared: &Arc<Shared>) -> Result<(), Refusal> {
    let fatal = shared.stops();
    if is_restoring(shared) {
        return Ok(());
    }
    let mut delay = Delay::now(shared);
    for (chunk, garbage) in with_garbage(shared, &delay).map_err(fatal)? {
        if chunk.state() == ChunkState::Open {
            mark!("open chunk sealed for its garbage");
            seals::seal(shared, &chunk).await?;
            continue;
        }
        let command = map_holes(shared, &chunk, garbage).map_err(fatal)?;
        shared.propose(pb::proposal::Kind::PunchChunk(command)).await.map_err(refusal)?;
    }
    let unfreed = with_unfreed_holes(shared, &mut delay).map_err(fatal)?;
    delay.end(shared).await?;
    for (chunk, row) in unfreed {
        free_holes(shared, chunk, row);
    }
    Ok(())
}

/// The least garbage in a chunk that is worth a command, bytes.
pub(super) fn threshold(shared: &Shared) -> u64 {
    if space::runs_full(shared) { BLOCK_BYTES as u64 } else { shared.limits.punch_garbage_bytes }
}

/// Chunks with enough garbage, and how much each has. Each round goes on where the last one
/// stopped.
///
/// Only sealed chunks can have holes, and an idle mount may keep its chunk open for ever. If a
/// server of an open chunk has no room for new chunks, the leader therefore seals the chunk; the
/// next write of the mount opens another one. Such open chunks are among those returned here.
fn with_garbage(shared: &Shared, delay: &Delay) -> Result<Vec<(pb::Chunk, u64)>, TableError> {
    let view = shared.raft.view();
    let worth = threshold(shared);
    let from = shared.leader_state().punch.garbage.take();
    let mut found = Vec::new();
    for (seen, row) in view.range::<Garbage>(&from, None).enumerate() {
        let (id, row) = row?;
        if seen == shrunk!(SCAN_CHUNKS) || found.len() == shrunk!(MAP_CHUNKS, 1) {
            shared.leader_state().punch.garbage.set(id);
            break;
        }
        // New holes would begin the delay of the older ones anew, and a chunk may get garbage for
        // ever. Those whose delay is just over must be freed first, too.
        let unfreed = view.get::<Punching>(&id)?.is_some() && delay.is_on();
        let waits = row.bytes < worth || guard!(NEW_HOLES_PROLONG_DELAY, unfreed);
        let chunk = if waits { None } else { view.get::<Chunks>(&id)? };
        let chunk = chunk.filter(|chunk| match chunk.state() {
            ChunkState::Sealed => true,
            ChunkState::Open => {
                row.bytes >= shared.limits.punch_garbage_bytes
                    && space::has_full_server(shared, chunk)
            }
            _ => false,
        });
        found.extend(chunk.map(|chunk| (chunk, row.bytes)));
    }
    Ok(found)
}

/// The command that turns the dead ranges of a chunk into holes.
fn map_holes(
    shared: &Shared,
    chunk: &pb::Chunk,
    garbage: u64,
) -> Result<pb::PunchChunkCmd, TableError> {
    let pb::HolesRow { version, holes } = next_holes(&shared.raft.view(), chunk)?;
    Ok(pb::PunchChunkCmd { chunk: chunk.id, version, holes, garbage })
}

/// Chunks with holes that their servers may not have freed yet, if all of these servers are alive.
/// Each round goes on where the last one stopped.
fn with_unfreed_holes(
    shared: &Shared,
    delay: &mut Delay,
) -> Result<Vec<(pb::Chunk, pb::HolesRow)>, TableError> {
    let view = shared.raft.view();
    let from = shared.leader_state().punch.punching.take();
    let mut found = Vec::new();
    for (seen, row) in view.range::<Punching>(&from, None).enumerate() {
        let (id, since) = row?;
        if seen == shrunk!(SCAN_CHUNKS) || found.len() == shrunk!(FREE_CHUNKS, 1) {
            shared.leader_state().punch.punching.set(id);
            break;
        }
        let row = view.get::<Holes>(&id)?.unwrap_or_default();
        // While a server is missing, the chunk would stay in the list, and its other servers would
        // be asked in every round.
        let chunk = view.get::<Chunks>(&id)?.filter(|chunk| reachable(shared, chunk));
        let is_due =
            |chunk: &pb::Chunk| !guard!(PUNCH_IGNORES_DELAY, delay.waits(since.ns, chunk.stored()));
        found.extend(chunk.filter(is_due).map(|chunk| (chunk, row)));
    }
    Ok(found)
}

fn reachable(shared: &Shared, chunk: &pb::Chunk) -> bool {
    let leader = shared.leader_state();
    chunk.stored().all(|replica| leader.beats.alive(ServerId(replica.server), &shared.limits))
}

/// The holes as ranges of a shard. They are the same for every shard.
fn in_shards(chunk: &pb::Chunk, holes: &[Hole]) -> Vec<Hole> {
    let layout = chunk.layout.and_then(|layout| Layout::try_from(layout).ok());
    let Some(layout) = layout else { return Vec::new() };
    let unit = hole_unit(chunk);
    let at = |logical: u64| layout.shard_len(logical / unit * unit);
    holes.iter().map(|hole| Hole { from: at(hole.from), end: at(hole.end) }).collect()
}

/// Asks every server of the chunk to free the holes. When all have confirmed that they did, commits
/// that.
fn free_holes(shared: &Arc<Shared>, chunk: pb::Chunk, row: pb::HolesRow) {
    let Some(claim) = claim_chunk(shared, chunk.id) else { return };
    let shared = shared.clone();
    seam::spawn(async move {
        let holes = in_shards(&chunk, &row.holes);
        let mut all = true;
        for replica in chunk.stored() {
            all &= punch(&shared, &chunk, replica, holes.clone()).await;
        }
        if all {
            let command =
                pb::PunchedCmd { chunk: chunk.id, epoch: chunk.epoch, version: row.version };
            if let Err(error) = shared.propose(pb::proposal::Kind::Punched(command)).await {
                tracing::debug!(
                    chunk = chunk.id,
                    %error,
                    "holes freed, but not recorded as freed; freeing them again later"
                );
            }
            mark!("servers freed holes");
        }
        drop(claim);
    });
}

/// Has a server free the holes of its replica. Returns `false` if the server did not confirm that.
/// It refuses, for example, if it does not know yet that the chunk is sealed.
async fn punch(
    shared: &Shared,
    chunk: &pb::Chunk,
    replica: &pb::Replica,
    holes: Vec<Hole>,
) -> bool {
    let address = replicas::address(shared, ServerId(replica.server));
    let Some(address) = address.filter(|_| shared.raft.is_leader_ready()) else { return false };
    let request = pb::PunchRequest {
        replica: Some(replicas::replica_id(chunk, replica)),
        term: shared.raft.term().get(),
        holes,
    };
    let deadline = shared.limits.chunk_write_deadline;
    match shared.pool.call::<calls::Punch>(&address, &request, vec![], deadline).await {
        Ok(_) => true,
        Err(error) => {
            tracing::debug!(chunk = chunk.id, %error, "holes not freed, trying again later");
            false
        }
    }
}
