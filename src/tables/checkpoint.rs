//! Writes a frozen overlay to disk while the state machine puts further changes into a new overlay.
//!
//! **A full disk.** Unused pages inside the table file count as free space. When most of the file
//! is unused, the next checkpoint writes all rows to a new file instead, and so returns the space
//! to the disk. If a checkpoint finds the disk full all the same, it changes nothing: reads and
//! changes continue, and the same checkpoint is tried again. Only the log cannot be purged
//! meanwhile. Before the next attempt, unused pages are returned to the disk (`reclaim`).
//!
//! After such an attempt the table file must be opened again. redb then no longer protects the
//! pages that only older views read. While there are such views, for example of a snapshot that is
//! being sent, the checkpoint writes a new file. If the disk has no room for one, the checkpoint
//! waits until these views are dropped ([`View::is_in_the_way`]).

use super::TableError;
use super::base::{Base, Fill, Store};
use super::view::{Level, View};
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::seam::Disk;
use mooseng_core::seam::Mutex;
use mooseng_core::{guard, mark, maybe, pb};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// A checkpoint writes a new table file if the old one is larger than its rows times this factor,
/// plus a fixed slack.
const REWRITE_FACTOR: u64 = 4;

/// How often one checkpoint returns unused pages. The second time gets those that the first had no
/// space to free. More would only lose pages: another program may take their blocks, and btrfs frees
/// an extent only as a whole.
const RECLAIMS_MAX: u32 = 2;

/// How much a checkpoint has to write.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Changes {
    pub(super) rows: usize,
    /// The memory that these rows take in the overlay.
    pub(super) bytes: usize,
}

/// The table file and its temporary files, and who uses them.
pub(super) struct Files {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: String,
    cache_bytes: usize,
    slack_bytes: u64,
    /// Counts the installed snapshots. A checkpoint that began before the last one is void. Locked
    /// while a checkpoint or a snapshot changes the table file.
    pub(super) epoch: Mutex<u64>,
    /// A block of the table file has rotted, so the next checkpoint should write a new file.
    pub(super) has_rot: AtomicBool,
    /// Whether a snapshot uses the temporary file.
    installing: Mutex<bool>,
    /// Whether that file, if it exists, is of an earlier process or for the next one.
    may_have_leftover: Mutex<bool>,
    /// All states of the table file that readers may still use.
    shown: Mutex<Vec<Weak<Base>>>,
}

impl Files {
    pub(super) fn new(disk: Arc<dyn Disk>, path: &str, limits: &Limits) -> Files {
        Files {
            disk,
            path: path.to_owned(),
            cache_bytes: limits.redb_cache_bytes,
            slack_bytes: limits.table_slack_bytes,
            epoch: Mutex::new(0),
            has_rot: AtomicBool::new(false),
            installing: Mutex::default(),
            may_have_leftover: Mutex::new(true),
            shown: Mutex::default(),
        }
    }

    /// Removes the unfinished checkpoint that a crash left behind.
    pub(super) fn clean(&self) -> Result<(), TableError> {
        self.disk.remove_if_present(&self.temporary("new")).map_err(|e| self.io_error(e))
    }

    /// Removes the unfinished snapshot of an earlier process, which this one has not gone on with.
    pub(super) fn drop_leftover(&self) {
        let mut may_have = self.may_have_leftover.lock();
        if std::mem::take(&mut *may_have) {
            let _ = self.disk.remove(&self.temporary("install"));
        }
    }

    /// Opens that snapshot, if there is one and it is intact.
    pub(super) fn open_leftover(self: &Arc<Files>) -> Option<(Arc<Store>, InstallLock)> {
        let may_have = *self.may_have_leftover.lock();
        let lock = may_have.then(|| self.begin_install())?.ok()?;
        Some((Store::open(&*self.disk, &self.temporary("install"), self.cache_bytes).ok()?, lock))
    }

    /// Makes the names of the files durable.
    pub(super) fn sync_names(&self) -> Result<(), TableError> {
        self.disk.sync_dir(self.directory()).map_err(|error| self.io_error(error))
    }

    pub(super) fn exists(&self) -> Result<bool, TableError> {
        self.disk.exists(&self.path).map_err(|error| self.io_error(error))
    }

    /// Opens the file. First makes its name durable, in case an earlier process was killed before
    /// it could.
    pub(super) fn open(&self) -> Result<Arc<Store>, TableError> {
        self.sync_names()?;
        Store::open(&*self.disk, &self.path, self.cache_bytes)
    }

    /// Says so if the table file was deleted, which its open descriptor hides until the next start.
    pub(super) fn lost_name(&self) -> Option<String> {
        let is_gone = self.disk.exists(&self.path).is_ok_and(|exists| !exists);
        is_gone.then(|| format!("{}/{} was deleted", self.disk.describe(), self.path))
    }

