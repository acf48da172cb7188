//! Finds damage in the tables before a read meets it (invariant C4). Each place where rows lie has
//! its own check:
//!
//! - the overlays in memory have checksums ([`View::verify_memory`]);
//! - the rows, as reads see them through all caches, must add up to the state hash ([`RowScrub`]);
//! - the blocks on the disk, read past all caches, must match their CRCs ([`BlockScrub`]).
//!
//! The scrub of the rows holds no view for long, because that would keep old pages of the file in
//! use. It sums one range of keys after the other, each in a view of its own. Later changes of the
//! ranges that it has passed are added to its sum as they are to the state hash.

use super::base::Store;
use super::checkpoint::Files;
use super::view::{Level, View};
use super::{Db, TableError, row_hash};
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::mark;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// The raw key after those of all rows.
const END: &[u8] = &[u8::MAX];

/// What the tables keep for a [`RowScrub`].
pub(super) struct Progress {
    /// The keys before this one are summed, or being summed.
    passed: Vec<u8>,
    /// What changes of these keys have added to the state hash since.
    changes: u64,
}

impl Progress {
    pub(super) fn note_change(&mut self, key: &[u8], difference: u64) {
        if key < &*self.passed {
            self.changes = self.changes.wrapping_add(difference);
        }
    }
}

/// One pass over all rows, in steps: [`RowScrub::plan`], [`RowScrub::take`], [`RowScrub::add`].
/// The methods that get the tables are quick, and the others block.
#[derive(Default)]
pub struct RowScrub {
    /// The rows before this key are in `sum`.
    next: Vec<u8>,
    sum: u64,
}

/// A range of rows at one moment.
pub struct ScrubPart {
    view: View,
    end: Vec<u8>,
}

impl RowScrub {
    /// Begins a pass, in place of an earlier one.
    pub fn begin(db: &mut Db) -> RowScrub {
        db.scrub = Some(Progress { passed: Vec::new(), changes: 0 });
        RowScrub::default()
    }

    /// Returns the key before which the next step ends, if it is to read about so many bytes.
    pub fn plan(&self, view: &View, bytes: usize) -> Result<Vec<u8>, TableError> {
        let mut read = 0;
        let mut end = END.to_vec();
        view.scan(&self.next, END, |key, row| {
            if read >= bytes {
                end = key.to_vec();
                return false;
            }
            read += key.len() + row.len();
            true
        })?;
        Ok(end)
    }

    /// Takes the rows before `end`. `None` if a snapshot has replaced the tables, which ends the
    /// pass.
    pub fn take(&self, db: &mut Db, end: Vec<u8>) -> Option<ScrubPart> {
        db.scrub.as_mut()?.passed.clone_from(&end);
        Some(ScrubPart { view: db.view(), end })
    }

    /// Adds the rows of a part to the sum.
    pub fn add(&mut self, part: ScrubPart) -> Result<(), TableError> {
        part.view.scan(&self.next, &part.end, |key, row| {
            self.sum = self.sum.wrapping_add(row_hash(key, row));
            true
        })?;
        self.next = part.end;
        Ok(())
    }

    /// Whether all rows are in the sum.
    pub fn is_complete(&self) -> bool {
        self.next == END
    }

    /// Compares the sum of a complete pass with the state hash.
    pub fn finish(self, db: &mut Db) -> Result<(), TableError> {
        match db.scrub.take() {
            Some(progress) if self.sum.wrapping_add(progress.changes) != db.hash() => {
                Err(TableError::Mismatch("the rows do not match the state hash"))
            }
            _ => Ok(()),
        }
    }
}

/// One pass over the blocks of the table file. It follows a [`RowScrub`], by which this process has
/// read every block that is in use.
pub struct BlockScrub {
    files: Arc<Files>,
    /// Weak, so that a replaced file gives its space back.
    store: Weak<Store>,
    next: u64,
}

impl BlockScrub {
    /// `None` if there is no table file yet.
    pub fn begin(db: &Db) -> Option<BlockScrub> {
        let store = Arc::downgrade(db.store.as_ref()?);
        Some(BlockScrub { files: db.files.clone()?, store, next: 1 })
    }

    /// Checks about so many bytes, and returns whether there are more. Blocks. The error describes
    /// rot. The next checkpoint then tries to write a new file, which works if the block is unused
    /// or in a cache.
    pub fn step(&mut self, bytes: usize) -> Result<bool, String> {
        let _no_checkpoint = self.files.epoch.lock();
        let Some(store) = self.store.upgrade() else { return Ok(false) };

        let next = match self.files.lost_name().filter(|_| self.next == 1) {
            Some(loss) => Err(loss),
            None => store.blocks.scrub(self.next, bytes.div_ceil(BLOCK_BYTES) as u64),
        };
        let next = next.inspect_err(|_| {
            mark!("table scrub finds rot");
            self.files.has_rot.store(true, Ordering::Relaxed);
        })?;
        self.next = next.unwrap_or(self.next);
        Ok(next.is_some())
    }
}

impl Db {
    /// Whether a [`BlockScrub`] has found rot, and no new file was written since.
    pub fn has_rot(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.has_rot.load(Ordering::Relaxed))
    }

    /// Puts a row into the overlay past all checksums, as faulty memory would.
    #[cfg(any(feature = "sim", test))]
    pub fn put_unnoticed<T: super::Table>(&mut self, key: &T::Key, row: &T::Row) {
        let key = super::key::KeyBytes::new(&super::raw_key::<T>(key));
        let row = prost::Message::encode_to_vec(row);
        self.view.overlay.insert(key, super::view::Slot::Fresh(row.into()));
    }
}

impl View {
    /// Checks the rows that lie in memory against their checksums. Blocks for a large overlay.
    pub fn verify_memory(&self) -> Result<(), TableError> {
        verify_level(&self.overlay, self.overlay_checksum)?;
        self.frozen.as_ref().map_or(Ok(()), |frozen| verify_level(frozen, self.frozen_checksum))
    }

    /// Calls `see` with each raw row of a range, until that returns `false`.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        mut see: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), TableError> {
        let mut scan = || {
            let mut rows = self.raw_range(from, to);
            while rows.next_raw()?.is_some_and(|(key, row)| see(&key, &row)) {}
            Ok(())
        };
        match &self.base {
            Some(base) => base.uncounted(scan),
            None => scan(),
        }
    }
}

pub(super) fn verify_level(level: &Level, checksum: u64) -> Result<(), TableError> {
    let sums = level.iter().map(|(key, slot)| slot.checksum(key.as_slice()));
    if sums.fold(0, u64::wrapping_add) != checksum {
        return Err(TableError::Mismatch("a row was corrupted in memory"));
    }
    Ok(())
}
