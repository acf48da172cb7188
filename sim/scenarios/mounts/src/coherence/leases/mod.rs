//! Programs on one to four mounts unpack trees of files, rename, link, rewrite and remove them.
//! Most of the time each program works in a directory of its own, so that its mount holds what the
//! program uses, and answers before the masters do. Now and then a program looks at the files of
//! another one, or puts a file beside them.
//!
//! In two thirds of the runs faults strike meanwhile: the leader or a chunkserver is killed or cut
//! off, frames are lost and late, the masters' disks are full for a moment, and mounts are killed,
//! stopped or cut off, often until their session has ended. In some runs a mount of an older
//! version joins, which knows nothing of held inodes. In a third of the runs all mounts are killed
//! at the end.
//!
//! Checked:
//! - The masters' answers match the model (O1), and each early answer matches the masters' later
//!   result (O14).
//! - After a session is lost, a prefix of the mount's work survives, at least up to the last fsync
//!   (O14). If the mount still runs, fsync reports lost names once (O11).
//! - Programs see their own work at once, and that of others when caches expire. File content has
//!   close-to-open consistency (O3).
//! - No call waits longer for another mount than docs/reference/sharing.md says (O7).
//!
//! Not checked: locks (`locks`); more dirty data than a mount may have; names that several programs
//! use (`programs`).

mod program;
mod sight;

use futures_util::future::join_all;
use mooseng_client::ClientConfig;
use mooseng_core::errno::Errno;
use mooseng_core::limits::Limits;
use mooseng_raft::RESERVE;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine, Steps, Twist, silence};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::{disturb, masters_know_rules, strike_leaders};
use mooseng_sim_world::cluster::mounts::connect;
use mooseng_sim_world::cluster::old_mount::OldMount;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::Kernel;
use mooseng_sim_world::oracles::early::Early;
use mooseng_sim_world::oracles::journal::{Ends, Journal};
use mooseng_sim_world::oracles::namespace::Namespace;
use mooseng_sim_world::oracles::waits::{Away, Waits};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use program::{Program, SEEN_AFTER};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;

pub const SCENARIO: Scenario = Scenario {
    name: "leases",
    about: "programs work on files that their mounts hold, while mounts die and others want them",
    seeds: 40,
    limit: Duration::from_secs(900),
    must_count: &[
        "O1 changes checked",
        "O14 early operations",
        "O14 early answers compared",
        "O14 programs cut off",
        "O14 calls lost with their session",
        "programs whose work is complete",
        "O11 lost names told",
        "own work seen",
        "names of other programs seen",
        "files of other programs read",
        "files put beside those of other programs",
        "calls that waited for what was away",
        "mounts of an older version served",
        "fault: masters without space",
        "fault: mount killed",
        "fault: mount stopped",
        "fault: mount cut off",
        "fault: chunkserver killed",
        "fault: leader killed",
        "fault: leader cut off",
        "fault: request lost",
        "fault: reply lost",
    ],
    run: |seed| Box::pin(run(seed, |day| day)),
};

pub const SPREAD: Scenario = Scenario {
    name: "region_leases",
    about: "leases in three regions, where the nearest master answers",
    seeds: 8,
    must_count: &[mooseng_sim_world::oracles::ages::AGED],
    run: |seed| Box::pin(run(seed, |day| day.spread(true))),
    ..SCENARIO
};

pub const WITHOUT_SPACE: Scenario = Scenario {
    name: "leases_without_space",
    about: "programs on mounts with leases get ENOSPC, and then all mounts die",
    seeds: 2,
    must_count: &["fault: masters without space"],
    run: |seed| {
        let faults =
            Faults { space: 1, refused_syncs: true, all_mounts: true, ..Faults::default() };
        Box::pin(run_with(seed, |day| day, faults))
    },
    ..SCENARIO
};

/// Steps of the scenario: all programs have made their directories; the programs may end.
const MADE: u8 = 1;
const OVER: u8 = 2;

