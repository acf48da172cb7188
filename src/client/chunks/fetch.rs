//! Reads chunk bytes from the cache, or from any replica whose bytes are intact.
//!
//! Every block is checked against its CRC, which covers chunk, shard and block number, before it is used. If a
//! replica fails, is too short or does not match its CRCs, the client reads another one; a damaged one is also reported
//! for repair. Of a k+m chunk the data shards are read directly, and a lost one is computed from any k others.
//!
//! However many programs read, the ranges that are being fetched take at most half as much memory as the cache; the
//! sources of lost shards are not counted. Further readers wait.

use super::block_cache::BlockCache;
use super::open_chunk::{Home, homes, named};
use super::readahead::Readers;
use crate::checksum::{block_crc, hole_crc};
use crate::client::masters::query::Queries;
use crate::client::masters::{Masters, jitter};
use crate::erasure::{Codec, Layout};
use crate::errno::Errno;
use crate::ids::{ChunkId, ServerId};
use crate::limits::{BLOCK_BYTES, Limits};
use crate::pb;
use crate::pb::query::Query;
use crate::pb::query_result::Result as Found;
use crate::seam::{self, Mono, Mutex, MutexGuard};
use crate::wire::{CallError, FIRST_PIECE_BYTES, RefusalCode, Way, calls};
use bytes::Bytes;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// Most bytes of a chunk that are fetched together.
const READ_BYTES: u64 = 1 << 20;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// Most pieces under way of ranges that are too long for one call on their link (rule N2).
const PIECES_MAX: usize = 8;
/// After a burst of at least this many read bytes the allocator is asked to return the memory that it keeps.
const BURST_BYTES: u64 = 64 << 20;
/// A burst is over when no byte has arrived for this long.
const QUIET: Duration = Duration::from_secs(2);

/// Why a chunk cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The chunk or the range is gone, so the extents are out of date (rules A5 and A6).
    Stale,
    /// Too many shards are lost or damaged, or did not answer before the deadline.
    Failed,
}

/// How reading one replica failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bad {
    /// The range is a hole, so the reader's extents are out of date (rule A6).
    Hole,
    /// The server does not have the replica.
    Gone,
    /// Bytes do not match their CRCs, or are missing.
    Corrupt,
    /// The server reports that it cannot read the replica. A disk error may pass, and damage may be repaired.
    Unreadable,
    /// The server did not answer, is busy, or wants a newer ticket.
    Silent,
}

/// A chunk's layout and where its replicas are.
#[derive(Debug)]
struct Info {
    layout: Layout,
    homes: Vec<Home>,
    /// Servers that the masters reported as not alive.
    dead: Vec<ServerId>,
}

