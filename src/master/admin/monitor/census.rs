//! Counts the chunks by their state. In a small cluster `status` reads the row of each. In a large
//! one it shows the last count of the background work, which takes the totals from the tables and
//! reads only the chunks that may lack a replica.

use crate::Shared;
use crate::chunks::replicas::shard_len;
use crate::chunkservers;
use crate::jobs::audit::{Auditor, Findings};
use crate::jobs::scan::{Among, fold_chunks};
use mooseng_core::ids::{ChunkId, ReplicaKey, ServerId};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, pb, shrunk};
use mooseng_namespace::chunk_totals;
use mooseng_namespace::tables::Chunks;
use mooseng_placement::ServerView;
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::Refusal;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Most chunks that `status` counts by itself.
const COUNTED_AT_ONCE: usize = 10_000;
/// The pause is this many times as long as the count, which so takes a tenth of a core at most.
const PAUSE_FACTOR: u32 = 9;

type Servers = BTreeMap<ServerId, ServerView>;
type Lost = BTreeMap<u64, BTreeSet<ReplicaKey>>;

/// The numbers of chunks, which [`pb::StatusReply`] explains.
#[derive(Clone, Default)]
pub(super) struct Census {
    pub at: Mono,
    /// Every server had either reported its replicas or counted as silent.
    pub is_informed: bool,
    pub chunks: u64,
    pub under_replicated: u64,
    pub in_maintenance: u64,
    pub unreadable: u64,
    pub deleting: u64,
    /// Bytes in the replicas of these, with their holes.
    pub deleting_bytes: u64,
    /// Bytes in the replicas that readable chunks lack.
    pub lacking_bytes: u64,
    pub by_missing: Vec<u64>,
    by_redundancy: BTreeMap<Redundancy, u64>,
    pub policies: Findings,
}

/// The layout of a chunk, and how much of it is available.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Redundancy {
    data: u32,
    parity: u32,
    available: u32,
    is_readable: bool,
}

impl Census {
    pub(super) fn redundancy_counts(&self) -> Vec<pb::RedundancyCount> {
        let count = |(key, chunks): (&Redundancy, &u64)| pb::RedundancyCount {
            layout: Some(pb::Layout { data: key.data, parity: key.parity }),
            available: key.available,
            is_readable: key.is_readable,
            chunks: *chunks,
        };
        self.by_redundancy.iter().map(count).collect()
    }
}

/// What this leader keeps between counts.
#[derive(Default)]
pub(crate) struct Counting {
    last: Option<Census>,
    /// No chunk below this id is a single copy of the default class.
    redundant_below: u64,
}

/// Whether a chunk of the default class has a layout without redundancy. Each call searches a bounded
/// number of chunks, and goes on where the last one has stopped.
pub(super) fn has_single_copies(shared: &Shared, view: &View) -> Result<bool, TableError> {
    let from = ChunkId(shared.leader_state().counting.redundant_below);
    for row in view.range::<Chunks>(&from, None).take(COUNTED_AT_ONCE) {
        let (id, chunk) = row?;
        let is_single = chunk.class == 0 && chunk.layout.is_some_and(|layout| layout.parity == 0);
        if is_single && chunk.state() != pb::ChunkState::Deleting {
            return Ok(true);
        }
        shared.leader_state().counting.redundant_below = id.get() + 1;
    }
    Ok(false)
}

fn is_small(shared: &Shared, view: &View) -> bool {
    let last = shared.leader_state().counting.last.as_ref().map(|last| last.chunks + last.deleting);
    match last {
        Some(chunks) => chunks <= shrunk!(COUNTED_AT_ONCE) as u64,
        None => view.range::<Chunks>(&ChunkId(0), None).nth(shrunk!(COUNTED_AT_ONCE)).is_none(),
    }
}

/// The newest numbers that are to be had quickly; `None` until a large cluster was counted once in
/// this term.
pub(super) async fn latest(shared: &Shared, view: &View) -> Result<Option<Census>, Refusal> {
    if is_small(shared, view) {
        return count(shared, view, None).await.map(Some);
    }
    Ok(shared.leader_state().counting.last.clone())
}

