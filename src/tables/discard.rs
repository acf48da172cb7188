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

/// A note names the masters with their addresses, so this is enough for dozens of them.
const NOTE_BYTES_MAX: usize = 4 * BLOCK_BYTES;

/// The removal of the table file. Created by [`Db::begin_discard`].
#[must_use = "remove the file"]
pub struct Discard {
    files: Arc<Files>,
    garbage: Garbage,
    _lock: InstallLock,
}

impl Db {
    /// The discarded tables of the file `path`, and their note. `None` if the file exists, or if there
    /// is no intact note. If a crash came before the note was written, this puts the table file back.
    pub fn open_discarded(
        disk: Arc<dyn Disk>,
        path: &str,
        limits: &Limits,
    ) -> Option<(Db, pb::CheckpointMeta)> {
        let mut db = Db::without_rows(disk, path, limits);
        let files = db.files.as_ref().filter(|files| files.exists().is_ok_and(|exists| !exists))?;
        // After an error the tables count as missing, or the note takes more space than it needs.
        let Some(note) = files.read_note() else {
            let _ = files.undo_rename();
            return None;
        };
        let _ = files.write_note(&note);
        let _ = files.truncate_note();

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

        files.rename_to_note().map_err(|error| files.io_error(error))?;
        // Otherwise a power loss could leave a table file with a note in it.
        files.sync_names()?;

        // The rows go only after the note is durable, unless the disk needs their space to overwrite.
        if let Err(error) = files.write_note(note)
            && !seam::is_full(&error)
        {
            return Err(files.io_error(error));
        }
        let replaced = files.truncate_note().and_then(|()| files.write_note(note));
        replaced.map_err(|error| files.io_error(error))?;
        files.sync_names()
    }
}

impl Files {
    fn note_path(&self) -> String {
        self.temporary("discarded")
    }

    /// Makes the table file the note's file, or else removes it.
    fn rename_to_note(&self) -> io::Result<()> {
        if !self.disk.exists(&self.path)? {
            return Ok(());
        }

        match self.disk.rename(&self.path, &self.note_path()) {
            Err(error) if seam::is_full(&error) => self.disk.remove_if_present(&self.path),
            renamed => renamed,
        }
    }

    /// Reverts [`Files::rename_to_note`], unless the file has been truncated.
    fn undo_rename(&self) -> io::Result<()> {
        let note = self.note_path();
        if self.disk.open(&note, OpenMode::Read)?.len()? <= NOTE_BYTES_MAX as u64 {
            return Ok(());
        }

        self.disk.rename(&note, &self.path)?;
        self.disk.sync_dir(self.directory())
    }

    /// Frees the space of the rows behind the note, if need be by removing the file.
    fn truncate_note(&self) -> io::Result<()> {
        let note = self.note_path();
        let truncate = || {
            let file = self.disk.open(&note, OpenMode::Create)?;
            if file.len()? > NOTE_BYTES_MAX as u64 {
                file.set_len(NOTE_BYTES_MAX as u64)
            } else {
                Ok(())
            }
        };
        match truncate() {
            Err(error) if seam::is_full(&error) => self.disk.remove_if_present(&note),
            truncated => truncated,
        }
    }

    /// Makes this note durable. An equal one is not written again.
    fn write_note(&self, note: &pb::CheckpointMeta) -> io::Result<()> {
        let file = self.disk.open(&self.note_path(), OpenMode::Create)?;
        if self.read_note().as_ref() != Some(note) {
            let mut record = Vec::new();
            codec::encode_record(kind::DISCARD_NOTE, &note.encode_to_vec(), &mut record);
            file.write_at(0, &record)?;
        }
        file.sync_data()
    }

    fn read_note(&self) -> Option<pb::CheckpointMeta> {
        let mut bytes = vec![0; NOTE_BYTES_MAX];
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
