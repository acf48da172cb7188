//! Reads chunk bytes from the cache, or from any replica whose bytes are intact.
//!
//! However many programs read, the ranges that are being fetched take about half as much memory
//! as the cache; the sources of lost shards are not counted. Further readers wait.

mod scattered;

use super::block_cache::BlockCache;
use super::disk_cache::{self, DiskCache, SEGMENT_BYTES};
use super::readahead::Readers;
use crate::cause::Cause;
use crate::masters::Masters;
use crate::masters::query::Queries;
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_chunks::open_chunk::learn_servers;
use mooseng_chunks::replicas::{self, Bad, Info, Replicas, SHORT_BYTES, slice};
use mooseng_core::errno::Errno;
use mooseng_core::ids::ChunkId;
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{fault, mark, pb};
use mooseng_wire::calls;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// Most bytes of a chunk that are fetched together.
const READ_BYTES: u64 = SEGMENT_BYTES;
/// Most bytes that are read ahead behind a small file.
const NEIGHBOURS_BYTES: u64 = 256 << 10;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// Short reads have this part of the room in addition.
const SHORT_ROOM_DIVISOR: usize = 64;
/// After a burst of at least this many read bytes the allocator is asked to return the memory that
/// it keeps.
const BURST_BYTES: u64 = 64 << 20;
/// A burst is over when no byte has arrived for this long.
const QUIET: Duration = Duration::from_secs(2);

/// Why a chunk cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The chunk or the range is gone, so the extents are out of date (invariants A5 and A6).
    Stale,
    /// Too many shards are lost or damaged, or did not answer before the deadline.
    Failed,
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
    /// The same for short reads, which must not wait for the room that streams have taken.
    short_room: Semaphore,
    /// Divides the memory for read-ahead among the readers.
    pub readers: Readers,
    chunks: Mutex<BTreeMap<ChunkId, Arc<Info>>>,
    /// By chunk and first offset.
    under_way: Mutex<BTreeMap<(ChunkId, u64), UnderWay>>,
    /// Where the last small file was that the cache lacked, and the last chunk in which reading
    /// ahead has failed.
    missed: Mutex<((ChunkId, u64), ChunkId)>,
    /// When [`Fetcher::check`] has last found bytes unreadable.
    check_failed: Mutex<Option<Mono>>,
    pub disk: OnceLock<Arc<DiskCache>>,
    pub replicas: Replicas,
}

/// Blocks that may be requested at a time: half as many as the cache holds, and at least one read.
fn room_blocks(limits: &Limits) -> usize {
    (limits.data_cache_bytes / 2).max(READ_BYTES as usize) / BLOCK_BYTES
}

impl Fetcher {
    /// An empty cache.
    pub fn new(masters: Arc<Masters>, queries: Arc<Queries>) -> Arc<Fetcher> {
        let limits = masters.limits.clone();
        let fetcher = Arc::new(Fetcher {
            room: Semaphore::new(room_blocks(&limits)),
            short_room: Semaphore::new(room_blocks(&limits) / SHORT_ROOM_DIVISOR),
            readers: Readers::new(limits.data_cache_bytes as u64 / 2),
            blocks: Mutex::new(BlockCache::new(limits.data_cache_bytes)),
            replicas: Replicas::new(masters.pool.clone(), limits.clone(), Some(masters.clone())),
            masters,
            queries,
            limits,
            chunks: Mutex::default(),
            under_way: Mutex::default(),
            missed: Mutex::default(),
            check_failed: Mutex::default(),
            disk: OnceLock::new(),
        });
        let weak = Arc::downgrade(&fetcher);
        seam::spawn(seam::keep_running("read buffers", move || give_back(weak.clone())));
        fetcher
    }

    /// Records an answer of the masters: the layouts of chunks, and where their replicas are.
    pub fn learn(&self, infos: &[pb::ChunkInfo]) {
        infos.iter().for_each(|info| learn_servers(&self.masters.pool, info));
        let mut chunks = self.chunks.lock();
        for (chunk, info) in infos.iter().filter_map(Info::read) {
            // A full table is emptied before the new chunk goes in, so that the new one stays.
            let full = chunks.len() >= self.limits.chunks_known_max;
            if full && !chunks.contains_key(&chunk) {
                mark!("sites of chunks forgotten");
                chunks.clear();
            }
            self.replicas.learn(&info);
            chunks.insert(chunk, info);
        }
    }

    /// The time on the clock of the deadlines of reads.
    fn now(&self) -> Mono {
        self.masters.pool.clock().now()
    }

    /// Drops all cached bytes.
    pub fn drop_cache(&self) {
        *self.blocks.lock() = BlockCache::new(self.limits.data_cache_bytes);
    }

    /// Bytes in the cache and in reads under way.
    #[cfg(test)]
    pub fn held(&self) -> usize {
        let asked = room_blocks(&self.limits) - self.room.available_permits();
        self.blocks.lock().bytes + asked * BLOCK_BYTES
    }

