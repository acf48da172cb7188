//! Programs on two to four mounts lock ranges of a few files: shared and exclusive, for a process
//! or for an open file description, with and without waiting. They change their locks, fork, end,
//! lock a second file, and get signals. In two thirds of the runs faults strike meanwhile: the
//! leader is killed or cut off, frames are lost and late, or a mount is cut off until its session
//! has ended, and then comes back. In half of the runs each mount keeps to one file and only visits
//! the others, so that it holds its file, keeps the locks there, and hands them over to visitors.
//!
//! Checked: O15, in the log and by the results of the programs' calls. Each locked range contains
//! counters, called numbers. A program reads them, and increments them if its lock is exclusive.
//! They are always exact (O3): a program that gets a lock sees all earlier writes, and a program
//! that has lost its lock writes nothing more. At the end each file can be locked as a whole (O7).
//! Not checked: locks on directories, which the kernel handles locally; masters that do not support
//! locks yet.

pub mod before_notice;
pub mod closes;
mod numbers;
mod program;

use futures_util::future::join_all;
use mooseng_core::seam::{self, Mutex};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine, Steps, Twist, silence_client};
use mooseng_sim_support::strikes::{disturb, masters_know_rules, strike_leaders};
use mooseng_sim_world::kernel::Kernel;
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::oracles::locks::Locks;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::trace;
use numbers::Numbers;
use program::{Lost, Program};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "locks",
    about: "programs on several mounts lock the same files while leaders die and a session ends",
    seeds: 24,
    limit: Duration::from_secs(900),
    must_count: &[
        "O15 operations checked",
        "O15 waiting requests served",
        "O15 local locks",
        "O15 leases of existing inodes",
        "O15 hand-overs",
        "O15 locks taken back",
        "O15 locks that recalled their file",
        "O15 locks in use when their file was given back",
        "locks asked for on a mount that was cut off",
        "numbers increased",
        "numbers read under a lock",
        "locks refused",
        "locks found in the way",
        "locks upgraded",
        "locks downgraded",
        "locks that outlived their process",
        "locks for which a child waited too",
        "children without the lock of their parent",
        "files locked with flock and fcntl",
        "waits for a lock interrupted",
        "deadlocks refused",
        "programs shut out after they had lost their lock",
        "fault: leader killed",
        "fault: leader cut off",
        "fault: request lost",
        "fault: reply lost",
    ],
    run: |seed| Box::pin(run(seed, |day| day)),
};

pub const SPREAD: Scenario = Scenario {
    name: "region_locks",
    about: "locks in three regions, where the nearest master answers",
    seeds: 8,
    must_count: &["O15 operations checked"],
    run: |seed| Box::pin(run(seed, |day| day.spread(true))),
    ..SCENARIO
};

/// Steps of the scenario: the files are made; a program on the first mount has a lock; this mount
/// is cut off and its session has ended; the mount is connected again; the programs may end.
const MADE: u8 = 1;
const LOCKED: u8 = 2;
const EXPIRED: u8 = 3;
const CONNECTED: u8 = 4;
const OVER: u8 = 5;

/// The machine that makes the files, and that may be cut off.
const FIRST: &str = "c1";
/// A mount that is connected again must know within this time that its session has ended.
const NOTICED: Duration = Duration::from_secs(20);
/// When no fault strikes, a signal ends a call that waits for a lock within this time.
const SIGNAL_HEARD: Duration = Duration::from_secs(1);
/// When no fault strikes any more, the programs must end within this time.
const ENDED: Duration = Duration::from_secs(60);

/// The calls that locks need. Only frames of these are lost and late.
const CALLS: [&str; 3] = ["Watch", "SubmitBatch", "Query"];

/// The faults of a run.
#[derive(Clone, Copy)]
struct Faults {
    /// How often the leader is killed or cut off.
    leaders: u64,
    /// Whether the first mount is cut off until its session has ended.
    mount: bool,
    /// Whether frames are lost and late.
    frames: bool,
}

impl Faults {
    fn draw(rng: &mut Rng) -> Faults {
        if rng.chance(1, 3) {
            return Faults { leaders: 0, mount: false, frames: false };
        }
        let leaders = if rng.chance(1, 2) { rng.range(1, 4) } else { 0 };
        Faults { leaders, mount: rng.chance(1, 2), frames: rng.chance(1, 2) }
    }

