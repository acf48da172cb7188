//! Deletes all rows, so that a snapshot can take the place of the table file on a full disk.

use super::checkpoint::{Garbage, InstallLock};
use super::{Db, TableError};

/// The removal of the table file. Created by [`Db::begin_discard`].
#[must_use = "remove the file"]
pub struct Discard {
    lock: InstallLock,
    garbage: Garbage,
}

impl Db {
    /// Whether the rows were discarded, and no snapshot has replaced them yet.
    pub fn is_discarded(&self) -> bool {
        self.view.is_discarded
    }

    /// Forgets all rows: every read fails until a snapshot is installed, and a running checkpoint
    /// becomes void. `None` if a snapshot is being received, or if the tables live in memory only.
    pub fn begin_discard(&mut self) -> Option<Discard> {
        let lock = self.files.as_ref()?.begin_install().ok()?;
        Some(Discard { lock, garbage: self.forget_rows() })
    }
}

impl Discard {
    /// Removes the file durably. Its space is free when the older views are dropped. Blocks, and
    /// waits first for a checkpoint that is being written.
    pub fn remove_file(self) -> Result<(), TableError> {
        let Discard { lock, garbage } = self;
        let removed = lock.remove_tables();
        garbage._store.iter().for_each(|store| store.retire());
        removed
    }
}
