//! Subcommands about many runs.

use mooseng_sim::scenarios;
use mooseng_sim_harness::bank::Asserts;
use mooseng_sim_harness::commit;
use mooseng_sim_harness::sequences::SequenceCounts;
use mooseng_sim_harness::steering::Steering;
use mooseng_sim_harness::{
    Job, bank as harness_bank, campaign, changes as harness_changes, classes as harness_classes,
    files, former_names, pairs as harness_pairs, rotation, sizes as harness_sizes,
};
use mooseng_sim_world::scenario::Scenario;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Settings of a sweep.
#[derive(clap::Args)]
pub struct SweepArgs {
    /// The scenario.
    #[arg(required_unless_present = "all")]
    scenario: Option<String>,
    /// The seeds as a range without its end: 1..1000 runs the seeds 1 to 999.
    #[arg(long, value_parser = super::seeds, required_unless_present = "all")]
    seeds: Option<Range<u64>>,
    /// The directory for the results so far; a later call continues the sweep. With --all it gets
    /// the failed runs.
    #[arg(long, required_unless_present = "all")]
    state: Option<PathBuf>,
    /// Run the other seeds too after one has failed, as --all always does.
    #[arg(long)]
    keep_going: bool,
    /// Of each 16 seeds of `everything`, run the one whose settings have gone with rare marks.
    #[arg(long, conflicts_with = "all")]
    steer: bool,
    /// Run fresh seeds of every scenario, and give each scenario the same time.
    #[arg(long, conflicts_with_all = ["scenario", "seeds"])]
    all: bool,
    /// For how long --all begins new seeds.
    #[arg(long, value_parser = minutes, default_value = "20", conflicts_with = "scenario")]
    minutes: Duration,
    /// The first seed of --all, instead of one that the clock chooses.
    #[arg(long, value_name = "SEED", conflicts_with = "scenario")]
    from: Option<u64>,
}

fn minutes(text: &str) -> Result<Duration, String> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0);
    let time = minutes.and_then(|minutes| Duration::try_from_secs_f64(minutes * 60.0).ok());
    time.ok_or_else(|| format!("{text:?} is not a number of minutes such as 20 or 0.5"))
}

pub fn sweep(args: &SweepArgs) -> Result<i32, String> {
    if let (Some(name), Some(seeds), Some(dir)) = (&args.scenario, &args.seeds, &args.state) {
        return sweep_one(super::find(name)?, seeds.clone(), dir, args);
    }
    let all = Vec::from_iter(scenarios::ALL.iter().filter(|it| it.seeds > 0).copied());
    let done = rotation::sweep(&all, args.minutes, args.from, args.state.as_deref());
    print!("{}", done.summary());
    Ok(done.exit_code())
}

fn sweep_one(
    scenario: &Scenario,
    seeds: Range<u64>,
    dir: &Path,
    args: &SweepArgs,
) -> Result<i32, String> {
    if args.steer && scenario.name != scenarios::EVERYTHING.name {
        return Err("--steer knows only the settings of `everything`: leave it out".to_owned());
    }
    let steering = args.steer.then(|| Steering::new(scenarios::settings_of_everything));
    let state = campaign::sweep(scenario, seeds, dir, args.keep_going, steering)?;
    print!("{}", state.table(scenario.must_count));
    let sum = |name: &str| state.counts.get(name).map_or(0, |total| total.sum);
    let shares = scenarios::SHARES.iter().filter(|share| share.scenario == scenario.name);
    let shares: Vec<Result<String, String>> = shares.map(|share| share.judge(sum)).collect();
    for Ok(line) | Err(line) in &shares {
        println!("{line}");
    }
    if let Some((seed, failure)) = state.failures.iter().next() {
        println!("first failure: {}: {failure}", commit::name_seed(*seed));
        println!("reproduce: {}", Job::new(scenario.name, *seed).command());
        return Ok(failure.kind.exit_code());
    }
    let missing: Vec<&&str> = scenario.must_count.iter().filter(|name| sum(name) == 0).collect();
    if missing.is_empty() {
        return Ok(i32::from(shares.iter().any(Result::is_err)));
    }
    println!("no seed counted {missing:?}, which this scenario must reach");
    Ok(1)
}

pub fn pairs(seeds: Range<u64>) -> Result<i32, String> {
    if seeds.end - seeds.start > super::KEPT_MAX {
        return Err(format!("`pairs` takes {} seeds at most; use `sweep`", super::KEPT_MAX));
    }
    let pairs = harness_pairs::Pairs::count(scenarios::EVERYTHING.name, seeds);
    print!("{pairs}");
    Ok(pairs.exit_code())
}

pub fn sequences(name: &str, seeds: Range<u64>) -> Result<i32, String> {
    if seeds.end - seeds.start > super::KEPT_MAX {
        return Err(format!("`sequences` takes {} seeds at most", super::KEPT_MAX));
    }

    let counts = SequenceCounts::count(super::find(name)?.name, seeds);
    print!("{counts}");
    Ok(counts.exit_code())
}

pub fn sizes(names: &[String], seeds: Range<u64>) -> Result<i32, String> {
    names.iter().try_for_each(|name| super::find(name).map(drop))?;
    let jobs = seeds.flat_map(|seed| names.iter().map(move |name| Job::new(name, seed)));
    let left = harness_sizes::uncrossed(jobs, |line| println!("{line}"))?;
    left.iter().for_each(|size| println!("no run has crossed {size}"));
    Ok(i32::from(!left.is_empty()))
}

