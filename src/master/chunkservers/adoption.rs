//! Disks that have moved to another chunkserver (invariant A11), and replicas that masters of an
//! earlier epoch have moved (invariant U3). Only full reports tell which replicas lie on a disk, so
//! the leader compares each page with its tables.

use crate::Shared;
use crate::chunks::{bad_replicas, replicas};
use crate::leadership::{is_restoring, refusal};
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::posix::Feature;
use mooseng_core::{guard, mark, pb, shrunk};
use mooseng_namespace::tables::{Chunks, PendingReplicas};
use mooseng_tables::Read;
use mooseng_wire::{Refusal, calls};
use std::collections::BTreeMap;

/// Most replicas in one command, and in one question to the server that had them.
const REPLICAS_MAX: usize = 256;

/// A reported replica that the tables give to another server.
struct Elsewhere {
    id: pb::ReplicaId,
    /// The replica of this shard in the tables. It is the same one, unless the reported one is of
    /// another history.
    listed: pb::ReplicaId,
    /// The least length of a good replica, bytes.
    length: u64,
    /// Whether the reporting server's is good.
    is_good: bool,
}

fn is_good(state: &pb::ReplicaState, length: u64) -> bool {
    state.present && !state.corrupt && state.length >= length
}

/// Commits that the reporting server holds those replicas of the page which their former server has
/// lost. If it has adopted a disk, also has it delete the replicas that no chunk needs any more.
pub(super) async fn take_over(shared: &Shared, page: &pb::ReportRequest) -> Result<(), Refusal> {
    if !shared.raft.has(Feature::Upkeep) {
        return Ok(());
    }
    let view = shared.raft.view();
    let mut elsewhere = BTreeMap::<u64, Vec<Elsewhere>>::new();
    let mut strays = Vec::new();
    let mut heirs = BTreeMap::<u64, Vec<Elsewhere>>::new();
    let is_older = |id: &pb::ReplicaId| id.r#gen < mooseng_namespace::first_id(shared.raft.epoch());
    for (id, state) in page.replicas.iter().filter_map(|state| Some((state.replica?, state))) {
        let chunk = view.get::<Chunks>(&ChunkId(id.chunk)).map_err(shared.stops())?;
        let chunk = chunk.unwrap_or_default();
        let length = replicas::shard_len(&chunk);
        let found = Elsewhere { id, listed: id, length, is_good: is_good(state, length) };
        match chunk.stored().find(|replica| replica.key() == id.key()) {
            Some(replica) if replica.server != page.server => {
                elsewhere.entry(replica.server).or_default().push(found);
            }
            None if chunk.id > 0 && is_older(&id) => {
                let old = chunk.replicas.iter().find(|old| old.shard == id.shard);
                let listed = old.map_or(id, |old| replicas::replica_id(&chunk, old));
                if guard!(MOVED_REPLICA_NOT_INHERITED, found.is_good && state.sealed) {
                    let from = old.map_or(0, |old| old.server);
                    heirs.entry(from).or_default().push(Elsewhere { listed, ..found });
                }
                strays.push(id);
            }
            None if page.has_adopted => strays.push(id),
            _ => {}
        }
    }
    for (from, found) in elsewhere {
        for some in found.chunks(shrunk!(REPLICAS_MAX)) {
            let moved = lost_by(shared, ServerId(from), some).await;
            commit(shared, (from, page.server), moved.iter().map(|one| one.id).collect()).await?;
            for one in moved {
                if one.is_good {
                    bad_replicas::forget_bad(shared, one.id.chunk, one.id.key());
                }
                // The chunk may be crowded now, or have two shards on this server.
                shared.leader_state().due.add(one.id.chunk);
            }
        }
    }
    for (from, found) in heirs {
        for some in found.chunks(shrunk!(REPLICAS_MAX)) {
            inherit(shared, page.server, lost_by(shared, ServerId(from), some).await).await?;
        }
    }
    // The command skips the replicas that have just become part of their chunks.
    for some in strays.chunks(shrunk!(REPLICAS_MAX)).filter(|_| !is_restoring(shared)) {
        give_up_moved(shared, page.server, some).await?;
        commit(shared, (0, page.server), some.to_vec()).await?;
    }
    Ok(())
}

