//! Brings chunks back to full redundancy. The leader seals open chunks that have lost a server, and has chunkservers
//! rebuild missing and bad replicas. A new replica becomes part of its chunk only after it was verified (rule A7).

use super::Shared;
use super::leader;
use super::rpc::refusal;
use super::servers;
use crate::erasure::Layout;
use crate::errno::Errno;
use crate::ids::{ChunkId, Generation, ReplicaKey, ServerId, Term};
use crate::namespace::tables::{Chunks, Degraded, PendingReplicas, ServerChunks};
use crate::pb;
use crate::placement::{self, Health, Repair, ServerView};
use crate::seam;
use crate::tables::{Read, TableError};
use crate::wire::{Refusal, Role, calls};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Most chunks that each scan finds in one round.
const SCAN_CHUNKS: usize = 128;
/// Most chunks whose seal is sent again in one round.
const RESEND_CHUNKS: usize = 32;
/// Most chunks with a bad replica that are remembered, and most with an unsent seal. Servers report the others again.
const BAD_MAX: usize = 16 << 10;
/// Most chunks that tasks claim at the same time.
const CLAIMS_MAX: usize = 256;
/// Deadline of one rebuild. It suffices for the longest chunk at 2 MB/s.
const REBUILD_DEADLINE: Duration = Duration::from_secs(32);
/// Deadline for a server to read a whole replica and verify it.
const VERIFY_DEADLINE: Duration = Duration::from_secs(10);

/// Length that each replica of the chunk must have on disk: exactly this if the chunk is sealed, at least this if it is
/// open.
pub(super) fn shard_len(chunk: &pb::Chunk) -> u64 {
    let layout = chunk.layout.unwrap_or_default();
    Layout::try_from(&layout).map_or(0, |l| l.shard_len(chunk.committed_len))
}

/// Remembers that a replica is bad: corrupt, too short or missing. The background rounds then rebuild it.
pub(super) fn found_bad(shared: &Shared, replica: &pb::ReplicaId) {
    let mut soft = shared.soft();
    if soft.bad.len() < BAD_MAX || soft.bad.contains_key(&replica.chunk) {
        tracing::warn!(
            chunk = replica.chunk,
            generation = replica.r#gen,
            shard = replica.shard,
            "bad replica, it is rebuilt elsewhere"
        );
        soft.bad.entry(replica.chunk).or_default().insert(replica.key());
    }
}

/// The replica's id, by which calls name it.
pub(super) fn replica_id(chunk: &pb::Chunk, replica: &pb::Replica) -> pb::ReplicaId {
    pb::ReplicaId {
        chunk: chunk.id,
        r#gen: replica.r#gen,
        shard: replica.shard,
        data_shards: chunk.layout.unwrap_or_default().data,
    }
}

/// Has a replica verified that a client could not read, and remembers it if it is bad.
pub(super) fn check_reported(shared: &Arc<Shared>, chunk: &pb::Chunk, named: &pb::Replica) {
    if let Some(replica) = named_by(chunk, named.r#gen, named.shard) {
        verify(shared, chunk, replica, |shared, id, good| {
            if !good {
                found_bad(shared, id);
            }
        });
    }
}

/// Has a replica verified again that is remembered as bad, and forgets it if it is good now.
pub(super) fn recheck_bad(shared: &Arc<Shared>, chunk: &pb::Chunk, named: &pb::ReplicaId) {
    if let Some(replica) = named_by(chunk, named.r#gen, named.shard) {
        verify(shared, chunk, replica, |shared, id, good| {
            if good {
                crate::mark!("bad replica is good again");
                forget_bad(shared, id.chunk, id.key());
            }
        });
    }
}

