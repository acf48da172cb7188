//! Speed and the masters' work as a cluster grows. Most runs here are *measured*: their machines
//! have processors, and their disks a speed. The scenarios without seeds take minutes and
//! gigabytes; `benches/scale.py` runs them.

mod election;
mod many_servers;
mod mutants;
mod shortcuts;
mod stock;
mod streams;
mod tables;
mod upkeep;

use super::Subject;
use super::support::calm_day::{CalmDay, Day};
use super::upkeep::status;
use crate::failure::violation;
use crate::world::options::Measured;
use crate::world::ports::PortOptions;
use crate::world::{Options, Role};
use crate::{stats, trace};
use std::time::Duration;

pub(super) static SUBJECT: Subject = Subject {
    scenarios: &[
        many_servers::SCENARIO,
        many_servers::TWELVE,
        streams::SMALL,
        streams::SCALED,
        upkeep::SMALL,
        upkeep::SCALED,
        election::SMALL,
        election::SCALED,
        shortcuts::SCENARIO,
        tables::COLD,
        tables::INTERRUPTED,
    ],
    planted: mutants::ALL,
    shares: &[],
};

const MEASURED: &str = "figures of speed measured";
const PATIENCE: Duration = Duration::from_secs(600);
/// The speed of a chunkserver's port, Mbit/s.
const MBITS: u64 = 24;
/// The sizes of production.
const USUAL: Measured = Measured { chunk_mib: 64, cache_kib: 32 << 10 };

/// The number of chunkservers for the seeds 1 to 4, and so on.
fn size(seed: u64) -> u32 {
    [200, 3, 12, 48][seed as usize % 4]
}

/// A measured day in one data centre, with three masters.
fn measured(seed: u64, sizes: Measured) -> CalmDay {
    let plan = CalmDay::new(seed).masters(3).production_limits().shares(true).clocks_off_ms(0);
    let plan = plan.latency_us(100, 300).frames(|net| net.ports = Some(PortOptions::GIGABIT));
    let measured = Some(sizes);
    CalmDay::of(Options { measured, monitored: true, ..plan.options() }).patience(PATIENCE)
}

/// Gives the chunkservers their slow ports.
fn narrow(day: &Day) {
    day.world.names(Role::Chunkserver).iter().for_each(|name| day.world.narrow(name, Some(MBITS)));
}

/// O24: shows figures in the timeline, and fails unless each is in its range.
fn judge<const N: usize>(figures: [(&str, u64, std::ops::Range<u64>); N]) {
    figures.iter().for_each(|(what, found, _)| trace::line("figure", &format!("{what}: {found}")));
    for (what, found, right) in figures {
        if found < right.start {
            violation("O24", format!("{what}: {found}, where at least {} is right", right.start));
        } else if found >= right.end {
            violation("O24", format!("{what}: {found}, where less than {} is right", right.end));
        }
        stats::count(MEASURED);
    }
}

fn at_least(what: &str, found: u64, least: u64) {
    judge([(what, found, least..u64::MAX)]);
}
