//! Read-ahead: when the client reads bytes before a program asks for them, and how many. All
//! readers of a mount share the memory for these bytes.

use super::strides::Stride;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{fault, guard};
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

/// Sequential readers are counted in periods of this length.
const PERIOD: Duration = Duration::from_secs(1);

/// Beyond one window, the client reads ahead at most so many times what the program has read.
const GROWTH: u64 = 8;
/// A run that begins inside a file is often one record. The client reads ahead at most this part of
/// what the program has read of it.
const INNER_RUN_DIVISOR: u64 = 4;
/// A longer run, with what the kernel itself reads ahead, is probably a stream. Each further byte adds
/// [`LONG_RUN_GROWTH`] bytes to its lead.
const RECORD_BYTES_MAX: u64 = 4 << 20;
const LONG_RUN_GROWTH: u64 = 2;

/// A short gap does not count as skipped, because its bytes cost less than a call. It has at most 2.5
/// times the length of the next read, within these bounds.
const SHORT_GAP_BYTES: RangeInclusive<u64> = 4 << 10..=32 << 10;

/// Counts the open files that are read sequentially, and divides the memory for read-ahead among
/// them. If they read ahead more bytes than the cache holds, bytes would be evicted before their
/// reader gets to them.
#[derive(Debug)]
pub struct Readers {
    bytes_max: u64,
    lately: Mutex<Lately>,
}

#[derive(Debug, Default)]
struct Lately {
    /// When the current period began.
    since: Mono,
    /// Readers in the current period.
    count: u64,
    /// Readers in the period before.
    before: u64,
}

impl Readers {
    /// Readers that share `bytes_max` bytes for read-ahead.
    pub fn new(bytes_max: u64) -> Readers {
        Readers { bytes_max, lately: Mutex::default() }
    }

    /// How many bytes the client may read ahead for one reader. `counted` is the period in which
    /// this reader was last counted.
    fn share(&self, counted: &mut Option<Mono>) -> u64 {
        let now = seam::now();
        let mut lately = self.lately.lock();
        let age = now.since(lately.since);
        if age >= PERIOD {
            let before = if age < PERIOD * 2 { lately.count } else { 0 };
            *lately = Lately { since: now, count: 0, before };
        }
        if *counted != Some(lately.since) {
            *counted = Some(lately.since);
            lately.count += 1;
        }
        self.bytes_max / lately.count.max(lately.before).max(1)
    }
}

/// How one open file is being read.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadAhead {
    run: Run,
    stride: Stride,
    /// End of what was read ahead.
    until: u64,
    /// The period in which this file was last counted among the readers.
    counted: Option<Mono>,
}

/// Reads of which each lies near the one before.
#[derive(Clone, Copy, Debug, Default)]
struct Run {
    /// Whether the first read was not at the beginning of the file.
    is_inner: bool,
    /// End of the furthest read.
    next: u64,
    /// Number of reads that have followed another one.
    streak: u32,
    /// Bytes of all reads.
    read_bytes: u64,
    /// Recent bytes that the program has read, and that it has jumped over.
    used: u64,
    skipped: u64,
}

impl Run {
    /// Reads of several kernel threads arrive slightly out of order, so a read near the last one
    /// continues the run. On a slow link the window may be shorter than two swapped reads.
    fn is_continued_at(&self, off: u64, len: u64, window: u64) -> bool {
        let near = (window / 2).max(len * 2);
        off == self.next || (self.streak > 0 && off.abs_diff(self.next) <= near)
    }

    fn add(&mut self, off: u64, len: u64, window: u64) {
        // A late read fills a gap that an earlier one has left.
        let filled = self.next.saturating_sub(off).min(len);
        let short_gap = (len * 5 / 2).clamp(*SHORT_GAP_BYTES.start(), *SHORT_GAP_BYTES.end());
        let gap = off.saturating_sub(self.next).saturating_sub(short_gap);
        self.skipped = (self.skipped + gap).saturating_sub(filled);
        self.used += len;
        if self.used + self.skipped > window * 2 {
            self.used /= 2;
            self.skipped /= 2;
        }

        self.next = self.next.max(off + len);
        self.streak = self.streak.saturating_add(1);
        self.read_bytes += len;
    }

    /// How many bytes are worth reading ahead after a read of `len` bytes.
    fn lead(&self, len: u64, window: u64, windows: u64) -> u64 {
        if guard!(JUMPS_ARE_READ_AHEAD, self.skipped * 2 > self.used) {
            return 0;
        }

        // A program that reads only the head of a file wastes at most one window, or a multiple of
        // what it has read.
        let most = match self.is_inner {
            true => {
                let beyond_record = self.read_bytes.saturating_sub(RECORD_BYTES_MAX);
                let grown = self.read_bytes / INNER_RUN_DIVISOR + beyond_record * LONG_RUN_GROWTH;
                grown.min(window * windows)
            }
            false => (self.read_bytes * GROWTH).clamp(window, window * windows),
        };
        (len << self.streak.min(16)).min(most)
    }
}

