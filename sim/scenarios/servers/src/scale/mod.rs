//! Speed and the masters' work as a cluster grows. Most runs here are *measured*: their machines
//! have processors, and their disks a speed. The scenarios without seeds take minutes and
//! gigabytes; `benches/scale.py` runs them.

mod busy_directory;
mod costs;
mod data_sets;
mod election;
mod many_servers;
mod mutants;
mod short_readers;
mod shortcuts;
mod stock;
mod streams;
mod tables;
mod tree_walks;
mod upkeep;

use crate::upkeep::status;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::Kernel;
use mooseng_sim_world::scenario::Subject;
use mooseng_sim_world::world::options::Measured;
use mooseng_sim_world::world::ports::PortOptions;
use mooseng_sim_world::world::{Options, Role};
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        many_servers::SCENARIO,
        many_servers::STRIPED,
        many_servers::FAST,
        many_servers::TWELVE,
        streams::SMALL,
        streams::SCALED,
        upkeep::SMALL,
        upkeep::SCALED,
        election::SMALL,
        election::SCALED,
        shortcuts::SCENARIO,
        busy_directory::SCENARIO,
        costs::SCENARIO,
        tree_walks::SCENARIO,
        tree_walks::RACED_LINKS,
        data_sets::SCENARIO,
        short_readers::SCENARIO,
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
            violation(
                Oracle::Performance,
                format!("{what}: {found}, where at least {} is right", right.start),
            );
        } else if found >= right.end {
            violation(
                Oracle::Performance,
                format!("{what}: {found}, where less than {} is right", right.end),
            );
        }
        stats::count(MEASURED);
    }
}

fn at_least(what: &str, found: u64, least: u64) {
    judge([(what, found, least..u64::MAX)]);
}

/// A cluster with shares and production limits, whose fault points fire in odd seeds.
async fn kernels_day(seed: u64) -> Day {
    let points = seed % 2 == 1;
    let plan = CalmDay::new(seed).masters(3).shares(true).production_limits();
    // The other runs count calls, which an accidental handover would spoil.
    let plan = if points { plan } else { plan.clocks_off_ms(50) };
    let day = CalmDay::of(Options { points, ..plan.options() }).begin().await;
    mooseng_sim_support::strikes::masters_know_rules(&day).await;
    day
}

fn has_handed_over() -> bool {
    mooseng_core::marks::hits().contains_key("raft: a wrong clock hands over")
}

/// O7: fails a run that has made too many calls, unless it has had fault points or a new leader.
/// After a change of the leader, the mounts lose their shares, and the first changes wait for all
/// mounts (invariant S5).
fn report_excess(machine: &Machine, excess: String) {
    if machine.world().options.points {
        return;
    }
    if !has_handed_over() {
        violation(Oracle::Availability, excess);
    }
    mooseng_core::mark!("handover excuses further calls");
}

/// One more mount with a kernel.
async fn kernel(machine: &Machine) -> Arc<Kernel> {
    let client = machine.mount().await;
    let rng = machine.rng(&format!("kernel {}", client.session_nonce()));
    Kernel::new(client, machine.config.limits.attr_ttl, rng)
}
