//! Decides which lane writes which waiting bytes (invariant N4).
//!
//! Each stream keeps a lane, so that its extents are long. Short runs share the first lane. A lane
//! without work of its own helps if its servers would be idle otherwise. A lane takes bytes in the
//! order of their arrival, so no job starves. Only one small file goes ahead in each append,
//! because a program mostly waits for it.

use super::jobs::{Segment, Taken};
use mooseng_chunks::open_chunk::OpenChunk;
use mooseng_core::erasure::Layout;
use mooseng_core::ids::{InodeId, ServerId};
use mooseng_core::limits::Limits;
use mooseng_core::posix::OPEN_CHUNKS_MAX;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark};
use mooseng_wire::ROOMY_PIECE_BYTES;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Lanes on any link. One of two prepares its append while the other one's is under way.
const LANES_MIN: usize = 2;
/// Each lane may have a second chunk open, which is full and waits for its commit.
pub const LANES_MAX: usize = OPEN_CHUNKS_MAX * 3 / 8;
/// Most bytes that a lane keeps when another one helps. With longer runs a reader would find too
/// few servers ahead.
const RUN_BYTES: u64 = 8 << 20;
/// An idle lane waits so long for its stream, unless no other lane is free.
const STREAM_PAUSE: Duration = Duration::from_secs(1);

/// Writes one chunk, with one append under way.
#[derive(Default)]
pub(super) struct Lane {
    pub busy: bool,
    pub chunk: Option<Arc<OpenChunk>>,
    /// The number of a request for a chunk whose outcome is not known: the masters may still open
    /// one for it.
    pub request: Option<u64>,
    /// The file and the offset at which the lane's stream goes on.
    next: Option<(InodeId, u64)>,
    reserved_until: Mono,
    /// Until then its servers count as in use, because a stream pauses between two flights.
    used_until: Mono,
}

impl Lane {
    /// The servers of its chunk; `None` if its next append needs a new one.
    fn servers(&self) -> Option<impl Iterator<Item = ServerId>> {
        let chunk = self.chunk.as_ref().filter(|it| it.room() >= it.layout.stripe_bytes())?;
        Some(chunk.sites().iter().map(|site| site.server))
    }
}

/// The queue and the lanes of one volume, class and layout.
#[derive(Default)]
pub(super) struct Group {
    pub waiting: VecDeque<Segment>,
    pub lanes: [Lane; LANES_MAX],
    /// Held while a lane asks for a chunk, so that the next request can name its servers.
    pub opening: Arc<tokio::sync::Mutex<()>>,
    /// How many servers can take a chunk; 0 if the masters do not say.
    pub servers: usize,
    /// Most bytes that the last append could hold.
    pub append_bytes: u64,
    /// How many lanes the links allow beyond [`LANES_MIN`].
    further: usize,
}

impl Group {
    /// How many lanes work.
    pub fn busy(&self) -> usize {
        self.lanes.iter().filter(|lane| lane.busy).count()
    }

    /// How many lanes have a chunk with room.
    pub fn open_chunks(&self) -> usize {
        self.lanes.iter().filter_map(Lane::servers).count()
    }

    /// Names each server once for every lane that works with it, or did so a moment ago.
    pub fn used_servers(&self) -> impl Iterator<Item = ServerId> {
        let is_used = |lane: &&Lane| lane.busy || seam::now() < lane.used_until;
        self.lanes.iter().filter(is_used).filter_map(Lane::servers).flatten()
    }

    /// A long append has left its links with pieces of so many bytes. `others` lanes work in the
    /// mount's other groups.
    pub fn adapt(&mut self, piece: usize, others: usize) {
        if guard!(MOUNT_KEEPS_TWO_LANES, piece >= ROOMY_PIECE_BYTES) {
            self.further += 2;
        } else if piece < ROOMY_PIECE_BYTES / 2 {
            self.further = self.further.min(self.busy()).saturating_sub(1);
        }
        self.further = self.further.min((LANES_MAX - LANES_MIN).saturating_sub(others));
    }

    /// A lane has got no chunk. Its bytes go to a lane whose chunk has room, if there is one.
    pub fn hand_over(&mut self, from: usize) {
        let Some(to) = self.lanes.iter().position(|lane| lane.servers().is_some()) else { return };
        let stuck = self.waiting.iter_mut().filter(|it| it.lane.unwrap_or(0) == from);
        stuck.for_each(|segment| segment.lane = Some(to));
        // The lane must not take them back as a helper.
        self.servers = 0;
        self.append_bytes = 0;
        self.further = 0;
    }

