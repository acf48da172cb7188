//! Brings chunks back to full redundancy. The leader seals open chunks that have lost a server, and
//! has chunkservers rebuild missing and bad replicas. A new replica becomes part of its chunk only
//! after it was verified (invariant A7).

use super::audit::{self, Policies};
use super::pace::{Meter, Pace};
use super::transfer;
use crate::Shared;
use crate::access::authority;
use crate::chunks::bad_replicas::{forget_bad, found_bad, known_bad, recheck_bad};
use crate::chunks::claims::{self, Claim, Load, claim_chunk};
use crate::chunks::replicas::{address, drop_replica, dropping, replica_id, shard_len};
use crate::chunks::seals::{seal, send_seals};
use crate::chunkservers;
use crate::cursor::Cursor;
use crate::jobs;
use crate::leadership::{clock, is_restoring, refusal, upkeep};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, Generation, ReplicaKey, ServerId};
use mooseng_core::seam::Mono;
use mooseng_core::{fault, guard, mark, pb, seam, shrunk};
use mooseng_namespace::tables::{Chunks, Classes, Degraded, PendingReplicas, ServerChunks};
use mooseng_placement::tiers::Wish;
use mooseng_placement::{Health, Regions, Repair, ServerView};
use mooseng_tables::{Read, TableError};
use mooseng_wire::{CallError, Refusal, calls};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Most chunks that each scan finds in one round.
const SCAN_CHUNKS: usize = 128;
/// Most chunks whose seal is sent again in one round.
const RESEND_CHUNKS: usize = 32;
/// Most incomplete open chunks that are remembered. Beyond that the oldest is dropped: most likely
/// it is sealed by now.
const INCOMPLETE_MAX: usize = 16 << 10;
/// Deadline of one command Rebuild. Over a slow link a rebuild takes several.
const REBUILD_DEADLINE: Duration = Duration::from_secs(32);

/// What repair remembers from round to round.
#[derive(Default)]
pub(crate) struct RepairState {
    /// Open chunks that have fewer copies than the cluster could hold, and when this leader first
    /// saw that.
    incomplete: BTreeMap<u64, Mono>,
    /// The next degraded chunk.
    degraded: Cursor<ChunkId>,
    /// For each dead or draining server, the next of the chunks whose replicas must move elsewhere.
    leaving: BTreeMap<ServerId, Cursor<ChunkId>>,
    /// The next unfinished repair replica.
    pending: Cursor<(ChunkId, Generation)>,
    /// When a replica of a chunk's set last had to be rebuilt.
    rebuilt_at: Option<Mono>,
    /// For the administrator's limit.
    pace: Pace,
    /// The bytes of the replicas that were rebuilt.
    pub rebuilt: Meter,
    /// When the drain of each server or of its disks has last found no room for a replica, and when
    /// it has last found some.
    drains: BTreeMap<ServerId, [Option<Mono>; 2]>,
    /// When the last salvage of a chunk began, unless it has succeeded.
    salvaged: BTreeMap<u64, Mono>,
}

impl RepairState {
    /// Whether replicas had to be rebuilt a moment ago.
    pub(super) fn is_busy(&self, limits: &mooseng_core::limits::Limits) -> bool {
        self.rebuilt_at.is_some_and(|at| clock().since(at) < limits.server_suspect)
    }

    /// For what the drain of a server or of its disks waits. With a delay of freeing, its replicas
    /// stay after they have moved.
    pub(crate) fn drain_wait(
        &self,
        server: ServerId,
        is_delayed: bool,
        limits: &mooseng_core::limits::Limits,
    ) -> pb::DrainWait {
        let is_recent =
            |at: Option<Mono>| at.is_some_and(|at| clock().since(at) < limits.server_suspect * 2);
        match self.drains.get(&server).copied().unwrap_or_default().map(is_recent) {
            [true, false] => pb::DrainWait::Room,
            [false, false] if is_delayed => pb::DrainWait::Delay,
            _ => pb::DrainWait::None,
        }
    }

    /// A salvage reads all replicas and mostly fails again, so it is repeated only rarely.
    fn may_salvage(&mut self, chunk: u64, limits: &mooseng_core::limits::Limits) -> bool {
        self.salvaged.retain(|_, began| clock().since(*began) < limits.server_dead);
        !self.salvaged.contains_key(&chunk)
    }

