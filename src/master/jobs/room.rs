//! Lets the trash and automatic snapshots give way where room is missing, and only as far as that
//! makes room (invariant X9).

use super::punch;
use super::snapshots::{commit, name_at};
use crate::Shared;
use crate::chunks::seals;
use crate::chunkservers;
use crate::leadership::{is_restoring, upkeep};
use crate::mounts::space::{Demand, FULL_CHUNKS};
use crate::node::succession;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, snapshot_cmd::Kind, usage_cmd};
use mooseng_core::posix::Feature;
use mooseng_core::seam::{self, Mono};
use mooseng_namespace::room::{Lack, Losses, Place, Search, Verdict};
use mooseng_namespace::tables::{
    Chunks, Cluster, Deletable, Deleting, Garbage, Inodes, Orphans, Punching, Purging, Snapshots,
};
use mooseng_placement::RESERVE_BYTES;
use mooseng_tables::{Read, Table, TableError, View};
use mooseng_wire::Refusal;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// History gives way while less than this part of the chunkservers' disks is free.
const FREE_PART: u64 = 20;
/// A full server gets room for a chunk, or this part of its disks if that is more.
const STEP_PART: u64 = 1000;
/// While writers soon use that room up, it is doubled so many times.
const DOUBLINGS_MAX: u32 = 3;
/// Pause after a search in vain, for each of its steps.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
/// Rows of each table that show whether space is being freed.
const SAMPLE_ROWS: usize = 64;
/// Losses that follow each other share an event in this time, so that they do not displace the
/// other events.
const TOLD_EVERY: Duration = Duration::from_secs(60);

/// Why room is needed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    /// Writers wait for a chunk on so many servers.
    WaitingWriters(usize),
    /// The chunkservers together are nearly full.
    Margin,
    /// The leader's disk is nearly full.
    Tables,
}

/// Room that is missing now.
struct Need {
    reason: Reason,
    lacks: Vec<Lack>,
    /// So many of the lacks must be met.
    count: usize,
    /// What the servers concerned have free, and the age of the oldest heartbeat that says so.
    free_bytes: u64,
    age: Duration,
}

/// The work on one need, for as long as that lasts.
struct Effort {
    /// Since when no space has been on its way to being free.
    idle_since: Option<Mono>,
    /// The most free bytes so far, and until when the leader waits for more.
    most_free: u64,
    waits_until: Mono,
    /// History has given way, and the free bytes have not risen since.
    expects_rise: bool,
    /// A search with the number of its steps so far.
    search: Option<(Search, u32)>,
    /// If the last search was in vain: when the next one is due.
    hopeless_until: Option<Mono>,
}

/// What no event has told yet.
#[derive(Default)]
struct Untold {
    places: BTreeSet<String>,
    names: usize,
    bytes: u64,
    newest_ns: u64,
    snapshots: BTreeSet<bytes::Bytes>,
}

/// What the job remembers from round to round.
#[derive(Default)]
pub(crate) struct RoomState {
    efforts: BTreeMap<Reason, Effort>,
    untold: Untold,
    told_at: Option<Mono>,
}

/// Whether history is giving way, or would if it had any bytes.
pub(super) fn is_missing(shared: &Shared) -> bool {
    let efforts = &shared.leader_state().room_made.efforts;
    efforts.iter().any(|(reason, it)| *reason == Reason::Margin || it.hopeless_until.is_none())
}

pub(super) async fn step(shared: &Arc<Shared>) -> Result<(), Refusal> {
    if !shared.raft.has(Feature::History) || is_restoring(shared) {
        return Ok(());
    }
    let broken = shared.stops();
    let needs = needs(shared).map_err(broken)?;
    let is_needed = |reason: &Reason| needs.iter().any(|need| need.reason == *reason);
    shared.leader_state().room_made.efforts.retain(|reason, _| is_needed(reason));
    for need in &needs {
        if let Some(losses) = pursue(shared, need).map_err(broken)? {
            give_up(shared, need, &losses).await?;
        }
    }
    {
        let leader = &mut *shared.leader_state();
        leader.demand.hopeless = match leader.room_made.efforts.first_key_value() {
            Some((Reason::WaitingWriters(needed), effort)) => {
                effort.hopeless_until.and(Some(*needed))
            }
            _ => None,
        };
    }
    if std::mem::take(&mut shared.leader_state().demand.has_removal) {
        delete_snapshots(shared, |_| true).await?;
        shared.leader_state().room_made.untold.places.insert(named(Place::Tables));
    }
    tell(shared);
    Ok(())
}