/// Called when a round finds a chunk with too few good replicas to be repaired. About once per `server_dead` it has one
/// of the bad replicas verified again, because their disks may have failed only for a moment.
fn recheck_some_bad(shared: &Arc<Shared>, chunk: &pb::Chunk, bad: &BTreeSet<ReplicaKey>) {
    let rounds = shared.limits.server_dead.as_millis() / leader::ROUND.as_millis();
    let named: Vec<&pb::Replica> =
        chunk.replicas.iter().filter(|r| bad.contains(&r.key())).collect();
    let rounds = u64::try_from(rounds).unwrap_or(u64::MAX);
    if named.is_empty() || seam::rng::random_range(0, rounds) > 0 {
        return;
    }
    let at = seam::rng::random_range(0, named.len() as u64) as usize;
    recheck_bad(shared, chunk, &replica_id(chunk, named[at]));
}

/// The replica of the chunk's set with this generation and shard.
fn named_by(chunk: &pb::Chunk, generation: u64, shard: u32) -> Option<pb::Replica> {
    chunk.replicas.iter().find(|r| r.r#gen == generation && r.shard == shard).copied()
}

/// Has a server read and verify its whole replica, and tells `judge` whether the replica is good. A good replica is not
/// corrupt and holds at least the committed bytes of the chunk, even if the chunk is open. If the server does not
/// answer, `judge` is not called.
fn verify(
    shared: &Arc<Shared>,
    chunk: &pb::Chunk,
    replica: pb::Replica,
    judge: impl FnOnce(&Shared, &pb::ReplicaId, bool) + Send + 'static,
) {
    let Some(claim) = claim_chunk(shared, chunk.id) else { return };
    let (id, wanted) = (replica_id(chunk, &replica), shard_len(chunk));
    let (server, shared) = (ServerId(replica.server), shared.clone());
    seam::spawn(async move {
        let request = pb::StatRequest { replicas: vec![id], verify: true };
        if let Some(address) = address(&shared, server)
            && let Ok((reply, _)) =
                shared.pool.call::<calls::Stat>(&address, &request, vec![], VERIFY_DEADLINE).await
            && let Some(state) = reply.states.first()
        {
            judge(&shared, &id, !state.corrupt && state.length >= wanted);
        }
        drop(claim);
    });
}

/// Seals an open chunk at its committed length, and tells its servers to cut off the bytes beyond.
pub(super) async fn seal(shared: &Arc<Shared>, chunk: &pb::Chunk) -> Result<(), Refusal> {
    expect_seals(shared, &[ChunkId(chunk.id)]);
    let command = pb::SealChunkCmd { chunk: chunk.id };
    let proposal = pb::Proposal { kind: Some(pb::proposal::Kind::SealChunk(command)) };
    let (_, _, outcome) = shared.raft.propose(proposal).await.map_err(refusal)?;
    crate::mark!("chunk sealed by the master");
    if let Some(pb::outcome::Kind::Chunk(sealed)) = outcome.kind {
        send_seal(shared, &sealed);
    }
    Ok(())
}

/// Must be called before a command is proposed that seals these chunks. The task that proposes the command may end
/// before it sends the seals to the servers; then the background rounds send them.
pub(super) fn expect_seals(shared: &Shared, chunks: &[ChunkId]) {
    chunks.iter().for_each(|id| send_seal_later(shared, id.get()));
}

/// Sends the seals of those of the chunks that are sealed. The background rounds look at the others again.
pub(super) fn send_seals(shared: &Arc<Shared>, chunks: &[ChunkId]) {
    let view = shared.raft.view();
    for id in chunks {
        // If a table can not be read, the next access that reports the error ends this master. The next leader learns
        // from full reports which seals are missing.
        let Ok(Some(chunk)) = view.get::<Chunks>(id) else { continue };
        match chunk.state() {
            pb::ChunkState::Open => send_seal_later(shared, chunk.id),
            pb::ChunkState::Sealed => send_seal(shared, &chunk),
            _ => {}
        }
    }
}

/// Tells the servers of a sealed chunk its final length. If one of them does not confirm it, the background rounds send
/// the seal again. A new leader learns from full reports which servers have not received a seal.
pub(super) fn send_seal(shared: &Arc<Shared>, chunk: &pb::Chunk) {
    let Some(claim) = claim_chunk(shared, chunk.id) else {
        send_seal_later(shared, chunk.id);
        return;
    };
    shared.soft().unsent_seals.remove(&chunk.id);
    let (shared, chunk) = (shared.clone(), chunk.clone());
    seam::spawn(async move {
        for replica in &chunk.replicas {
            let server = ServerId(replica.server);
            let Some(address) = address(&shared, server) else { continue };
            if !shared.soft().alive(server, &shared.limits) {
                send_seal_later(&shared, chunk.id);
                continue;
            }
            let length = shard_len(&chunk);
            let id = replica_id(&chunk, replica);
            let request =
                pb::SealRequest { replica: Some(id), length, term: shared.raft.term().get() };
            let deadline = shared.limits.chunk_write_deadline;
            match shared.pool.call::<calls::Seal>(&address, &request, vec![], deadline).await {
                // The server's next full report shows this too (`servers::report`), but that may take ten minutes.
                Ok((reply, _)) if reply.length < length => found_bad(&shared, &id),
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(
                        chunk = chunk.id,
                        %error,
                        "seal not delivered, sending it again later"
                    );
                    send_seal_later(&shared, chunk.id);
                }
            }
        }
        drop(claim);
    });
}

