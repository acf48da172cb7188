//! Moves replicas to other disks: to the kind that their class wants (invariant D4), and to the
//! emptier disks of their server (invariant D3).
//!
//! The tables do not say on which disk a replica lies. So a search goes through the chunks again
//! and again, and asks the servers that have several kinds.

use super::audit::Policies;
use super::scan::Among;
use super::{balance, pace, repair};
use crate::chunks::{bad_replicas, replicas};
use crate::{Shared, chunkservers};
use mooseng_core::ids::{ChunkId, ReplicaKey, ServerId};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, maybe, pb, shrunk};
use mooseng_namespace::tables::{Chunks, Classes};
use mooseng_placement::{Repair, ServerView, tiers};
use mooseng_tables::Read;
use mooseng_wire::{Refusal, calls};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Most replicas that wait for their move. The next search finds the others.
const QUEUE_MAX: usize = 16 << 10;
/// Most of them that one round looks at, and most that are taken from a heartbeat.
const IN_ROUND: usize = 64;
/// The pause after a search is this many times as long as the search, and at least the second time.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The pause is only this many times as long if the queue had no room for all that the search found.
const PAUSE_FACTOR_FULL: u32 = 4;
/// While replicas wait, the next search comes so much later.
const PAUSE_MORE: Duration = Duration::from_secs(60);

type Servers = BTreeMap<ServerId, ServerView>;

/// What a search has found.
#[derive(Default)]
struct Found {
    /// Replicas on another kind for which there is room, by their chunks.
    queue: VecDeque<(u64, ReplicaKey)>,
    /// The bytes of all replicas on another kind, and of those for which there is no room.
    bytes: u64,
    stuck_bytes: u64,
    /// The queue had no room for further replicas that could move.
    has_more: bool,
}

/// What the job remembers from round to round.
#[derive(Default)]
pub(crate) struct Tiering {
    /// Whether a class names a kind of disk.
    pub is_on: bool,
    found: Found,
    /// When the next search is due; never while one is under way.
    due: Mono,
    /// The replicas that the last heartbeat of each server wants on an emptier disk.
    surplus: BTreeMap<ServerId, Vec<(u64, ReplicaKey)>>,
}

impl Tiering {
    pub(crate) fn take_surplus(&mut self, server: ServerId, named: &[pb::ReplicaId]) {
        let named = Vec::from_iter(named.iter().take(IN_ROUND).map(|id| (id.chunk, id.key())));
        _ = if named.is_empty() {
            self.surplus.remove(&server)
        } else {
            self.surplus.insert(server, named)
        };
    }

    /// The bytes on another kind of disk, and whether all of them wait for room.
    pub(crate) fn waiting(&self) -> (u64, bool) {
        (self.found.bytes, self.found.bytes <= self.found.stuck_bytes)
    }
}

/// Begins a search if one is due, and starts as many moves as the limit of speed allows.
pub(super) async fn step(shared: &Arc<Shared>) -> Result<(), Refusal> {
    let is_on =
        shared.raft.view().range::<Classes>(&0, None).flatten().any(|it| it.1.tiers.is_some());
    {
        let tiering = &mut shared.leader_state().tiering;
        let now = seam::now();
        tiering.is_on = is_on;
        let waits = if tiering.found.queue.is_empty() { Duration::ZERO } else { PAUSE_MORE };
        if !is_on {
            tiering.found = Found::default();
        } else if now > tiering.due && now.since(tiering.due) >= waits {
            tiering.due = Mono(u64::MAX);
            seam::spawn(search_once(shared.clone()));
        }
        if tiering.found.queue.is_empty() && tiering.surplus.is_empty() {
            return Ok(());
        }
    }
    let servers = chunkservers::views(shared).map_err(shared.stops())?;
    let limit = pace::limit(shared);
    if !balance::is_calm(shared, &servers) {
        return Ok(());
    }
    let policies = Policies::read(shared, &shared.raft.view()).map_err(shared.stops())?;
    let mut busy = Vec::new();
    let is_open = || shared.leader_state().pace.is_open(limit);
    // The two kinds of moves take turns under the limit.
    for nth in (seam::rng::random_range(0, 2)..).take(IN_ROUND).take_while(|_| is_open()) {
        let next = next(&mut shared.leader_state().tiering, nth % 2 == 0);
        let is_surplus = nth % 2 == 0;
        let Some(replica) = next else { continue };
        if !start(shared, (&policies, &servers), replica, is_surplus).await? && !is_surplus {
            busy.push(replica);
        }
    }
    shared.leader_state().tiering.found.queue.extend(busy);
    Ok(())
}

fn next(tiering: &mut Tiering, is_surplus: bool) -> Option<(u64, ReplicaKey)> {
    if !is_surplus {
        return tiering.found.queue.pop_front();
    }
    let longest = tiering.surplus.values_mut().max_by_key(|named| named.len())?.pop();
    tiering.surplus.retain(|_, named| !named.is_empty());
    longest
}

