//! Packing: the bytes of many files go one after another into the open chunks of their storage
//! class.
//!
//! Each volume, class and layout has a queue and lanes. A lane has one open chunk and one append
//! under way, so the appends of a chunk stay in order while all lanes work at the same time. When a
//! server of a chunk fails, the client gives the chunk up. Bytes that were not acknowledged go back
//! into the queue, and from there into another chunk. Bytes that were acknowledged and not
//! committed are placed again by their flight, which keeps them until the commit (invariant A3).
//!
//! When the disk of a server is full, the client does not give the chunk up. The chunk takes no
//! more bytes, but those that were acknowledged stay in it and are committed, and only the others
//! go into another chunk. If all bytes were placed again, giving up one chunk would free the space
//! for the next one, and a flight would go on for ever. Instead it fails as soon as the masters
//! answer that no server has room.

pub use super::jobs::Placed;
use super::jobs::{Job, JobState, Segment, Taken};
use super::lanes::{Group, LANES_MAX, Lane};
use crate::cause::Cause;
use crate::masters::{MasterError, Masters};
use crate::session::{Current, Operation, Session};
use mooseng_chunks::encode::{Packer, Rope, stripes};
use mooseng_chunks::open_chunk::{ChunkFailed, NotAppended, OpenChunk, learn_servers, named};
use mooseng_chunks::waits::{AVOIDED_FOR, Patience};
use mooseng_core::erasure::{Codec, Layout};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, NthSession, ServerId};
use mooseng_core::limits::Limits;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{fault, guard, mark, maybe, pb};
use mooseng_wire::{Direction, FIRST_PIECE_BYTES, calls};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

mod fallback;

/// A mount keeps at most so many pieces dirty for each lane but one, which its links carry in about
/// five seconds (invariant N2). It must commit them within a minute when another mount wants their
/// file.
const PIECES_DIRTY_MAX: usize = 32;
/// So many bytes may be dirty on any link: two flights.
const DIRTY_BYTES_MIN: usize = 2 << 20;
/// An append lets at most so many times its length more become dirty, because a link may let a
/// burst through.
const DIRTY_GROWTH: usize = 8;

/// Jobs with the same key share a queue and lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    class: u32,
    volume: u64,
    layout: Layout,
}

/// How one append ended.
enum Appended {
    All,
    /// A server failed, or the masters have sealed the chunk.
    Failed,
    /// A server's disk is full.
    Full,
}

/// Counters of all writes.
#[derive(Debug, Default)]
pub struct Counts {
    /// Append calls answered.
    pub appends: AtomicU64,
    /// Sync calls answered.
    pub syncs: AtomicU64,
    /// Chunks given up.
    pub chunks_lost: AtomicU64,
    /// Bytes placed.
    pub bytes: AtomicU64,
    /// Which servers have delayed writes.
    pub waits: mooseng_chunks::waits::Waits,
}

/// The queues, lanes and open chunks of all classes.
pub struct Writers {
    masters: Arc<Masters>,
    session: Arc<Session>,
    limits: Arc<Limits>,
    groups: Mutex<BTreeMap<Key, Group>>,
    /// Servers on which this client wants no new chunks, each with the time until when.
    avoid: Mutex<BTreeMap<ServerId, Mono>>,
    /// Number of the latest request for a chunk.
    requests: AtomicU64,
    /// When an append last succeeded, as [`Mono`].
    placed_at: AtomicU64,
    /// When a job last failed because no server had room, as [`Mono`].
    refused_at: AtomicU64,
    /// Whether the masters have refused the last chunk because chunkservers were missing.
    pub lacks_servers: AtomicBool,
    /// Until when stripes are stored as copies without a request for a chunk of their layout.
    uncoded_until: Mutex<BTreeMap<Key, Mono>>,
    /// How many dirty bytes the links allow.
    dirty_allowed: AtomicUsize,
    /// Counters.
    pub counts: Counts,
}

