//! Runs many seeds of one scenario, with as many processes at once as there are cores.

use super::child::Outcome;
use super::{Job, Mutant, Scenario, Share, pool, reproduce, table};
use mooseng_core::seam::Mutex;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The seeds to run. `MOOSENG_SEED` sets a single one; `MOOSENG_SEEDS` sets their number, or a
/// range such as `500..1000`.
pub fn seeds_from_env(default: Range<u64>) -> Result<Range<u64>, String> {
    let number =
        |text: &str| text.trim().parse::<u64>().map_err(|_| format!("not a seed: {text:?}"));
    if let Ok(seed) = std::env::var("MOOSENG_SEED") {
        let seed = number(&seed)?;
        return Ok(seed..seed + 1);
    }
    match std::env::var("MOOSENG_SEEDS") {
        Err(_) => Ok(default),
        Ok(text) => match text.split_once("..") {
            Some((from, to)) => Ok(number(from)?..number(to)?),
            None => Ok(1..number(&text)? + 1),
        },
    }
}

/// Runs the seeds and stops at the first outcome that `enough` accepts. Returns the outcomes in the
/// order of their seeds.
fn run_all(
    scenario: &str,
    bug: Option<&str>,
    seeds: Range<u64>,
    enough: impl Fn(&Outcome) -> bool + Sync,
) -> Vec<Outcome> {
    let next = AtomicU64::new(seeds.start);
    let outcomes = Mutex::new(Vec::new());
    pool::each(
        || {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            (seed < seeds.end).then(|| Job::new(scenario, seed).with_bug(bug))
        },
        |_, outcome| {
            let stop = enough(&outcome);
            outcomes.lock().push(outcome);
            stop
        },
    );
    let mut outcomes = outcomes.into_inner();
    outcomes.sort_by_key(|outcome| outcome.report.seed);
    // The time of the test itself would include its wait for a free core.
    let took: Duration = outcomes.iter().map(|outcome| outcome.took).sum();
    let with = bug.map(|bug| format!(" with {bug}")).unwrap_or_default();
    println!("{} seeds of {scenario}{with} <{:.3}s>", outcomes.len(), took.as_secs_f64());
    outcomes
}

/// Runs the scenario over the seeds that are `due`, or those that the environment names, and prints
/// the sums of the counters. Fails with the first failing seed. A run of all seeds also fails if a
/// required counter is zero, or if a share is too small.
pub fn sweep(scenario: &Scenario, due: Range<u64>, shares: &[Share]) -> Result<(), String> {
    let seeds = seeds_from_env(due.clone())?;
    let is_part =
        seeds != (1..scenario.seeds + 1) && (seeds == due || seeds.end - seeds.start == 1);
    let outcomes = run_all(scenario.name, None, seeds, |outcome| outcome.report.failure.is_some());
    print!("{}", table::of(scenario, &outcomes));
    if let Some(failed) = outcomes.iter().find(|outcome| outcome.report.failure.is_some()) {
        return Err(describe(failed, scenario.name));
    }
    if is_part {
        return Ok(());
    }
    let sum = |name: &str| {
        outcomes.iter().filter_map(|outcome| outcome.report.counts.get(name)).sum::<u64>()
    };
    for share in shares.iter().filter(|share| share.scenario == scenario.name) {
        println!("  {}", share.judge(sum)?);
    }
    let missing: Vec<&&str> = scenario.must_count.iter().filter(|name| sum(name) == 0).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let missing: Vec<String> = missing.iter().map(|name| format!("{name:?}")).collect();
    Err(format!("no seed counted {}, which this scenario must reach", missing.join(", ")))
}

/// How a regression shows that it reaches the branch that was wrong. Any change of the code may
/// make a seed harmless.
#[derive(Clone, Copy, Debug)]
pub enum Branch {
    /// The run reaches this `mark!`.
    Mark(&'static str),
    /// The run fails with this planted bug, which undoes the fix.
    Bug(&'static str),
}

/// Runs one seed that has failed before. The error describes its failure, or says that the run no
/// longer reaches its branch.
pub fn regression(scenario: &str, seed: u64, branch: Branch) -> Result<(), String> {
    let run = |bug| run_all(scenario, bug, seed..seed + 1, |_| false).remove(0);
    let outcome = run(None);
    if outcome.report.failure.is_some() {
        return Err(describe(&outcome, scenario));
    }
    let is_reached = match branch {
        Branch::Mark(mark) => outcome.report.marks.contains_key(mark),
        Branch::Bug(bug) => {
            let report = run(Some(bug)).report;
            report.failure.is_some() && report.bug_reached > 0
        }
    };
    let harmless =
        || format!("seed {seed} of {scenario} no longer reaches {branch:?}: find a seed that does");
    is_reached.then_some(()).ok_or_else(harmless)
}

/// A failed run in words, with the command that repeats it.
fn describe(outcome: &Outcome, test: &str) -> String {
    let report = &outcome.report;
    let mut text = outcome.tail.join("\n");
    if let Some(failure) = &report.failure {
        text += &format!("\n\nseed {}: {:?}: ", report.seed, failure.kind);
        text += &format!("{}: {}", failure.oracle, failure.message);
    }
    text + &format!("\nreproduce: {}", reproduce(test, report.seed))
}

/// Plants a bug and looks for a seed that catches it. That seed must not fail without the bug.
pub fn hunt(mutant: &Mutant) -> Result<(), String> {
    let seeds = seeds_from_env(0..0)?;
    let single = std::env::var("MOOSENG_SEED").is_ok();
    let seeds = if single { seeds } else { 1..mutant.seeds + 1 };
    let caught = |outcome: &Outcome| outcome.report.failure.is_some();
    let outcomes = run_all(mutant.scenario, Some(mutant.bug), seeds, caught);
    let tried = outcomes.len();
    let reached = outcomes.iter().filter(|outcome| outcome.report.bug_reached > 0).count();
    let found = outcomes.iter().find(|outcome| caught(outcome) && outcome.report.bug_reached > 0);
    let name = format!("{} ({}) in {}", mutant.bug, mutant.about, mutant.scenario);
    match found.and_then(|outcome| outcome.report.failure.as_ref().map(|f| (outcome, f))) {
        Some((outcome, failure)) => {
            let seed = outcome.report.seed;
            let oracle = &failure.oracle;
            println!("{name}: caught by {oracle} at seed {seed}, {tried} seeds tried");
            println!("    {}", failure.message);
            match pool::run(&Job::new(mutant.scenario, seed)).report.failure {
                Some(alarm) => Err(format!(
                    "{name}: seed {seed} fails without the bug as well: {}: {}",
                    alarm.oracle, alarm.message
                )),
                None => Ok(()),
            }
        }
        None => {
            Err(format!("{name}: not caught in {tried} seeds; {reached} of them reached its site"))
        }
    }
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
        "O12: two processes of seed {} differ: hash {:016x} over {} events, {:016x} over {}; {shown}\nreproduce: {}",
        x.seed,
        x.hash,
        x.events,
        y.hash,
        y.events,
        reproduce(&format!("determinism_{name}"), x.seed)
    )
}
