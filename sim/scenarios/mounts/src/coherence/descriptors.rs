//! Programs on two mounts take turns on one file, through descriptors of every kind that stay open.
//! They move bytes in every way that the kernel's model has, and some of their writes fail. A turn
//! ends with fsync.
//!
//! Checked: each call finds what it would find in a local file (O3). A failed write changes
//! nothing, and no byte of data lies in a hole. Afterwards, a truncation beside a dirty mapping
//! ends (O7), and that of the other mount lasts. Failing writes undo no append and no truncation
//! that comes meanwhile. Not checked: faults.

use futures_util::FutureExt;
use futures_util::future::join_all;
use mooseng_core::errno::Errno;
use mooseng_sim_support::calm_day::{CalmDay, Machine, Twist};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Fault, Fd, Kernel, Process};
use mooseng_sim_world::kernel::{O_APPEND, O_CREAT, O_DIRECT, O_DSYNC, O_RDONLY, O_RDWR, O_WRONLY};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "descriptors",
    about: "two mounts take turns on a file through every kind of descriptor, mapping and call",
    seeds: 12,
    limit: Duration::from_secs(900),
    must_count: &["calls through descriptors", "writes that failed on purpose", "old kernels"],
    run: |seed| Box::pin(run(seed, |day| day)),
};

const TURNS: u64 = 40;
/// Most offsets and lengths are below this.
const BYTES: u64 = 20_000;

pub(super) async fn run(seed: u64, twist: Twist) {
    let day = twist(CalmDay::new(seed)).shares(true).production_limits().begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, play);
    program.ends(Duration::from_secs(600), "the programs do not end").await;
    day.cluster.check_tables(&day.world);
}

async fn play(machine: Machine) -> Vec<Arc<Kernel>> {
    let mut rng = machine.rng("descriptors");
    let mut kernels = Vec::new();
    for name in ["here", "there"] {
        let ttl = machine.config.limits.attr_ttl;
        kernels.push(Kernel::new(machine.mount().await, ttl, rng.fork(name)));
    }
    kernels.iter().for_each(|kernel| machine.upgrade_often(kernel, &machine.config, false));
    let mut programs: Vec<_> = kernels.iter().map(|kernel| Program::new(kernel, &rng)).collect();
    let mut content = Vec::new();
    for turn in 0..TURNS {
        let program = &mut programs[rng.below(2) as usize];
        program.rng = rng.fork(&turn.to_string());
        program.turn(&mut content).await;
    }
    truncate_beside_a_mapping(&kernels[0]).await;
    truncate_under_a_mapping(&kernels).await;
    fail_beside_appends(&kernels).await;
    fail_beside_truncations(&kernels).await;
    kernels
}

/// A descriptor, with the flags of its open and those that it has now.
#[derive(Clone, Copy, Debug)]
struct Open {
    fd: Fd,
    opened: i32,
    flags: i32,
}

struct Program {
    process: Process,
    open: Vec<Open>,
    rng: Rng,
    /// Each run leaves some calls out, so that the others meet more often.
    calls: Vec<u64>,
}

impl Program {
    fn new(kernel: &Arc<Kernel>, rng: &Rng) -> Program {
        let mut rng = rng.fork("calls");
        let calls = (0..16).filter(|call| *call < 2 || rng.chance(2, 3)).collect();
        Program { process: kernel.process(), open: Vec::new(), rng, calls }
    }

