//! Opens a disk: finds out which replicas are on it and how much of each counts, and recovers them
//! from a crash.

use super::deleted::Deleted;
use super::format::{
    self, BLOCK, BUILD_ENDING, CHUNKS, HEADER_BYTES, HeaderError, Recorded, ReplicaId,
};
use super::hang::Calls;
use super::punch::hole_bytes;
use super::replica::{Fault, Progress, Replica};
use super::space::QuotaState;
use super::superblock::{Claimed, DiskError};
use super::{Load, Status, StoreError};
use mooseng_core::checksum::{Block, judge};
use mooseng_core::ids::Uuid;
use mooseng_core::limits::{DIRS_EXAMINED_AT_ONCE, INODES_FREE_MIN, Limits};
use mooseng_core::seam::{self, Disk, DiskFile, OpenMode, Space};
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_core::{guard, mark, shrunk};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

/// Most bytes that are read at a time to check blocks.
pub(super) const PIECE_BYTES: usize = 1 << 20;

const OUT_OF_FILES_REMEDY: &str = "raise the open file limit, or free some memory";

/// The chunk store of one disk. Any thread may read. Calls that write come from one thread at a
/// time, that of the [`Writer`](super::Writer).
pub struct Store {
    claimed: Claimed,
    limits: Arc<Limits>,
    replicas: Mutex<BTreeMap<ReplicaId, Arc<Replica>>>,
    /// Replicas with an open file. The file that was opened longest ago comes first.
    pub(super) opened: Mutex<VecDeque<Weak<Replica>>>,
    /// Directories under `chunks` that exist; true if their own name is durable.
    pub(super) dirs: Mutex<BTreeMap<String, bool>>,
    /// Replicas that are being built; true if the masters have deleted the replica meanwhile.
    pub(super) building: Mutex<BTreeMap<ReplicaId, bool>>,
    /// Directories from which names were removed, but not yet durably.
    pub(super) unsynced: Mutex<BTreeSet<String>>,
    deleted: Mutex<Deleted>,
    /// Why a write or a sync failed. The disk is out of use until it is opened again.
    failure: OnceLock<String>,
    /// Its files are gone.
    pub(super) is_lost: AtomicBool,
    /// Failed calls and damaged replicas since the start.
    errors: AtomicU64,
    last_space: Mutex<Space>,
    pub(super) quota: QuotaState,
    pub(super) calls: Mutex<Calls>,
    /// The disk does not answer. It counts as failed until it does.
    pub(super) hung: AtomicBool,
    /// Number of fdatasyncs of replicas since the start.
    pub(super) syncs: AtomicU64,
    /// See [`Store::traffic`].
    pub(super) read_bytes: AtomicU64,
    pub(super) written_bytes: AtomicU64,
    /// Damaged replicas that no heartbeat has reported to the masters yet.
    bad: Mutex<BTreeSet<ReplicaId>>,
}

impl Store {
    /// Opens the store on a disk that [`assemble`](super::assemble) claimed, and recovers it from a
    /// crash. The bytes of a replica up to its recorded length count without a check. Blocks beyond
    /// must match their CRCs: the file is cut at the first that does not, and those before it are
    /// made durable. Half-built replicas are removed. Other files that are not replicas are left
    /// alone (invariant A2).
    pub fn open(claimed: Claimed, limits: Arc<Limits>) -> Result<Store, DiskError> {
        let store = Store {
            quota: QuotaState::new(claimed.disk()),
            claimed,
            limits,
            replicas: Mutex::default(),
            opened: Mutex::default(),
            dirs: Mutex::default(),
            building: Mutex::default(),
            unsynced: Mutex::default(),
            deleted: Mutex::default(),
            failure: OnceLock::new(),
            is_lost: AtomicBool::new(false),
            errors: AtomicU64::new(0),
            last_space: Mutex::default(),
            calls: Mutex::default(),
            hung: AtomicBool::new(false),
            syncs: AtomicU64::new(0),
            read_bytes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            bad: Mutex::default(),
        };
        let examined = store.examine_all();
        store.quota.hold_ballast();
        store.claimed.pulse().end();
        examined.map(|()| store)
    }

