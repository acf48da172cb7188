//! What happened in this run, in two forms:
//! - a rolling hash over the simulated time, node, kind and payload of each event. It must be the
//!   same in every process that runs the seed (oracle O12);
//! - a timeline for people: lines that say what happened, with time and machine.
//!
//! One process runs one seed, so this state is global to the process.

use mooseng_core::checksum::crc32c;
use mooseng_core::seam::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fmt;

/// How many of the last lines are kept by default. They are printed when the run fails.
const LINES_KEPT: usize = 120;

/// The kind of a line. The timeline page draws each kind in its own way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Any other event.
    Note,
    /// The run enters another phase.
    Phase,
    /// A process starts.
    Starts,
    /// A process ended by itself.
    Ends,
    /// A process was killed.
    Killed,
    /// A machine lost power.
    PowerLoss,
    /// A process was stopped, as by SIGSTOP.
    Stopped,
    /// A stopped process continues.
    Continues,
    /// Links were cut.
    Cut,
    /// Links were mended.
    Mended,
    /// The latency of messages changed.
    Lag,
    /// A wall clock jumped.
    Clock,
    /// Something happened to a disk.
    Disk,
    /// A master began to lead or to follow.
    Role,
    /// A client's operation ended.
    Operation,
    /// The run failed.
    Broken,
}

/// A line of the timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// True simulated time, nanoseconds since the start of the run.
    pub time_ns: u64,
    /// The machine, or `net`, `world`, `-`.
    pub node: String,
    /// Its kind.
    pub kind: Kind,
    /// What happened.
    pub text: String,
    /// For an operation: when it began.
    pub since_ns: Option<u64>,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.time_ns / 1_000_000_000;
        let micros = self.time_ns / 1000 % 1_000_000;
        write!(f, "{seconds:>4}.{micros:06} {:<6} {}", self.node, self.text)?;
        match self.since_ns {
            Some(since) => write!(f, " ({} us)", self.time_ns.saturating_sub(since) / 1000),
            None => Ok(()),
        }
    }
}

/// Which lines are kept, and which are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keep {
    /// Keep all lines, instead of only the last ones.
    pub all: bool,
    /// Print each line as it is written.
    pub print: bool,
    /// Print the lines of clients' operations too.
    pub print_operations: bool,
}

struct Trace {
    hash: u64,
    events: u64,
    last_ns: u64,
    lines: VecDeque<Entry>,
    keep: Keep,
}

static TRACE: Mutex<Trace> = Mutex::new(Trace {
    hash: 0,
    events: 0,
    last_ns: 0,
    lines: VecDeque::new(),
    keep: Keep { all: false, print: false, print_operations: false },
});

fn with<T>(work: impl FnOnce(&mut Trace) -> T) -> T {
    work(&mut TRACE.lock())
}

/// True simulated time, nanoseconds since the start of the run; 0 while no simulation runs.
pub fn now_ns() -> u64 {
    let time = madsim::time::TimeHandle::try_current();
    time.map_or(0, |time| u64::try_from(time.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

fn mix(hash: u64, value: u64) -> u64 {
    let mixed = (hash ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ (mixed >> 29)
}

/// Adds an event to the hash.
pub fn event(kind: &str, node: &str, payload: &[u8]) {
    let time = now_ns();
    let crcs = [kind.as_bytes(), node.as_bytes(), payload].map(crc32c);
    with(|trace| {
        trace.events += 1;
        trace.last_ns = trace.last_ns.max(time);
        let numbers = crcs.iter().fold(mix(trace.hash, time), |hash, crc| mix(hash, (*crc).into()));
        trace.hash = mix(numbers, payload.len() as u64);
    });
}

/// Adds a line of kind [`Kind::Note`] to the hash and to the timeline.
pub fn line(node: &str, text: &str) {
    say(Kind::Note, node, text);
}

/// Adds a line of the given kind to the hash and to the timeline.
pub fn say(kind: Kind, node: &str, text: &str) {
    add(kind, node, text, None);
}

/// A client's operation that began at `since_ns` has ended.
pub fn operation(node: &str, since_ns: u64, text: &str) {
    add(Kind::Operation, node, text, Some(since_ns));
}

/// Adds the failure that ended the run to the timeline, at the time of the last event. Needed for
/// panics and for the time limit: only an oracle writes a line itself when it fails.
pub fn broken(text: &str) {
    let time_ns = last_ns();
    let entry = Entry {
        time_ns,
        node: "-".to_owned(),
        kind: Kind::Broken,
        text: text.to_owned(),
        since_ns: None,
    };
    with(|trace| trace.put(entry));
}

fn add(kind: Kind, node: &str, text: &str, since_ns: Option<u64>) {
    event("line", node, text.as_bytes());
    let node = node.to_owned();
    let text = text.to_owned();
    let entry = Entry { time_ns: now_ns(), node, kind, text, since_ns };
    with(|trace| trace.put(entry));
}

impl Trace {
    fn put(&mut self, entry: Entry) {
        let is_operation = entry.kind == Kind::Operation;
        if self.keep.print && (!is_operation || self.keep.print_operations) {
            println!("{entry}");
        }
        // There are so many operations that they would push out all other lines.
        if !self.keep.all && is_operation {
            return;
        }
        if !self.keep.all && self.lines.len() == LINES_KEPT {
            self.lines.pop_front();
        }
        self.lines.push_back(entry);
    }
}

/// Sets which lines are kept and printed from now on.
pub fn keep(keep: Keep) {
    with(|trace| trace.keep = keep);
}

/// The hash so far and how many events it covers.
pub fn hash() -> (u64, u64) {
    with(|trace| (trace.hash, trace.events))
}

/// The time of the latest event.
pub fn last_ns() -> u64 {
    with(|trace| trace.last_ns)
}

/// The lines that were kept.
pub fn lines() -> Vec<Entry> {
    with(|trace| trace.lines.iter().cloned().collect())
}
