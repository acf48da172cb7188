//! Chunks to which the files of other volumes refer, after a clone of a whole volume (invariant
//! Y5).

use crate::Covers;
use crate::state::State;
use crate::tables::{Chunks, Loans};
use mooseng_core::ids::ChunkId;
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::pb::{ChunkRange, Grant, Hole, LoanRow};
use mooseng_tables::{Read, Scan, TableError};

/// Adds a range to sorted ones, and joins those that touch it.
fn add(ranges: &mut Vec<Hole>, new: Hole) {
    let touched = ranges.partition_point(|it| it.end < new.from)
        ..ranges.partition_point(|it| it.from <= new.end);
    let join =
        |all: Hole, it: &Hole| Hole { from: all.from.min(it.from), end: all.end.max(it.end) };
    let joined = ranges[touched.clone()].iter().fold(new, join);
    ranges.splice(touched, [joined]);
}

/// All loans of a chunk.
pub fn loans_of(read: &impl Read, chunk: u64) -> Scan<'_, Loans> {
    read.range::<Loans>(&(ChunkId(chunk), 0), Some(&(ChunkId(chunk), u64::MAX)))
}

/// The ranges of a chunk that are lent to the volumes of a grant.
pub fn lent_to(grant: &Grant, read: &impl Read, chunk: u64) -> Result<Vec<Hole>, TableError> {
    let mut all = Vec::new();
    for row in loans_of(read, chunk) {
        let ((_, volume), loan) = row?;
        if grant.covers(read, volume)? {
            loan.ranges.into_iter().for_each(|range| add(&mut all, range));
        }
    }
    Ok(all)
}

impl State<'_> {
    /// Must be called for each new reference of a volume to so many bytes of a chunk.
    pub(crate) fn borrow(
        &mut self,
        volume: u64,
        at: &ChunkRange,
        len: u64,
    ) -> Result<(), TableError> {
        let key = (ChunkId(at.chunk), volume);
        let block = BLOCK_BYTES as u64;
        if !self.counters.has_lent
            || self.db.get::<Chunks>(&key.0)?.is_none_or(|it| it.volume == volume)
        {
            return Ok(());
        }
        let mut loan = self.db.get::<Loans>(&key)?.unwrap_or_default();
        loan.refs += 1;
        add(
            &mut loan.ranges,
            Hole { from: at.off / block * block, end: (at.off + len).next_multiple_of(block) },
        );
        self.db.put::<Loans>(&key, &loan)
    }

    /// Must be called for each reference that a volume loses.
    pub(crate) fn end_borrowing(&mut self, volume: u64, at: &ChunkRange) -> Result<(), TableError> {
        let key = (ChunkId(at.chunk), volume);
        match self.counters.has_lent.then(|| self.db.get::<Loans>(&key)).transpose()?.flatten() {
            None => Ok(()),
            Some(LoanRow { refs: ..=1, .. }) => self.db.delete::<Loans>(&key),
            Some(loan) => self.db.put::<Loans>(&key, &LoanRow { refs: loan.refs - 1, ..loan }),
        }
    }
}