impl Writers {
    /// No chunk is open yet.
    pub fn new(masters: Arc<Masters>, session: Arc<Session>) -> Arc<Writers> {
        Arc::new(Writers {
            limits: masters.limits.clone(),
            masters,
            session,
            groups: Mutex::default(),
            avoid: Mutex::default(),
            requests: AtomicU64::new(0),
            placed_at: AtomicU64::new(0),
            refused_at: AtomicU64::new(0),
            lacks_servers: AtomicBool::new(false),
            uncoded_until: Mutex::default(),
            dirty_allowed: AtomicUsize::new(FIRST_PIECE_BYTES * PIECES_DIRTY_MAX),
            counts: Counts::default(),
        })
    }

    /// Most dirty bytes of the mount now. On a slow link they are fewer than the limit.
    pub fn dirty_bytes_max(&self) -> usize {
        let most = self.limits.dirty_bytes_max.min(self.dirty_allowed.load(Ordering::Relaxed));
        // Programs pause at a takeover until all is stored.
        let is_leaving = self.session.leases.is_leaving.load(Ordering::Relaxed);
        if is_leaving { most.min(self.limits.flush_bytes * 8) } else { most }
    }

    /// How many chunks can take further bytes.
    pub fn open_chunks(&self) -> usize {
        self.groups.lock().values().map(Group::open_chunks).sum()
    }

    /// Logical bytes that suit the slowest link to a server of the chunk (invariant N2).
    fn piece(&self, chunk: &OpenChunk) -> usize {
        let pool = &self.masters.pool;
        let pieces = chunk.sites().iter().map(|site| pool.piece(&site.address, Direction::Out));
        pieces.min().unwrap_or(FIRST_PIECE_BYTES) * chunk.layout.data()
    }

    /// An append of `len` bytes has shown how fast the links to the chunk's servers are.
    fn adapt(&self, key: Key, chunk: &OpenChunk, len: u64) {
        let piece = self.piece(chunk);
        let mut groups = self.groups.lock();
        let busy: usize = groups.values().map(Group::busy).sum();
        let group = groups.entry(key).or_default();
        // A short append says nothing about the speed.
        if len * 2 >= group.append_bytes.min(FIRST_PIECE_BYTES as u64) {
            let rooms =
                chunk.sites().iter().map(|it| self.masters.pool.room(&it.address, Direction::Out));
            group.adapt(rooms.min().unwrap_or(0), busy - group.busy());
        }
        let carried = (piece * PIECES_DIRTY_MAX * (busy.max(2) - 1)).max(DIRTY_BYTES_MIN);
        let grown = self.dirty_allowed.load(Ordering::Relaxed) + len as usize * DIRTY_GROWTH;
        self.dirty_allowed.store(carried.min(grown), Ordering::Relaxed);
    }

    /// [`Writers::place`] in exactly this layout. EAGAIN: only copies are possible now.
    async fn place_as(
        self: &Arc<Writers>,
        file: InodeId,
        (class, volume): (u32, u64),
        layout: Layout,
        runs: Vec<(u64, Rope)>,
        sync: bool,
    ) -> Result<Vec<Placed>, Errno> {
        let total: u64 = runs.iter().map(|(_, rope)| rope.len()).sum();
        if total == 0 {
            return Ok(Vec::new());
        }
        let (done, outcome) = oneshot::channel();
        let state = JobState { queued: total, left: total, done: Some(done), ..Default::default() };
        let session = self.session.writing();
        let since = self.masters.pool.clock().now();
        let job = Arc::new(Job { file, session, sync, since, state: Mutex::new(state) });
        let key = Key { class, volume, layout };
        self.queue(
            key,
            runs.into_iter().map(|(off, rope)| Segment { job: job.clone(), off, rope, lane: None }),
        );
        outcome.await.map_err(|_| Cause::Closed)?.map_err(|errno| Cause::NotStored.explains(errno))
    }

    fn queue(self: &Arc<Writers>, key: Key, segments: impl Iterator<Item = Segment>) {
        let idle = {
            let mut groups = self.groups.lock();
            let group = groups.entry(key).or_default();
            group.waiting.extend(segments);
            group.claim_lanes(key.layout, &self.limits)
        };
        for lane in idle {
            seam::spawn_eager(self.clone().work(key, lane));
        }
    }

