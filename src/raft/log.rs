//! openraft's log storage over [`mooseng_wal`]. Entries and votes are written on the calling thread
//! and are durable before openraft gets its answer. While mounts send queries or the disk is slow,
//! another thread syncs them. Recent entries stay decoded in memory.
//!
//! openraft counts log entries from 0, `wal` from 1.

use super::machine::operations;
use super::pace::{Pace, SLOW_SYNC};
use super::types::{
    Entry, LogId, Types, Vote, entry_bytes, entry_from_bytes, id_from_wal, id_to_wal,
    vote_from_wal, vote_to_wal,
};
use bytes::Bytes;
use mooseng_core::ids::LogIndex;
use mooseng_core::limits::Limits;
use mooseng_core::seam::{DiskFile, Mono, Mutex, MutexGuard};
use mooseng_core::{guard, mark, pb, seam, shrunk};
use mooseng_wal::{Wal, WalError};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogIdOptionExt, LogState, OptionalSend, RaftLogReader};
use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Another thread syncs the log only if the last query is at most so old.
const QUERIED_WITHIN: Duration = Duration::from_secs(1);
/// Passing a sync to another thread slows one down that is shorter than this. So if no query has
/// arrived during such a sync, the next ones are inline for [`INLINE_FOR`].
const SHORT_SYNC: Duration = Duration::from_millis(2);
const INLINE_FOR: Duration = Duration::from_millis(20);
/// Pause between two attempts to write to a full disk, or to prepare a segment that is needed.
const SHORTAGE_PAUSE: Duration = Duration::from_millis(200);
/// An idle disk that was slow is measured again after this time, or after ten of its syncs.
const MEASURED_AFTER: Duration = Duration::from_secs(1);

/// The log of this node, shared by its clones.
#[derive(Clone)]
pub struct Log {
    state: Arc<Mutex<State>>,
    /// When the last query arrived. Network threads set it, and they must not wait for `state`,
    /// which is locked during an inline sync.
    queried: Arc<Mutex<Option<Mono>>>,
    /// Held by the task that adds records, until they are synced: no record may be added during a sync,
    /// and of two syncs at once only one would get an error of the disk.
    turn: Arc<tokio::sync::Mutex<()>>,
    pub pace: Arc<Pace>,
    /// Notified when a vote is about to be saved.
    pub voting: Arc<Notify>,
    /// Ends the waits for space.
    is_stopping: Arc<AtomicBool>,
    checkpointed: watch::Receiver<Checkpointed>,
}

/// The last entry that the durable checkpoint covers, as an index of [`mooseng_wal`]. `None` means
/// that no further checkpoint will become durable.
pub type Checkpointed = Option<u64>;

struct State {
    wal: Wal,
    /// The newest entries, without gaps, each with its size in memory.
    recent: VecDeque<(Entry, usize)>,
    recent_bytes: usize,
    recent_bytes_max: usize,
    /// Number of entries appended since the start.
    entries: u64,
    inline_until: Mono,
    is_saving_vote: bool,
}

impl Log {
    /// Syncs once, to measure the disk.
    pub fn new(
        mut wal: Wal,
        limits: &Limits,
        checkpointed: watch::Receiver<Checkpointed>,
    ) -> Result<Log, WalError> {
        wal.touch();
        let (synced, took) = seam::cost::timed(|| wal.sync());
        synced?;

        let state = State {
            wal,
            recent: VecDeque::new(),
            recent_bytes: 0,
            recent_bytes_max: limits.log_cache_bytes,
            entries: 0,
            inline_until: Mono::default(),
            is_saving_vote: false,
        };
        Ok(Log {
            state: Arc::new(Mutex::new(state)),
            queried: Arc::default(),
            turn: Arc::default(),
            pace: Arc::new(Pace::new(took)),
            voting: Arc::default(),
            is_stopping: Arc::default(),
            checkpointed,
        })
    }

