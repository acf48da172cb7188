//! The tests that `cargo test` makes of scenarios, regressions and planted bugs.
//!
//! Any change of the code may change what a seed does. So a test that needs an event never names a
//! seed: it tries one seed after another until the event happens.

use super::child::Outcome;
use super::{Job, Mutant, Scenario, Share, bank, commit, pool, reproduce, table};
use mooseng_core::seam::Mutex;
use mooseng_sim_world::failure::{Failure, Oracle};
use mooseng_sim_world::scenario::FEATURE;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The seeds that a regression may try. If one seed in six shows its fault, about one build in
/// 100,000 finds none.
const REGRESSION_SEEDS: u64 = 64;
/// The further seeds that a sweep may run to reach the events that it requires.
const EXTRA_SEEDS: u64 = 200;

/// The seeds that the environment asks for. `MOOSENG_SEED` sets a single one; `MOOSENG_SEEDS` sets
/// their number, or a range such as `500..1000`.
pub fn seeds_from_env() -> Result<Option<Range<u64>>, String> {
    let number =
        |text: &str| text.trim().parse::<u64>().map_err(|_| format!("not a seed: {text:?}"));
    if let Ok(seed) = std::env::var("MOOSENG_SEED") {
        let seed = number(&seed)?;
        return Ok(Some(seed..seed + 1));
    }

    let Ok(text) = std::env::var("MOOSENG_SEEDS") else { return Ok(None) };
    let seeds = match text.split_once("..") {
        Some((from, to)) => number(from)?..number(to)?,
        None => 1..number(&text)? + 1,
    };
    if seeds.is_empty() {
        return Err(format!(
            "MOOSENG_SEEDS={text} has no seeds: give a number or a range such as 1..100"
        ));
    }
    Ok(Some(seeds))
}

/// Runs a seed without a planted bug, and fails if the run does. All tests share such runs.
fn passing_run(scenario: &'static str, seed: u64) -> Result<Arc<Outcome>, String> {
    type SharedRun = Arc<OnceLock<Arc<Outcome>>>;
    static RUNS: Mutex<BTreeMap<(&str, u64), SharedRun>> = Mutex::new(BTreeMap::new());

    let shared = RUNS.lock().entry((scenario, seed)).or_default().clone();
    let outcome = shared.get_or_init(|| Arc::new(pool::run(&Job::new(scenario, seed))));
    match &outcome.report.failure {
        None => Ok(outcome.clone()),
        Some(failure) => Err(format!(
            "{}\n\n{}: {failure}\nreproduce: {}",
            outcome.tail.join("\n"),
            commit::name_seed(seed),
            reproduce(scenario, seed)
        )),
    }
}

/// Runs the seeds on all cores. Fails with the lowest seed that fails.
fn passing_runs(scenario: &'static str, seeds: Range<u64>) -> Result<Vec<Arc<Outcome>>, String> {
    let next = AtomicU64::new(seeds.start);
    let take_seed = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|it| seeds.contains(it));
    std::thread::scope(|scope| {
        for _ in 0..pool::cores() {
            scope.spawn(|| {
                while take_seed().is_some_and(|seed| passing_run(scenario, seed).is_ok()) {}
                next.store(seeds.end, Ordering::Relaxed);
            });
        }
    });

    seeds.map(|seed| passing_run(scenario, seed)).collect()
}

/// What the runs of a sweep must reach together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// Nothing: the runs only have to pass.
    Sample,
    /// The scenario's required counters and shares.
    Events,
    /// These, and an effect of each feature that the scenario can draw.
    EventsAndFeatures,
}

impl Coverage {
    /// The required counters that are zero in all these runs.
    fn missing<'a>(self, scenario: &Scenario, runs: &'a [Arc<Outcome>]) -> BTreeSet<&'a str> {
        let mut required = BTreeSet::new();
        if self != Coverage::Sample {
            required.extend(scenario.must_count);
        }
        if self == Coverage::EventsAndFeatures {
            let counters = runs.iter().flat_map(|run| run.report.counts.keys());
            required.extend(counters.map(String::as_str).filter(|name| name.starts_with(FEATURE)));
        }

        required.retain(|name| sum(runs, name) == 0);
        required
    }
}

fn sum(runs: &[Arc<Outcome>], counter: &str) -> u64 {
    runs.iter().filter_map(|run| run.report.counts.get(counter)).sum()
}