    /// Runs a lane while it has work.
    async fn work(self: Arc<Writers>, key: Key, lane: usize) {
        let codec = Codec::new(key.layout);
        let mut backoff = self.limits.backoff().with_jitter();
        let mut failures = 0;
        let mut is_claimed = true;
        while std::mem::take(&mut is_claimed) || !self.stop_if_idle(key, lane) {
            let error = match self.chunk(key, lane).await {
                Err(error) => error,
                Ok(chunk) => {
                    let error = match self.append(key, lane, &codec, &chunk).await {
                        Appended::All => {
                            backoff.reset();
                            failures = 0;
                            continue;
                        }
                        Appended::Failed => OpenError::Errno(Errno::EIO),
                        Appended::Full => OpenError::NoRoom(self.limits.server_suspect * 2),
                    };
                    // After the first failure the lane tries another chunk at once. Later it pauses
                    // before each further one, because every chunk costs the masters two commands.
                    failures += 1;
                    if failures == 1 {
                        continue;
                    }
                    mark!("one chunk after another failed under a writer");
                    error
                }
            };
            self.give_up_waiting(key, &error);
            self.groups.lock().entry(key).or_default().hand_over(lane);
            self.queue(key, std::iter::empty());
            backoff.wait().await;
        }
    }

    /// Marks the lane as idle if it has no work, and returns whether that is so. Starts other lanes
    /// that have some now.
    fn stop_if_idle(self: &Arc<Writers>, key: Key, lane: usize) -> bool {
        let claimed = {
            let mut groups = self.groups.lock();
            let group = groups.entry(key).or_default();
            group.waiting.retain(|segment| !segment.job.is_over());
            group.lanes[lane].busy = false;
            group.claim_lanes(key.layout, &self.limits)
        };
        for other in claimed.iter().filter(|other| **other != lane) {
            seam::spawn(self.clone().work(key, *other));
        }
        !claimed.contains(&lane)
    }

    /// Sends one append with as many of the waiting bytes as it holds.
    async fn append(
        self: &Arc<Self>,
        key: Key,
        lane: usize,
        codec: &Codec,
        chunk: &Arc<OpenChunk>,
    ) -> Appended {
        let (taken, shards, len, sync) = self.take(key, lane, codec, chunk);
        if taken.is_empty() {
            return Appended::All;
        }
        let deadline = self.limits.chunk_write_deadline;
        // The append counts as a placement until its parts do. Otherwise another placement of the
        // chunk might end meanwhile, and the chunk be sealed without these bytes.
        chunk.begin_placement();
        let appended = chunk
            .append((&self.masters.pool, &self.counts.waits), deadline, &shards, len, sync)
            .await;
        let outcome = match appended {
            Ok(()) => {
                self.counts.appends.fetch_add(chunk.sites().len() as u64, Ordering::Relaxed);
                self.counts.bytes.fetch_add(len, Ordering::Relaxed);
                self.placed_at.store(seam::now().0, Ordering::Relaxed);
                self.adapt(key, chunk, len);
                taken.into_iter().for_each(|part| self.acknowledged(part, chunk));
                self.leave_slow_port(chunk, len);
                Appended::All
            }
            Err(NotAppended::Full(servers)) => {
                tracing::debug!(chunk = %chunk.id, ?servers, "disks full; using another chunk");
                // After this time the leader knows from the servers' heartbeats that they are full.
                self.avoid(&servers, self.limits.server_heartbeat * 2);
                self.put_back(key, lane, taken);
                Appended::Full
            }
            Err(NotAppended::Failed(failed)) => {
                self.failed(chunk, &failed);
                self.put_back(key, lane, taken);
                Appended::Failed
            }
        };
        self.end_placement(chunk);
        outcome
    }

