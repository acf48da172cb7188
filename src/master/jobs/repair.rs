//! Brings chunks back to full redundancy. The leader seals open chunks that have lost a server, and has chunkservers
//! rebuild missing and bad replicas. A new replica becomes part of its chunk only after it was verified (rule A7).

use super::Shared;
use super::leader;
use super::policies::{self, Policies};
use super::rpc::refusal;
use super::{servers, transfer};
use crate::erasure::Layout;
use crate::errno::Errno;
use crate::ids::{ChunkId, Generation, ReplicaKey, ServerId, Term};
use crate::namespace::tables::{Chunks, Degraded, PendingReplicas, ServerChunks};
use crate::pb;
use crate::placement::{self, Health, Repair, ServerView};
use crate::seam;
use crate::tables::{Read, TableError};
use crate::wire::{CallError, Refusal, RefusalCode, Role, calls};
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
/// Deadline of one command Rebuild. Over a slow link a rebuild takes several.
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
    let named: Vec<&pb::Replica> = chunk.stored().filter(|r| bad.contains(&r.key())).collect();
    let rounds = u64::try_from(rounds).unwrap_or(u64::MAX);
    if named.is_empty() || seam::rng::random_range(0, rounds) > 0 {
        return;
    }
    let at = seam::rng::random_range(0, named.len() as u64) as usize;
    recheck_bad(shared, chunk, &replica_id(chunk, named[at]));
}

