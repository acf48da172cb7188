//! Two gateways and two mounts use the same few keys through all faults. The gateways put, copy,
//! upload in parts, get, list and delete, with and without conditions. The mounts replace files,
//! write them in place, and make and remove directories. In half of the runs callers give calls up.
//!
//! Checked: O25; that each error has a cause (O7); that nothing stays of uploads and dead gateways,
//! in the trash either; O5, O10, O13, O22 and O23. Not checked: HTTP, signatures and permissions,
//! which tests with real daemons have.

mod departures;
mod expiry;
mod gateway;
mod mount;
mod mutants;

use departures::Departures;
use mooseng_client::{Client, ClientConfig};
use mooseng_core::errno::Errno;
use mooseng_core::seam::{self, Mutex};
use mooseng_namespace::tables::{Inodes, Trash};
use mooseng_objects::Store;
use mooseng_sim_servers::chaos::damage_chaos;
use mooseng_sim_support::admin_calls::without_resumption;
use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::mounts;
use mooseng_sim_world::cluster::mounts::{connect, errand};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::oracles::log::Log;
use mooseng_sim_world::oracles::truth::objects::{BUCKET, EXPIRED};
use mooseng_sim_world::oracles::truth::{ROOT, Truth};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::scenario::Subject;
use mooseng_sim_world::world::damage::{damage, victims};
use mooseng_sim_world::world::inject::{Budget, chaos};
use mooseng_sim_world::world::{NodeContext, Options, World};
use mooseng_sim_world::{plan, stats, trace};
use mooseng_tables::Read;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// The counter of objects that a gateway has stored, and the oracle has found.
pub const STORED: &str = "objects stored";

const SCENARIO: Scenario = Scenario {
    name: "objects",
    about: "gateways of S3 and mounts use the same keys through all faults",
    seeds: 20,
    limit: Duration::from_secs(600),
    must_count: &[
        STORED,
        "objects read",
        "pages compared",
        "conditions refused",
        "uploads completed",
        "objects seen by mounts",
        departures::GIVEN_UP,
        "abandoned objects stored",
    ],
    run: |seed| Box::pin(run(seed, Trouble::All)),
};

const ABANDONED: Scenario = Scenario {
    name: "abandoned_writes",
    about: "the same for longer, while callers give calls up and only one gateway's links fail",
    seeds: 2,
    must_count: &[STORED, departures::GIVEN_UP],
    run: |seed| Box::pin(run(seed, Trouble::Departures)),
    ..SCENARIO
};

const EXPIRY: Scenario = Scenario {
    name: "expiry",
    about: "objects expire beside their writers, and a log grows beside its readers, while the clocks jump",
    seeds: 2,
    must_count: &[STORED, EXPIRED, expiry::GROWN],
    run: |seed| Box::pin(run(seed, Trouble::Jumps)),
    ..SCENARIO
};

const REFUSED: Scenario = Scenario {
    name: "refused_objects",
    about: "the masters refuse the bytes of every second small object, and gateways store them again",
    seeds: 2,
    must_count: &[STORED, "fault: point client: commit of a small object refused"],
    run: |seed| Box::pin(run(seed, Trouble::Refusals)),
    ..SCENARIO
};

/// What disturbs the users of the bucket.
#[derive(Clone, Copy, PartialEq)]
enum Trouble {
    All,
    Departures,
    Jumps,
    Refusals,
}

const LOSS: Scenario = Scenario {
    name: "library_loss",
    about: "a library's session ends with a closed file unwritten, and the next descriptor reports it",
    seeds: 1,
    must_count: &[stats::OPERATIONS],
    run: |seed| Box::pin(lose(seed)),
    ..SCENARIO
};

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[SCENARIO, ABANDONED, EXPIRY, REFUSED, LOSS],
    planted: mutants::ALL,
    shares: &[],
};

/// `-` and `.` sort before the slash, and `0` after it.
const KEYS: [&str; 11] =
    ["a", "a-/x", "a-1", "a.b/1", "a/", "a/1", "a/2/x", "a/2/y", "a0", "b/", "b/1"];

/// What the users of the bucket share.
pub struct Users {
    world: Arc<World>,
    truth: Truth,
    /// For a key: a state of the bucket in which it has got an object that a gateway has
    /// acknowledged.
    acknowledged: Mutex<BTreeMap<String, usize>>,
    /// For a key: an inode that a mount's program has given it, and that mount's host.
    renamed: Mutex<BTreeMap<&'static str, (u64, String)>>,
    has_departures: AtomicBool,
    /// Whether the bucket gets a lifecycle rule and a log.
    pub has_expiry: AtomicBool,
    departures: Mutex<Departures>,
    /// The programs are to stop, and these have.
    pub stops: AtomicBool,
    pub stopped: Mutex<BTreeSet<String>>,
}

