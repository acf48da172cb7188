//! Programs on two mounts take turns with long asynchronous appends, whose parts reach the mount in
//! any order. In between they append in one piece, truncate the file, and ask for its size, so that
//! the kernel's size is often outdated.
//!
//! Checked: the file has all bytes in order, and no part follows one that has failed (O3). Not
//! checked: faults, and appends of both mounts at once.

use super::{content, kernel_of};
use mooseng_core::errno::Errno;
use mooseng_core::limits::FILE_BYTES_MAX;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Fd, Kernel, O_APPEND, O_CREAT, O_WRONLY, Process};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "appended_parts",
    about: "the parts of long asynchronous appends reach the mount in any order",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &["appends in parts"],
    run: |seed| Box::pin(run(seed)),
};

const PATH: &str = "log";
/// The shortest part that the mount recognises whatever the kernel's size, bytes.
const PART_BYTES: usize = 128 << 10;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).latency_us(200, 3_000).begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, move |machine| append(machine, seed));
    program.ends(Duration::from_secs(300), "the programs do not end").await;
    day.cluster.converge(&day.world).await;
    day.cluster.check_tables(&day.world);
}

async fn append(machine: Machine, seed: u64) -> [Arc<Kernel>; 2] {
    let here = kernel_of(&machine, machine.mount().await, "here");
    let kernels = [here, kernel_of(&machine, machine.mount().await, "there")];
    let mut rng = Rng::new(seed).fork("parts");
    let mut programs = vec![];
    let mut expected = vec![];
    for kernel in &kernels {
        let mut program = kernel.process();
        let fd = calm(program.open(PATH, O_WRONLY | O_APPEND | O_CREAT).await);
        programs.push((program, fd));
    }
    for _ in 0..12 {
        let (program, fd) = &programs[rng.below(2) as usize];
        match rng.below(6) {
            0 => _ = calm(program.fstat(*fd).await),
            1 => {
                expected.truncate(rng.below(expected.len() as u64 + 1) as usize);
                calm(program.ftruncate(*fd, expected.len() as u64).await);
            }
            kind => {
                let len = rng.range(1, if kind == 2 { 100 } else { 3 * PART_BYTES as u64 });
                let first = rng.below(251);
                let data: Vec<u8> = (first..first + len).map(|at| (at % 251) as u8).collect();
                calm(program.append_parts(*fd, &data, PART_BYTES).await);
                calm(program.fsync(*fd).await);
                stats::add("appends in parts", u64::from(data.len() > PART_BYTES));
                expected.extend(data);
            }
        }
    }
    for (program, fd) in programs {
        fail_first_part(&program, fd).await;
        calm(program.ftruncate(fd, expected.len() as u64).await);
        program.exit().await;
    }
    let found = content(&kernels[0], PATH).await;
    if found != expected {
        let same = found.iter().zip(&expected).take_while(|(one, other)| one == other).count();
        let has = found.len();
        let should = expected.len();
        violation(
            Oracle::Durability,
            format!("the file has {has} of {should} bytes, and differs at {same}"),
        );
    }
    kernels
}

/// Appends so near the largest size of a file that only the second of two parts would fit.
async fn fail_first_part(program: &Process, fd: Fd) {
    let before = FILE_BYTES_MAX - 100;
    calm(program.ftruncate(fd, before).await);
    let outcome = program.append_parts(fd, &vec![1; PART_BYTES + 50], PART_BYTES).await;
    calm(program.fsync(fd).await);
    let size = calm(program.fstat(fd).await).size;
    // An old kernel may first fill the last page.
    if outcome != Err(Errno::EFBIG) || ![before, FILE_BYTES_MAX].contains(&size) {
        violation(
            Oracle::Durability,
            format!("an append at {before} gives {outcome:?} and the size {size}"),
        );
    }
}