    /// Takes new chunks without a server whose slow port an append of `len` bytes has shown. The bytes
    /// that the server has stay there, so none is sent again.
    fn leave_slow_port(&self, chunk: &OpenChunk, len: u64) {
        let pool = &self.masters.pool;
        let slow = self.counts.waits.new_slow_port(pool, chunk.sites(), &chunk.patience, len);
        let mistaken = || {
            let site = chunk.sites().last().filter(|_| fault!("client: port seems slow"))?;
            self.avoid([&site.server], AVOIDED_FOR);
            Some(site.server)
        };

        if let Some(server) = slow.or_else(mistaken) {
            mark!("writer left a slow port");
            self.retire_if(|chunk| chunk.sites().iter().any(|site| site.server == server));
        }
    }

    /// Takes as many of the waiting bytes as one append holds. Returns them, the payload of each
    /// shard, the append's length and whether it must also sync the chunk.
    fn take(
        &self,
        key: Key,
        lane: usize,
        codec: &Codec,
        chunk: &OpenChunk,
    ) -> (Vec<Taken>, Vec<mooseng_chunks::encode::ShardPayload>, u64, bool) {
        let stripe = key.layout.stripe_bytes();
        let most = self.limits.append_bytes_max.min(self.piece(chunk)) as u64;
        let most = (most / stripe * stripe).max(stripe);
        let limit = most.min(chunk.room() / stripe * stripe);
        let start = chunk.len();
        let mut groups = self.groups.lock();
        let group = groups.entry(key).or_default();
        group.append_bytes = most;
        let (taken, shards, len);
        if key.layout.is_copies() {
            let mut packer = Packer::new(start, limit);
            taken = group.take(lane, &self.limits, |it| packer.pack(&mut it.rope.clone(), it.off));
            drop(groups);
            len = packer.len();
            shards = vec![packer.finish(chunk.id)];
        } else {
            let mut all = Rope::default();
            taken = group.take(lane, &self.limits, |segment| {
                let at = start + all.len();
                let part = segment.rope.len().min(limit - all.len());
                all.append(segment.rope.clone().split_to(part));
                (part > 0).then_some((at, part))
            });
            drop(groups);
            len = all.len();
            shards = stripes(codec, chunk.id, start / stripe, all);
        }
        let sync = taken.iter().any(|part| part.job.sync && part.job.state.lock().queued == 0);
        (taken, shards, len, sync)
    }

    /// Puts the bytes of a failed append back at the front of the queue.
    fn put_back(self: &Arc<Writers>, key: Key, lane: usize, taken: Vec<Taken>) {
        let mut groups = self.groups.lock();
        let waiting = &mut groups.entry(key).or_default().waiting;
        for part in taken.into_iter().rev() {
            part.job.state.lock().queued += part.rope.len();
            waiting.push_front(Segment {
                job: part.job,
                off: part.off,
                rope: part.rope,
                lane: Some(lane),
            });
        }
    }

    /// A lane got no chunk, or the chunk failed, with this error. Fails the jobs that have waited
    /// long enough.
    ///
    /// If no server has room, a job waits for the time that the masters' answer gives, counted from
    /// the first such answer that concerned the job. It does not fail at once, because a new leader
    /// may give this answer only because it has not heard from all servers yet.
    fn give_up_waiting(&self, key: Key, error: &OpenError) {
        let now = self.masters.pool.clock().now();
        let deadline = self.limits.operation_deadline;
        // All other errors are between this client and the servers. The application gets EIO for
        // them.
        let full = matches!(error, OpenError::NoRoom(_));
        let errno = match error {
            OpenError::NoRoom(_) => Errno::ENOSPC,
            OpenError::TooFewForShards => Errno::EAGAIN,
            _ => Errno::EIO,
        };
        let patience = |job: &Job| match error {
            // Bytes that were written in a session are lost when it ends. Jobs of the next session
            // go on waiting; they may have begun before this answer of the masters came.
            OpenError::Expired(over) if job.session <= *over => Duration::ZERO,
            OpenError::Closed | OpenError::TooFewForShards => Duration::ZERO,
            OpenError::NoRoom(patience) => (*patience).min(deadline),
            _ => deadline,
        };
        let mut given_up: Vec<Placed> = Vec::new();
        {
            let mut groups = self.groups.lock();
            groups.entry(key).or_default().waiting.retain(|segment| {
                let since = segment.job.since;
                let refused = if full { segment.job.no_room_since(now) } else { since };
                let keep =
                    now.since(since) < deadline && now.since(refused) < patience(&segment.job);
                if !keep {
                    given_up.extend(segment.job.fail(errno));
                    if full {
                        self.refused_at.store(seam::now().0, Ordering::Relaxed);
                    }
                }
                keep
            });
        }
        given_up.iter().for_each(|placed| self.release(placed));
    }