    /// For how long this leader has known that an open chunk has fewer copies than the cluster
    /// could hold. The first call for a chunk starts the clock.
    fn incomplete_for(&mut self, chunk: u64) -> Duration {
        let now = clock();
        let since = *self.incomplete.entry(chunk).or_insert(now);
        if self.incomplete.len() > shrunk!(INCOMPLETE_MAX) {
            self.incomplete.pop_first();
        }
        now.since(since)
    }
}

/// Called when a round finds a chunk with too few good replicas to be repaired. About once per
/// `server_dead` it has one of the bad replicas verified again, because their disks may have failed
/// only for a moment.
fn recheck_some_bad(shared: &Arc<Shared>, chunk: &pb::Chunk, bad: &BTreeSet<ReplicaKey>) {
    let rounds = shared.limits.server_dead.as_millis() / jobs::ROUND.as_millis();
    let named: Vec<&pb::Replica> = chunk.stored().filter(|r| bad.contains(&r.key())).collect();
    let rounds = u64::try_from(rounds).unwrap_or(u64::MAX);
    if named.is_empty() || seam::rng::random_range(0, rounds) > 0 {
        return;
    }
    let at = seam::rng::random_range(0, named.len() as u64) as usize;
    recheck_bad(shared, chunk, &replica_id(chunk, named[at]));
}

/// Repairs a bounded number of chunks, beginning with those that can lose the fewest further
/// replicas.
pub(crate) async fn step(shared: &Arc<Shared>) -> Result<(), Refusal> {
    if is_restoring(shared) {
        return Ok(());
    }
    let fatal = shared.stops();
    let views = chunkservers::views(shared).map_err(fatal)?;
    let mut found: Vec<(Health, pb::Chunk)> = Vec::new();
    let policies = Policies::read(shared, &shared.raft.view()).map_err(fatal)?;
    let mut ids = chunks_to_check(shared, &views).map_err(fatal)?;
    ids.extend(shared.leader_state().due.some());
    for id in ids {
        let Some(chunk) = shared.raft.view().get::<Chunks>(&ChunkId(id)).map_err(fatal)? else {
            shared.leader_state().bad.forget_chunk(id);
            shared.leader_state().due.remove(id, false);
            continue;
        };
        if guard!(DELETED_CHUNKS_BLOCK_REPAIR, chunk.state() == pb::ChunkState::Deleting) {
            shared.leader_state().bad.forget_chunk(id);
        }
        let bad = known_bad(shared, &chunk);
        let mut health = mooseng_placement::health(&chunk, &views, &bad);
        let regions = policies.of(&chunk, &views);
        if regions.policy.survive_region && regions.is_misplaced(&chunk) {
            // One more loss, that of a region, would be too many.
            health.spare = health.spare.min(0);
        }
        found.push((health, chunk));
    }
    // A chunk that lacks a shard comes before one that only moves one.
    found.sort_by_key(|(health, chunk)| (health.spare, health.missing == 0, chunk.id));
    for (_, chunk) in found {
        // A bad replica stays in the chunk until a verified copy takes its place. The other
        // replicas may turn out to be bad too, and a replica on a failed disk may be good again
        // after its server has restarted.
        let bad = known_bad(shared, &chunk);
        let regions = policies.of(&chunk, &views);
        let step = next_step(shared, &regions, &chunk, &bad);
        if matches!(step, Repair::Nothing | Repair::Blocked) && !audit::is_watched(&regions, &chunk)
        {
            shared.leader_state().due.remove(chunk.id, regions.is_unsettled(&chunk, &bad));
        }
        take_step(shared, &views, chunk, step).await?;
    }
    drop_unneeded(shared, &views, &policies).await?;
    // Seals come after the repairs, because a chunk can be claimed by one task only.
    let unsent = shared.leader_state().unsent_seals.take_some(shrunk!(RESEND_CHUNKS, 1));
    send_seals(shared, &unsent.into_iter().map(ChunkId).collect::<Vec<_>>());
    Ok(())
}

