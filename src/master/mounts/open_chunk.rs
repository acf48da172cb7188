//! Opens chunks for clients that write. If there is no room for a new chunk, the reply tells the
//! client for how long it should repeat the request before it lets the write fail.

use super::space;
use crate::Shared;
use crate::access::{authority, gate};
use crate::chunkservers;
use crate::leadership::{Answer, confirm_lead, is_restoring, must_lead, refusal};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::pb::Policy;
use mooseng_core::seam::{self, Mono};
use mooseng_core::trust::ticket::Right;
use mooseng_core::{guard, pb};
use mooseng_namespace::tables::Classes;
use mooseng_placement::tiers::Wish;
use mooseng_placement::{Candidate, Domains, NoRoom, Regions, ServerView, writable};
use mooseng_tables::{Read, TableError};
use mooseng_wire::{Outgoing, Refusal, RefusalCode, calls};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A slow server gets as many new chunks as one with this part of its free space.
const SLOW_DIVISOR: u64 = 8;
/// The same for each chunk that the writer is writing there, beyond those of the idlest server.
const BUSY_DIVISOR: u64 = 4096;
/// The same if the server has just got a chunk of another mount.
const TAKEN_DIVISOR: u64 = 32;
/// Idleness counts for servers with at least this part of the median free space.
const ROOMY_DIVISOR: u64 = 4;
/// The weight of a server that every chunk needs is multiplied by this, so that it is chosen.
const NEEDED_FACTOR: u64 = 256;
/// The leader reads at most so many of a request's busy servers.
const BUSY_MAX: usize = 256;
/// Shortest time between two log lines that say that there is no room.
const WARN_AGAIN: Duration = Duration::from_secs(10);

/// The servers that have last got chunks, each with the writer's session. By chance alone, the
/// streams of many mounts would leave a quarter of the ports idle (invariant N4).
#[derive(Default)]
pub(crate) struct Streams(VecDeque<(ServerId, u64)>);

impl Streams {
    /// Remembers three quarters of so many `servers`, so that the others' turn comes.
    fn note(&mut self, session: u64, chosen: &[ServerId], servers: usize) {
        chosen.iter().for_each(|server| self.0.push_front((*server, session)));
        self.0.truncate(servers * 3 / 4);
    }

    fn of_others(&self, session: u64) -> BTreeSet<ServerId> {
        self.0.iter().filter(|it| it.1 != session).map(|it| it.0).collect()
    }
}

