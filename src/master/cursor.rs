//! Lets a scan read a bounded part of its rows in each round, and go on there in the next one.

use std::ops::RangeFrom;

/// The key at which a scan goes on. The default key is the first one.
#[derive(Default)]
pub(super) struct Cursor<K>(K);

impl<K: Default> Cursor<K> {
    /// Where this round begins. Unless it calls [`Cursor::set`], the next round begins at the first
    /// key.
    pub(super) fn take(&mut self) -> K {
        std::mem::take(&mut self.0)
    }

    /// The next round begins at `next`.
    pub(super) fn set(&mut self, next: K) {
        self.0 = next;
    }
}

impl Cursor<u64> {
    /// The next `most` ids, or fewer at their end. `ids` lists those in a range, in order.
    pub(super) fn next_ids<'a, I: Iterator<Item = &'a u64>>(
        &mut self,
        most: usize,
        ids: impl FnOnce(RangeFrom<u64>) -> I,
    ) -> Vec<u64> {
        let found: Vec<u64> = ids(self.0..).take(most).copied().collect();
        self.0 = found.last().filter(|_| found.len() == most).map_or(0, |id| id + 1);
        found
    }
}