/// The calls that leases need. Only frames of these are lost and late.
const CALLS: [&str; 4] = ["Watch", "Recall", "SubmitBatch", "Query"];
/// When no fault strikes any more, the programs must end within this time, and so must a new mount
/// that reads all files.
const ENDED: Duration = Duration::from_secs(60);
/// A mount of an older version must be served within this time.
const SERVED: Duration = Duration::from_secs(90);
/// Longest time for which a kill is delayed to wait for [`Shared::next_told`].
const MOMENT_WITHIN: Duration = Duration::from_secs(1);

/// The faults of a run.
#[derive(Clone, Copy, Default)]
struct Faults {
    /// How often the leader is killed or cut off.
    leaders: u64,
    /// How often a chunkserver is killed.
    servers: u64,
    /// How often a mount is killed, stopped or cut off.
    mounts: u64,
    /// How often the masters' disks are full.
    space: u64,
    /// Whether each program begins with an fsync that meets the full disks.
    refused_syncs: bool,
    /// Whether frames are lost and late.
    frames: bool,
    /// Whether all mounts are killed at the end.
    all_mounts: bool,
}

impl Faults {
    fn draw(rng: &mut Rng) -> Faults {
        let all_mounts = rng.chance(1, 3);
        if rng.chance(1, 3) {
            return Faults { all_mounts, ..Faults::default() };
        }
        let mut some = |most: u64| if rng.chance(1, 2) { rng.range(1, most + 1) } else { 0 };
        let leaders = some(2);
        let servers = some(2);
        let mounts = some(3);
        let space = if rng.chance(1, 3) { rng.range(1, 4) } else { 0 };
        Faults {
            leaders,
            servers,
            mounts,
            space,
            refused_syncs: false,
            frames: rng.chance(1, 3),
            all_mounts,
        }
    }
}

/// A file that was closed: the journal of its program, and the path.
type Closed = (Arc<Journal>, String);

/// What all machines share.
#[derive(Clone)]
struct Shared {
    faults: Faults,
    journals: Arc<Vec<Arc<Journal>>>,
    early: Early,
    ends: Arc<Ends>,
    waits: Arc<Waits>,
    /// Programs that have made their directories.
    made: Arc<AtomicUsize>,
    /// The machine on which a program last completed an fsync, a synchronous close, or a rename
    /// over a file.
    told: Arc<watch::Sender<String>>,
    /// The file that was last closed in a directory that always exists, and the journal of its
    /// program.
    closed: Arc<watch::Sender<Option<Closed>>>,
}

/// A mount with its programs.
struct Mount {
    /// The name of its machine.
    host: String,
    kernel: Arc<Kernel>,
    /// Whether close(2) always waits until the file is durable.
    sync_close: bool,
    steps: Steps,
    shared: Shared,
}

pub(super) async fn run(seed: u64, twist: Twist) {
    run_with(seed, twist, Faults::draw(&mut Rng::new(seed).fork("lease faults"))).await;
}

async fn run_with(seed: u64, twist: Twist, faults: Faults) {
    let mut rng = Rng::new(seed).fork("leases");
    let mounts = rng.range(1, 5) as u32;
    let masters = if faults.leaders > 0 { 3 } else { 1 };
    // Keep the clock skew small. If the masters' clocks were more than 5 s behind, the masters
    // would store earlier timestamps than a mount has given in its early answers.
    let day = twist(CalmDay::new(seed).masters(masters)).clocks_off_ms(1_000);
    let mut day = day.clients(mounts).latency_us(200, 3_000);
    if faults.frames {
        day = day.frames(|options| disturb(options, &CALLS, &mut rng));
    }
    let day = day.prepare();
    let (namespace, _log) = Namespace::watch(&day.world, &day.cluster);
    let shared = Shared::new(&day, mounts, faults, &mut rng);
    if rng.chance(1, 2) {
        // Delay the commits, so that other mounts ask for a file during its write-back.
        plan::choose_point("client: commit late", Ratio::one_in(1));
    }
    day.form().await;
    masters_know_rules(&day).await;
    let programs = (1..=mounts).map(|number| {
        let shared = shared.clone();
        day.program(number, move |mut machine| {
            if faults.refused_syncs {
                // The mount must not retry the write-back before its program has resumed.
                Arc::make_mut(&mut machine.config.limits).dirty_age_max = Duration::from_secs(4);
            }
            use_files(machine, shared.clone())
        })
    });
    let programs: Vec<_> = programs.collect();
    day.steps.wait_for(MADE).await;
    strike(&day, faults, (mounts, &shared), &mut rng).await;
    day.world.heal().await;
    tokio::time::sleep(Duration::from_millis(rng.range(500, 3_000))).await;
    let all_died = faults.all_mounts && plan::strikes(FaultClass::Kill);
    if all_died {
        if rng.chance(1, 2) {
            shared.next_told().await;
        }
        kill_mounts(&day, &shared);
    } else {
        day.steps.reach(OVER);
        for program in programs {
            program.ends(ENDED, "the programs do not end").await;
        }
    }
    let reader =
        day.program(mounts + 1, move |machine| read_files(machine, shared.clone(), all_died));
    reader.ends(ENDED, "the files cannot be read").await;
    day.cluster.converge(&day.world).await;
    namespace.check();
    day.cluster.check_tables(&day.world);
}

