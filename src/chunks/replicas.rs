//! Reads blocks from the chunkservers that have them.
//!
//! Every block is checked against its CRC, which covers chunk, shard and block number, before it is
//! used. If a replica fails, is too short or does not match its CRCs, the client reads another one;
//! a damaged one is also reported for repair. If a server takes much longer than reads usually do,
//! the client asks the others meanwhile (invariant N3).

mod lists;
mod stripes;

use super::open_chunk::{Site, named, sites};
use bytes::Bytes;
use futures_util::future::{Either, select, select_all, try_join_all};
use mooseng_core::checksum::{block_crc, hole_crc};
use mooseng_core::erasure::Layout;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{fault, guard, mark, pb, shrunk};
use mooseng_wire::{
    CROWDED_FOR, CallError, Direction, FIRST_PIECE_BYTES, PIECE_TIME, Pool, ROOMY_PIECE_BYTES,
    RefusalCode, SLOW_PIECE_BYTES, calls,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Most pieces under way on links that are crowded or unknown, because these may all be this
/// machine's own (invariant N2).
const PIECES_MAX: usize = 8;
/// Most long reads under way on one slow link. The second one keeps it busy between two calls of
/// the first.
const TURNS_MAX: usize = 2;
/// Behind slow links the copies of a chunk share a read in parts of so many bytes.
const PART_BYTES: u64 = 256 << 10;
/// A read of at most so many bytes waits for no turn.
pub const SHORT_BYTES: u64 = 16 << 10;
/// A read is hedged when it takes so many times as long as those of the chunk's quickest server,
/// and at least this long.
const HEDGE_FACTOR: u32 = 4;
const HEDGE_AFTER_MIN: Duration = Duration::from_millis(50);
/// On a link with room to spare it is also hedged when it takes this much longer, so that busy
/// disks do not hide a stopped server.
const HEDGE_LATE_MAX: Duration = Duration::from_millis(200);
/// A read is hedged after this long while no server of the chunk has answered one.
const HEDGE_AFTER_FIRST: Duration = Duration::from_millis(300);

/// How reading one replica failed, in the order of [`worse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bad {
    /// There was no replica to ask.
    Unlisted,
    /// The server does not have the replica.
    Gone,
    /// Bytes do not match their CRCs, or are missing.
    Corrupt,
    /// The server reports that it cannot read the replica. A disk error may pass, and damage may be
    /// repaired.
    Unreadable,
    /// The server did not answer, is busy, or wants a newer ticket.
    Silent,
    /// The range is a hole, so the reader's extents are out of date (invariant A6).
    Hole,
}

/// A chunk's layout and where its replicas are.
#[derive(Debug)]
pub struct Info {
    chunk: ChunkId,
    layout: Layout,
    sites: Vec<Site>,
    /// Servers that the masters reported as not alive.
    dead: Vec<ServerId>,
    /// Every replica has the bytes up to here, unless they are a hole.
    pub committed_len: u64,
    /// When the chunk was opened, nanoseconds since 1970.
    pub opened_ns: u64,
}

impl Info {
    /// From an answer of the masters; `None` if it is malformed.
    pub fn read(info: &pb::ChunkInfo) -> Option<(ChunkId, Arc<Info>)> {
        let chunk = info.chunk.as_ref()?;
        let layout = Layout::try_from(chunk.layout.as_ref()?).ok()?;
        let dead = info.servers.iter().filter(|server| !server.alive);
        let dead = dead.map(|server| ServerId(server.server)).collect();
        let pb::Chunk { id, committed_len, opened_ns, .. } = *chunk;
        let sites = sites(info, chunk.stored());
        let chunk = ChunkId(id);
        Some((chunk, Arc::new(Info { chunk, layout, sites, dead, committed_len, opened_ns })))
    }

    /// The servers that are not alive, if the range cannot be read without one of them.
    pub fn awaited_servers(&self, off: u64, len: u64) -> &[ServerId] {
        let alive = self.sites.iter().filter(|site| !self.dead.contains(&site.server));
        let shards = BTreeSet::from_iter(alive.map(|site| site.replica.shard as usize));
        let is_readable = shards.len() >= self.layout.data()
            || self.layout.pieces(off, len).all(|piece| shards.contains(&piece.shard));
        if is_readable { &[] } else { &self.dead }
    }
}

