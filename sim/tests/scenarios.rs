//! The simulations of the test suite, with one process per seed.
//!
//! By default: a tenth of each scenario's seeds, `everything` until each feature has taken effect,
//! all regressions, and a check of determinism. `--include-ignored` or a filter adds the other seeds
//! and the planted bugs. `MOOSENG_SEEDS=1000` sets the number of seeds, `MOOSENG_SEED=7` runs exactly
//! one.

mod regressions;

use libtest_mimic::{Arguments, Failed, Trial};
use mooseng_sim::scenarios;
use mooseng_sim_harness::suite::{self, Coverage};
use mooseng_sim_harness::{former_names, patched};
use mooseng_sim_world::scenario::Scenario;

/// The default tier runs one in so many of a scenario's seeds.
const SAMPLE_DIVISOR: u64 = 10;
/// Number of processes that run the same seed, unless `MOOSENG_PROCESSES` sets another.
const PROCESSES: u64 = 2;
/// Scenarios with at least so many seeds in the suite are the general ones. Together they use all
/// of the simulator, so only these are compared between processes, unless `MOOSENG_PROCESSES` is
/// set.
const GENERAL_SEEDS: u64 = 20;
/// A bug that may need more seeds than this is left to `mooseng-sim bank`.
const HUNT_SEEDS_MAX: u64 = 20;

#[derive(Clone, Copy, PartialEq)]
enum Tier {
    Default,
    Long,
}

fn main() {
    mooseng_sim::init();
    let mut args = Arguments::from_args();
    let tier =
        if args.filter.is_some() || args.include_ignored { Tier::Long } else { Tier::Default };

    let mut trials = Vec::new();
    for scenario in scenarios::ALL.iter().filter(|scenario| scenario.seeds > 0) {
        trials.push(Trial::test(scenario.name, move || sweep(scenario, tier)));
        if scenario.seeds >= GENERAL_SEEDS || std::env::var_os("MOOSENG_PROCESSES").is_some() {
            let name = format!("determinism_{}", scenario.name);
            trials.push(Trial::test(name, || determinism(scenario)));
        }
    }
    for row in regressions::all() {
        let name = format!("regression_{}", row.name);
        trials.push(Trial::test(name, || Ok(suite::regression(row.scenario, row.evidence)?)));
    }
    trials.extend(hunts().map(|hunt| hunt.with_ignored_flag(tier == Tier::Default)));

    args.filter = args.filter.as_deref().map(former_names::current_test);
    // The command that repeats a failure names a scenario. It must not also run the tests whose
    // names only contain that of the scenario, such as those of planted bugs.
    args.exact |= args.filter.as_deref().is_some_and(|name| scenarios::find(name).is_some());
    libtest_mimic::run(&args, trials).exit();
}

fn sweep(scenario: &Scenario, tier: Tier) -> Result<(), Failed> {
    let (seeds, mut coverage) = match tier {
        Tier::Default => (scenario.seeds.div_ceil(SAMPLE_DIVISOR), Coverage::Sample),
        Tier::Long => (scenario.seeds, Coverage::Events),
    };
    if scenario.name == scenarios::EVERYTHING.name {
        coverage = Coverage::EventsAndFeatures;
    }

    Ok(suite::sweep(scenario, 1..seeds + 1, coverage, &scenarios::SHARES)?)
}

/// A test for each planted bug that a few seeds catch. A patch needs another build of the sources,
/// so only `mooseng-sim bank` hunts it.
fn hunts() -> impl Iterator<Item = Trial> {
    scenarios::PLANTED
        .iter()
        .filter(|planted| !patched::is_patch(planted.bug).expect("readable patches"))
        .map(|planted| planted.mutants().next().expect("a scenario that must catch it"))
        .filter(|mutant| (1..=HUNT_SEEDS_MAX).contains(&mutant.seeds))
        .map(|mutant| {
            let name = format!("mutant_{}_{}", mutant.bug.to_lowercase(), mutant.scenario);
            Trial::test(name, move || Ok(suite::hunt(&mutant)?))
        })
}

fn determinism(scenario: &Scenario) -> Result<(), Failed> {
    let processes = match std::env::var("MOOSENG_PROCESSES") {
        Ok(text) => {
            text.parse().map_err(|_| format!("MOOSENG_PROCESSES: not a number: {text:?}"))?
        }
        Err(_) => PROCESSES,
    };
    for seed in suite::seeds_from_env()?.unwrap_or(1..2) {
        suite::determinism(scenario, seed, processes)?;
    }
    Ok(())
}
