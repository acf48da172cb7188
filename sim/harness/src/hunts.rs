//! Hunts: a hunt runs one seed after another with a planted bug until a run fails.
//!
//! Each seed first runs without a bug, and all hunts share that run. The run records which sites of
//! planted bugs it reaches. A bug whose site is not reached changes nothing, so its hunt skips the
//! seed. A seed that fails even without a bug does not count as catching one.

use super::kept::Kept;
use super::{Job, Report, changes, patched, pool};
use indicatif::{ProgressBar, ProgressStyle};
use mooseng_core::checksum::crc32c;
use mooseng_core::seam::Mutex;
use mooseng_sim_world::failure::Failure;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Names one hunt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HuntId {
    /// The planted bug.
    pub bug: String,
    /// The scenario in which the bug is hunted.
    pub scenario: String,
    /// Whether the library's own assertions are off, so that only oracles count.
    pub no_asserts: bool,
    /// Tells the hunts for the same bug apart. Each has other seeds.
    pub number: u64,
}

/// The result of one hunt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hunt {
    /// Seeds whose runs reached the bug's place in the code.
    pub reached: u64,
    /// Seeds tried, including the one that caught the bug.
    pub tried: u64,
    /// Seeds whose failure was ignored because no oracle reported it, in a hunt with `no_asserts`.
    pub otherwise: u64,
    /// The oracle, panic or time limit that caught the bug; `None` if nothing did.
    pub oracle: Option<String>,
    /// The run that caught the bug, as arguments of `mooseng-sim run`; empty if nothing did.
    pub run: String,
    /// Seeds that fail without the bug as well, so they catch nothing.
    pub alarms: u64,
}

impl Hunt {
    fn say(&self) -> String {
        let alarms = match self.alarms {
            0 => String::new(),
            alarms => format!("; {alarms} seeds fail without the bug as well"),
        };
        match &self.oracle {
            Some(oracle) => format!("caught by {oracle} after {} seeds{alarms}", self.tried),
            None => {
                format!("not caught by {} seeds, reached in {}{alarms}", self.tried, self.reached)
            }
        }
    }
}

/// A seed's run without a planted bug.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Without {
    /// Whether the run failed.
    failed: bool,
    /// The planted bugs whose places in the code were reached.
    sites: BTreeSet<String>,
}

impl Without {
    fn of(report: Report) -> Without {
        Without { failed: report.failure.is_some(), sites: report.sites }
    }

    /// Whether the bug may change this run. True if the run failed without reporting the sites that
    /// it reached.
    fn reaches(&self, bug: &str) -> bool {
        self.sites.contains(bug) || (self.failed && self.sites.is_empty())
    }
}

/// A scenario and a seed.
type Seed = (String, u64);
/// Runs one seed, and reports how it ended.
type Run<'a> = dyn Fn(&Job) -> Report + Sync + 'a;

/// The runs without a planted bug. Each seed runs once, although many hunts ask for it.
struct Known<'a> {
    run: &'a Run<'a>,
    runs: Mutex<BTreeMap<Seed, Arc<OnceLock<Without>>>>,
    /// Saves the runs, so that a restarted harness need not repeat them.
    kept: Mutex<Kept<(Seed, Without)>>,
}

impl<'a> Known<'a> {
    fn new(run: &'a Run<'a>, kept: Kept<(Seed, Without)>) -> Known<'a> {
        let done = kept.done().iter().cloned();
        let runs = done.map(|(seed, without)| (seed, Arc::new(OnceLock::from(without)))).collect();
        Known { run, runs: Mutex::new(runs), kept: Mutex::new(kept) }
    }

    /// The run of this job without a bug. The library's own assertions are always on: a run that
    /// passes with them behaves identically without them.
    fn without_bug(&self, job: &Job) -> Result<Without, String> {
        let seed = (job.scenario.clone(), job.seed);
        let place = self.runs.lock().entry(seed.clone()).or_default().clone();
        let mut saved = Ok(());
        let without = place.get_or_init(|| {
            let without = Without::of((self.run)(&Job::new(&job.scenario, job.seed)));
            saved = self.kept.lock().push((seed, without.clone()));
            without
        });
        saved.map(|()| without.clone())
    }
}

/// Plants the bug in one run after another until a run catches it. With the library's own
/// assertions off only oracles count: after a panic, a process that died or a run without end the
/// hunt goes on.
fn hunt(bug: &str, runs: &[Job], known: &Known<'_>) -> Result<Hunt, String> {
    let mut hunt = Hunt::default();
    for job in runs {
        hunt.tried += 1;
        let without = known.without_bug(job)?;
        if !without.reaches(bug) {
            continue;
        }
        hunt.reached += 1;
        if without.failed {
            hunt.alarms += 1;
            continue;
        }
        let counts = |failure: &Failure| !job.no_asserts || failure.by_oracle();
        match (known.run)(&job.clone().with_bug(Some(bug))).failure {
            Some(failure) if counts(&failure) => {
                hunt.oracle = Some(failure.oracle);
                hunt.run = format!("{} --seed {}", job.scenario, job.seed);
                break;
            }
            Some(_) => hunt.otherwise += 1,
            None => {}
        }
    }
    Ok(hunt)
}