/// Repair comes first, then the rescue of a replica that can still be read, and then the drain of a
/// disk.
fn next_step(
    shared: &Shared,
    regions: &Regions<'_>,
    chunk: &pb::Chunk,
    bad: &BTreeSet<ReplicaKey>,
) -> Repair {
    let seed = seam::rng::random_u64();
    let leader = &mut *shared.leader_state();
    let lost = leader.bad.lost(chunk.id);
    let leaving = leader.leaving.of(chunk);
    let is_ailing = |it: &&pb::Replica| bad.contains(&it.key()) && !lost.contains(&it.key());
    let is_last_resort = || mooseng_placement::health(chunk, regions.servers, bad).spare < 0;
    let step =
        match (regions.plan(chunk, bad, seed), chunk.replicas.iter().find(is_ailing), leaving) {
            (Repair::Blocked, Some(replica), _) if is_last_resort() => {
                mark!("replica rescued from a failed disk");
                regions.vacate((chunk, &lost), replica, false, seed)
            }
            (Repair::Blocked, None, _)
                if guard!(DAMAGED_COPIES_NOT_JOINED, !lost.is_empty() && is_last_resort())
                    && leader.repair.may_salvage(chunk.id, &shared.limits) =>
            {
                regions.salvage(chunk, bad, seed)
            }
            (Repair::Nothing | Repair::Blocked, _, Some(replica)) => {
                regions.vacate((chunk, bad), &replica, true, seed)
            }
            (step, ..) => step,
        };
    let is_drained = |it: &&pb::Replica| {
        let state = regions.servers.get(&ServerId(it.server)).map(|view| view.state);
        Some(**it) == leaving || state == Some(pb::ServerState::Draining)
    };
    for replica in chunk.stored().filter(is_drained).filter(|_| step != Repair::Nothing) {
        let times = leader.repair.drains.entry(ServerId(replica.server)).or_default();
        times[usize::from(step != Repair::Blocked)] = Some(clock());
    }
    step
}

