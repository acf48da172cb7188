//! openraft's state machine over the tables. It applies commands in memory, writes checkpoints in
//! the background, and installs snapshots.
//!
//! openraft knows no checkpoints. It has each node build snapshots of its own state, and purges
//! only entries that the last of them covers. So to build a snapshot means here to write a
//! checkpoint. A follower that needs a snapshot does not get the checkpoint, but a view of the
//! current state.
//!
//! **A full disk.** A checkpoint that finds the disk full changes nothing and is tried again until
//! there is room. Reads and commands continue meanwhile. Only the log cannot be purged.
//!
//! **Corrupt tables.** A quarantined master skips the entries that openraft passes on, and applies
//! them from its log when it has new tables. So the tables may be behind openraft, or ahead of it.

use super::inspect::Hashes;
use super::integrity::{Cause, Integrity};
use super::log::{Checkpointed, Log};
use super::types::{
    Entry, LogId, Members, Snapshot, SnapshotMeta, Types, id_from_pb, id_to_pb, members_to_pb,
    membership_from_pb,
};
use super::work::DiskWork;
use futures_util::{Stream, TryStreamExt};
use mooseng_core::backoff::Backoff;
use mooseng_core::ids::{LogIndex, NodeId, Term};
use mooseng_core::limits::Limits;
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_core::{fault, guard, mark, pb, seam};
use mooseng_namespace::Namespace;
use mooseng_tables::{Checkpoint, Finished, Garbage, Installed, Read, Received, TableError, View};
use openraft::entry::EntryPayload;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// An applied entry or installed snapshot.
#[derive(Clone, Copy)]
pub struct Applied<'a> {
    /// Term of the entry, or of the last one that the snapshot covers.
    pub term: Term,
    /// The leader that appended that entry.
    pub leader: NodeId,
    pub index: LogIndex,
    /// The state hash afterwards.
    pub hash: u64,
    /// The tables afterwards.
    pub tables: &'a View,
    /// Index of the entry that set the current membership; 0 before the first.
    pub members_since: LogIndex,
    pub what: Taken<'a>,
}

/// What was applied.
#[derive(Clone, Copy, Debug)]
pub enum Taken<'a> {
    /// A command, and the outcomes of its proposals.
    Command(&'a pb::Command, &'a [pb::Outcome]),
    /// An entry that changes no table.
    Other,
    /// A snapshot of another master, in place of all entries up to the index.
    Snapshot,
}