    /// Creates a temporary file.
    pub(super) fn create(&self, suffix: &str) -> Result<Arc<Store>, TableError> {
        Store::create(&*self.disk, &self.temporary(suffix), &self.path, self.cache_bytes)
    }

    /// Reserves the temporary file for one snapshot.
    pub(super) fn begin_install(self: &Arc<Files>) -> Result<InstallLock, TableError> {
        let mut installing = self.installing.lock();
        if *installing {
            mark!("snapshot refused while another one is being installed");
            return Err(TableError::Snapshot("another one is being installed"));
        }
        (*installing, *self.may_have_leftover.lock()) = (true, false);
        Ok(InstallLock(self.clone()))
    }

    /// The present rows of a store, for readers.
    pub(super) fn show(&self, store: &Arc<Store>) -> Result<Arc<Base>, TableError> {
        let base = store.base()?;
        let mut shown = self.shown.lock();
        shown.retain(|base| base.strong_count() > 0);
        shown.push(Arc::downgrade(&base));
        Ok(base)
    }

    /// Other states of the same file that readers still use.
    fn other_readers(&self, base: &Arc<Base>) -> Vec<Arc<Base>> {
        let shown = self.shown.lock().clone();
        let others = shown.iter().filter_map(Weak::upgrade);
        others.filter(|other| !Arc::ptr_eq(other, base) && other.is_same_file(base)).collect()
    }

    /// Replaces the table file by a temporary file, which must be durable. After a crash there is
    /// one or the other.
    pub(super) fn publish(&self, suffix: &str) -> Result<(), TableError> {
        let renamed = self.disk.rename(&self.temporary(suffix), &self.path);
        let durable = renamed.and_then(|()| self.disk.sync_dir(self.directory()));
        durable.map_err(|error| self.io_error(error))?;
        self.has_rot.store(false, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn directory(&self) -> &str {
        self.path.rsplit_once('/').map_or("", |(directory, _)| directory)
    }

    /// Whether to write all rows to a new file, because the old one has rotted or is too large.
    fn should_rewrite(&self, store: &Store, row_bytes: u64) -> bool {
        let has_rot = self.has_rot.load(Ordering::Relaxed);
        has_rot && self.has_room(self.rewrite_bytes(row_bytes))
            || self.can_shrink(store.written_bytes(), row_bytes)
    }

    /// Whether a new file would be much smaller than one of `file` bytes, and the disk has room for
    /// it. On a nearly full disk it need only be smaller.
    pub(super) fn can_shrink(&self, file: u64, row_bytes: u64) -> bool {
        if file <= row_bytes * 3 + self.slack_bytes / 8 {
            return false;
        }
        let Ok(space) = self.disk.space() else { return false };

        let is_nearly_full = space.free < (file / 2).max(self.slack_bytes * 2);
        let pays = file > row_bytes * REWRITE_FACTOR + self.slack_bytes || is_nearly_full;
        pays && space.free > self.rewrite_bytes(row_bytes)
    }

    /// Approximate disk space of a new file with all rows, bytes.
    fn rewrite_bytes(&self, row_bytes: u64) -> u64 {
        row_bytes * 2 + self.slack_bytes / 4
    }

    /// Most space that the rows can use in a table file, bytes. A page may be only a third full,
    /// and redb needs some space for itself.
    fn used_bytes_max(&self, row_bytes: u64) -> u64 {
        row_bytes * 3 + self.slack_bytes / 4
    }

    /// Most disk space that a checkpoint takes, bytes, if the table file has `file` bytes. Unused
    /// pages of the file are taken first.
    pub(super) fn checkpoint_bytes(&self, changes: Changes, row_bytes: u64, file: u64) -> u64 {
        let unused = file.saturating_sub(self.used_bytes_max(row_bytes));
        self.copied_bytes(changes, row_bytes).saturating_sub(unused)
    }

    /// Most bytes of pages that a checkpoint writes. Each changed row may copy a page and a half, and
    /// redb rounds a large row up to a power of two. But no more pages are written than the rows have.
    fn copied_bytes(&self, changes: Changes, row_bytes: u64) -> u64 {
        let copied = changes.rows as u64 * BLOCK_BYTES as u64 * 3 / 2;
        let pages = copied + changes.bytes as u64 * 2;
        pages.min(row_bytes * 3) + self.slack_bytes / 4
    }

    /// By how many bytes the rows must shrink before the file's unused pages are enough for a small
    /// checkpoint.
    pub(super) fn excess_row_bytes(&self, row_bytes: u64, file: u64) -> u64 {
        (self.used_bytes_max(row_bytes) + self.slack_bytes / 4).saturating_sub(file).div_ceil(3)
    }

    /// Whether this much disk space is free. If the disk cannot tell, it counts as free.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        self.disk.space().map_or(true, |space| space.free >= bytes)
    }

    pub(super) fn temporary(&self, suffix: &str) -> String {
        format!("{}.{suffix}", self.path)
    }

    pub(super) fn io_error(&self, error: io::Error) -> TableError {
        TableError::Io { file: format!("{}/{}", self.disk.describe(), self.path), error }
    }
}

/// The right to use the temporary file for a snapshot. Only one snapshot may have it: a second one
/// would replace the file, and then the first one would publish the wrong rows. Dropping this
/// removes the file, which may take long.
pub(super) struct InstallLock(Arc<Files>);

impl InstallLock {
    /// Lets the file survive a power loss.
    pub(super) fn sync_name(&self) -> Result<(), TableError> {
        self.0.sync_names()
    }