    /// Examines several directories at a time. On a spinning disk the start spends most of its time
    /// waiting for reads. If several wait, the disk can serve them in the order that needs the
    /// least seeking.
    fn examine_all(&self) -> Result<(), DiskError> {
        let disk = self.disk();
        self.claimed.pulse().beat();
        match disk.create_dir(CHUNKS) {
            // A full disk has not failed. It is refused as one without room for its superblock is.
            Err(error) if seam::is_full(&error) => {
                return Err(DiskError::new(&**disk, CHUNKS, &error.to_string(), "free some space"));
            }
            made => self.or_fence(CHUNKS, made)?,
        }
        self.or_fence("", disk.sync_dir(""))?;
        let dirs = self.or_fence(CHUNKS, disk.list(CHUNKS))?;
        let examine = |dir: String| self.examine_dir(&dir);
        let examined = seam::concurrently(DIRS_EXAMINED_AT_ONCE, dirs, examine);
        let unknown = examined.into_iter().sum::<Result<u64, _>>()?;
        self.or_fence(CHUNKS, disk.sync_dir(CHUNKS))?;
        if unknown > 0 {
            let disk = disk.describe();
            tracing::warn!("{disk}/{CHUNKS}: ignoring {unknown} files that are not replicas");
        }
        Ok(())
    }

    /// The result of a call on a directory while the disk is being opened. An error takes this disk
    /// out of use, but the server starts: the replicas found here so far can be read, and the
    /// masters repair those that the server does not report. Only running out of file descriptors
    /// or memory aborts the start.
    fn or_fence<T: Default>(&self, path: &str, done: io::Result<T>) -> Result<T, DiskError> {
        done.or_else(|error| {
            if self.busy(&error).is_some() {
                let why = error.to_string();
                return Err(DiskError::new(&**self.disk(), path, &why, OUT_OF_FILES_REMEDY));
            }
            mark!("store: directory out of reach at a start");
            let _ = self.fence(path, &error);
            Ok(T::default())
        })
    }

    /// Takes the replicas of one directory into the store. Returns the number of files that are not
    /// replicas.
    fn examine_dir(&self, dir: &str) -> Result<u64, DiskError> {
        let path = format!("{CHUNKS}/{dir}");
        let files = match self.disk().list(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(1),
            listed => self.or_fence(&path, listed)?,
        };
        // The process that made these names may have been killed before it synced them. From here
        // on a replica that is found under its name counts as durable.
        self.or_fence(&path, self.disk().sync_dir(&path))?;
        self.lock_dirs().insert(path, true);
        self.claimed.pulse().beat();
        let mut unknown = 0;
        for file in files {
            unknown += u64::from(!self.adopt(dir, &file)?);
            self.claimed.pulse().beat();
        }
        Ok(unknown)
    }

    /// Takes one file into the store; false if it is not a replica.
    fn adopt(&self, dir: &str, file: &str) -> Result<bool, DiskError> {
        if file.ends_with(BUILD_ENDING) {
            mark!("store: half-built replica removed");
            let path = format!("{CHUNKS}/{dir}/{file}");
            if let Err(error) = self.disk().remove(&path) {
                let disk = self.describe();
                tracing::warn!(
                    "{disk}/{path}: cannot remove it; will retry at the next start: {error}"
                );
            }
            return Ok(true);
        }
        let Some(id) = ReplicaId::from_file_name(dir, file) else { return Ok(false) };
        let progress = match self.load_replica(id) {
            // An error of one file affects only its replica: the masters repair it elsewhere, and
            // `review` examines the file again.
            Err(ExamineError::Io(error)) if self.busy(&error).is_none() => {
                let disk = self.describe();
                tracing::warn!("{disk}/{}: unreadable, treating it as damaged: {error}", id.path());
                Progress { named: true, fault: Fault::Unread, ..Progress::default() }
            }
            loaded => loaded.map_err(|error| {
                DiskError::new(&**self.disk(), &id.path(), &error.to_string(), error.remedy())
            })?,
        };
        let replica = Replica::new(id, progress);
        if progress.corrupt() {
            mark!("store: damaged replica found at start");
            self.note_bad(&replica);
        }
        self.lock_replicas().insert(id, replica);
        Ok(true)
    }

