//! Runs fresh seeds of every scenario for a given time. The next seed always goes to the scenario
//! that has had the least time, so a cheap scenario gets many seeds and an expensive one few.

use super::child::Outcome;
use super::recipe::Recipe;
use super::{Job, Scenario, pool};
use mooseng_core::seam::Mutex;
use mooseng_sim_world::failure::Failure;
use std::path::Path;
use std::time::Duration;

/// Most failures of one scenario whose commands the summary repeats. Each was printed when it
/// happened.
const LISTED_MAX: usize = 10;

/// What one scenario has had.
#[derive(Default)]
struct Turns {
    name: &'static str,
    begun: u32,
    ended: u32,
    /// Real time of the seeds that have ended.
    took: Duration,
    failures: Vec<(u64, Failure)>,
}

impl Turns {
    /// The time that the scenario will have had when its running seeds have ended.
    fn time(&self) -> Duration {
        match self.ended {
            0 if self.begun > 0 => Duration::MAX,
            0 => Duration::ZERO,
            ended => self.took * self.begun / ended,
        }
    }
}

/// The seeds of all scenarios, and their results.
pub struct Rotation {
    /// Each scenario runs this seed and those after it.
    first: u64,
    all: Vec<Turns>,
}

impl Rotation {
    fn new(names: impl Iterator<Item = &'static str>, first: u64) -> Rotation {
        let mut all: Vec<Turns> = names.map(|name| Turns { name, ..Turns::default() }).collect();
        // Sweeps that are too short for all scenarios leave out different ones.
        let start = first % all.len() as u64;
        all.rotate_left(start as usize);
        Rotation { first, all }
    }

    fn next(&mut self) -> Option<Job> {
        let turns = self.all.iter_mut().min_by_key(|turns| turns.time())?;
        let seed = self.first.checked_add(turns.begun.into())?;
        turns.begun += 1;
        Some(Job::new(turns.name, seed))
    }

    fn take(&mut self, job: &Job, outcome: &Outcome) {
        let Some(turns) = self.all.iter_mut().find(|turns| turns.name == job.scenario) else {
            return;
        };
        turns.ended += 1;
        turns.took += outcome.took;
        turns.failures.extend(outcome.report.failure.clone().map(|failure| (job.seed, failure)));
    }

    /// That of the first scenario's first failure. Without one, 1 if a scenario has run no seed,
    /// else 0.
    pub fn exit_code(&self) -> i32 {
        match self.all.iter().flat_map(|turns| &turns.failures).next() {
            Some((_, failure)) => failure.kind.exit_code(),
            None => i32::from(self.all.iter().any(|turns| turns.ended == 0)),
        }
    }

    /// A line for each scenario, the sums, and the commands that repeat the failures.
    pub fn summary(&self) -> String {
        let mut all: Vec<&Turns> = self.all.iter().collect();
        all.sort_by_key(|turns| turns.name);
        let mut text =
            format!("{:<28}{:>8}{:>10}{:>8}\n", "scenario", "seeds", "seconds", "failed");
        for Turns { name, ended, took, failures, .. } in &all {
            let seconds = took.as_secs_f64();
            let failed = failures.len();
            text += &format!("{name:<28}{ended:>8}{seconds:>10.1}{failed:>8}\n");
        }
        let seeds: u64 = all.iter().map(|turns| u64::from(turns.ended)).sum();
        let failed: usize = all.iter().map(|turns| turns.failures.len()).sum();
        text += &format!("{seeds} seeds from {} on, {failed} failed\n", self.first);
        let left_out = all.iter().filter(|turns| turns.ended == 0).count();
        if left_out > 0 {
            text += &format!("{left_out} scenarios have run no seed: give more --minutes\n");
        }
        for turns in all {
            for (seed, _) in turns.failures.iter().take(LISTED_MAX) {
                text += &format!("{}\n", repeating(turns.name, *seed));
            }
        }
        text
    }
}

fn repeating(scenario: &str, seed: u64) -> String {
    format!("mooseng-sim run {scenario} --seed {seed}")
}

/// Begins seeds for `time`, and waits for those that still run then. A failure is printed, kept in
/// `dir` for `replay` if there is one, and ends nothing. Without `first` the clock chooses the
/// seeds.
#[expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the parent lives in the real world, and watches the real clock"
)]
pub fn sweep(
    scenarios: &[Scenario],
    time: Duration,
    first: Option<u64>,
    dir: Option<&Path>,
) -> Rotation {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    // Seeds below a million are left to the test suite and to sweeps of one scenario.
    let first = first.unwrap_or(1_000_000 + u64::from(now.subsec_nanos()));
    println!("{} scenarios, seeds from {first} on, for {time:.0?}", scenarios.len());
    let rotation = Mutex::new(Rotation::new(scenarios.iter().map(|one| one.name), first));
    let began = std::time::Instant::now();
    pool::each(
        || if began.elapsed() < time { rotation.lock().next() } else { None },
        |job, outcome| {
            rotation.lock().take(&job, &outcome);
            let Job { scenario, seed, .. } = &job;
            if let Some(failure) = &outcome.report.failure {
                let command = repeating(scenario, *seed);
                println!("{scenario} {}: {failure}\n  {command}", super::commit::name_seed(*seed));
                let path = dir.map(|dir| super::campaign::failed_path(dir, &job));
                if let Some(Err(why)) = path.map(|to| Recipe::of(&job, &outcome.report).save(&to)) {
                    println!("  the run is not kept: {why}");
                }
            }
            false
        },
    );
    rotation.into_inner()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Report;
    use mooseng_sim_world::failure::Kind;

    #[test]
    fn scenarios_get_equal_time_and_go_on_after_a_failure() {
        let mut rotation = Rotation::new(["cheap", "dear"].into_iter(), 500);
        assert_eq!(rotation.exit_code(), 1, "no seed has run");
        for _ in 0..110 {
            let job = rotation.next().expect("a job");
            let took = Duration::from_millis(if job.scenario == "dear" { 100 } else { 10 });
            let failure = (job.scenario == "dear" && job.seed == 502).then(|| Failure {
                kind: Kind::Liveness,
                oracle: "O7".to_owned(),
                message: String::new(),
            });
            let report = Report { failure, ..Report::empty(&job) };
            rotation.take(&job, &Outcome { report, tail: Vec::new(), took });
        }
        assert_eq!(rotation.all.iter().map(|turns| turns.ended).collect::<Vec<_>>(), [100, 10]);
        assert_eq!(rotation.exit_code(), 11);
        assert!(rotation.summary().ends_with("1 failed\nmooseng-sim run dear --seed 502\n"));
    }
}
