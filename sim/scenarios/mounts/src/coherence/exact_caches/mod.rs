//! Programs on two to four mounts change a few names and files in a few directories, and look at
//! them, often at the moment at which a change has returned. Bursts of changes make a mount take
//! the lease of a directory. Two mounts remove names of one directory at once. Now and then all
//! programs are idle for some seconds.
//!
//! In most runs faults strike meanwhile: the leader is killed or cut off, frames are lost and late,
//! and mounts are killed, stopped or cut off. If a session ends that may have lost changes, the
//! programs begin a new tree.
//!
//! Checked:
//! - A call sees every change whose call returned before it began (O20).
//! - Without a fault no call waits until the leader gives up a notice. No call waits 3 s for a
//!   mount that only shares (O7).
//! - While nothing changes, repeated looks send no query (O7).
//!
//! Not checked: two changes of one name at once (`programs`); appends; locks (`locks`); a removed
//! file that a mount had just opened when a fault struck it.

mod changes;
mod program;

use futures_util::future::join_all;
use mooseng_client::ClientConfig;
use mooseng_core::limits::Limits;
use mooseng_core::seam::Mutex;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine, Steps, Twist, silence};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::{disturb, masters_know_rules, strike_leaders};
use mooseng_sim_world::cluster::mounts::connect;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::kernel::{Fd, Kernel, O_CREAT, O_RDWR, Process};
use mooseng_sim_world::oracles::early::Early;
use mooseng_sim_world::oracles::exact::{Path, Sights, Stops, Tree};
use mooseng_sim_world::oracles::waits::{Away, Waits};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::{stats, trace};
use program::Program;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Barrier, watch};
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "exact_caches",
    about: "programs on several mounts see each other's changes at once, and ask nothing otherwise",
    seeds: 24,
    limit: Duration::from_secs(900),
    must_count: &[
        "O20 calls judged",
        "O20 changes",
        "looks through descriptors that stayed open",
        "changes through descriptors that stayed open",
        "names removed beside another removal",
        "bursts of changes",
        "bytes judged in mappings",
        "listings from the kernel's cache",
        "trees seen without a query",
        "fault: mount killed",
        "fault: mount stopped",
        "fault: mount cut off",
        "fault: leader killed",
        "fault: leader cut off",
        "fault: request lost",
        "fault: reply lost",
    ],
    run: |seed| Box::pin(run(seed, |day| day)),
};

pub const LARGE: Scenario = Scenario {
    name: "large_caches",
    about: "exact caches with production limits, under which unchanged files cost no query",
    seeds: 1,
    must_count: &["trees seen without a query"],
    run: |seed| Box::pin(run(seed, CalmDay::production_limits)),
    ..SCENARIO
};

/// Steps of the scenario: a mount is connected; the programs may end.
const MOUNTED: u8 = 1;
const OVER: u8 = 2;

/// The calls that shares and leases need. Only frames of these are lost and late.
const CALLS: [&str; 5] = ["Watch", "Settled", "Recall", "SubmitBatch", "Query"];
/// When no fault strikes any more, the programs must end within this time.
const ENDED: Duration = Duration::from_secs(90);
/// Without a fault each call ends before the leader would give up a notice.
const CALM_CALL: Duration = Duration::from_millis(2_400);
/// Each call ends within this time if the only fault is the absence of another mount that holds
/// nothing.
const CALL_BESIDE_ABSENT_SHARER: Duration = Duration::from_secs(3);

/// The faults of a run.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Faults {
    /// How often the leader is killed or cut off.
    leaders: u64,
    /// How often a mount is killed, stopped or cut off.
    mounts: u64,
    /// Whether frames are lost and late.
    frames: bool,
}

impl Faults {
    fn any(self) -> bool {
        self != Faults::default()
    }

    fn draw(rng: &mut Rng) -> Faults {
        if rng.chance(1, 3) {
            return Faults::default();
        }
        let mut some = |most: u64| if rng.chance(1, 2) { rng.range(1, most + 1) } else { 0 };
        Faults { leaders: some(2), mounts: some(2), frames: rng.chance(1, 3) }
    }
}