    /// Examines a replica's file, and makes the blocks that count durable.
    fn load_replica(&self, id: ReplicaId) -> Result<Progress, ExamineError> {
        let found = examine(&**self.disk(), id)?;
        let mut progress = found.progress();
        match self.recover(id, &found) {
            // Too few descriptors or memory: the next attempt examines the file from the beginning.
            Err(error) if self.busy(&error).is_some() => return Err(ExamineError::Io(error)),
            Ok(true) => progress.recorded = progress.length,
            // A full disk has not failed, and the blocks that count are intact.
            Err(error) if seam::is_full(&error) => {
                mark!("store: no room to recover a replica");
                self.quota.suspect();
                progress.durable = progress.recorded;
                progress.awaits_recovery = true;
                if !guard!(FULL_DISK_MAKES_REPLICA_DAMAGED, true) {
                    progress.fault = Fault::Unread;
                }
            }
            Ok(false) => {
                progress.durable = progress.recorded;
                if !progress.corrupt() {
                    progress.fault = Fault::Unread;
                }
            }
            Err(error) => {
                // The disk is out of use for writes, but the replica can still be read.
                let _ = self.fence("recovery", &error);
                progress.durable = progress.recorded;
            }
        }
        Ok(progress)
    }

    /// Examines a replica again if its end could not be read when it was opened, and
    /// takes over the blocks that can be read by now. Returns the replica's length. Called by the
    /// [`Writer`](super::Writer).
    pub fn review(&self, id: ReplicaId) -> Result<u64, StoreError> {
        self.usable()?;
        let replica = self.found(id)?;
        if replica.progress().fault == Fault::Unread {
            let loaded = self.reload_replica(id)?;
            if !loaded.corrupt() {
                mark!("store: end of a replica read later");
                self.lock_bad().remove(&id);
            }
            replica.update(|progress| *progress = loaded);
        }
        Ok(replica.progress().length)
    }

    /// Recovers a replica for which the disk had no room at the start. Called before each change.
    pub(super) fn finish_recovery(&self, replica: &Replica) -> Result<(), StoreError> {
        if !replica.progress().awaits_recovery {
            return Ok(());
        }
        self.usable()?;
        // The masters repeat their seals often, and each attempt would read the blocks again.
        if self.quota.refuses_changes() {
            return Err(StoreError::NoSpace(self.describe()));
        }

        let loaded = self.reload_replica(replica.id)?;
        self.usable()?;
        if loaded.corrupt() {
            self.note_bad(replica);
            return Err(StoreError::Corrupt(format!("replica {} is damaged", replica.id)));
        }
        if loaded.awaits_recovery {
            return Err(StoreError::NoSpace(self.describe()));
        }

        mark!("store: replica recovered later");
        replica.update(|progress| *progress = Progress { fault: progress.fault, ..loaded });
        Ok(())
    }

    /// [`Store::load_replica`] for a request.
    fn reload_replica(&self, id: ReplicaId) -> Result<Progress, StoreError> {
        self.load_replica(id).map_err(|error| {
            let busy = error.io().and_then(|error| self.busy(error));
            let read = || StoreError::Read(format!("{}/{}: {error}", self.describe(), id.path()));
            busy.unwrap_or_else(read)
        })
    }

    /// Makes the blocks that were found durable, so that the durable length is the whole length.
    /// Returns false if that was not possible, because the replica is damaged or a block can no
    /// longer be read.
    fn recover(&self, id: ReplicaId, found: &Found) -> io::Result<bool> {
        if found.fault != Fault::None {
            return Ok(false);
        }
        let end = id.data_start() + found.length;
        let rest = found.goes_on(id);
        if found.sealed {
            if rest {
                try_cut(&*self.disk().open(&id.path(), OpenMode::Write)?, end)?;
            }
            return Ok(true);
        }
        if rest || found.damaged_header || found.length > found.recorded {
            mark!("store: unsynced tail recovered");
            let file = self.disk().open(&id.path(), OpenMode::Write)?;
            if rest {
                mark!("store: tail cut at the first bad block");
                file.set_len(end)?;
                let stale = found.table_end.saturating_sub(found.length);
                file.write_at(id.crc_at(found.length), &vec![0; (stale / BLOCK * 4) as usize])?;
            }
            if !rewrite_tail(&*file, id, found)? {
                return Ok(false);
            }
            file.sync_data()?;
            let recorded = Recorded { synced: found.length, sealed: false };
            file.write_at(0, &format::encode_header(id, recorded))?;
        }
        Ok(true)
    }

