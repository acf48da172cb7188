//! Deletes all rows, so that a snapshot can take the place of the table file on a full disk.
//!
//! A *note* says up to which log entry the state was discarded, so that a start does not take the
//! missing file for damage. The table file itself becomes the note, because a new file would need space.

use super::checkpoint::{Files, Garbage, InstallLock};
use super::{Db, TableError};
use mooseng_core::codec::{self, kind};
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::pb;
use mooseng_core::seam::{self, Disk, OpenMode};
use prost::Message;
use std::io;
use std::sync::Arc;

/// The removal of the table file. Created by [`Db::begin_discard`].
#[must_use = "remove the file"]
pub struct Discard {
    files: Arc<Files>,
    garbage: Garbage,
    _lock: InstallLock,
}

impl Db {
    /// The discarded tables of the file `path`, and their note. `None` if the file exists, or if there
    /// is no intact note.
    pub fn open_discarded(
        disk: Arc<dyn Disk>,
        path: &str,
        limits: &Limits,
    ) -> Option<(Db, pb::CheckpointMeta)> {
        let mut db = Db::without_rows(disk, path, limits);
        let files = db.files.as_ref().filter(|files| files.exists().is_ok_and(|exists| !exists))?;
        let note = files.read_note()?;

        drop(db.forget_rows());
        Some((db, note))
    }

    /// Whether the rows were discarded, and no snapshot has replaced them yet.
    pub fn is_discarded(&self) -> bool {
        self.view.is_discarded
    }

    /// Forgets all rows: every read fails until a snapshot is installed, and a running checkpoint
    /// becomes void. `None` if a snapshot is being received, or if the tables live in memory only.
    pub fn begin_discard(&mut self) -> Option<Discard> {
        let files = self.files.clone()?;
        let lock = files.begin_install().ok()?;
        Some(Discard { files, garbage: self.forget_rows(), _lock: lock })
    }
}

impl Discard {
    /// Replaces the table file, or an earlier note, by this note, durably. Blocks, and waits first for a
    /// checkpoint that is being written. If the disk has no room for the note, the file is still gone.
    pub fn remove_file(self, note: &pb::CheckpointMeta) -> Result<(), TableError> {
        let files = &self.files;
        let mut epoch = files.epoch.lock();
        *epoch += 1;
        self.garbage._store.iter().for_each(|store| store.retire());

        files.shrink_to_note().map_err(|error| files.io_error(error))?;
        files.sync_names()?;
        files.write_note(note).map_err(|error| files.io_error(error))?;
        files.sync_names()
    }
}

impl Files {
    fn note_path(&self) -> String {
        self.temporary("discarded")
    }

    /// Makes the first block of the table file the note's file, or else removes the table file.
    fn shrink_to_note(&self) -> io::Result<()> {
        if !self.disk.exists(&self.path)? {
            return Ok(());
        }

        let note = self.note_path();
        let shrink = || {
            let file = self.disk.open(&self.path, OpenMode::Write)?;
            self.disk.rename(&self.path, &note)?;
            // Otherwise a power loss could leave a truncated table file.
            self.disk.sync_dir(self.directory())?;
            file.set_len(BLOCK_BYTES as u64)
        };
        match shrink() {
            Err(error) if seam::is_full(&error) || seam::is_out_of_files(&error) => {
                self.disk.remove_if_present(&self.path)?;
                self.disk.remove_if_present(&note)
            }
            shrunk => shrunk,
        }
    }

    fn write_note(&self, note: &pb::CheckpointMeta) -> io::Result<()> {
        let mut record = Vec::new();
        codec::encode_record(kind::DISCARD_NOTE, &note.encode_to_vec(), &mut record);

        let file = self.disk.open(&self.note_path(), OpenMode::Create)?;
        file.write_at(0, &record)?;
        file.sync_data()
    }

    fn read_note(&self) -> Option<pb::CheckpointMeta> {
        const BYTES_MAX: usize = 64 << 10;

        let mut bytes = vec![0; BYTES_MAX];
        let file = self.disk.open(&self.note_path(), OpenMode::Read).ok()?;
        let len = file.read_at(0, &mut bytes).ok()?;
        let (body, _) = codec::decode_record(kind::DISCARD_NOTE, &bytes[..len]).ok()?;
        pb::CheckpointMeta::decode(body).ok()
    }

    /// Called when the table file exists. A note that stays is ignored beside that file.
    pub(super) fn remove_note(&self) {
        if self.disk.exists(&self.note_path()).is_ok_and(|exists| exists) {
            let _ = self.disk.remove(&self.note_path());
        }
    }
}