/// What the programs of a run do.
#[derive(Clone)]
struct Work {
    kinds: Vec<changes::Kind>,
    /// One step of a program in this many is a change.
    changes_one_in: u32,
    /// How many of these steps are bursts.
    bursts: Ratio,
    /// How many looks at an open file go through a mapping.
    loads: Ratio,
    /// How many opens leave their descriptor open.
    keeps: Ratio,
    /// How many writes by a path use O_DSYNC.
    synchronous: Ratio,
    /// Longest pause between two steps.
    pause_ms_max: u64,
    block_bytes: u64,
    /// Whether mounts may hold inodes.
    has_leases: bool,
}

impl Work {
    fn draw(rng: &mut Rng) -> Work {
        let work = Work {
            keeps: Ratio::one_in(4),
            synchronous: *rng.fork("synchronous").pick(&[Ratio::NEVER, Ratio::one_in(2)]),
            kinds: changes::swarm(rng),
            changes_one_in: *rng.pick(&[2, 3, 6]),
            bursts: *rng.pick(&[Ratio::NEVER, Ratio::one_in(20), Ratio::one_in(4)]),
            loads: *rng.fork("loads").pick(&[
                Ratio::NEVER,
                Ratio::one_in(4),
                Ratio { hits: 3, out_of: 4 },
            ]),
            pause_ms_max: *rng.pick(&[100, 300, 1_000]),
            block_bytes: *rng.pick(&[100, 1_500, 4_096]),
            has_leases: rng.chance(2, 3),
        };
        if !rng.fork("open files").chance(1, 5) {
            return work;
        }
        // Busy programs keep a few files open, so that reads, writes and truncations meet on each
        // of them.
        use changes::Kind::{Create, Remove, Truncate, Write};
        let kinds = [vec![Create, Remove], [Write, Write, Truncate].repeat(12)].concat();
        Work { kinds, keeps: Ratio::ALWAYS, pause_ms_max: 60, ..work }
    }
}

/// What one program tells the others, so that they meet its change.
#[derive(Clone)]
enum Cue {
    /// A change of these paths has returned.
    Changed(Vec<Path>),
    /// A name in this directory is being removed.
    Removes(Path),
}

/// One tree, and whether the oracle still knows its content.
struct Round {
    number: u32,
    tree: Mutex<Tree>,
    /// The sessions that may lose changes of the tree.
    unsynced: Mutex<BTreeSet<u64>>,
    is_given_up: AtomicBool,
}

impl Round {
    fn new(number: u32, work: &Work) -> Arc<Round> {
        let tree = Mutex::new(Tree::new(number, work.block_bytes));
        Arc::new(Round { number, tree, unsynced: Mutex::default(), is_given_up: false.into() })
    }

    /// A change has an unknown outcome.
    fn give_up(&self) {
        self.is_given_up.store(true, Relaxed);
    }
}

/// What all machines share.
struct Shared {
    faults: Faults,
    work: Work,
    early: Early,
    waits: Waits,
    round: Mutex<Arc<Round>>,
    cues: watch::Sender<Cue>,
    /// Until when all programs are idle.
    idle_until_ns: AtomicU64,
    /// The machine that makes no changes, and syncs its earlier ones.
    resting: Mutex<Option<String>>,
    /// The machines that a fault has struck, and when.
    struck: Mutex<BTreeMap<String, Vec<Range<u64>>>>,
    stops: BTreeMap<String, Stops>,
    all_mounts: Barrier,
}

impl Shared {
    /// Whether the oracle no longer knows the tree of a round.
    fn is_void(&self, round: &Round) -> bool {
        let has_ended = |session: &u64| self.early.has_ended(*session);
        round.is_given_up.load(Relaxed) || round.unsynced.lock().iter().any(has_ended)
    }

    /// The round that programs work in now.
    fn round(&self) -> Arc<Round> {
        let mut round = self.round.lock();
        if self.is_void(&round) {
            stats::count("trees given up");
            *round = Round::new(round.number + 1, &self.work);
        }
        round.clone()
    }