// ---- faults ----

/// Lets the faults strike while the programs work.
async fn strike(day: &Day, faults: Faults, (mounts, shared): (u32, &Shared), rng: &mut Rng) {
    let least = Duration::from_millis(rng.range(5_000, 12_000));
    let [mut leaders, mut servers, mut clients, mut space, mut old] =
        ["leaders", "servers", "mounts", "space", "old mount"].map(|name| rng.fork(name));
    let note = |begins: bool| shared.waits.note(Away::Leader, begins);
    tokio::join!(
        tokio::time::sleep(least),
        strike_leaders(day, faults.leaders, &mut leaders, note),
        strike_servers(day, faults.servers, shared, &mut servers),
        strike_mounts(day, faults.mounts, (mounts, shared), &mut clients),
        strike_space(day, faults.space, shared, &mut space),
        async {
            if old.chance(1, 4) {
                tokio::time::sleep(Duration::from_millis(old.below(4_000))).await;
                let shared = shared.clone();
                let joins = day
                    .program(mounts + 2, move |machine| use_old_version(machine, shared.clone()));
                joins.ends(SERVED, "a mount of an older version is not served").await;
            }
        }
    );
}

/// Kills and restarts a random chunkserver, `times` times.
async fn strike_servers(day: &Day, times: u64, shared: &Shared, rng: &mut Rng) {
    for _ in 0..times {
        tokio::time::sleep(Duration::from_millis(rng.range(500, 4_000))).await;
        let server = rng.pick(&day.world.names(Role::Chunkserver)).clone();
        let time = Duration::from_millis(rng.range(200, 3_000));
        if plan::strikes(FaultClass::Kill) {
            stats::count("fault: chunkserver killed");
            shared.waits.note(Away::Chunkserver, true);
            day.world.kill(&server);
            tokio::time::sleep(time).await;
            day.world.restart(&server).await;
            shared.waits.note(Away::Chunkserver, false);
        }
    }
}

/// Nearly fills the masters' disks for a moment, `times` times. Meanwhile the leader refuses
/// operations that mounts have already answered early.
async fn strike_space(day: &Day, times: u64, shared: &Shared, rng: &mut Rng) {
    let world = &day.world;
    let segment = world.limits().wal_segment_bytes;
    for _ in 0..times {
        tokio::time::sleep(Duration::from_millis(rng.range(500, 4_000))).await;
        let little = rng.range(segment / 4, segment);
        // The leader holds such operations back for five seconds.
        let ms = rng.range(200, 1_500) + if rng.chance(2, 3) { 5_000 } else { 0 };
        if plan::strikes(FaultClass::FullDisk) {
            stats::count("fault: masters without space");
            shared.waits.note(Away::Space, true);
            let disks =
                world.names(Role::Master).into_iter().map(|name| world.disks(&name)[0].clone());
            let disks: Vec<_> = disks.collect();
            disks.iter().for_each(|disk| disk.leave_free(little, RESERVE));
            tokio::time::sleep(Duration::from_millis(ms)).await;
            disks.iter().for_each(|disk| disk.relieve());
            shared.waits.note(Away::Space, false);
        }
    }
}