    /// The disk, for files that lie beside the replicas.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        self.claimed.disk()
    }

    pub(super) fn claimed(&self) -> &Claimed {
        &self.claimed
    }

    pub(super) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The id of this disk, which never changes.
    pub fn uuid(&self) -> Uuid {
        self.claimed.uuid()
    }

    /// Where the disk is, for log lines and messages.
    pub fn describe(&self) -> String {
        self.disk().describe()
    }

    /// Whether the disk was taken out of use by a failed write or sync.
    pub fn failed(&self) -> bool {
        self.failure.get().is_some()
    }

    /// Why the disk is out of use; empty if it is not.
    pub fn fault(&self) -> &str {
        self.failure
            .get()
            .map_or(if self.hangs() { mooseng_core::pb::HANGS } else { "" }, |why| why)
    }

    /// Failed calls and damaged replicas since the start.
    pub fn errors(&self) -> u64 {
        self.errors.load(Ordering::Relaxed)
    }

    /// The bytes of replicas that were read and written since the start.
    pub fn traffic(&self) -> mooseng_core::pb::Traffic {
        let [read_bytes, written_bytes] =
            [&self.read_bytes, &self.written_bytes].map(|it| it.load(Ordering::Relaxed));
        mooseng_core::pb::Traffic { read_bytes, written_bytes }
    }

    /// fdatasyncs of replicas since the start.
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Space and state of the disk.
    pub fn load(&self) -> Load {
        // A file system that hangs may not even tell its space.
        let space = if self.lags() { *self.last_space.lock() } else { self.measure() };
        let free = space.free.saturating_sub(self.reserve_bytes(space.total));
        let failed = self.failed() || self.hangs();
        let replicas = self.lock_replicas().len() as u64;
        let Space { total, free_inodes, .. } = space;
        let has_inodes = free_inodes.is_none_or(|inodes| inodes >= INODES_FREE_MIN);
        let free = if failed || !has_inodes { 0 } else { free };
        let refuses_changes = self.quota.refuses_changes();
        Load { disk: self.uuid(), total, free, free_inodes, failed, refuses_changes, replicas }
    }

    fn measure(&self) -> Space {
        let space = self.space().unwrap_or_default();
        *self.last_space.lock() = space;
        space
    }

    /// The state of a replica, if it is on this disk.
    pub fn status(&self, id: ReplicaId) -> Option<Status> {
        self.find(id).map(|replica| self.judged(replica.status()))
    }

    /// At most `max` replicas in the order of their ids, from the first after `after`.
    pub fn list(&self, after: Option<ReplicaId>, max: usize) -> Vec<Status> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let replicas = self.lock_replicas();
        let page = replicas.range((from, Bound::Unbounded)).take(max);
        page.map(|(_, replica)| self.judged(replica.status())).collect()
    }

    /// The status as the masters see it: all replicas of a disk that has failed or hangs count as
    /// damaged.
    fn judged(&self, status: Status) -> Status {
        let is_gone = status.corrupt || self.hangs() || self.is_lost.load(Ordering::Acquire);
        Status {
            corrupt: is_gone || self.failed(),
            is_readable: !is_gone && self.failed(),
            ..status
        }
    }

    /// The replicas found damaged since the last call.
    pub fn take_bad(&self) -> Vec<ReplicaId> {
        std::mem::take(&mut *self.lock_bad()).into_iter().collect()
    }

    /// Puts back replicas that [`take_bad`](Store::take_bad) returned, because the heartbeat did
    /// not reach a leader.
    pub fn restore_bad(&self, ids: impl IntoIterator<Item = ReplicaId>) {
        self.lock_bad().extend(ids);
    }

    /// Marks the replica as damaged. The next heartbeat reports it.
    pub(super) fn note_bad(&self, replica: &Replica) {
        replica.update(|progress| {
            if progress.fault == Fault::None {
                progress.fault = Fault::Seen;
                self.errors.fetch_add(1, Ordering::Relaxed);
            }
        });
        self.lock_bad().insert(replica.id);
    }

    pub(super) fn find(&self, id: ReplicaId) -> Option<Arc<Replica>> {
        self.lock_replicas().get(&id).cloned()
    }

    /// As [`find`](Store::find), but returns the refusal if the replica is not on this disk.
    pub(super) fn found(&self, id: ReplicaId) -> Result<Arc<Replica>, StoreError> {
        self.find(id).ok_or(StoreError::NoSuchReplica(id))
    }

    pub(super) fn lock_replicas(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, Arc<Replica>>> {
        self.replicas.lock()
    }

    pub(super) fn lock_dirs(&self) -> MutexGuard<'_, BTreeMap<String, bool>> {
        self.dirs.lock()
    }

    pub(super) fn lock_deleted(&self) -> MutexGuard<'_, Deleted> {
        self.deleted.lock()
    }

    pub(super) fn lock_bad(&self) -> MutexGuard<'_, BTreeSet<ReplicaId>> {
        self.bad.lock()
    }

    /// Turns an error of a write into the answer to the request. A full disk stays in use. Any
    /// other error takes the disk out of use, because it is unknown which bytes were written; the
    /// write is not tried again.
    pub(super) fn fail(&self, what: &str, error: io::Error) -> StoreError {
        if seam::is_full(&error) {
            mark!("store: disk full");
            self.quota.suspect();
            return StoreError::NoSpace(self.describe());
        }
        self.fence(what, &error)
    }

    /// As [`fail`](Store::fail) for a call that opens a file or a directory.
    pub(super) fn fail_open(&self, what: &str, error: io::Error) -> StoreError {
        self.busy(&error).unwrap_or_else(|| self.fail(what, error))
    }

    /// The answer to a request if the process has no descriptor or memory left to open a file;
    /// `None` for other errors. The disk stays in use, and the caller tries again later.
    pub(super) fn busy(&self, error: &io::Error) -> Option<StoreError> {
        if !seam::is_out_of_files(error) {
            return None;
        }
        mark!("store: no descriptor left");
        Some(StoreError::Busy(self.describe()))
    }

    /// Takes the disk out of use until it is opened again, and reports all its replicas as damaged.
    pub(super) fn fence(&self, what: &str, error: &io::Error) -> StoreError {
        self.errors.fetch_add(1, Ordering::Relaxed);
        if self.failure.set(format!("{what}: {error}")).is_ok() {
            let disk = self.describe();
            tracing::error!(
                "{disk}: {what}: {error}; the disk is out of service, and its replicas will be \
                 rebuilt elsewhere"
            );
            let all: Vec<ReplicaId> = self.lock_replicas().keys().copied().collect();
            self.lock_bad().extend(all);
        }
        StoreError::DiskFailed(self.describe())
    }

    /// Refuses if the disk was taken out of use.
    pub(super) fn usable(&self) -> Result<(), StoreError> {
        if self.failed() { Err(StoreError::DiskFailed(self.describe())) } else { Ok(()) }
    }
}