pub(crate) async fn open_chunk(
    shared: &Shared,
    pass: &gate::Pass,
    request: pb::OpenChunkRequest,
) -> Answer {
    must_lead(shared)?;
    let layout = request.layout.unwrap_or_default();
    if mooseng_core::erasure::Layout::try_from(&layout).is_err() {
        return refuse(Errno::EINVAL, Duration::ZERO);
    }
    if is_restoring(shared) {
        return refuse(Errno::EROFS, Duration::ZERO);
    }
    // Before this master answers that there is no room, it confirms that it still leads. If it is
    // cut off from the other masters, it may also be cut off from the chunkservers, while a new
    // leader reaches them.
    if let Err(errno) = space::vet_growth(shared) {
        confirm_lead(shared).await?;
        return refuse(errno, shared.limits.server_suspect);
    }
    let pb::Layout { data, parity } = layout;
    let class = shared.raft.view().get::<Classes>(&request.class.into());
    let class = class.map_err(shared.stops())?.unwrap_or_default();
    let policy = class.policy.clone().unwrap_or_default();
    let wish = Wish::of(&class, Some(layout), Duration::ZERO);
    let (chosen, servers) = match choose(shared, &request, &policy, wish)? {
        Ok(chosen) => chosen,
        Err(no_room) => {
            confirm_lead(shared).await?;
            let (patience, lacks_servers) = patience(shared, &layout, no_room)?;
            let outcome = match lacks_servers && data > 1 && no_room.usable > parity as usize {
                true => "falls back to replication for now, unless it is older \
                         than 0.6.0"
                    .to_owned(),
                false => format!("waits for up to {patience:?}, then gets ENOSPC"),
            };
            warn(&format!(
                "cannot place a new {data}+{parity} chunk: {no_room}; the client {outcome}"
            ));
            let servers = no_room.usable as u32;
            let reply =
                pb::OpenChunkReply { lacks_servers, servers, ..refused(Errno::ENOSPC, patience) };
            return Ok(Outgoing::new::<calls::OpenChunk>(&reply));
        }
    };
    // The key is from before the commit. If the export is removed right after that, the key ends
    // too.
    let key = authority::ticket_key(shared, &shared.raft.view())?;
    let command = pb::OpenChunkCmd {
        session: request.session,
        request: request.request,
        layout: Some(layout),
        class: request.class,
        // Older masters would ignore the field (invariant V1).
        volume: if key.is_some() { request.volume } else { 0 },
        servers: chosen.iter().map(|s| s.get()).collect(),
    };
    let (term, index, outcome) =
        shared.propose(pb::proposal::Kind::OpenChunk(command)).await.map_err(refusal)?;
    let chunk = match outcome.kind {
        Some(pb::outcome::Kind::Chunk(chunk)) if outcome.errno == 0 => chunk,
        _ => return refuse(Errno::new(outcome.errno), Duration::ZERO),
    };
    let view = shared.raft.view();
    let info = mooseng_namespace::chunk_info(&view, ChunkId(chunk.id)).map_err(shared.stops())?;
    let mut reply = pb::OpenChunkReply {
        chunk: info,
        servers,
        term: term.get(),
        index: index.get(),
        ..Default::default()
    };
    if let Some(key) = &key {
        authority::add_tickets(key, &pass.key, reply.chunk.as_mut_slice(), Right::Write);
    }
    if !policy.copies.is_empty() {
        reply.seal_after_ms =
            u32::try_from(shared.limits.copy_seal.as_millis()).unwrap_or(u32::MAX);
    }
    opened(shared, &chunk, &policy).map_err(shared.stops())?;
    reply.chunk.iter_mut().flat_map(|c| &mut c.servers).for_each(|it| describe(shared, it, wish));
    Ok(Outgoing::new::<calls::OpenChunk>(&reply))
}

/// Adds what a writer needs to create a replica on this server.
fn describe(shared: &Shared, server: &mut pb::ServerAddr, wish: Wish<'_>) {
    let leader = shared.leader_state();
    let id = ServerId(server.server);
    server.alive = leader.beats.alive(id, &shared.limits);
    server.incarnation = leader.beats.get(id).map_or(0, |beat| beat.incarnation());
    server.wish = wish.to_pb();
}

/// The servers for a new chunk, and how many the writer could keep busy in their regions.
fn choose(
    shared: &Shared,
    request: &pb::OpenChunkRequest,
    policy: &pb::Policy,
    wish: Wish<'_>,
) -> Result<Result<(Vec<ServerId>, u32), NoRoom>, Refusal> {
    let mut views = chunkservers::views(shared).map_err(shared.stops())?;
    // Chunks go to servers in proportion to their free space. A slow one must still get some, or
    // the leader would not notice its recovery.
    let mut of_kind = BTreeSet::new();
    for (server, view) in &mut views {
        let room = view
            .kinds
            .iter()
            .find(|it| it.kind == wish.kind && mooseng_placement::has_room(it.room_bytes));
        if let Some(room) = room.filter(|_| !wish.kind.is_empty()) {
            view.free_bytes = room.free_bytes;
            of_kind.insert(*server);
        }
        if shared.leader_state().loads.delay_us(server.get(), seam::now()) > 0 {
            view.free_bytes /= SLOW_DIVISOR;
        }
    }
    let taken = shared.leader_state().streams.of_others(request.session);
    let layout = request.layout.unwrap_or_default();
    let needed = needed_by_all(&views, layout, &of_kind);
    let roomy = prefer_idle(&mut views, request, (&taken, &of_kind));
    // Idleness must not cost room that statfs has promised.
    for (server, free_bytes) in needed {
        let weight = free_bytes.saturating_mul(NEEDED_FACTOR);
        views.entry(server).and_modify(|view| view.free_bytes = weight);
    }
    let regions = Regions { policy, servers: &views, domains: &Domains::of(&views), wish };
    let avoid: Vec<ServerId> = request.avoid.iter().map(|s| ServerId(*s)).collect();
    // A repeated request has the same seed, so that the same servers are chosen.
    let seed = request.session.rotate_left(32) ^ request.request;
    let chosen = regions
        .choose(layout, &request.region, &avoid, seed)
        // If the other servers are too few, the client must also use those that it wants to avoid.
        .or_else(|_| regions.choose(layout, &request.region, &[], seed));
    let is_misplaced =
        chosen.as_ref().is_ok_and(|chosen| regions.misplaced(chosen, layout.data).is_some());
    let term = shared.raft.term();
    let mut leader = shared.leader_state();
    let is_new = leader.term != term || leader.beats.age() < shared.limits.server_suspect;
    if is_misplaced
        && is_new
        && views.values().any(|view| !view.alive && view.state == pb::ServerState::Active)
    {
        return Err(Refusal::new(
            RefusalCode::Busy,
            "this leader has not heard from all regions yet",
        ));
    }
    let region = |server: &ServerId| pb::region_of(&views[server].labels);
    Ok(chosen.map(|chosen| {
        let is_near = |server: &&ServerId| chosen.iter().any(|it| region(it) == region(server));
        let servers = roomy.iter().filter(is_near).count() as u32;
        leader.streams.note(request.session, &chosen, roomy.len());
        (chosen, servers)
    }))
}