    fn idle_for(&self) -> Duration {
        Duration::from_nanos(self.idle_until_ns.load(Relaxed).saturating_sub(trace::now_ns()))
    }
}

pub(super) async fn run(seed: u64, twist: Twist) {
    let mut rng = Rng::new(seed).fork("exact caches");
    let faults = Faults::draw(&mut rng);
    let mounts = rng.range(2, 5) as u32;
    let masters = if faults.leaders > 0 { 3 } else { 1 };
    // Keep the clock skew small: a leader with a wrong clock would transfer leadership, which
    // stalls all programs.
    let day =
        twist(CalmDay::new(seed).drawn_limits()).shares(true).masters(masters).clocks_off_ms(1_000);
    let mut day = day.clients(mounts).latency_us(200, *rng.pick(&[500, 3_000, 10_000]));
    if faults.frames {
        day = day.frames(|options| disturb(options, &CALLS, &mut rng));
    }
    let day = day.prepare();
    let work = Work::draw(&mut rng);
    let shared = Arc::new(Shared {
        faults,
        early: Early::watch(&day.cluster),
        waits: Waits::new(&day.world.limits(), faults.frames),
        round: Mutex::new(Round::new(1, &work)),
        work,
        cues: watch::Sender::new(Cue::Changed(Vec::new())),
        idle_until_ns: AtomicU64::new(0),
        resting: Mutex::default(),
        struck: Mutex::default(),
        stops: (1..=mounts).map(|number| (format!("c{number}"), Stops::default())).collect(),
        all_mounts: Barrier::new(mounts as usize),
    });
    if rng.fork("recent").chance(1, 4) {
        plan::choose_point("recent changes forgotten", Ratio::one_in(2));
        plan::choose_point("master: query overtaken", Ratio::one_in(2));
        plan::choose_point("master: answer overtaken", Ratio::one_in(2));
    }
    day.form().await;
    masters_know_rules(&day).await;
    let programs = (1..=mounts).map(|number| {
        let shared = shared.clone();
        day.program(number, move |machine| use_files(machine, shared.clone()))
    });
    let programs: Vec<_> = programs.collect();
    day.steps.wait_for(MOUNTED).await;
    strike(&day, &shared, &mut rng).await;
    day.world.heal().await;
    sleep(Duration::from_millis(rng.range(1_000, 3_000))).await;
    day.steps.reach(OVER);
    for program in programs {
        program.ends(ENDED, "the programs do not end").await;
    }
    day.cluster.check_tables(&day.world);
}

// ---- faults ----

/// Lets the faults strike while the programs work.
async fn strike(day: &Day, shared: &Shared, rng: &mut Rng) {
    let least = Duration::from_millis(rng.range(4_000, 8_000));
    let [mut leaders, mut mounts, mut idle] =
        ["leaders", "mounts", "idle"].map(|name| rng.fork(name));
    let note = |begins: bool| shared.waits.note(Away::Leader, begins);
    tokio::join!(
        sleep(least),
        strike_leaders(day, shared.faults.leaders, &mut leaders, note),
        async {
            for _ in 0..shared.faults.mounts {
                strike_mount(day, shared, &mut mounts).await;
            }
        },
        async {
            if idle.chance(1, 2) {
                sleep(Duration::from_millis(idle.range(1_000, 4_000))).await;
                let time_ms = idle.range(1_000, 7_000);
                shared.idle_until_ns.store(trace::now_ns() + time_ms * 1_000_000, Relaxed);
                sleep(Duration::from_millis(time_ms + 2_000)).await;
            }
        }
    );
}