/// Called for each applied entry and each installed snapshot.
pub type Observe = Arc<dyn Fn(&Applied<'_>) + Send + Sync>;

/// The data of a snapshot.
pub enum SnapshotBody {
    /// The durable checkpoint. openraft needs only its description, not its rows.
    Checkpoint,
    /// A view of all tables, to be sent to a follower.
    Outgoing(View),
    /// Rows from another master, which are durable but not yet installed. If openraft rejects the
    /// snapshot, the module `receive` takes the rows back and drops them where blocking is allowed.
    Received(Arc<Mutex<Option<Received>>>),
}

/// The machine and its position in the log.
pub struct Inner {
    pub machine: Namespace,
    /// The last entry applied.
    pub last: Option<LogId>,
    /// The membership after that entry.
    pub members: Members,
    /// The last entry that openraft has passed on for applying.
    pub committed: Option<LogId>,
    /// The membership after that entry.
    pub committed_members: Members,
    pub hashes: Hashes,
    /// How often the tables were replaced.
    pub installs: u64,
    /// New tables must have applied the entry with this index of openraft: the log may be purged up
    /// to it, or this master cannot apply it.
    pub least_copy: u64,
    /// Last entry and membership of the durable checkpoint.
    durable: Option<(LogId, Members)>,
}

/// The state machine, shared by the tasks of the node. Its lock is never held across an await.
pub struct Shared {
    inner: Mutex<Inner>,
    pub integrity: Integrity,
    /// Tells the log which entries it may purge.
    checkpointed: watch::Sender<Checkpointed>,
    /// Notified when a checkpoint should begin.
    pub wanted: Notify,
    /// Notified when a checkpoint is finished.
    pub finished: Notify,
    /// Whether openraft has started.
    running: AtomicBool,
    /// Whether to try the next checkpoint even if the disk might have no room for it, because the
    /// log cannot continue without it.
    pub pressed: AtomicBool,
    /// Whether the checkpoint under way has found the disk full.
    pub checkpoint_lacks_space: AtomicBool,
    /// Whether a snapshot or a copy has found the disk full since the module `discard` last looked.
    pub copy_lacks_space: AtomicBool,
    operations: AtomicU64,
    /// Number of the rules that the last command was applied by.
    rules: AtomicU32,
    /// Number of the rules that this leader wants to raise the group to; 0 if it does not.
    pub raising: AtomicU32,
    observe: Option<Observe>,
    pub work: DiskWork,
    /// Size of the tables' cache.
    pub cache_bytes: usize,
    overlay_bytes_checkpoint: usize,
}

impl Shared {
    /// Shares a machine whose tables hold the state of `checkpoint`.
    pub fn new(
        machine: Namespace,
        checkpoint: Option<&pb::CheckpointMeta>,
        limits: &Limits,
        observe: Option<Observe>,
        work: DiskWork,
    ) -> Result<(Arc<Shared>, watch::Receiver<Checkpointed>), String> {
        let durable = checkpoint.map(checkpoint_position).transpose()?;
        let (last, members) = durable.clone().unzip();
        let reached = last.map_or(0, |id| id.index + 1);
        let rules = match machine.rules() {
            // The snapshot will bring them.
            Err(TableError::Discarded) => 0,
            rules => rules.map_err(|error| error.to_string())?,
        };
        if rules > limits.rules_known {
            return Err(TableError::Rules(rules, limits.rules_known).to_string());
        }
        mooseng_core::posix::vet_released(rules)
            .map_err(|why| TableError::Unreleased(why).to_string())?;
        let (checkpointed, watching) = watch::channel(Some(reached));
        let mut hashes = Hashes::default();
        if last.is_some() {
            hashes.push(reached, machine.db().hash());
        }
        let inner = Inner {
            machine,
            last,
            members: members.clone().unwrap_or_default(),
            committed: last,
            committed_members: members.unwrap_or_default(),
            hashes,
            installs: 0,
            least_copy: last.map_or(0, |id| id.index),
            durable,
        };
        let shared = Shared {
            inner: Mutex::new(inner),
            integrity: Integrity::default(),
            checkpointed,
            wanted: Notify::new(),
            finished: Notify::new(),
            running: AtomicBool::new(false),
            pressed: AtomicBool::new(false),
            checkpoint_lacks_space: AtomicBool::new(false),
            copy_lacks_space: AtomicBool::new(false),
            cache_bytes: limits.redb_cache_bytes,
            operations: AtomicU64::new(0),
            rules: AtomicU32::new(rules),
            raising: AtomicU32::new(0),
            observe,
            work,
            overlay_bytes_checkpoint: limits.overlay_bytes_checkpoint,
        };
        Ok((Arc::new(shared), watching))
    }

    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Tells that openraft has started. From now on openraft asks for snapshots to send them to
    /// followers.
    pub fn set_running(&self) {
        self.running.store(true, Ordering::Relaxed);
    }

    /// Operations applied since the start; each operation of a batch counts.
    pub fn operations(&self) -> u64 {
        self.operations.load(Ordering::Relaxed)
    }

    /// Number of the rules that commands are applied by. Entries are sent only to masters that know
    /// it.
    pub fn rules(&self) -> u32 {
        self.rules.load(Ordering::Relaxed)
    }

    /// Approximate memory of the rows changed since the last checkpoint began, bytes.
    pub fn overlay_bytes(&self) -> usize {
        self.lock().machine.db().overlay_bytes()
    }

    /// Tells that no further checkpoint will become durable. All calls that wait for one fail.
    pub fn stop_checkpoints(&self) {
        self.checkpointed.send_replace(None);
    }

    fn observe(&self, inner: &Inner, what: Taken<'_>) {
        if let (Some(observe), Some(last)) = (&self.observe, &inner.last) {
            let term = Term(last.leader_id.term);
            let index = LogIndex(last.index + 1);
            let leader = NodeId(last.leader_id.node_id);
            let hash = inner.machine.db().hash();
            let tables = inner.machine.db().levels();
            let since = LogIndex(inner.members.log_id().map_or(0, |id| id.index + 1));
            observe(&Applied { term, leader, index, hash, tables, members_since: since, what });
        }
    }

    /// Quarantines this master if the error is damage. Returns whether it is quarantined: its old
    /// tables may then fail in any way.
    pub fn quarantine_for(&self, error: &TableError) -> bool {
        if error.is_corrupt() {
            self.integrity.quarantine(Cause::Damage, error.finding());
        }
        self.integrity.is_quarantined()
    }

    /// Applies the entries that openraft passes on. One that is skipped has no outcomes.
    fn apply(&self, entries: Vec<Entry>) -> Result<Vec<Vec<pb::Outcome>>, (LogId, TableError)> {
        let mut inner = self.lock();
        let mut results = Vec::with_capacity(entries.len());
        for entry in entries {
            inner.committed = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = &entry.payload {
                inner.committed_members = Members::new(Some(entry.log_id), membership.clone());
            }
            let is_applied = inner.last.is_some_and(|last| last.index >= entry.log_id.index);
            results.push(if is_applied || self.integrity.is_quarantined() {
                Vec::new()
            } else {
                self.apply_or_halt(&mut inner, &entry).map_err(|error| (entry.log_id, error))?
            });
        }
        self.ask_for_checkpoint(&inner);
        Ok(results)
    }

    fn ask_for_checkpoint(&self, inner: &Inner) {
        let db = inner.machine.db();
        if db.overlay_bytes() >= self.overlay_bytes_checkpoint || db.is_checkpoint_urgent() {
            self.wanted.notify_one();
        }
    }

    /// Applies an entry. If that fails halfway, the master is quarantined, so the entry is never
    /// left out. Only an error that must end the process is returned.
    fn apply_or_halt(
        &self,
        inner: &mut Inner,
        entry: &Entry,
    ) -> Result<Vec<pb::Outcome>, TableError> {
        let failure = match seam::catch_panic(|| self.apply_one(inner, entry)) {
            Ok(Ok(outcomes)) => return Ok(outcomes),
            Ok(Err(error @ TableError::Malformed { .. })) => {
                describe_failure(&entry.log_id, &error)
            }
            Ok(Err(error)) if self.quarantine_for(&error) => return Ok(Vec::new()),
            Ok(Err(error)) => return Err(error),
            Err(panic) => describe_failure(&entry.log_id, &panic),
        };
        mark!("raft: an entry cannot be applied");
        inner.least_copy = inner.least_copy.max(entry.log_id.index);
        self.integrity.quarantine(Cause::Entry, failure);
        Ok(Vec::new())
    }

    fn apply_one(&self, inner: &mut Inner, entry: &Entry) -> Result<Vec<pb::Outcome>, TableError> {
        let index = LogIndex(entry.log_id.index + 1);
        let mut outcomes = Vec::new();
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) => {
                let term = Term(entry.log_id.leader_id.term);
                outcomes = inner.machine.apply(term, index, &command.command)?;
                self.operations.fetch_add(operations(&command.command), Ordering::Relaxed);
                self.rules.fetch_max(command.command.rules, Ordering::Relaxed);
            }
            EntryPayload::Membership(membership) => {
                inner.members = Members::new(Some(entry.log_id), membership.clone());
            }
        }
        inner.last = Some(entry.log_id);
        inner.hashes.push(index.0, inner.machine.db().hash());

        let taken = match &entry.payload {
            EntryPayload::Normal(command) => Taken::Command(&command.command, &outcomes),
            EntryPayload::Blank | EntryPayload::Membership(_) => Taken::Other,
        };
        self.observe(inner, taken);
        Ok(outcomes)
    }

    /// The indexes of the committed entries that the new tables of a quarantined master lack. If
    /// there are none, the quarantine ends. Also `None` if these tables have failed too.
    pub fn missing_entries(&self) -> Option<Range<u64>> {
        let inner = self.lock();
        let after = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        let missing = after(inner.last)..after(inner.committed);
        if missing.is_empty() {
            self.integrity.note_caught_up();
        }
        Some(missing).filter(|missing| !missing.is_empty() && !self.integrity.is_frozen())
    }

    /// Applies some of these entries.
    pub fn replay(&self, entries: &[Entry]) -> Result<(), TableError> {
        let mut inner = self.lock();
        for entry in entries {
            let is_next = inner.last.is_some_and(|last| last.index + 1 == entry.log_id.index);
            if is_next && !self.integrity.is_frozen() {
                self.apply_or_halt(&mut inner, entry)?;
            }
        }
        self.ask_for_checkpoint(&inner);
        Ok(())
    }

    /// Replaces the state by tables from another master, which have applied the entry `last`.
    pub fn show(
        &self,
        inner: &mut Inner,
        installed: Installed,
        last: LogId,
        members: Members,
    ) -> Result<Garbage, TableError> {
        let garbage = inner.machine.db_mut().finish_install(installed);
        self.rules.fetch_max(inner.machine.rules()?, Ordering::Relaxed);
        inner.last = Some(last);
        inner.members = members;
        inner.installs += 1;
        inner.hashes = Hashes::default();
        inner.hashes.push(last.index + 1, inner.machine.db().hash());

        self.copy_lacks_space.store(false, Ordering::Relaxed);
        self.integrity.note_replaced();
        self.observe(inner, Taken::Snapshot);
        Ok(garbage)
    }

    /// Freezes the state for a checkpoint. `None` if no entry was applied yet, if another
    /// checkpoint is being written, if the disk might have no room, or if the tables are corrupt or
    /// ahead of openraft.
    fn begin(&self) -> Option<Begun> {
        let pressed = self.pressed.swap(false, Ordering::Relaxed);
        let mut inner = self.lock();
        let committed = inner.committed?;
        let last = inner.last.filter(|last| last.index <= committed.index)?;
        if self.integrity.is_frozen() {
            return None;
        }
        let members = inner.members.clone();
        // `begin_checkpoint` sets the state hash.
        let meta = checkpoint_meta(&last, &members, 0);
        let checkpoint = inner.machine.db_mut().begin_checkpoint(meta, pressed)?;
        inner.least_copy = inner.least_copy.max(last.index);
        Some((checkpoint, last, members))
    }

    /// Lets the log be purged up to the committed entry `last`, because there are no tables that it
    /// could continue.
    pub fn release_log(&self, last: LogId) {
        let inner = &mut *self.lock();
        let members = inner.committed_members.clone();
        self.set_durable(inner, last, members);
    }

    /// Notes that a checkpoint or a received snapshot with this last entry is durable.
    fn set_durable(&self, inner: &mut Inner, last: LogId, members: Members) {
        // A checkpoint may finish after a newer snapshot has replaced the tables.
        if inner.durable.as_ref().is_none_or(|(durable, _)| durable.index < last.index) {
            inner.durable = Some((last, members));
            inner.least_copy = inner.least_copy.max(last.index);
            self.checkpointed.send_replace(Some(last.index + 1));
        }
        self.finished.notify_waiters();
    }
}

