//! All tables at one moment, and the levels that their rows lie in.

use super::base::{Base, Guard};
use super::key::KeyBytes;
use super::merge::Rows;
use super::{Read, TableError, row_hash};
use imbl::OrdMap;
use mooseng_core::seam::cost::{Cost, charge};
use std::ops::{Bound, Deref};
use std::sync::Arc;

/// The entry of a key in a level that lies in memory.
#[derive(Clone)]
pub(super) enum Slot {
    /// The row was deleted. A lower level may still hold it.
    Gone,
    /// A row that no lower level holds, so deleting it leaves no [`Slot::Gone`] behind.
    Fresh(Arc<[u8]>),
    /// A row that replaces one in a lower level.
    Changed(Arc<[u8]>),
}

impl Slot {
    pub(super) fn row(&self) -> Option<&Arc<[u8]>> {
        match self {
            Slot::Gone => None,
            Slot::Fresh(row) | Slot::Changed(row) => Some(row),
        }
    }

    /// What this entry adds to the checksum of its level.
    pub(super) fn checksum(&self, key: &[u8]) -> u64 {
        self.row().map_or_else(|| !row_hash(key, &[]), |row| row_hash(key, row))
    }

    pub(super) fn raw(&self) -> Option<Raw<'_>> {
        self.row().map(|row| Raw::Memory(row))
    }
}

/// The bytes of a key or a row, where they lie.
pub(super) enum Raw<'a> {
    Memory(&'a [u8]),
    Stored(Guard),
}

impl Deref for Raw<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Raw::Memory(bytes) => bytes,
            Raw::Stored(guard) => guard.value(),
        }
    }
}

pub(super) type Level = OrdMap<KeyBytes, Slot>;

/// All tables at one moment. Cheap to take and to clone; later changes do not affect it. It keeps
/// its rows in memory and on disk, so hold it for a request or for sending a snapshot, not longer.
#[derive(Clone, Default)]
pub struct View {
    pub(super) overlay: Level,
    pub(super) frozen: Option<Arc<Level>>,
    pub(super) base: Option<Arc<Base>>,
    pub(super) hash: u64,
    /// The sums of [`Slot::checksum`] over the overlay and over the frozen overlay.
    pub(super) overlay_checksum: u64,
    pub(super) frozen_checksum: u64,
    /// By the id of a table, a range of raw keys that has no rows. Scans jump over its deleted
    /// rows.
    pub(super) gaps: OrdMap<u8, (KeyBytes, KeyBytes)>,
    /// Every read fails, so that discarded tables are never taken for empty ones.
    pub(super) is_discarded: bool,
}

impl View {
    pub(super) fn new(base: Option<Arc<Base>>, hash: u64) -> View {
        View { base, hash, ..View::default() }
    }

    /// The content of a checkpoint: a frozen overlay over the rows below it.
    pub(super) fn of_frozen(frozen: Arc<Level>, base: Option<Arc<Base>>) -> View {
        View { frozen: Some(frozen), ..View::new(base, 0) }
    }

    /// The state hash: the sum of the hashes of all rows.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Whether a checkpoint waits for this view to be dropped. On a nearly full disk a checkpoint
    /// may find free space only in pages that old views still read. A task that holds a view for
    /// long must check this now and then.
    pub fn is_in_the_way(&self) -> bool {
        self.base.as_ref().is_some_and(|base| base.is_in_the_way())
    }

    /// How many reads of this view's table file have waited for the disk since it was opened.
    pub fn disk_reads(&self) -> u64 {
        self.base.as_ref().map_or(0, |base| base.disk_reads())
    }

    /// Every row with its raw key, in order of keys. This is the content of a snapshot for another
    /// master.
    pub fn rows(&self) -> Rows<'_> {
        self.raw_range(&[], &[u8::MAX])
    }

    /// As [`View::rows`], from the raw key `from` (inclusive) on.
    pub fn rows_from(&self, from: &[u8]) -> Rows<'_> {
        self.raw_range(from, &[u8::MAX])
    }

    /// The state hash computed from the rows themselves. Reads all of them.
    pub fn hash_of_rows(&self) -> Result<u64, TableError> {
        let mut rows = self.rows();
        let mut sum = 0u64;
        while let Some((key, row)) = rows.next_raw()? {
            sum = sum.wrapping_add(row_hash(&key, &row));
        }
        Ok(sum)
    }

    /// Raw rows from `from` (inclusive) to `to` (exclusive), in ascending order.
    pub(super) fn raw_range(&self, from: &[u8], to: &[u8]) -> Rows<'_> {
        charge(Cost::Search);
        let gap = from.first().and_then(|table| self.gaps.get(table));
        let gap = gap.filter(|(start, _)| start.as_slice() <= from);
        Rows::new(self, gap.map_or(from, |(_, end)| from.max(end.as_slice())), to, false)
    }

    /// The same rows in descending order.
    pub(super) fn raw_range_back(&self, from: &[u8], to: &[u8]) -> Rows<'_> {
        charge(Cost::Search);
        Rows::new(self, from, to, true)
    }

    /// The row of a raw key.
    pub(super) fn raw(&self, key: &[u8]) -> Result<Option<Raw<'_>>, TableError> {
        charge(Cost::Search);
        match self.overlay.get(key) {
            Some(slot) => Ok(slot.raw()),
            None => self.raw_below(key),
        }
    }

    /// As [`View::raw`], but without the overlay.
    pub(super) fn raw_below(&self, key: &[u8]) -> Result<Option<Raw<'_>>, TableError> {
        if let Some(slot) = self.frozen.as_ref().and_then(|level| level.get(key)) {
            return Ok(slot.raw());
        }
        match &self.base {
            Some(base) => base.raw(key),
            None if self.is_discarded => Err(TableError::Discarded),
            None => Ok(None),
        }
    }
}

impl Read for View {
    fn levels(&self) -> &View {
        self
    }
}

pub(super) fn bounds<'a>(from: &'a [u8], to: &'a [u8]) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    (Bound::Included(from), Bound::Excluded(to))
}