/// Kills, stops or cuts off a mount. Most often it has synced its changes before, so that the tree
/// stays known.
async fn strike_mount(day: &Day, shared: &Shared, rng: &mut Rng) {
    let hosts: Vec<_> = shared.stops.iter().collect();
    let world = &day.world;
    let (host, stops) = *rng.pick(&hosts);
    sleep(Duration::from_millis(rng.range(500, 3_000))).await;
    *shared.resting.lock() = rng.chance(2, 3).then(|| host.clone());
    sleep(Duration::from_secs(1)).await;
    let time_ms = if rng.chance(1, 3) { rng.range(200, 2_500) } else { rng.range(2_500, 7_000) };
    let (counter, class) = *rng.pick(&[
        ("fault: mount killed", FaultClass::Kill),
        ("fault: mount stopped", FaultClass::ClientFrozen),
        ("fault: mount cut off", FaultClass::BlackHole),
        ("fault: mount cut off", FaultClass::BlackHole),
    ]);
    if plan::strikes(class) {
        stats::count(counter);
        let away = trace::now_ns()..trace::now_ns() + time_ms * 1_000_000;
        shared.struck.lock().entry(host.clone()).or_default().push(away);
        shared.waits.note(Away::Mount(host.clone()), true);
        match class {
            FaultClass::Kill => world.kill(host),
            FaultClass::ClientFrozen => {
                stops.add(time_ms);
                world.pause(host);
            }
            // Reads hang then, while notices still come.
            _ if rng.fork(&format!("servers {time_ms}")).chance(1, 3) => {
                let servers = world.names(Role::Chunkserver);
                let mount = [host.clone()];
                world.hole(&mount, &servers);
                world.hole(&servers, &mount);
            }
            _ => silence(world, host),
        }
        sleep(Duration::from_millis(time_ms)).await;
        match class {
            FaultClass::Kill => world.restart(host).await,
            FaultClass::ClientFrozen => world.resume(host),
            _ => world.no_holes(),
        }
        shared.waits.note(Away::Mount(host.clone()), false);
    }
    *shared.resting.lock() = None;
}

// ---- mounts ----

/// A mount with its programs.
struct Mount {
    /// The name of its machine.
    host: String,
    kernel: Arc<Kernel>,
    sights: Sights,
    /// How many changes have begun on the mount, and how many have ended.
    changes: Mutex<(u64, u64)>,
    steps: Steps,
    shared: Arc<Shared>,
}

impl Mount {
    async fn new(machine: &Machine, shared: Arc<Shared>, rng: &mut Rng) -> Arc<Mount> {
        let host = machine.context.name.clone();
        let inodes_held_max =
            if shared.work.has_leases { *rng.pick(&[4, 1_000, 1_000]) } else { 0 };
        let limits = Limits { inodes_held_max, ..(*machine.config.limits).clone() };
        let config = ClientConfig { limits: Arc::new(limits), ..machine.config.clone() };
        let client = connect(&machine.context, &config).await;
        let kernel = Kernel::new(client, config.limits.attr_ttl, rng.fork("kernel"));
        machine.upgrade_often(&kernel, &config, false);
        shared.early.watch_kernel(&host, &kernel);
        let sights = Sights::new(shared.stops[&host].clone(), kernel.is_old());
        let changes = Mutex::default();
        let steps = machine.steps.clone();
        Arc::new(Mount { host, kernel, sights, changes, steps, shared })
    }

    fn session(&self) -> u64 {
        self.shared.early.session_of(&self.host)
    }

    fn has_lost_session(&self) -> bool {
        let has_lost = self.kernel.stats().sessions > 1;
        (has_lost || self.shared.early.has_ended(self.session()))
            && self.shared.waits.explains_lost_session(&self.host)
    }

    fn is_resting(&self) -> bool {
        self.shared.resting.lock().as_ref() == Some(&self.host)
    }

    fn may_change(&self) -> bool {
        !self.is_resting() && !self.shared.early.has_ended(self.session())
    }

    fn begin_change(&self, round: &Round) {
        self.changes.lock().0 += 1;
        round.unsynced.lock().insert(self.session());
    }

    fn end_change(&self) {
        self.changes.lock().1 += 1;
    }

    /// Makes the mount's changes durable, unless one is running.
    async fn sync(&self, round: &Round) {
        let session = self.session();
        let (_, ended) = *self.changes.lock();
        let is_needed = round.unsynced.lock().contains(&session);
        if is_needed
            && self.kernel.sync_all().await.is_ok()
            && self.changes.lock().0 == ended
            && !self.shared.is_void(round)
        {
            round.unsynced.lock().remove(&session);
        }
    }