/// Number of operations in a command; each operation of a batch counts.
pub(super) fn operations(command: &pb::Command) -> u64 {
    let of = |proposal: &pb::Proposal| match &proposal.kind {
        Some(pb::proposal::Kind::Batch(batch)) => batch.ops.len() as u64,
        _ => 1,
    };
    command.proposals.iter().map(of).sum()
}

/// Names an entry that cannot be applied, and the reason.
pub fn describe_failure(entry: &LogId, why: &dyn std::fmt::Display) -> String {
    format!(
        "log entry {} of term {} cannot be applied: {why}",
        entry.index + 1,
        entry.leader_id.term
    )
}

/// The last entry and the membership of a checkpoint.
pub fn checkpoint_position(meta: &pb::CheckpointMeta) -> Result<(LogId, Members), String> {
    let last = meta.last_applied.as_ref().ok_or("the checkpoint has no last log entry")?;
    let members = meta.membership.as_ref().map(membership_from_pb).transpose()?;
    Ok((id_from_pb(last)?, members.unwrap_or_default()))
}

/// The description that the tables store with a checkpoint.
pub fn checkpoint_meta(last: &LogId, members: &Members, state_hash: u64) -> pb::CheckpointMeta {
    pb::CheckpointMeta {
        last_applied: Some(id_to_pb(last)),
        membership: Some(members_to_pb(members)),
        state_hash,
        ..pb::CheckpointMeta::default()
    }
}

