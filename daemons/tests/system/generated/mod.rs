//! Programs that a seed draws, on two real mounts. `docs/internals/generator.md` says how to run
//! them and what they check.

mod at_once;
mod calls;
mod known;
mod mapping;
mod program;
mod queues;
mod shrink;
mod stage;
mod trace;
mod transfer;
mod turns;

use crate::common::forked::is_apart;
use crate::common::{knob, need_fuse};
use program::Program;
use stage::{Failure, Stage};
use std::collections::BTreeSet;
use std::time::Instant;

#[test]
fn mounts_that_take_turns_equal_a_local_directory() {
    let test = "generated::mounts_that_take_turns_equal_a_local_directory";
    search(test, 40, Program::draw_long, turns::run);
}

#[test]
fn calls_at_once_end_and_show_only_written_bytes() {
    let test = "generated::calls_at_once_end_and_show_only_written_bytes";
    search(test, 16, Program::draw_loops, at_once::run);
}

/// A shrunk failure.
struct Finding {
    kind: String,
    /// What the shrunk program uses. A later program that uses all of it and fails alike is not
    /// shrunk again.
    needs: BTreeSet<String>,
    seeds: Vec<u64>,
}

/// Runs programs, by default those of the first `seeds` seeds. Goes on after a failure, and fails
/// at the end.
fn search(
    test: &str,
    seeds: u64,
    draw: fn(u64) -> Program,
    run: fn(&mut Stage, &Program) -> Result<(), Failure>,
) {
    if !is_apart(test) {
        return;
    }
    need_fuse();
    let first = knob("MOOSENG_SEED", 1);
    let minutes = knob("MOOSENG_MINUTES", 0);
    let seeds = if std::env::var_os("MOOSENG_SEED").is_some() { 1 } else { seeds };
    let seeds = knob("MOOSENG_SEEDS", if minutes > 0 { u64::MAX } else { seeds });
    let with = kinds_in("MOOSENG_WITH");
    let without = kinds_in("MOOSENG_WITHOUT");
    let mut stage = Stage::start();
    let start = Instant::now();
    let mut findings = Vec::<Finding>::new();
    let mut count = 0;
    let programs = (first..=u64::MAX)
        .take_while(|_| minutes == 0 || start.elapsed().as_secs() < minutes * 60)
        .map(|seed| (seed, draw(seed)))
        .filter(|(_, program)| with.is_subset(&program.kinds()));
    for (seed, mut program) in programs.take(seeds as usize) {
        count += 1;
        program.steps.retain(|step| without.is_disjoint(&step.kinds()));
        let Err(failure) = run(&mut stage, &program) else { continue };
        let kind = failure.fault.kind.clone();
        let uses = program.kinds();
        let explains = |known: &&mut Finding| known.kind == kind && known.needs.is_subset(&uses);
        if let Some(known) = findings.iter_mut().find(explains) {
            known.seeds.push(seed);
            continue;
        }
        let (program, failure) = shrink::shrink(program, failure, |less| run(&mut stage, less));
        report(test, seed, &failure);
        findings.push(Finding { kind, needs: program.kinds(), seeds: vec![seed] });
    }
    // A panic would print the logs of all daemons.
    drop(stage);
    println!("\n{count} programs in {} s", start.elapsed().as_secs());
    let line = |found: &Finding| format!("{}: seeds {:?}", found.kind, found.seeds);
    assert!(findings.is_empty(), "{}", findings.iter().map(line).collect::<Vec<_>>().join("\n"));
}

/// The verbs, ways, flags and hand-overs that an environment variable lists.
fn kinds_in(variable: &str) -> BTreeSet<String> {
    let list = std::env::var(variable).unwrap_or_default();
    let listed: BTreeSet<String> = list.split_terminator(',').map(str::to_owned).collect();
    for kind in &listed {
        let is_drawn = (0..1_000).any(|seed| Program::draw_long(seed).kinds().contains(kind));
        assert!(is_drawn, "{variable}: no step is called {kind}; the names are in program.rs");
    }
    listed
}

fn report(test: &str, seed: u64, failure: &Failure) {
    println!("\nSeed {seed}: {}. {}", failure.fault.kind, failure.fault.detail);
    failure.traces.iter().for_each(|trace| println!("{}", trace.replace('\n', "\n    ")));
    if let Ok(without) = std::env::var("MOOSENG_WITHOUT") {
        print!("MOOSENG_WITHOUT={without} ");
    }
    println!("MOOSENG_SEED={seed} cargo test --test system -- {test}");
}