/// Kills, freezes or cuts off the mounts of a machine, `times` times.
async fn strike_mounts(day: &Day, times: u64, (mounts, shared): (u32, &Shared), rng: &mut Rng) {
    let world = &day.world;
    for _ in 0..times {
        tokio::time::sleep(Duration::from_millis(rng.range(500, 4_000))).await;
        let mut host = format!("c{}", rng.range(1, u64::from(mounts) + 1));
        // In half of the cases the masters end the session.
        let bounds = if rng.chance(1, 2) { 200..3_000 } else { 5_000..10_000 };
        let time = Duration::from_millis(rng.range(bounds.start, bounds.end));
        let (counter, class) = *rng.pick(&[
            ("fault: mount killed", FaultClass::Kill),
            ("fault: mount stopped", FaultClass::ClientFrozen),
            ("fault: mount cut off", FaultClass::BlackHole),
        ]);
        if !plan::strikes(class) {
            continue;
        }
        if class == FaultClass::Kill && rng.chance(1, 2) {
            host = shared.next_told().await.unwrap_or(host);
        }
        stats::count(counter);
        shared.waits.note(Away::Mount(host.clone()), true);
        match class {
            FaultClass::Kill => kill_mount(day, shared, &host),
            FaultClass::ClientFrozen => world.pause(&host),
            _ => silence(world, &host),
        }
        tokio::time::sleep(time).await;
        match class {
            FaultClass::Kill => world.restart(&host).await,
            FaultClass::ClientFrozen => world.resume(&host),
            _ => world.no_holes(),
        }
        shared.waits.note(Away::Mount(host), false);
    }
}

/// Kills all mounts, which are in the middle of their work.
fn kill_mounts(day: &Day, shared: &Shared) {
    let hosts: BTreeSet<&String> = shared.journals.iter().map(|journal| &journal.host).collect();
    for host in hosts {
        shared.waits.note(Away::Mount(host.clone()), true);
        kill_mount(day, shared, host);
    }
}

fn kill_mount(day: &Day, shared: &Shared, host: &str) {
    let here = shared.journals.iter().filter(|journal| journal.host == host);
    here.for_each(|journal| journal.is_killed_in(shared.early.session_of(host)));
    day.world.kill(host);
}

// ---- mounts ----

impl Shared {
    /// One or two programs work on each mount.
    fn new(day: &Day, mounts: u32, faults: Faults, rng: &mut Rng) -> Shared {
        let mut hosts = Vec::new();
        for number in 1..=mounts {
            let programs = if rng.chance(1, 3) { 2 } else { 1 };
            hosts.extend(vec![format!("c{number}"); programs]);
        }
        let journals = hosts
            .iter()
            .zip('a'..)
            .map(|(host, program)| Arc::new(Journal::new(&program.to_string(), host)));
        Shared {
            faults,
            journals: Arc::new(journals.collect()),
            early: Early::watch(&day.cluster),
            ends: Arc::default(),
            waits: Arc::new(Waits::new(&day.world.limits(), faults.frames)),
            made: Arc::default(),
            told: Arc::new(watch::Sender::new(String::new())),
            closed: Arc::new(watch::Sender::new(None)),
        }
    }

    /// Waits until a program completes one of the calls that set `told`, and returns its machine;
    /// `None` on timeout. Killing the mount at that moment tests the guarantee that the call has
    /// just given.
    async fn next_told(&self) -> Option<String> {
        let mut told = self.told.subscribe();
        let changed = tokio::time::timeout(MOMENT_WITHIN, told.changed()).await;
        changed.is_ok().then(|| told.borrow().clone())
    }
}