impl Info {
    /// From an answer of the masters; `None` if it is malformed.
    fn read(info: &pb::ChunkInfo) -> Option<(ChunkId, Arc<Info>)> {
        let chunk = info.chunk.as_ref()?;
        let layout = Layout::try_from(chunk.layout.as_ref()?).ok()?;
        let dead = info.servers.iter().filter(|server| !server.alive);
        let dead = dead.map(|server| ServerId(server.server)).collect();
        Some((
            ChunkId(chunk.id),
            Arc::new(Info { layout, homes: homes(info, chunk.stored()), dead }),
        ))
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

/// A range of a chunk that a reader is fetching. Others that need part of it wait.
#[derive(Debug)]
struct UnderWay {
    end: u64,
    done: Arc<Notify>,
}

/// Reads chunks and caches their bytes.
pub struct Fetcher {
    masters: Arc<Masters>,
    queries: Arc<Queries>,
    limits: Arc<Limits>,
    blocks: Mutex<BlockCache>,
    /// One permit for each block that may be requested at a time.
    room: Semaphore,
    /// One permit for each piece of a longer range that may be under way.
    pieces: Semaphore,
    /// The piece that suited the link of the last read, bytes.
    piece: AtomicU64,
    /// Divides the memory for read-ahead among the readers.
    pub readers: Readers,
    chunks: Mutex<BTreeMap<ChunkId, Arc<Info>>>,
    /// By chunk and first offset.
    under_way: Mutex<BTreeMap<(ChunkId, u64), UnderWay>>,
    /// Servers that did not answer. They are asked last until the given time.
    slow: Mutex<BTreeMap<ServerId, Mono>>,
    pub counts: Counts,
}

/// Blocks that may be requested at a time: half as many as the cache holds, and at least one read.
fn room_blocks(limits: &Limits) -> usize {
    (limits.data_cache_bytes / 2).max(READ_BYTES as usize) / BLOCK_BYTES
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Fetcher {
    /// An empty cache.
    pub fn new(masters: Arc<Masters>, queries: Arc<Queries>) -> Arc<Fetcher> {
        let limits = masters.limits.clone();
        let fetcher = Arc::new(Fetcher {
            room: Semaphore::new(room_blocks(&limits)),
            pieces: Semaphore::new(PIECES_MAX),
            piece: AtomicU64::new(FIRST_PIECE_BYTES as u64),
            readers: Readers::new(limits.data_cache_bytes as u64 / 2),
            blocks: Mutex::new(BlockCache::new(limits.data_cache_bytes)),
            masters,
            queries,
            limits,
            chunks: Mutex::default(),
            under_way: Mutex::default(),
            slow: Mutex::default(),
            counts: Counts::default(),
        });
        seam::spawn(give_back(Arc::downgrade(&fetcher)));
        fetcher
    }

    /// Records an answer of the masters: the layouts of chunks, and where their replicas are.
    pub fn learn(&self, infos: &[pb::ChunkInfo]) {
        infos.iter().for_each(|info| self.masters.learn_servers(info));
        let mut chunks = locked(&self.chunks);
        for (chunk, info) in infos.iter().filter_map(Info::read) {
            // A full table is emptied before the new chunk goes in, so that the new one stays.
            let full = chunks.len() >= self.limits.chunks_known_max;
            if full && !chunks.contains_key(&chunk) {
                crate::mark!("homes of chunks forgotten");
                chunks.clear();
            }
            chunks.insert(chunk, info);
        }
    }

    /// How many bytes the link of the last read carries in a moment (rule N2).
    pub fn piece(&self) -> u64 {
        self.piece.load(Ordering::Relaxed)
    }

    /// The time on the clock of the deadlines of reads.
    fn now(&self) -> Mono {
        self.masters.pool.clock().now()
    }

    /// Drops all cached bytes.
    pub fn drop_cache(&self) {
        *locked(&self.blocks) = BlockCache::new(self.limits.data_cache_bytes);
    }

    /// Bytes in the cache and in reads under way.
    #[cfg(all(test, not(feature = "sim")))]
    pub fn held(&self) -> usize {
        let asked = room_blocks(&self.limits) - self.room.available_permits();
        locked(&self.blocks).bytes + asked * BLOCK_BYTES
    }

    /// Bytes from the cache, if it has all of them.
    pub fn cached(&self, chunk: ChunkId, off: u64, len: u64) -> Option<Vec<Bytes>> {
        locked(&self.blocks).get(chunk, off, len)
    }

    /// The bytes `[off, off + len)` of a chunk.
    pub async fn get(&self, chunk: ChunkId, off: u64, len: u64) -> Result<Vec<Bytes>, ReadError> {
        if let Some(found) = self.cached(chunk, off, len) {
            return Ok(found);
        }
        let mut ranges = Vec::new();
        let mut at = off;
        while at < off + len {
            let upto = (at / READ_BYTES * READ_BYTES + READ_BYTES).min(off + len);
            ranges.push((at, upto));
            at = upto;
        }
        let parts = join_all(ranges.into_iter().map(|(from, to)| self.part(chunk, from, to)));
        let mut found = Vec::new();
        for part in parts.await {
            found.extend(part?);
        }
        Ok(found)
    }

    /// Reads a range of at most [`READ_BYTES`]. If another reader is fetching part of it, this one waits first.
    async fn part(&self, chunk: ChunkId, from: u64, to: u64) -> Result<Vec<Bytes>, ReadError> {
        let until = self.now() + self.limits.operation_deadline;
        let (mut found, gap, (low, high), tail) = loop {
            let (head, gap, tail) = locked(&self.blocks).around_gap(chunk, from, to);
            if gap.is_empty() {
                return Ok(head);
            }
            let (low, high) = (gap.start / BLOCK * BLOCK, gap.end.next_multiple_of(BLOCK));
            let Some(other) = self.claim(chunk, low, high) else {
                break (head, gap, (low, high), tail);
            };
            crate::mark!("read waited for another's");
            // Looks again after a while, even if no notification has come.
            let wait = self.limits.chunk_read_deadline.min(self.now().until(until));
            let _ = tokio::time::timeout(wait, other).await;
            if self.now() >= until {
                return Err(ReadError::Failed);
            }
        };
        let claim = Claim { fetcher: self, key: (chunk, low) };
        let _room = self.room(high - low, until).await?;
        let pieces = self.fetch(chunk, low, high, until).await?;
        {
            let mut blocks = locked(&self.blocks);
            if !crate::fault!("client: bytes not kept") {
                pieces.iter().for_each(|(at, data)| blocks.insert(chunk, *at, data));
            }
        }
        drop(claim);
        found.extend(pieces.iter().filter_map(|(at, data)| slice(*at, data, gap.start, gap.end)));
        found.extend(tail);
        Ok(found)
    }

    /// Waits until `bytes` more may be requested, but not beyond `until`.
    async fn room(&self, bytes: u64, until: Mono) -> Result<SemaphorePermit<'_>, ReadError> {
        let blocks = (bytes / BLOCK) as u32;
        if let Ok(room) = self.room.try_acquire_many(blocks) {
            return Ok(room);
        }
        crate::mark!("read waited for room");
        let clock = self.masters.pool.clock();
        let room = clock.timeout(self.now().until(until), self.room.acquire_many(blocks));
        room.await.and_then(Result::ok).ok_or(ReadError::Failed)
    }

    /// Claims a range for this reader. If another reader has claimed part of it, returns what to wait for instead.
    fn claim(
        &self,
        chunk: ChunkId,
        low: u64,
        high: u64,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let mut under_way = locked(&self.under_way);
        let before = under_way.range(..(chunk, high)).next_back();
        if let Some((key, other)) = before
            && key.0 == chunk
            && other.end > low
        {
            return Some(other.done.clone().notified_owned());
        }
        let done = Arc::new(Notify::new());
        under_way.insert((chunk, low), UnderWay { end: high, done });
        None
    }

    // ---- from servers ----

    /// Reads and verifies the whole blocks `[low, high)`. After a failure that may pass it tries again, until `until`.
    async fn fetch(
        &self,
        chunk: ChunkId,
        low: u64,
        high: u64,
        until: Mono,
    ) -> Result<Vec<(u64, Bytes)>, ReadError> {
        let mut backoff = self.limits.backoff();
        // Whether the masters have been asked again where the replicas are.
        let mut fresh = false;
        let mut unreadable_since = None;
        loop {
            let info = self.info(chunk, fresh, until).await?;
            let outcome = if info.layout.is_copies() {
                let copy = self.copy(chunk, &info, low, high - low).await;
                copy.map(|data| vec![(low, data)])
            } else {
                self.striped(chunk, &info, low, high).await
            };
            let bad = match outcome {
                Ok(pieces) => return Ok(pieces),
                Err(bad) => bad,
            };
            if bad == Bad::Hole {
                crate::mark!("hole read");
                return Err(ReadError::Stale);
            }
            if bad == Bad::Unreadable {
                unreadable_since.get_or_insert_with(seam::now);
            } else {
                unreadable_since = None;
            }
            // A disk error may pass. If it lasts for this long, the bytes count as lost.
            let patience = self.limits.server_suspect;
            let lasts = unreadable_since.is_some_and(|since| seam::now() >= since + patience);
            let lost = bad == Bad::Corrupt || lasts;
            // Replicas may have been repaired or moved since the client learned where they are. So an error is final
            // only after the masters were asked again.
            if fresh && lost {
                crate::mark!("damage beyond redundancy");
                return Err(ReadError::Failed);
            }
            if fresh && bad == Bad::Gone {
                return Err(ReadError::Stale);
            }
            if self.now() >= until {
                return Err(ReadError::Failed);
            }
            if fresh {
                tokio::time::sleep(jitter(backoff.pause())).await;
            }
            fresh = true;
        }
    }

    /// Where the chunk's replicas are. With `fresh` the masters are asked even if the client remembers it.
    async fn info(&self, chunk: ChunkId, fresh: bool, until: Mono) -> Result<Arc<Info>, ReadError> {
        let known = locked(&self.chunks).get(&chunk).cloned();
        if let Some(info) = known
            && !fresh
            && !crate::fault!("client: homes of a chunk forgotten")
        {
            return Ok(info);
        }
        crate::mark!("homes of a chunk asked for again");
        let query = Query::Chunks(pb::ChunksQuery { chunks: vec![chunk.get()] });
        let left = self.now().until(until);
        let answer = tokio::time::timeout(left, self.queries.ask(query)).await;
        match answer {
            Ok(Ok(answer)) => {
                let Some(Found::Chunks(found)) = &answer.result.result else {
                    return Err(ReadError::Stale);
                };
                locked(&self.chunks).remove(&chunk);
                self.learn(&found.chunks);
                let mut read = found.chunks.iter().filter_map(Info::read);
                let this = read.find(|(found, _)| *found == chunk);
                this.map(|(_, info)| info).ok_or(ReadError::Stale)
            }
            Ok(Err(_)) | Err(_) => Err(ReadError::Failed),
        }
    }

    /// Reads blocks of a chunk of copies from the first replica that has them.
    async fn copy(&self, chunk: ChunkId, info: &Info, off: u64, len: u64) -> Result<Bytes, Bad> {
        let mut worst = Bad::Gone;
        for home in self.order(chunk, info) {
            match self.read(chunk, info.layout, home, off, len).await {
                Ok(data) => return Ok(data),
                Err(bad) => worst = worse(worst, bad),
            }
        }
        Err(if info.homes.is_empty() { Bad::Silent } else { worst })
    }

    /// Replicas in the order in which to ask them. Slow and dead servers come last, and far ones before them. Which of
    /// the others is first depends on the chunk, so that the load is spread.
    fn order<'a>(&self, chunk: ChunkId, info: &'a Info) -> Vec<&'a Home> {
        let now = seam::now();
        let mut slow = locked(&self.slow);
        slow.retain(|_, until| now < *until);
        let count = info.homes.len().max(1);
        let region = self.masters.nearest.region();
        let mut order: Vec<(bool, usize, &Home)> = info
            .homes
            .iter()
            .enumerate()
            .map(|(i, home)| {
                let last = slow.contains_key(&home.server) || info.dead.contains(&home.server);
                (last, (i + count - chunk.get() as usize % count) % count, home)
            })
            .collect();
        order.sort_by_key(|(last, turn, home)| (*last, *home.region != *region, *turn));
        if crate::fault!("client: copies asked in another order") {
            order.reverse();
        }
        order.into_iter().map(|(_, _, home)| home).collect()
    }

