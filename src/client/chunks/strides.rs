//! Read-ahead for a program that reads records at a constant distance, such as one rank's part of a
//! shared checkpoint or one column of an array. The client fetches the next records together, and
//! nothing between them.

use mooseng_core::{guard, shrunk};
use std::ops::Range;

/// The kernel rounds reads to whole pages, so the distances of its requests vary by this much.
const PAGE: u64 = 4096;
/// Reads count as strided after so many equal distances.
const STEPS_MIN: u64 = 4;
/// Most records that are read ahead.
const RECORDS_MAX: u64 = 64;

/// The latest reads of one open file that lie at a constant distance.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stride {
    /// Offsets of the first and of the latest of these reads.
    first: u64,
    last: u64,
    /// Number of reads after the first.
    steps: u64,
    /// Number of records behind the latest read that were read ahead.
    ahead: u64,
}

impl Stride {
    /// Records that a program reads `[off, off + len)`. Returns the records to read ahead now.
    /// `room` is asked only for a strided read, and bounds the bytes that are read ahead.
    pub fn read(&mut self, off: u64, len: u64, room: impl FnOnce() -> u64) -> Vec<Range<u64>> {
        let distance = off.saturating_sub(self.last);
        let leaves_gap = len > 0 && distance > len;
        if leaves_gap && (self.steps == 0 || distance.abs_diff(self.span(1)) <= PAGE) {
            self.steps += 1;
            self.ahead = self.ahead.saturating_sub(1);
        } else if leaves_gap {
            *self = Stride { first: self.last, steps: 1, ..Stride::default() };
        } else {
            *self = Stride { first: off, ..Stride::default() };
        }
        self.last = off;

        if !guard!(EACH_RECORD_TAKES_CALLS, self.steps >= shrunk!(STEPS_MIN, 2)) {
            return Vec::new();
        }

        // A program that stops wastes at most half as many records as it has read.
        let wanted = (self.steps / 2).min(RECORDS_MAX).min(room() / len);
        if self.ahead * 2 > wanted {
            return Vec::new();
        }

        let unit = if (off | len).is_multiple_of(PAGE) { PAGE } else { 1 };
        let record = |nth| {
            let start = off.checked_add(self.span(nth))?;
            Some(start / unit * unit..start.checked_add(len)?.checked_next_multiple_of(unit)?)
        };
        let records = (self.ahead + 1..=wanted).map_while(record).collect();
        self.ahead = wanted;
        records
    }

    /// The length of so many average steps.
    fn span(&self, steps: u64) -> u64 {
        let exact = u128::from(self.last - self.first) * u128::from(steps) / u128::from(self.steps);
        u64::try_from(exact).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOM: u64 = 4 << 20;

    /// The number of reads that were not read ahead whole, and the bytes that were read ahead.
    fn misses_and_bytes(reads: impl Iterator<Item = Range<u64>>) -> (usize, u64) {
        let mut stride = Stride::default();
        let mut fetched: Vec<Range<u64>> = Vec::new();
        let mut misses = 0;
        for read in reads {
            let is_hit = fetched.iter().any(|it| it.start <= read.start && read.end <= it.end);
            misses += usize::from(!is_hit);
            fetched.extend(stride.read(read.start, read.end - read.start, || ROOM));
        }
        (misses, fetched.iter().map(|it| it.end - it.start).sum())
    }

    #[test]
    fn exact_records_are_read_ahead_without_their_gaps() {
        let reads = (0..1000).map(|nth| nth * 5000 + 7..nth * 5000 + 107);
        let (misses, bytes) = misses_and_bytes(reads);
        assert!(misses <= 5 && bytes <= (1000 + RECORDS_MAX) * 100, "{misses}, {bytes}");
    }

    #[test]
    fn records_that_the_kernel_has_rounded_to_pages_are_read_ahead() {
        const RECORD: u64 = 47_008;
        let starts = (0..1000).map(|nth| (nth * 4 + 1) * RECORD);
        let reads = starts.map(|at| at / PAGE * PAGE..(at + RECORD).next_multiple_of(PAGE));
        let (misses, bytes) = misses_and_bytes(reads);
        assert!(misses <= 100 && bytes <= 1000 * RECORD * 13 / 10, "{misses}, {bytes}");
    }

    #[test]
    fn streams_and_irregular_jumps_are_no_strides() {
        let stream = (0..100).map(|nth| nth * PAGE..(nth + 1) * PAGE);
        let growing = (0..100).map(|nth| nth * nth * 2 * PAGE..(nth * nth * 2 + 1) * PAGE);
        let backwards = (0..100).rev().map(|nth| nth * 9 * PAGE..(nth * 9 + 1) * PAGE);
        let bytes =
            [misses_and_bytes(stream), misses_and_bytes(growing), misses_and_bytes(backwards)];
        assert_eq!(bytes.map(|(_, bytes)| bytes), [0; 3]);
    }

    #[test]
    fn offsets_near_the_largest_one_do_not_overflow() {
        let reads = (0..16).map(|nth| nth << 60..(nth << 60) + PAGE);
        assert_eq!(misses_and_bytes(reads).0, 5);
    }
}