/// A process that uses the bucket.
struct Process {
    users: Arc<Users>,
    context: NodeContext,
    host: String,
    client: Arc<Client>,
}

impl Users {
    pub fn new(world: &Arc<World>, truth: &Truth) -> Arc<Users> {
        let (acknowledged, renamed, stops, stopped) = Default::default();
        Arc::new(Users {
            world: world.clone(),
            truth: truth.clone(),
            acknowledged,
            renamed,
            has_departures: world.rng("departures").chance(1, 2).into(),
            has_expiry: false.into(),
            departures: Mutex::default(),
            stops,
            stopped,
        })
    }

    /// Adds a client's machine: a gateway if its number is odd, and otherwise a mount.
    pub fn add(self: &Arc<Users>, number: u32) {
        let users = self.clone();
        let is_gateway = number % 2 == 1;
        mounts::mount(&self.world, number, move |context, config| {
            let users = users.clone();
            Box::pin(async move {
                let process = users.start(context, config, is_gateway).await;
                if is_gateway {
                    gateway::run(&process).await
                } else {
                    mount::run(&process).await
                }
                let _ = process.client.shutdown().await;
                process.users.stopped.lock().insert(process.context.name.clone());
                // The supervisor would restart a process that ends.
                std::future::pending().await
            })
        });
    }

    async fn start(
        self: Arc<Users>,
        context: NodeContext,
        mut config: ClientConfig,
        is_gateway: bool,
    ) -> Process {
        config.host = format!("{}-{}", context.name, context.incarnation);
        if is_gateway {
            config.limits = Arc::new(Store::limits(&config.limits));
        }
        Process {
            client: connect(&context, &config).await,
            users: self,
            context,
            host: config.host,
        }
    }
}

impl Process {
    /// Takes steps until the programs are to stop. Each gets random numbers of its own and a key,
    /// and returns its name.
    async fn repeat(
        &self,
        step: impl AsyncFn(Rng, &'static str) -> (&'static str, Result<(), Errno>),
    ) {
        let world = &self.users.world;
        let mut reported = 0;
        for number in (0..).take_while(|_| !self.users.stops.load(Relaxed)) {
            let mut rng = world.rng(&format!("{} step {number}", self.host));
            tokio::time::sleep(Duration::from_millis(*rng.pick(&[1, 10, 60, 200]))).await;
            // All programs prefer one key for a second, so that their calls meet.
            let began_ns = trace::now_ns();
            let before = self.client.stats();
            let busy = *world.rng(&format!("key {}", began_ns >> 30)).pick(&KEYS);
            let key = if rng.chance(2, 3) { busy } else { *rng.pick(&KEYS) };
            if self.context.skips() {
                continue;
            }
            let (what, done) = step(rng, key).await;
            self.context.did(began_ns, &format!("{what} {key}"), &format!("{done:?}"));
            let ended = self.users.truth.model().ended_sessions(&self.host) as u64;
            let lacks_servers =
                world.absences.most(began_ns, trace::now_ns(), world.limits().server_suspect) > 0;
            match done {
                Ok(()) => stats::count(stats::OPERATIONS),
                Err(_) if ended.max(self.client.stats().sessions_lost) > before.sessions_lost => {
                    stats::count("error: the session ended")
                }
                Err(Errno::ENOSPC) if lacks_servers => stats::count("error: too few chunkservers"),
                // O11: the next descriptor of a closed file reports its loss, once. A step leaves
                // one file dirty at most.
                Err(Errno::EIO) if before.lost_bytes > reported => {
                    mooseng_core::mark!("loss reported in a later step");
                    reported = before.lost_bytes;
                }
                // O22 judges each refusal of the masters.
                Err(Errno::EDQUOT) => {}
                Err(errno) => violation(
                    Oracle::Availability,
                    format!(
                        "{}: {what} {key} fails with {errno:?}, which no fault explains",
                        self.host
                    ),
                ),
            }
        }
    }

    /// Draws whether the next step gives a call up.
    fn departs(&self, rng: &Rng) -> bool {
        self.users.has_departures.load(Relaxed) && rng.fork("departs").chance(1, 3)
    }

    /// Draws whether the next step is one of [`expiry`].
    fn turns_to(&self, rng: &Rng, what: &str) -> bool {
        self.users.has_expiry.load(Relaxed) && rng.fork(what).chance(1, 4)
    }

    fn demand(&self, holds: bool, key: &str, what: &str) {
        if !holds {
            let model = self.users.truth.model();
            let ino = model.now.tree.find(ROOT, &format!("{BUCKET}/{key}")).unwrap_or(ROOT);
            violation(
                Oracle::Objects,
                format!("{}, key {key}: {what}. {}", self.host, model.last_operations(ino)),
            );
        }
    }
}