/// Settings of the bug bank.
#[derive(clap::Args)]
pub struct BankArgs {
    /// How often to hunt each bug, each time with other seeds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    hunts: u64,
    /// Hunt each bug once: the same as `--hunts 1`.
    #[arg(long, conflicts_with = "hunts")]
    quick: bool,
    /// Hunt only this bug.
    #[arg(long)]
    only: Option<String>,
    /// Repeat each hunt with the library's own assertions off.
    #[arg(long)]
    no_asserts: bool,
    /// Carry out all hunts with the library's own assertions off, so that only oracles can catch a
    /// bug.
    #[arg(long, conflicts_with = "no_asserts")]
    oracles_alone: bool,
    /// Seeds after which a hunt gives up, unless its bug is known to need more.
    #[arg(long, default_value_t = harness_bank::HUNT_SEEDS)]
    seeds: u64,
    /// Keep finished hunts in this file, and continue from there.
    #[arg(long)]
    state: Option<PathBuf>,
    /// Write the results as a page to this file.
    #[arg(long)]
    write: Option<PathBuf>,
}

pub fn bank(args: &BankArgs) -> Result<i32, String> {
    let settings = harness_bank::Settings {
        detections: if args.quick { 1 } else { args.hunts },
        seeds_max: args.seeds,
        asserts: match (args.oracles_alone, args.no_asserts) {
            (true, _) => Asserts::Off,
            (false, true) => Asserts::OnAndOff,
            (false, false) => Asserts::On,
        },
        only: args.only.as_deref().map(|bug| former_names::current_label(bug).to_owned()),
        state: args.state.clone(),
    };
    let rows = harness_bank::run(&scenarios::mutants(), &settings)?;
    if rows.is_empty() {
        let name = args.only.as_deref().unwrap_or("");
        return Err(format!("no planted bug is called {name:?}; `mooseng-sim list` shows them"));
    }
    print!("{}\n{}", settings.say(), harness_bank::table(&rows));
    print!("\n{}", harness_bank::summary(&rows));
    if let Some(path) = &args.write {
        files::write(path, &harness_bank::page(&rows, &settings))?;
    }
    let breaches = harness_bank::breaches(&rows, settings.asserts);
    for breach in &breaches {
        println!("the bank proves too little: {breach}");
    }
    Ok(i32::from(!breaches.is_empty()))
}

/// Settings of the hunts for mechanical changes.
#[derive(clap::Args)]
pub struct ChangesArgs {
    /// The seed from which the changes are drawn.
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    draw: u64,
    /// How many changes to draw.
    #[arg(long, default_value = "100")]
    count: NonZeroUsize,
    /// Print the label and the key of each change, and hunt none.
    #[arg(long, conflicts_with_all = ["state", "write"])]
    list: bool,
    /// Seeds for each change, in all general scenarios together.
    #[arg(long, default_value_t = 500)]
    seeds: usize,
    /// Try only the change with this label, whichever draw it is from.
    #[arg(long, value_name = "LABEL")]
    only: Option<String>,
    /// Keep finished hunts in this file, and continue from there.
    #[arg(long)]
    state: Option<PathBuf>,
    /// Write the results as a page to this file.
    #[arg(long)]
    write: Option<PathBuf>,
}

pub fn changes(args: &ChangesArgs) -> Result<i32, String> {
    let settings = harness_changes::Settings {
        draw: args.draw,
        count: args.count.get(),
        seeds: args.seeds,
        only: args.only.clone(),
        state: args.state.clone(),
    };
    if args.list {
        for change in settings.changes()? {
            println!("{} {}", change.label, change.key());
        }
        return Ok(0);
    }
    let rows = harness_changes::run(&scenarios::ALL, &settings)?;
    print!("{}\n{}", harness_changes::table(&rows), harness_changes::summary(&rows));
    println!("to repeat these hunts: {}", settings.command());
    if let Some(path) = &args.write {
        files::write(path, &harness_changes::page(&rows, &settings))?;
    }
    let enough = harness_changes::is_enough(&rows);
    if !enough {
        let notes = harness_changes::NOTES;
        println!(
            "too many real faults survived; a change that is no fault needs a note in {notes}"
        );
    }
    Ok(i32::from(!enough))
}

/// Settings of the measurement of fault classes.
#[derive(clap::Args)]
pub struct ClassesArgs {
    /// Seeds that run with each bug, for each choice of classes.
    #[arg(long, default_value_t = 25)]
    seeds: u64,
    /// Run up to this many seeds for a bug that too few of those catch.
    #[arg(long, default_value_t = 100)]
    seeds_max: u64,
    /// Measure only this bug.
    #[arg(long)]
    only: Option<String>,
    /// Measure only in this scenario.
    #[arg(long)]
    scenario: Option<String>,
    /// Keep finished bugs in this file, and continue from there.
    #[arg(long)]
    state: Option<PathBuf>,
    /// Write the results as a page to this file.
    #[arg(long)]
    write: Option<PathBuf>,
}

pub fn classes(args: &ClassesArgs) -> Result<i32, String> {
    let settings = harness_classes::Settings {
        seeds: args.seeds,
        seeds_max: args.seeds_max,
        bug: args.only.as_deref().map(|bug| former_names::current_label(bug).to_owned()),
        scenario: args.scenario.as_deref().map(|name| former_names::current(name).to_owned()),
        state: args.state.clone(),
    };
    let rows = harness_classes::run(&scenarios::mutants(), &settings)?;
    if rows.is_empty() {
        return Err("no planted bug fits; `mooseng-sim list` shows bugs and scenarios".to_owned());
    }
    print!("{}\n{}", harness_classes::table(&rows), harness_classes::bugs(&rows));
    print!("\n{}", harness_classes::summary(&rows));
    if let Some(path) = &args.write {
        files::write(path, &harness_classes::page(&rows, &settings))?;
    }
    Ok(0)
}