/// The reads that wait for one server.
struct Queue {
    bytes: AtomicU64,
    turns: Semaphore,
    /// One for each turn, for reads that any copy can answer.
    places: Arc<Semaphore>,
    /// Until then the speed of the server's link is known.
    known_until: Mutex<Mono>,
    /// Held by the one piece that is under way on an unknown link.
    first: tokio::sync::Mutex<()>,
}

/// A read of so many bytes, which counts in its server's queue until it is dropped.
struct Queued(Arc<Queue>, u64);

impl Drop for Queued {
    fn drop(&mut self) {
        self.0.bytes.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// Counters of reads from chunkservers.
#[derive(Debug, Default)]
pub struct Counts {
    /// Read calls answered.
    pub reads: AtomicU64,
    /// Bytes received.
    pub bytes: AtomicU64,
    /// Replies that failed verification.
    pub corrupt: AtomicU64,
    /// Bytes computed from other shards.
    pub degraded: AtomicU64,
}

/// What the reads of a mount need of its link to the masters.
pub trait Masters: Send + Sync {
    /// The region of the mount; empty if it has none.
    fn region(&self) -> Arc<str>;
    /// Reports a damaged replica in the background.
    fn report_damage(self: Arc<Self>, report: pb::ReportChunkRequest);
}

/// Chooses the servers for each read.
pub struct Replicas {
    pool: Arc<Pool>,
    /// `None` in a chunkserver, whose reply names the `damaged` replicas.
    masters: Option<Arc<dyn Masters>>,
    damaged: Mutex<Vec<pb::ReplicaId>>,
    limits: Arc<Limits>,
    /// One permit for each piece of a longer range that may be under way.
    pieces: Semaphore,
    /// One for each server that the masters have named.
    queues: Mutex<BTreeMap<ServerId, Arc<Queue>>>,
    /// The piece that suited the link of the last read, bytes.
    piece: AtomicU64,
    /// Whether that link had room for more reads.
    is_roomy: AtomicBool,
    /// Servers that did not answer. They are asked last until the given time.
    slow: Mutex<BTreeMap<ServerId, Mono>>,
    /// How long the slowest recent reads of each server took.
    times: Mutex<BTreeMap<ServerId, Duration>>,
    /// The one permit to hedge a read from a server that is not known to be slow.
    probe: Semaphore,
    pub counts: Counts,
}

impl Replicas {
    pub fn new(
        pool: Arc<Pool>,
        limits: Arc<Limits>,
        masters: Option<Arc<dyn Masters>>,
    ) -> Replicas {
        Replicas {
            pool,
            limits,
            damaged: Mutex::default(),
            masters,
            pieces: Semaphore::new(shrunk!(PIECES_MAX)),
            piece: AtomicU64::new(FIRST_PIECE_BYTES as u64),
            is_roomy: AtomicBool::new(false),
            queues: Mutex::default(),
            slow: Mutex::default(),
            times: Mutex::default(),
            probe: Semaphore::new(1),
            counts: Counts::default(),
        }
    }

    /// How many bytes the link of the last read carries in a moment (invariant N2).
    pub fn piece(&self) -> u64 {
        self.piece.load(Ordering::Relaxed)
    }

    fn region(&self) -> Arc<str> {
        self.masters.as_ref().map_or_else(|| self.pool.region().into(), |it| it.region())
    }

    /// The damaged replicas that no master has heard of.
    pub fn take_damaged(&self) -> Vec<pb::ReplicaId> {
        std::mem::take(&mut self.damaged.lock())
    }

    /// Notes the servers of a chunk.
    pub fn learn(&self, info: &Info) {
        info.sites.iter().for_each(|site| _ = self.queue(site));
    }

    /// How many windows a long stream should read ahead to keep all servers busy (invariant N4).
    /// One window suffices for three, and for any number behind a slow link of this machine.
    pub fn windows(&self) -> u64 {
        let is_roomy = guard!(READER_KEEPS_ONE_WINDOW, self.is_roomy.load(Ordering::Relaxed));
        if is_roomy { self.queues.lock().len().max(3) as u64 - 2 } else { 1 }
    }

    fn queue(&self, site: &Site) -> Arc<Queue> {
        let new = || {
            Arc::new(Queue {
                bytes: 0.into(),
                known_until: Mutex::default(),
                first: ().into(),
                turns: Semaphore::new(TURNS_MAX),
                places: Semaphore::new(TURNS_MAX).into(),
            })
        };
        self.queues.lock().entry(site.server).or_insert_with(new).clone()
    }

    /// How many whole pieces this mount awaits from the server.
    fn backlog(&self, site: &Site) -> u32 {
        match self.queue(site).bytes.load(Ordering::Relaxed) {
            0 => 0,
            bytes => (bytes / self.pool.piece(&site.address, Direction::In) as u64) as u32,
        }
    }

    /// Reads and verifies the whole blocks `[low, high)`. Returns them in their order, each part
    /// with its offset.
    pub async fn blocks(&self, info: &Info, low: u64, high: u64) -> Result<Vec<(u64, Bytes)>, Bad> {
        if !info.layout.is_copies() {
            return self.striped(info, low, high).await;
        }
        let order = self.order(info);
        let len = high - low;
        let is_slow = |it: &&Site| len > self.pool.piece(&it.address, Direction::In) as u64;
        if !guard!(READS_USE_ONE_COPY, len > SHORT_BYTES && order.first().is_some_and(is_slow)) {
            return self.copy(info, &order, low, len).await.map(|data| vec![(low, data)]);
        }
        let part = |off: u64| async move {
            let mut order = self.order(info);
            let _place = self.first_free(info, &mut order).await;
            self.copy(info, &order, off, PART_BYTES.min(high - off)).await.map(|data| (off, data))
        };
        // The box keeps the future of every read small.
        Box::pin(try_join_all((low..high).step_by(PART_BYTES as usize).map(part))).await
    }

    /// Reads blocks of a chunk of copies from the first of these replicas that has them.
    async fn copy(&self, info: &Info, order: &[&Site], off: u64, len: u64) -> Result<Bytes, Bad> {
        let Some((first, rest)) = order.split_first() else { return Err(Bad::Silent) };
        let others = || self.any_of(info, rest, (off, len));
        self.hedged(info, first, len, || self.read(info, first, off, len), others).await
    }

    /// Waits until one of the best copies has a turn, and puts that one first. An earlier choice
    /// would leave one server with a queue while the other rests.
    async fn first_free(&self, info: &Info, order: &mut [&Site]) -> Option<OwnedSemaphorePermit> {
        loop {
            order.sort_by_cached_key(|it| self.is_doubtful(info, it));
            let best = order
                .iter()
                .take_while(|it| it.region == order[0].region && !self.is_doubtful(info, it));
            let places = Vec::from_iter(
                best.map(|it| Box::pin(self.queue(it).places.clone().acquire_owned())),
            );
            let (place, nth, _) = select_all(Some(places).filter(|all| !all.is_empty())?).await;
            if !self.is_doubtful(info, order[nth]) {
                order.swap(0, nth);
                return place.ok();
            }
        }
    }

    /// Reads from these replicas in turn until one has the blocks.
    async fn any_of(
        &self,
        info: &Info,
        sites: &[&Site],
        (off, len): (u64, u64),
    ) -> Result<Bytes, Bad> {
        let mut worst = Bad::Unlisted;
        for site in sites {
            match self.read(info, site, off, len).await {
                Ok(data) => return Ok(data),
                Err(bad) => worst = worse(worst, bad),
            }
        }
        Err(worst)
    }

    /// Runs `read`, which asks `site` for `len` bytes. Begins `otherwise` if that fails, or beside
    /// it if it takes long. The first bytes count.
    async fn hedged<R: Future<Output = F::Output>, F: Future<Output = Result<Bytes, Bad>>>(
        &self,
        info: &Info,
        site: &Site,
        len: u64,
        read: impl FnOnce() -> R,
        otherwise: impl FnOnce() -> F,
    ) -> Result<Bytes, Bad> {
        let began = seam::now();
        let queued = PIECE_TIME * self.backlog(site);
        let mut first = std::pin::pin!(read());
        // The boxes keep the future of every read small.
        let _probe = tokio::select! {
            biased;
            outcome = &mut first => {
                let Err(bad) = outcome else { return outcome };
                return Box::pin(otherwise()).await.map_err(|next| worse(bad, next));
            }
            probe = self.is_overdue(info, site, len, queued) => probe,
        };
        mark!("read hedged");
        let hedged = seam::now();
        let (outcome, other) = match select(first, Box::pin(otherwise())).await {
            Either::Left((outcome, other)) => (outcome, Either::Left(other)),
            Either::Right((outcome, other)) => (outcome, Either::Right(other)),
        };
        let now = seam::now();
        let is_overtaken = matches!(other, Either::Right(_));
        if outcome.is_ok() && is_overtaken && now.since(hedged) < hedged.since(began) {
            self.slow.lock().insert(site.server, now + self.limits.server_suspect);
        } else if outcome.is_ok() && !self.is_slow(site) {
            // The others were no quicker, so the delay may be that of this machine's own link.
            info.sites.iter().for_each(|site| self.took(site, now.since(began)));
        }
        match outcome {
            Ok(data) => Ok(data),
            Err(bad) => other.await.map_err(|next| worse(bad, next)),
        }
    }

    /// Returns when a read that begins now should be hedged. One read at a time probes whether that
    /// helps; the others follow if it shows that their server is slow. The time `queued` behind
    /// this mount's other reads is no reason to probe.
    async fn is_overdue(
        &self,
        info: &Info,
        site: &Site,
        len: u64,
        queued: Duration,
    ) -> Option<SemaphorePermit<'_>> {
        let began = seam::now();
        while let Some(patience) = self.patience(info, site, len) {
            let left = seam::now().until(began + patience);
            let probe = (seam::now() >= began + queued + patience)
                .then(|| self.probe.try_acquire().ok())
                .flatten();
            if probe.is_some() || (left.is_zero() && self.is_slow(site)) {
                return probe;
            }
            tokio::time::sleep(left.max(HEDGE_AFTER_MIN / 5)).await;
        }
        std::future::pending().await
    }

    fn is_slow(&self, site: &Site) -> bool {
        self.slow.lock().get(&site.server).is_some_and(|until| seam::now() < *until)
    }

    fn is_doubtful(&self, info: &Info, site: &Site) -> bool {
        self.is_slow(site) || info.dead.contains(&site.server)
    }

    /// Records the time of a read from this replica.
    fn took(&self, site: &Site, time: Duration) {
        let slowest = |known: &mut Duration| *known = time.max(*known * 7 / 8);
        self.times.lock().entry(site.server).and_modify(slowest).or_insert(time);
    }

    /// After how long a read from this replica is hedged. `None` if other servers of its region
    /// would be no quicker: a second read would only crowd a slow link.
    fn patience(&self, info: &Info, site: &Site, len: u64) -> Option<Duration> {
        let near = || info.sites.iter().filter(|other| other.region == site.region);
        let piece = |site: &Site| self.pool.piece(&site.address, Direction::In) as u64;
        let quick = near().filter(|site| len <= piece(site)).count();
        let can_hedge = can_hedge(info.layout.data(), near().count(), quick);
        let times = self.times.lock();
        let usual = near().filter_map(|other| times.get(&other.server)).min();
        let is_link_idle = near().all(|site| piece(site) >= len * 4);
        let late_max = if is_link_idle { HEDGE_LATE_MAX } else { Duration::MAX };
        let late = |usual: &Duration| *usual + late_max.min(*usual * (HEDGE_FACTOR - 1));
        let patience = usual.map_or(HEDGE_AFTER_FIRST, |it| HEDGE_AFTER_MIN.max(late(it)));
        guard!(READ_WAITS_FOR_SLOW_SERVER, can_hedge).then_some(patience)
    }

    /// Replicas in the order in which to ask them. Slow and dead servers come last, and far ones
    /// before them. Of the others the one with the shortest backlog is first. Among equal ones the
    /// chunk decides, so that one server caches it.
    fn order<'a>(&self, info: &'a Info) -> Vec<&'a Site> {
        let now = seam::now();
        let mut slow = self.slow.lock();
        slow.retain(|_, until| now < *until);
        let count = info.sites.len().max(1);
        let region = self.region();
        let mut order: Vec<(bool, usize, &Site)> = info
            .sites
            .iter()
            .enumerate()
            .map(|(i, site)| {
                let last = slow.contains_key(&site.server) || info.dead.contains(&site.server);
                (last, (i + count - info.chunk.get() as usize % count) % count, site)
            })
            .collect();
        drop(slow);
        let backlog = |site| guard!(READS_USE_ONE_COPY, true).then_some(self.backlog(site));
        order.sort_by_cached_key(|(last, turn, site)| {
            (*last, *site.region != *region, backlog(*site), *turn)
        });
        if fault!("client: copies asked in another order") {
            order.reverse();
        }
        order.into_iter().map(|(_, _, site)| site).collect()
    }

    /// Reads blocks from one replica and verifies them: with one call, or piece by piece if the
    /// link is too slow.
    async fn read(&self, info: &Info, site: &Site, offset: u64, len: u64) -> Result<Bytes, Bad> {
        let (_queued, fits_one_call) = self.enqueue(site, len);
        if fits_one_call {
            return self.read_piece(info, site, offset, len).await;
        }
        // The box keeps the future of every read small.
        Box::pin(self.read_in_pieces(info, site, offset, len)).await
    }

    /// Counts a read in its server's queue. Also returns whether the link can take it at once.
    fn enqueue(&self, site: &Site, len: u64) -> (Queued, bool) {
        let queued = Queued(self.queue(site), len);
        let (piece, is_known) = self.piece_of(site, &queued.0);
        let all = queued.0.bytes.fetch_add(len, Ordering::Relaxed) + len;
        let is_quick = || {
            piece >= SLOW_PIECE_BYTES as u64
                || (self.has_room(site) && !self.pool.is_crowded(&site.address))
        };
        // A short read is mostly one that a program waits for.
        let is_short = len <= SHORT_BYTES && (all <= piece * 4 || self.has_room(site));
        (queued, all <= piece || (len <= piece && (is_short || (is_known && is_quick()))))
    }

    /// Most bytes that one call should ask of this replica, and whether its own link has shown
    /// that.
    fn piece_of(&self, site: &Site, queue: &Queue) -> (u64, bool) {
        let piece = self.pool.piece(&site.address, Direction::In) as u64 / BLOCK * BLOCK;
        if seam::now() >= *queue.known_until.lock() {
            // The narrow part of the other links may be this machine's own.
            return (piece.min(self.piece()), false);
        }
        self.piece.store(piece, Ordering::Relaxed);
        self.is_roomy.store(self.has_room(site), Ordering::Relaxed);
        (piece, true)
    }

    fn has_room(&self, site: &Site) -> bool {
        self.pool.room(&site.address, Direction::In) >= ROOMY_PIECE_BYTES
    }

    /// Waits until the link can take one more piece. The result keeps its place.
    async fn make_way<'a>(&'a self, site: &Site, queue: &'a Queue) -> impl Sized + use<'a> {
        let is_known = self.piece_of(site, queue).1;
        let is_roomy = is_known && self.has_room(site);
        // On a link that may be very slow, a second call could miss its deadline behind the first.
        let first = if is_known { None } else { Some(queue.first.lock().await) };
        let piece = if is_roomy { None } else { Some(self.pieces.acquire().await) };
        (first, piece)
    }

    async fn read_in_pieces(
        &self,
        info: &Info,
        site: &Site,
        offset: u64,
        len: u64,
    ) -> Result<Bytes, Bad> {
        let failed_until = || self.slow.lock().get(&site.server).copied();
        let mut all = Vec::with_capacity(len as usize);
        let failed_before = failed_until();
        let queue = self.queue(site);
        let _turn = queue.turns.acquire().await;
        while (all.len() as u64) < len {
            let _way = self.make_way(site, &queue).await;
            if failed_until() > failed_before {
                // The server has failed another read meanwhile. This one need not wait for a
                // deadline of its own.
                return Err(Bad::Silent);
            }
            let done = all.len() as u64;
            let piece = self.piece_of(site, &queue).0.min(len - done);
            all.extend_from_slice(&self.read_piece(info, site, offset + done, piece).await?);
        }
        Ok(all.into())
    }

    /// Reads blocks from one replica with one call, and verifies them.
    async fn read_piece(
        &self,
        info: &Info,
        site: &Site,
        offset: u64,
        len: u64,
    ) -> Result<Bytes, Bad> {
        let Info { chunk, layout, .. } = *info;
        let request = pb::ReadRequest {
            replica: Some(site.replica),
            offset,
            len,
            ticket: site.ticket.clone(),
            further: Vec::new(),
        };
        let (reply, payload) = self.call(chunk, site, &request).await?;
        let shard = layout.crc_shard(site.replica.shard as usize);
        let server = site.server;
        let length = reply.length;
        if reply.offset != offset || (payload.len() as u64) < len {
            tracing::warn!(%chunk, %server, length, "replica is too short; reported for repair");
            self.report(chunk, site);
            return Err(Bad::Corrupt);
        }
        let data = payload.slice(..len as usize);
        if guard!(BLOCK_CRC_NOT_CHECKED, !verifies(chunk, shard, offset, &data, &reply.crcs)) {
            if has_hole(chunk, shard, offset, &data, &reply.crcs) {
                return Err(Bad::Hole);
            }
            tracing::warn!(%chunk, %server, offset, "replica is corrupt; reported for repair");
            self.report(chunk, site);
            return Err(Bad::Corrupt);
        }
        Ok(data)
    }

    /// Makes one call, and records what it shows of the server and its link.
    async fn call(
        &self,
        chunk: ChunkId,
        site: &Site,
        request: &pb::ReadRequest,
    ) -> Result<(pb::ReadReply, Bytes), Bad> {
        let deadline = self.limits.chunk_read_deadline;
        let began = seam::now();
        let answer =
            self.pool.call::<calls::Read>(&site.address, request, Vec::new(), deadline).await;
        if answer.is_err() || request.bytes() > BLOCK {
            *self.queue(site).known_until.lock() =
                if answer.is_ok() { seam::now() + CROWDED_FOR } else { Mono(0) };
        }

        let (reply, payload) = answer.map_err(|error| self.failed(chunk, site, &error))?;
        self.took(site, seam::now().since(began));
        self.counts.reads.fetch_add(1, Ordering::Relaxed);
        self.counts.bytes.fetch_add(payload.len() as u64, Ordering::Relaxed);
        Ok((reply, payload))
    }

    /// What a failed call says about the replica. Reports a damaged one, and remembers a server
    /// that did not answer.
    fn failed(&self, chunk: ChunkId, site: &Site, error: &CallError) -> Bad {
        tracing::debug!(%chunk, server = %site.server, %error, "cannot read a replica");
        match error.code() {
            Some(RefusalCode::NoSuchReplica) => Bad::Gone,
            Some(RefusalCode::Corrupt) => {
                self.report(chunk, site);
                Bad::Unreadable
            }
            Some(RefusalCode::Busy | RefusalCode::Unproven) => Bad::Silent,
            _ => {
                mark!("replica did not answer a read");
                let until = seam::now() + self.limits.server_suspect;
                let is_news = self.slow.lock().insert(site.server, until).is_none();
                if is_news && matches!(error, CallError::NotSent(_)) {
                    let server = site.server;
                    tracing::warn!(
                        %server,
                        %error,
                        "cannot reach a chunkserver; trying other replicas or retrying"
                    );
                }
                Bad::Silent
            }
        }
    }

    /// Reports a damaged replica to the masters, which have it verified and repaired.
    fn report(&self, chunk: ChunkId, site: &Site) {
        self.counts.corrupt.fetch_add(1, Ordering::Relaxed);
        let request = pb::ReportChunkRequest {
            session: 0,
            chunk: chunk.get(),
            bad: vec![named(site)],
            writing: false,
        };
        let Some(masters) = self.masters.clone() else {
            let mut damaged = self.damaged.lock();
            damaged.retain(|other| *other != site.replica);
            return damaged.push(site.replica);
        };
        masters.report_damage(request);
    }
}