/// Starts the move of a replica if it still needs and can have one. Returns `false` if its chunk or
/// its servers are busy.
async fn start(
    shared: &Arc<Shared>,
    (policies, servers): (&Policies, &Servers),
    (chunk, key): (u64, ReplicaKey),
    is_surplus: bool,
) -> Result<bool, Refusal> {
    let chunk = shared
        .raft
        .view()
        .get::<Chunks>(&ChunkId(chunk))
        .map_err(shared.stops())?
        .unwrap_or_default();
    let bad = bad_replicas::known_bad(shared, &chunk);
    let bytes = replicas::shard_len(&chunk);
    let may_move = chunk.state() != pb::ChunkState::Deleting
        && mooseng_placement::health(&chunk, servers, &bad).missing == 0;
    let Some(moved) = chunk.stored().find(|it| may_move && it.key() == key) else {
        return Ok(true);
    };
    let step =
        policies.of(&chunk, servers).relocate((&chunk, &bad), moved, seam::rng::random_u64());
    match step {
        Some(step @ (Repair::Rebuild { target, .. } | Repair::Copy { target, .. }))
            if !is_surplus || target.get() == moved.server =>
        {
            if !repair::start_move(shared, servers, &chunk, step) {
                return Ok(false);
            }
            maybe!(is_surplus, "replica moves to an emptier disk");
            maybe!(!is_surplus, "replica moves to its kind of disk");
            let leader = &mut *shared.leader_state();
            leader.pace.charge(bytes);
            leader.tiering.found.bytes =
                leader.tiering.found.bytes.saturating_sub(if is_surplus { 0 } else { bytes });
        }
        Some(Repair::SealInTime) => {
            repair::take_step(shared, servers, chunk.clone(), Repair::SealInTime).await?
        }
        _ => {}
    }
    Ok(true)
}

async fn search_once(shared: Arc<Shared>) {
    let began = seam::now();
    let term = shared.leader_state().term;
    let mut found = Found::default();
    let mut from = Some(0);
    let mut unanswered = Duration::ZERO;
    while let Some(first) =
        from.filter(|_| shared.raft.is_leader() && shared.leader_state().term == term)
    {
        // After an error this master ends.
        let Ok(next) = search_page(&shared, first, (&mut found, &mut unanswered)).await else {
            return;
        };
        from = next;
    }
    let leader = &mut *shared.leader_state();
    if leader.term == term {
        let took = seam::now().since(began).saturating_sub(unanswered);
        let pause = if guard!(FULL_QUEUE_SLOWS_TIERING, found.has_more) {
            took * PAUSE_FACTOR_FULL
        } else {
            PAUSE_MIN.max(took * PAUSE_FACTOR)
        };
        leader.tiering.found = found;
        leader.tiering.due = seam::now() + pause;
    }
}

/// Examines some chunks from this id on, and returns the id of the next ones. `waited` gets the
/// time of the calls to servers.
async fn search_page(
    shared: &Shared,
    from: u64,
    (found, waited): (&mut Found, &mut Duration),
) -> Result<Option<u64>, Refusal> {
    let view = shared.raft.view();
    let broken = shared.stops();
    let policies = Policies::read(shared, &view).map_err(broken)?;
    let servers = chunkservers::views(shared).map_err(broken)?;
    let (chunks, next) = shared.aside(move || Among::All.page(&view, ChunkId(from))).await?;
    let backlog = shared.leader_state().backlog;
    let mut wrong = Vec::new();
    let mut unknown = BTreeMap::<_, Vec<_>>::new();
    for chunk in
        chunks.iter().filter(|it| it.state() != pb::ChunkState::Deleting && it.committed_len > 0)
    {
        let (Some(class), kind) =
            (policies.tiered.get(&chunk.class), policies.of(chunk, &servers).wish.kind)
        else {
            continue;
        };
        let is_behind = backlog.bytes > 0 && backlog.obstacle.is_empty();
        if kind.is_empty()
            || tiers::awaits_conversion(class, chunk.layout, policies.age(chunk), is_behind)
        {
            continue;
        }
        for replica in chunk.stored() {
            let Some(server) = servers.get(&ServerId(replica.server)).filter(|it| it.alive) else {
                continue;
            };
            match &server.kinds[..] {
                [] => {}
                [only] if only.kind == kind => {}
                kinds if kinds.iter().all(|it| it.kind != kind) => wrong.push((chunk, replica)),
                _ => unknown
                    .entry(ServerId(replica.server))
                    .or_default()
                    .push((chunk, replica, kind)),
            }
        }
    }
    let asked = Vec::from_iter(
        unknown.into_iter().map(|(server, some)| on_other_kinds(shared, server, some)),
    );
    let began = seam::now();
    wrong.extend(futures_util::future::join_all(asked).await.concat());
    *waited += seam::now().since(began);
    for (chunk, replica) in wrong {
        let bytes = replicas::shard_len(chunk);
        let bad = bad_replicas::known_bad(shared, chunk);
        found.bytes += bytes;
        if policies.of(chunk, &servers).relocate((chunk, &bad), replica, 0).is_none() {
            found.stuck_bytes += bytes;
        } else if found.queue.len() < shrunk!(QUEUE_MAX) {
            found.queue.push_back((chunk.id, replica.key()));
        } else {
            found.has_more = true;
        }
    }
    Ok(next)
}

/// Those of a server's replicas that do not lie on the kind beside them; none if it does not
/// answer.
async fn on_other_kinds<'a>(
    shared: &Shared,
    server: ServerId,
    some: Vec<(&'a pb::Chunk, &'a pb::Replica, &'a str)>,
) -> Vec<(&'a pb::Chunk, &'a pb::Replica)> {
    let Some(address) = replicas::address(shared, server) else { return Vec::new() };
    let ids = some.iter().map(|(chunk, replica, _)| replicas::replica_id(chunk, replica)).collect();
    let request = pb::StatRequest { replicas: ids, kinds: true, ..Default::default() };
    let reply = shared
        .pool
        .call::<calls::Stat>(&address, &request, vec![], shared.limits.server_suspect)
        .await;
    let states = reply.map(|(reply, _)| reply.states).unwrap_or_default();
    let other =
        some.into_iter().zip(states).filter(|(it, state)| state.present && state.kind != it.2);
    other.map(|((chunk, replica, _), _)| (chunk, replica)).collect()
}
