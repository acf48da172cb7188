//! Moves replicas from the fuller servers of a region to the emptier ones (invariant U4). A move is
//! a rebuild that replaces a good replica.

use super::audit::Policies;
use super::repair;
use crate::chunks::{bad_replicas, replicas};
use crate::leadership::upkeep;
use crate::{Shared, chunkservers};
use mooseng_core::fill::{BEGIN_PPM, END_PPM, Fill};
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::pb::{self, region_of};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark, shrunk};
use mooseng_namespace::tables::{Chunks, Holes, ServerChunks};
use mooseng_placement::ServerView;
use mooseng_tables::{Read, TableError};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Most chunks that one round looks at.
const SCAN_CHUNKS: usize = 256;
/// Moves go on while one in so many servers is silent, because in a large cluster one often is.
const SILENT_ONE_IN: usize = 20;

type Servers = BTreeMap<ServerId, ServerView>;
type Fills = BTreeMap<ServerId, Fill>;

/// What rebalancing remembers from round to round.
#[derive(Default)]
pub(crate) struct Balance {
    /// The groups of servers that are uneven: those of a region, or if classes name kinds, those
    /// with the same kinds there.
    uneven: BTreeMap<(String, Vec<String>), Region>,
    /// The bytes that each server has given, and when it gave them. They stay on it while freeing
    /// is delayed.
    given: BTreeMap<ServerId, VecDeque<(Mono, u64)>>,
}

#[derive(Default)]
struct Region {
    uneven_since: Mono,
    /// Moves that heartbeats may not show yet.
    recent: Vec<Move>,
    /// When these servers last got a replica. They give none for a while; not for ever, since a
    /// region may stay uneven.
    takers: BTreeMap<ServerId, Mono>,
    givers: BTreeMap<ServerId, Giver>,
    waiting_bytes: u64,
}

struct Move {
    chunk: u64,
    from: ServerId,
    to: ServerId,
    bytes: u64,
    /// When it was last seen under way.
    seen: Mono,
}

/// The search through the chunks of a server.
#[derive(Default)]
struct Giver {
    next: ChunkId,
    has_given: bool,
    /// A whole pass has found no replica that can move. The next one begins at this time.
    rests_until: Mono,
}

impl Balance {
    /// Bytes that the fuller servers have too many, as far as they can give any.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.uneven.values().map(|region| region.waiting_bytes).sum()
    }

    /// Bytes that have moved, and wait for the delay of freeing.
    pub(crate) fn delayed_bytes(&self) -> u64 {
        self.given.keys().map(|server| self.delayed_on(*server)).sum()
    }

    fn delayed_on(&self, server: ServerId) -> u64 {
        self.given.get(&server).into_iter().flatten().map(|(_, bytes)| bytes).sum()
    }

    fn has_given(&mut self, server: ServerId, bytes: u64, delay: Duration) {
        let given = self.given.entry(server).or_default();
        let now = seam::now();
        match given.back_mut().filter(|(at, _)| now.since(*at) < delay / 64) {
            Some((_, sum)) => *sum += bytes,
            None => given.push_back((now, bytes)),
        }
    }
}

/// Starts as many moves as the limit of speed allows.
pub(crate) fn step(shared: &Arc<Shared>) -> Result<(), TableError> {
    let servers = chunkservers::views(shared)?;
    let mut before = std::mem::take(&mut shared.leader_state().balance.uneven);
    for (name, fills) in groups(shared, &servers) {
        let all = || fills.values().map(|fill| fill.ppm());
        let difference = all().max().unwrap_or(0) - all().min().unwrap_or(0);
        let mut region = match before.remove(&name) {
            Some(region) if difference > END_PPM || !region.recent.is_empty() => region,
            None if difference > BEGIN_PPM => {
                Region { uneven_since: seam::now(), ..Region::default() }
            }
            _ => continue,
        };
        // A short difference may come from heartbeats of different ages.
        if seam::now().since(region.uneven_since) > shared.limits.server_suspect {
            region.forget_old_moves(shared);
            region.even_out(shared, &servers, &fills, difference > END_PPM)?;
        }
        shared.leader_state().balance.uneven.insert(name, region);
    }
    Ok(())
}

