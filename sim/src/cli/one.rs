//! Subcommands about a single run of a scenario.

use super::{How, print_result, vet};
use mooseng_sim::scenarios;
use mooseng_sim_harness::{self as harness, Job, Recipe, Report, minimise, timeline as page};
use mooseng_sim_world::log_lines;
use mooseng_sim_world::plan;
use mooseng_sim_world::trace;
use std::path::Path;

/// Runs the job in this process. If its planted bug is a patch, the program that has the patches
/// takes over first.
fn run_job(job: &Job, keep: trace::Keep) -> Result<Report, String> {
    let scenario = vet(job)?;
    log_lines::install()?;
    harness::patched::go_on(job.bug.as_deref())?;
    trace::keep(keep);
    Ok(harness::run_here(scenario, job))
}

pub fn run(job: &Job, quiet: bool, operations: bool, save: Option<&Path>) -> Result<i32, String> {
    let keep = trace::Keep { print: !quiet, print_operations: operations, all: false };
    let report = run_job(job, keep)?;
    print_result(&report);
    if let Some(path) = save {
        let planned = Job { plan: Some(plan::recorded()), ..job.clone() };
        Recipe::of(&planned, &report).save(path)?;
        println!("to repeat this run: mooseng-sim replay {}", path.display());
    }
    if report.failure.is_some() {
        println!("reproduce: {}", job.command());
    }
    Ok(report.exit_code())
}

pub fn replay(file: &Path, times: u64, quiet: bool) -> Result<i32, String> {
    let recipe = Recipe::load(file)?;
    if times > 1 {
        return replay_often(&recipe, times);
    }
    let keep = trace::Keep { print: !quiet, ..trace::Keep::default() };
    let report = run_job(&recipe.job, keep)?;
    print_result(&report);
    Ok(compare(&recipe, &report).map_or_else(mismatch, |()| report.exit_code()))
}

/// Prints why a run is not that of its file, and returns the exit code for that.
fn mismatch(why: String) -> i32 {
    println!("{why}");
    13
}

fn replay_often(recipe: &Recipe, times: u64) -> Result<i32, String> {
    vet(&recipe.job)?;
    let jobs = vec![recipe.job.clone(); usize::try_from(times).unwrap_or(usize::MAX)];
    let reports = harness::map(&jobs, |job| harness::run_child(job).report);
    if let Err(why) = reports.iter().try_for_each(|report| compare(recipe, report)) {
        return Ok(mismatch(why));
    }
    let last = reports.last().ok_or("nothing was run")?;
    print_result(last);
    println!("{times} runs, all as the file says");
    Ok(last.exit_code())
}

/// Fails if the run did not end as the file says, or did something else on the way. Another build
/// may do so: then the file is out of date.
fn compare(recipe: &Recipe, report: &Report) -> Result<(), String> {
    if report.failure != recipe.failure {
        let [found, saved] = [&report.failure, &recipe.failure].map(|failure| {
            failure.as_ref().and_then(|it| it.message.lines().next()).unwrap_or("no failure")
        });
        return Err(format!(
            "the run ended with {found:?}, the file says {saved:?}: another build?"
        ));
    }
    if (report.hash, report.events) != (recipe.hash, recipe.events) {
        return Err(format!(
            "the run has hash {:016x} over {} events, \
             the file says {:016x} over {}: another build?",
            report.hash, report.events, recipe.hash, recipe.events
        ));
    }
    Ok(())
}

pub fn minimise(job: &Job, runs: u64, output: &Path) -> Result<i32, String> {
    vet(job)?;
    let found = minimise::minimise(job, runs, output, |text| println!("{text}"))?;
    found.recipe.save(output)?;
    let plan = found.recipe.job.plan.clone().unwrap_or_default();
    let (strikes, frames, operations) = plan.size();
    let before = found.before;
    println!(
        "\nafter {} runs: {strikes} of {} strikes, {frames} of {} frame faults, {operations} of {} operations\n",
        found.runs, before.0, before.1, before.2
    );
    print!("{}", minimise::describe(&plan));
    let Some(failure) = &found.recipe.failure else {
        return Err(
            "the smallest plan did not fail when it ran again: the run is not deterministic"
                .to_owned(),
        );
    };
    println!("\n{}: {failure}", harness::commit::name_seed(job.seed));
    println!("to repeat this run: mooseng-sim replay {}", output.display());
    Ok(failure.kind.exit_code())
}

pub fn timeline(what: &str, how: &How, output: &Path) -> Result<i32, String> {
    if Recipe::load(output).is_ok() {
        return Err(format!("{} is a saved run; give -o another file", output.display()));
    }
    let job = match scenarios::find(what) {
        Some(_) => how.job(what),
        None if what.ends_with(".json") => {
            let saved = Recipe::load(Path::new(what))?.job;
            let asked = how.job(what);
            if ![1, saved.seed].map(|seed| Job::new(what, seed)).contains(&asked) {
                return Err(format!(
                    "{what} decides the seed, bug and faults; leave those flags out"
                ));
            }
            saved
        }
        None => {
            return Err(format!("{what:?} is neither a scenario nor a .json file of `minimise`"));
        }
    };
    let report = run_job(&job, trace::Keep { all: true, ..trace::Keep::default() })?;
    let entries = trace::lines();
    harness::files::write(output, &page::page(&job, &report, &entries))?;
    print_result(&report);
    println!("{} lines drawn in {}", entries.len(), output.display());
    Ok(report.exit_code())
}