    /// Notes that a query has arrived, so that the next ones need not wait for syncs.
    pub fn queried(&self) {
        *self.queried.lock() = Some(seam::now());
    }

    /// [`Wal::announce_install`].
    pub async fn announce_install(&self, upto: &LogId) -> Result<(), WalError> {
        let upto = id_to_wal(upto);
        self.record_in_task(move |wal| wal.set_installing(upto)).await
    }

    /// Measures an idle disk that was slow, so that this master learns when it has recovered.
    pub async fn measure_if_due(&self) {
        let latest = self.pace.latest();
        if latest > SLOW_SYNC && self.pace.idle_for() > MEASURED_AFTER.max(latest * 10) {
            let touch = |wal: &mut Wal| {
                wal.touch();
                Ok(())
            };
            // An error fences the log, and the next write reports it.
            let _ = self.record_in_task(touch).await;
        }
    }

    /// [`Log::record`] for a caller that may be dropped: the turn must outlast the sync.
    async fn record_in_task(
        &self,
        add: impl FnOnce(&mut Wal) -> Result<(), WalError> + Send + 'static,
    ) -> Result<(), WalError> {
        let log = self.clone();
        let task = seam::spawn(async move { log.record(|state| add(&mut state.wal)).await });
        task.await.unwrap_or_else(|error| Err(WalError::Fenced(error.to_string())))
    }

    /// Adds a short record, and has another thread sync it.
    async fn record(
        &self,
        add: impl FnOnce(&mut State) -> Result<(), WalError>,
    ) -> Result<(), WalError> {
        let _turn = self.turn.lock().await;
        self.make_room(0).await?;
        let added = add(&mut self.state());
        seam::settle().await;
        added?;
        self.sync_aside().await
    }

    /// Makes the appended entries durable. The caller has the turn.
    async fn sync(&self) -> Result<(), WalError> {
        let began = seam::now();
        let queried = *self.queried.lock();
        let is_slow = guard!(SLOW_SYNC_BLOCKS_MASTER, self.pace.may_stall());
        if !is_slow && self.state().syncs_inline(began, queried) {
            let (synced, took) = seam::cost::timed(|| self.state().wal.sync());
            if !matches!(synced, Err(WalError::NoSpace { .. })) {
                self.pace.end(Some(took));
                return synced;
            }
        }

        self.sync_aside().await?;
        let now = seam::now();
        if *self.queried.lock() < Some(began) && now.since(began) < SHORT_SYNC {
            self.state().inline_until = now + INLINE_FOR;
        }
        Ok(())
    }

    /// Syncs on another thread. The caller has the turn.
    async fn sync_aside(&self) -> Result<(), WalError> {
        loop {
            let Some(file) = self.begin_sync().await? else { return Ok(()) };
            mark!("raft: log synced by another thread");
            let vote_file = self.state().wal.begin_vote_sync()?;
            let files = Vec::from_iter([file].into_iter().chain(vote_file));
            let sync = move || seam::concurrently(files.len(), files, |file| file.sync_data());

            self.pace.begin();
            let (outcomes, took) = seam::blocking(move || seam::cost::timed(sync)).await;
            self.pace.end(Some(took));

            let wal = &mut self.state().wal;
            let mut outcomes = outcomes.into_iter();
            outcomes.next().map(|synced| wal.end_sync(synced)).transpose()?;
            outcomes.next().map(|synced| wal.end_vote_sync(synced)).transpose()?;
        }
    }

    /// [`Wal::begin_sync`], repeated for as long as the disk refuses the write for lack of space.
    async fn begin_sync(&self) -> Result<Option<Arc<dyn DiskFile>>, WalError> {
        let mut begun = self.state().wal.begin_sync();
        let Err(error @ WalError::NoSpace { .. }) = &begun else { return begun };
        mark!("raft: the log waits for space");
        tracing::warn!("the log is waiting for disk space: {error}");

        self.pace.begin();
        while matches!(begun, Err(WalError::NoSpace { .. }))
            && !self.is_stopping.load(Ordering::Relaxed)
        {
            tokio::time::sleep(SHORTAGE_PAUSE).await;
            begun = self.state().wal.begin_sync();
        }
        self.pace.end(None);
        begun
    }