/// How full the servers of each group will be when the replicas that have moved are freed.
fn groups(shared: &Shared, servers: &Servers) -> BTreeMap<(String, Vec<String>), Fills> {
    let delay = Duration::from_millis(upkeep(shared).keep_ms());
    let leader = &mut *shared.leader_state();
    leader
        .balance
        .given
        .values_mut()
        .for_each(|given| given.retain(|(at, _)| seam::now().since(*at) < delay));
    let mut groups = BTreeMap::<_, Fills>::new();
    for (id, view) in
        servers.iter().filter(|(id, view)| view.candidate(**id).alive && !view.is_ailing)
    {
        let total = leader.beats.get(*id).map_or(0, |beat| beat.total_bytes());
        let used =
            total.saturating_sub(view.free_bytes).saturating_sub(leader.balance.delayed_on(*id));
        let kinds = view.kinds.iter().filter(|_| leader.tiering.is_on).map(|it| it.kind.clone());
        let group =
            groups.entry((region_of(&view.labels).to_owned(), kinds.collect())).or_default();
        group.extend((total > 0).then_some((*id, Fill { used, total })));
    }
    groups
}

/// Repair comes first, and a silent server may soon need it.
pub(crate) fn is_calm(shared: &Shared, servers: &Servers) -> bool {
    let is_repairing = shared.leader_state().repair.is_busy(&shared.limits);
    let counted = || servers.values().filter(|server| server.counts());
    let silent = counted().filter(|server| !server.alive).count();
    let are_few = guard!(MOVES_WAIT_FOR_ALL_SERVERS, silent <= counted().count() / SILENT_ONE_IN);
    !is_repairing && (silent == 0 || are_few)
}

impl Region {
    fn forget_old_moves(&mut self, shared: &Shared) {
        let leader = shared.leader_state();
        let now = seam::now();
        self.takers.retain(|_, took| now.since(*took) < shared.limits.server_dead);
        self.recent.retain_mut(|one| {
            one.seen = if leader.claims.has(one.chunk) { now } else { one.seen };
            now.since(one.seen) < shared.limits.server_suspect
        });
    }

    /// By how many bytes each server is above its share, and by how many each is below. Recent
    /// moves count as if no heartbeat showed them, so that no server gives or takes too much.
    fn distances(&self, fills: &Fills) -> [Vec<(ServerId, u64)>; 2] {
        let mean = Fill::sum(fills.values().copied());
        let now = seam::now();
        let moved = |end: fn(&Move) -> ServerId, id| -> u64 {
            self.recent.iter().filter(|one| end(one) == id).map(|one| one.bytes).sum()
        };
        let mut above = Vec::new();
        let mut below = Vec::new();
        for (&id, fill) in fills {
            let share = fill.share_of(mean);
            let rests = |giver: &Giver| now < giver.rests_until;
            if !self.takers.contains_key(&id) && !self.givers.get(&id).is_some_and(rests) {
                above.push((id, fill.used.saturating_sub(share + moved(|one| one.from, id))));
            }
            below.push((id, share.saturating_sub(fill.used + moved(|one| one.to, id))));
        }
        [above, below].map(|mut side| {
            side.retain(|(_, bytes)| *bytes > 0);
            side.sort_by_key(|&(id, used)| std::cmp::Reverse(Fill { used, ..fills[&id] }.ppm()));
            side
        })
    }

