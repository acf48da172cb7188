//! The random programs of `mooseng_proptests::conformance` run one after another on the model of
//! the Linux kernel (`mooseng_sim_world::kernel`), above one or two mounts of a calm cluster.
//!
//! Checked: the trace of each program has the hash that stands in
//! `proptests/src/conformance/hashes.txt`, whatever latency and delays of the kernel's threads the
//! seed draws. `daemons/tests/system/conformance.rs` checks that the real kernel makes the same
//! traces. Not checked: calls at the same time, which the scenario `programs` makes.

use madsim::runtime::Runtime;
use mooseng_core::errno::Errno;
use mooseng_core::pb::Attr;
use mooseng_core::seam::Mutex;
use mooseng_proptests::Stat;
use mooseng_proptests::conformance::{
    Answer, Call, Entry, PROCESSES, PROGRAMS, Position, Program, WAIT, expected_hash,
};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Fd, Kernel, Process};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "conformance",
    about: "random programs of system calls have the same results as on the real kernel",
    seeds: 4,
    limit: Duration::from_secs(3_600),
    must_count: &["programs with the expected trace"],
    run: |seed| Box::pin(run(seed)),
};

/// Programs of each seed. The seeds 1 to 40 run all programs once.
const PROGRAMS_EACH: u64 = 25;
/// Limit of simulated time per program. Only the sum over all programs is enforced.
const PROGRAM_TIME_MAX: Duration = Duration::from_secs(60);

/// The number of a program, and the finished program.
type Ended = (u64, Program);

async fn run(seed: u64) {
    let turn = seed.saturating_sub(1) % (PROGRAMS / PROGRAMS_EACH);
    let first = turn * PROGRAMS_EACH + 1;
    for (number, program) in carry_out(seed, first..first + PROGRAMS_EACH).await {
        if expected_hash(number) != Some(program.hash()) {
            violation(Oracle::KernelConformance, differs(number));
        }
        stats::count("programs with the expected trace");
    }
}

/// Says that a program's trace is not the expected one, and how to find the first difference.
fn differs(number: u64) -> String {
    let linux = format!("MOOSENG_PROGRAMS={number} cargo test conformance");
    let model = format!("mooseng-sim conformance --program {number}");
    format!(
        "program {number} has other results than on Linux; to see the first difference: \
         {linux}; {model} | diff target/tmp/program{number}.txt -"
    )
}

/// Runs programs in a simulation of their own, and returns them at their end. May be called once in
/// a process, because the trace of a simulation is global to the process.
pub fn run_programs(numbers: Range<u64>) -> Vec<Ended> {
    const SEED: u64 = 1;
    let runtime = Runtime::with_seed_and_config(SEED, madsim::Config::default());
    let ended = runtime.block_on(carry_out(SEED, numbers));
    // The destructors of a world that ended in the middle of its work may panic.
    std::mem::forget(runtime);
    ended
}

async fn carry_out(seed: u64, numbers: Range<u64>) -> Vec<Ended> {
    let day = CalmDay::new(seed).production_limits().begin().await;
    let programs = u32::try_from(numbers.end - numbers.start).expect("few programs");
    let ended = Arc::new(Mutex::new(Vec::new()));
    let results = ended.clone();
    let running = day.program(1, move |machine| run_all(machine, numbers.clone(), results.clone()));
    running.ends(PROGRAM_TIME_MAX * programs, "the programs do not end").await;
    std::mem::take(&mut *ended.lock())
}

async fn run_all(
    machine: Machine,
    numbers: Range<u64>,
    ended: Arc<Mutex<Vec<Ended>>>,
) -> Vec<Arc<Kernel>> {
    let rng = machine.rng("conformance");
    let mut kernels = Vec::new();
    for number in 0..2 {
        let client = machine.mount().await;
        let ttl = machine.config.limits.attr_ttl;
        kernels.push(Kernel::new(client, ttl, rng.fork(&format!("kernel {number}"))));
    }
    let maker = kernels[0].process();
    for number in numbers.clone() {
        calm(maker.mkdir(&top(number)).await);
    }
    maker.exit().await;
    // After this time the other mount sees all directories.
    tokio::time::sleep(WAIT).await;
    for number in numbers {
        let program = run_one(&kernels, number).await;
        ended.lock().push((number, program));
    }
    kernels
}

/// The directory of a program.
fn top(number: u64) -> String {
    format!("/program{number}")
}

async fn run_one(kernels: &[Arc<Kernel>], number: u64) -> Program {
    let mut program = Program::new(number);
    let mut world = World { top: top(number), processes: Vec::new(), files: BTreeMap::new() };
    for process in 0..PROCESSES {
        let mut process = kernels[program.mount_of(process)].process();
        calm(process.chdir(&world.top).await);
        world.processes.push(process);
    }
    while let Some((process, call)) = program.next_call() {
        program.ended(world.carry_out(process, &call).await);
    }
    for process in world.processes {
        process.exit().await;
    }
    program
}