fn send_seal_later(shared: &Shared, chunk: u64) {
    let mut soft = shared.soft();
    // A seal beyond the bound is sent when the full report of a server shows that it is missing there.
    if soft.unsent_seals.len() < BAD_MAX {
        crate::mark!("seal to be told again");
        soft.unsent_seals.insert(chunk);
    }
}

/// Repairs a bounded number of chunks, beginning with those that can lose the fewest further replicas.
pub(super) async fn round(shared: &Arc<Shared>) -> Result<(), Refusal> {
    let fatal = |error: TableError| shared.broken(&error);
    let views = servers::views(shared).map_err(fatal)?;
    let mut found: Vec<(Health, pb::Chunk)> = Vec::new();
    let policies = super::regions::Policies::read(&shared.raft.view()).map_err(fatal)?;
    let mut ids = chunks_to_check(shared, &views).map_err(fatal)?;
    ids.extend(policies.scan(shared, &views).map_err(fatal)?);
    for id in ids {
        let Some(chunk) = shared.raft.view().get::<Chunks>(&ChunkId(id)).map_err(fatal)? else {
            shared.soft().bad.remove(&id);
            continue;
        };
        let bad = known_bad(shared, &chunk);
        let (mut health, regions) =
            (placement::health(&chunk, &views, &bad), policies.of(chunk.class, &views));
        if regions.policy.survive_region && regions.is_below_policy(&chunk) {
            // One more loss, that of a region, would be too many.
            health.spare = health.spare.min(0);
        }
        found.push((health, chunk));
    }
    found.sort_by_key(|(health, chunk)| (health.spare, chunk.id));
    for (_, chunk) in found {
        // A bad replica stays in the chunk until a verified copy takes its place. The other replicas may turn out to
        // be bad too, and a replica on a failed disk may be good again after its server has restarted.
        let bad = known_bad(shared, &chunk);
        match policies.of(chunk.class, &views).plan(&chunk, &bad, seam::rng::random_u64()) {
            Repair::Nothing => {}
            Repair::Seal => seal(shared, &chunk).await?,
            Repair::SealInTime => {
                // After the seal the client opens another chunk, which should have all copies. But a client avoids a
                // failed server for 3 × `server_suspect`, so the leader waits for longer than that.
                if shared.soft().incomplete_for(chunk.id) > shared.limits.server_suspect * 4 {
                    crate::mark!("open chunk with too few copies sealed in time");
                    seal(shared, &chunk).await?;
                }
            }
            Repair::Blocked => {
                crate::mark!("repair blocked");
                recheck_some_bad(shared, &chunk, &bad);
            }
            Repair::Rebuild { shard, old, target, sources } => {
                start_rebuild(shared, chunk, shard, old, target, sources);
            }
        }
    }
    drop_unneeded(shared, &views).await?;
    // Seals come after the repairs, because a chunk can be claimed by one task only.
    let unsent = shared.soft().take_unsent_seals(RESEND_CHUNKS);
    send_seals(shared, &unsent.into_iter().map(ChunkId).collect::<Vec<_>>());
    Ok(())
}