pub(super) async fn take_step(
    shared: &Arc<Shared>,
    views: &BTreeMap<ServerId, ServerView>,
    chunk: pb::Chunk,
    step: Repair,
) -> Result<(), Refusal> {
    step.check(&chunk);
    match step {
        Repair::Nothing => {}
        Repair::Seal => seal(shared, &chunk).await?,
        Repair::SealInTime => {
            // After the seal the client opens another chunk, which should have all copies. But a
            // client avoids a failed server for 3 × `server_suspect`, so the leader waits for
            // longer than that.
            if shared.leader_state().repair.incomplete_for(chunk.id)
                > shared.limits.server_suspect * 4
            {
                mark!("open chunk with too few copies sealed in time");
                seal(shared, &chunk).await?;
            }
        }
        Repair::Blocked => {
            mark!("repair blocked");
            recheck_some_bad(shared, &chunk, &known_bad(shared, &chunk));
        }
        Repair::SealToCopy => {
            // The writer has had its time. It is of an older version, or the class had no copies at
            // the opening.
            if shared.leader_state().repair.incomplete_for(chunk.id)
                > shared.limits.copy_seal * 3 / 2
            {
                seal(shared, &chunk).await?;
            }
        }
        Repair::Rebuild { .. } | Repair::Copy { .. } => {
            let Some(work) = Rebuild::of(views, chunk, step) else { return Ok(()) };
            let mut limit = 0;
            let bytes = shard_len(&work.chunk);
            if !work.is_copy {
                limit = upkeep(shared).repair_bytes_per_second;
                shared.leader_state().repair.rebuilt_at = Some(clock());
            }
            let must_wait = limit > 0 && !shared.leader_state().repair.pace.is_open(limit);
            if !guard!(REPAIR_IGNORES_LIMIT, must_wait) && start_rebuild(shared, work) && limit > 0
            {
                shared.leader_state().repair.pace.charge(bytes);
            }
        }
        Repair::Promote(copy) => {
            mark!("copy promoted");
            let command =
                pb::PromoteCopyCmd { chunk: chunk.id, epoch: chunk.epoch, r#gen: copy.r#gen };
            change_copies(shared, chunk.id, pb::proposal::Kind::PromoteCopy(command), None);
        }
        Repair::Discard(copy) => {
            mark!("copy discarded");
            change_copies(shared, chunk.id, dropping(&chunk, &copy), Some(copy.key()));
        }
    }
    Ok(())
}

/// Proposes a command on a chunk's copies in a task, so that those of many chunks share a commit.
/// `gone` is the copy that it deletes.
fn change_copies(
    shared: &Arc<Shared>,
    chunk: u64,
    kind: pb::proposal::Kind,
    gone: Option<ReplicaKey>,
) {
    let Some(claim) = claim_chunk(shared, chunk) else { return };
    let shared = shared.clone();
    seam::spawn(async move {
        let done = shared.propose(kind).await;
        if let Some(gone) = gone.filter(|_| done.is_ok_and(|(_, _, outcome)| outcome.errno == 0)) {
            forget_bad(&shared, chunk, gone);
        }
        shared.leader_state().due.add(chunk);
        drop(claim);
    });
}

/// Chunks that may need repair: degraded ones, those on dead or draining servers or disks, and
/// those with a bad replica. Each scan goes on where it stopped in the last round.
fn chunks_to_check(
    shared: &Shared,
    views: &BTreeMap<ServerId, ServerView>,
) -> Result<BTreeSet<u64>, TableError> {
    let view = shared.raft.view();
    let mut leader = shared.leader_state();
    let mut chunks: BTreeSet<u64> = leader.bad.some(shrunk!(SCAN_CHUNKS)).into_iter().collect();
    chunks.extend(leader.leaving.chunks());
    let from = leader.repair.degraded.take();
    for row in view.range::<Degraded>(&from, None).take(shrunk!(SCAN_CHUNKS)) {
        let (id, _) = row?;
        chunks.insert(id.get());
        leader.repair.degraded.set(ChunkId(id.get() + 1));
    }
    for (server, state) in views {
        if state.state == pb::ServerState::Active {
            continue;
        }
        let next = leader.repair.leaving.entry(*server).or_default();
        let from = (*server, next.take());
        let end = (ServerId(server.get() + 1), ChunkId(0));
        for row in view.range::<ServerChunks>(&from, Some(&end)).take(shrunk!(SCAN_CHUNKS)) {
            let ((_, id), _) = row?;
            chunks.insert(id.get());
            next.set(ChunkId(id.get() + 1));
        }
    }
    Ok(chunks)
}

/// A replica or copy to build.
pub(crate) struct Rebuild {
    pub chunk: pb::Chunk,
    pub shard: u32,
    /// The one that it replaces.
    old: Option<Generation>,
    pub target: ServerId,
    pub sources: Vec<pb::Replica>,
    pub is_copy: bool,
    /// The target's region, if the rebuild goes by slices.
    pub region: Option<String>,
    /// Whether the one that it replaces is good, so that the target copies it and decodes nothing.
    is_move: bool,
}

impl Rebuild {
    /// The work of a step, if that builds anything.
    fn of(
        views: &BTreeMap<ServerId, ServerView>,
        chunk: pb::Chunk,
        step: Repair,
    ) -> Option<Rebuild> {
        let is_copy = matches!(step, Repair::Copy { .. });
        let (Repair::Rebuild { shard, old, target, sources }
        | Repair::Copy { shard, old, target, sources }) = step
        else {
            return None;
        };
        let region = None;
        let is_move = false;
        let work = Rebuild { chunk, shard, old, target, sources, is_copy, region, is_move };
        Some(Rebuild { region: transfer::destination(views, &work), ..work })
    }
}

/// Starts a step that moves a good replica. Returns `false` if its chunk or its servers are busy.
pub(super) fn start_move(
    shared: &Arc<Shared>,
    views: &BTreeMap<ServerId, ServerView>,
    chunk: &pb::Chunk,
    step: Repair,
) -> bool {
    step.check(chunk);
    let work = Rebuild::of(views, chunk.clone(), step);
    work.is_some_and(|work| start_rebuild(shared, Rebuild { is_move: true, ..work }))
}

fn start_rebuild(shared: &Arc<Shared>, work: Rebuild) -> bool {
    let waits = work.region.is_some()
        && pending(shared, &work.chunk)
            .is_ok_and(|pending| transfer::awaits_begun(shared, &work, &pending));
    if guard!(COPY_RESTARTS_ON_FIRST_SERVER, waits) {
        return false;
    }

    let sources = work.sources.iter().map(|source| Load::Source(ServerId(source.server)));
    let loads = match work.region.clone().filter(|_| work.is_copy) {
        Some(region) => vec![Load::CopyInto(region)],
        None => sources.chain([Load::Repair, Load::Target(work.target)]).collect(),
    };
    let Some(claim) = claims::claim_to_build(shared, work.chunk.id, loads) else { return false };
    let shared = shared.clone();
    seam::spawn(async move {
        let id = work.chunk.id;
        let shard = work.shard;
        let target = work.target;
        match carry_out(&shared, &claim, &work).await {
            Ok(()) if work.is_copy => tracing::debug!(chunk = id, shard, %target, "shard copied"),
            Ok(()) if work.is_move => tracing::debug!(chunk = id, shard, %target, "replica moved"),
            Ok(()) => {
                shared.leader_state().repair.rebuilt.add(shard_len(&work.chunk));
                tracing::info!(chunk = id, shard, %target, "replica rebuilt");
            }
            Err(error) => {
                tracing::warn!(chunk = id, shard, %target, error, "rebuild failed, retrying")
            }
        }
        // The new replica may lie against the policy, or copies may come next.
        shared.leader_state().due.add(id);
        drop(claim);
    });
    true
}

/// The unfinished replicas of earlier attempts to repair this chunk, by this leader or another one.
fn pending(shared: &Shared, chunk: &pb::Chunk) -> Result<Vec<pb::Replica>, Refusal> {
    let view = shared.raft.view();
    let from = (ChunkId(chunk.id), Generation(0));
    let to = (ChunkId(chunk.id + 1), Generation(0));
    let mut found = Vec::new();
    for row in view.range::<PendingReplicas>(&from, Some(&to)) {
        let (_, row) = row.map_err(shared.stops())?;
        found.extend(row.replica);
    }
    Ok(found)
}

/// Drops these unfinished replicas. That dooms them, and garbage collection has their servers
/// delete them.
async fn drop_pending(
    shared: &Shared,
    chunk: &pb::Chunk,
    stale: &[pb::Replica],
) -> Result<(), Refusal> {
    for replica in stale {
        mark!("unfinished repair copy given up");
        drop_replica(shared, chunk, replica).await?;
    }
    Ok(())
}

/// Drops the unfinished replicas of chunks that need no repair any more, because a server has come
/// back or a replica has turned out to be good. Each round goes on where the last one stopped.
async fn drop_unneeded(
    shared: &Arc<Shared>,
    views: &BTreeMap<ServerId, ServerView>,
    policies: &Policies,
) -> Result<(), Refusal> {
    let fatal = shared.stops();
    let view = shared.raft.view();
    let any_is_silent = views.values().any(|server| server.counts() && !server.alive);
    let from = shared.leader_state().repair.pending.take();
    let mut chunks = BTreeSet::new();
    for (at, row) in
        view.range::<PendingReplicas>(&from, None).take(shrunk!(SCAN_CHUNKS)).enumerate()
    {
        let ((id, generation), _) = row.map_err(fatal)?;
        chunks.insert(id);
        if at + 1 == shrunk!(SCAN_CHUNKS) {
            shared.leader_state().repair.pending.set((id, Generation(generation.get() + 1)));
        }
    }
    for id in chunks {
        let Some(chunk) = view.get::<Chunks>(&id).map_err(fatal)? else { continue };
        let bad = known_bad(shared, &chunk);
        let regions = policies.of(&chunk, views);
        // A copy or a move goes on where it stopped when its region answers again.
        let waits = any_is_silent && regions.is_unsettled(&chunk, &bad);
        let is_whole = !waits && regions.plan(&chunk, &bad, 0) == Repair::Nothing;
        if is_whole && let Some(_claim) = claim_chunk(shared, chunk.id) {
            mark!("unfinished repair copy not needed any more");
            drop_pending(shared, &chunk, &pending(shared, &chunk)?).await?;
        }
    }
    Ok(())
}

/// The unfinished replica that is to be built: one that was begun for it, or a new one. Drops all
/// others.
async fn allocate(shared: &Shared, work: &Rebuild) -> Result<pb::Replica, String> {
    let text = |error: Refusal| error.to_string();
    let chunk = &work.chunk;
    let shard = work.shard;
    let server = work.target.get();
    let mut stale = pending(shared, chunk).map_err(text)?;
    let begun = transfer::begun(shared, work, &stale);
    stale.retain(|replica| Some(*replica) != begun);
    drop_pending(shared, chunk, &stale).await.map_err(text)?;
    if let Some(begun) = begun {
        mark!("unfinished repair copy taken up again");
        return Ok(begun);
    }
    let command = pb::AllocReplicaCmd { chunk: chunk.id, shard, server };
    let (_, _, outcome) = shared
        .propose(pb::proposal::Kind::AllocReplica(command))
        .await
        .map_err(refusal)
        .map_err(text)?;
    let Some(pb::outcome::Kind::Id(generation)) = outcome.kind else {
        return Err(format!("the new replica was refused: {}", Errno::new(outcome.errno)));
    };
    Ok(pb::Replica { r#gen: generation, shard, server })
}

/// Sends the command Rebuild, and remembers the sources that turn out to be bad. The outer error
/// says why it was not sent.
pub(super) async fn ask_to_build(
    shared: &Shared,
    claim: &Claim,
    Rebuild { chunk, sources, is_move, .. }: &Rebuild,
    replica: pb::Replica,
    slice_bytes: u64,
) -> Result<Result<pb::RebuildReply, CallError>, String> {
    let target = ServerId(replica.server);
    let address_of =
        |server| address(shared, server).ok_or("one of the chunk's chunkservers is not active");
    let mut from = Vec::with_capacity(sources.len());
    for source in sources {
        let address = address_of(ServerId(source.server))?;
        let replica = Some(replica_id(chunk, source));
        let server = source.server;
        from.push(pb::RebuildSource { replica, address, server, ..Default::default() });
    }
    authority::add_source_tickets(shared, target, &mut from).map_err(|error| error.to_string())?;
    let class = shared.raft.view().get::<Classes>(&chunk.class.into());
    let class = class.map_err(|error| shared.broken(&error).to_string())?.unwrap_or_default();
    let age = Duration::from_nanos(shared.raft.clock_ns().saturating_sub(chunk.opened_ns));
    let wish = Wish::of(&class, chunk.layout, age);
    let salvages = {
        let leader = &mut *shared.leader_state();
        let lost = leader.bad.lost(chunk.id);
        let salvages = sources.iter().any(|source| lost.contains(&source.key()));
        leader.repair.salvaged.extend(salvages.then(|| (chunk.id, clock())));
        salvages
    };
    let request = pb::RebuildRequest {
        salvages,
        wish: Wish { is_strict: wish.is_strict || *is_move, ..wish }.to_pb(),
        target: Some(replica_id(chunk, &replica)),
        layout: chunk.layout,
        sealed_len: chunk.committed_len,
        sources: from,
        term: claim.term().get(),
        slice_bytes,
    };
    let to = address_of(target)?;
    let answer = shared.pool.call::<calls::Rebuild>(&to, &request, vec![], REBUILD_DEADLINE).await;
    let reply = answer.map(|(reply, _)| reply);
    reply.iter().flat_map(|reply| &reply.corrupt).for_each(|bad| found_bad(shared, bad));
    Ok(reply)
}

/// Has the replica built, and then commits it.
async fn carry_out(shared: &Shared, claim: &Claim, work: &Rebuild) -> Result<(), String> {
    let text = |error: Refusal| error.to_string();
    let chunk = &work.chunk;
    let shard = work.shard;
    let old = work.old;
    let replica = allocate(shared, work).await?;
    if let Some(region) = &work.region {
        transfer::build(shared, claim, (work, region), replica).await?;
    } else {
        let mut built = 0;
        let slice = if work.is_move { shard_len(chunk) } else { 0 };
        let reply = loop {
            let reply = ask_to_build(shared, claim, work, replica, slice).await?;
            let reply = reply.map_err(|error| error.to_string())?;
            if reply.built <= built || !claim.holds() || !transfer::is_current(shared, work) {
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
    if fault!("master: repair given up before its commit") {
        return Err("stopped by a fault point".to_owned());
    }
    // The leader of a later term may have dropped this replica already, and had it deleted.
    if !claim.holds() {
        return Err("a new Raft term started".to_owned());
    }
    let command = pb::ReplaceReplicaCmd {
        chunk: chunk.id,
        epoch: chunk.epoch,
        old_gen: old.map_or(0, Generation::get),
        replica: Some(replica),
        copy: work.is_copy,
    };
    let (_, _, outcome) = shared
        .propose(pb::proposal::Kind::ReplaceReplica(command))
        .await
        .map_err(refusal)
        .map_err(text)?;
    Errno::check(outcome.errno)
        .map_err(|errno| format!("the chunk changed during the rebuild: {errno}"))?;
    mark!("replica rebuilt");
    shared.leader_state().repair.salvaged.remove(&chunk.id);
    if let Some(old) = old {
        forget_bad(shared, chunk.id, ReplicaKey { generation: old, shard });
    }
    Ok(())
}