    /// Leaves the file to the next process.
    pub(super) fn leave(&self) {
        *self.0.may_have_leftover.lock() = true;
    }

    /// Replaces the table file by the temporary file, which must be durable. Returns the new epoch
    /// and the rows.
    pub(super) fn publish(self, store: &Arc<Store>) -> Result<(u64, Arc<Base>), TableError> {
        let base = self.0.show(store)?;
        let mut epoch = self.0.epoch.lock();
        self.0.publish("install")?;
        self.0.remove_note();
        *epoch += 1;
        Ok((*epoch, base))
    }
}

impl Drop for InstallLock {
    fn drop(&mut self) {
        let mut installing = self.0.installing.lock();
        // After `publish` no file has this name. If a removal fails, the next process removes the
        // file.
        if !*self.0.may_have_leftover.lock() {
            let _ = self.0.disk.remove(&self.0.temporary("install"));
        }
        *installing = false;
    }
}

/// A checkpoint that is being written. Created by [`super::Db::begin_checkpoint`].
#[must_use = "write the checkpoint and finish it"]
pub struct Checkpoint {
    pub(super) files: Arc<Files>,
    pub(super) epoch: u64,
    pub(super) store: Option<Arc<Store>>,
    pub(super) base: Option<Arc<Base>>,
    pub(super) frozen: Arc<Level>,
    /// The size of `frozen`.
    pub(super) changes: Changes,
    /// The checksum of `frozen`.
    pub(super) checksum: u64,
    pub(super) meta: pb::CheckpointMeta,
    /// An attempt that has failed may have taken the name of the table file from `store`.
    pub(super) is_replaced: bool,
    /// Number of attempts that have failed.
    pub(super) failures: u32,
    /// How often this checkpoint has returned unused pages to the disk.
    pub(super) reclaims: u32,
}

/// A durable checkpoint. [`super::Db::finish_checkpoint`] shows it to readers.
#[must_use = "pass the finished checkpoint to the tables"]
pub struct Finished {
    pub(super) epoch: u64,
    pub(super) shown: Option<(Arc<Store>, Arc<Base>)>,
    pub(super) frozen: Arc<Level>,
}

/// Rows that the tables no longer need. Dropping them takes long (100 ms for a million rows), so do
/// it outside of the runtime's threads: `seam::blocking(move || drop(garbage))`.
#[must_use = "drop it on another thread"]
#[derive(Default)]
pub struct Garbage {
    pub(super) _levels: Vec<Arc<Level>>,
    pub(super) _view: Option<View>,
    pub(super) _store: Option<Arc<Store>>,
}

impl Checkpoint {
    /// Writes the checkpoint; blocks until it is durable. If this fails because the disk is full
    /// ([`TableError::is_full`]) or for want of a file descriptor, readers continue, and the call
    /// can be repeated. Rows that have changed in memory never reach the disk.
    pub fn write(&mut self) -> Result<Finished, TableError> {
        super::scrub::verify_level(&self.frozen, self.checksum)?;

        let files = self.files.clone();
        let epoch = files.epoch.lock();
        let shown = if *epoch == self.epoch {
            Some(self.write_alone().inspect_err(|_| self.failures += 1)?)
        } else {
            mark!("checkpoint void after install");
            None
        };
        Ok(Finished { epoch: self.epoch, shown, frozen: self.frozen.clone() })
    }

    /// Writes the changed rows to the table file, or all rows to a new one.
    fn write_alone(&mut self) -> Result<(Arc<Store>, Arc<Base>), TableError> {
        let store = match self.writable()? {
            // The disk has filled up just after an earlier attempt's commit. Readers still use the
            // pages that this commit has freed, so the next checkpoint must wait for them too.
            Some(store) if self.failures > 0 && store.base()?.meta()? == self.meta => {
                mark!("table checkpoint found committed");
                store.blocks.spoil();
                store
            }
            Some(store) if !self.wants_rewrite(&store) => {
                store.apply(&self.frozen, &self.meta)?;
                store
            }
            _ => self.rewrite().inspect_err(|error| {
                if error.is_full() {
                    mark!("table file not written anew, the disk is full");
                    // The unfinished file may have taken the last free blocks of the disk. If it
                    // cannot be removed, the next start removes it.
                    let _ = self.files.disk.remove(&self.files.temporary("new"));
                }
            })?,
        };
        let base = self.files.show(&store)?;
        #[cfg(any(feature = "sim", test))]
        verify(&base, &self.meta)?;
        Ok((store, base))
    }

