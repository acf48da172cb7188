//! How much the log can take without further disk space.

use super::Wal;
use super::record::{self, ENTRY_PREFIX_BYTES, SECTOR_BYTES};

/// Entries leave this part of the last segment to votes, and to the purges that free other segments.
const MARGIN_PART: u64 = 8;
/// No vote, purge or position has a longer body.
const SHORT_BODY_BYTES_MAX: usize = 64;
/// The head of a segment takes at most so much of it.
const HEAD_BYTES: u64 = SECTOR_BYTES as u64;

impl Wal {
    /// Whether an entry with a payload of this length fits into the active segment. For any other
    /// record the length is 0.
    pub fn fits(&self, payload_bytes: usize) -> bool {
        record_bytes(payload_bytes) <= self.bytes_left()
    }

    /// Whether such a record fits into the active segment or into a free one.
    pub fn has_room(&self, payload_bytes: usize) -> bool {
        let needed = HEAD_BYTES + record_bytes(payload_bytes);
        self.fits(payload_bytes) || self.segments.next_len().is_some_and(|len| needed <= len)
    }

    /// How many of the entries with payloads of these lengths the log can take, from the first on,
    /// so that it needs no disk space for them and still has room for votes and purges.
    pub fn accepts(&self, payload_bytes: impl IntoIterator<Item = usize>) -> usize {
        // The entries may all go into the next segment, so the rest of the active one does not add to it.
        let next = self.segments.next_len().map_or(0, |len| len - HEAD_BYTES - self.margin(len));
        let active = self.bytes_left().saturating_sub(self.margin(self.segments.active().len));
        let room = active.max(next);

        let totals = payload_bytes.into_iter().scan(0, |total, bytes| {
            *total += padded_bytes(bytes);
            Some(*total)
        });
        totals.take_while(|total| *total <= room).count()
    }

    /// Makes the next spare segment long enough that the log [accepts](Wal::accepts) this entry.
    pub fn expect_entry(&mut self, payload_bytes: usize) {
        let margin = self.margin(self.segments.usual_len());
        self.segments.want_spare_of(HEAD_BYTES + padded_bytes(payload_bytes) + margin);
    }

    /// The margin of a segment of this length.
    fn margin(&self, len: u64) -> u64 {
        len.min(self.segments.usual_len()) / MARGIN_PART
    }

    fn bytes_left(&self) -> u64 {
        let used = self.offset + self.pending.len() as u64;
        self.segments.active().len.saturating_sub(used)
    }
}

fn record_bytes(payload_bytes: usize) -> u64 {
    record::record_bytes((ENTRY_PREFIX_BYTES + payload_bytes).max(SHORT_BODY_BYTES_MAX)) as u64
}

/// An entry's record, and the padding of a sync that may follow it.
fn padded_bytes(payload_bytes: usize) -> u64 {
    record_bytes(payload_bytes) + SECTOR_BYTES as u64
}
