//! Merges the levels into one ordered sequence of rows.

use super::TableError;
use super::base::{BaseRows, Guard};
use super::key::KeyBytes;
use super::view::{Level, Raw, Slot, View, bounds};
use bytes::Bytes;
use imbl::ordmap::RangedIter;
use imbl::shared_ptr::DefaultSharedPtr;
use std::cmp::Ordering;

type LevelRows<'a> = RangedIter<'a, KeyBytes, Slot, DefaultSharedPtr>;

/// Raw rows of all levels, in order of keys, read lazily. The *head* of a level is its next key,
/// with the row there.
pub struct Rows<'a> {
    /// Whether the keys descend.
    back: bool,
    /// The overlay and the frozen overlay.
    memory: [Option<MemoryRows<'a>>; 2],
    base: Option<BaseRows>,
    base_head: Option<(Guard, Guard)>,
    /// Whether the next read must fail, because the tables were discarded.
    is_discarded: bool,
}

/// The rows of a level that lies in memory.
struct MemoryRows<'a> {
    rows: LevelRows<'a>,
    head: Option<(&'a KeyBytes, &'a Slot)>,
}

impl<'a> MemoryRows<'a> {
    fn new(level: &'a Level, from: &[u8], to: &[u8], back: bool) -> Option<MemoryRows<'a>> {
        let mut rows = MemoryRows { rows: level.range::<_, [u8]>(bounds(from, to)), head: None };
        rows.pull(back);
        rows.head.is_some().then_some(rows)
    }

    fn pull(&mut self, back: bool) {
        self.head = if back { self.rows.next_back() } else { self.rows.next() };
    }
}

impl<'a> Rows<'a> {
    pub(super) fn new(view: &'a View, from: &[u8], to: &[u8], back: bool) -> Rows<'a> {
        let is_discarded = view.is_discarded;
        if from >= to {
            return Rows { back, memory: [None, None], base: None, base_head: None, is_discarded };
        }
        let frozen = view.frozen.as_deref();
        let memory = [
            MemoryRows::new(&view.overlay, from, to, back),
            frozen.and_then(|level| MemoryRows::new(level, from, to, back)),
        ];
        let base = view.base.as_deref().map(|base| base.range(from, to));
        Rows { back, memory, base, base_head: None, is_discarded }
    }

    /// The next key with its row; `None` at the end. An error ends the sequence.
    pub(super) fn next_raw(&mut self) -> Result<Option<(Raw<'a>, Raw<'a>)>, TableError> {
        if std::mem::take(&mut self.is_discarded) {
            return Err(TableError::Discarded);
        }

        loop {
            mooseng_core::seam::cost::charge(mooseng_core::seam::cost::Cost::Step);
            self.fill_base_head()
                .inspect_err(|_| (self.memory, self.base) = ([None, None], None))?;
            let Some(level) = self.first_level() else { return Ok(None) };
            let Some((key, slot)) = self.memory.get(level).and_then(|rows| rows.as_ref()?.head)
            else {
                return Ok(self
                    .base_head
                    .take()
                    .map(|(key, row)| (Raw::Stored(key), Raw::Stored(row))));
            };
            self.pass(key.as_slice());
            if let Some(row) = slot.raw() {
                return Ok(Some((Raw::Memory(key.as_slice()), row)));
            }
        }
    }

    fn fill_base_head(&mut self) -> Result<(), TableError> {
        if self.base_head.is_none()
            && let Some(rows) = &mut self.base
        {
            self.base_head = rows.pull(self.back)?;
            if self.base_head.is_none() {
                self.base = None;
            }
        }
        Ok(())
    }

    /// The level whose head comes next; the topmost one if several heads have the same key. 0 and 1
    /// stand for `memory`, 2 for `base`.
    fn first_level(&self) -> Option<usize> {
        let memory = self.memory.iter().map(|rows| Some(rows.as_ref()?.head?.0.as_slice()));
        let base = std::iter::once(self.base_head.as_ref().map(|(key, _)| key.value()));
        let heads = memory.chain(base).enumerate();
        let present = heads.filter_map(|(level, key)| key.map(|key| (level, key)));
        let first = present.reduce(|best, next| {
            let earlier = if self.back { Ordering::Greater } else { Ordering::Less };
            if next.1.cmp(best.1) == earlier { next } else { best }
        });
        first.map(|(level, _)| level)
    }

    /// Removes the heads with this key from all levels.
    fn pass(&mut self, key: &[u8]) {
        for rows in self.memory.iter_mut().flatten() {
            if rows.head.is_some_and(|head| head.0.as_slice() == key) {
                rows.pull(self.back);
            }
        }
        if self.base_head.as_ref().is_some_and(|head| head.0.value() == key) {
            self.base_head = None;
        }
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<(Bytes, Bytes), TableError>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.next_raw().transpose()?;
        Some(row.map(|(key, row)| (Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&row))))
    }
}
