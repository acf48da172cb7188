//! Processes on one mount or two repeat their steps at the same time. No call may hang or fail
//! without a reason, and every read must show what `contents` allows.

mod actor;
mod bytes;
mod contents;

use super::program::{ACTORS, Program, Step};
use super::stage::{Dirs, Failure, Job, Stage};
use super::trace::{Trace, Verdict};
use super::{calls, transfer};
use crate::common::knob;
use actor::Actor;
use contents::{Board, DATA, LOG, SOURCE};
use std::time::{Duration, Instant};

/// In a trace this line ends a round.
const AGAIN: &str = "\nagain";

pub fn run(stage: &mut Stage, program: &Program) -> Result<(), Failure> {
    let board = Board::new();
    stage.in_new_dir(false, |stage, dirs| {
        stage.watch(vec![Box::new(|trace| prepare(trace, dirs, program.scale))])?;
        let steps_of = |actor| program.steps.iter().filter(move |step| step.actor == actor);
        let job = |actor| -> Job {
            let steps: Vec<Step> = steps_of(actor).copied().collect();
            let board = &board;
            Box::new(move |trace| {
                repeat(trace, Actor::new(trace, dirs, board, actor, program.scale), &steps)
            })
        };
        let busy = (0..ACTORS).filter(|actor| steps_of(*actor).next().is_some());
        let traces = stage.watch(busy.map(job).collect()).map_err(shorten)?;
        let checked = stage.watch(vec![Box::new(|trace| check_all(trace, dirs, &board))]);
        checked.map_err(|last| shorten(Failure { traces: [traces, last.traces].concat(), ..last }))
    })
}

fn prepare(trace: &Trace, dirs: &Dirs, scale: usize) -> Verdict {
    trace.say("judge: mkdir(.)");
    trace.must(rustix::fs::mkdir(&dirs.judge, 0o755.into()))?;
    let data = contents::first_data(scale);
    for (name, bytes) in [(DATA, &data[..]), (SOURCE, &data), (LOG, &[])] {
        trace.say(&format!("judge: write_file({name})"));
        let fd = trace.must(calls::open(&dirs.judge.join(name), libc::O_WRONLY | libc::O_CREAT))?;
        trace.must(rustix::io::write(&fd, bytes))?;
        trace.must(rustix::fs::fsync(fd))?;
    }
    Ok(())
}

/// Repeats the steps for `MOOSENG_RACE_MS`, and at least twice.
fn repeat(trace: &Trace, mut actor: Actor, steps: &[Step]) -> Verdict {
    let end = Instant::now() + Duration::from_millis(knob("MOOSENG_RACE_MS", 500));
    let mut rounds = 0;
    while rounds < 2 || Instant::now() < end {
        steps.iter().try_for_each(|step| actor.step(step))?;
        actor.unlock()?;
        trace.add(AGAIN);
        rounds += 1;
    }
    actor.end()
}

/// When all processes have ended, the mounts must agree, and have all records.
fn check_all(trace: &Trace, dirs: &Dirs, board: &Board) -> Verdict {
    let mut stored = None;
    for (who, dir) in [("judge", &dirs.judge), ("a", &dirs.mounts[0]), ("b", &dirs.mounts[1])] {
        let read = |name| {
            trace.say(&format!("{who}: read_file({name})"));
            trace.must(trace.result(transfer::content(&dir.join(name))))
        };
        board.check_log(trace, || read(LOG))?;
        let data = board.check_records(trace, || read(DATA))?;
        let start = contents::PATTERN_START;
        contents::check_pattern(trace, start, usize::MAX, &data[start..])?;
        let stored: &Vec<u8> = stored.get_or_insert_with(|| data.clone());
        trace.check(
            data.len() == stored.len(),
            "has another size than the judge's",
            String::new,
        )?;
        trace.check_bytes(0, &data, &[stored])?;
    }
    Ok(())
}

/// Keeps the first round of each process, and the last one if it has not ended.
fn shorten(mut failure: Failure) -> Failure {
    for trace in &mut failure.traces {
        let rounds: Vec<&str> = trace.split(AGAIN).collect();
        if let [first, between @ .., last] = &rounds[..] {
            *trace = format!("{first}\n... {} more rounds ...{last}", between.len());
        }
    }
    failure
}