impl ReadAhead {
    /// Records that a program reads `[off, off + len)`. Returns the range to read ahead now, at
    /// most `windows` times `window` bytes. The client reads ahead only while the program uses most
    /// of the bytes that it passes.
    pub fn read(
        &mut self,
        off: u64,
        len: u64,
        (window, windows): (u64, u64),
        readers: &Readers,
    ) -> Option<(u64, u64)> {
        let end = off + len;
        if len == 0 || !self.run.is_continued_at(off, len, window) {
            self.run = Run { is_inner: off > 0, next: end, read_bytes: len, ..Run::default() };
            self.until = end;
            return None;
        }

        self.run.add(off, len, window);
        self.until = self.until.max(end);
        let lead = self.run.lead(len, window, windows);
        if lead < len {
            return None;
        }

        let ahead = lead.min(readers.share(&mut self.counted));
        // While the program has used less than half a window of what was read ahead, no more are
        // read. So there are few large reads instead of many small ones.
        if ahead < len || self.until >= end + ahead - ahead.min(window).div_ceil(2) {
            return None;
        }
        if fault!("client: not read ahead") {
            return None;
        }
        let from = self.until;
        self.until = end + ahead;
        Some((from, self.until))
    }

    /// Records the same read for a program that may read records at a constant distance. Returns
    /// those to read ahead now, at most `window` bytes.
    pub fn records(
        &mut self,
        off: u64,
        len: u64,
        window: u64,
        readers: &Readers,
    ) -> Vec<Range<u64>> {
        self.stride.read(off, len, || window.min(readers.share(&mut self.counted)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const W: u64 = 4 << 20;

    fn alone() -> Readers {
        Readers::new(W)
    }

    #[test]
    fn readers_share_the_memory() {
        let readers = Readers::new(W * 4);
        let len = 16 << 10;
        let mut files = vec![ReadAhead::default(); 200];
        let mut ahead = 0;
        for i in 0..64u64 {
            ahead = 0;
            for file in &mut files {
                file.read(i * len, len, (W, 1), &readers);
                ahead += file.until - (i + 1) * len;
            }
        }
        assert!((1..=W * 4).contains(&ahead), "{ahead} bytes are read ahead for 200 readers");
        let share = readers.share(&mut files[0].counted);
        assert_eq!(share, W * 4 / 200, "each reader counts once");
    }

    #[test]
    fn sequential_readers_are_served_before_they_ask() {
        let mut ahead = ReadAhead::default();
        let mut until = 0;
        for i in 0..64u64 {
            let off = i << 17;
            if let Some((from, to)) = ahead.read(off, 1 << 17, (W, 1), &alone()) {
                assert!(from >= until && to > from);
                until = to;
            }
            assert!(i < 1 || until >= off + (1 << 17), "read {i} would wait");
            assert!(until <= off + (1 << 17) + W);
        }
    }

    #[test]
    fn random_readers_cause_no_read_ahead() {
        let mut ahead = ReadAhead::default();
        ahead.read(100 << 20, 4096, (W, 1), &alone());
        for off in [50u64 << 20, 7 << 20, 900 << 20, 30 << 20] {
            assert_eq!(ahead.read(off, 4096, (W, 1), &alone()), None);
        }
    }

    /// The bytes that are read ahead for reads of this length at these offsets.
    fn read_ahead_for(ahead: &mut ReadAhead, offsets: impl Iterator<Item = u64>, len: u64) -> u64 {
        let ranges = offsets.filter_map(|off| ahead.read(off, len, (W, 1), &alone()));
        ranges.map(|(from, to)| to - from).sum()
    }

    #[test]
    fn a_stream_that_begins_to_jump_is_soon_not_read_ahead() {
        let mut ahead = ReadAhead::default();
        read_ahead_for(&mut ahead, (0..1024).map(|nth| nth << 20), 1 << 20);

        let wasted = read_ahead_for(&mut ahead, (1024..2048).map(|nth| nth << 20), 64 << 10);
        assert!(wasted <= W, "{wasted} bytes");
    }

    #[test]
    fn dense_reads_with_short_gaps_are_read_ahead() {
        let pairs = (0..1000).flat_map(|nth| [nth * 5, nth * 5 + 1]).map(|page| page << 12);
        let fetched = read_ahead_for(&mut ReadAhead::default(), pairs, 4096);
        assert!(fetched >= 4900 << 12, "{fetched} bytes");
    }

    #[test]
    fn a_stream_inside_a_file_gets_a_whole_window() {
        let mut ahead = ReadAhead::default();
        read_ahead_for(&mut ahead, (100..164).map(|nth| nth << 20), 1 << 20);
        assert!(ahead.until >= (164 << 20) + W / 2);
    }

    #[test]
    fn a_stream_inside_a_file_soon_keeps_many_servers_busy() {
        let (mut ahead, readers) = (ReadAhead::default(), Readers::new(W * 10));
        for mib in 100..124 {
            ahead.read(mib << 20, 1 << 20, (W, 10), &readers);
        }
        assert!(ahead.until >= (124 << 20) + W * 9);
    }

    #[test]
    fn swapped_reads_keep_the_lead_on_a_slow_link() {
        let (mut ahead, readers) = (ReadAhead::default(), Readers::new(W * 10));
        for mib in [0, 1, 3, 2, 4] {
            ahead.read(mib << 20, 1 << 20, (W / 2, 10), &readers);
        }
        assert!(ahead.until >= 20 << 20);
    }

    #[test]
    fn slightly_reordered_reads_are_sequential() {
        let mut ahead = ReadAhead::default();
        let mut until = 0;
        for off in [0u64, 1, 3, 2, 5, 4, 6, 7] {
            if let Some((_, to)) = ahead.read(off << 17, 1 << 17, (W, 1), &alone()) {
                until = to;
            }
        }
        assert!(until >= 9 << 17);
    }
}
