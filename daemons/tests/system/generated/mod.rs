//! Programs that a seed draws, on two real mounts. `docs/internals/generator.md` says how to run them and what they
//! check.

mod at_once;
mod calls;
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
    search("generated::mounts_that_take_turns_equal_a_local_directory", 40, turns::run);
}

#[test]
fn calls_at_once_end_and_show_only_written_bytes() {
    search("generated::calls_at_once_end_and_show_only_written_bytes", 8, at_once::run);
}

/// A shrunk failure.
struct Finding {
    kind: String,
    /// What the shrunk program uses. A later program that uses all of it and fails alike is not shrunk again.
    needs: BTreeSet<String>,
    seeds: Vec<u64>,
}

/// Runs programs, by default those of the first `seeds` seeds. Goes on after a failure, and fails at the end.
fn search(test: &str, seeds: u64, run: fn(&mut Stage, &Program) -> Result<(), Failure>) {
    let (first, minutes) = (knob("MOOSENG_SEED", 1), knob("MOOSENG_MINUTES", 0));
    let seeds = if std::env::var_os("MOOSENG_SEED").is_some() { 1 } else { seeds };
    let seeds = knob("MOOSENG_SEEDS", if minutes > 0 { u64::MAX } else { seeds });
    if !is_apart(test) {
        return;
    }
    need_fuse();
    let without = std::env::var("MOOSENG_WITHOUT").unwrap_or_default();
    let (mut stage, start) = (Stage::start(), Instant::now());
    let (mut findings, mut count) = (Vec::<Finding>::new(), 0);
    while count < seeds && (minutes == 0 || start.elapsed().as_secs() < minutes * 60) {
        let seed = first.wrapping_add(count);
        count += 1;
        let mut program = Program::draw(seed);
        program.steps.retain(|step| !without.split(',').any(|kind| step.kinds().contains(kind)));
        let Err(failure) = run(&mut stage, &program) else { continue };
        let (kind, uses) = (failure.fault.kind.clone(), program.kinds());
        if let Some(known) =
            findings.iter_mut().find(|f| f.kind == kind && f.needs.is_subset(&uses))
        {
            known.seeds.push(seed);
            continue;
        }
        let (program, failure) = shrink::shrink(program, failure, |less| run(&mut stage, less));
        println!("\nSeed {seed}: {kind}. {}", failure.fault.detail);
        failure.traces.iter().for_each(|trace| println!("{}", trace.replace('\n', "\n    ")));
        let without =
            if without.is_empty() { "".into() } else { format!("MOOSENG_WITHOUT={without} ") };
        println!("{without}MOOSENG_SEED={seed} cargo test --test system -- {test}");
        findings.push(Finding { kind, needs: program.kinds(), seeds: vec![seed] });
    }
    // A panic would print the logs of all daemons.
    drop(stage);
    println!("\n{count} programs in {} s", start.elapsed().as_secs());
    let line = |found: &Finding| format!("{}: seeds {:?}", found.kind, found.seeds);
    assert!(findings.is_empty(), "{}", findings.iter().map(line).collect::<Vec<_>>().join("\n"));
}