    async fn turn(&mut self, content: &mut Vec<u8>) {
        if self.open.len() < 3 && (self.open.is_empty() || self.rng.chance(1, 3)) {
            let access = *self.rng.pick(&[O_RDONLY, O_WRONLY, O_RDWR, O_RDWR]);
            let flags = access | *self.rng.pick(&[0, 0, O_APPEND, O_DIRECT, O_DSYNC]);
            let fd = calm(self.process.open("file", flags | O_CREAT).await);
            self.open.push(Open { fd, opened: flags, flags });
        }
        for _ in 0..self.rng.range(1, 6) {
            let at = self.rng.below(self.open.len() as u64);
            let call = *self.rng.pick(&self.calls);
            let range = (self.rng.below(BYTES), self.rng.range(1, BYTES / 2));
            let open = self.open[at as usize];
            trace::operation("c1", trace::now_ns(), &format!("call {call}: {open:?} {range:?}"));
            stats::count("calls through descriptors");
            match call {
                15 => {
                    let flags = *self.rng.pick(&[0, O_APPEND, O_DIRECT]);
                    calm(self.process.set_flags(open.fd, flags));
                    self.open[at as usize].flags = open.flags & !(O_APPEND | O_DIRECT) | flags;
                }
                _ if call.is_multiple_of(2) && open.flags & O_WRONLY == 0 => {
                    self.look(call / 2, open, range, content).await;
                }
                _ if open.flags & (O_WRONLY | O_RDWR) != 0 => {
                    self.change(call / 2, open, range, content).await;
                }
                _ => {}
            }
        }
        calm(self.process.fsync(self.open[0].fd).await);
        if self.rng.chance(1, 6) {
            calm(self.process.close(self.open.remove(0).fd).await);
        }
    }

    async fn look(&self, how: u64, Open { fd, .. }: Open, (off, len): (u64, u64), content: &[u8]) {
        let process = &self.process;
        let size = content.len() as u64;
        let right = &content[off.min(size) as usize..(off + len).min(size) as usize];
        let is_right = match how {
            0 | 7 => calm(process.pread(fd, off, len as usize).await) == right,
            1 => calm(process.read_async(fd, off, len as usize).await) == right,
            2 => calm(process.splice(fd, off, len as usize).await) == right,
            3 => off >= size || calm(process.load(fd, off).await) == right[0],
            4 => {
                let attr = calm(process.fstat(fd).await);
                attr.size == size && (attr.allocated > 0 || content.iter().all(|byte| *byte == 0))
            }
            _ => {
                let seek = async |off, whence| match process.seek(fd, off, whence).await {
                    Err(Errno::ENXIO) => size,
                    found => calm(found),
                };
                let hole = if how == 5 { off } else { seek(off, libc::SEEK_HOLE).await };
                let data = seek(hole, libc::SEEK_DATA).await;
                (hole..data).all(|at| content[at as usize] == 0)
            }
        };
        if !is_right {
            violation(
                Oracle::Durability,
                format!("look {how} at {len} bytes from {off} of {size} is wrong"),
            );
        }
    }

    async fn change(
        &mut self,
        how: u64,
        open: Open,
        (off, len): (u64, u64),
        content: &mut Vec<u8>,
    ) {
        let process = &self.process;
        let fd = open.fd;
        let size = content.len() as u64;
        let data = vec![self.rng.range(1, 256) as u8; len as usize];
        let appends = open.flags & O_APPEND != 0;
        let reads = open.opened & O_RDWR != 0;
        let (at, written) = match how {
            1 if process.is_asynchronous(fd) => {
                let fault = *self.rng.pick(&[Fault::Buffer, Fault::Refused]);
                stats::count("writes that failed on purpose");
                return assert!(process.write_async(fd, off, &data, fault).await.is_err());
            }
            2 => {
                let new = *self.rng.pick(&[0, off, size]);
                calm(process.ftruncate(fd, new).await);
                return content.resize(new as usize, 0);
            }
            3 if reads && off < size => {
                calm(process.store(fd, off, data[0]).await);
                (off, vec![data[0]])
            }
            4 => {
                calm(process.allocate(fd, (off, len), libc::FALLOC_FL_ZERO_RANGE).await);
                (off, vec![0; len as usize])
            }
            5 if reads && !appends && size < 2 * BYTES => {
                let right =
                    content[off.min(size) as usize..(off + len).min(size) as usize].to_vec();
                let done = calm(process.copy_range((fd, off), (fd, off + len), len).await);
                if done != right.len() as u64 {
                    violation(
                        Oracle::Durability,
                        format!("a copy from {off} of {size} ends after {done} bytes"),
                    );
                }
                (if done == 0 { 0 } else { off + len }, right)
            }
            _ => {
                calm(process.pwrite(fd, off, &data).await);
                (if appends { size } else { off }, data)
            }
        };
        let end = at as usize + written.len();
        content.resize(end.max(content.len()), 0);
        content[at as usize..end].copy_from_slice(&written);
    }
}