/// Cuts off bytes that do not count, and returns whether they are gone. btrfs refuses even that when
/// its quota is used up. They then remain, as they would after a crash.
pub(super) fn try_cut(file: &dyn DiskFile, len: u64) -> io::Result<bool> {
    match file.set_len(len) {
        Err(error) if guard!(QUOTA_FAILS_SERVER_DISK, seam::is_full(&error)) => Ok(false),
        cut => cut.map(|()| true),
    }
}

/// Writes the blocks beyond the recorded length again, byte for byte. After a failed sync the
/// kernel keeps them in memory as if they were on the disk, so another sync alone would promise
/// nothing. Returns false if a block cannot be read again or does not match its CRC this time,
/// because only verified blocks may be written.
fn rewrite_tail(file: &dyn DiskFile, id: ReplicaId, found: &Found) -> io::Result<bool> {
    let mut at = found.recorded;
    while at < found.length {
        let len = (found.length - at).min(shrunk!(PIECE_BYTES, 8 << 10) as u64);
        let mut piece = vec![0; len as usize];
        let mut crcs = vec![0; (len / BLOCK * 4) as usize];
        let read = file.read_exact_at(id.data_start() + at, &mut piece);
        if read.and_then(|()| file.read_exact_at(id.crc_at(at), &mut crcs)).is_err() {
            return Ok(false);
        }
        if first_bad(id, at, &piece, &format::decode_crcs(&crcs)).is_some() {
            mark!("store: unsynced tail read otherwise");
            return Ok(false);
        }
        file.write_at(id.data_start() + at, &piece)?;
        file.write_at(id.crc_at(at), &crcs)?;
        at += len;
    }
    Ok(true)
}

