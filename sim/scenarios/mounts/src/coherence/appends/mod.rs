//! Programs on two to four mounts append records to one file through the model of the kernel, and
//! read its end. The first mount holds the file at first, and is recalled while it appends. Then
//! random faults strike masters, chunkservers and the network. In the end one long outage may
//! follow: of the masters or the chunkservers until calls reach their deadline, or of one mount
//! until its session has ended.
//!
//! Checked: O19. After the faults each program can append and sync again (O7). Not checked: the
//! causes of errors during the faults; what a mount reads after it has lost written bytes, because
//! its kernel may still count these.

mod meeting;
mod paged;
mod parts;

pub use meeting::SCENARIO as MEETING;
pub use paged::SCENARIO as PAGED;
pub use parts::SCENARIO as PARTS;

use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::ids::InodeId;
use mooseng_core::seam;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine, Steps, silence_client};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::{masters_know_rules, strike_leaders};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{
    Fd, Kernel, O_APPEND, O_CREAT, O_RDONLY, O_RDWR, O_WRONLY, Process,
};
use mooseng_sim_world::oracles::appends::{Appended, HEAD_BYTES, RecordId};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::inject::{Budget, chaos};
use mooseng_sim_world::world::{FaultKind, Options, Role};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "shared_log",
    about: "programs on up to four mounts append to one file at once while faults strike",
    seeds: 12,
    limit: Duration::from_secs(900),
    must_count: &[
        "O19 records checked",
        "O19 reads checked",
        "appends or syncs that failed",
        "unsynced records lost",
        "fault: leader killed",
        "fault: masters away",
        "fault: chunkservers away",
        "old kernels",
    ],
    run: |seed| Box::pin(run(seed)),
};

const PATH: &str = "log";
/// Steps of the scenario: all mounts are connected and the file is made; the programs may end.
const MADE: u8 = 1;
const OVER: u8 = 2;
/// Records that the maker of the file appends without a pause, so that the recall comes between two
/// of them.
const FIRST_RECORDS: u64 = 150;
/// A program appends long records until it has appended this many bytes.
const LONG_BYTES_MAX: usize = 400 << 10;
/// When no fault strikes any more, the programs must end within this time.
const ENDED: Duration = Duration::from_secs(150);

async fn run(seed: u64) {
    let mut rng = Rng::new(seed).fork("shared log");
    let mounts = rng.range(2, 5) as u32;
    let mut options = Options { clients: mounts, ..Options::draw(seed).with_points() };
    options.deadline_s = 4;
    if rng.chance(1, 3) {
        options.data = 2;
        options.parity = 1;
    }
    options.chunkservers = options.chunkservers.max(options.data + options.parity + 1);
    // A blackout would end the programs too.
    options.faults.kinds.retain(|kind| *kind != FaultKind::Blackout);
    let day = CalmDay::of(options).begin().await;
    masters_know_rules(&day).await;
    let log = Appended::default();
    let connected = Arc::new(tokio::sync::Barrier::new(mounts as _));
    let programs = (1..=mounts).map(|number| {
        let log = log.clone();
        let connected = connected.clone();
        day.program(number, move |machine| use_log(machine, number, log.clone(), connected.clone()))
    });
    let programs: Vec<_> = programs.collect();
    seam::spawn(day.world.clone().supervise());
    day.steps.wait_for(MADE).await;
    strike(&day, &mut rng).await;
    day.steps.reach(OVER);
    for program in programs {
        program.ends(ENDED, "the programs do not end").await;
    }
    let reader = day.program(mounts + 1, move |machine| {
        let log = log.clone();
        async move {
            let kernel = kernel_of(&machine, machine.mount().await, "reader");
            log.check(&content(&kernel, PATH).await);
            kernel
        }
    });
    reader.ends(ENDED, "the file cannot be read").await;
    day.cluster.converge(&day.world).await;
    day.cluster.check_tables(&day.world);
}

// ---- faults ----