    fn any(self) -> bool {
        self.leaders > 0 || self.mount || self.frames
    }
}

/// What all machines share.
#[derive(Clone)]
struct Shared {
    locks: Locks,
    numbers: Numbers,
    faults: Faults,
    /// Whether each mount keeps to one file.
    are_apart: bool,
}

/// A mount with its programs.
struct Mount {
    /// The name of its machine.
    host: String,
    kernel: Arc<Kernel>,
    steps: Steps,
    shared: Shared,
    /// For each error that has reported a loss in a closed file, how many write-backs had failed by
    /// then.
    reported: Mutex<Vec<u64>>,
}

pub(super) async fn run(seed: u64, twist: Twist) {
    let mut rng = Rng::new(seed).fork("locks");
    let faults = Faults::draw(&mut rng);
    let mounts = rng.range(2, 5) as u32;
    // Keep the clock skew small: a leader with a wrong clock would transfer leadership, which
    // stalls all programs.
    let day = twist(CalmDay::new(seed).masters(3)).clocks_off_ms(1_000);
    let mut day = day.clients(mounts).latency_us(200, 5_000);
    if faults.frames {
        day = day.frames(|options| disturb(options, &CALLS, &mut rng));
        // The first steps take dozens of calls, up to a third of which are lost. No speed is
        // promised meanwhile.
        day = day.patience(Duration::from_secs(240));
    }
    let day = day.prepare();
    let locks = Locks::watch(&day.cluster);
    day.form().await;
    masters_know_rules(&day).await;
    if !faults.any() {
        locks.calm();
    }
    seam::spawn(check_regularly(locks.clone()));
    let mut habits = rng.fork("habits");
    let are_apart = habits.chance(1, 2);
    if habits.chance(2, 3) {
        // A run is too short for many leases if the mounts back off.
        let fires = Ratio::one_in(habits.range(1, 5) as u32);
        plan::choose_point("client: lease wanted for one lock", fires);
    }
    let numbers = Numbers::new(locks.clone());
    let shared = Shared { numbers, locks: locks.clone(), faults, are_apart };
    let programs = (1..=mounts).map(|number| {
        let shared = shared.clone();
        day.program(number, move |machine| use_files(machine, shared.clone()))
    });
    let programs: Vec<_> = programs.collect();
    day.steps.wait_for(MADE).await;
    strike(&day, faults, &locks, &mut rng).await;
    day.world.heal().await;
    locks.calm();
    tokio::time::sleep(Duration::from_millis(rng.range(1_000, 4_000))).await;
    day.steps.reach(OVER);
    for program in programs {
        program.ends(ENDED, "the programs do not end").await;
    }
    let reader = day.program(mounts + 1, move |machine| read_files(machine, shared.clone()));
    reader.ends(ENDED, "the files cannot be locked as a whole").await;
    day.cluster.converge(&day.world).await;
    day.cluster.check_tables(&day.world);
}

async fn check_regularly(locks: Locks) {
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        locks.check();
    }
}

// ---- faults ----

/// Lets the faults strike while the programs lock files.
async fn strike(day: &Day, faults: Faults, locks: &Locks, rng: &mut Rng) {
    let least = Duration::from_millis(rng.range(5_000, 9_000));
    let mut leaders = rng.fork("leaders");
    let mut mount = rng.fork("mount");
    let leaders_fail = strike_leaders(day, faults.leaders, &mut leaders, |_| {});
    tokio::join!(tokio::time::sleep(least), leaders_fail, async {
        if faults.mount {
            cut_off_first_mount(day, locks, &mut mount).await;
        }
    });
}