/// Offset of the first block from `at` on that does not match its CRC.
pub(super) fn first_bad(id: ReplicaId, at: u64, data: &[u8], crcs: &[u32]) -> Option<u64> {
    let places = (at..).step_by(BLOCK as usize);
    let mut blocks = places.zip(data.chunks(BLOCK as usize).zip(crcs));
    let bad = |(place, (block, crc)): &(u64, (&[u8], &u32))| {
        judge(id.chunk, id.crc_shard(), (place / BLOCK) as u32, block, **crc) == Block::Bad
    };
    blocks.find(bad).map(|(place, _)| place)
}

/// What [`examine`] has found in a replica's file.
#[derive(Default)]
pub(super) struct Found {
    pub length: u64,
    recorded: u64,
    sealed: bool,
    fault: Fault,
    damaged_header: bool,
    file_len: u64,
    /// End of the last block that has an entry in the CRC table. It may lie beyond `length`.
    table_end: u64,
    hole_bytes: u64,
}

impl Found {
    fn progress(&self) -> Progress {
        Progress {
            length: self.length,
            durable: self.length,
            recorded: self.recorded,
            sealed: self.sealed,
            named: true,
            fault: self.fault,
            hole_bytes: self.hole_bytes,
            ..Progress::default()
        }
    }

    /// Whether the file or its CRC table goes on after the last block that counts.
    fn goes_on(&self, id: ReplicaId) -> bool {
        self.file_len > id.data_start() + self.length || self.table_end > self.length
    }

    /// Whether recovery, because of what was read, cuts something off or writes the header anew.
    fn costs_bytes(&self, id: ReplicaId) -> bool {
        let cuts = !self.sealed && self.goes_on(id);
        self.fault == Fault::None && (cuts || self.damaged_header)
    }
}

/// Why a replica's file could not be examined.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExamineError {
    /// The file could not be opened. An error while reading its bytes is a [`Fault`] of the replica
    /// instead.
    #[error("{0}")]
    Io(io::Error),
    /// The file has a format version that this program does not know.
    #[error("unsupported format version {0}")]
    Version(u16),
}

impl ExamineError {
    fn io(&self) -> Option<&io::Error> {
        match self {
            ExamineError::Io(error) => Some(error),
            ExamineError::Version(_) => None,
        }
    }

    /// What to do where this error aborts the start. Of the I/O errors only a lack of descriptors
    /// or memory does.
    fn remedy(&self) -> &'static str {
        match self {
            ExamineError::Io(_) => OUT_OF_FILES_REMEDY,
            ExamineError::Version(_) => "run the MooseNG version that wrote it",
        }
    }
}

/// Examines one replica's file by the rules of recovery, reading only.
pub(super) fn examine(disk: &dyn Disk, id: ReplicaId) -> Result<Found, ExamineError> {
    let file = disk.open(&id.path(), OpenMode::Read).map_err(ExamineError::Io)?;
    let mut found = look(&*file, id)?;
    if found.costs_bytes(id) {
        found = look_again(&*file, id, found)?;
    }
    if found.damaged_header {
        tracing::warn!("{}: damaged header; using the CRCs to find the valid blocks", id.path());
    }
    Ok(found)
}