    /// Reads blocks from one replica and verifies them: with one call, or piece by piece if the link is too slow.
    async fn read(
        &self,
        chunk: ChunkId,
        layout: Layout,
        home: &Home,
        offset: u64,
        len: u64,
    ) -> Result<Bytes, Bad> {
        if len <= self.piece_of(home) {
            return self.read_piece(chunk, layout, home, offset, len).await;
        }
        // The box keeps the future of every read small.
        Box::pin(self.read_in_pieces(chunk, layout, home, offset..offset + len)).await
    }

    /// Most bytes that one call should ask of this replica.
    fn piece_of(&self, home: &Home) -> u64 {
        let piece = self.masters.pool.piece(&home.address, Way::In) as u64 / BLOCK * BLOCK;
        self.piece.store(piece, Ordering::Relaxed);
        piece
    }

    async fn read_in_pieces(
        &self,
        chunk: ChunkId,
        layout: Layout,
        home: &Home,
        range: std::ops::Range<u64>,
    ) -> Result<Bytes, Bad> {
        let (offset, len) = (range.start, range.end - range.start);
        let failed_until = || locked(&self.slow).get(&home.server).copied();
        let (mut all, failed_before) = (Vec::with_capacity(len as usize), failed_until());
        while (all.len() as u64) < len {
            let _turn = self.pieces.acquire().await;
            if failed_until() > failed_before {
                // The server has failed another read meanwhile. This one need not wait for a deadline of its own.
                return Err(Bad::Silent);
            }
            let done = all.len() as u64;
            let piece = self.piece_of(home).min(len - done);
            let next = self.read_piece(chunk, layout, home, offset + done, piece);
            all.extend_from_slice(&next.await?);
        }
        Ok(all.into())
    }