    /// Makes sure that the next record needs no slow step on this thread, and finds a segment. While
    /// the disk is full or no file can be opened, this waits: the log would otherwise be fenced. The
    /// caller has the turn.
    async fn make_room(&self, payload_bytes: usize) -> Result<(), WalError> {
        if self.state().wal.fits(payload_bytes) {
            return Ok(());
        }
        self.sync_aside().await?;

        self.pace.begin();
        let lacks_room = || !self.with_wal(|wal| wal.has_room(payload_bytes));
        while guard!(SHORTAGE_FENCES_LOG, lacks_room()) && self.prepare_segment(payload_bytes).await
        {
            if lacks_room() && self.with_wal(|wal| wal.shortage().is_some()) {
                mark!("raft: the log waits for a segment");
                tokio::time::sleep(SHORTAGE_PAUSE).await;
            }
        }
        self.pace.end(None);
        Ok(())
    }

    /// Tries to prepare a segment for this entry, or waits a moment for the attempt of another task.
    /// False if waiting is useless: the master stops, or the disk has an error that the log will
    /// report. The caller has the turn.
    async fn prepare_segment(&self, payload_bytes: usize) -> bool {
        if self.is_stopping.load(Ordering::Relaxed) {
            return false;
        }

        self.with_wal(|wal| wal.expect_entry(payload_bytes));
        let (job, is_preparing) = self.with_wal(|wal| (wal.spare_wanted(), wal.is_preparing()));
        match job {
            Some(job) => {
                let spare = seam::blocking(move || job.run()).await;
                self.with_wal(|wal| wal.add_spare(spare));
            }
            None if is_preparing => tokio::time::sleep(SHORT_SYNC).await,
            None => return false,
        }
        true
    }

    /// How many of the entries with payloads of these lengths may go to openraft now, from the first
    /// on. It is 0 only if the disk is full, or no file can be opened.
    ///
    /// openraft's core does nothing else while the log waits for a segment: it neither votes nor purges.
    /// So an entry's segment is prepared here, before the core gets the entry.
    pub async fn admit(&self, payload_bytes: &[usize]) -> usize {
        loop {
            let (count, is_short) = self.with_wal(|wal| {
                (wal.accepts(payload_bytes.iter().copied()), wal.shortage().is_some())
            });
            if !guard!(ENTRIES_ADMITTED_WITHOUT_ROOM, true) && !is_short {
                return payload_bytes.len();
            }
            if count > 0 || is_short || payload_bytes.is_empty() {
                return count;
            }

            // The turn must outlast a caller that is dropped.
            let task = seam::spawn(self.clone().prepare_for(payload_bytes[0]));
            if !task.await.unwrap_or(false) {
                return payload_bytes.len();
            }
        }
    }

    /// Repeats [`Log::prepare_segment`] until the log accepts the entry or has a shortage.
    async fn prepare_for(self, payload_bytes: usize) -> bool {
        let _turn = self.turn.lock().await;
        let is_undecided =
            |wal: &mut Wal| wal.accepts([payload_bytes]) == 0 && wal.shortage().is_none();

        self.pace.begin();
        let mut is_useful = true;
        while is_useful && self.with_wal(is_undecided) {
            mark!("raft: an entry waits for its segment");
            is_useful = self.prepare_segment(payload_bytes).await;
        }
        self.pace.end(None);
        is_useful
    }

