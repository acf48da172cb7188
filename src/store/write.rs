//! The calls that change a replica: append, sync, seal, delete. One thread at a time changes a
//! replica, and one deletes.

use super::format::{self, BLOCK, CHUNKS, Recorded, ReplicaId};
use super::open::try_cut;
use super::replica::{Progress, Replica};
use super::{Store, StoreError};
use bytes::Bytes;
use mooseng_core::checksum::block_crc;
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::seam::{self, DiskFile, MutexGuard, OpenMode};
use mooseng_core::{mark, maybe, shrunk};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// Appends of fewer bytes than this go into blocks that were written as zeros in advance: a sync
/// that makes a file longer changes the file system's metadata too and takes about twice as long
/// (measured on ext4: 240 against 130 us).
const PREWRITE_BELOW: usize = 64 << 10;
/// Bytes written as zeros at a time: as many as the replica already has, within these bounds.
const PREWRITE_MIN: u64 = 128 << 10;
/// See [`PREWRITE_MIN`].
const PREWRITE_MAX: u64 = 1 << 20;

/// An append of at least this many bytes is written past the page cache: that costs less processor
/// time, and the sync finds the bytes on the disk already.
const DIRECT_BYTES: usize = 256 << 10;
/// The write-back of an append of at least this many bytes is started early, so that the sync has
/// less to wait for.
const WRITEBACK_BYTES: usize = 256 << 10;

/// Bytes to append to a replica. Their CRCs were checked.
#[derive(Clone, Debug)]
pub struct Append {
    id: ReplicaId,
    offset: u64,
    data: Bytes,
    crcs: Vec<u32>,
    create: bool,
}

impl Append {
    /// Checks shape and CRCs, in one pass over the data. `offset` is on a block boundary, there is
    /// one CRC per block, and only the last block may be short (it is padded with zeros). `create`:
    /// the replica is created if this disk does not have it.
    pub fn checked(
        id: ReplicaId,
        offset: u64,
        data: Bytes,
        crcs: Vec<u32>,
        create: bool,
    ) -> Result<Append, StoreError> {
        let append = Append { id, offset, data, crcs, create };
        if !offset.is_multiple_of(BLOCK) {
            return Err(StoreError::Bad(format!("append to {id} at {offset}: misaligned")));
        }
        if append.crcs.len() != append.data.len().div_ceil(BLOCK_BYTES) {
            return Err(StoreError::Bad(format!("append to {id}: needs one CRC per block")));
        }
        if offset.checked_add(append.padded()).is_none_or(|end| end > id.len_max()) {
            return Err(StoreError::Bad(format!("append to {id} at {offset}: replica too long")));
        }
        let blocks = append.data.chunks(BLOCK_BYTES).zip(&append.crcs);
        for (index, (block, crc)) in (offset / BLOCK..).zip(blocks) {
            if block_crc(id.chunk, id.crc_shard(), index as u32, block) != *crc {
                mark!("store: append damaged on its way");
                let what = format!("append to {id}: block {index} does not match its CRC");
                return Err(StoreError::Corrupt(what));
            }
        }
        Ok(append)
    }

    /// The replica.
    pub fn id(&self) -> ReplicaId {
        self.id
    }

    /// Offset in the replica at which the bytes go.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Length of the replica after the append.
    pub fn end(&self) -> u64 {
        self.offset + self.padded()
    }

    /// Whether the replica is created if this disk does not have it.
    pub fn creates(&self) -> bool {
        self.create
    }

    /// Number of bytes, without the padding.
    pub fn bytes(&self) -> usize {
        self.data.len()
    }

    /// Number of bytes, with the padding.
    fn padded(&self) -> u64 {
        (self.data.len() as u64).next_multiple_of(BLOCK)
    }
}