/// The kernel writes no page back during a truncation, so a drop of a dirty page cannot end
/// meanwhile.
async fn truncate_beside_a_mapping(kernel: &Arc<Kernel>) {
    let mut writer = kernel.process();
    let mut reader = kernel.process();
    let fd = calm(writer.open("mapped", O_RDWR | O_CREAT).await);
    let other = calm(reader.open("mapped", O_RDONLY).await);
    for _ in 0..4 {
        calm(writer.pwrite(fd, 0, &[1; 3_000]).await);
        calm(writer.ftruncate(fd, 100).await);
        calm(reader.pread(other, 0, 100).await);
        calm(writer.store(fd, 0, 2).await);
        calm(writer.ftruncate(fd, 3_000).await);
    }
}

/// The other mount's notice makes the kernel write the dirty page back.
async fn truncate_under_a_mapping(kernels: &[Arc<Kernel>]) {
    let mut mapper = kernels[0].process();
    let mut other = kernels[1].process();
    let fd = calm(mapper.open("cut", O_RDWR | O_CREAT).await);
    let theirs = calm(other.open("cut", O_RDWR).await);
    calm(other.pwrite(theirs, 0, &[1; 6_000]).await);
    calm(other.fsync(theirs).await);
    for off in [0, 5_000] {
        calm(mapper.store(fd, off, 2).await);
    }
    calm(other.ftruncate(theirs, 2).await);
    calm(mapper.fsync(fd).await);
    let found = calm(other.pread(theirs, 0, 6_000).await);
    if found != [2, 1] {
        violation(
            Oracle::Durability,
            format!("a truncation to 2 bytes under a mapping leaves {}", found.len()),
        );
    }
}

/// Runs `work`, and meanwhile lets direct writes behind the end of the file fail.
async fn beside_failures(kernel: &Arc<Kernel>, name: &str, work: impl Future<Output = ()>) {
    let mut failing = kernel.process();
    let fd = calm(failing.open(name, O_WRONLY | O_DIRECT).await);
    let is_over = Cell::new(false);
    let fails = async {
        for turn in (0..).take_while(|_| !is_over.get()) {
            let fault = [Fault::Buffer, Fault::Buffer, Fault::Refused][turn as usize % 3];
            assert!(failing.write_async(fd, BYTES, &[1], fault).await.is_err());
            sleep(Duration::from_millis(turn % 10)).await;
        }
    };
    tokio::join!(biased; fails, async {
        work.await;
        is_over.set(true);
    });
}

async fn fail_beside_appends(kernels: &[Arc<Kernel>]) {
    const RECORDS: u64 = 40;
    let mut logs = Vec::new();
    for mut process in kernels.iter().map(Kernel::process) {
        let fd = calm(process.open("log", O_WRONLY | O_CREAT | O_APPEND).await);
        logs.push((process, fd));
    }
    let appends = logs.iter().map(async |(process, fd)| {
        for _ in 0..RECORDS {
            calm(process.write(*fd, &[1; 10]).await);
            calm(process.fsync(*fd).await);
        }
    });
    beside_failures(&kernels[0], "log", join_all(appends).map(drop)).await;
    let size = calm(logs[1].0.fstat(logs[1].1).await).size;
    if size != 2 * 10 * RECORDS {
        violation(
            Oracle::Durability,
            format!("beside failing writes, 2 x {RECORDS} records leave {size} bytes"),
        );
    }
}

async fn fail_beside_truncations(kernels: &[Arc<Kernel>]) {
    let mut other = kernels[1].process();
    let fd = calm(other.open("resized", O_WRONLY | O_CREAT).await);
    let truncations = async {
        for size in [5_000, 100].repeat(20) {
            calm(other.ftruncate(fd, size).await);
            sleep(Duration::from_millis(size % 7 * 10)).await;
            let found = calm(other.fstat(fd).await).size;
            if found != size {
                violation(
                    Oracle::Durability,
                    format!("beside failing writes, the size {size} becomes {found}"),
                );
            }
        }
    };
    beside_failures(&kernels[0], "resized", truncations).await;
}