async fn strike(day: &Day, rng: &mut Rng) {
    let world = &day.world;
    let budget = Budget { clients: 0, ..Budget::of(world) };
    chaos(world.clone(), budget, Duration::from_millis(world.options.chaos_ms)).await;
    world.heal().await;
    strike_leaders(day, rng.below(2), rng, |_| {}).await;
    sleep(Duration::from_millis(rng.range(1_000, 2_000))).await;
    if world.options.tiny {
        long_outage(day, rng).await;
    }
    world.heal().await;
    sleep(Duration::from_secs(2)).await;
}

/// An outage that makes write-backs fail.
async fn long_outage(day: &Day, rng: &mut Rng) {
    let world = &day.world;
    let limits = day.world.limits();
    let beyond = Duration::from_millis(rng.range(200, 3_000));
    match rng.below(3) {
        0 if plan::strikes(FaultClass::Kill) => {
            stats::count("fault: masters away");
            day.kill(&world.names(Role::Master));
            sleep(limits.operation_deadline + beyond).await;
        }
        1 if plan::strikes(FaultClass::Partition) => {
            stats::count("fault: chunkservers away");
            world.cut(&world.names(Role::Client), &world.names(Role::Chunkserver));
            sleep(limits.operation_deadline * 2 + beyond).await;
        }
        2 if plan::strikes(FaultClass::BlackHole) => {
            silence_client(world);
            sleep(limits.session_ttl + beyond).await;
            world.no_holes();
        }
        _ => {}
    }
}

// ---- programs ----

fn kernel_of(machine: &Machine, client: Arc<Client>, name: &str) -> Arc<Kernel> {
    Kernel::new(client, machine.config.limits.attr_ttl, machine.rng(&format!("kernel {name}")))
}

/// All bytes of a file.
async fn content(kernel: &Arc<Kernel>, path: &str) -> Vec<u8> {
    let mut process = kernel.process();
    let fd = calm(process.open(path, O_RDONLY).await);
    let found = calm(process.pread(fd, 0, 1 << 30).await);
    process.exit().await;
    found
}

/// A mount with its programs.
struct Mount {
    number: u32,
    client: Arc<Client>,
    kernel: Arc<Kernel>,
    steps: Steps,
    log: Appended,
}

/// One or two programs append to the file on this mount, and mostly others read it.
async fn use_log(
    machine: Machine,
    number: u32,
    log: Appended,
    connected: Arc<tokio::sync::Barrier>,
) -> Mount {
    let client = machine.mount().await;
    let mut rng = machine.rng(&format!("mount {number}"));
    let kernel = kernel_of(&machine, client.clone(), &number.to_string());
    let mount = Mount { number, client, kernel, steps: machine.steps.clone(), log };
    connected.wait().await;
    let writers = rng.range(1, 3);
    let reads = rng.chance(2, 3);
    let writers = (0..writers).map(|writer| {
        let process = mount.kernel.process();
        let rng = rng.fork(&format!("writer {writer}"));
        let makes = (number, writer) == (1, 0);
        Writer { mount: &mount, process, rng, unsynced: Vec::new(), bytes: 0 }.run(makes)
    });
    let readers = if reads { rng.fork("readers").range(1, 4) } else { 0 };
    let readers = (0..readers).map(|reader| mount.follow(rng.fork(&format!("reader {reader}"))));
    tokio::join!(join_all(writers), join_all(readers));
    mount
}

