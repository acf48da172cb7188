//! Runs one seed in this process.

use super::panics;
use super::{Job, Scenario};
use madsim::runtime::Runtime;
use mooseng_sim_world::failure::{self, Failure, Kind};
use mooseng_sim_world::plan::{self, FaultClass, Plan};
use mooseng_sim_world::sequences::{self, Sequences};
use mooseng_sim_world::{stats, trace};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The report of a run to its parent process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The scenario.
    pub scenario: String,
    /// The seed.
    pub seed: u64,
    /// The planted bug.
    pub bug: Option<String>,
    /// How often the bug's site was reached.
    pub bug_reached: u64,
    /// The planted bugs whose sites were reached, switched on or not.
    pub sites: BTreeSet<String>,
    /// Rolling hash of the run's trace.
    pub hash: u64,
    /// Events in the hash.
    pub events: u64,
    /// Simulated time, milliseconds.
    pub simulated_ms: u64,
    /// Counters.
    pub counts: BTreeMap<String, u64>,
    /// Marks of rare branches.
    pub marks: BTreeMap<String, u64>,
    /// Classes of faults that struck, and how often.
    pub classes: BTreeMap<FaultClass, u64>,
    /// Which event has followed which on one object.
    #[serde(default)]
    pub sequences: Sequences,
    /// The failure that ended the run.
    pub failure: Option<Failure>,
    /// The plan of the run, if it failed.
    pub plan: Option<Plan>,
}

impl Report {
    /// The report of a run that has not happened.
    pub fn empty(job: &Job) -> Report {
        Report {
            scenario: job.scenario.clone(),
            seed: job.seed,
            bug: job.bug.clone(),
            bug_reached: 0,
            sites: BTreeSet::new(),
            hash: 0,
            events: 0,
            simulated_ms: 0,
            counts: BTreeMap::new(),
            marks: BTreeMap::new(),
            classes: BTreeMap::new(),
            sequences: Sequences::default(),
            failure: None,
            plan: None,
        }
    }

    /// Exit code of the process that ran the seed: 0, or that of the kind of failure.
    pub fn exit_code(&self) -> i32 {
        self.failure.as_ref().map_or(0, |failure| failure.kind.exit_code())
    }
}

/// Runs the scenario. Call only once in a process, because the trace, the counters and the plan are
/// global to the process.
pub fn run_here(scenario: &Scenario, job: &Job) -> Report {
    panics::watch();
    mooseng_core::marks::plant(job.bug.as_deref());
    mooseng_core::marks::assert_invariants(!job.no_asserts);
    plan::leave_out(job.off.clone());
    if let Some(plan) = &job.plan {
        plan::give(plan.clone());
    }
    if let Some(small) = &job.small {
        plan::fix_sizes(small.clone());
    }
    mooseng_sim_world::kernel::prepare_commands();
    let seed = job.seed;
    let schedule = job.plan.as_ref().map_or(0, |plan| plan.schedule);
    let mut runtime =
        Runtime::with_seed_and_config(seed ^ (schedule << 48), madsim::Config::default());
    runtime.set_time_limit(scenario.limit);
    let run = scenario.run;
    let finished = catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(async move {
            run(seed).await;
            trace::say(trace::Kind::Phase, "-", "the scenario is over");
        })
    }));
    let failure = finished.err().map(|panic| failure_of(panic.as_ref()));
    let (hash, events) = trace::hash();
    let report = Report {
        bug_reached: mooseng_core::marks::bug_reached(),
        sites: mooseng_core::marks::sites().into_iter().map(str::to_owned).collect(),
        hash,
        events,
        simulated_ms: trace::last_ns() / 1_000_000,
        counts: stats::all(),
        marks: mooseng_core::marks::hits()
            .into_iter()
            .map(|(name, n)| (name.to_owned(), n))
            .collect(),
        classes: plan::struck(),
        sequences: sequences::all(),
        plan: failure.is_some().then(plan::recorded),
        failure,
        ..Report::empty(job)
    };
    // The destructors of a world that ended in the middle of its work may panic.
    std::mem::forget(runtime);
    report
}

fn failure_of(panic: &(dyn std::any::Any + Send)) -> Failure {
    if let Some(failure) = failure::first() {
        return failure;
    }
    let message = panics::text(panic).to_owned();
    let stuck = message.contains("time limit exceeded") || message.contains("all tasks will block");
    let kind = if stuck { Kind::Liveness } else { Kind::Crash };
    let oracle = if stuck { "time limit".to_owned() } else { panics::oracle(&message) };
    trace::broken(&format!("{oracle}: {message}"));
    Failure { kind, oracle, message }
}