fn known_bad(shared: &Shared, chunk: &pb::Chunk) -> BTreeSet<ReplicaKey> {
    shared.soft().bad.get(&chunk.id).cloned().unwrap_or_default()
}

/// Chunks that may need repair: degraded ones, those on dead or draining servers, and those with a bad replica. Each
/// of the three scans goes on where it stopped in the last round.
fn chunks_to_check(
    shared: &Shared,
    views: &BTreeMap<ServerId, ServerView>,
) -> Result<BTreeSet<u64>, TableError> {
    let view = shared.raft.view();
    let mut soft = shared.soft();
    let mut chunks: BTreeSet<u64> = soft.some_bad(SCAN_CHUNKS).into_iter().collect();
    let from = soft.cursors.degraded;
    soft.cursors.degraded = 0;
    for row in view.range::<Degraded>(&ChunkId(from), None).take(SCAN_CHUNKS) {
        let (id, _) = row?;
        chunks.insert(id.get());
        soft.cursors.degraded = id.get() + 1;
    }
    for (server, state) in views {
        if state.state == pb::ServerState::Active {
            continue;
        }
        let from = soft.cursors.leaving.remove(server).unwrap_or(0);
        let (from, end) = ((*server, ChunkId(from)), (ServerId(server.get() + 1), ChunkId(0)));
        for row in view.range::<ServerChunks>(&from, Some(&end)).take(SCAN_CHUNKS) {
            let ((_, id), _) = row?;
            chunks.insert(id.get());
            soft.cursors.leaving.insert(*server, id.get() + 1);
        }
    }
    Ok(chunks)
}

async fn drop_replica(
    shared: &Shared,
    chunk: &pb::Chunk,
    replica: &pb::Replica,
) -> Result<(), Refusal> {
    let command = pb::DropReplicaCmd {
        chunk: chunk.id,
        epoch: chunk.epoch,
        r#gen: replica.r#gen,
        shard: replica.shard,
    };
    let proposal = pb::Proposal { kind: Some(pb::proposal::Kind::DropReplica(command)) };
    shared.raft.propose(proposal).await.map_err(refusal).map(drop)
}

/// Whether this replica is remembered as bad.
pub(super) fn is_bad(shared: &Shared, replica: &pb::ReplicaId) -> bool {
    let soft = shared.soft();
    soft.bad.get(&replica.chunk).is_some_and(|bad| bad.contains(&replica.key()))
}

/// Forgets that a replica is bad, because it is good again or has been replaced.
fn forget_bad(shared: &Shared, chunk: u64, replica: ReplicaKey) {
    let mut soft = shared.soft();
    if let Some(bad) = soft.bad.get_mut(&chunk) {
        bad.remove(&replica);
        if bad.is_empty() {
            soft.bad.remove(&chunk);
        }
    }
}