fn needs(shared: &Shared) -> Result<Vec<Need>, TableError> {
    let mut servers = chunkservers::views(shared)?;
    servers.retain(|_, view| view.state == pb::ServerState::Active);
    let must_stay = shared.raft.space_is_low() && !succession::is_expected(shared);
    let excess = if must_stay { shared.raft.excess_row_bytes() } else { 0 };
    // A few rows would be used up at once. A history that has no more has not filled the disk.
    let least = excess.max(shared.limits.table_slack_bytes / 8);
    let lacks = vec![Lack { place: Place::Tables, least, wanted: least + least / 8 }];
    let tables =
        Need { reason: Reason::Tables, lacks, count: 1, free_bytes: 0, age: Duration::ZERO };
    let tables = (excess > 0).then_some(tables);
    Ok([of_writers(shared, &servers), of_margin(shared, &servers), tables]
        .into_iter()
        .flatten()
        .collect())
}

type Servers = BTreeMap<ServerId, mooseng_placement::ServerView>;

/// The full servers that the least demanding of the waiting writers lacks.
fn of_writers(shared: &Shared, servers: &Servers) -> Option<Need> {
    let limits = &shared.limits;
    let now = seam::now();
    let mut leader = shared.leader_state();
    let alive = servers.iter().filter(|(_, view)| view.alive);
    let (usable, mut full): (Vec<_>, Vec<_>) =
        alive.partition(|(_, view)| mooseng_placement::has_room(view.room_bytes));
    full.retain(|(id, _)| leader.beats.get(**id).is_none_or(|beat| beat.can_free_space()));
    let room = &mut leader.demand;
    room.refused
        .retain(|needed, at| *needed > usable.len() && now.since(*at) < limits.retry_pause_max * 3);
    let needed = *room.refused.first_key_value()?.0;
    let doublings = doublings(shared, room);
    let lack = |(id, view): &(&ServerId, &mooseng_placement::ServerView)| {
        let total = leader.beats.get(**id).map_or(0, |beat| beat.total_bytes());
        let step = (total / FREE_PART).min(limits.chunk_bytes as u64).max(total / STEP_PART);
        let least = RESERVE_BYTES + 1 - view.room_bytes;
        Lack { place: Place::Server(id.get()), least, wanted: least + (step << doublings) }
    };
    Some(Need {
        reason: Reason::WaitingWriters(needed),
        lacks: full.iter().map(lack).collect(),
        count: needed - usable.len(),
        free_bytes: full.iter().map(|(_, view)| view.free_bytes).sum(),
        age: full.iter().map(|(id, _)| leader.beats.silence(**id)).max().unwrap_or_default(),
    })
}

/// How often the next room for writers is doubled.
fn doublings(shared: &Shared, room: &Demand) -> u32 {
    let lately =
        room.gave_way.filter(|(at, _)| seam::now().since(*at) < shared.limits.server_suspect * 5);
    lately.map_or(0, |(_, doublings)| DOUBLINGS_MAX.min(doublings + 1))
}

/// What the servers together lack. A silent one may have all the room.
fn of_margin(shared: &Shared, servers: &Servers) -> Option<Need> {
    let is_delayed = upkeep(shared).keep_ms() > 0;
    let leader = shared.leader_state();
    let mut total = 0_u64;
    let mut free_bytes = 0_u64;
    let mut age = Duration::ZERO;
    for (id, view) in servers {
        let beat = leader.beats.get(*id).filter(|_| view.alive)?;
        if !beat.can_free_space() {
            continue;
        }
        total = total.saturating_add(beat.total_bytes());
        free_bytes = free_bytes.saturating_add(beat.free_bytes());
        age = age.max(leader.beats.silence(*id));
    }
    let mut margin = total / FREE_PART;
    if is_delayed {
        // Only nearly full servers free what history gives up (invariant U1).
        margin =
            margin.min(servers.len() as u64 * shared.limits.chunk_bytes as u64 * FULL_CHUNKS / 2);
    }
    let wanted = margin.checked_sub(free_bytes).filter(|wanted| *wanted > 0)?;
    let lacks = vec![Lack { place: Place::Servers, least: 1, wanted }];
    Some(Need { reason: Reason::Margin, lacks, count: 1, free_bytes, age })
}