    /// The space that either way takes is only an estimate, so after a failure they take turns.
    fn wants_rewrite(&self, store: &Store) -> bool {
        self.failures.is_multiple_of(2) && self.files.should_rewrite(store, self.meta.row_bytes)
    }

    /// The table file, if a transaction may change it; `None` if all rows must be written to a new
    /// file.
    ///
    /// After a transaction that found the disk full, the file must be opened again. The new store
    /// does not know the readers of the old one. It is told to keep the pages of the newest rows
    /// ([`Base::protect`]), but would overwrite pages that only older views read.
    fn writable(&mut self) -> Result<Option<Arc<Store>>, TableError> {
        let (Some(store), Some(base)) = (&self.store, &self.base) else { return Ok(None) };
        if self.is_replaced {
            return Ok(None);
        }
        if !store.is_spoiled() {
            return Ok(Some(store.clone()));
        }
        let older = self.files.other_readers(base);
        if !older.is_empty() {
            if self.files.has_room(self.files.rewrite_bytes(self.meta.row_bytes)) {
                mark!("table file left to older readers");
                return Ok(None);
            }
            mark!("table checkpoint waits for older readers");
            older.iter().for_each(|older| older.set_in_the_way());
            return Err(self.files.io_error(io::ErrorKind::StorageFull.into()));
        }
        if guard!(UNUSED_PAGES_KEEP_THEIR_BLOCKS, self.lacks_blocks()) {
            self.reclaim()?;
            self.reclaims += 1;
        }

        let store = self.files.open()?;
        base.protect(store.base()?);
        self.store = Some(store.clone());
        Ok(Some(store))
    }

    /// Whether the disk may have too few free blocks, so that only unused pages of the file can help.
    fn lacks_blocks(&self) -> bool {
        let needed = self.files.copied_bytes(self.changes, self.meta.row_bytes);
        self.reclaims < RECLAIMS_MAX && !self.files.has_room(needed)
    }

    /// Returns enough unused pages to the disk for this checkpoint. There must be no older readers.
    fn reclaim(&self) -> Result<(), TableError> {
        let store = self.files.open()?;
        // The disk may have filled up just after the commit. Then the readers use pages that redb
        // has freed.
        if store.base().and_then(|durable| durable.meta())? == self.meta {
            store.retire();
            return Ok(());
        }

        // Only a commit frees the pages that redb has kept for earlier readers.
        let committed = store.fill().and_then(Fill::commit);
        store.retire();
        drop(store);
        if !committed.as_ref().is_err_and(TableError::is_full) {
            committed?;
        }

        mark!("unused table pages returned to the disk");
        let bytes = self.files.copied_bytes(self.changes, self.meta.row_bytes);
        super::reclaim::punch_unused(&*self.files.disk, &self.files.path, bytes)
    }

    /// Writes all rows to a new file, which replaces the table file.
    fn rewrite(&mut self) -> Result<Arc<Store>, TableError> {
        maybe!(self.store.is_some(), "table file written anew");
        let store = self.files.create("new")?;
        let fill = store.fill()?;
        let view = View::of_frozen(self.frozen.clone(), self.base.clone());
        let mut rows = view.rows();
        let mut result = Ok(());
        fill.change(|table| {
            while let Some(row) = rows.next_raw().transpose() {
                match row {
                    Ok((key, row)) => drop(table.insert(&*key, &*row)?),
                    Err(error) => {
                        result = Err(error);
                        break;
                    }
                }
            }
            Ok(())
        })?;
        result?;
        fill.finish(&self.meta)?;
        self.is_replaced = true;
        self.files.publish("new")?;
        if let Some(old) = &self.store {
            old.retire();
        }
        Ok(store)
    }
}

/// In tests and simulations: checks that the rows on disk are those of the checkpoint.
#[cfg(any(feature = "sim", test))]
fn verify(base: &Arc<Base>, meta: &pb::CheckpointMeta) -> Result<(), TableError> {
    use mooseng_core::invariant;

    // Only runs that measure time have more rows.
    if meta.rows > 200_000 {
        return Ok(());
    }
    let hash = View::new(Some(base.clone()), 0).hash_of_rows()?;
    invariant!(hash == meta.state_hash, "the rows on disk match the state hash");
    invariant!(base.meta()? == *meta, "the checkpoint record on disk is as written");
    Ok(())
}