    /// Ends all waits for space, now and later.
    pub fn stop_waiting(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// [`Wal::close`], after the sync that may be under way.
    pub async fn close(&self) -> Result<(), WalError> {
        let _turn = self.turn.lock().await;
        self.state().wal.close()
    }

    /// The latest vote, which may not be durable yet.
    pub fn vote(&self) -> Option<Vote> {
        self.state().wal.vote().map(vote_from_wal)
    }

    /// That vote, while it is not durable.
    pub fn vote_being_saved(&self) -> Option<Vote> {
        let state = self.state();
        state.wal.vote().filter(|_| state.is_saving_vote).map(vote_from_wal)
    }

    /// Drops the entries in memory, which no checksum protects. They are read from the disk again.
    pub fn forget_recent(&self) {
        let mut state = self.state();
        state.recent.clear();
        state.recent_bytes = 0;
    }

    /// The first entries of a range of openraft's indexes, as many as one call would carry.
    pub fn read_some(&self, range: Range<u64>) -> Result<Vec<Entry>, String> {
        self.state().read(range.start, range.end, shrunk!(REPLICATE_BYTES_MAX, 1024))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn with_wal<R>(&self, work: impl FnOnce(&mut Wal) -> R) -> R {
        work(&mut self.state().wal)
    }

    /// Whether the log holds an entry with this id. Also true for indexes below the last purged
    /// entry, because the log no longer knows the ids of entries there.
    pub fn holds(&self, id: &LogId) -> bool {
        let id = id_to_wal(id);
        let state = self.state();
        match state.wal.purged() {
            Some(purged) if id.index < purged.index => true,
            Some(purged) if id.index == purged.index => id == purged,
            _ => state.wal.id_at(id.index) == Some(id),
        }
    }

    /// Number of entries appended since the start.
    pub fn entries(&self) -> u64 {
        self.state().entries
    }
}

/// Estimates the bytes that a decoded entry takes in memory: twice its encoded length, plus a
/// struct and two or three allocations for each proposal and operation. Small operations take many
/// times their encoded length.
fn memory(entry: &Entry, encoded: usize) -> usize {
    const ALLOCATION: usize = 32;
    let EntryPayload::Normal(command) = &entry.payload else {
        return size_of::<(Entry, usize)>() + encoded * 4;
    };
    let proposals = command.command.proposals.len();
    let ops = operations(&command.command) as usize;
    size_of::<(Entry, usize)>()
        + size_of::<pb::Command>()
        + proposals * (size_of::<pb::Proposal>() + 2 * ALLOCATION)
        + ops * (size_of::<pb::Op>() + 3 * ALLOCATION)
        + encoded * 2
}

impl State {
    fn syncs_inline(&self, now: Mono, queried: Option<Mono>) -> bool {
        now < self.inline_until || queried.is_none_or(|at| now.since(at) > QUERIED_WITHIN)
    }

    fn append(&mut self, entry: Entry, payload: Bytes) -> Result<(), WalError> {
        let bytes = memory(&entry, payload.len());
        self.wal.append(&[mooseng_wal::Entry { id: id_to_wal(&entry.log_id), payload }])?;
        self.entries += 1;
        self.recent_bytes += bytes;
        self.recent.push_back((entry, bytes));
        while self.recent_bytes > self.recent_bytes_max && self.recent.len() > 1 {
            self.drop_oldest();
        }
        Ok(())
    }

    fn drop_oldest(&mut self) {
        if let Some((_, bytes)) = self.recent.pop_front() {
            self.recent_bytes -= bytes;
        }
    }

    /// Removes the entries from this index of openraft on.
    fn truncate(&mut self, from: u64) -> Result<(), WalError> {
        self.wal.truncate(LogIndex(from + 1))?;
        while self.recent.back().is_some_and(|(entry, _)| entry.log_id.index >= from) {
            if let Some((_, bytes)) = self.recent.pop_back() {
                self.recent_bytes -= bytes;
            }
        }
        Ok(())
    }

    fn purge(&mut self, upto: &LogId) -> Result<(), WalError> {
        self.wal.purge(id_to_wal(upto))?;
        while self.recent.front().is_some_and(|(entry, _)| entry.log_id.index <= upto.index) {
            self.drop_oldest();
        }
        Ok(())
    }

    /// Entries in `[from, to)` by openraft's indexes, from memory where possible. Stops after about
    /// `bytes_max` bytes, but returns at least one entry if there is any.
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Entry>, String> {
        let recent_from = self.recent.front().map_or(u64::MAX, |(entry, _)| entry.log_id.index);
        let mut out = Vec::new();
        let mut bytes = 0;
        if from < recent_from {
            mark!("raft: log entries read from disk");
            let from = LogIndex(from + 1);
            let to = LogIndex(to.min(recent_from).saturating_add(1));
            for entry in self.wal.read(from, to, bytes_max).map_err(|e| e.to_string())? {
                bytes += entry.payload.len();
                let log_id = id_from_wal(entry.id);
                out.push(entry_from_bytes(log_id, entry.payload)?);
            }
        }
        let mut next = out.last().map_or(from, |entry| entry.log_id.index + 1);
        // The entries from disk end before the recent ones if `bytes_max` is reached or the log has
        // no more.
        if next < recent_from.min(to) {
            return Ok(out);
        }
        while next < to && (out.is_empty() || bytes < bytes_max) {
            let at = usize::try_from(next - recent_from).unwrap_or(usize::MAX);
            let Some((entry, len)) = self.recent.get(at) else { break };
            bytes += len;
            out.push(entry.clone());
            next += 1;
        }
        Ok(out)
    }
}

/// `range` as a half-open range.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

/// The leader adds no further entry to an AppendEntries call once its entries reach this many
/// bytes.
const REPLICATE_BYTES_MAX: usize = 1 << 20;

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (from, to) = bounds(&range);
        let entries = self.state().read(from, to, usize::MAX);
        seam::settle().await;
        entries.map_err(io::Error::other)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.vote())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.read_some(start..end);
        seam::settle().await;
        entries.map_err(io::Error::other)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.state();
        Ok(LogState {
            last_purged_log_id: state.wal.purged().map(id_from_wal),
            last_log_id: state.wal.last().map(id_from_wal),
        })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.voting.notify_one();
        let set = |state: &mut State| {
            state.is_saving_vote = true;
            state.wal.set_vote(vote_to_wal(vote))
        };
        let saved = self.record(set).await;
        self.state().is_saving_vote = false;
        saved.map_err(io::Error::other)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        let _turn = self.turn.lock().await;
        self.make_room(0).await.map_err(io::Error::other)?;
        self.state().wal.save_committed(id_to_wal(&committed)).map_err(io::Error::other)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let state = self.state();
        let committed = state.wal.committed();
        let last = state.wal.last();
        // After the installation of a snapshot the committed position may lie beyond the log.
        let known = committed.filter(|id| last.is_some_and(|last| id.index <= last.index));
        Ok(known.map(id_from_wal))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let append = async {
            let _turn = self.turn.lock().await;
            for entry in entries {
                let payload = entry_bytes(&entry.payload);
                self.make_room(payload.len()).await?;
                self.state().append(entry, payload)?;
            }
            self.sync().await
        };
        let synced = append.await;
        seam::settle().await;
        synced.map_err(io::Error::other)?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        mark!("raft: conflicting entries truncated");
        let _turn = self.turn.lock().await;
        self.make_room(0).await.map_err(io::Error::other)?;
        self.state().truncate(last_kept.next_index()).map_err(io::Error::other)
    }

    /// Waits until a durable checkpoint covers the entries, and only then removes them.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let needed = upto.index + 1;
        let reached = self
            .checkpointed
            .wait_for(|durable| durable.is_none_or(|durable| durable >= needed))
            .await
            .map(|durable| durable.is_some());
        if !reached.unwrap_or(false) {
            return Err(io::Error::other("no checkpoint covers the entries to purge"));
        }
        self.record(|state| state.purge(&upto)).await.map_err(io::Error::other)
    }
}