impl Effort {
    fn new(need: &Need, patience: Duration) -> Effort {
        Effort {
            idle_since: None,
            most_free: need.free_bytes,
            waits_until: seam::now() + patience,
            expects_rise: false,
            search: None,
            hopeless_until: None,
        }
    }

    /// Whether the heartbeats show all space that was freed. A busy cluster always frees some, so
    /// there it is enough that the free bytes have stopped rising.
    fn is_settled(&mut self, need: &Need, is_freeing: bool, patience: Duration) -> bool {
        let now = seam::now();
        if need.free_bytes > self.most_free {
            self.most_free = need.free_bytes;
            self.expects_rise = false;
            self.waits_until = self.waits_until.max(now + patience);
        }
        self.idle_since = (!is_freeing).then(|| self.idle_since.unwrap_or(now));
        let is_heard = self.idle_since.is_some_and(|since| need.age < now.since(since));
        (is_heard && !self.expects_rise) || self.waits_until <= now
    }
}

/// Takes a step of the work on a need. Returns the history that must go now.
fn pursue(shared: &Shared, need: &Need) -> Result<Option<Losses>, TableError> {
    let view = shared.raft.view();
    let now = seam::now();
    let patience = shared.limits.server_suspect;
    let is_freeing = is_freeing(shared, &view, need)?;
    let search = {
        let efforts = &mut shared.leader_state().room_made.efforts;
        let effort = efforts.entry(need.reason).or_insert_with(|| Effort::new(need, patience));
        let is_due = effort.is_settled(need, is_freeing, patience);
        if effort.search.is_none()
            && !(is_due && effort.hopeless_until.is_none_or(|until| until <= now))
        {
            return Ok(None);
        }
        effort.search.take()
    };
    let (mut search, steps) = match search {
        Some(search) => search,
        None => (Search::new(&view, &need.lacks, need.count)?, 1),
    };
    let verdict = search.step(&view)?;
    let leader = &mut *shared.leader_state();
    let Some(effort) = leader.room_made.efforts.get_mut(&need.reason) else { return Ok(None) };
    match verdict {
        Verdict::Unfinished => effort.search = Some((search, steps + 1)),
        Verdict::Hopeless => effort.hopeless_until = Some(now + SEARCH_PAUSE * steps),
        Verdict::Found(losses) => {
            // The files may still linger.
            *effort = Effort { expects_rise: true, ..Effort::new(need, patience * 2) };
            if matches!(need.reason, Reason::WaitingWriters(_)) {
                leader.demand.gave_way = Some((now, doublings(shared, &leader.demand)));
            }
            return Ok(Some(losses));
        }
    }
    Ok(None)
}

type Rows<T> = Vec<(<T as Table>::Key, <T as Table>::Row)>;

fn sample<T: Table<Key: Default>>(view: &View) -> Result<Rows<T>, TableError> {
    view.range::<T>(&Default::default(), None).take(SAMPLE_ROWS).collect()
}

/// Whether the other jobs are about to free space where it is missing.
fn is_freeing(shared: &Shared, view: &View, need: &Need) -> Result<bool, TableError> {
    for (inode, _) in sample::<Orphans>(view)? {
        if view.get::<Inodes>(&inode)?.is_some_and(|row| row.trashed == 0 && row.extents > 0) {
            return Ok(true);
        }
    }
    let mut chunks = Vec::new();
    let worth = punch::threshold(shared);
    chunks.extend(sample::<Deletable>(view)?.iter().map(|row| row.0));
    chunks.extend(sample::<Deleting>(view)?.iter().map(|row| row.0));
    chunks.extend(sample::<Punching>(view)?.iter().map(|row| row.0));
    let garbage = sample::<Garbage>(view)?;
    chunks.extend(garbage.iter().filter(|row| row.1.bytes >= worth).map(|row| row.0));
    for id in chunks {
        let chunk = view.get::<Chunks>(&id)?.unwrap_or_default();
        let is_there = need.lacks.iter().any(|lack| lack.place.replicas_of(&chunk) > 0);
        if is_there && chunk.state() != pb::ChunkState::Open {
            return Ok(true);
        }
    }
    Ok(view.last_before::<Purging>(&u64::MAX)?.is_some())
}