fn start_rebuild(
    shared: &Arc<Shared>,
    chunk: pb::Chunk,
    shard: u32,
    old: Option<Generation>,
    target: ServerId,
    sources: Vec<pb::Replica>,
) {
    if shared.soft().repairs >= shared.limits.repairs_at_once {
        return;
    }
    let Some(mut claim) = claim_chunk(shared, chunk.id) else { return };
    shared.soft().repairs += 1;
    claim.rebuilds = true;
    let shared = shared.clone();
    seam::spawn(async move {
        let id = chunk.id;
        match rebuild(&shared, &claim, &chunk, shard, old, target, &sources).await {
            Ok(()) => tracing::info!(chunk = id, shard, %target, "replica rebuilt"),
            Err(error) => {
                tracing::warn!(chunk = id, shard, %target, error, "rebuild failed, trying again")
            }
        }
        drop(claim);
    });
}

/// Drops the unfinished replicas of earlier attempts to repair this chunk, by this leader or another one. That dooms
/// them, and garbage collection has their servers delete them.
async fn drop_pending(shared: &Shared, chunk: &pb::Chunk) -> Result<(), Refusal> {
    let view = shared.raft.view();
    let from = (ChunkId(chunk.id), Generation(0));
    let to = (ChunkId(chunk.id + 1), Generation(0));
    let mut stale = Vec::new();
    for row in view.range::<PendingReplicas>(&from, Some(&to)) {
        let (_, row) = row.map_err(|error| shared.broken(&error))?;
        stale.extend(row.replica);
    }
    for replica in stale {
        crate::mark!("unfinished repair copy given up");
        drop_replica(shared, chunk, &replica).await?;
    }
    Ok(())
}

/// Drops the unfinished replicas of chunks that need no repair any more, because a server has come back or a replica
/// has turned out to be good. Each round goes on where the last one stopped.
async fn drop_unneeded(
    shared: &Arc<Shared>,
    views: &BTreeMap<ServerId, ServerView>,
) -> Result<(), Refusal> {
    let fatal = |error: TableError| shared.broken(&error);
    let view = shared.raft.view();
    let from = std::mem::take(&mut shared.soft().cursors.pending);
    let mut chunks = BTreeSet::new();
    for (at, row) in view.range::<PendingReplicas>(&from, None).take(SCAN_CHUNKS).enumerate() {
        let ((id, generation), _) = row.map_err(fatal)?;
        chunks.insert(id);
        if at + 1 == SCAN_CHUNKS {
            shared.soft().cursors.pending = (id, Generation(generation.get() + 1));
        }
    }
    for id in chunks {
        let Some(chunk) = view.get::<Chunks>(&id).map_err(fatal)? else { continue };
        let bad = known_bad(shared, &chunk);
        let is_whole = placement::plan(&chunk, views, &bad, 0) == Repair::Nothing;
        if is_whole && let Some(_claim) = claim_chunk(shared, chunk.id) {
            crate::mark!("unfinished repair copy not needed any more");
            drop_pending(shared, &chunk).await?;
        }
    }
    Ok(())
}

