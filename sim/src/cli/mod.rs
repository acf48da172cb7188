//! The subcommands. If a run fails, the exit code is that of the kind of failure: 10 for a crash,
//! 11 for missing progress, 12 for wrong behaviour. It is 1 for a sweep or bank that proves too
//! little, 13 for a replay that differs from its file, and 2 for a mistake in the command.

mod conformance;
mod many;
mod one;

use clap::{Parser, Subcommand};
use mooseng_sim::scenarios;
use mooseng_sim_harness::{Job, Report, commit, patched};
use mooseng_sim_world::plan::FaultClass;
use mooseng_sim_world::scenario::Scenario;
use std::ops::Range;
use std::path::PathBuf;

/// The most runs of a command that keeps all their reports in memory.
const KEPT_MAX: u64 = 100_000;

/// Simulated clusters: the same seed does the same in every process.
#[derive(Parser)]
#[command(
    name = "mooseng-sim",
    after_help = "Exit codes of runs: 0 fine, 10 a crash, 11 no progress, 12 wrong behaviour, \
        13 a replay that differs from its file."
)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

/// What to do.
#[derive(Subcommand)]
enum Command {
    /// Lists scenarios and planted bugs.
    List,
    /// Runs one seed and prints its timeline.
    Run {
        #[command(flatten)]
        which: Which,
        /// Print only the counters and the result.
        #[arg(long)]
        quiet: bool,
        /// Print the clients' operations too.
        #[arg(long)]
        operations: bool,
        /// Write the run and its plan to this file, for `replay`.
        #[arg(long)]
        save: Option<PathBuf>,
    },
    /// Repeats a run from a file that `minimise`, `run --save` or a failure in a sweep has written.
    Replay {
        /// The file with the run.
        file: PathBuf,
        /// Repeat the run this many times, each in a process of its own. All must do the same.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=KEPT_MAX))]
        times: u64,
        /// Print only the counters and the result.
        #[arg(long)]
        quiet: bool,
    },
    /// Runs many seeds of one scenario, or with --all fresh seeds of every scenario for a given
    /// time.
    Sweep(many::SweepArgs),
    /// Counts for each pair of features, and each feature with each class of faults, in how many
    /// seeds both took effect.
    Pairs {
        /// The seeds of the scenario `everything`, as a range without its end.
        #[arg(long, value_parser = seeds, default_value = "1..1001")]
        seeds: Range<u64>,
    },
    /// Counts in how many seeds one event has followed another on the same file, volume, mount or
    /// disk.
    Sequences {
        /// The scenario.
        #[arg(default_value = "everything")]
        scenario: String,
        /// The seeds, as a range without its end.
        #[arg(long, value_parser = seeds, default_value = "1..301")]
        seeds: Range<u64>,
    },
    /// Names the sizes of the library that no run crosses when they are small.
    Sizes {
        /// The scenarios.
        #[arg(default_values = ["drawn_calls", "later_features", "imports"])]
        scenarios: Vec<String>,
        /// The seeds of each, as a range without its end.
        #[arg(long, value_parser = seeds, default_value = "1..21")]
        seeds: Range<u64>,
    },
    /// Hunts each planted bug and counts the seeds that it takes to catch it.
    Bank(many::BankArgs),
    /// Draws mechanical changes of the sources, and tries which of them the scenarios miss.
    Changes(many::ChangesArgs),
    /// Measures which classes of faults are needed to catch the planted bugs.
    Classes(many::ClassesArgs),
    /// Runs random programs of system calls on the model of the Linux kernel. Their results must be
    /// those of the real kernel.
    Conformance(conformance::ConformanceArgs),
    /// Looks for the smallest fault plan and workload with which a seed still fails.
    Minimise {
        #[command(flatten)]
        which: Which,
        /// Stop after about this many runs.
        #[arg(long, default_value_t = 400)]
        runs: u64,
        /// The file for the smallest run so far, which `replay` takes.
        #[arg(short, long, default_value = "minimised.json")]
        output: PathBuf,
    },
    /// Draws one run as a page for a browser.
    Timeline {
        /// The scenario, or a file that `replay` takes.
        what: String,
        #[command(flatten)]
        how: How,
        /// The file for the page.
        #[arg(short, long, default_value = "timeline.html")]
        output: PathBuf,
    },
}

