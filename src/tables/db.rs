//! The tables for the state machine, which changes them, and the steps of checkpoints and
//! snapshots.

use super::base::{Base, Store};
use super::checkpoint::{Changes, Checkpoint, Files, Finished, Garbage};
use super::install::{Install, Installed};
use super::key::KeyBytes;
use super::scrub::Progress;
use super::view::{Level, Slot, View};
use super::{Key, KeyRow, Read, Table, TableError, raw_key, row_hash};
use bytes::Bytes;
use mooseng_core::limits::Limits;
use mooseng_core::seam::Disk;
use mooseng_core::{mark, pb};
use std::io;
use std::sync::Arc;

/// Memory that a row in the overlay takes in addition to its bytes: an entry in a tree node, the
/// header of the allocation, and unused space in both.
const SLOT_BYTES: usize = 96;

/// The tables, owned by their one writer. Reads see every write at once.
#[derive(Default)]
pub struct Db {
    pub(super) view: View,
    overlay_bytes: usize,
    /// The size of the overlay that was frozen last.
    frozen_changes: Changes,
    /// Number of rows in all tables.
    rows: u64,
    /// Bytes of all rows and their keys.
    row_bytes: u64,
    /// `None` if the tables live in memory only.
    pub(super) files: Option<Arc<Files>>,
    /// The table file; `None` before the first checkpoint.
    pub(super) store: Option<Arc<Store>>,
    /// Counts the installed snapshots. A checkpoint that began before the last one is void.
    epoch: u64,
    /// The scrub of the rows that is under way.
    pub(super) scrub: Option<Progress>,
    /// Buffers for the raw key and the row of the present change.
    key: Vec<u8>,
    row: Vec<u8>,
}

impl Db {
    /// Tables that live in memory only.
    pub fn memory() -> Db {
        Db::default()
    }

