//! Makes a program that fails shorter and plainer, as long as it fails in the same way.

use super::program::{Program, Step};
use super::stage::Failure;
use crate::common::knob;
use std::time::{Duration, Instant};

/// Returns the smallest program that it finds within `MOOSENG_SHRINK_SECONDS`, and the failure of
/// that one.
pub fn shrink(
    mut program: Program,
    mut failure: Failure,
    mut run: impl FnMut(&Program) -> Result<(), Failure>,
) -> (Program, Failure) {
    let end = Instant::now() + Duration::from_secs(knob("MOOSENG_SHRINK_SECONDS", 60));
    let mut attempt = |program: &mut Program, change: &dyn Fn(&mut Vec<Step>)| {
        let mut changed = program.clone();
        change(&mut changed.steps);
        if changed.steps == program.steps || Instant::now() >= end {
            return;
        }
        match run(&changed) {
            Err(again) if again.fault.kind == failure.fault.kind => {
                *program = changed;
                failure = again;
            }
            _ => {}
        }
    };
    let mut piece = program.steps.len().div_ceil(2).max(1);
    loop {
        let before = program.steps.clone();
        for from in (0..before.len()).step_by(piece).rev() {
            attempt(&mut program, &|steps| drop(steps.drain(from..steps.len().min(from + piece))));
        }
        if piece > 1 {
            piece = piece.div_ceil(2);
            continue;
        }
        for simplify in Step::SIMPLIFICATIONS {
            attempt(&mut program, &|steps| steps.iter_mut().for_each(simplify));
            for index in 0..program.steps.len() {
                attempt(&mut program, &|steps| simplify(&mut steps[index]));
            }
        }
        if program.steps.len() == before.len() {
            return (program, failure);
        }
    }
}