/// The processes of a program.
struct World {
    /// The program's directory.
    top: String,
    processes: Vec<Process>,
    /// The descriptors by the numbers that the program has given them.
    files: BTreeMap<u32, Fd>,
}

impl World {
    async fn carry_out(&mut self, process: usize, call: &Call) -> Result<Answer, Errno> {
        match call {
            Call::Open { path, flags, file } => {
                let fd = self.processes[process].open(path, flags.0).await?;
                self.files.insert(*file, fd);
            }
            Call::Dup { file, to, copy } => {
                let fd = self.files[file];
                let fd = self.duplicate(process, fd, *to)?;
                self.files.insert(*copy, fd);
            }
            Call::Close { file }
            | Call::Read { file, .. }
            | Call::Pread { file, .. }
            | Call::Write { file, .. }
            | Call::Pwrite { file, .. }
            | Call::Ftruncate { file, .. }
            | Call::Fsync { file }
            | Call::Fstat { file }
            | Call::Fchmod { file, .. }
            | Call::Readdir { file, .. }
            | Call::Seekdir { file, .. } => {
                return with_descriptor(&mut self.processes[process], self.files[file], call).await;
            }
            Call::Chdir { path } if path == "/" => {
                self.processes[process].chdir(&self.top).await?;
            }
            Call::Wait => tokio::time::sleep(WAIT).await,
            _ => return with_path(&mut self.processes[process], call).await,
        }
        Ok(Answer::Done)
    }

    /// Gives the process `to` another descriptor for the open file of `fd`.
    fn duplicate(&mut self, process: usize, fd: Fd, to: usize) -> Result<Fd, Errno> {
        match self.processes.get_disjoint_mut([process, to]) {
            Ok([process, other]) => process.send(fd, other),
            Err(_) => self.processes[process].dup(fd),
        }
    }
}

async fn with_descriptor(process: &mut Process, fd: Fd, call: &Call) -> Result<Answer, Errno> {
    match call {
        Call::Close { .. } => process.close(fd).await?,
        Call::Read { len, .. } => return process.read(fd, *len).await.map(Answer::Data),
        Call::Pread { off, len, .. } => {
            return process.pread(fd, *off, *len).await.map(Answer::Data);
        }
        Call::Write { len, byte, .. } => {
            process.write(fd, &vec![*byte; *len]).await?;
            return Ok(Answer::Written(*len));
        }
        Call::Pwrite { off, len, byte, .. } => {
            process.pwrite(fd, *off, &vec![*byte; *len]).await?;
            return Ok(Answer::Written(*len));
        }
        Call::Ftruncate { size, .. } => process.ftruncate(fd, *size).await?,
        Call::Fsync { .. } => process.fsync(fd).await?,
        Call::Fstat { .. } => return process.fstat(fd).await.map(stat),
        Call::Fchmod { mode, .. } => process.fchmod(fd, mode.0).await?,
        Call::Readdir { count, .. } => return list(process, fd, *count).await,
        Call::Seekdir { position, .. } => process.seekdir(fd, position.0).await?,
        other => panic!("no descriptor: {other:?}"),
    }
    Ok(Answer::Done)
}

async fn with_path(process: &mut Process, call: &Call) -> Result<Answer, Errno> {
    match call {
        Call::Mkdir { path } => process.mkdir(path).await?,
        Call::Rmdir { path } => process.rmdir(path).await?,
        Call::Unlink { path } => process.unlink(path).await?,
        Call::Rename { path, to, flags } => process.renameat2(path, to, *flags).await?,
        Call::Link { path, to } => process.link(path, to).await?,
        Call::Symlink { target, path } => process.symlink(target, path).await?,
        Call::Readlink { path } => return process.readlink(path).await.map(Answer::Target),
        Call::Stat { path } => return process.stat(path).await.map(stat),
        Call::Lstat { path } => return process.lstat(path).await.map(stat),
        Call::Truncate { path, size } => process.truncate(path, *size).await?,
        Call::Chmod { path, mode } => process.chmod(path, mode.0).await?,
        Call::Utimens { path, seconds } => {
            process.utimens(path, Some(seconds * 1_000_000_000)).await?;
        }
        Call::Chdir { path } => process.chdir(path).await?,
        other => panic!("no path: {other:?}"),
    }
    Ok(Answer::Done)
}

/// Reads the next `count` entries of a directory, or all that are left.
async fn list(process: &Process, fd: Fd, count: usize) -> Result<Answer, Errno> {
    let mut entries = Vec::new();
    while entries.len() < count {
        let found = process.readdir(fd, count - entries.len()).await?;
        if found.is_empty() {
            break;
        }
        entries.extend(found.into_iter().map(|entry| {
            let name = entry.name;
            let ino = entry.ino.get();
            let kind = entry.kind;
            Entry { name, ino, kind }
        }));
    }
    Ok(Answer::Entries(entries, Position(process.telldir(fd).await?)))
}

fn stat(attr: Attr) -> Answer {
    Answer::Stat(Stat::of(attr.inode, &attr))
}