    /// Reads blocks from one replica with one call, and verifies them.
    async fn read_piece(
        &self,
        chunk: ChunkId,
        layout: Layout,
        home: &Home,
        offset: u64,
        len: u64,
    ) -> Result<Bytes, Bad> {
        let request = pb::ReadRequest {
            replica: Some(home.replica),
            offset,
            len,
            ticket: home.ticket.clone(),
        };
        let deadline = self.limits.chunk_read_deadline;
        let pool = &self.masters.pool;
        let answer = pool.call::<calls::Read>(&home.address, &request, Vec::new(), deadline).await;
        let (reply, payload) = match answer {
            Ok(answer) => answer,
            Err(error) => return Err(self.failed(chunk, home, &error)),
        };
        self.counts.reads.fetch_add(1, Ordering::Relaxed);
        self.counts.bytes.fetch_add(payload.len() as u64, Ordering::Relaxed);
        let shard = layout.crc_shard(home.replica.shard as usize);
        let (server, length) = (home.server, reply.length);
        if reply.offset != offset || (payload.len() as u64) < len {
            tracing::warn!(%chunk, %server, length, "replica is too short; reported for repair");
            self.report(chunk, home);
            return Err(Bad::Corrupt);
        }
        let data = payload.slice(..len as usize);
        if crate::guard!(BLOCK_CRC_NOT_CHECKED, !verifies(chunk, shard, offset, &data, &reply.crcs))
        {
            if has_hole(chunk, shard, offset, &data, &reply.crcs) {
                return Err(Bad::Hole);
            }
            tracing::warn!(%chunk, %server, offset, "replica is corrupt; reported for repair");
            self.report(chunk, home);
            return Err(Bad::Corrupt);
        }
        Ok(data)
    }