    /// Whether a job has failed since the time `since` because no server had room, and no append
    /// has succeeded after that. Then the dirty bytes cannot be written back, and a write that
    /// waits for them must fail with ENOSPC.
    pub fn refused_since(&self, since: Mono) -> bool {
        let refused = self.refused_at.load(Ordering::Relaxed);
        refused >= since.0 && refused > self.placed_at.load(Ordering::Relaxed)
    }

    // ---- chunks ----

    /// The lane's chunk, or a new one if it has none with room.
    async fn chunk(self: &Arc<Self>, key: Key, lane: usize) -> Result<Arc<OpenChunk>, OpenError> {
        let current = self.session.current();
        let known = self.groups.lock().entry(key).or_default().lanes[lane].chunk.clone();
        if let Some(chunk) = known
            && chunk.session == current.nth
            && chunk.room() >= key.layout.stripe_bytes()
        {
            return Ok(chunk);
        }
        let opening = self.groups.lock().entry(key).or_default().opening.clone();
        let _turn = opening.lock().await;
        self.retire_idle();
        let chunk = self.open(key, lane, self.session.current()).await?;
        self.groups.lock().entry(key).or_default().lanes[lane].chunk = Some(chunk.clone());
        Ok(chunk)
    }

    /// Seals the oldest chunks of idle lanes while half of the open chunks that a session may have
    /// are in use. A mount that writes into many volumes would otherwise get no more.
    fn retire_idle(&self) {
        let mut groups = self.groups.lock();
        let mut lanes: Vec<&mut Lane> = groups
            .values_mut()
            .flat_map(|group| &mut group.lanes)
            .filter(|lane| lane.chunk.is_some())
            .collect();
        let surplus = lanes.len().saturating_sub(mooseng_core::posix::OPEN_CHUNKS_MAX / 2);
        lanes.retain(|lane| !lane.busy);
        lanes.sort_by_key(|lane| lane.chunk.as_ref().map(|chunk| chunk.id));
        let retired: Vec<_> =
            lanes.into_iter().take(surplus).filter_map(|lane| lane.chunk.take()).collect();
        drop(groups);
        retired.iter().for_each(|chunk| self.retire(chunk));
    }

    /// Seals the chunks whose time is over, so that the masters can copy them to other regions
    /// (invariant R3).
    pub fn retire_due(&self) {
        let now = seam::now();
        self.retire_if(|chunk| chunk.seal_at.is_some_and(|at| at <= now));
    }

    /// Seals the open chunks that pass the test.
    pub fn retire_if(&self, is_due: impl Fn(&mut Arc<OpenChunk>) -> bool + Copy) {
        let mut groups = self.groups.lock();
        let lanes = groups.values_mut().flat_map(|group| &mut group.lanes);
        let due: Vec<_> = lanes.filter_map(|lane| lane.chunk.take_if(is_due)).collect();
        drop(groups);
        due.iter().for_each(|chunk| self.retire(chunk));
    }

    /// The chunk takes no more bytes, and is sealed when those that it has are committed.
    fn retire(&self, chunk: &OpenChunk) {
        chunk.begin_placement();
        chunk.retire();
        self.end_placement(chunk);
    }