/// For the first writes only those chunkservers run that may lose data. A short write then gets
/// fewer copies than its class wants.
async fn leave_only_victims(world: &Arc<World>) {
    let mut others = world.names(mooseng_sim_world::world::Role::Chunkserver);
    others.retain(|name| !victims(world).contains(name));
    others.iter().for_each(|name| world.kill(name));
    tokio::time::sleep(world.limits().server_suspect * 2).await;
    let world = world.clone();
    seam::spawn(async move {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for name in others {
            world.restart(&name).await;
        }
    });
}

async fn lose(seed: u64) {
    let day = CalmDay::new(seed).prepare();
    let truth = Truth::new(day.world.limits().trash_time);
    day.world.frames.watch(truth.clone());
    day.cluster.appliers.add(Arc::new(truth.clone()));
    day.form().await;
    masters_know_rules(&day).await;
    let users = Users::new(&day.world, &truth);
    let main = move |context, config| {
        let users = users.clone();
        async move { mount::lose(&users.start(context, config, false).await).await }
    };
    let program = errand(&day.world, 1, main);
    without_resumption(&day, program.ends(CONVERGED * 4, "the program does not end")).await;
}

async fn run(seed: u64, trouble: Trouble) {
    let drawn = damage_chaos::options(seed);
    let mut rng = Rng::new(seed).fork("objects");
    let trash_s = *rng.pick(&[0, 600]);
    let chaos_ms = rng.range(3_000, 8_000);
    let deadline_s = Options::draw(seed).deadline_s;
    let day = CalmDay::of(Options { clients: 4, trash_s, chaos_ms, deadline_s, ..drawn }).prepare();
    let world = &day.world;
    let cluster = &day.cluster;
    let truth = Truth::new(world.limits().trash_time);
    let log = Log::watch(world, cluster);
    world.frames.watch(truth.clone());
    cluster.appliers.add(Arc::new(truth.clone()));
    if rng.chance(1, 2) && trouble == Trouble::All {
        plan::shrink_sizes();
    } else {
        plan::choose_point("size: mooseng_client::ops::objects::COMMIT_WINDOW", Ratio::ALWAYS);
    }
    if trouble == Trouble::Jumps {
        plan::choose_point("size: mooseng_objects::reading::READ_BYTES", Ratio::ALWAYS);
    }
    day.form().await;
    masters_know_rules(&day).await;
    if victims(world).len() > 1 && rng.fork("few servers").chance(1, 4) {
        leave_only_victims(world).await;
    }
    let users = Users::new(world, &truth);
    users.has_departures.fetch_or(trouble == Trouble::Departures, Relaxed);
    users.has_expiry.store(trouble == Trouble::Jumps, Relaxed);
    let time = Duration::from_millis(chaos_ms);
    (1..=4).for_each(|number| users.add(number));
    seam::spawn(world.clone().supervise());
    match trouble {
        Trouble::Departures => tokio::time::sleep(Duration::from_secs(40)).await,
        Trouble::Jumps => expiry::jump(world).await,
        Trouble::Refusals => {
            plan::choose_point("client: commit of a small object refused", Ratio::one_in(2));
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        Trouble::All => {
            seam::spawn(damage(world.clone(), Arc::new(log.operator(world, cluster)), time));
            chaos(world.clone(), Budget::of(world), time).await;
        }
    }
    world.heal().await.is_led(|| cluster.leader(world).is_some()).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    users.stops.store(true, Relaxed);
    within("ms until the programs had stopped", CONVERGED, trace::now_ns(), || {
        match users.stopped.lock().len() {
            4 => Ok(()),
            count => Err(format!("only {count} of four programs are served")),
        }
    })
    .await;
    let main = move |context, config| {
        let users = users.clone();
        async move { gateway::audit(&users.start(context, config, true).await).await }
    };
    errand(world, 100, main).ends(CONVERGED * 4, "the audit does not end").await;
    within("ms until nothing was left", CONVERGED, trace::now_ns(), || {
        let view = cluster.leader_view(world)?;
        if view
            .range::<Trash>(&Default::default(), None)
            .flatten()
            .any(|(_, row)| row.name.starts_with(b"0000"))
        {
            violation(Oracle::Objects, "the trash has the part of an upload");
        }
        let mut all = view.range::<Inodes>(&Default::default(), None).flatten().skip(1);
        all.find(|(_, row)| row.pins > 0 || row.attr.is_some_and(|attr| attr.nlink > 0))
            .map_or(Ok(()), |left| Err(format!("{left:?} is left")))
    })
    .await;
    cluster.check_tables(world);
    world.count_disk_faults();
}