/// openraft's description of a snapshot.
pub fn describe(last: LogId, members: Members) -> SnapshotMeta {
    SnapshotMeta { last_log_id: Some(last), last_membership: members }
}

/// Drops the garbage where blocking is allowed.
async fn discard(garbage: Garbage) {
    seam::blocking(move || drop(garbage)).await;
}

/// Pause before a checkpoint that found the disk full is tried again.
const FULL_PAUSE: Duration = Duration::from_millis(500);
const STOPPING: &str = "this master is shutting down";

/// The handle by which openraft calls the state machine.
pub struct Applier {
    pub shared: Arc<Shared>,
    pub log: Log,
    pub rehearsal: super::rehearsal::Rehearsal,
}

/// A checkpoint, its last entry, and its membership.
type Begun = (Checkpoint, LogId, Members);

/// Writes a checkpoint for openraft.
pub struct Builder {
    shared: Arc<Shared>,
    begun: Option<Begun>,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotBody;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        while let Some((checkpoint, last, members)) = self.begun().await? {
            let Some(finished) = self.write(checkpoint).await? else { continue };
            mark!("raft: checkpoint");
            let garbage = {
                let mut inner = self.shared.lock();
                let garbage = inner.machine.db_mut().finish_checkpoint(finished);
                self.shared.set_durable(&mut inner, last, members);
                garbage
            };
            discard(garbage).await;
        }
        let durable = self.shared.lock().durable.clone();
        let (last, members) = durable.ok_or_else(|| io::Error::other("nothing to checkpoint"))?;
        let meta = describe(last, members);
        Ok(Snapshot { meta, snapshot: SnapshotBody::Checkpoint })
    }
}

