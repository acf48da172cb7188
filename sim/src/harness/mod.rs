//! Runs scenarios, with one process per seed and many of them at once, and adds up the reports of
//! these processes.

pub mod bank;
pub mod campaign;
pub mod changes;
mod child;
pub mod classes;
pub mod due;
pub mod files;
pub mod former_names;
mod hunts;
mod job;
mod kept;
pub mod minimise;
pub mod pairs;
mod panics;
pub mod patched;
mod pool;
mod recipe;
pub mod rotation;
mod run;
mod share;
pub mod sizes;
pub mod steering;
mod sweep;
mod table;
pub mod timeline;

pub use child::{Outcome, child_main, spawn};
pub use job::Job;
pub use pool::{map, run as run_child};
pub use recipe::Recipe;
pub use run::{Report, run_here};
pub use share::Share;
pub use sweep::{Branch, determinism, hunt, regression, seeds_from_env, sweep};

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

/// The body of a scenario. It takes the seed, runs on the simulation's first task, and fails
/// through [`crate::failure`].
pub type Body = fn(u64) -> Pin<Box<dyn Future<Output = ()>>>;

/// A simulation that can run with any seed.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// Its name, which is also that of the test.
    pub name: &'static str,
    /// What it does, one line.
    pub about: &'static str,
    /// Number of seeds in the test suite, unless `MOOSENG_SEEDS` sets another. 0 for a scenario
    /// that takes too long: `mooseng-sim` runs it only by its name.
    pub seeds: u64,
    /// Simulated time after which a run counts as stuck.
    pub limit: Duration,
    /// Counters that must not be zero after a sweep.
    pub must_count: &'static [&'static str],
    /// The body.
    pub run: Body,
}

/// A planted bug.
#[derive(Clone, Copy)]
pub struct Planted {
    /// Its label in the sources, for instance LOG_ACKED_BEFORE_FSYNC.
    pub bug: &'static str,
    /// What the wrong version does.
    pub about: &'static str,
    /// The scenarios that must catch it. The number with each is how many seeds a hunt may need for
    /// that. With 0 or more than 20 the hunt takes too long for the test suite, and only
    /// `mooseng-sim bank` runs it.
    pub hunted_in: &'static [(&'static str, u64)],
}

impl Planted {
    /// One mutant for each scenario.
    pub fn mutants(&self) -> impl Iterator<Item = Mutant> {
        let bug = self.bug;
        let about = self.about;
        self.hunted_in.iter().map(move |&(scenario, seeds)| Mutant { bug, about, scenario, seeds })
    }
}

/// A planted bug in one scenario that must catch it.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// The bug's label.
    pub bug: &'static str,
    /// What the wrong version does.
    pub about: &'static str,
    /// The scenario.
    pub scenario: &'static str,
    /// How many seeds the test suite may need to catch it.
    pub seeds: u64,
}

/// The command that runs exactly this seed again.
pub fn reproduce(test: &str, seed: u64) -> String {
    format!("MOOSENG_SEED={seed} cargo test --features sim -- {test}")
}