    /// Bytes from the cache, if it has all of them.
    pub fn cached(&self, chunk: ChunkId, off: u64, len: u64) -> Option<Vec<Bytes>> {
        self.blocks.lock().get(chunk, off, len)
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

    /// Reads `[off, off + len)` from the chunkservers, and uses no cache. Each part may take this long.
    pub async fn check(
        &self,
        chunk: ChunkId,
        off: u64,
        len: u64,
        patience: Duration,
    ) -> Result<(), ReadError> {
        let end = (off + len).next_multiple_of(BLOCK);
        let mut low = off / BLOCK * BLOCK;
        while low < end {
            let high = (low / READ_BYTES * READ_BYTES + READ_BYTES).min(end);
            let _room = self.room(high - low, self.now() + self.limits.operation_deadline).await?;
            // A restore checks thousands of files, and must not wait for the same server each time.
            let has_waited =
                self.check_failed.lock().is_some_and(|at| self.now().since(at) < patience);
            let until =
                self.now() + if has_waited { self.limits.connect_deadline / 10 } else { patience };
            if let Err(error) = self.fetch(chunk, low, high, until).await {
                *self.check_failed.lock() = (error == ReadError::Failed).then_some(self.now());
                return Err(error);
            }
            low = high;
        }
        Ok(())
    }

    /// Reads a range of at most [`READ_BYTES`]. If another reader is fetching part of it, this one
    /// waits first.
    async fn part(&self, chunk: ChunkId, from: u64, to: u64) -> Result<Vec<Bytes>, ReadError> {
        let until = self.now() + self.limits.operation_deadline;
        let (mut found, gap, (low, high), tail) = loop {
            let (head, gap, tail) = self.blocks.lock().around_gap(chunk, from, to);
            if gap.is_empty() {
                return Ok(head);
            }
            let low = gap.start / BLOCK * BLOCK;
            let high = gap.end.next_multiple_of(BLOCK);
            let Some(other) = self.claim(chunk, low, high) else {
                break (head, gap, (low, high), tail);
            };
            mark!("read waited for another's");
            // Looks again after a while, even if no notification has come.
            let wait = self.limits.chunk_read_deadline.min(self.now().until(until));
            let _ = tokio::time::timeout(wait, other).await;
            if self.now() >= until {
                return Err(ReadError::Failed);
            }
        };
        let claim = Claim { fetcher: self, key: (chunk, low) };
        let _room = self.room(high - low, until).await?;
        let pieces = match self.disk.get() {
            Some(disk) => Box::pin(self.through(disk, chunk, (low, high), until)).await?,
            None => self.fetch(chunk, low, high, until).await?,
        };
        {
            let mut blocks = self.blocks.lock();
            if !fault!("client: bytes not kept") {
                pieces.iter().for_each(|(at, data)| blocks.insert(chunk, *at, data));
            }
        }
        drop(claim);
        found.extend(pieces.iter().filter_map(|(at, data)| slice(*at, data, gap.start, gap.end)));
        found.extend(tail);
        Ok(found)
    }

    /// [`Fetcher::fetch`] for what the cache on the disk lacks.
    async fn through(
        &self,
        disk: &Arc<DiskCache>,
        chunk: ChunkId,
        (low, high): (u64, u64),
        until: Mono,
    ) -> Result<Vec<(u64, Bytes)>, ReadError> {
        let opened_ns = self.info(chunk, false, until).await?.opened_ns;
        let key = disk_cache::key(disk.cluster, (chunk, opened_ns), low);
        if let Some(data) = disk.get(key, low, high).await {
            return Ok(vec![(low, data)]);
        }
        let pieces = self.fetch(chunk, low, high, until).await?;
        disk.put(key, low, pieces.iter().map(|(_, data)| data.clone()).collect()).await;
        Ok(pieces)
    }

    /// Must be called when the cache lacks a small file that ends here. If it lacked one shortly
    /// before it, the client reads the bytes behind it too: files that were written together are
    /// mostly read together.
    pub fn read_neighbours(self: &Arc<Self>, chunk: ChunkId, end: u64) {
        let window = NEIGHBOURS_BYTES.min(self.limits.readahead_bytes as u64);
        let (last, failed) = {
            let missed = &mut *self.missed.lock();
            (std::mem::replace(&mut missed.0, (chunk, end)), missed.1)
        };
        let follows = last.0 == chunk && last.1 < end && end - last.1 <= window * 2;
        let committed = self.chunks.lock().get(&chunk).map_or(0, |info| info.committed_len);
        let from = end.next_multiple_of(BLOCK);
        let to = committed.min(from + window.min(self.replicas.piece()));
        if follows && failed != chunk && from < to {
            mark!("neighbours read ahead");
            let me = self.clone();
            seam::spawn(async move {
                // The range may have a hole. A reader that needs some of its bytes gets its own
                // result.
                if me.get(chunk, from, to - from).await.is_err() {
                    me.missed.lock().1 = chunk;
                }
            });
        }
    }

    /// Waits until `bytes` more may be requested, but not beyond `until`.
    async fn room(&self, bytes: u64, until: Mono) -> Result<SemaphorePermit<'_>, ReadError> {
        let blocks = (bytes / BLOCK) as u32;
        let short =
            || (bytes <= SHORT_BYTES).then(|| self.short_room.try_acquire_many(blocks).ok())?;
        if let Some(room) = self.room.try_acquire_many(blocks).ok().or_else(short) {
            return Ok(room);
        }
        mark!("read waited for room");
        let clock = self.masters.pool.clock();
        let room = clock.timeout(self.now().until(until), self.room.acquire_many(blocks));
        room.await.and_then(Result::ok).ok_or(ReadError::Failed)
    }