    /// The number of the lane's request for a chunk. A request whose outcome is unknown is repeated
    /// with its number, so that the masters open one chunk for all attempts: a session may have
    /// only a limited number of open chunks.
    fn request_number(&self, key: Key, lane: usize) -> u64 {
        let mut groups = self.groups.lock();
        let lane = &mut groups.entry(key).or_default().lanes[lane];
        *lane.request.get_or_insert_with(|| self.next_request())
    }

    /// A predecessor has used the numbers of requests up to this one.
    pub fn skip_requests(&self, last: u64) {
        self.requests.fetch_max(last, Ordering::Relaxed);
    }

    /// A new number for a request for a chunk.
    pub fn next_request(&self) -> u64 {
        self.requests.fetch_add(1, Ordering::Relaxed) + 1
    }

    async fn open(
        &self,
        key: Key,
        lane: usize,
        current: Current,
    ) -> Result<Arc<OpenChunk>, OpenError> {
        if guard!(REFUSED_MOUNT_AWAITS_SESSION, self.session.is_denied()) {
            // Bytes for the next session would wait for it until their deadline.
            return Err(OpenError::Closed);
        } else if self.session.is_over(current.nth) {
            return Err(OpenError::Expired(current.nth));
        }
        let busy =
            self.groups.lock().values().flat_map(Group::used_servers).map(ServerId::get).collect();
        let request = pb::OpenChunkRequest {
            session: current.id.get(),
            request: self.request_number(key, lane),
            layout: Some(key.layout.into()),
            class: key.class,
            volume: key.volume,
            avoid: self.avoided(),
            busy,
            region: self.masters.nearest.region().to_string(),
        };
        let until = seam::now() + self.limits.operation_deadline;
        let reply = match self.masters.call::<calls::OpenChunk>(&request, until).await {
            Ok(reply) => reply,
            Err(MasterError::Closed | MasterError::Denied(_)) => return Err(OpenError::Closed),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "the masters did not allocate a chunk; written data stays buffered in memory"
                );
                return Err(OpenError::Errno(Errno::EIO));
            }
        };
        if reply.errno == Errno::ESTALE.get() {
            self.session.found_over(current);
            // The next attempt finds out whether the session is resumed.
            let is_over = self.session.is_over(current.nth);
            return Err(if is_over {
                OpenError::Expired(current.nth)
            } else {
                OpenError::Errno(Errno::EIO)
            });
        }
        if [Errno::EROFS.get(), Errno::EACCES.get()].contains(&reply.errno) {
            // The export has changed since the file was opened. Waiting does not help.
            return Err(OpenError::Closed);
        }
        let fits_copies = !key.layout.is_copies() && reply.servers as usize > key.layout.parity();
        if reply.lacks_servers && guard!(CODED_WRITES_NEED_ALL_SERVERS, fits_copies) {
            return Err(OpenError::TooFewForShards);
        }
        self.lacks_servers.store(reply.lacks_servers, Ordering::Relaxed);
        if reply.errno == Errno::ENOSPC.get() {
            return Err(OpenError::NoRoom(self.patience(key.layout, &reply)));
        }
        // The masters have carried the request out. Its chunk may be deleted since (ENOENT), or the
        // request forgotten (EPROTO); the next attempt needs a new number.
        if [0, Errno::ENOENT.get(), Errno::EPROTO.get()].contains(&reply.errno) {
            self.groups.lock().entry(key).or_default().lanes[lane].request = None;
        }
        Errno::check(reply.errno).map_err(OpenError::Errno)?;
        self.groups.lock().entry(key).or_default().servers = reply.servers as usize;
        let info = reply.chunk.as_ref().inspect(|info| learn_servers(&self.masters.pool, info));
        let opened = info.and_then(|info| OpenChunk::new(info, current.nth, &self.limits));
        let mut opened = opened.ok_or(OpenError::Errno(Errno::EIO))?;
        let time = Duration::from_millis(reply.seal_after_ms.into());
        opened.patience = Patience::new(opened.sites(), &request.avoid);
        opened.seal_at = (!time.is_zero()).then(|| seam::now() + time);
        Ok(Arc::new(opened))
    }

    /// How long the client should ask again for a chunk of this layout after the masters refused
    /// one with ENOSPC.
    fn patience(&self, layout: Layout, reply: &pb::OpenChunkReply) -> Duration {
        match u64::from(reply.patience_ms) {
            // Older masters send no time. They answer ENOSPC both for full disks and for missing
            // servers. A k+m chunk needs all of its servers, so the client waits longer for them.
            0 if layout.is_copies() => self.limits.server_suspect * 2,
            0 => self.limits.operation_deadline,
            known => Duration::from_millis(known),
        }
    }

    /// For this time, requests for new chunks ask the masters to use other servers than these, if
    /// there are others.
    fn avoid<'a>(&self, servers: impl IntoIterator<Item = &'a ServerId>, time: Duration) {
        let until = seam::now() + time;
        let mut avoid = self.avoid.lock();
        for server in servers {
            let known = avoid.entry(*server).or_insert(until);
            *known = until.max(*known);
        }
    }

    fn avoided(&self) -> Vec<u64> {
        let now = seam::now();
        let mut avoid = self.avoid.lock();
        avoid.retain(|_, until| now < *until);

        let slow = self.counts.waits.slow_ports();
        let all = BTreeSet::from_iter(avoid.keys().chain(&slow).map(|server| server.get()));
        all.into_iter().collect()
    }

    fn failed(self: &Arc<Writers>, chunk: &Arc<OpenChunk>, failed: &ChunkFailed) {
        maybe!(failed.slow.is_some(), "writer left a slow server");
        self.avoid(&failed.slow, AVOIDED_FOR);
        self.lost(chunk, &failed.bad);
    }

    /// Gives a chunk up, because the servers `bad` have failed or because the masters have sealed
    /// it. Reports that to the masters, which seal the chunk if it is still open, so that repair
    /// can begin. The servers that have failed get no new chunks of this client for a while.
    pub fn lost(self: &Arc<Writers>, chunk: &Arc<OpenChunk>, bad: &[(ServerId, String)]) {
        let first = chunk.fail();
        for (server, why) in bad {
            tracing::warn!(chunk = %chunk.id, %server, %why, "write failed; using another chunk");
        }
        self.avoid(bad.iter().map(|(server, _)| server), self.limits.server_suspect * 3);
        if !first {
            return;
        }
        mark!("chunk given up by its writer");
        self.counts.chunks_lost.fetch_add(1, Ordering::Relaxed);
        let is_bad = |server| bad.iter().any(|(other, _)| *other == server);
        let request = pb::ReportChunkRequest {
            session: self.session.current().id.get(),
            chunk: chunk.id.get(),
            bad: chunk.sites().iter().filter(|site| is_bad(site.server)).map(named).collect(),
            writing: true,
        };
        seam::spawn(self.clone().report(request, chunk.session));
    }

    /// Reports a failed chunk, again and again until the masters answer or the session that opened
    /// it is over. Until then the chunk stays open, and cannot be repaired.
    async fn report(self: Arc<Writers>, request: pb::ReportChunkRequest, session: NthSession) {
        while !self.session.is_over(session) {
            let until = seam::now() + self.limits.operation_deadline;
            match self.masters.call::<calls::ReportChunk>(&request, until).await {
                Err(error @ MasterError::TimedOut(_)) => {
                    let chunk = request.chunk;
                    tracing::debug!(chunk, %error, "failed chunk not reported yet; trying again");
                }
                _ => return,
            }
        }
    }

    /// Makes a chunk durable up to `up_to` on every server. Returns `false` if the chunk is lost.
    /// Its uncommitted bytes must then be placed in another one.
    pub async fn sync(self: &Arc<Writers>, chunk: &Arc<OpenChunk>, up_to: u64) -> bool {
        let deadline = self.limits.chunk_write_deadline;
        match chunk.sync((&self.masters.pool, &self.counts.waits), deadline, up_to).await {
            Ok(()) => {
                self.counts.syncs.fetch_add(chunk.sites().len() as u64, Ordering::Relaxed);
                true
            }
            Err(failed) => {
                self.failed(chunk, &failed);
                false
            }
        }
    }

    /// Ends a placement: its bytes are committed, or will not be.
    pub fn release(&self, placed: &Placed) {
        self.end_placement(&placed.chunk);
    }

    /// Ends a placement of the chunk. Then seals the chunk if it is full and no further commit will
    /// refer to it. Its servers free the space of bytes that were not committed.
    fn end_placement(&self, chunk: &OpenChunk) {
        chunk.end_placement();
        if chunk.begin_seal() {
            mark!("full chunk sealed by its writer");
            let op = pb::op::Op::SealOwn(pb::SealOwnOp { chunk: chunk.id.get() });
            self.session.submit_lazy(Operation::of(chunk.session, op));
        }
    }

    /// All servers of the chunk have acknowledged a part of a job. Ends the job if it was the last
    /// one.
    fn acknowledged(&self, part: Taken, chunk: &Arc<OpenChunk>) {
        let len = part.rope.len();
        let mut state = part.job.state.lock();
        if state.done.is_none() {
            return;
        }
        // On a slow link a job needs many appends. Those that follow each other make one extent.
        let is_before = |placed: &&mut Placed| {
            let end = (placed.off + placed.len, placed.at + placed.len);
            placed.chunk.id == chunk.id && end == (part.off, part.at)
        };
        if let Some(before) = state.placed.iter_mut().rev().take(LANES_MAX * 2).find(is_before) {
            before.len += len;
        } else {
            chunk.begin_placement();
            state.placed.push(Placed { off: part.off, len, chunk: chunk.clone(), at: part.at });
        }
        state.left -= len;
        state.no_room_since = None;
        if state.left > 0 {
            return;
        }
        let placed = std::mem::take(&mut state.placed);
        let done = state.done.take();
        drop(state);
        if let Some(Err(Ok(placed))) = done.map(|done| done.send(Ok(placed))) {
            placed.iter().for_each(|placed| self.release(placed));
        }
    }
}