/// Drops the unfinished replicas among these that have come to this server with a disk. Their
/// former server would build them anew, and the files here would stay.
async fn give_up_moved(shared: &Shared, server: u64, ids: &[pb::ReplicaId]) -> Result<(), Refusal> {
    for id in ids {
        let view = shared.raft.view();
        let chunk = ChunkId(id.chunk);
        let row = view.get::<PendingReplicas>(&(chunk, id.key().generation));
        let begun = row.map_err(shared.stops())?.and_then(|row| row.replica);
        if let Some(begun) =
            begun.filter(|it| guard!(MOVED_HALF_REPLICA_STAYS, it.server != server))
            && let Some(chunk) = view.get::<Chunks>(&chunk).map_err(shared.stops())?
        {
            mark!("unfinished replica has moved with its disk");
            replicas::drop_replica(shared, &chunk, &begun).await?;
        }
    }
    Ok(())
}

/// Those replicas whose place the reported ones should take. A copy of a disk leaves its server its
/// good replicas, and a bad replica never displaces one that may be good.
async fn lost_by<'a>(
    shared: &Shared,
    from: ServerId,
    found: &'a [Elsewhere],
) -> Vec<&'a Elsewhere> {
    let Some(address) = replicas::address(shared, from) else { return found.iter().collect() };
    let replicas = found.iter().map(|one| one.listed).collect();
    let request = pb::StatRequest { replicas, verify: false, holes: false, kinds: false };
    // The reporting server waits twice as long for the answer to its page.
    let deadline = shared.limits.server_heartbeat;
    let is_alive = shared.leader_state().beats.alive(from, &shared.limits);
    let mut states = Vec::new();
    if is_alive
        && let Ok((reply, _)) =
            shared.pool.call::<calls::Stat>(&address, &request, vec![], deadline).await
    {
        states = reply.states;
    }
    let is_lost = |(at, one): &(usize, &Elsewhere)| match states.get(*at) {
        Some(state) => !state.present || (one.is_good && !is_good(state, one.length)),
        None => one.is_good,
    };
    found.iter().enumerate().filter(is_lost).map(|(_, one)| one).collect()
}

/// Commits that these replicas of another history take the places of the listed ones.
async fn inherit(shared: &Shared, to: u64, heirs: Vec<&Elsewhere>) -> Result<(), Refusal> {
    if heirs.is_empty() {
        return Ok(());
    }
    let replicas = heirs.iter().map(|one| one.id).collect();
    let command =
        pb::proposal::Kind::InheritReplicas(pb::AdoptReplicasCmd { from: 0, to, replicas });
    shared.propose(command).await.map_err(refusal)?;
    mark!("replicas of another history inherited");
    for Elsewhere { listed, .. } in heirs {
        let chunk = shared.raft.view().get::<Chunks>(&ChunkId(listed.chunk));
        let chunk = chunk.map_err(shared.stops())?.unwrap_or_default();
        if chunk.stored().all(|replica| replica.key() != listed.key()) {
            bad_replicas::forget_bad(shared, listed.chunk, listed.key());
        }
        shared.leader_state().due.add(listed.chunk);
    }
    Ok(())
}

async fn commit(
    shared: &Shared,
    (from, to): (u64, u64),
    replicas: Vec<pb::ReplicaId>,
) -> Result<(), Refusal> {
    if replicas.is_empty() {
        return Ok(());
    }
    let command = pb::AdoptReplicasCmd { from, to, replicas };
    let (_, _, outcome) =
        shared.propose(pb::proposal::Kind::AdoptReplicas(command)).await.map_err(refusal)?;
    let Some(pb::outcome::Kind::Id(count @ 1..)) = outcome.kind else { return Ok(()) };
    let server = ServerId(to);
    let former = ServerId(from);
    if from == 0 {
        mark!("needless replicas of an adopted disk doomed");
        tracing::info!(%server, count, "replicas on an adopted disk are no longer needed and will \
                                        be deleted");
    } else {
        mark!("replicas moved with their disk");
        tracing::info!(%server, %former, count, "replicas moved with their disk and are \
                                                 available again");
    }
    Ok(())
}
