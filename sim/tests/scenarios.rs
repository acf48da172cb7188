//! The simulations of the test suite, with one process per seed: every scenario, planted bugs that
//! must be caught, and one seed of each general scenario in several processes, which must all do
//! the same. `MOOSENG_SEEDS=1000` sets the number of seeds, `MOOSENG_SEED=7` runs exactly one.
//! Without a filter only what is [`Due`] runs in full: other planted bugs count as ignored, and
//! other scenarios run a part of their seeds. `--include-ignored` runs everything.

mod regressions;

use libtest_mimic::{Arguments, Failed, Trial};
use mooseng_sim::scenarios;
use mooseng_sim_harness as harness;
use mooseng_sim_harness::due::Due;

/// Number of processes that run the same seed, unless `MOOSENG_PROCESSES` sets another.
const PROCESSES: u64 = 2;
/// Scenarios with at least so many seeds in the suite are the general ones. Together they use all
/// of the simulator, so only these are compared between processes, unless `MOOSENG_PROCESSES` is
/// set.
const GENERAL_SEEDS: u64 = 20;
/// A bug that may need more seeds than this is left to `mooseng-sim bank`.
const HUNT_SEEDS_MAX: u64 = 20;

fn main() {
    harness::child_main(&scenarios::ALL);
    let mut args = Arguments::from_args();
    let due = Due::from_env().unwrap_or_else(|why| {
        eprintln!("{why}");
        std::process::exit(2)
    });
    let is_whole = args.filter.is_some() || args.include_ignored;
    let mut trials = Vec::new();
    for scenario in scenarios::ALL.iter().filter(|scenario| scenario.seeds > 0) {
        let seeds =
            if is_whole { 1..scenario.seeds + 1 } else { due.seeds(scenario.name, scenario.seeds) };
        trials.push(Trial::test(scenario.name, || {
            Ok(harness::sweep(scenario, seeds, &scenarios::SHARES)?)
        }));
        if scenario.seeds >= GENERAL_SEEDS || std::env::var_os("MOOSENG_PROCESSES").is_some() {
            let name = format!("determinism_{}", scenario.name);
            trials.push(Trial::test(name, || determinism(scenario)));
        }
    }
    for (name, scenario, seed, branch) in regressions::ALL {
        let name = format!("regression_{name}");
        trials.push(Trial::test(name, || Ok(harness::regression(scenario, *seed, *branch)?)));
    }
    for planted in scenarios::PLANTED.iter() {
        // A bug that is a patch needs another build of the sources. Only `mooseng-sim bank` hunts
        // such bugs.
        if harness::patched::is_patch(planted.bug).expect("readable patches") {
            continue;
        }
        let mutant = planted.mutants().next().expect("a scenario that must catch it");
        if !(1..=HUNT_SEEDS_MAX).contains(&mutant.seeds) {
            continue;
        }
        let name = format!("mutant_{}_{}", mutant.bug.to_lowercase(), mutant.scenario);
        let is_left = !is_whole && !due.includes(&mutant);
        trials.push(
            Trial::test(name, move || Ok(harness::hunt(&mutant)?)).with_ignored_flag(is_left),
        );
    }
    args.filter = args.filter.as_deref().map(harness::former_names::current_test);
    // The command that repeats a failure names a scenario. It must not also run the tests whose
    // names only contain that of the scenario, such as those of planted bugs.
    args.exact |= args.filter.as_deref().is_some_and(|name| scenarios::find(name).is_some());
    libtest_mimic::run(&args, trials).exit();
}

fn determinism(scenario: &harness::Scenario) -> Result<(), Failed> {
    let processes = match std::env::var("MOOSENG_PROCESSES") {
        Ok(text) => {
            text.parse().map_err(|_| format!("MOOSENG_PROCESSES: not a number: {text:?}"))?
        }
        Err(_) => PROCESSES,
    };
    for seed in harness::seeds_from_env(1..2)? {
        harness::determinism(scenario, seed, processes)?;
    }
    Ok(())
}