/// Why a lane has no chunk to write to.
#[derive(Clone, Debug, PartialEq, Eq)]
enum OpenError {
    Errno(Errno),
    /// No server has room for a chunk. The client should ask again for this time before it fails a
    /// job.
    NoRoom(Duration),
    /// Too few servers run for k+m shards, but enough for m+1 copies.
    TooFewForShards,
    /// The session with this [`Current::nth`] is over.
    Expired(NthSession),
    Closed,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::cluster::Cluster;
    use bytes::Bytes;

    /// The job of an append has failed meanwhile, because another lane got no chunk for the rest of
    /// its bytes. So no caller will release what the append has placed.
    #[test]
    fn a_chunk_that_is_filled_for_a_failed_job_is_sealed() {
        const LEN: usize = 64 << 10;
        let limits = Limits { chunk_bytes: LEN, ..Limits::tiny() };
        let cluster = Cluster::with("unsealed", 1, 2, (1, 1), limits);
        let client = cluster.mount();
        cluster.block_on(async {
            let layout = Layout::new(1, 1).unwrap();
            let key = Key { class: 0, volume: 0, layout };
            let len = LEN as u64;
            let state = JobState { queued: len, left: len, done: None, ..Default::default() };
            let session = client.session.writing();
            let since = seam::now();
            let job = Arc::new(Job {
                file: InodeId(2),
                session,
                sync: false,
                since,
                state: Mutex::new(state),
            });
            let rope: Rope = [Bytes::from(vec![7; LEN])].into_iter().collect();
            let writers = &client.writers;
            {
                let mut groups = writers.groups.lock();
                let group = groups.entry(key).or_default();
                group.waiting.push_back(Segment { job, off: 0, rope, lane: None });
            }
            let chunk = writers.chunk(key, 0).await.unwrap();
            let appended = writers.append(key, 0, &Codec::new(layout), &chunk).await;
            assert!(matches!(appended, Appended::All));
            assert_eq!((chunk.len(), chunk.room()), (len, 0));
            assert!(!chunk.begin_seal(), "the seal has begun already");
        });
    }
}
