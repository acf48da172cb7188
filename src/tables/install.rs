//! Replaces all rows by those of a snapshot from the leader.
//!
//! **A full disk.** All rows are written to a file beside the tables and made durable before
//! anything else changes. If there is no room for them, the tables stay as they are, and the leader
//! sends a newer snapshot later.

use super::base::{Base, Fill, Store};
use super::checkpoint::{Files, InstallLock};
use super::key::KeyBytes;
use super::view::{Level, Slot};
use super::{TableError, row_hash};
use mooseng_core::{pb, shrunk};
use std::sync::Arc;

/// Bytes of rows that are passed to redb together.
const BATCH_BYTES: usize = 1 << 20;

/// A snapshot that is being received. Created by [`super::Db::begin_install`]. Dropping it changes
/// no table but removes a file, which may take long, so do it outside of the runtime's threads.
#[derive(Default)]
pub struct Install {
    fill: Option<Fill>,
    file: Option<(Arc<Store>, InstallLock)>,
    /// Rows since the last batch; all rows if the tables have no file.
    batch: Vec<(KeyBytes, Arc<[u8]>)>,
    batch_bytes: usize,
    last: Vec<u8>,
    meta: pb::CheckpointMeta,
}

/// A complete and durable snapshot beside the tables. Like an [`Install`], drop it outside of the
/// runtime's threads.
#[must_use = "publish the received snapshot"]
pub struct Received {
    file: Option<(Arc<Store>, InstallLock)>,
    /// All rows if the tables have no file.
    level: Level,
    meta: pb::CheckpointMeta,
}

/// A snapshot that has replaced the tables on disk. [`super::Db::finish_install`] shows it to
/// readers.
#[must_use = "pass the installed snapshot to the tables"]
pub struct Installed {
    /// Counts the installed snapshots. Checkpoints with a lower number are void.
    pub(super) epoch: u64,
    pub(super) shown: Option<(Arc<Store>, Arc<Base>)>,
    /// All rows if the tables have no file.
    pub(super) level: Level,
    pub(super) meta: pb::CheckpointMeta,
}

impl Install {
    pub(super) fn new(files: Option<&Arc<Files>>) -> Result<Install, TableError> {
        let begin = |files: &Arc<Files>| {
            let lock = files.begin_install()?;
            Ok((files.create("install")?, lock))
        };
        let file = files.map(begin).transpose()?;
        let fill = file.as_ref().map(|(store, _)| store.fill()).transpose()?;
        Ok(Install { fill, file, ..Install::default() })
    }

    pub(super) fn resume(files: &Arc<Files>, id: &str) -> Option<Install> {
        let (store, lock) = files.open_leftover()?;
        let meta = store
            .base()
            .ok()?
            .meta()
            .ok()
            .filter(|meta| !id.is_empty() && meta.unfinished == id)?;
        let fill = Some(store.fill().ok()?);
        let last = meta.last_key.to_vec();
        Some(Install { fill, file: Some((store, lock)), last, meta, ..Install::default() })
    }

    /// Makes the rows so far durable as a part of the snapshot `id`. Blocks.
    pub fn save(&mut self, id: &str) -> Result<(), TableError> {
        self.meta.unfinished = id.to_owned();
        self.meta.last_key = self.last.clone().into();
        self.write_rows(&self.meta.clone())?;
        let go_on = |(store, lock): &(Arc<Store>, InstallLock)| {
            lock.sync_name().and_then(|()| store.fill())
        };
        self.fill = self.file.as_ref().map(go_on).transpose()?;
        Ok(())
    }

    /// Leaves the saved rows to the next process, if there are any.
    pub fn leave(&self) {
        let saved = self.file.iter().filter(|_| !self.meta.unfinished.is_empty());
        saved.for_each(|(_, lock)| lock.leave());
    }

    /// The bytes of the pieces so far.
    pub fn offset(&self) -> u64 {
        self.meta.row_bytes + self.meta.rows * size_of::<[u32; 2]>() as u64
    }

    /// The key of the last row so far.
    pub fn last_key(&self) -> &[u8] {
        &self.last
    }

    /// Adds the next raw row. Keys must ascend. Blocks while the disk writes a batch.
    pub fn push(&mut self, key: &[u8], row: &[u8]) -> Result<(), TableError> {
        // No key of a row begins with 255. The table file keeps the checkpoint's own record under
        // such a key.
        if key <= &*self.last || key[0] == u8::MAX {
            return Err(TableError::Snapshot("its rows are not in order"));
        }
        self.last.clear();
        self.last.extend_from_slice(key);
        self.meta.rows += 1;
        self.meta.row_bytes += (key.len() + row.len()) as u64;
        self.meta.state_hash = self.meta.state_hash.wrapping_add(row_hash(key, row));
        self.batch_bytes += key.len() + row.len();
        self.batch.push((KeyBytes::new(key), row.into()));
        if self.batch_bytes >= shrunk!(BATCH_BYTES, 4096) { self.spill() } else { Ok(()) }
    }

    /// Adds the rows of a [piece](super::View::piece).
    pub fn push_piece(&mut self, piece: &[u8]) -> Result<(), TableError> {
        super::rows_of(piece).try_for_each(|row| row.and_then(|(key, row)| self.push(key, row)))
    }

    /// Writes the remaining rows and makes all of them durable, beside the tables. Fails if the
    /// state hash of the rows differs from that in `meta`. Blocks.
    pub fn write(mut self, mut meta: pb::CheckpointMeta) -> Result<Received, TableError> {
        if meta.state_hash != self.meta.state_hash {
            return Err(TableError::Snapshot("its rows do not match its state hash"));
        }
        meta.rows = self.meta.rows;
        meta.row_bytes = self.meta.row_bytes;
        self.write_rows(&meta)?;
        let level = self.batch.into_iter().map(|(key, row)| (key, Slot::Fresh(row))).collect();
        Ok(Received { file: self.file, level, meta })
    }

    fn write_rows(&mut self, meta: &pb::CheckpointMeta) -> Result<(), TableError> {
        self.spill()?;
        self.fill.take().map_or(Ok(()), |fill| fill.finish(meta))
    }

    /// Writes the rows of the batch to the file. Without a file they stay in memory.
    fn spill(&mut self) -> Result<(), TableError> {
        let Some(fill) = &self.fill else {
            return Ok(());
        };
        self.batch_bytes = 0;
        let mut rows = self.batch.drain(..);
        fill.change(|table| {
            rows.try_for_each(|(key, row)| table.insert(key.as_slice(), &*row).map(drop))
        })
    }
}

impl Received {
    /// Replaces the tables by the snapshot, durably: after a crash there is the old state or the
    /// new one. Takes no disk space. Blocks, and waits first for a checkpoint that is being
    /// written.
    pub fn publish(self) -> Result<Installed, TableError> {
        let Received { file, level, meta } = self;
        let publish = |(store, lock): (Arc<Store>, InstallLock)| {
            let (epoch, base) = lock.publish(&store)?;
            Ok((epoch, (store, base)))
        };
        let (epoch, shown) = file.map(publish).transpose()?.unzip();
        Ok(Installed { epoch: epoch.unwrap_or_default(), shown, level, meta })
    }
}