impl Store {
    /// Appends, but not durably; returns the replica's new length. An append is accepted only at
    /// the current length, and an exact duplicate is answered as done (invariant A1). Every append
    /// begins a new block, so that no block is ever written twice (invariant A4).
    pub fn append(&self, append: &Append) -> Result<u64, StoreError> {
        self.usable()?;
        let replica = match self.find(append.id) {
            Some(replica) => replica,
            None if append.create && append.offset == 0 => self.create(append)?,
            None => return Err(StoreError::NoSuchReplica(append.id)),
        };
        self.finish_recovery(&replica)?;
        let now = replica.progress();
        if now.corrupt() {
            return Err(StoreError::Corrupt(format!("replica {} is damaged", append.id)));
        }
        if now.sealed || append.offset != now.length {
            return self.answer_duplicate(&replica, now, append);
        }
        if append.data.is_empty() {
            return Ok(now.length);
        }
        self.check_room(append.padded())?;
        let file = self.file(&replica)?;
        self.written_bytes.fetch_add(append.bytes() as u64, Ordering::Relaxed);
        let prewritten = self.prewrite(&replica, &*file, append);
        if let Err(error) = prewritten.and_then(|()| self.write_blocks(&*file, append)) {
            return Err(self.undo(&replica, &*file, append, error));
        }
        replica.update(|progress| progress.length = append.end());
        Ok(append.end())
    }

    /// Makes the file longer than a short append needs, so that the syncs of the next appends are
    /// quick.
    fn prewrite(&self, replica: &Replica, file: &dyn DiskFile, append: &Append) -> io::Result<()> {
        let now = replica.progress();
        if append.data.len() >= PREWRITE_BELOW || append.end() <= now.prewritten {
            return Ok(());
        }
        let bytes = now.length.clamp(PREWRITE_MIN, PREWRITE_MAX).min(self.limits().prewrite_bytes);
        let upto = (append.offset + bytes).min(append.id.len_max());
        if upto <= append.end() || self.check_room(bytes).is_err() {
            return Ok(());
        }
        mark!("store: blocks written as zeros");
        let mut at = append.end();
        while at < upto {
            let len = (upto - at).min(ZEROS.len() as u64);
            file.write_at(append.id.data_start() + at, &ZEROS[..len as usize])?;
            at += len;
        }
        replica.update(|progress| progress.prewritten = upto);
        Ok(())
    }

    fn write_blocks(&self, file: &dyn DiskFile, append: &Append) -> io::Result<()> {
        let start = append.id.data_start() + append.offset;
        let padding = append.padded() as usize - append.data.len();
        if padding == 0 && append.data.len() >= shrunk!(DIRECT_BYTES, 8 << 10) {
            file.write_direct_at(start, &append.data)?;
        } else if padding == 0 {
            file.write_at(start, &append.data)?;
        } else {
            mark!("store: short block padded");
            file.write_vectored_at(start, &[&append.data, &ZEROS[..padding]])?;
        }
        file.write_at(append.id.crc_at(append.offset), &format::encode_crcs(&append.crcs))?;
        if append.data.len() >= shrunk!(WRITEBACK_BYTES, 8 << 10) {
            file.writeback_hint(start, append.padded());
        }
        Ok(())
    }

    /// Cuts the file at the replica's length after a failed append, so that no part of the append
    /// can be read. Returns the answer to the append.
    fn undo(
        &self,
        replica: &Replica,
        file: &dyn DiskFile,
        append: &Append,
        error: io::Error,
    ) -> StoreError {
        let start = append.id.data_start();
        let length = append.offset;
        let answer = self.fail("append", error);
        if self.failed() {
            return answer;
        }
        match try_cut(file, start + length) {
            Ok(true) => {
                replica.update(|progress| progress.prewritten = 0);
                answer
            }
            // Leaves the cut to the seal.
            Ok(false) => {
                replica.update(|it| it.prewritten = it.prewritten.max(append.end()));
                answer
            }
            Err(error) => self.fence("append", &error),
        }
    }