    /// Claims a range for this reader. If another reader has claimed part of it, returns what to
    /// wait for instead.
    fn claim(
        &self,
        chunk: ChunkId,
        low: u64,
        high: u64,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let mut under_way = self.under_way.lock();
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

    /// Reads and verifies the whole blocks `[low, high)`. After a failure that may pass it tries
    /// again, until `until`.
    async fn fetch(
        &self,
        chunk: ChunkId,
        low: u64,
        high: u64,
        until: Mono,
    ) -> Result<Vec<(u64, Bytes)>, ReadError> {
        let mut backoff = self.limits.backoff().with_jitter();
        // Whether the masters have been asked again where the replicas are.
        let mut fresh = false;
        let mut unreadable_since = None;
        loop {
            let info = self.info(chunk, fresh, until).await?;
            let bad = match self.replicas.blocks(&info, low, high).await {
                Ok(pieces) => return Ok(pieces),
                Err(bad) => bad,
            };
            if bad == Bad::Hole {
                mark!("hole read");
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
            // Replicas may have been repaired or moved since the client learned where they are. So
            // an error is final only after the masters were asked again.
            if fresh && lost {
                mark!("damage beyond redundancy");
                return Err(ReadError::Failed);
            }
            if fresh && bad <= Bad::Gone {
                return Err(ReadError::Stale);
            }
            if self.now() >= until {
                return Err(ReadError::Failed);
            }
            if fresh {
                backoff.wait().await;
            }
            fresh = true;
        }
    }

    /// Where the chunk's replicas are, by a new answer of the masters.
    pub async fn fresh_info(&self, chunk: ChunkId) -> Result<Arc<Info>, ReadError> {
        self.info(chunk, true, self.now() + self.limits.operation_deadline).await
    }

    /// Where the chunk's replicas are. With `fresh` the masters are asked even if the client
    /// remembers it.
    async fn info(&self, chunk: ChunkId, fresh: bool, until: Mono) -> Result<Arc<Info>, ReadError> {
        let known = self.chunks.lock().get(&chunk).cloned();
        if let Some(info) = known
            && !fresh
            && !fault!("client: sites of a chunk forgotten")
        {
            return Ok(info);
        }
        let query = Query::Chunks(pb::ChunksQuery { chunks: vec![chunk.get()] });
        let left = self.now().until(until);
        let answer = tokio::time::timeout(left, self.queries.ask(query)).await;
        match answer {
            Ok(Ok(answer)) => {
                let Some(Found::Chunks(found)) = &answer.result.result else {
                    return Err(ReadError::Stale);
                };
                self.chunks.lock().remove(&chunk);
                self.learn(&found.chunks);
                let mut read = found.chunks.iter().filter_map(Info::read);
                let this = read.find(|(found, _)| *found == chunk);
                this.map(|(_, info)| info).ok_or(ReadError::Stale)
            }
            Ok(Err(_)) | Err(_) => Err(ReadError::Failed),
        }
    }
}

/// Returns memory to the system after a burst of reads. Freed bytes of the burst lie between others
/// that stay in use, so the allocator keeps their memory until it is asked to return it.
async fn give_back(fetcher: Weak<Fetcher>) {
    let mut last = 0;
    let mut given = 0;
    loop {
        tokio::time::sleep(QUIET).await;
        let Some(bytes) =
            fetcher.upgrade().map(|f| f.replicas.counts.bytes.load(Ordering::Relaxed))
        else {
            return;
        };
        if bytes == last && bytes - given >= BURST_BYTES {
            seam::blocking(seam::return_memory).await;
            given = bytes;
        }
        last = bytes;
    }
}

/// A reader's claim on a range. When the reader is done or dropped, the claim ends and those that
/// wait for it are notified.
struct Claim<'a> {
    fetcher: &'a Fetcher,
    key: (ChunkId, u64),
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if let Some(under_way) = self.fetcher.under_way.lock().remove(&self.key) {
            under_way.done.notify_waiters();
        }
    }
}

impl From<ReadError> for Errno {
    fn from(_: ReadError) -> Errno {
        Cause::Unreadable.into()
    }
}

impl replicas::Masters for Masters {
    fn region(&self) -> Arc<str> {
        self.nearest.region()
    }

    fn report_damage(self: Arc<Self>, report: pb::ReportChunkRequest) {
        let until = seam::now() + Duration::from_secs(10);
        seam::spawn(async move {
            if let Err(error) = self.call::<calls::ReportChunk>(&report, until).await {
                tracing::debug!(%error, "cannot report a damaged replica to the masters");
            }
        });
    }
}