impl Builder {
    /// The checkpoint to write. `None` if none could begin: openraft then gets the last durable one
    /// again. If there is no durable one yet, this waits until the disk has room.
    async fn begun(&mut self) -> io::Result<Option<Begun>> {
        let mut backoff = Backoff::constant(FULL_PAUSE);
        while self.begun.is_none() && self.shared.lock().durable.is_none() {
            mark!("raft: the first checkpoint waits for space");
            backoff.wait().await;
            // This work does nothing, but is refused if the node is stopping.
            self.shared.work.run(|| ()).await.ok_or_else(|| io::Error::other(STOPPING))?;
            self.begun = self.shared.begin();
        }
        Ok(self.begun.take())
    }

    /// Writes a checkpoint, and tries again while the disk is full. Commands that free space are
    /// applied meanwhile. `None` if the tables are corrupt.
    async fn write(&self, checkpoint: Checkpoint) -> io::Result<Option<Finished>> {
        let mut checkpoint = Box::new(checkpoint);
        let mut backoff = Backoff::constant(FULL_PAUSE);
        let mut is_first = true;
        loop {
            let write = move || {
                let written = checkpoint.write();
                (checkpoint, written)
            };
            let tried = self.shared.work.run(write).await;
            let (again, written) = tried.ok_or_else(|| io::Error::other(STOPPING))?;
            let lacks_space = written.as_ref().is_err_and(TableError::is_full);
            self.shared.checkpoint_lacks_space.store(lacks_space, Ordering::Relaxed);
            match written {
                Ok(finished) => return Ok(Some(finished)),
                Err(error) if error.is_full() => {
                    mark!("raft: checkpoint tried again");
                    if std::mem::take(&mut is_first) {
                        tracing::warn!("a checkpoint is waiting for disk space: {error}");
                    }
                }
                Err(error) if guard!(SHORTAGE_FENCES_LOG, error.is_out_of_files()) => {
                    mark!("raft: checkpoint waits for a descriptor");
                    tracing::warn!("a checkpoint is waiting for a file descriptor: {error}");
                }
                Err(error) if self.shared.quarantine_for(&error) => return Ok(None),
                Err(error) => {
                    self.shared.stop_checkpoints();
                    return Err(io::Error::other(error));
                }
            }
            checkpoint = again;
            backoff.wait().await;
        }
    }
}