    /// Opens the tables that the last checkpoint left in `path`. Also returns the description of
    /// that checkpoint, or `None` if there is no file: then the tables are empty, and the first
    /// checkpoint creates the file.
    ///
    /// A damaged file gives [`TableError::Corrupt`]. If another master can send a snapshot, call
    /// [`Db::discard`] and open the tables again.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &str,
        limits: &Limits,
    ) -> Result<(Db, Option<pb::CheckpointMeta>), TableError> {
        let files = Arc::new(Files::new(disk, path, limits));
        files.clean()?;
        let mut db = Db::memory();
        let mut found = None;
        if files.exists()? {
            let store = files.open()?;
            let base = files.show(&store)?;
            let meta = base.meta()?;
            db.show(Some((store, base)), &meta);
            found = Some(meta);
            files.remove_note();
        }
        db.files = Some(files);
        Ok((db, found))
    }

    /// Empty tables for a snapshot that is to replace the file `path`, which is not read.
    pub fn without_rows(disk: Arc<dyn Disk>, path: &str, limits: &Limits) -> Db {
        Db { files: Some(Arc::new(Files::new(disk, path, limits))), ..Db::memory() }
    }

    /// Damage that was found in the file since it was opened.
    pub fn corruption(&self) -> Option<String> {
        self.store.as_ref().and_then(|store| store.corruption())
    }

    /// Stops all writes to the file, also those with which redb would close it later.
    pub fn retire(&mut self) {
        if let Some(store) = &self.store {
            store.retire();
        }
    }

    /// Removes a table file, durably.
    pub fn discard(disk: &dyn Disk, path: &str) -> io::Result<()> {
        disk.remove_if_present(path)?;
        disk.sync_dir(path.rsplit_once('/').map_or("", |(directory, _)| directory))
    }

    /// Sets the row of a key.
    pub fn put<T: Table>(&mut self, key: &T::Key, row: &T::Row) -> Result<(), TableError> {
        self.set_row::<T>(key, row);
        self.put_raw(false)
    }

    /// Sets the row of a key that has none. [`Db::put`] would search the levels below the overlay
    /// for the old row, and read pages of the table file for that.
    pub fn insert<T: Table>(&mut self, key: &T::Key, row: &T::Row) -> Result<(), TableError> {
        self.set_row::<T>(key, row);
        self.put_raw(true)
    }

    /// Deletes the row of a key, if there is one.
    pub fn delete<T: Table>(&mut self, key: &T::Key) -> Result<(), TableError> {
        self.set_key::<T>(key);
        self.delete_raw()
    }

    /// The first `most` rows of a range as in [`Read::range`], for work that deletes them in steps.
    /// Deleted rows stay in the overlay until the next checkpoint, and each step would pass those
    /// of all earlier ones.
    pub fn first_rows<T: Table>(
        &mut self,
        from: &T::Key,
        to: Option<&T::Key>,
        most: usize,
    ) -> Result<Vec<KeyRow<T>>, TableError> {
        let rows = self.range::<T>(from, to).take(most).collect::<Result<Vec<_>, _>>()?;
        if let Some((first, _)) = rows.first().filter(|_| rows.len() == most) {
            let [start, end] = [from, first].map(|key| KeyBytes::new(&raw_key::<T>(key)));
            self.view.gaps.insert(T::ID, (start, end));
        }
        Ok(rows)
    }

    /// The state hash: the sum of [`row_hash`] over all rows.
    pub fn hash(&self) -> u64 {
        self.view.hash
    }

    /// A view of all levels at this moment, taken in O(1).
    pub fn view(&self) -> View {
        self.view.clone()
    }

    /// Tables with the same rows, whose changes stay in memory. They are made in O(1).
    pub fn scratch(&self) -> Db {
        let Db { overlay_bytes, rows, row_bytes, .. } = *self;
        Db { view: self.view(), overlay_bytes, rows, row_bytes, ..Db::memory() }
    }

    /// Approximate memory of the overlay, bytes.
    pub fn overlay_bytes(&self) -> usize {
        self.overlay_bytes
    }

    /// Most disk space that a checkpoint of these changes takes, bytes.
    fn checkpoint_bytes(&self, changes: Changes) -> u64 {
        let Some(files) = &self.files else { return 0 };
        files.checkpoint_bytes(changes, self.row_bytes, self.file_bytes())
    }

    /// Most disk space that a checkpoint of a few rows takes, bytes; 0 if the free pages inside the
    /// table file are enough.
    pub fn least_checkpoint_bytes(&self) -> u64 {
        self.checkpoint_bytes(Changes::default())
    }

    /// By how many bytes the rows must shrink before [`Db::least_checkpoint_bytes`] is 0.
    pub fn excess_row_bytes(&self) -> u64 {
        let Some(files) = &self.files else { return 0 };
        files.excess_row_bytes(self.row_bytes, self.file_bytes())
    }

    /// Most disk space that a checkpoint of all changes since the last durable one takes, bytes; 0
    /// if there are none.
    pub fn pending_checkpoint_bytes(&self) -> u64 {
        let frozen = self.view.frozen.as_ref().map_or(Changes::default(), |_| self.frozen_changes);
        let bytes = self.overlay_bytes + frozen.bytes;
        match self.view.overlay.len() + frozen.rows {
            0 => 0,
            rows => self.checkpoint_bytes(Changes { rows, bytes }),
        }
    }

    /// Whether the checkpoint of the pending changes may take more than half of the free space.
    /// Then it should begin now, and before that no large changes should be added.
    pub fn is_checkpoint_urgent(&self) -> bool {
        let Some(files) = &self.files else { return false };
        !self.view.overlay.is_empty() && !files.has_room(self.pending_checkpoint_bytes() * 2)
    }

    /// Whether a checkpoint of the pending changes would return space to the disk.
    pub fn can_shrink(&self) -> bool {
        let Some(files) = &self.files else { return false };
        !self.view.overlay.is_empty() && files.can_shrink(self.file_bytes(), self.row_bytes)
    }

    /// Freezes the overlay for a checkpoint of the current state. Sets the state hash and the
    /// counts in `meta`. `None` while another checkpoint runs, if the tables live in memory only,
    /// or if the disk might have no room. `pressed` means that the log cannot continue without a
    /// checkpoint: then the free space is not checked.
    pub fn begin_checkpoint(
        &mut self,
        mut meta: pb::CheckpointMeta,
        pressed: bool,
    ) -> Option<Checkpoint> {
        if self.view.frozen.is_some() {
            return None;
        }
        let files = self.files.clone()?;
        files.drop_leftover();
        let changes = Changes { rows: self.view.overlay.len(), bytes: self.overlay_bytes };
        if !pressed && !files.has_room(self.checkpoint_bytes(changes)) {
            mark!("checkpoint waits for space");
            return None;
        }
        meta.state_hash = self.view.hash;
        meta.rows = self.rows;
        meta.row_bytes = self.row_bytes;
        let frozen = Arc::new(std::mem::take(&mut self.view.overlay));
        self.view.frozen = Some(frozen.clone());
        self.view.frozen_checksum = std::mem::take(&mut self.view.overlay_checksum);
        self.frozen_changes = changes;
        self.overlay_bytes = 0;
        let checksum = self.view.frozen_checksum;
        let epoch = self.epoch;
        let store = self.store.clone();
        let base = self.view.base.clone();
        Some(Checkpoint {
            files,
            epoch,
            store,
            base,
            frozen,
            changes,
            checksum,
            meta,
            is_replaced: false,
            failures: 0,
            reclaims: 0,
        })
    }

    /// Replaces the frozen overlay and the old base by the written checkpoint. Readers see this as
    /// one step.
    pub fn finish_checkpoint(&mut self, finished: Finished) -> Garbage {
        let mut garbage = Garbage { _levels: vec![finished.frozen], ..Garbage::default() };
        if let Some((store, base)) = finished.shown
            && finished.epoch == self.epoch
        {
            let view = View { overlay: Level::new(), ..self.view.clone() };
            garbage._levels.extend(self.view.frozen.take());
            self.view.base = Some(base);
            garbage._store = self.store.replace(store);
            garbage._view = Some(view);
        }
        garbage
    }

    /// Begins to receive a snapshot. The current rows stay readable. Fails with
    /// [`TableError::Snapshot`] while another snapshot is being received or installed, because both
    /// would use the same file.
    pub fn begin_install(&self) -> Result<Install, TableError> {
        Install::new(self.files.as_ref())
    }

    /// The work that goes on with the snapshot `id`, if an earlier process has
    /// [saved](Install::save) a part of it. It blocks.
    pub fn resume_install(&self, id: String) -> impl FnOnce() -> Option<Install> + use<> {
        let files = self.files.clone();
        move || Install::resume(&files?, &id)
    }

    /// Replaces all rows by those of the installed snapshot. A running checkpoint becomes void.
    pub fn finish_install(&mut self, installed: Installed) -> Garbage {
        let old = std::mem::take(&mut self.view);
        let mut garbage = Garbage { _view: Some(old), ..Garbage::default() };
        if let Some(old) = &self.store {
            old.retire();
        }
        garbage._store = self.store.take();
        self.epoch = installed.epoch;
        self.show(installed.shown, &installed.meta);
        let rows = installed.level.iter().filter_map(|(key, slot)| Some((key, slot.row()?)));
        self.overlay_bytes = rows.map(|(key, row)| slot_bytes(key.as_slice()) + row.len()).sum();
        if !installed.level.is_empty() {
            self.view.overlay_checksum = installed.meta.state_hash;
        }
        self.view.overlay = installed.level;
        garbage
    }

    /// [`Db::begin_install`] to [`Db::finish_install`] in one call.
    pub fn install(
        &mut self,
        rows: impl IntoIterator<Item = Result<(Bytes, Bytes), TableError>>,
        meta: pb::CheckpointMeta,
    ) -> Result<Garbage, TableError> {
        let mut install = self.begin_install()?;
        for row in rows {
            let (key, row) = row?;
            install.push(&key, &row)?;
        }
        let installed = install.write(meta)?.publish()?;
        Ok(self.finish_install(installed))
    }

    /// Leaves tables that cannot be read, and that no checkpoint belongs to.
    pub(super) fn forget_rows(&mut self) -> Garbage {
        let view = std::mem::take(&mut self.view);
        let garbage = Garbage { _view: Some(view), _store: self.store.take(), _levels: Vec::new() };
        self.show(None, &pb::CheckpointMeta::default());
        self.view.is_discarded = true;
        self.epoch += 1;
        garbage
    }

    /// The least disk space of a table file that is filled from a snapshot of these tables, bytes. redb
    /// fills its pages if keys ascend, and stores two offsets with each row.
    pub fn snapshot_bytes(&self) -> u64 {
        let packed = self.row_bytes + self.rows * size_of::<[u32; 2]>() as u64;
        packed + packed / 16
    }

    /// Shows the rows of a checkpoint or snapshot on disk, under an empty overlay.
    fn show(&mut self, shown: Option<(Arc<Store>, Arc<Base>)>, meta: &pb::CheckpointMeta) {
        let (store, base) = shown.unzip();
        self.view = View::new(base, meta.state_hash);
        self.store = store;
        self.scrub = None;
        self.overlay_bytes = 0;
        self.rows = meta.rows;
        self.row_bytes = meta.row_bytes;
    }

    /// Disk space of the table file, bytes; 0 without one.
    pub fn file_bytes(&self) -> u64 {
        self.store.as_ref().map_or(0, |store| store.written_bytes())
    }

    /// Puts the raw key into the buffer.
    fn set_key<T: Table>(&mut self, key: &T::Key) {
        mooseng_core::seam::cost::charge(mooseng_core::seam::cost::Cost::Change);
        self.key.clear();
        self.key.push(T::ID);
        key.encode(&mut self.key);
    }

    /// Puts the raw key and the encoded row into the buffers.
    fn set_row<T: Table>(&mut self, key: &T::Key, row: &T::Row) {
        self.set_key::<T>(key);
        self.row.clear();
        prost::Message::encode(row, &mut self.row).expect("a Vec takes any message");
    }

    /// Sets the row of the key in the buffer to the row in the buffer. `is_new` means that the key
    /// has no row.
    fn put_raw(&mut self, is_new: bool) -> Result<(), TableError> {
        let key = &*self.key;
        let row = &*self.row;
        if let Some((start, end)) = self.view.gaps.get(&key[0])
            && (start.as_slice()..end.as_slice()).contains(&key)
        {
            self.view.gaps.insert(key[0], (start.clone(), KeyBytes::new(key)));
        }
        let measure = |old: &[u8]| (old.len(), row_hash(key, old));
        let old = match self.view.overlay.get_mut(key) {
            Some(slot) => {
                let old = slot.row().map(|old| measure(old));
                let checksum = old.map_or_else(|| slot.checksum(key), |(_, hash)| hash);
                self.view.overlay_checksum = self.view.overlay_checksum.wrapping_sub(checksum);
                *slot = match slot {
                    Slot::Fresh(_) => Slot::Fresh(row.into()),
                    Slot::Gone | Slot::Changed(_) => Slot::Changed(row.into()),
                };
                self.overlay_bytes -= old.map_or(0, |(len, _)| len);
                old
            }
            None => {
                debug_assert!(
                    !is_new || !matches!(self.view.raw_below(key), Ok(Some(_))),
                    "a row that should be new replaces one"
                );
                let old =
                    if is_new { None } else { self.view.raw_below(key)?.map(|old| measure(&old)) };
                let slot = if old.is_some() { Slot::Changed } else { Slot::Fresh };
                self.view.overlay.insert(KeyBytes::new(key), slot(row.into()));
                self.overlay_bytes += slot_bytes(key);
                old
            }
        };
        self.overlay_bytes += row.len();
        self.forget(old);
        self.rows += 1;
        self.row_bytes += (self.key.len() + self.row.len()) as u64;
        let hash = row_hash(&self.key, &self.row);
        self.view.overlay_checksum = self.view.overlay_checksum.wrapping_add(hash);
        self.change_hash(hash);
        Ok(())
    }

    /// Deletes the row of the key in the buffer.
    fn delete_raw(&mut self) -> Result<(), TableError> {
        let key = &*self.key;
        let measure = |old: &[u8]| (old.len(), row_hash(key, old));
        let View { overlay, overlay_checksum: checksum, .. } = &mut self.view;
        let old = match overlay.get(key) {
            Some(Slot::Gone) => None,
            Some(Slot::Fresh(old)) => {
                let old = measure(old);
                overlay.remove(key);
                *checksum = checksum.wrapping_sub(old.1);
                self.overlay_bytes -= slot_bytes(key) + old.0;
                Some(old)
            }
            Some(Slot::Changed(old)) => {
                let old = measure(old);
                overlay.insert(KeyBytes::new(key), Slot::Gone);
                *checksum = checksum.wrapping_sub(old.1).wrapping_add(Slot::Gone.checksum(key));
                self.overlay_bytes -= old.0;
                Some(old)
            }
            None => {
                let old = self.view.raw_below(key)?.map(|old| measure(&old));
                if old.is_some() {
                    let View { overlay, overlay_checksum: checksum, .. } = &mut self.view;
                    overlay.insert(KeyBytes::new(key), Slot::Gone);
                    *checksum = checksum.wrapping_add(Slot::Gone.checksum(key));
                    self.overlay_bytes += slot_bytes(key);
                }
                old
            }
        };
        self.forget(old);
        Ok(())
    }

    /// Subtracts the replaced or deleted row, if there was one, from the counts and the state hash.
    /// `old` is its length and its hash.
    fn forget(&mut self, old: Option<(usize, u64)>) {
        if let Some((len, hash)) = old {
            self.rows -= 1;
            self.row_bytes -= (self.key.len() + len) as u64;
            self.change_hash(hash.wrapping_neg());
        }
    }

    /// Adds to the state hash for a change of the key in the buffer.
    fn change_hash(&mut self, difference: u64) {
        self.view.hash = self.view.hash.wrapping_add(difference);
        if let Some(scrub) = &mut self.scrub {
            scrub.note_change(&self.key, difference);
        }
    }
}

/// Memory that a row with this key takes in the overlay, without the row's own bytes.
fn slot_bytes(key: &[u8]) -> usize {
    SLOT_BYTES + KeyBytes::heap_bytes(key.len())
}

impl Read for Db {
    fn levels(&self) -> &View {
        &self.view
    }
}