/// Reads a replica's file a second time, because one wrong read must not cost synced bytes. Of both
/// results the one counts that found more: a read cannot match a CRC by mistake.
fn look_again(file: &dyn DiskFile, id: ReplicaId, found: Found) -> Result<Found, ExamineError> {
    file.forget_cached();
    let again = look(file, id)?;
    if again.fault == Fault::Unread {
        return Ok(Found { fault: Fault::Unread, ..found });
    }
    let rank = |found: &Found| (!found.damaged_header, found.length);
    Ok(if rank(&found) > rank(&again) { found } else { again })
}

fn look(file: &dyn DiskFile, id: ReplicaId) -> Result<Found, ExamineError> {
    let file_len = file.len().map_err(ExamineError::Io)?;
    let mut bytes = vec![0; HEADER_BYTES];
    // An unreadable header may record that the whole file counts, so nothing is cut off.
    let Ok(read) = file.read_at(0, &mut bytes) else {
        mark!("store: header unreadable");
        return Ok(Found { fault: Fault::Unread, file_len, ..Found::default() });
    };
    let bytes = &bytes[..read];
    let header = match format::decode_header(id, bytes) {
        Err(HeaderError::Version(version)) => return Err(ExamineError::Version(version)),
        Err(HeaderError::Damaged) => None,
        Ok(recorded) => Some(recorded),
    };
    let Recorded { synced, sealed } = header.unwrap_or_default();
    let whole = file_len.saturating_sub(id.data_start()) / BLOCK * BLOCK;
    let mut found = Found {
        length: synced.min(whole),
        recorded: synced.min(whole),
        sealed,
        fault: if whole < synced { Fault::Lost } else { Fault::None },
        damaged_header: header.is_none(),
        file_len,
        table_end: 0,
        hole_bytes: if sealed { hole_bytes(file, synced) } else { 0 },
    };
    if !sealed && found.fault == Fault::None {
        verify_tail(file, id, whole.min(id.len_max()), &mut found);
        // The recorded length is unknown, so a bad block may be rot in durable bytes instead of a
        // torn tail. Nothing is cut off then.
        let once_synced = header.is_none() && !format::never_synced(bytes);
        if once_synced && found.length < found.table_end {
            mark!("store: header and a block damaged");
            found.fault = Fault::Unread;
        }
    }
    if found.table_end == 0 {
        found.table_end = found.length;
    }
    Ok(found)
}

/// Extends `found.length` over the blocks beyond the recorded length that match their CRCs.
fn verify_tail(file: &dyn DiskFile, id: ReplicaId, whole: u64, found: &mut Found) {
    let from = found.recorded;
    let mut table = vec![0; ((id.len_max() - from) / BLOCK * 4) as usize];
    // Without the table it is unknown which blocks count, so none of them may be cut off.
    let Ok(read) = file.read_at(id.crc_at(from), &mut table) else {
        mark!("store: CRC table unreadable");
        found.fault = Fault::Unread;
        return;
    };
    let crcs = format::decode_crcs(&table[..read]);
    let used = crcs.iter().rposition(|crc| *crc != 0).map_or(0, |last| last + 1);
    found.table_end = from + used as u64 * BLOCK;
    let end = whole.min(found.table_end);
    let mut buffer =
        vec![0; shrunk!(PIECE_BYTES, 8 << 10).min((end.saturating_sub(from)) as usize)];
    while found.length < end {
        let len = (end - found.length).min(buffer.len() as u64) as usize;
        let piece = &mut buffer[..len];
        if file.read_exact_at(id.data_start() + found.length, piece).is_err() {
            mark!("store: unsynced tail unreadable");
            found.fault = Fault::Unread;
            return;
        }
        let piece_crcs = &crcs[((found.length - from) / BLOCK) as usize..];
        if let Some(bad) = first_bad(id, found.length, piece, piece_crcs) {
            found.length = bad;
            return;
        }
        found.length += len as u64;
    }
}
