//! How the leader names a replica, reaches its chunkserver, and has it deleted.

use crate::Shared;
use crate::leadership::{is_restoring, refusal};
use mooseng_core::erasure::Layout;
use mooseng_core::ids::ServerId;
use mooseng_core::pb;
use mooseng_tables::Read;
use mooseng_wire::{CallError, Refusal, RefusalCode, Role, calls};

/// Length that each replica of the chunk must have on disk: exactly this if the chunk is sealed, at
/// least this if it is open.
pub(crate) fn shard_len(chunk: &pb::Chunk) -> u64 {
    let layout = chunk.layout.unwrap_or_default();
    Layout::try_from(&layout).map_or(0, |l| l.shard_len(chunk.committed_len))
}

/// The replica's id, by which calls name it.
pub(crate) fn replica_id(chunk: &pb::Chunk, replica: &pb::Replica) -> pb::ReplicaId {
    pb::ReplicaId {
        chunk: chunk.id,
        r#gen: replica.r#gen,
        shard: replica.shard,
        data_shards: chunk.layout.unwrap_or_default().data,
    }
}

/// The address of an active or draining server. The master does not call a dead server before it
/// has registered again.
///
/// After this call the connection pool accepts only this server at the address (invariant A2). A
/// machine that has lost its disk answers there as well, but as another server, which has no
/// replicas.
pub(crate) fn address(shared: &Shared, server: ServerId) -> Option<String> {
    let row = shared.raft.view().get::<mooseng_namespace::tables::Servers>(&server);
    let row = row.ok().flatten()?;
    if !matches!(row.state(), pb::ServerState::Active | pb::ServerState::Draining) {
        return None;
    }
    shared.pool.expect(&row.address, Role::Chunkserver, server.get());
    shared.pool.trust().learn_server(server.get(), &row.key);
    shared.pool.trust().routes().learn_server(server.get(), &row.address, &row.others);
    Some(row.address)
}

/// Asks a server to delete the replica with this id. Returns whether the replica is gone for
/// certain.
pub(crate) async fn delete_at(shared: &Shared, server: ServerId, id: pb::ReplicaId) -> bool {
    if !shared.leader_state().beats.alive(server, &shared.limits) || !shared.raft.is_leader_ready()
    {
        return false;
    }
    let address = address(shared, server).filter(|_| !is_restoring(shared));
    let Some(address) = address else { return false };
    let request = pb::DeleteRequest { replica: Some(id), term: shared.raft.term().get() };
    let deadline = shared.limits.chunk_write_deadline;
    match shared.pool.call::<calls::Delete>(&address, &request, vec![], deadline).await {
        Ok(_) => true,
        Err(CallError::Refused(refusal)) => refusal.code == RefusalCode::NoSuchReplica,
        Err(_) => false,
    }
}

/// The command that drops a replica.
pub(crate) fn dropping(chunk: &pb::Chunk, replica: &pb::Replica) -> pb::proposal::Kind {
    pb::proposal::Kind::DropReplica(pb::DropReplicaCmd {
        chunk: chunk.id,
        epoch: chunk.epoch,
        r#gen: replica.r#gen,
        shard: replica.shard,
    })
}

/// Commits that command.
pub(crate) async fn drop_replica(
    shared: &Shared,
    chunk: &pb::Chunk,
    replica: &pb::Replica,
) -> Result<(), Refusal> {
    shared.propose(dropping(chunk, replica)).await.map_err(refusal).map(drop)
}