async fn give_up(shared: &Arc<Shared>, need: &Need, losses: &Losses) -> Result<(), Refusal> {
    let broken = shared.stops();
    let times = Vec::from_iter(losses.names.keys().copied());
    let bytes: u64 = losses.names.values().sum();
    tracing::debug!(names = times.len(), bytes, snapshots = losses.snapshots.len(), lacks = ?need.lacks, "history gives way");
    {
        let untold = &mut shared.leader_state().room_made.untold;
        untold.places.extend(need.lacks.iter().map(|lack| named(lack.place)));
        untold.names += times.len();
        untold.bytes += bytes;
        untold.newest_ns = untold.newest_ns.max(times.last().copied().unwrap_or(0));
    }
    delete_snapshots(shared, |key| losses.snapshots.contains(key)).await?;
    let limits = shared.raft.view().get::<Cluster>(&0).map_err(broken)?.and_then(|row| row.limits);
    let most = limits.map_or(shared.limits.purge_extents, |limits| limits.purge_extents).max(1);
    if shared.raft.has(Feature::Room) {
        for some in times.chunks(most as usize) {
            let names = pb::GiveUpCmd { times: some.to_vec() };
            super::usage::commit(shared, usage_cmd::Kind::GiveUp(names)).await?;
        }
    } else if !times.is_empty() {
        // Older masters can only take the oldest names, wherever their bytes are.
        let _ = commit(shared, 0, Kind::Expire(bytes.max(1))).await?;
    }
    // Only sealed chunks free their blocks.
    for id in &losses.chunks {
        let chunk = shared.raft.view().get::<Chunks>(id).map_err(broken)?;
        if let Some(open) = chunk.filter(|chunk| chunk.state() == pb::ChunkState::Open) {
            seals::seal(shared, &open).await?;
        }
    }
    Ok(())
}

/// Deletes the automatic snapshots whose volume and id are chosen.
async fn delete_snapshots(
    shared: &Shared,
    is_chosen: impl Fn(&(u64, u64)) -> bool,
) -> Result<(), Refusal> {
    let all = shared.raft.view().range::<Snapshots>(&(0, 0), None).collect::<Result<Vec<_>, _>>();
    for (key, one) in all.map_err(shared.stops())? {
        if one.period() == pb::Period::Automatic && is_chosen(&key) {
            shared.leader_state().room_made.untold.snapshots.insert(one.name.clone());
            let _ = commit(shared, one.volume, Kind::Delete(one.name)).await?;
        }
    }
    Ok(())
}

fn named(place: Place) -> String {
    match place {
        Place::Server(id) => format!("chunkserver s{id}"),
        Place::Servers => "the chunkservers".to_owned(),
        Place::Tables => "the leader's disk".to_owned(),
    }
}

/// Records an event about what has gone since the last one.
fn tell(shared: &Shared) {
    let Untold { places, names, bytes, newest_ns, snapshots } = {
        let room = &mut shared.leader_state().room_made;
        let now = seam::now();
        let has_news = room.untold.names > 0 || !room.untold.snapshots.is_empty();
        if !has_news || room.told_at.is_some_and(|at| now.since(at) < TOLD_EVERY) {
            return;
        }
        room.told_at = Some(now);
        std::mem::take(&mut room.untold)
    };
    let mut gone = Vec::new();
    if names > 0 {
        let minute = name_at(pb::Period::Automatic, newest_ns).replace('@', "");
        let noun = if names == 1 { "entry" } else { "entries" };
        let mib = bytes.div_ceil(1 << 20);
        gone.push(format!("{names} {noun} ({mib} MiB, removed up to {minute}) from the trash"));
    }
    if let Some(last) = snapshots.last().map(|name| String::from_utf8_lossy(name)) {
        gone.push(format!("{} of the automatic snapshots, up to {last}", snapshots.len()));
    }
    let gone = gone.join(" and ");
    let places = Vec::from_iter(places).join(", ");
    let text = format!("the leader deleted {gone} to free space on {places}");
    shared.monitor.happened("history_gives_way", pb::Severity::Warning, &text);
}