/// The servers that must get a shard of every chunk if their space is ever to be used up, each with
/// the bytes that files can fill. If some servers are `of_kind`, only they count.
fn needed_by_all(
    views: &BTreeMap<ServerId, ServerView>,
    layout: pb::Layout,
    of_kind: &BTreeSet<ServerId>,
) -> Vec<(ServerId, u64)> {
    let counts =
        |it: &Candidate| it.can_take(0) && (of_kind.is_empty() || of_kind.contains(&it.server));
    let all = views.iter().map(|(server, view)| view.candidate(*server)).filter(counts);
    let mut all = Vec::from_iter(all.map(|it| (it.server, writable(it.free_bytes))));
    all.sort_by_key(|(_, free)| std::cmp::Reverse(*free));
    let width = (layout.data + layout.parity) as usize;
    let has_choice = guard!(IDLENESS_WASTES_ROOM, all.len() > width);
    let mut sum: u128 = all.iter().map(|(_, free)| u128::from(*free)).sum();
    let is_needed = |(left, (_, free)): &(usize, (ServerId, u64))| {
        let is_needed = u128::from(*free) * *left as u128 >= sum;
        sum -= u128::from(*free);
        has_choice && is_needed
    };
    (1..=width).rev().zip(all).take_while(is_needed).map(|(_, server)| server).collect()
}

/// Lowers the weights of the servers that the writer keeps busy (invariant N4). Returns those that
/// take part: a server with little weight gains none by being idle, or it would fill as fast as the
/// others. If some servers are `of_kind`, only they take part.
fn prefer_idle(
    views: &mut BTreeMap<ServerId, ServerView>,
    request: &pb::OpenChunkRequest,
    (taken, of_kind): (&BTreeSet<ServerId>, &BTreeSet<ServerId>),
) -> Vec<ServerId> {
    let is_usable = |(id, view): &(&ServerId, &ServerView)| {
        view.alive
            && view.state == pb::ServerState::Active
            && !request.avoid.contains(&id.get())
            && (of_kind.is_empty() || of_kind.contains(id))
    };
    let mut free = Vec::from_iter(views.iter().filter(is_usable).map(|(_, view)| view.free_bytes));
    free.sort_unstable();
    let least = free.get(free.len() / 2).map_or(0, |median| median / ROOMY_DIVISOR);
    let roomy = views.iter().filter(is_usable).filter(|(_, view)| view.free_bytes >= least);
    let roomy = Vec::from_iter(roomy.map(|(id, _)| *id));
    let busy = &request.busy[..request.busy.len().min(BUSY_MAX)];
    let lanes = |server: &ServerId| busy.iter().filter(|it| **it == server.get()).count();
    let Some((fewest, most)) = roomy.iter().map(lanes).min().zip(roomy.iter().map(lanes).max())
    else {
        return roomy;
    };
    for (server, view) in views {
        let is_roomy = roomy.binary_search(server).is_ok();
        let more = if is_roomy { lanes(server) } else { most } - fewest;
        if !busy.is_empty() && (taken.contains(server) || !(is_roomy || taken.is_empty())) {
            view.free_bytes /= TAKEN_DIVISOR;
        }
        if guard!(LANES_SHARE_SERVERS, more > 0) {
            view.free_bytes /= BUSY_DIVISOR.pow(more.min(2) as u32);
        }
    }
    roomy
}