/// Has `target` build a replica of the shard from `sources`, and then commits it in the place of the replica with the
/// generation `old`, if there is one.
async fn rebuild(
    shared: &Shared,
    claim: &Claim,
    chunk: &pb::Chunk,
    shard: u32,
    old: Option<Generation>,
    target: ServerId,
    sources: &[pb::Replica],
) -> Result<(), String> {
    let text = |error: Refusal| error.to_string();
    drop_pending(shared, chunk).await.map_err(text)?;
    let command = pb::AllocReplicaCmd { chunk: chunk.id, shard, server: target.get() };
    let proposal = pb::Proposal { kind: Some(pb::proposal::Kind::AllocReplica(command)) };
    let (term, _, outcome) = shared.raft.propose(proposal).await.map_err(refusal).map_err(text)?;
    let Some(pb::outcome::Kind::Id(generation)) = outcome.kind else {
        return Err(format!("the new replica was refused: {}", Errno::new(outcome.errno)));
    };
    let replica = pb::Replica { r#gen: generation, shard, server: target.get() };
    let address_of = |server| address(shared, server).ok_or("a server of the chunk is not active");
    let mut from = Vec::with_capacity(sources.len());
    for source in sources {
        let address = address_of(ServerId(source.server))?;
        let (replica, server) = (Some(replica_id(chunk, source)), source.server);
        from.push(pb::RebuildSource { replica, address, server, ..Default::default() });
    }
    super::authority::add_source_tickets(shared, target, &mut from).map_err(text)?;
    let request = pb::RebuildRequest {
        target: Some(replica_id(chunk, &replica)),
        layout: chunk.layout,
        sealed_len: chunk.committed_len,
        sources: from,
        term: term.get(),
    };
    let to = address_of(target)?;
    let (reply, _) = shared
        .pool
        .call::<calls::Rebuild>(&to, &request, vec![], REBUILD_DEADLINE)
        .await
        .map_err(|error| error.to_string())?;
    reply.corrupt.iter().for_each(|bad| found_bad(shared, bad));
    if reply.length < shard_len(chunk) {
        return Err(format!(
            "the new replica has {} bytes instead of {}",
            reply.length,
            shard_len(chunk)
        ));
    }
    if crate::fault!("master: repair given up before its commit") {
        return Err("stopped by a fault point".to_owned());
    }
    // The leader of a later term may have dropped this replica already, and had it deleted.
    if !claim.holds() {
        return Err("another term has begun".to_owned());
    }
    let command = pb::ReplaceReplicaCmd {
        chunk: chunk.id,
        epoch: chunk.epoch,
        old_gen: old.map_or(0, Generation::get),
        replica: Some(replica),
    };
    let proposal = pb::Proposal { kind: Some(pb::proposal::Kind::ReplaceReplica(command)) };
    let (_, _, outcome) = shared.raft.propose(proposal).await.map_err(refusal).map_err(text)?;
    Errno::check(outcome.errno)
        .map_err(|errno| format!("the chunk has changed since the rebuild began: {errno}"))?;
    crate::mark!("replica rebuilt");
    if let Some(old) = old {
        forget_bad(shared, chunk.id, ReplicaKey { generation: old, shard });
    }
    Ok(())
}

/// The address of an active or draining server. The master does not call a dead server before it has registered again.
///
/// After this call the connection pool accepts only this server at the address (rule A2). A machine that has lost its
/// disk answers there as well, but as another server, which has no replicas.
pub(super) fn address(shared: &Shared, server: ServerId) -> Option<String> {
    let row = shared.raft.view().get::<crate::namespace::tables::Servers>(&server);
    let row = row.ok().flatten()?;
    if !matches!(row.state(), pb::ServerState::Active | pb::ServerState::Draining) {
        return None;
    }
    shared.pool.expect(&row.address, Role::Chunkserver, server.get());
    shared.pool.trust().learn_server(server.get(), &row.key);
    Some(row.address)
}

/// The claim of a task on a chunk: no other task works on the chunk meanwhile. The claim ends when it is dropped, or
/// with the term, because claims are soft state.
pub(super) struct Claim {
    shared: Arc<Shared>,
    chunk: u64,
    term: Term,
    /// Whether the task is a rebuild, which counts in `Soft::repairs`.
    rebuilds: bool,
}

impl Claim {
    /// Whether this master still leads in the term of the claim.
    fn holds(&self) -> bool {
        self.shared.raft.is_leader() && self.shared.raft.term() == self.term
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut soft = self.shared.soft();
        if soft.term == self.term {
            soft.claimed.remove(&self.chunk);
            soft.repairs -= usize::from(self.rebuilds);
        }
    }
}

/// Claims a chunk for one task; `None` while another task has it, or while too many chunks are claimed.
pub(super) fn claim_chunk(shared: &Arc<Shared>, chunk: u64) -> Option<Claim> {
    let mut soft = shared.soft();
    let term = soft.term;
    let free = soft.claimed.len() < CLAIMS_MAX && soft.claimed.insert(chunk);
    free.then(|| Claim { shared: shared.clone(), chunk, term, rebuilds: false })
}