impl Applier {
    /// Replaces the state by a received snapshot.
    async fn install(&self, last: LogId, members: Members, received: Received) -> io::Result<()> {
        self.log.announce_install(&last).await.map_err(io::Error::other)?;
        let installed = self.shared.work.run(move || received.publish()).await;
        let installed = installed.ok_or_else(|| io::Error::other(STOPPING))?;
        let installed = installed.map_err(io::Error::other)?;
        mark!("raft: snapshot installed");
        let garbage = {
            let mut inner = self.shared.lock();
            let garbage = self.shared.show(&mut inner, installed, last, members.clone());
            let garbage = garbage.map_err(io::Error::other)?;
            inner.committed = Some(last);
            inner.committed_members = members.clone();
            self.shared.set_durable(&mut inner, last, members);
            self.shared.integrity.note_caught_up();
            garbage
        };
        discard(garbage).await;
        Ok(())
    }
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Members)> {
        let inner = self.shared.lock();
        Ok((inner.last, inner.members.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let (entries, responders): (Vec<_>, Vec<_>) = entries.try_collect().await?;
        if fault!("raft: entries applied late") {
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
        self.rehearsal.run(&self.shared, &entries).await;
        let results = self.shared.apply(entries);
        seam::settle().await;

        let results = results.map_err(|(at, why)| io::Error::other(describe_failure(&at, &why)))?;
        for (responder, outcomes) in responders.into_iter().zip(results) {
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { shared: self.shared.clone(), begun: self.shared.begin() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotBody,
    ) -> io::Result<()> {
        let received = match &snapshot {
            SnapshotBody::Received(received) => received.lock().take(),
            SnapshotBody::Checkpoint | SnapshotBody::Outgoing(_) => None,
        };
        let (Some(last), Some(received)) = (meta.last_log_id, received) else {
            return Err(io::Error::other("not a received snapshot"));
        };
        let installed = self.install(last, meta.last_membership.clone(), received).await;
        if installed.is_err() {
            self.shared.stop_checkpoints();
        }
        installed
    }

    /// While openraft starts, it calls this to learn which entries may be purged: the answer is the
    /// durable checkpoint. Later it calls this when a follower needs purged entries: the answer is
    /// the current state.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let inner = self.shared.lock();
        if !self.shared.running.load(Ordering::Relaxed) {
            let durable = inner.durable.clone();
            return Ok(durable.map(|(last, members)| Snapshot {
                meta: describe(last, members),
                snapshot: SnapshotBody::Checkpoint,
            }));
        }
        Ok(inner.last.map(|last| Snapshot {
            meta: describe(last, inner.members.clone()),
            snapshot: SnapshotBody::Outgoing(inner.machine.db().view()),
        }))
    }
}