    /// Answers an append that does not begin at the end of the replica, or comes after the seal:
    /// done if exactly these bytes are there already, else refused (invariant A1).
    fn answer_duplicate(
        &self,
        replica: &Arc<Replica>,
        now: Progress,
        append: &Append,
    ) -> Result<u64, StoreError> {
        let wrong = StoreError::WrongOffset {
            id: append.id,
            offset: append.offset,
            length: now.length,
            sealed: now.sealed,
        };
        if append.end() > now.length {
            return Err(wrong);
        }
        let mut stored = vec![0; append.crcs.len() * 4];
        let file = self.file(replica)?;
        file.read_exact_at(append.id.crc_at(append.offset), &mut stored)
            .map_err(|error| StoreError::Read(format!("{}: {error}", append.id)))?;
        if format::decode_crcs(&stored) != append.crcs {
            return Err(wrong);
        }
        mark!("store: duplicate append answered as done");
        Ok(now.length)
    }

    fn create(&self, append: &Append) -> Result<Arc<Replica>, StoreError> {
        let id = append.id;
        self.not_disowned(id)?;
        self.check_room(append.padded() + id.data_start())?;
        self.ensure_dir(&id.dir())?;
        let opened = self.disk().open(&id.path(), OpenMode::Create);
        let file = opened.map_err(|e| self.fail_open("create", e))?;
        // The file is emptied first, because an earlier create that failed half-way may have left
        // it.
        let header = format::encode_header(id, Recorded::default());
        if let Err(error) = file.set_len(0).and_then(|()| file.write_at(0, &header)) {
            let answer = self.fail("create", error);
            let _ = self.disk().remove(&id.path());
            self.lock_unsynced().insert(id.dir());
            return Err(answer);
        }
        let replica = Replica::new(id, Progress::default());
        replica.hold(file);
        self.lock_replicas().insert(id, replica.clone());
        // A delete first disowns the replica and then looks for it. So either it finds the replica
        // that was inserted here, or this check fails.
        if let Err(answer) = self.not_disowned(id) {
            self.lock_replicas().remove(&id);
            let _ = self.disk().remove(&id.path());
            self.lock_unsynced().insert(id.dir());
            return Err(answer);
        }
        self.note_opened(&replica);
        Ok(replica)
    }

    /// Refuses if the masters have deleted this replica.
    pub(super) fn not_disowned(&self, id: ReplicaId) -> Result<(), StoreError> {
        if !self.lock_deleted().contains(id) {
            return Ok(());
        }
        mark!("store: append or rebuild came after the delete");
        Err(StoreError::NoSuchReplica(id))
    }

    /// Creates the directory if this disk does not have it.
    pub(super) fn ensure_dir(&self, dir: &str) -> Result<(), StoreError> {
        if self.lock_dirs().contains_key(dir) {
            return Ok(());
        }
        self.disk().create_dir(dir).map_err(|e| self.fail_open("create directory", e))?;
        self.lock_dirs().insert(dir.to_owned(), false);
        Ok(())
    }

    /// Makes everything appended so far to these replicas durable: one fdatasync for each, and for
    /// a new replica also a sync of its directory. Returns the durable length of each, in order.
    pub fn sync(&self, ids: &[ReplicaId]) -> Vec<Result<u64, StoreError>> {
        let synced: Vec<_> = ids.iter().map(|id| self.sync_data(*id)).collect();
        let replicas = synced.iter().flatten().map(|(replica, _)| replica);
        let dirs: BTreeSet<String> =
            replicas.filter(|r| !r.progress().named).map(|r| r.id.dir()).collect();
        let named = self.sync_names(&dirs);
        synced
            .into_iter()
            .map(|synced| {
                let (replica, length) = synced?;
                named.clone()?;
                replica.update(|progress| {
                    progress.durable = progress.durable.max(length);
                    progress.named = true;
                });
                Ok(length)
            })
            .collect()
    }

