//! What the files may contain, in whichever order the calls take effect.
//!
//! The file `data` begins with a page for each actor, in which only this actor writes a record: a
//! rising number. Behind them every write puts the same byte at the same offset, the pattern.
//! Truncations and holes spare the first bytes of the pattern, and may leave zeros in the rest. The
//! file `log` gets only appends, of numbered lines.

use crate::generated::program::{ACTORS, PAGE, text};
use crate::generated::trace::{Trace, Verdict};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

pub const DATA: &str = "data";
pub const LOG: &str = "log";
/// A copy of the first content of `data`, which never changes.
pub const SOURCE: &str = "source";

pub const PATTERN_START: usize = ACTORS * PAGE;
/// No truncation or hole reaches below this offset.
pub const SPARED: usize = PATTERN_START + 1_000;
pub const RECORD_BYTES: usize = 64;
pub const LINE_BYTES: usize = 16;
/// Most lines of one actor.
pub const LINES_MAX: usize = 1_000;

pub fn first_data(scale: usize) -> Vec<u8> {
    [&[1; PATTERN_START], text(PATTERN_START, SPARED - PATTERN_START + scale)].concat()
}

/// Checks what a read of `len` bytes of the pattern has found.
pub fn check_pattern(trace: &Trace, at: usize, len: usize, found: &[u8]) -> Verdict {
    let spared = SPARED.saturating_sub(at).min(len);
    trace
        .check(found.len() >= spared, "ends early", || format!("the size is at least {SPARED}"))?;
    let (head, tail) = found.split_at(spared);
    trace.check_bytes(at, head, &[text(at, spared)])?;
    trace.check_bytes(at + spared, tail, &[text(at + spared, tail.len()), &vec![0; tail.len()]])
}

pub fn line(actor: usize, number: usize) -> String {
    format!("{actor} line {number:08}\n")
}

/// How far an actor has come with its records or lines.
#[repr(C)]
pub struct Progress {
    pub begun: AtomicUsize,
    pub synced: AtomicUsize,
}

/// The progress of all actors, in memory that their processes share.
pub struct Board(memmap2::MmapRaw);

impl Board {
    pub fn new() -> Board {
        let memory = crate::generated::transfer::memory_file(&[0; PAGE]);
        Board(memmap2::MmapRaw::map_raw(&memory).unwrap())
    }

    fn all(&self) -> &[[Progress; ACTORS]; 2] {
        // SAFETY: the page is aligned, large enough, began as zeros, and is used only through these
        // atomics.
        unsafe { &*self.0.as_ptr().cast() }
    }

    /// Each byte of an actor's record number `n` is `n + 1`.
    pub fn records(&self, actor: usize) -> &Progress {
        &self.all()[0][actor]
    }

    pub fn lines(&self, actor: usize) -> &Progress {
        &self.all()[1][actor]
    }

    /// `read` reads `data` from its start. No record may be older than the one that was synced
    /// before.
    pub fn check_records(
        &self,
        trace: &Trace,
        read: impl FnOnce() -> Verdict<Vec<u8>>,
    ) -> Verdict<Vec<u8>> {
        let synced: [usize; ACTORS] = std::array::from_fn(|a| self.records(a).synced.load(SeqCst));
        let found = read()?;
        trace.check(found.len() >= PATTERN_START, "ends early", String::new)?;
        for (actor, synced) in synced.into_iter().enumerate() {
            let allowed = synced + 1..=self.records(actor).begun.load(SeqCst) + 1;
            for byte in &found[actor * PAGE..][..RECORD_BYTES] {
                let detail = || format!("{byte} at {}, and not {allowed:?}", actor * PAGE);
                trace.check(
                    allowed.contains(&usize::from(*byte)),
                    "misses a synced record",
                    detail,
                )?;
            }
        }
        Ok(found)
    }

    /// `read` reads the whole log. It must show the lines of each actor in order, and all that were
    /// synced before.
    pub fn check_log(&self, trace: &Trace, read: impl FnOnce() -> Verdict<Vec<u8>>) -> Verdict {
        let synced: [usize; ACTORS] = std::array::from_fn(|a| self.lines(a).synced.load(SeqCst));
        let mut seen = [0; ACTORS];
        for (index, found) in read()?.as_chunks::<LINE_BYTES>().0.iter().enumerate() {
            let actor = usize::from(found[0]) % ACTORS;
            let detail = || format!("\"{}\" at {}", found.escape_ascii(), index * LINE_BYTES);
            trace.check(
                found == line(actor, seen[actor]).as_bytes(),
                "shows a wrong line",
                detail,
            )?;
            seen[actor] += 1;
        }
        let has_all = seen.iter().zip(synced).all(|(seen, synced)| *seen >= synced);
        trace.check(has_all, "misses synced lines", || format!("{seen:?}, and not {synced:?}"))
    }
}