/// The replica or copy of the chunk with this generation and shard.
fn named_by(chunk: &pb::Chunk, generation: u64, shard: u32) -> Option<pb::Replica> {
    chunk.stored().find(|r| r.r#gen == generation && r.shard == shard).copied()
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
        let request = pb::StatRequest { replicas: vec![id], verify: true, holes: false };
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
                // Masters of an earlier epoch have sealed the replica at a greater length.
                Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::BadRequest => {}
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
    let policies = Policies::read(&shared.raft.view()).map_err(fatal)?;
    let mut ids = chunks_to_check(shared, &views).map_err(fatal)?;
    ids.extend(shared.soft().due.some());
    for id in ids {
        let Some(chunk) = shared.raft.view().get::<Chunks>(&ChunkId(id)).map_err(fatal)? else {
            shared.soft().bad.remove(&id);
            shared.soft().due.remove(id, false);
            continue;
        };
        let bad = known_bad(shared, &chunk);
        let (mut health, regions) =
            (placement::health(&chunk, &views, &bad), policies.of(chunk.class, &views));
        if regions.policy.survive_region && regions.is_misplaced(&chunk) {
            // One more loss, that of a region, would be too many.
            health.spare = health.spare.min(0);
        }
        found.push((health, chunk));
    }
    // A chunk that lacks a shard comes before one that only moves one.
    found.sort_by_key(|(health, chunk)| (health.spare, health.missing == 0, chunk.id));
    for (_, chunk) in found {
        // A bad replica stays in the chunk until a verified copy takes its place. The other replicas may turn out to
        // be bad too, and a replica on a failed disk may be good again after its server has restarted.
        let bad = known_bad(shared, &chunk);
        let regions = policies.of(chunk.class, &views);
        let step = regions.plan(&chunk, &bad, seam::rng::random_u64());
        if matches!(step, Repair::Nothing | Repair::Blocked)
            && !policies::is_watched(&regions, &chunk)
        {
            shared.soft().due.remove(chunk.id, regions.is_unsettled(&chunk, &bad));
        }
        take_step(shared, &views, chunk, step).await?;
    }
    drop_unneeded(shared, &views, &policies).await?;
    // Seals come after the repairs, because a chunk can be claimed by one task only.
    let unsent = shared.soft().take_unsent_seals(RESEND_CHUNKS);
    send_seals(shared, &unsent.into_iter().map(ChunkId).collect::<Vec<_>>());
    Ok(())
}

async fn take_step(
    shared: &Arc<Shared>,
    views: &BTreeMap<ServerId, ServerView>,
    chunk: pb::Chunk,
    step: Repair,
) -> Result<(), Refusal> {
    let is_copy = matches!(step, Repair::Copy { .. });
    match step {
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
            recheck_some_bad(shared, &chunk, &known_bad(shared, &chunk));
        }
        Repair::SealToCopy => {
            // The writer has had its time. It is of an older version, or the class had no copies at the opening.
            if shared.soft().incomplete_for(chunk.id) > shared.limits.copy_seal * 3 / 2 {
                seal(shared, &chunk).await?;
            }
        }
        Repair::Rebuild { shard, old, target, sources }
        | Repair::Copy { shard, old, target, sources } => {
            let job = Job { chunk, shard, old, target, sources, is_copy, region: None };
            start_rebuild(shared, Job { region: transfer::destination(views, &job), ..job });
        }
        Repair::Promote(copy) => {
            crate::mark!("copy promoted");
            let command =
                pb::PromoteCopyCmd { chunk: chunk.id, epoch: chunk.epoch, r#gen: copy.r#gen };
            change_copies(shared, chunk.id, pb::proposal::Kind::PromoteCopy(command), None);
        }
        Repair::Discard(copy) => {
            crate::mark!("copy discarded");
            change_copies(shared, chunk.id, dropping(&chunk, &copy), Some(copy.key()));
        }
    }
    Ok(())
}

/// Proposes a command on a chunk's copies in a task, so that those of many chunks share a commit. `gone` is the copy
/// that it deletes.
fn change_copies(
    shared: &Arc<Shared>,
    chunk: u64,
    kind: pb::proposal::Kind,
    gone: Option<ReplicaKey>,
) {
    let Some(claim) = claim_chunk(shared, chunk) else { return };
    let shared = shared.clone();
    seam::spawn(async move {
        let done = shared.raft.propose(pb::Proposal { kind: Some(kind) }).await;
        if let Some(gone) = gone.filter(|_| done.is_ok_and(|(_, _, outcome)| outcome.errno == 0)) {
            forget_bad(&shared, chunk, gone);
        }
        shared.soft().due.add(chunk);
        drop(claim);
    });
}

pub(super) fn known_bad(shared: &Shared, chunk: &pb::Chunk) -> BTreeSet<ReplicaKey> {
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

/// The command that drops a replica.
fn dropping(chunk: &pb::Chunk, replica: &pb::Replica) -> pb::proposal::Kind {
    pb::proposal::Kind::DropReplica(pb::DropReplicaCmd {
        chunk: chunk.id,
        epoch: chunk.epoch,
        r#gen: replica.r#gen,
        shard: replica.shard,
    })
}

pub(super) async fn drop_replica(
    shared: &Shared,
    chunk: &pb::Chunk,
    replica: &pb::Replica,
) -> Result<(), Refusal> {
    let proposal = pb::Proposal { kind: Some(dropping(chunk, replica)) };
    shared.raft.propose(proposal).await.map_err(refusal).map(drop)
}

/// Whether this replica is remembered as bad.
pub(super) fn is_bad(shared: &Shared, replica: &pb::ReplicaId) -> bool {
    let soft = shared.soft();
    soft.bad.get(&replica.chunk).is_some_and(|bad| bad.contains(&replica.key()))
}

/// Forgets that a replica is bad, because it is good again or has been replaced.
pub(super) fn forget_bad(shared: &Shared, chunk: u64, replica: ReplicaKey) {
    let mut soft = shared.soft();
    if let Some(bad) = soft.bad.get_mut(&chunk) {
        bad.remove(&replica);
        if bad.is_empty() {
            soft.bad.remove(&chunk);
        }
    }
}

/// A replica or copy to build.
pub(super) struct Job {
    pub chunk: pb::Chunk,
    pub shard: u32,
    /// The one that it replaces.
    old: Option<Generation>,
    pub target: ServerId,
    pub sources: Vec<pb::Replica>,
    pub is_copy: bool,
    /// The target's region, if the rebuild goes by slices.
    pub region: Option<String>,
}

fn start_rebuild(shared: &Arc<Shared>, job: Job) {
    // Copies have room of their own, so that they neither delay a repair nor one another's regions.
    let (copies_into, most) =
        (job.region.clone().filter(|_| job.is_copy), shared.limits.repairs_at_once);
    let is_full = match &copies_into {
        Some(region) => shared.soft().link(region).copies >= most * 2,
        None => shared.soft().repairs >= most,
    };
    if is_full {
        return;
    }
    let Some(mut claim) = claim_chunk(shared, job.chunk.id) else { return };
    match &copies_into {
        Some(region) => shared.soft().link(region).copies += 1,
        None => shared.soft().repairs += 1,
    }
    (claim.rebuilds, claim.copies_into) = (!job.is_copy, copies_into);
    let shared = shared.clone();
    seam::spawn(async move {
        let (id, shard, target) = (job.chunk.id, job.shard, job.target);
        match rebuild(&shared, &claim, &job).await {
            Ok(()) if job.is_copy => tracing::debug!(chunk = id, shard, %target, "shard copied"),
            Ok(()) => tracing::info!(chunk = id, shard, %target, "replica rebuilt"),
            Err(error) => {
                tracing::warn!(chunk = id, shard, %target, error, "rebuild failed, trying again")
            }
        }
        // The new replica may lie against the policy, or copies may come next.
        shared.soft().due.add(id);
        drop(claim);
    });
}

/// The unfinished replicas of earlier attempts to repair this chunk, by this leader or another one.
fn pending(shared: &Shared, chunk: &pb::Chunk) -> Result<Vec<pb::Replica>, Refusal> {
    let view = shared.raft.view();
    let from = (ChunkId(chunk.id), Generation(0));
    let to = (ChunkId(chunk.id + 1), Generation(0));
    let mut found = Vec::new();
    for row in view.range::<PendingReplicas>(&from, Some(&to)) {
        let (_, row) = row.map_err(|error| shared.broken(&error))?;
        found.extend(row.replica);
    }
    Ok(found)
}

/// Drops these unfinished replicas. That dooms them, and garbage collection has their servers delete them.
async fn drop_pending(
    shared: &Shared,
    chunk: &pb::Chunk,
    stale: &[pb::Replica],
) -> Result<(), Refusal> {
    for replica in stale {
        crate::mark!("unfinished repair copy given up");
        drop_replica(shared, chunk, replica).await?;
    }
    Ok(())
}

/// Drops the unfinished replicas of chunks that need no repair any more, because a server has come back or a replica
/// has turned out to be good. Each round goes on where the last one stopped.
async fn drop_unneeded(
    shared: &Arc<Shared>,
    views: &BTreeMap<ServerId, ServerView>,
    policies: &Policies,
) -> Result<(), Refusal> {
    let fatal = |error: TableError| shared.broken(&error);
    let view = shared.raft.view();
    let any_is_silent = views.values().any(|server| server.counts() && !server.alive);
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
        let regions = policies.of(chunk.class, views);
        // A copy or a move goes on where it stopped when its region answers again.
        let waits = any_is_silent && regions.is_unsettled(&chunk, &bad);
        let is_whole = !waits && regions.plan(&chunk, &bad, 0) == Repair::Nothing;
        if is_whole && let Some(_claim) = claim_chunk(shared, chunk.id) {
            crate::mark!("unfinished repair copy not needed any more");
            drop_pending(shared, &chunk, &pending(shared, &chunk)?).await?;
        }
    }
    Ok(())
}

/// The unfinished replica that the job builds: one that was begun for it, or a new one. Drops all others.
async fn allocate(shared: &Shared, job: &Job) -> Result<pb::Replica, String> {
    let text = |error: Refusal| error.to_string();
    let (chunk, shard, server) = (&job.chunk, job.shard, job.target.get());
    let mut stale = pending(shared, chunk).map_err(text)?;
    let begun = transfer::begun(shared, job, &stale);
    stale.retain(|replica| Some(*replica) != begun);
    drop_pending(shared, chunk, &stale).await.map_err(text)?;
    if let Some(begun) = begun {
        crate::mark!("unfinished repair copy taken up again");
        return Ok(begun);
    }
    let command = pb::AllocReplicaCmd { chunk: chunk.id, shard, server };
    let proposal = pb::Proposal { kind: Some(pb::proposal::Kind::AllocReplica(command)) };
    let (_, _, outcome) = shared.raft.propose(proposal).await.map_err(refusal).map_err(text)?;
    let Some(pb::outcome::Kind::Id(generation)) = outcome.kind else {
        return Err(format!("the new replica was refused: {}", Errno::new(outcome.errno)));
    };
    Ok(pb::Replica { r#gen: generation, shard, server })
}

/// Sends the command Rebuild, and remembers the sources that turn out to be bad. The outer error says why it was not
/// sent.
pub(super) async fn ask_to_build(
    shared: &Shared,
    claim: &Claim,
    Job { chunk, sources, .. }: &Job,
    replica: pb::Replica,
    slice_bytes: u64,
) -> Result<Result<pb::RebuildReply, CallError>, String> {
    let target = ServerId(replica.server);
    let address_of = |server| address(shared, server).ok_or("a server of the chunk is not active");
    let mut from = Vec::with_capacity(sources.len());
    for source in sources {
        let address = address_of(ServerId(source.server))?;
        let (replica, server) = (Some(replica_id(chunk, source)), source.server);
        from.push(pb::RebuildSource { replica, address, server, ..Default::default() });
    }
    super::authority::add_source_tickets(shared, target, &mut from)
        .map_err(|error| error.to_string())?;
    let request = pb::RebuildRequest {
        target: Some(replica_id(chunk, &replica)),
        layout: chunk.layout,
        sealed_len: chunk.committed_len,
        sources: from,
        term: claim.term.get(),
        slice_bytes,
    };
    let to = address_of(target)?;
    let answer = shared.pool.call::<calls::Rebuild>(&to, &request, vec![], REBUILD_DEADLINE).await;
    let reply = answer.map(|(reply, _)| reply);
    reply.iter().flat_map(|reply| &reply.corrupt).for_each(|bad| found_bad(shared, bad));
    Ok(reply)
}

/// Has the job's replica built, and then commits it.
async fn rebuild(shared: &Shared, claim: &Claim, job: &Job) -> Result<(), String> {
    let text = |error: Refusal| error.to_string();
    let (chunk, shard, old) = (&job.chunk, job.shard, job.old);
    let replica = allocate(shared, job).await?;
    if let Some(region) = &job.region {
        transfer::build(shared, claim, (job, region), replica).await?;
    } else {
        let mut built = 0;
        let reply = loop {
            let reply = ask_to_build(shared, claim, job, replica, 0).await?;
            let reply = reply.map_err(|error| error.to_string())?;
            if reply.built <= built || !claim.holds() || !transfer::is_current(shared, job) {
                break reply;
            }
            built = reply.built;
        };
        if reply.length < shard_len(chunk) {
            return Err(format!(
                "the new replica has {} bytes instead of {}",
                reply.length,
                shard_len(chunk)
            ));
        }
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
        copy: job.is_copy,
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
    shared.pool.trust().routes().learn_server(server.get(), &row.address, &row.others);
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
    /// The region into which the task makes a copy, which counts in that region's link.
    copies_into: Option<String>,
}

impl Claim {
    /// Whether this master still leads in the term of the claim.
    pub(super) fn holds(&self) -> bool {
        self.shared.raft.is_leader() && self.shared.raft.term() == self.term
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut soft = self.shared.soft();
        if soft.term == self.term {
            soft.claimed.remove(&self.chunk);
            soft.repairs -= usize::from(self.rebuilds);
            self.copies_into.iter().for_each(|region| soft.link(region).copies -= 1);
        }
    }
}

/// Claims a chunk for one task; `None` while another task has it, or while too many chunks are claimed.
pub(super) fn claim_chunk(shared: &Arc<Shared>, chunk: u64) -> Option<Claim> {
    let mut soft = shared.soft();
    let term = soft.term;
    let free = soft.claimed.len() < CLAIMS_MAX && soft.claimed.insert(chunk);
    free.then(|| Claim { shared: shared.clone(), chunk, term, rebuilds: false, copies_into: None })
}