    /// What a failed call says about the replica. Reports a damaged one, and remembers a server that did not answer.
    fn failed(&self, chunk: ChunkId, home: &Home, error: &CallError) -> Bad {
        tracing::debug!(%chunk, server = %home.server, %error, "cannot read a replica");
        let code = match error {
            CallError::Refused(refusal) => Some(refusal.code),
            _ => None,
        };
        match code {
            Some(RefusalCode::NoSuchReplica) => Bad::Gone,
            Some(RefusalCode::Corrupt) => {
                self.report(chunk, home);
                Bad::Unreadable
            }
            Some(RefusalCode::Busy | RefusalCode::Unproven) => Bad::Silent,
            _ => {
                crate::mark!("replica did not answer a read");
                let until = seam::now() + self.limits.server_suspect;
                let is_news = locked(&self.slow).insert(home.server, until).is_none();
                if is_news && matches!(error, CallError::NotSent(_)) {
                    let server = home.server;
                    tracing::warn!(%server, %error, "cannot reach a chunkserver; reading from others, or again");
                }
                Bad::Silent
            }
        }
    }

    /// Reports a damaged replica to the masters, which have it verified and repaired.
    fn report(&self, chunk: ChunkId, home: &Home) {
        self.counts.corrupt.fetch_add(1, Ordering::Relaxed);
        let request = pb::ReportChunkRequest {
            session: 0,
            chunk: chunk.get(),
            bad: vec![named(home)],
            writing: false,
        };
        let masters = self.masters.clone();
        let until = seam::now() + Duration::from_secs(10);
        seam::spawn(async move {
            if let Err(error) = masters.call::<calls::ReportChunk>(&request, until).await {
                tracing::debug!(%error, "cannot report a damaged replica to the masters");
            }
        });
    }