/// Which of two replicas' failures decides what the reader does. A hole is certain, and ends the
/// read. After a silent server or a disk error the reader tries again, because these may pass, even
/// if another replica is damaged for good. So it does if a replica is missing beside a damaged one,
/// because its disk may just have moved (invariant A11). The chunk is gone only if every replica
/// is.
fn worse(a: Bad, b: Bad) -> Bad {
    let may_have_moved = (a.min(b), a.max(b)) == (Bad::Gone, Bad::Corrupt);
    if may_have_moved { Bad::Unreadable } else { a.max(b) }
}

fn verifies(chunk: ChunkId, shard: u8, offset: u64, data: &[u8], crcs: &[u32]) -> bool {
    let first = (offset / BLOCK) as u32;
    let blocks = data.len().div_ceil(BLOCK_BYTES);
    crcs.len() >= blocks
        && (first..)
            .zip(data.chunks(BLOCK_BYTES).zip(crcs))
            .all(|(block, (data, crc))| block_crc(chunk, shard, block, data) == *crc)
}

/// Whether one of the blocks is a hole of the replica.
fn has_hole(chunk: ChunkId, shard: u8, offset: u64, data: &[u8], crcs: &[u32]) -> bool {
    let first = (offset / BLOCK) as u32;
    let asked = crcs.iter().take(data.len().div_ceil(BLOCK_BYTES));
    (first..).zip(asked).any(|(block, crc)| hole_crc(chunk, shard, block) == *crc)
}

