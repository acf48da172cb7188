//! Builds a replica from the bytes of others. Its file has another name until it is whole, verified
//! and durable, so that a half-built one is never taken for a replica.

use super::format::{self, BLOCK, Recorded, ReplicaId};
use super::open::{PIECE_BYTES, first_bad};
use super::punch::hole_bytes;
use super::replica::{Progress, Replica};
use super::{Store, StoreError};
use mooseng_core::checksum::{block_crcs, hole_crc};
use mooseng_core::mark;
use mooseng_core::seam::MutexGuard;
use mooseng_core::seam::{DiskFile, OpenMode};
use mooseng_core::shrunk;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A replica that is being built. If it is dropped before [`Build::finish`], its file is removed.
pub struct Build {
    store: Arc<Store>,
    id: ReplicaId,
    file: Arc<dyn DiskFile>,
    crcs: Vec<u32>,
    finished: bool,
}

impl Store {
    /// Begins to build a replica of `length` bytes. A file that an earlier attempt left is
    /// replaced.
    pub fn build(self: &Arc<Store>, id: ReplicaId, length: u64) -> Result<Build, StoreError> {
        self.usable()?;
        if length > id.len_max() || !length.is_multiple_of(BLOCK) {
            return Err(StoreError::Bad(format!("replica {id} cannot be {length} bytes long")));
        }
        self.check_room(length + id.data_start())?;
        self.ensure_dir(&id.dir())?;
        match self.lock_building().entry(id) {
            Entry::Occupied(_) => return Err(StoreError::Busy(self.describe())),
            Entry::Vacant(place) => drop(place.insert(false)),
        }
        // The masters may have deleted the replica before this command arrived, or may do so now.
        // `disown` first notes the id as deleted and then looks for a build. Here the build is
        // noted first, so one of the two notices the other.
        self.not_disowned(id).inspect_err(|_| self.end_build(id))?;
        let opened = self.disk().open(&id.build_path(), OpenMode::Create);
        let opened = opened.map_err(|error| self.fail_open("create", error));
        let empty = |file: Arc<dyn DiskFile>| match file.set_len(0) {
            Ok(()) => Ok(file),
            Err(error) => Err(self.fail("create", error)),
        };
        let file = opened.and_then(empty).inspect_err(|_| self.end_build(id))?;
        Ok(Build { store: self.clone(), id, file, crcs: Vec::new(), finished: false })
    }

    /// Whether a [`Build`] of this replica exists.
    pub fn is_building(&self, id: ReplicaId) -> bool {
        self.lock_building().contains_key(&id)
    }

    /// Number of [`Build`]s.
    pub fn builds(&self) -> usize {
        self.lock_building().len()
    }

    /// A disk that joins a running server learns from another one which replicas the masters have
    /// deleted.
    pub fn disown_like(&self, other: &Store) {
        *self.lock_deleted() = other.lock_deleted().clone();
    }

    fn end_build(&self, id: ReplicaId) {
        self.lock_building().remove(&id);
    }

    pub(super) fn lock_building(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, bool>> {
        self.building.lock()
    }

    /// The masters have deleted this replica: a build under its id does not finish, and neither an
    /// append nor a rebuild that arrives late creates it. Called before [`delete`](Store::delete).
    pub fn disown(&self, id: ReplicaId) {
        self.lock_deleted().insert(id);
        if let Some(disowned) = self.lock_building().get_mut(&id) {
            *disowned = true;
        }
    }
}

impl Build {
    /// Bytes written until now.
    pub fn length(&self) -> u64 {
        self.crcs.len() as u64 * BLOCK
    }

    /// Adds whole blocks and computes their CRCs. `holes[i]`: block `i` is a hole, whatever its
    /// bytes are.
    pub fn write(&mut self, data: &[u8], holes: &[bool]) -> Result<(), StoreError> {
        let id = self.id;
        let at = self.length();
        // The masters have deleted the replica since the build began.
        if self.store.lock_building().get(&id) != Some(&false) {
            return Err(StoreError::NoSuchReplica(id));
        }
        self.store.written_bytes.fetch_add(data.len() as u64, std::sync::atomic::Ordering::Relaxed);
        let end = at + data.len() as u64;
        if !end.is_multiple_of(BLOCK) || end > id.len_max() {
            return Err(StoreError::Bad(format!("replica {id}: data is misaligned or too long")));
        }
        let first = (at / BLOCK) as u32;
        let mut crcs = block_crcs(id.chunk, id.crc_shard(), first, data);
        for (i, crc) in crcs.iter_mut().enumerate().filter(|(i, _)| holes.get(*i) == Some(&true)) {
            *crc = hole_crc(id.chunk, id.crc_shard(), first + i as u32);
        }
        let mut rest = data;
        let mut place = id.data_start() + at;
        for run in runs(holes, data.len() / BLOCK as usize) {
            let (bytes, after) = rest.split_at(run.blocks * BLOCK as usize);
            if !run.hole {
                self.file.write_at(place, bytes).map_err(|e| self.store.fail("rebuild", e))?;
                self.file.writeback_hint(place, bytes.len() as u64);
            }
            place += bytes.len() as u64;
            rest = after;
        }
        self.crcs.extend(crcs);
        Ok(())
    }