/// Carries out the hunts that the state file does not have yet, and returns the results of all, in
/// order. `runs_of` lists the runs of a hunt, without the bug. `settings` describes what else the
/// results depend on.
pub(super) fn carry_out(
    wanted: &[HuntId],
    runs_of: impl Fn(&HuntId) -> Vec<Job> + Sync,
    state: Option<&Path>,
    settings: &str,
) -> Result<Vec<Hunt>, String> {
    let patches = patched::identity()?;
    let kept = Kept::<(HuntId, Hunt)>::load(state, &format!("{settings}, patches {patches}"))?;
    let done: BTreeSet<&HuntId> = kept.done().iter().map(|(id, _)| id).collect();
    let left: Vec<&HuntId> = wanted.iter().filter(|id| !done.contains(id)).collect();
    // A run records only the sites that its program has. So the program has the drawn changes of
    // finished hunts too, and the kept runs hold only for these changes.
    let mut bugs = Vec::from_iter(wanted.iter().map(|id| &*id.bug));
    bugs.retain(|bug| changes::is_label(bug));
    let sites = format!("patches {patches}, changes {:08x}", crc32c(bugs.concat().as_bytes()));
    if bugs.is_empty() || left.is_empty() {
        bugs = left.iter().map(|id| &*id.bug).collect();
    }
    let program = patched::program_with(&bugs)?;
    let run = |job: &Job| pool::run_in(&program, job).report;
    let runs = state.map(|path| path.with_extension("runs.json"));
    let known = Known::new(&run, Kept::load(runs.as_deref(), &sites)?);
    let bar = ProgressBar::new(left.len() as u64);
    let style = "{wide_bar} {pos}/{len} hunts, {elapsed} gone, {eta} to go  {msg}";
    bar.set_style(ProgressStyle::with_template(style).expect("a template"));
    bar.enable_steady_tick(Duration::from_millis(500));
    let kept = Mutex::new(kept);
    // Twice as many hunts as cores, because a hunt may wait for a run that another one has begun.
    let hunted = pool::map_at_once(2 * pool::cores(), &left, |&id| {
        bar.set_message(id.bug.clone());
        let found = hunt(&id.bug, &runs_of(id), &known)?;
        bar.inc(1);
        bar.suspend(|| eprintln!("{} in {}: {}", id.bug, id.scenario, found.say()));
        kept.lock().push((id.clone(), found))
    });
    bar.finish_and_clear();
    hunted.into_iter().collect::<Result<(), String>>()?;
    let kept = kept.into_inner();
    let found: BTreeMap<&HuntId, &Hunt> = kept.done().iter().map(|(id, h)| (id, h)).collect();
    Ok(wanted.iter().map(|id| found[id].clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_sim_world::failure::Kind;

    /// The runs of a scenario with these seeds.
    fn runs(seeds: std::ops::Range<u64>, no_asserts: bool) -> Vec<Job> {
        seeds.map(|seed| Job { no_asserts, ..Job::new("toy_journal", seed) }).collect()
    }

    fn failed(kind: Kind, oracle: &str) -> Option<Failure> {
        Some(Failure { kind, oracle: oracle.to_owned(), message: String::new() })
    }

    fn hunted(run: &Run<'_>, runs: &[Job]) -> Hunt {
        let known = Known::new(run, Kept::load(None, "").expect("nothing to load"));
        hunt("M00", runs, &known).expect("nothing to save")
    }

    /// The report of a run that reaches the bug M00.
    fn report(job: &Job, failure: Option<Failure>) -> Report {
        Report { failure, sites: ["M00".to_owned()].into(), ..Report::empty(job) }
    }

    #[test]
    fn with_assertions_off_only_an_oracle_catches() {
        let run = |job: &Job| {
            let failure = match job.seed {
                5 => failed(Kind::Correctness, "O3"),
                seed if seed % 2 == 0 => failed(Kind::Liveness, "time limit"),
                _ => failed(Kind::Crash, "panic in src/wal/mod.rs"),
            };
            report(job, failure.filter(|_| job.bug.is_some()))
        };
        let on = hunted(&run, &runs(1..100, false));
        assert_eq!((on.oracle.as_deref(), on.tried), (Some("panic in src/wal/mod.rs"), 1));
        let off = hunted(&run, &runs(1..100, true));
        assert_eq!((off.oracle.as_deref(), off.tried, off.otherwise), (Some("O3"), 5, 4));
        assert_eq!(hunted(&run, &runs(6..9, true)).oracle, None);
    }

    #[test]
    fn a_seed_that_fails_without_the_bug_does_not_catch_it() {
        let run = |job: &Job| {
            let failure = failed(Kind::Correctness, "O3");
            report(job, failure.filter(|_| job.seed == 1 || job.bug.is_some()))
        };
        let found = hunted(&run, &runs(1..9, false));
        assert_eq!((found.alarms, found.tried), (1, 2));
        assert_eq!(found.run, "toy_journal --seed 2");
    }

    #[test]
    fn a_seed_that_does_not_reach_the_bug_runs_only_without_it() {
        let run = |job: &Job| {
            assert!(job.bug.is_none() || job.seed == 3, "seed {} cannot catch it", job.seed);
            let sites = if job.seed == 3 { ["M00".to_owned()].into() } else { BTreeSet::new() };
            let failure = failed(Kind::Correctness, "O3").filter(|_| job.bug.is_some());
            Report { failure, sites, ..Report::empty(job) }
        };
        let found = hunted(&run, &runs(1..9, false));
        assert_eq!((found.reached, found.tried, found.oracle.as_deref()), (1, 3, Some("O3")));
    }
}