/// Counts the chunks of a large cluster again and again, while this master leads.
pub(super) async fn run(shared: &Shared) {
    loop {
        let began = seam::now();
        let view = shared.raft.view();
        if shared.raft.is_leader_ready() && !is_small(shared, &view) {
            // After an error this master ends.
            let totals = chunk_totals(&view).map_err(shared.stops()).ok().flatten();
            let _ = count(shared, &view, totals).await;
        }
        drop(view);
        let pause: Duration = seam::now().since(began) * PAUSE_FACTOR;
        tokio::time::sleep(pause.max(shared.limits.check_period)).await;
    }
}

/// The servers, with those alive that a new leader has yet to hear from. Also whether the leader
/// knows the replicas of all that are alive.
fn servers(shared: &Shared) -> Result<(Servers, bool), TableError> {
    let mut servers = chunkservers::views(shared)?;
    let mut is_informed = true;
    let leader = shared.leader_state();
    for (id, server) in servers.iter_mut().filter(|(_, server)| server.counts()) {
        let start = leader.beats.get(*id).map(|beat| beat.incarnation());
        server.alive = leader.beats.alive(*id, &shared.limits);
        let is_compared = start.is_some_and(|start| leader.reports.is_compared(*id, start));
        is_informed &= is_compared || !server.alive;
    }
    Ok((servers, is_informed && leader.term == shared.raft.term()))
}

/// Without `totals` this reads all chunks.
async fn count(
    shared: &Shared,
    view: &View,
    totals: Option<pb::ChunkTotalsRow>,
) -> Result<Census, Refusal> {
    let term = shared.raft.term();
    let (servers, is_informed) = servers(shared).map_err(shared.stops())?;
    let rows = chunkservers::rows(shared).map_err(shared.stops())?;
    let mut returning = servers.clone();
    for row in rows.iter().filter(|row| chunkservers::is_maintained(shared, row)) {
        returning.entry(ServerId(row.id)).and_modify(|server| server.alive = true);
    }
    let is_away = |it: &ServerView| guard!(CENSUS_SKIPS_SILENT_SERVERS, !it.alive) || !it.counts();
    let away = servers.iter().filter(|(_, it)| is_away(it)).map(|(id, _)| *id).collect();
    let auditor = Auditor::new(shared, view, servers)?;
    let among =
        totals.map_or(Among::All, |_| Among::Doubtful(auditor.bad.keys().copied().collect(), away));
    let census = Census { at: seam::now(), is_informed, ..Census::default() };
    let lost = shared.leader_state().bad.all_lost();
    let (mut census, auditor, ..) =
        fold_chunks(shared, (view, among), (census, auditor, returning, lost), visit).await?;
    let mut leader = shared.leader_state();
    census.policies = auditor.found;
    if let Some(pb::ChunkTotalsRow { chunks, deleting, deleting_bytes, .. }) = totals {
        let is_informed = is_informed && leader.audited.is_some();
        let policies = leader.audited.clone().unwrap_or(census.policies);
        census = Census { chunks, deleting, deleting_bytes, is_informed, policies, ..census };
        // Only some of the healthy chunks were read.
        census.by_redundancy.retain(|it, _| it.available < it.data + it.parity);
    }
    if leader.term == term {
        leader.counting.last = Some(census.clone());
    }
    Ok(census)
}