    /// Makes the replica durable, reads it back from the disk and checks every block (invariant
    /// A7). Only then the file gets the replica's name, and that is made durable too. Returns the
    /// replica's length.
    pub fn finish(mut self) -> Result<u64, StoreError> {
        let store = self.store.clone();
        let id = self.id;
        let length = self.length();
        store.usable()?;
        let table = format::encode_crcs(&self.crcs);
        let header = format::encode_header(id, Recorded { synced: length, sealed: true });
        self.file
            .write_at(id.crc_at(0), &table)
            .and_then(|()| self.file.write_at(0, &header))
            .map_err(|e| store.fail("rebuild", e))?;
        // The CRC table has its full size even if the replica is empty.
        self.file.set_len(id.data_start() + length).map_err(|e| store.fail("rebuild", e))?;
        self.file.sync_data().map_err(|e| store.fence("rebuild", &e))?;
        self.file.forget_cached();
        self.reads_back(0, &header)?;
        self.reads_back(id.crc_at(0), &table)?;
        self.verify()?;
        self.publish()?;
        let progress = Progress {
            length,
            durable: length,
            recorded: length,
            sealed: true,
            named: true,
            hole_bytes: hole_bytes(&*self.file, length),
            ..Progress::default()
        };
        let building = store.lock_building();
        if building.get(&id) != Some(&false) {
            mark!("store: replica deleted while it was built");
            // The lock is not held while this thread waits for the disk.
            drop(building);
            self.unpublish()?;
            return Err(StoreError::NoSuchReplica(id));
        }
        let before = store.lock_replicas().insert(id, Replica::new(id, progress));
        if before.is_some() {
            // A repeated command finds the replica of an earlier build damaged, and builds it
            // again.
            mark!("store: rebuilt over an older try");
        }
        store.lock_bad().remove(&id);
        drop(building);
        Ok(length)
    }

    /// Renames the file to the replica's name, durably.
    fn publish(&mut self) -> Result<(), StoreError> {
        let store = &self.store;
        let id = self.id;
        // On a full disk the directory may lack a block for the name; the disk has not failed then.
        let renamed = store.disk().rename(&id.build_path(), &id.path());
        renamed.map_err(|e| store.fail("rebuild", e))?;
        self.finished = true;
        store.sync_names(&BTreeSet::from([id.dir()])).inspect_err(|_| {
            // The build was not acknowledged, so its file is removed, and the leader has the
            // replica built again.
            if !store.failed() && store.find(id).is_none() {
                let _ = self.unpublish();
            }
        })
    }

    /// Removes the finished file. Its name may be durable already, so the removal must become
    /// durable too: the next delete on this disk syncs the directory. Deletes of this replica are
    /// refused until the build has ended.
    fn unpublish(&self) -> Result<(), StoreError> {
        let store = &self.store;
        let id = self.id;
        let removed = store.disk().remove(&id.path());
        store.lock_unsynced().insert(id.dir());
        removed.map_err(|error| store.fence("delete", &error))
    }

    /// Checks that these bytes are in the file. Used for the header and the CRC table, which have
    /// no block CRCs.
    fn reads_back(&self, at: u64, wanted: &[u8]) -> Result<(), StoreError> {
        let mut there = vec![0; wanted.len()];
        self.file
            .read_exact_at(at, &mut there)
            .map_err(|e| StoreError::Read(format!("replica {}: {e}", self.id)))?;
        if there != wanted {
            mark!("store: rebuilt replica does not read back");
            let what = format!("replica {}: read-back verification failed at offset {at}", self.id);
            return Err(StoreError::Corrupt(what));
        }
        Ok(())
    }

    fn verify(&self) -> Result<(), StoreError> {
        let mut buffer = vec![0; shrunk!(PIECE_BYTES, 8 << 10).min(self.length() as usize)];
        let blocks_per_piece = shrunk!(PIECE_BYTES, 8 << 10) / BLOCK as usize;
        for (piece, crcs) in self.crcs.chunks(blocks_per_piece.max(1)).enumerate() {
            let first = piece * blocks_per_piece;
            let data = &mut buffer[..crcs.len() * BLOCK as usize];
            let at = self.id.data_start() + first as u64 * BLOCK;
            self.file
                .read_exact_at(at, data)
                .map_err(|e| StoreError::Read(format!("replica {}: {e}", self.id)))?;
            if let Some(bad) = first_bad(self.id, first as u64 * BLOCK, data, crcs) {
                mark!("store: rebuilt replica does not read back");
                let what = format!(
                    "replica {}: read-back verification failed at block {}",
                    self.id,
                    bad / BLOCK
                );
                return Err(StoreError::Corrupt(what));
            }
        }
        Ok(())
    }
}

/// Consecutive blocks that are all holes, or all not.
struct Run {
    hole: bool,
    blocks: usize,
}

/// Cuts `blocks` blocks into runs.
fn runs(holes: &[bool], blocks: usize) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for block in 0..blocks {
        let hole = holes.get(block) == Some(&true);
        match runs.last_mut() {
            Some(run) if run.hole == hole => run.blocks += 1,
            _ => runs.push(Run { hole, blocks: 1 }),
        }
    }
    runs
}

impl Drop for Build {
    fn drop(&mut self) {
        if !self.finished && !self.store.failed() {
            let _ = self.store.disk().remove(&self.id.build_path());
        }
        self.store.end_build(self.id);
    }
}