    // ---- k+m ----

    /// Reads blocks of a chunk of k+m shards: the needed range of each data shard, all at once.
    async fn striped(
        &self,
        chunk: ChunkId,
        info: &Info,
        low: u64,
        high: u64,
    ) -> Result<Vec<(u64, Bytes)>, Bad> {
        let mut wanted: BTreeMap<usize, (u64, u64)> = BTreeMap::new();
        for piece in info.layout.pieces(low, high - low) {
            let range = wanted.entry(piece.shard).or_insert((piece.shard_off, 0));
            range.1 = piece.shard_off + piece.len;
        }
        let reads = wanted.iter().map(|(shard, (from, to))| async move {
            (*shard, self.shard(chunk, info, *shard, *from, to - from).await)
        });
        let mut shards = BTreeMap::new();
        for (shard, data) in join_all(reads).await {
            shards.insert(shard, data?);
        }
        let cut = |piece: crate::erasure::Piece| {
            let from = (piece.shard_off - wanted[&piece.shard].0) as usize;
            (piece.logical_off, shards[&piece.shard].slice(from..from + piece.len as usize))
        };
        Ok(info.layout.pieces(low, high - low).map(cut).collect())
    }

    /// Reads a range of one data shard, or computes it from k others.
    async fn shard(
        &self,
        chunk: ChunkId,
        info: &Info,
        shard: usize,
        off: u64,
        len: u64,
    ) -> Result<Bytes, Bad> {
        let mut worst = Bad::Gone;
        let holds = |home: &&Home| home.replica.shard as usize == shard;
        let is_doubtful = |home: &&Home| {
            locked(&self.slow).contains_key(&home.server) || info.dead.contains(&home.server)
        };
        // The servers of the shard and of its copies, nearest first.
        let mut holders: Vec<&Home> = info.homes.iter().filter(holds).collect();
        if holders.len() > 1 {
            let region = self.masters.nearest.region();
            holders.sort_by_key(|home| *home.region != *region);
        }
        for home in holders.extract_if(.., |home| !is_doubtful(&&**home)).collect::<Vec<_>>() {
            match self.read(chunk, info.layout, home, off, len).await {
                Ok(data) => return Ok(data),
                Err(bad) => worst = worse(worst, bad),
            }
        }
        crate::mark!("degraded read");
        let k = info.layout.data();
        let mut sources: Vec<(usize, Bytes)> = Vec::new();
        let mut others = self.order(chunk, info);
        while sources.len() < k {
            let mut known: BTreeSet<usize> = sources.iter().map(|(other, _)| *other).collect();
            known.insert(shard);
            let is_new = |home: &mut &Home| known.insert(home.replica.shard as usize);
            let next: Vec<&Home> = others.extract_if(.., is_new).take(k - sources.len()).collect();
            if next.is_empty() {
                return self.last_resort(chunk, info, &holders, worst, off, len).await;
            }
            let reads = next.iter().map(|home| async move {
                let data = self.read(chunk, info.layout, home, off, len).await;
                (home.replica.shard as usize, data)
            });
            for (other, data) in join_all(reads).await {
                match data {
                    Ok(data) => sources.push((other, data)),
                    Err(bad) => worst = worse(worst, bad),
                }
            }
        }
        self.counts.degraded.fetch_add(len, Ordering::Relaxed);
        rebuild(info.layout, &sources, shard, len as usize).ok_or(Bad::Corrupt)
    }

    /// Fewer than k other shards could be read. The shard's own servers are asked now that were passed over as slow or
    /// dead.
    async fn last_resort(
        &self,
        chunk: ChunkId,
        info: &Info,
        own: &[&Home],
        mut worst: Bad,
        off: u64,
        len: u64,
    ) -> Result<Bytes, Bad> {
        for home in own {
            match self.read(chunk, info.layout, home, off, len).await {
                Ok(data) => return Ok(data),
                Err(bad) => worst = worse(worst, bad),
            }
        }
        Err(worst)
    }
}