    fn sync_data(&self, id: ReplicaId) -> Result<(Arc<Replica>, u64), StoreError> {
        let replica = self.found(id)?;
        self.finish_recovery(&replica)?;
        let now = replica.progress();
        if now.durable == now.length && now.named {
            return Ok((replica, now.length));
        }
        self.usable()?;
        let file = self.file(&replica)?;
        // The header may record only the length that an earlier sync made durable. This sync makes
        // the header durable.
        if now.durable >= now.recorded + self.limits().recorded_lag_bytes {
            let recorded = Recorded { synced: now.durable, sealed: false };
            match self.write_header(&*file, id, recorded) {
                Ok(()) => replica.update(|progress| progress.recorded = now.durable),
                // An older length only makes the next start check more blocks.
                Err(StoreError::NoSpace(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.syncs.fetch_add(1, Ordering::Relaxed);
        file.sync_data().map_err(|e| self.fence("sync", &e))?;
        Ok((replica, now.length))
    }

    /// Overwrites a replica's header. btrfs needs space even for that.
    fn write_header(
        &self,
        file: &dyn DiskFile,
        id: ReplicaId,
        recorded: Recorded,
    ) -> Result<(), StoreError> {
        file.write_at(0, &format::encode_header(id, recorded)).map_err(|e| self.fail("header", e))
    }

    /// Makes the names in these directories durable, and the names of the directories themselves if
    /// they are new.
    pub(super) fn sync_names(&self, dirs: &BTreeSet<String>) -> Result<(), StoreError> {
        if dirs.is_empty() {
            return Ok(());
        }
        let not_durable = |known: &BTreeMap<String, bool>| -> Vec<String> {
            known.iter().filter(|(_, durable)| !**durable).map(|(dir, _)| dir.clone()).collect()
        };
        let new = not_durable(&self.lock_dirs());
        let failed =
            |e: io::Error| self.busy(&e).unwrap_or_else(|| self.fence("sync directory", &e));
        if new.iter().any(|dir| dirs.contains(dir)) {
            self.disk().sync_dir(CHUNKS).map_err(failed)?;
            // Marks only the directories listed above: one created after the sync began may not be
            // durable yet.
            let mut known = self.lock_dirs();
            known.extend(new.into_iter().map(|dir| (dir, true)));
        }
        for dir in dirs {
            self.disk().sync_dir(dir).map_err(failed)?;
        }
        // The kernel may have given a directory's error to another thread.
        self.usable()
    }

    /// Fixes the replica's length at `length`, rounded up to a block, durably; what lies beyond is
    /// cut off. Refused if the replica is shorter, or sealed at another length.
    pub fn seal(&self, id: ReplicaId, length: u64) -> Result<u64, StoreError> {
        self.usable()?;
        let replica = self.found(id)?;
        self.finish_recovery(&replica)?;
        let now = replica.progress();
        let asked = length.min(id.len_max()).next_multiple_of(BLOCK);
        if now.length < asked {
            return Err(StoreError::NotDurable { id, length: now.length, wanted: length });
        }
        if now.sealed {
            let what = format!("replica {id} is sealed at {}, not at {length}", now.length);
            return if now.length == asked { Ok(asked) } else { Err(StoreError::Bad(what)) };
        }
        // This must be an error: an answer with the replica's length would look like a successful
        // seal.
        if now.corrupt() {
            return Err(StoreError::Corrupt(format!("replica {id} is damaged")));
        }
        self.sync(&[id]).swap_remove(0)?;
        self.end_at(&replica, asked)?;
        // The open file may hold a second descriptor, for writes past the page cache, which is not
        // needed any more. Readers open the file again.
        self.close_file(&replica);
        Ok(asked)
    }

    /// Seals a synced replica at `asked`, and cuts the rest of its file.
    fn end_at(&self, replica: &Arc<Replica>, asked: u64) -> Result<(), StoreError> {
        let id = replica.id;
        let now = replica.progress();
        let file = self.file(replica)?;
        // The header must be durable before the cut. Otherwise a crash in between could leave a
        // file that is shorter than its header records, and the replica would count as damaged.
        self.write_header(&*file, id, Recorded { synced: asked, sealed: true })?;
        file.sync_data().map_err(|e| self.fence("seal", &e))?;
        replica.update(|progress| {
            *progress = Progress {
                length: asked,
                durable: asked,
                recorded: asked,
                sealed: true,
                prewritten: 0,
                ..*progress
            };
        });
        maybe!(asked < now.length, "store: seal cut off an uncommitted tail");
        if asked < now.length.max(now.prewritten) {
            try_cut(&*file, id.data_start() + asked).map_err(|e| self.fence("seal", &e))?;
        }
        Ok(())
    }

    /// Removes replicas durably; one that is not here counts as removed. Refused with
    /// [`StoreError::Busy`] while one of them is being built, because the build creates and removes
    /// a file under the same name.
    pub fn delete(&self, ids: &[ReplicaId]) -> Result<(), StoreError> {
        // The files stay on a failed disk. They leave its list, which so tells what the cluster
        // still needs of it.
        self.usable()
            .inspect_err(|_| ids.iter().for_each(|id| _ = self.lock_replicas().remove(id)))?;
        ids.iter().try_for_each(|id| self.not_being_built(*id))?;
        // An earlier delete may have removed files and failed to sync their directories. When the
        // master repeats it, there is nothing left to remove, so these directories are synced here.
        let mut dirs = std::mem::take(&mut *self.lock_unsynced());
        for id in ids {
            let Some(replica) = self.lock_replicas().remove(id) else {
                mark!("store: replica to delete is gone already");
                continue;
            };
            self.begin_step();
            match self.disk().remove_if_present(&id.path()) {
                // Without the replica in the list, the repeated command would leave its file.
                Err(error) if seam::is_full(&error) => {
                    self.lock_replicas().insert(*id, replica);
                    self.lock_unsynced().extend(dirs);
                    return Err(self.fail("delete", error));
                }
                removed => removed.map_err(|e| self.fence("delete", &e))?,
            }
            self.lock_bad().remove(id);
            dirs.insert(id.dir());
        }
        self.sync_names(&dirs).inspect_err(|_| self.lock_unsynced().extend(dirs))
    }

    /// Refuses with [`StoreError::Busy`] while this replica is being built.
    pub(super) fn not_being_built(&self, id: ReplicaId) -> Result<(), StoreError> {
        if !self.lock_building().contains_key(&id) {
            return Ok(());
        }
        mark!("store: delete refused during a build");
        Err(StoreError::Busy(self.describe()))
    }

    pub(super) fn lock_unsynced(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.unsynced.lock()
    }

    /// Makes everything durable and records it in the headers, so that the next start has nothing
    /// to check.
    pub fn close(&self) -> Result<(), StoreError> {
        self.usable()?;
        self.quota.release_ballast();
        let all: Vec<Arc<Replica>> = self.lock_replicas().values().cloned().collect();
        for replica in all {
            let now = replica.progress();
            let is_recorded = now.clean() && now.recorded == now.length;
            if (is_recorded && now.prewritten <= now.length) || now.unknown() || now.awaits_recovery
            {
                continue;
            }
            self.sync(&[replica.id]).swap_remove(0)?;
            let recorded = Recorded { synced: now.length, sealed: false };
            let file = self.file(&replica)?;
            match self.write_header(&*file, replica.id, recorded) {
                // The next start checks its blocks instead. The other replicas must still be synced.
                Err(StoreError::NoSpace(_)) => continue,
                written => written?,
            }
            if now.prewritten > now.length {
                let end = replica.id.data_start() + now.length;
                try_cut(&*file, end).map_err(|e| self.fence("header", &e))?;
            }
            replica.update(|progress| {
                progress.recorded = now.length;
                progress.prewritten = 0;
            });
        }
        Ok(())
    }
}