/// A scenario and one of its runs.
#[derive(clap::Args)]
struct Which {
    /// The scenario.
    scenario: String,
    #[command(flatten)]
    how: How,
}

/// One run of a given scenario.
#[derive(clap::Args)]
struct How {
    /// The seed.
    #[arg(long, env = "MOOSENG_SEED", default_value_t = 1)]
    seed: u64,
    /// Plant this bug, for instance LOG_ACKED_BEFORE_FSYNC.
    #[arg(long)]
    bug: Option<String>,
    /// Switch the library's own assertions off.
    #[arg(long)]
    no_asserts: bool,
    /// Leave these classes of faults out, for instance kill,rot. An unknown name lists all classes.
    #[arg(long, value_delimiter = ',')]
    without: Vec<FaultClass>,
    /// Leave out all classes of faults except this one and those without which it cannot strike.
    #[arg(long, conflicts_with = "without")]
    alone: Option<FaultClass>,
}

impl How {
    fn job(&self, scenario: &str) -> Job {
        let job = Job::new(scenario, self.seed).with_bug(self.bug.as_deref());
        let chosen = || self.without.iter().copied().collect();
        let off = self.alone.map_or_else(chosen, FaultClass::alone);
        Job { no_asserts: self.no_asserts, off, ..job }
    }
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let wrong = || format!("{text:?} is not a range such as 1..1000");
    let (from, to) = text.split_once("..").ok_or_else(wrong)?;
    let range = from.parse().map_err(|_| wrong())?..to.parse().map_err(|_| wrong())?;
    if range.is_empty() { Err(format!("the range {text} has no seeds")) } else { Ok(range) }
}

fn find(name: &str) -> Result<&'static Scenario, String> {
    scenarios::find(name)
        .ok_or_else(|| format!("no scenario is called {name:?}; `mooseng-sim list` shows them"))
}

/// The job's scenario. Fails if that or its planted bug does not exist.
fn vet(job: &Job) -> Result<&'static Scenario, String> {
    if let Some(bug) = job.bug.as_deref().filter(|_| !patched::is_patched())
        && !scenarios::PLANTED.iter().any(|planted| planted.bug == bug)
        && !patched::is_patch(bug)?
    {
        return Err(format!("no planted bug is called {bug:?}; `mooseng-sim list` shows them"));
    }
    find(&job.scenario)
}

impl Args {
    /// Carries out the subcommand and returns the exit code.
    pub fn run(self) -> Result<i32, String> {
        match self.command {
            Command::List => list(),
            Command::Run { which, quiet, operations, save } => {
                one::run(&which.how.job(&which.scenario), quiet, operations, save.as_deref())
            }
            Command::Replay { file, times, quiet } => one::replay(&file, times, quiet),
            Command::Sweep(args) => many::sweep(&args),
            Command::Pairs { seeds } => many::pairs(seeds),
            Command::Sequences { scenario, seeds } => many::sequences(&scenario, seeds),
            Command::Sizes { scenarios, seeds } => many::sizes(&scenarios, seeds.clone()),
            Command::Bank(args) => many::bank(&args),
            Command::Changes(args) => many::changes(&args),
            Command::Classes(args) => many::classes(&args),
            Command::Conformance(args) => conformance::run(&args),
            Command::Minimise { which, runs, output } => {
                one::minimise(&which.how.job(&which.scenario), runs, &output)
            }
            Command::Timeline { what, how, output } => one::timeline(&what, &how, &output),
        }
    }
}

fn list() -> Result<i32, String> {
    println!("scenarios:");
    for scenario in scenarios::ALL.iter() {
        println!("  {:<26} {}", scenario.name, scenario.about);
    }
    println!("planted bugs:");
    for mutant in scenarios::mutants() {
        println!("  {:<32} {:<26} {}", mutant.bug, mutant.scenario, mutant.about);
    }
    Ok(0)
}

/// Prints the counters, the hash and the failure of a run.
fn print_result(report: &Report) {
    for (name, count) in &report.counts {
        println!("{name:<36} {count:>10}");
    }
    let ms = report.simulated_ms;
    let hash = report.hash;
    let events = report.events;
    println!("{ms} simulated ms, hash {hash:016x} over {events} events");
    if let Some(bug) = &report.bug {
        println!("the site of {bug} was reached {} times", report.bug_reached);
    }
    if let Some(failure) = &report.failure {
        println!("{}: {failure}", commit::name_seed(report.seed));
    }
}
