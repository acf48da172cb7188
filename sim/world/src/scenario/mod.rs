//! How scenarios and planted bugs describe themselves to the harness.

mod share;

pub use share::Share;

use std::pin::Pin;
use std::time::Duration;

/// The beginning of a feature's counter. A run has the counter of each feature, and it is 0 if the
/// feature had no effect.
pub const FEATURE: &str = "feature: ";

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
    /// Number of seeds in the long test tier; the default tier runs a tenth. 0 for a scenario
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
    /// The scenarios that must catch it. The number with each is how many seeds a hunt usually
    /// needs at most. With 0 or more than 20 only `mooseng-sim bank` runs the hunt.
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
    /// How many seeds a hunt usually needs at most.
    pub seeds: u64,
}

/// The contents of one folder of scenarios. Each is a static: a constant would be compiled again
/// wherever it is used, with the code of its scenarios.
pub struct Subject {
    /// The scenarios.
    pub scenarios: &'static [Scenario],
    /// The planted bugs that are hunted first in these scenarios.
    pub planted: &'static [Planted],
    /// Conditions on all runs of a sweep together.
    pub shares: &'static [Share],
}

/// Makes a list of planted bugs from rows of the form `LABEL in [scenario seeds, ...]: "what the
/// wrong version does";`.
#[macro_export]
macro_rules! planted {
    ($($bug:ident in [$($scenario:ident $seeds:literal),*]: $about:literal;)*) => {
        &[$($crate::scenario::Planted {
            bug: stringify!($bug),
            about: $about,
            hunted_in: &[$((stringify!($scenario), $seeds)),*],
        }),*]
    };
}