    /// O7: carries out a system call, and checks how long it takes. The futures of calls are boxed,
    /// because their copies would overflow the stack of a build without optimisation.
    fn timed<T>(&self, name: &str, call: impl Future<Output = T>) -> impl Future<Output = T> {
        self.within_bound(name, Box::pin(call))
    }

    async fn within_bound<T>(&self, name: &str, call: impl Future<Output = T>) -> T {
        let Shared { faults, work, waits, struck, .. } = &*self.shared;
        let host = &self.host;
        let began_ns = trace::now_ns();
        let outcome = call.await;
        let took = Duration::from_nanos(trace::now_ns() - began_ns);
        let only_sharer_is_away = *faults == Faults { mounts: 1, ..Faults::default() }
            && !work.has_leases
            && !struck.lock().contains_key(host);
        if (!faults.any() && took > CALM_CALL)
            || (only_sharer_is_away && took > CALL_BESIDE_ABSENT_SHARER)
        {
            stuck(Oracle::Availability, format!("{host}: {name} takes {took:?}"));
        }
        waits.check(host, name, began_ns);
        outcome
    }

    /// The same for a call that may hold the lock of a directory.
    fn by_path<T>(&self, name: &str, call: impl Future<Output = T>) -> impl Future<Output = T> {
        self.within_bound(name, self.sights.locking(Box::pin(call)))
    }
}

/// A file outside the tree whose pages the kernel has from a write, so that the mount has never
/// read them.
struct OwnFile {
    process: Process,
    fd: Fd,
}

impl OwnFile {
    const BYTES: usize = 128 << 10;

    async fn write(mount: &Mount) -> OwnFile {
        let mut process = mount.kernel.process();
        let fd = calm(process.open(&format!("/own-{}", mount.host), O_RDWR | O_CREAT).await);
        calm(process.pwrite(fd, 0, &vec![1; Self::BYTES]).await);
        calm(process.fsync(fd).await);
        OwnFile { process, fd }
    }

    async fn read(&self) {
        calm(self.process.pread(self.fd, 0, Self::BYTES).await);
    }
}

/// Runs one to three programs on a mount. Then the mount looks at the whole tree, which no longer
/// changes.
async fn use_files(machine: Machine, shared: Arc<Shared>) -> Arc<Mount> {
    let context = &machine.context;
    let mut rng = machine.rng(&format!("exact caches {} {}", context.name, context.incarnation));
    let mount = Mount::new(&machine, shared.clone(), &mut rng).await;
    mount.steps.reach(MOUNTED);
    let programs = 0..rng.range(1, 4);
    join_all(programs.map(|number| Program::new(&mount, rng.fork(&format!("{number}"))).run()))
        .await;
    let mut program = Program::new(&mount, rng.fork("last looks"));
    // Small limits let a mount cache only a few inodes.
    let counts_queries = !machine.world().options.tiny;
    let own_file = OwnFile::write(&mount).await;
    // The mount may ask for extents when it moves the pieces that it has logged.
    sleep(Duration::from_secs(2)).await;
    // The first looks make the mounts give back their leases. The second ones fill the caches.
    for fills in [false, true] {
        shared.all_mounts.wait().await;
        sleep(Duration::from_millis(500)).await;
        // A mount learns where its own bytes lie only when the kernel asks for them.
        if fills {
            mount.kernel.reclaim().await;
        }
        program.look_at_all().await;

        let before = mount.kernel.queries();
        own_file.read().await;
        let has_asked = mount.kernel.queries() > before;
        mooseng_core::maybe!(
            counts_queries && fills && has_asked,
            "read of own bytes needs a query"
        );
    }

    if counts_queries {
        let before = mount.kernel.queries();
        sleep(Duration::from_millis(rng.range(1_200, 4_000))).await;
        program.look_at_all().await;
        // The kernel may drop pages at any time.
        mount.kernel.reclaim().await;
        own_file.read().await;
        let queries = mount.kernel.queries().saturating_sub(before);
        if queries > 0 {
            violation(
                Oracle::Availability,
                format!("{}: {queries} queries about unchanged files", mount.host),
            );
        }
        stats::count("trees seen without a query");
    }
    mount
}