/// Logs at most one line per [`WARN_AGAIN`], because waiting writers repeat their requests.
fn warn(what: &str) {
    static WARNED: AtomicU64 = AtomicU64::new(0);
    let now = seam::now();
    let last = Mono(WARNED.load(Ordering::Relaxed));
    if last == Mono(0) || now.since(last) >= WARN_AGAIN {
        WARNED.store(now.0, Ordering::Relaxed);
        tracing::warn!("{what}");
    }
}

fn refuse(errno: Errno, patience: Duration) -> Answer {
    Ok(Outgoing::new::<calls::OpenChunk>(&refused(errno, patience)))
}

fn refused(errno: Errno, patience: Duration) -> pb::OpenChunkReply {
    let patience_ms = u32::try_from(patience.as_millis()).unwrap_or(u32::MAX);
    pb::OpenChunkReply { errno: errno.get(), patience_ms, ..Default::default() }
}

/// For how long the client should repeat its request, and whether servers are missing.
///
/// - There are enough servers, but their disks are full: `server_suspect`. In this time the space
///   of files that were just removed becomes free. The time is longer while history may make the
///   room (invariant X9).
/// - Servers are missing for copies: 2 × `server_suspect`. In this time a slow server answers
///   again.
/// - Servers are missing for k+m: the whole `operation_deadline`, because such a chunk needs all
///   its shards.
fn patience(
    shared: &Shared,
    layout: &pb::Layout,
    no_room: NoRoom,
) -> Result<(Duration, bool), Refusal> {
    let views = chunkservers::views(shared).map_err(shared.stops())?;
    let active = |view: &&ServerView| view.state == pb::ServerState::Active;
    let (alive, silent): (Vec<_>, Vec<_>) =
        views.values().filter(active).partition(|view| view.alive);
    // Servers are missing if too few are alive, or if the silent ones would make up for those that
    // are full.
    let missing = alive.len() < no_room.needed || no_room.usable + silent.len() >= no_room.needed;
    let limits = &shared.limits;
    let usual = match (missing, layout.data) {
        (false, _) => limits.server_suspect,
        (true, 1) => limits.server_suspect * 2,
        (true, _) => limits.operation_deadline,
    };
    // A new leader may not have heard yet from the servers that have room.
    let is_new = shared.leader_state().beats.age() < limits.server_suspect;
    if alive.len() < no_room.needed || (missing && is_new) {
        return Ok((usual, missing));
    }
    let longer = space::refused(shared, no_room.needed).map_err(shared.stops())?;
    Ok((usual.max(longer.unwrap_or_default()), missing))
}

/// Makes a new chunk due if its class has a policy, or if it is crowded because servers were silent
/// or full.
fn opened(shared: &Shared, chunk: &pb::Chunk, policy: &Policy) -> Result<(), TableError> {
    // The servers are read after the commit. An audit for a change before it may have missed the
    // chunk.
    let servers = &chunkservers::views(shared)?;
    let regions =
        Regions { policy, servers, domains: &Domains::of(servers), wish: Wish::default() };
    if *policy != Policy::default() || regions.is_below_policy(chunk) {
        shared.leader_state().due.add(chunk.id);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_placement::RESERVE_BYTES;

    #[test]
    fn the_reserves_of_small_servers_do_not_hide_that_every_chunk_needs_the_large_one() {
        let server = |reserves: u64| ServerView {
            state: pb::ServerState::Active,
            alive: true,
            free_bytes: reserves * RESERVE_BYTES,
            room_bytes: reserves * RESERVE_BYTES,
            ..Default::default()
        };
        // The first server has less than half of the free bytes, but most of the writable ones.
        let views = BTreeMap::from_iter((1..).map(ServerId).zip([5, 2, 2, 2].map(server)));

        let needed = needed_by_all(&views, pb::Layout { data: 1, parity: 1 }, &BTreeSet::new());
        assert_eq!(needed, [(ServerId(1), writable(5 * RESERVE_BYTES))]);
    }
}