/// Cuts the first mount off until its session has ended and other programs have used its locks.
async fn cut_off_first_mount(day: &Day, locks: &Locks, rng: &mut Rng) {
    day.steps.wait_for(LOCKED).await;
    if plan::strikes(FaultClass::BlackHole) {
        let before = locks.sessions_ended(FIRST);
        silence_client(&day.world);
        let ended = || {
            if locks.sessions_ended(FIRST) > before {
                Ok(())
            } else {
                Err("the session of a mount that was cut off has not ended".to_owned())
            }
        };
        // Each new leader gives the session its whole time to live.
        let bound = day.world.limits().session_ttl * 5;
        within("ms until a session ended", bound, trace::now_ns(), ended).await;
        day.steps.reach(EXPIRED);
        tokio::time::sleep(Duration::from_millis(rng.range(200, 3_000))).await;
        day.world.no_holes();
    }
    if day.world.options.takeovers {
        // A successor inherits the lost lock before the program uses it again.
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    day.steps.reach(CONNECTED);
}

// ---- mounts ----

impl Mount {
    async fn new(machine: &Machine, shared: Shared) -> (Arc<Mount>, Rng) {
        let client = machine.mount().await;
        let host = machine.context.name.clone();
        let rng = machine.rng(&format!("locks {host}"));
        let ttl = machine.config.limits.attr_ttl;
        let kernel = Kernel::new(client, ttl, rng.fork("kernel"));
        machine.upgrade_often(&kernel, &machine.config, false);
        let steps = machine.steps.clone();
        (Arc::new(Mount { host, kernel, steps, shared, reported: Mutex::default() }), rng)
    }

    /// The file to which the programs of this mount keep, if they do.
    fn own_file(&self) -> Option<usize> {
        let number: usize = self.host[1..].parse().expect("the name of a client has its number");
        self.shared.are_apart.then_some((number - 1) % numbers::FILES)
    }

    /// O11: whether a close or fsync may report bytes that were lost with a session after a close
    /// that did not wait. The next descriptor of each file does so once, also in a process that
    /// began later. Counts the report.
    fn reports_loss(&self) -> bool {
        let stats = self.kernel.stats();
        let mut reported = self.reported.lock();
        // `lost_bytes` would leave out the bytes that the mount has rescued.
        reported.push(stats.failed_writebacks);
        let times = reported.iter().filter(|failed| **failed == stats.failed_writebacks).count();
        stats.sessions_lost > 0 && stats.failed_writebacks > 0 && times <= numbers::FILES
    }
}

/// One to three programs lock files on this mount.
async fn use_files(machine: Machine, shared: Shared) -> Arc<Mount> {
    let (mount, mut rng) = Mount::new(&machine, shared).await;
    let mut programs: Vec<Pin<Box<dyn Future<Output = ()>>>> = Vec::new();
    if mount.host == FIRST {
        Numbers::make(&mount).await;
        machine.steps.reach(MADE);
        if mount.shared.faults.mount {
            programs.push(Box::pin(outlive_lock(mount.clone(), rng.fork("outlives its lock"))));
        }
    }
    machine.steps.wait_for(MADE).await;
    for number in 0..rng.range(1, 4) {
        let program = Program::new(&mount, rng.fork(&format!("program {number}")));
        programs.push(Box::pin(program.run()));
    }
    join_all(programs).await;
    mount
}

/// A program holds a lock while its mount is cut off. When the mount reconnects, the program has
/// lost the lock.
async fn outlive_lock(mount: Arc<Mount>, rng: Rng) {
    let mut program = Program::new(&mount, rng);
    let section = loop {
        match program.locks_first_number().await {
            Ok(Some(section)) => break section,
            Ok(None) => {}
            Err(Lost) => program.start_anew().await,
        }
    };
    mount.steps.reach(LOCKED);
    mount.steps.wait_for(EXPIRED).await;
    if mount.shared.locks.has_ended(section.hold.session) {
        program.locks_again(&section).await;
    }
    mount.steps.wait_for(CONNECTED).await;
    if mount.shared.locks.has_ended(section.hold.session) {
        let noticed = || {
            if program.knows_of_loss(&section) {
                Ok(())
            } else {
                Err("a mount does not know that its session has ended".to_owned())
            }
        };
        within("ms until a mount noticed its end", NOTICED, trace::now_ns(), noticed).await;
        program.is_shut_out(&section).await;
    }
    drop(section);
    program.start_anew().await;
    program.run().await;
}

/// A new mount reads all numbers.
async fn read_files(machine: Machine, shared: Shared) -> Arc<Mount> {
    let (mount, rng) = Mount::new(&machine, shared).await;
    Program::new(&mount, rng).reads_all().await;
    mount
}