/// Runs these seeds, and then further ones until the coverage is reached. Seeds from the
/// environment replace both. Prints the sums of the counters.
pub fn sweep(
    scenario: &Scenario,
    seeds: Range<u64>,
    coverage: Coverage,
    shares: &[Share],
) -> Result<(), String> {
    let (seeds, extra_seeds, coverage) = match seeds_from_env()? {
        Some(asked) if asked.end - asked.start == 1 => (asked, 0, Coverage::Sample),
        Some(asked) => (asked, 0, Coverage::Events),
        None => (seeds, EXTRA_SEEDS, coverage),
    };

    let mut runs = passing_runs(scenario.name, seeds.clone())?;
    for seed in seeds.end..seeds.end + extra_seeds {
        if coverage.missing(scenario, &runs).is_empty() {
            break;
        }
        runs.push(passing_run(scenario.name, seed)?);
    }
    print!("{}", table::of(scenario, &runs));

    let missing = coverage.missing(scenario, &runs);
    if !missing.is_empty() {
        return Err(format!("no seed counted {missing:?}, which this scenario must reach"));
    }
    if coverage != Coverage::Sample {
        for share in shares.iter().filter(|share| share.scenario == scenario.name) {
            println!("  {}", share.judge(|name| sum(&runs, name))?);
        }
    }
    Ok(())
}

/// How a run shows that it would fail without the fix of a regression.
#[derive(Clone, Copy, Debug)]
pub enum Evidence {
    /// The run fails with this planted bug, which reverts the fix.
    Bug(&'static str),
    /// The run reaches this `mark!`, which stands where a run without the fix fails.
    Mark(&'static str),
    /// The scenario sets the fault up in every run.
    Arranged,
}

/// The failure of a passing run when it is repeated with this bug; `None` if it passes again.
fn failure_with(bug: &str, run: &Outcome) -> Option<Failure> {
    let report = &run.report;
    // A bug changes nothing in a run that does not reach its site.
    if !report.sites.contains(bug) {
        return None;
    }
    pool::run(&Job::new(&report.scenario, report.seed).with_bug(Some(bug))).report.failure
}

/// Runs one seed after another until one gives the evidence. Each must pass without a planted bug.
fn search(scenario: &'static str, seeds: Range<u64>, evidence: Evidence) -> Result<(), String> {
    for seed in seeds.clone() {
        let run = passing_run(scenario, seed)?;
        let found = match evidence {
            Evidence::Bug(bug) => failure_with(bug, &run).map(|it| format!("catches {bug}: {it}")),
            Evidence::Mark(mark) => run.report.marks.get(mark).map(|_| format!("reaches {mark:?}")),
            Evidence::Arranged => Some("passes".to_owned()),
        };
        if let Some(found) = found {
            println!("seed {seed} of {scenario} {found}");
            return Ok(());
        }
    }

    Err(format!(
        "no seed in {seeds:?} of {scenario} shows {evidence:?}: let the scenario set the fault up"
    ))
}

/// Checks that a fixed fault has not returned, and that the scenario would still notice it.
pub fn regression(scenario: &'static str, evidence: Evidence) -> Result<(), String> {
    search(scenario, 1..REGRESSION_SEEDS + 1, evidence)
}

/// Plants a bug and looks for a seed that catches it, as long as the bank would.
pub fn hunt(mutant: &Mutant) -> Result<(), String> {
    let single = seeds_from_env()?.filter(|_| std::env::var_os("MOOSENG_SEED").is_some());
    let seeds = single.unwrap_or(1..mutant.seeds.max(bank::HUNT_SEEDS) + 1);
    search(mutant.scenario, seeds, Evidence::Bug(mutant.bug))
}

/// Runs one seed in several processes, which must all do exactly the same (oracle O12).
pub fn determinism(scenario: &Scenario, seed: u64, processes: u64) -> Result<(), String> {
    let jobs: Vec<Job> = (0..processes).map(|_| Job::new(scenario.name, seed)).collect();
    let outcomes = pool::map(&jobs, pool::run);
    let first = &outcomes[0];
    let took: Duration = outcomes.iter().map(|outcome| outcome.took).sum();
    for other in &outcomes[1..] {
        if other.report != first.report {
            return Err(difference(first, other, scenario.name));
        }
    }
    let hash = first.report.hash;
    let events = first.report.events;
    println!(
        "{} seed {seed}: {} of {processes} processes agree, hash {hash:016x} over {events} events, {took:.1?} in all",
        scenario.name,
        outcomes.len(),
    );
    Ok(())
}

fn difference(a: &Outcome, b: &Outcome, name: &str) -> String {
    let first = a.tail.iter().zip(&b.tail).find(|(a, b)| a != b);
    let shown = match first {
        Some((a, b)) => {
            format!("the first difference in the ends of their timelines:\n  {a}\n  {b}")
        }
        None => "the ends of their timelines are the same".to_owned(),
    };
    let x = &a.report;
    let y = &b.report;
    format!(
        "{}: two processes of {} differ: hash {:016x} over {} events, {:016x} over {}; {shown}\nreproduce: {}",
        Oracle::Determinism,
        commit::name_seed(x.seed),
        x.hash,
        x.events,
        y.hash,
        y.events,
        reproduce(&format!("determinism_{name}"), x.seed)
    )
}