impl Mount {
    async fn new(machine: &Machine, shared: Shared) -> (Arc<Mount>, Rng) {
        let host = machine.context.name.clone();
        let mut rng = machine.rng(&format!("leases {host} {}", machine.context.incarnation));
        // Some mounts get a limit of held inodes that is low enough to be reached.
        let inodes_held_max = *rng.pick(&[8, 1_000, 1_000, 1_000]);
        let limits = Limits { inodes_held_max, ..(*machine.config.limits).clone() };
        let config = ClientConfig { limits: Arc::new(limits), ..machine.config.clone() };
        let client = connect(&machine.context, &config).await;
        let sync_close = rng.chance(1, 4);
        client.set_sync_close(sync_close);
        let ttl = machine.config.limits.attr_ttl;
        let kernel = Kernel::new(client, ttl, rng.fork("kernel"));
        machine.upgrade_often(&kernel, &config, sync_close);
        shared.early.watch_kernel(&host, &kernel);
        let steps = machine.steps.clone();
        (Arc::new(Mount { host, kernel, sync_close, steps, shared }), rng)
    }

    /// The mount's session, as the masters know it.
    fn session(&self) -> u64 {
        self.shared.early.session_of(&self.host)
    }
}

/// Runs the programs of a mount. After a restart of the machine they continue with the files that
/// have survived.
async fn use_files(machine: Machine, shared: Shared) -> Arc<Mount> {
    let (mount, rng) = Mount::new(&machine, shared).await;
    let start = machine.context.incarnation;
    let here = mount.shared.journals.iter().filter(|journal| journal.host == mount.host);
    let programs = here.map(|journal| {
        let program = Program::new(&mount, journal, start, rng.fork(&journal.program));
        work(&mount, program, start == 1)
    });
    join_all(programs).await;
    mount
}

async fn work(mount: &Mount, mut program: Program, is_first: bool) {
    if is_first {
        program.prepares().await;
        let made = mount.shared.made.fetch_add(1, Ordering::Relaxed) + 1;
        if made == mount.shared.journals.len() {
            mount.steps.reach(MADE);
        }
        mount.steps.wait_for(MADE).await;
        if mount.shared.faults.refused_syncs && program.syncs_without_space().await.is_err() {
            program.survives().await;
        }
    } else {
        program.finds_rest(false).await;
    }
    program.run().await;
}

/// A mount of an older version makes directories beside the files of the programs. None of its
/// calls may fail.
async fn use_old_version(machine: Machine, shared: Shared) {
    let limits = machine.config.limits.clone();
    let masters = machine.world().options.masters;
    let mut rng = machine.rng("old version");
    let mut mount = OldMount::connect(&machine.context.name, masters, limits).await;
    for number in 0..rng.range(2, 8) {
        let name = format!("old{number}");
        let program = &rng.pick(&shared.journals).program;
        let dir = calm(mount.lookup(program).await).inode;
        loop {
            let began_ns = trace::now_ns();
            match mount.mkdir(dir, &name).await {
                Err(Errno::ENOSPC) if shared.waits.lacked_space_since(began_ns) => {}
                made => break calm(made),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        tokio::time::sleep(Duration::from_millis(rng.below(900))).await;
        calm(mount.is_alive().await);
        calm(mount.rmdir(dir, &name).await);
    }
    mount.unmount().await;
    stats::count("mounts of an older version served");
}

/// A new mount reads all files. If the other mounts were killed, it finds the state at one moment
/// of their work.
async fn read_files(machine: Machine, shared: Shared, all_died: bool) -> Arc<Mount> {
    let (mount, rng) = Mount::new(&machine, shared).await;
    // By then the masters have applied what the dead mounts had sent.
    tokio::time::sleep(SEEN_AFTER).await;
    for journal in mount.shared.journals.iter() {
        let program = Program::new(&mount, journal, 0, rng.fork(&journal.program));
        let Ok(view) = program.sees_work_of(journal).await else {
            violation(
                Oracle::Availability,
                format!("{} has lost its session without a fault", mount.host),
            );
        };
        if all_died {
            let session = journal.session();
            let end = journal.recovers(&view, mount.session(), false);
            mount.shared.ends.add(session, &end);
        } else {
            journal.is_complete("a new mount", &view);
            stats::count("programs whose work is complete");
        }
    }
    mount
}
