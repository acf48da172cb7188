//! The steps of the injector, with all their times and targets.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// One fault that the injector causes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Strike {
    /// A process is killed, or its machine loses power.
    Down {
        /// The machine.
        node: String,
        /// Whether the machine loses power; otherwise its process is killed.
        power: bool,
        /// `None` if the machine goes down at once. Otherwise the disk with this index stops
        /// answering after this many more changes, and the machine goes down then.
        inside: Option<(usize, u64)>,
        /// Time until it starts again, milliseconds.
        back_ms: u64,
    },
    /// All machines lose power at once.
    Blackout {
        /// Time until each machine starts again, milliseconds.
        back_ms: BTreeMap<String, u64>,
    },
    /// A process is stopped, as by SIGSTOP.
    Pause {
        /// The machine.
        node: String,
        /// Duration, milliseconds.
        ms: u64,
    },
    /// Links between two groups are cut.
    Cut {
        /// One group.
        from: Vec<String>,
        /// The other.
        to: Vec<String>,
        /// Whether both directions are cut.
        both: bool,
        /// Duration, milliseconds.
        ms: u64,
    },
    /// Messages are slow.
    Lag {
        /// Least latency, milliseconds.
        least_ms: u64,
        /// Highest latency, milliseconds.
        most_ms: u64,
        /// Duration of the slow phase, milliseconds.
        ms: u64,
    },
    /// Frames between two machines are late, in both directions.
    SlowLink {
        /// One of them.
        from: String,
        /// The other.
        to: String,
        /// Delay of each frame, milliseconds.
        late_ms: u64,
        /// Duration, milliseconds.
        ms: u64,
    },
    /// A wall clock jumps.
    ClockStep {
        /// The machine.
        node: String,
        /// Size of the jump, milliseconds.
        by_ms: i64,
    },
    /// A disk is slow.
    SlowDisk {
        /// The machine.
        node: String,
        /// Which of its disks.
        disk: usize,
        /// One in this many calls is slow.
        one_in: u32,
        /// Longest time of a slow call, milliseconds.
        most_ms: u64,
        /// Duration, milliseconds.
        ms: u64,
    },
}

/// A step of the injector: a pause, then a strike, or none if the budget allowed none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Planned {
    /// Pause after the previous step, milliseconds.
    pub pause_ms: u64,
    /// The strike that follows the pause.
    pub strike: Option<Strike>,
}

impl fmt::Display for Strike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Strike::Down { node, power, inside, back_ms } => {
                let what = if *power { "loses power" } else { "is killed" };
                write!(f, "{node} {what}")?;
                if let Some((disk, changes)) = inside {
                    write!(f, " inside a call of disk {disk}, {changes} changes later")?;
                }
                write!(f, ", back after {back_ms} ms")
            }
            Strike::Blackout { back_ms } => {
                let back: Vec<String> =
                    back_ms.iter().map(|(node, ms)| format!("{node} {ms}")).collect();
                write!(f, "everything loses power, back after ms: {}", back.join(", "))
            }
            Strike::Pause { node, ms } => write!(f, "{node} stops for {ms} ms"),
            Strike::Cut { from, to, both, ms } => {
                let arrow = if *both { "<>" } else { "->" };
                write!(f, "cut {} {arrow} {} for {ms} ms", from.join(","), to.join(","))
            }
            Strike::Lag { least_ms, most_ms, ms } => {
                write!(f, "messages take {least_ms}-{most_ms} ms for {ms} ms")
            }
            Strike::SlowLink { from, to, late_ms, ms } => {
                write!(f, "frames between {from} and {to} are {late_ms} ms late for {ms} ms")
            }
            Strike::ClockStep { node, by_ms } => write!(f, "{node}: wall clock jumps {by_ms} ms"),
            Strike::SlowDisk { node, disk, one_in, most_ms, ms } => write!(
                f,
                "{node}: one call in {one_in} of disk {disk} takes up to {most_ms} ms, for {ms} ms"
            ),
        }
    }
}