/// The part of `data` that lies in `[from, to)`, if any. `data` begins at offset `at`.
pub fn slice(at: u64, data: &Bytes, from: u64, to: u64) -> Option<Bytes> {
    let a = at.max(from);
    let b = (at + data.len() as u64).min(to);
    (a < b).then(|| data.slice((a - at) as usize..(b - at) as usize))
}

/// Whether a second read can help. It needs `sources` of the `near` servers, of which `quick` seem
/// to have a quick link. Servers of parity shards are seldom read, so their links seem quick even
/// behind a slow link of this machine.
fn can_hedge(sources: usize, near: usize, quick: usize) -> bool {
    near > sources && quick >= sources
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_verify_only_where_they_belong() {
        let chunk = ChunkId(5);
        let data = vec![7u8; 2 * BLOCK_BYTES + 100];
        let crcs: Vec<u32> = (3..)
            .zip(data.chunks(BLOCK_BYTES))
            .map(|(block, data)| block_crc(chunk, 0, block, data))
            .collect();
        assert!(verifies(chunk, 0, 3 * BLOCK, &data, &crcs));
        assert!(!verifies(chunk, 0, 4 * BLOCK, &data, &crcs), "misdirected");
        assert!(!verifies(chunk, 1, 3 * BLOCK, &data, &crcs), "another shard");
        assert!(!verifies(ChunkId(6), 0, 3 * BLOCK, &data, &crcs), "another chunk");
        assert!(!verifies(chunk, 0, 3 * BLOCK, &data, &crcs[..2]), "a CRC is missing");
        let mut flipped = data.clone();
        flipped[BLOCK_BYTES + 1] ^= 1;
        assert!(!verifies(chunk, 0, 3 * BLOCK, &flipped, &crcs));
        let mut punched = crcs.clone();
        punched[1] = hole_crc(chunk, 0, 4);
        assert!(!verifies(chunk, 0, 3 * BLOCK, &data, &punched));
        assert!(has_hole(chunk, 0, 3 * BLOCK, &data, &punched));
        assert!(!has_hole(chunk, 0, 3 * BLOCK, &data[..BLOCK_BYTES], &punched), "not asked for");
        assert!(!has_hole(chunk, 0, 3 * BLOCK, &data, &crcs));
    }

    #[test]
    fn the_failure_that_may_pass_decides() {
        assert_eq!(worse(Bad::Gone, Bad::Gone), Bad::Gone);
        assert_eq!(worse(Bad::Corrupt, Bad::Unlisted), Bad::Corrupt);
        assert_eq!(worse(Bad::Corrupt, Bad::Gone), Bad::Unreadable);
        assert_eq!(worse(Bad::Corrupt, Bad::Unreadable), Bad::Unreadable);
        assert_eq!(worse(Bad::Unreadable, Bad::Silent), Bad::Silent);
        assert_eq!(worse(Bad::Silent, Bad::Hole), Bad::Hole);
    }

    #[test]
    fn a_slow_link_of_the_mount_gets_no_parity_shards() {
        assert!(!can_hedge(4, 6, 2), "only the parity servers of 4+2 seem quick");
        assert!(can_hedge(4, 6, 4));
    }

    #[test]
    fn a_hedge_needs_a_spare_server() {
        assert!(!can_hedge(1, 1, 1));
        assert!(can_hedge(1, 2, 1));
    }
}