/// `returning` are the servers as they will be after their maintenance. `lost` are the bad replicas
/// that cannot be read.
fn visit(
    (census, auditor, returning, lost): &mut (Census, Auditor, Servers, Lost),
    chunk: &pb::Chunk,
) {
    let (regions, bad) = auditor.count(chunk);
    let mut state = state_of(chunk, regions.servers, bad);
    let is_lost = |lost| state_of(chunk, regions.servers, lost) == State::Unreadable;
    if state == State::Unreadable && !lost.get(&chunk.id).is_none_or(is_lost) {
        state = State::UnderReplicated;
    }
    let pb::Layout { data, parity } = chunk.layout.unwrap_or_default();
    let mut available = data + parity;
    if matches!(state, State::UnderReplicated | State::Unreadable) {
        let good = chunk.replicas.iter().filter(|it| is_good(it, regions.servers, bad)).count();
        let missing = ((data + parity) as usize).saturating_sub(good).max(1);
        available = available.saturating_sub(missing as u32);
        census.by_missing.resize(census.by_missing.len().max(missing), 0);
        census.by_missing[missing - 1] += 1;
        let due = mooseng_placement::health(chunk, regions.servers, bad).missing;
        census.lacking_bytes +=
            if state == State::Unreadable { 0 } else { shard_len(chunk) * u64::from(due) };
    }
    if state != State::Deleting {
        let is_readable = state != State::Unreadable;
        let redundancy = Redundancy { data, parity, available, is_readable };
        *census.by_redundancy.entry(redundancy).or_default() += 1;
        census.chunks += 1;
    }
    match state {
        State::Whole => {}
        State::Deleting => {
            census.deleting += 1;
            census.deleting_bytes += shard_len(chunk) * chunk.replicas.len() as u64;
        }
        State::Unreadable => census.unreadable += 1,
        State::UnderReplicated => {
            census.under_replicated += 1;
            census.in_maintenance += u64::from(state_of(chunk, returning, bad) == State::Whole);
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Whole,
    UnderReplicated,
    Unreadable,
    Deleting,
}

fn is_good(replica: &pb::Replica, servers: &Servers, bad: &BTreeSet<ReplicaKey>) -> bool {
    let server = servers.get(&ServerId(replica.server));
    server.is_some_and(|server| server.alive && server.counts()) && !bad.contains(&replica.key())
}

/// The state of a chunk by how many of its shards are on servers that answer.
fn state_of(chunk: &pb::Chunk, servers: &Servers, bad: &BTreeSet<ReplicaKey>) -> State {
    let layout = chunk.layout.unwrap_or_default();
    let is_good = |replica: &&pb::Replica| is_good(replica, servers, bad);
    if chunk.state() == pb::ChunkState::Deleting {
        State::Deleting
    } else if mooseng_placement::distinct(chunk, chunk.stored().filter(is_good))
        < layout.data as usize
    {
        State::Unreadable
    } else if chunk.replicas.iter().filter(is_good).count() < (layout.data + layout.parity) as usize
    {
        State::UnderReplicated
    } else {
        State::Whole
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::ids::Generation;

    fn chunk(data: u32, parity: u32, servers: &[u64]) -> pb::Chunk {
        let replica = |(shard, server): (usize, &u64)| pb::Replica {
            r#gen: 9,
            shard: shard as u32,
            server: *server,
        };
        pb::Chunk {
            layout: Some(pb::Layout { data, parity }),
            replicas: servers.iter().enumerate().map(replica).collect(),
            state: pb::ChunkState::Sealed as i32,
            ..Default::default()
        }
    }

    #[test]
    fn chunks_are_counted_by_their_good_shards() {
        let view = |alive, state| ServerView { state, alive, ..Default::default() };
        let servers = BTreeMap::from([
            (ServerId(1), view(true, pb::ServerState::Active)),
            (ServerId(2), view(true, pb::ServerState::Draining)),
            (ServerId(3), view(false, pb::ServerState::Active)),
            (ServerId(4), view(true, pb::ServerState::Dead)),
        ]);
        let state = |chunk: &pb::Chunk, bad: &[ReplicaKey]| {
            state_of(chunk, &servers, &bad.iter().copied().collect())
        };
        assert_eq!(state(&chunk(1, 1, &[1, 2]), &[]), State::Whole);
        let bad = [ReplicaKey { generation: Generation(9), shard: 1 }];
        assert_eq!(state(&chunk(1, 1, &[1, 2]), &bad), State::UnderReplicated, "a bad replica");
        assert_eq!(state(&chunk(1, 1, &[1, 3]), &[]), State::UnderReplicated, "a silent server");
        assert_eq!(state(&chunk(1, 1, &[1]), &[]), State::UnderReplicated, "never made");
        assert_eq!(state(&chunk(1, 1, &[4, 3]), &[]), State::Unreadable);
        assert_eq!(state(&chunk(2, 1, &[1, 3, 4]), &[]), State::Unreadable);
        let deleting = pb::Chunk { state: pb::ChunkState::Deleting as i32, ..chunk(1, 1, &[4, 4]) };
        assert_eq!(state(&deleting, &[]), State::Deleting);
    }
}