impl Mount {
    /// Opens the file, and tries again until that succeeds.
    async fn open(&self, process: &mut Process, flags: i32) -> Fd {
        loop {
            if let Ok(fd) = process.open(PATH, flags).await {
                return fd;
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// O3: a program that calls the client itself gets from its caches no content that ends before
    /// their size.
    async fn check_cached_end(&self, ino: InodeId) {
        let Ok(handle) = self.client.open(ino, O_RDONLY).await else { return };
        if let Some(attr) = self.client.getattr_cached(ino).filter(|attr| attr.size > 0)
            && self.client.read_cached(handle, attr.size - 1, 1).is_some_and(|end| end.is_empty())
        {
            violation(
                Oracle::Durability,
                format!("c{}: the cached file ends before {}", self.number, attr.size),
            );
        }
        self.client.release(handle).await;
    }

    /// Reads the end of the file again and again, through the kernel's pages or past them.
    async fn follow(&self, mut rng: Rng) {
        self.steps.wait_for(MADE).await;
        let mut process = self.kernel.process();
        let flags = [O_RDONLY, O_RDONLY, O_RDWR | O_APPEND];
        let fd = self.open(&mut process, *rng.pick(&flags)).await;
        while !self.steps.is_reached(OVER) {
            // The readers of a mount wake up at nearly the same times.
            let beat_us = 300_000 - mooseng_sim_world::trace::now_ns() / 1_000 % 300_000;
            sleep(Duration::from_micros(beat_us + rng.below(4_000))).await;
            let Ok(attr) = process.fstat(fd).await else { continue };
            let off = attr.size.saturating_sub(rng.below(6_000));
            if rng.chance(1, 4) {
                self.check_cached_end(InodeId(attr.inode)).await;
            }
            if let Ok(found) = process.pread(fd, off, 12_000).await
                && !found.is_empty()
                && self.client.losses() == 0
            {
                self.log.read(self.number, off, found);
            }
        }
        process.exit().await;
    }
}

/// A program that appends.
struct Writer<'a> {
    mount: &'a Mount,
    process: Process,
    rng: Rng,
    /// The records that the next sync covers, each with the mount's number of losses before its
    /// write.
    unsynced: Vec<(RecordId, u64)>,
    bytes: usize,
}

impl Writer<'_> {
    async fn run(mut self, makes: bool) {
        let mount = self.mount;
        let steps = &self.mount.steps;
        let flags = O_APPEND | *self.rng.pick(&[O_WRONLY, O_RDWR]);
        if !makes {
            steps.wait_for(MADE).await;
        }
        let mut fd = mount.open(&mut self.process, flags | O_CREAT).await;
        if makes {
            steps.reach(MADE);
            self.burst(fd, FIRST_RECORDS, 100).await;
        }
        let syncs_one_in = *self.rng.pick(&[1, 3, 50]);
        while !steps.is_reached(OVER) {
            let is_long = self.bytes < LONG_BYTES_MAX && self.rng.chance(1, 20);
            let longest = if is_long { 60_000 } else { *self.rng.pick(&[40, 40, 300, 1_500]) };
            let records = self.rng.range(1, 9);
            self.burst(fd, records, longest).await;
            if self.rng.chance(1, syncs_one_in) {
                self.sync(fd).await;
            } else if self.rng.chance(1, 10) {
                // The close of a file that this mount has made need not wait.
                let is_durable = self.process.close(fd).await.is_ok() && mount.number > 1;
                let covered = self.unsynced.drain(..).filter(|_| is_durable);
                covered.for_each(|(id, _)| mount.log.synced(id));
                fd = mount.open(&mut self.process, flags).await;
            }
            sleep(Duration::from_millis(self.rng.below(700))).await;
        }
        // The first syncs may still report what the faults have done.
        while !self.sync(fd).await {}
        self.burst(fd, 1, 100).await;
        calm(self.process.fsync(fd).await);
        self.unsynced.iter().for_each(|(id, _)| mount.log.synced(*id));
        self.process.exit().await;
    }

    async fn burst(&mut self, fd: Fd, records: u64, longest: u64) {
        let Mount { number, client, log, .. } = self.mount;
        for _ in 0..records {
            let len = self.rng.range(HEAD_BYTES as u64, longest) as usize;
            let (id, record) = log.begin(*number, len);
            let losses = client.losses();
            self.bytes += len;
            if self.process.write(fd, &record).await.is_ok() {
                log.written(id);
                self.unsynced.push((id, losses));
            } else {
                self.failed();
            }
            sleep(Duration::from_micros(self.rng.below(1_500))).await;
        }
    }

    async fn sync(&mut self, fd: Fd) -> bool {
        let is_synced = self.process.fsync(fd).await.is_ok();
        if is_synced {
            self.unsynced.drain(..).for_each(|(id, _)| self.mount.log.synced(id));
        } else {
            self.failed();
        }
        is_synced
    }

    /// A call has reported a failure. Unless the mount has lost bytes, it still has the records and
    /// tries again.
    fn failed(&mut self) {
        stats::count("appends or syncs that failed");
        let losses = self.mount.client.losses();
        self.unsynced.retain(|(_, before)| *before == losses);
    }
}