    /// Gives waiting bytes to lanes. Marks the idle lanes that have work now as busy, and returns
    /// their numbers.
    pub fn claim_lanes(&mut self, layout: Layout, limits: &Limits) -> Vec<usize> {
        let was_busy = self.lanes.each_ref().map(|lane| lane.busy);
        self.waiting.iter().filter_map(|it| it.lane).for_each(|lane| self.lanes[lane].busy = true);
        let mut owned = [0; LANES_MAX];
        let mut common = 0;
        for at in 0..self.waiting.len() {
            let lane = self.assign(at, limits);
            let len = self.waiting[at].rope.len();
            self.lanes[lane.unwrap_or(0)].busy = true;
            *lane.map_or(&mut common, |lane| &mut owned[lane]) += len;
        }
        for helper in 0..LANES_MIN + self.further {
            let longest = (0..LANES_MAX).max_by_key(|lane| owned[*lane]).unwrap_or(0);
            let backlog = common.max(owned[longest]);
            // A short file stays in one piece.
            let is_stream = self.lanes[longest].next.is_some_and(|(_, end)| end > RUN_BYTES);
            let least = limits.flush_bytes as u64 / if is_stream { 2 } else { 1 };
            if self.lanes[helper].busy || backlog <= self.append_bytes.max(least) {
                continue;
            }
            let is_second = self.busy() < LANES_MIN && backlog > limits.append_bytes_max as u64;
            if self.append_bytes == 0 || !(is_second || self.has_idle_servers(helper, layout)) {
                continue;
            }
            self.lanes[helper].busy = true;
            if common > self.append_bytes {
                common -= self.append_bytes;
                continue;
            }
            let kept = (backlog / 2).min(RUN_BYTES) / self.append_bytes;
            owned[longest] = kept.max(1) * self.append_bytes;
            owned[helper] = backlog - owned[longest];
            self.split(longest, owned[longest], helper);
        }
        (0..LANES_MAX).filter(|lane| self.lanes[*lane].busy && !was_busy[*lane]).collect()
    }

    /// The lane of a waiting segment: the one whose stream it continues, or a free one if it is
    /// long.
    fn assign(&mut self, at: usize, limits: &Limits) -> Option<usize> {
        let segment = &mut self.waiting[at];
        let lanes = &mut self.lanes[..LANES_MIN + self.further];
        if segment.lane.is_some() {
            return segment.lane;
        }
        let file = segment.job.file;
        let off = segment.off;
        let touched = Some((file, off))..=Some((file, off + segment.rope.len()));
        let goes_on = |it: &Lane| guard!(STREAM_CHANGES_LANES, touched.contains(&it.next));
        let lane = lanes.iter().position(goes_on).or_else(|| {
            let now = segment.is_long(limits).then(seam::now)?;
            let free = (0..lanes.len()).filter(|lane| !lanes[*lane].busy);
            free.min_by_key(|lane| lanes[*lane].reserved_until.max(now))
        })?;
        lanes[lane].next = Some((file, off + segment.rope.len()));
        // Most files end with their first flight.
        if off > 0 {
            lanes[lane].reserved_until = seam::now() + STREAM_PAUSE;
        }
        segment.lane = Some(lane);
        segment.lane
    }

    /// Whether this idle lane would work with servers that no other one does.
    fn has_idle_servers(&self, lane: usize, layout: Layout) -> bool {
        let busy = BTreeSet::from_iter(
            self.lanes.iter().filter(|it| it.busy).filter_map(Lane::servers).flatten(),
        );
        let opening = self.lanes.iter().filter(|it| it.busy && it.servers().is_none()).count();
        let idle = self.servers.saturating_sub(busy.len() + opening * layout.shards());
        let own = self.lanes[lane].servers().map(|all| all.filter(|it| !busy.contains(it)).count());
        // A new chunk costs the masters two commands, so it must gain more.
        let gains = own.map_or(idle >= layout.shards(), |own| own.min(idle) * 2 >= layout.shards());
        guard!(STREAM_LEAVES_SERVERS_IDLE, gains)
    }

    /// The lane `to` gets the stream of the lane `from`, except for the first `kept` bytes that
    /// wait.
    fn split(&mut self, from: usize, mut kept: u64, to: usize) {
        mark!("lane helps another");
        let mut head = None;
        for (at, segment) in
            self.waiting.iter_mut().enumerate().filter(|it| it.1.lane == Some(from))
        {
            let len = segment.rope.len();
            if kept < len {
                head = head.or_else(|| (kept > 0).then(|| (at, segment.split_to(kept))));
                segment.lane = Some(to);
            }
            kept = kept.saturating_sub(len);
        }
        if let Some((at, head)) = head {
            self.waiting.insert(at, head);
        }
        self.lanes[to].next = self.lanes[from].next.take();
        self.lanes[to].reserved_until = std::mem::take(&mut self.lanes[from].reserved_until);
    }

    /// Takes the bytes of the lane's next append. `pack` says at which offset of the chunk a
    /// segment begins and how many of its bytes fit, or `None` when the append is full.
    pub fn take(
        &mut self,
        lane: usize,
        limits: &Limits,
        mut pack: impl FnMut(&Segment) -> Option<(u64, u64)>,
    ) -> Vec<Taken> {
        self.lanes[lane].used_until = seam::now() + STREAM_PAUSE * 2;
        let takes_short = lane == 0 || self.waiting.iter().all(|it| it.lane != Some(lane));
        let is_small =
            |it: &Segment| it.lane.is_none() && it.off + it.rope.len() <= self.append_bytes / 2;
        if lane == 0
            && let Some(small) = self.waiting.iter().position(is_small)
        {
            self.waiting.make_contiguous()[..=small].rotate_right(1);
        }
        let mut taken = Vec::new();
        let mut nth = 0;
        while let Some(segment) = self.waiting.get_mut(nth) {
            if !segment.lane.map_or(takes_short || segment.is_long(limits), |it| it == lane) {
                nth += 1;
                continue;
            }
            let Some((at, len)) = pack(segment) else { break };
            segment.lane = Some(lane);
            segment.job.state.lock().queued -= len;
            let Segment { job, off, rope, .. } = segment.split_to(len);
            taken.push(Taken { job, off, rope, at });
            if segment.rope.is_empty() {
                self.waiting.remove(nth);
            }
        }
        taken
    }
}