    fn even_out(
        &mut self,
        shared: &Arc<Shared>,
        servers: &Servers,
        fills: &Fills,
        is_uneven: bool,
    ) -> Result<(), TableError> {
        let policies = Policies::read(shared, &shared.raft.view())?;
        let limit = super::pace::limit(shared);
        let [mut above, mut below] = self.distances(fills);
        self.waiting_bytes = above.iter().filter(|_| is_uneven).map(|(_, bytes)| bytes).sum();
        if !is_uneven || !is_calm(shared, servers) {
            return Ok(());
        }
        let mut busy = Vec::new();
        for _ in 0..shrunk!(SCAN_CHUNKS) {
            let Some(&giver) = above.iter().find(|(id, _)| !busy.contains(id)) else { break };
            if !shared.leader_state().pace.is_open(limit) {
                break;
            }
            let goes_on = match self.next_chunk(shared, giver.0)? {
                Some(chunk) => self.offer(shared, (&policies, servers), &chunk, giver, &below)?,
                None => Offer::Started,
            };
            match goes_on {
                Offer::Unfit => {}
                Offer::Started => [above, below] = self.distances(fills),
                Offer::Busy(chunk) => {
                    self.givers.entry(giver.0).or_default().next = chunk;
                    busy.push(giver.0);
                }
            }
        }
        Ok(())
    }

    /// The next chunk of a server; `None` at the end of a pass.
    fn next_chunk(
        &mut self,
        shared: &Shared,
        id: ServerId,
    ) -> Result<Option<pb::Chunk>, TableError> {
        let view = shared.raft.view();
        let giver = self.givers.entry(id).or_default();
        let end = (ServerId(id.get() + 1), ChunkId(0));
        let row = view.range::<ServerChunks>(&(id, giver.next), Some(&end)).next().transpose()?;
        let Some(((_, chunk), _)) = row else {
            let rests = !giver.has_given && self.recent.is_empty();
            let pause = if rests { shared.limits.server_dead } else { super::ROUND };
            *giver = Giver { rests_until: seam::now() + pause, ..Giver::default() };
            return Ok(None);
        };
        giver.next = ChunkId(chunk.get() + 1);
        view.get::<Chunks>(&chunk)
    }

    /// Moves the giver's replica of the chunk, if that brings the giver and a taker nearer to their
    /// shares.
    fn offer(
        &mut self,
        shared: &Arc<Shared>,
        (policies, servers): (&Policies, &Servers),
        chunk: &pb::Chunk,
        (from, surplus): (ServerId, u64),
        takers: &[(ServerId, u64)],
    ) -> Result<Offer, TableError> {
        let id = ChunkId(chunk.id);
        let bad = bad_replicas::known_bad(shared, chunk);
        let holes = shared.raft.view().get::<Holes>(&id)?.unwrap_or_default().holes;
        let freed: u64 = holes.iter().map(|hole| hole.end - hole.from).sum();
        let data = u64::from(chunk.layout.unwrap_or_default().data.max(1));
        let bytes = replicas::shard_len(chunk).saturating_sub(freed / data);
        let may_move = chunk.state() == pb::ChunkState::Sealed
            && (1..surplus.saturating_mul(2)).contains(&bytes)
            && mooseng_placement::health(chunk, servers, &bad).missing == 0
            && chunk
                .replicas
                .iter()
                .all(|it| servers.get(&ServerId(it.server)).is_some_and(|it| it.alive))
            && !shared.leader_state().claims.has(chunk.id);
        let Some(moved) = chunk.stored().find(|it| may_move && it.server == from.get()) else {
            return Ok(Offer::Unfit);
        };
        let regions = policies.of(chunk, servers);
        let mut offer = Offer::Unfit;
        for &(to, _) in takers.iter().filter(|(_, lack)| bytes < lack.saturating_mul(2)) {
            let Some(step) = regions.shift((chunk, &bad), (moved, bytes), to) else { continue };
            if repair::start_move(shared, servers, chunk, step) {
                mark!("replica moves to an emptier server");
                let delay = Duration::from_millis(upkeep(shared).keep_ms());
                shared.leader_state().pace.charge(bytes);
                shared.leader_state().balance.has_given(from, bytes, delay);
                self.recent.push(Move { chunk: chunk.id, from, to, bytes, seen: seam::now() });
                self.takers.insert(to, seam::now());
                self.givers.entry(from).or_default().has_given = true;
                return Ok(Offer::Started);
            }
            offer = Offer::Busy(id);
        }
        Ok(offer)
    }
}

/// What has become of a chunk.
enum Offer {
    /// Its replica stays where it is.
    Unfit,
    /// The distances of the servers have changed.
    Started,
    /// Its servers have enough to do in this round.
    Busy(ChunkId),
}