/// Returns memory to the system after a burst of reads. Freed bytes of the burst lie between others that stay in use,
/// so the allocator keeps their memory until it is asked to return it.
async fn give_back(fetcher: Weak<Fetcher>) {
    let (mut last, mut given) = (0, 0);
    loop {
        tokio::time::sleep(QUIET).await;
        let Some(bytes) = fetcher.upgrade().map(|f| f.counts.bytes.load(Ordering::Relaxed)) else {
            return;
        };
        if bytes == last && bytes - given >= BURST_BYTES {
            seam::blocking(seam::return_memory).await;
            given = bytes;
        }
        last = bytes;
    }
}

/// A reader's claim on a range. When the reader is done or dropped, the claim ends and those that wait for it are
/// notified.
struct Claim<'a> {
    fetcher: &'a Fetcher,
    key: (ChunkId, u64),
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if let Some(under_way) = locked(&self.fetcher.under_way).remove(&self.key) {
            under_way.done.notify_waiters();
        }
    }
}

/// Which of two replicas' failures decides what the reader does. A hole is certain, and ends the read. After a silent
/// server or a disk error the reader tries again, because these may pass, even if another replica is damaged for good.
/// The chunk is gone only if every replica is.
fn worse(a: Bad, b: Bad) -> Bad {
    match (a, b) {
        (Bad::Hole, _) | (_, Bad::Hole) => Bad::Hole,
        (Bad::Silent, _) | (_, Bad::Silent) => Bad::Silent,
        (Bad::Unreadable, _) | (_, Bad::Unreadable) => Bad::Unreadable,
        (Bad::Corrupt, _) | (_, Bad::Corrupt) => Bad::Corrupt,
        _ => Bad::Gone,
    }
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

fn rebuild(layout: Layout, sources: &[(usize, Bytes)], target: usize, len: usize) -> Option<Bytes> {
    let (shards, data): (Vec<usize>, Vec<&[u8]>) =
        sources.iter().map(|(shard, data)| (*shard, &data[..])).unzip();
    let combination = Codec::new(layout).combination(&shards, target).ok()?;
    let mut out = vec![0; len];
    combination.apply(&data, &mut out);
    Some(out.into())
}

/// The part of `data` that lies in `[from, to)`, if any. `data` begins at offset `at`.
fn slice(at: u64, data: &Bytes, from: u64, to: u64) -> Option<Bytes> {
    let (a, b) = (at.max(from), (at + data.len() as u64).min(to));
    (a < b).then(|| data.slice((a - at) as usize..(b - at) as usize))
}

impl From<ReadError> for Errno {
    fn from(_: ReadError) -> Errno {
        Errno::EIO
    }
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
    fn a_lost_shard_is_computed_from_any_k() {
        let layout = Layout::new(3, 2).unwrap();
        let cells: Vec<Vec<u8>> = (0..3u8).map(|i| vec![i * 31 + 1; 5000]).collect();
        let slices: Vec<&[u8]> = cells.iter().map(Vec::as_slice).collect();
        let parity = Codec::new(layout).encode(&slices);
        let all: Vec<Bytes> = cells.into_iter().chain(parity).map(Bytes::from).collect();
        let sources = [(4, all[4].clone()), (0, all[0].clone()), (3, all[3].clone())];
        assert_eq!(rebuild(layout, &sources, 1, 5000).unwrap(), all[1]);
        assert_eq!(rebuild(layout, &sources, 2, 5000).unwrap(), all[2]);
        assert!(rebuild(layout, &sources[..2], 1, 5000).is_none());
    }

    #[test]
    fn the_failure_that_may_pass_decides() {
        assert_eq!(worse(Bad::Gone, Bad::Gone), Bad::Gone);
        assert_eq!(worse(Bad::Corrupt, Bad::Gone), Bad::Corrupt);
        assert_eq!(worse(Bad::Corrupt, Bad::Unreadable), Bad::Unreadable);
        assert_eq!(worse(Bad::Unreadable, Bad::Silent), Bad::Silent);
        assert_eq!(worse(Bad::Silent, Bad::Hole), Bad::Hole);
    }
}
