//! openraft's log storage over [`mooseng_wal`]. Entries and votes are written on the calling thread
//! and are durable before openraft gets its answer. While mounts send queries, another thread syncs
//! the entries. Recent entries stay decoded in memory.
//!
//! openraft counts log entries from 0, `wal` from 1.

use super::machine::operations;
use super::types::{
    Entry, LogId, Types, Vote, entry_bytes, entry_from_bytes, id_from_wal, id_to_wal,
    vote_from_wal, vote_to_wal,
};
use mooseng_core::ids::LogIndex;
use mooseng_core::limits::Limits;
use mooseng_core::seam::{Mono, Mutex, MutexGuard};
use mooseng_core::{mark, pb, seam, shrunk};
use mooseng_wal::{Wal, WalError};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    AnyError, EntryPayload, LogState, OptionalSend, RaftLogReader, StorageError, StorageIOError,
};
use std::collections::VecDeque;
use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Another thread syncs the log only if the last query is at most so old.
const QUERIED_WITHIN: Duration = Duration::from_secs(1);
/// Passing a sync to another thread slows one down that is shorter than this. So if no query has
/// arrived during such a sync, the next ones are inline for [`INLINE_FOR`].
const SHORT_SYNC: Duration = Duration::from_millis(2);
const INLINE_FOR: Duration = Duration::from_millis(20);

/// The log of this node, shared by its clones.
#[derive(Clone)]
pub struct Log {
    state: Arc<Mutex<State>>,
    /// When the last query arrived. Network threads set it, and they must not wait for `state`,
    /// which is locked during an inline sync.
    queried: Arc<Mutex<Option<Mono>>>,
    /// Held while another thread syncs. Of two syncs at once only one would get an error of the
    /// disk.
    sync_turn: Arc<tokio::sync::Mutex<()>>,
    /// A leader whose disk hangs for longer stands still, so that the others elect a new one.
    patience: Duration,
    checkpointed: watch::Receiver<Checkpointed>,
    /// openraft gets the stored vote as that of a candidate, so that it does not go on leading in
    /// that term.
    pub steps_down: bool,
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
}

fn write_error(error: WalError) -> StorageError<u64> {
    StorageIOError::write_logs(AnyError::new(&error)).into()
}

fn read_error(error: impl std::fmt::Display) -> StorageError<u64> {
    StorageIOError::read_logs(AnyError::error(error)).into()
}

impl Log {
    pub fn new(wal: Wal, limits: &Limits, checkpointed: watch::Receiver<Checkpointed>) -> Log {
        let state = State {
            wal,
            recent: VecDeque::new(),
            recent_bytes: 0,
            recent_bytes_max: limits.log_cache_bytes,
            entries: 0,
            inline_until: Mono::default(),
        };
        let state = Arc::new(Mutex::new(state));
        let patience = limits.heartbeat;
        let (queried, sync_turn) = (Arc::default(), Arc::default());
        Log { state, queried, sync_turn, patience, checkpointed, steps_down: false }
    }

    /// Notes that a query has arrived, so that the next ones need not wait for syncs.
    pub fn queried(&self) {
        *self.queried.lock() = Some(seam::now());
    }

    /// [`Wal::announce_install`].
    pub async fn announce_install(&self, upto: &LogId) -> Result<(), WalError> {
        let _turn = self.sync_turn.lock().await;
        self.state().wal.announce_install(id_to_wal(upto))
    }

    /// Makes the appended entries durable.
    async fn sync(&self) -> Result<(), WalError> {
        let began = seam::now();
        let queried = *self.queried.lock();
        if self.state().syncs_inline(began, queried) {
            return self.state().wal.sync();
        }
        let _turn = self.sync_turn.lock().await;
        let Some(file) = self.state().wal.begin_sync()? else { return Ok(()) };
        mark!("raft: log synced by another thread");
        let synced = seam::blocking_briefly(self.patience, move || file.sync_data()).await;
        let mut state = self.state();
        let now = seam::now();
        if *self.queried.lock() < Some(began) && now.since(began) < SHORT_SYNC {
            state.inline_until = now + INLINE_FOR;
        }
        state.wal.end_sync(synced)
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

    fn append(&mut self, entries: Vec<Entry>) -> Result<(), WalError> {
        let records: Vec<mooseng_wal::Entry> = entries
            .iter()
            .map(|entry| mooseng_wal::Entry {
                id: id_to_wal(&entry.log_id),
                payload: entry_bytes(&entry.payload),
            })
            .collect();
        self.wal.append(&records)?;
        self.entries += entries.len() as u64;
        for (entry, record) in entries.into_iter().zip(records) {
            let bytes = memory(&entry, record.payload.len());
            self.recent_bytes += bytes;
            self.recent.push_back((entry, bytes));
        }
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

    fn truncate(&mut self, from: &LogId) -> Result<(), WalError> {
        self.wal.truncate(id_to_wal(from).index)?;
        while self.recent.back().is_some_and(|(entry, _)| entry.log_id.index >= from.index) {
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
        self.wal.sync()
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
    ) -> Result<Vec<Entry>, StorageError<u64>> {
        let (from, to) = bounds(&range);
        let entries = self.state().read(from, to, usize::MAX);
        seam::settle().await;
        entries.map_err(read_error)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError<u64>> {
        let entries = self.state().read(start, end, shrunk!(REPLICATE_BYTES_MAX, 1024));
        seam::settle().await;
        entries.map_err(read_error)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError<u64>> {
        let state = self.state();
        Ok(LogState {
            last_purged_log_id: state.wal.purged().map(id_from_wal),
            last_log_id: state.wal.last().map(id_from_wal),
        })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError<u64>> {
        let saved = self.state().wal.save_vote(vote_to_wal(vote));
        seam::settle().await;
        saved.map_err(|error| StorageIOError::write_vote(AnyError::new(&error)).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError<u64>> {
        let vote = self.state().wal.vote().map(vote_from_wal);
        Ok(vote.map(|vote| Vote { committed: vote.committed && !self.steps_down, ..vote }))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError<u64>> {
        let Some(committed) = committed else { return Ok(()) };
        self.state().wal.save_committed(id_to_wal(&committed)).map_err(write_error)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError<u64>> {
        let state = self.state();
        let committed = state.wal.committed();
        let last = state.wal.last();
        // After the installation of a snapshot the committed position may lie beyond the log.
        let known = committed.filter(|id| last.is_some_and(|last| id.index <= last.index));
        Ok(known.map(id_from_wal))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<Types>,
    ) -> Result<(), StorageError<u64>>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().collect();
        let appended = self.state().append(entries);
        let synced = if appended.is_ok() { self.sync().await } else { appended };
        seam::settle().await;
        synced.map_err(write_error)?;
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError<u64>> {
        mark!("raft: conflicting entries truncated");
        self.state().truncate(&log_id).map_err(write_error)
    }

    /// Waits until a durable checkpoint covers the entries, and only then removes them. openraft
    /// does not wait: it calls this as soon as it has passed a snapshot to the state machine.
    async fn purge(&mut self, upto: LogId) -> Result<(), StorageError<u64>> {
        let needed = upto.index + 1;
        let reached = self
            .checkpointed
            .wait_for(|durable| durable.is_none_or(|durable| durable >= needed))
            .await
            .map(|durable| durable.is_some());
        if !reached.unwrap_or(false) {
            return Err(read_error("no checkpoint covers the entries to purge"));
        }
        let purged = self.state().purge(&upto);
        seam::settle().await;
        purged.map_err(write_error)
    }
}
