//! All features under all faults. The seed draws both, and switches some of each off so that the
//! others go deep.
//!
//! Tenants write, clone, link, lock and remove files, and read each other's files, the snapshots
//! and the trash. An administrator takes snapshots, changes quotas and policies, moves disks and
//! makes a backup. Meanwhile the leader repairs, converts, compacts, balances and lets the trash
//! expire. After the faults a new mount reads everything, the backup is restored and read too, and
//! all is removed.
//!
//! Checked: O22 and O23, so that every file, snapshot, trash and quota holds what follows from the
//! log; that the log has what a program has synced (O3); that each error has a cause (O7); O4, O5,
//! O6, O10, O13, O15 and O19. Not checked: how soon a mount sees a change (`exact_caches`); names
//! that several mounts change at once (`namespace_chaos`); what rights forbid (`export_rights`);
//! how soon clients are served again (`cluster_chaos`).

mod administrator;
mod audit;
mod caches;
mod calls;
mod coincidences;
mod commands;
mod copies;
mod corner_cases;
mod features;
mod grey_masters;
mod hardware;
mod last_trials;
mod lost_locks;
mod mount;
mod mutants;
mod neighbours;
mod outages;
mod own_files;
mod own_snapshots;
mod pins;
mod replaced_disk;
mod restore;
mod restored_files;
mod retirements;
mod sharing;
mod single_steps;
mod tenant;
mod visits;

use crate::claims::Claims;
use crate::objects::Users;
use crate::sharing::watchers;
use audit::Job;
use features::{Feature, Features};
use mooseng_core::seam::{self, Mutex};
use mooseng_sim_servers::regions::region_chaos;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::grpc::{self, Console};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::oracles::persist_chunks::PersistChunks;
use mooseng_sim_world::oracles::sound_disks::SoundDisks;
use mooseng_sim_world::oracles::truth::Truth;
use mooseng_sim_world::oracles::{chunks, log};
use mooseng_sim_world::plan::FaultClass;
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::scenario::Subject;
use mooseng_sim_world::world::damage::{DamageKind, DamageOptions, damage};
use mooseng_sim_world::world::inject::{Budget, chaos};
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::world::{Options, Role, World};
use mooseng_sim_world::{plan, stats, trace};
pub(super) use mount::Mount;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
pub(super) use visits::{Step, Trouble, Visitor, XATTR};

pub const SCENARIO: Scenario = Scenario {
    name: "everything",
    about: "all features work together through all faults, and one model knows what must hold",
    seeds: 20,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::FSYNCS,
        "homes compared",
        "files audited",
        "names that have expired in the trash",
        "O6 chunks checked",
    ],
    run: |seed| Box::pin(run(seed, &[])),
};

const LATER_FEATURES: Scenario = Scenario {
    name: "later_features",
    about: "the same with replaced disks, S3 gateways, claims, takeovers, owner quotas and gRPC",
    seeds: 3,
    must_count: &[stats::FSYNCS, grpc::ANSWERED],
    run: |seed| Box::pin(run(seed, features::LATER)),
    ..SCENARIO
};

const ODD_HARDWARE: Scenario = Scenario {
    name: "odd_hardware",
    about: "the same on chunkservers of very different sizes, one of whose disks ails",
    seeds: 3,
    must_count: &[stats::FSYNCS],
    run: |seed| Box::pin(run(seed, features::HARDWARE)),
    ..SCENARIO
};

const DRAWN_CALLS: Scenario = Scenario {
    name: "drawn_calls",
    about: "the same with all generators of calls, threads that interleave, and failing system calls",
    seeds: 4,
    must_count: &[stats::FSYNCS, calls::JUDGED, calls::REFUSALS],
    run: |seed| Box::pin(run(seed, features::GENERATORS)),
    ..SCENARIO
};

const COPIES: Scenario = Scenario {
    name: "copies",
    about: "the same with senders, receivers and `prune` on a store that fails",
    seeds: 4,
    must_count: &[stats::FSYNCS, copies::COMPARED],
    run: |seed| Box::pin(run(seed, &[Feature::Copies])),
    ..SCENARIO
};

const FEEDS: Scenario = Scenario {
    name: "feeds",
    about: "the same with feeds and their readers, and a restore",
    seeds: 4,
    must_count: &[stats::FSYNCS, watchers::JUDGED],
    run: |seed| Box::pin(run(seed, &[Feature::Feeds, Feature::Backups])),
    ..SCENARIO
};

const LOW_LIMITS: Scenario = Scenario {
    name: "low_limits",
    about: "the same with low limits of load and without faults, so that no session may end",
    seeds: 3,
    must_count: &[stats::FSYNCS],
    run: |seed| Box::pin(low_limits(seed)),
    ..SCENARIO
};

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        SCENARIO,
        LATER_FEATURES,
        ODD_HARDWARE,
        DRAWN_CALLS,
        COPIES,
        FEEDS,
        LOW_LIMITS,
        copies::many::SCENARIO,
        copies::bad_days::SCENARIO,
        copies::restores::SCENARIO,
        coincidences::SCENARIO,
        coincidences::RENAMES,
        coincidences::GIVEN_UP,
        single_steps::LINKED_FILES,
        single_steps::CHANGED_MODES,
        single_steps::TIGHTENED_DEFAULT_ACL,
        single_steps::RETAKEN_SNAPSHOT,
        single_steps::SESSION_ENDED_BY_NONCE,
        single_steps::DRAINED_REGION,
        single_steps::UNRECORDED_DISK_REMOVAL,
        single_steps::TWO_COPIES_ON_VICTIMS,
        corner_cases::chunkservers::REPEATED_KEY_REQUEST,
        corner_cases::chunkservers::DISK_FAILS_AT_START,
        corner_cases::far_snapshot::SCENARIO,
        corner_cases::mounts::SLOW_FAILED_TAKEOVER,
        corner_cases::mounts::EXPIRY_DURING_SNAPSHOT,
        corner_cases::mounts::QUOTA_DURING_OUTAGE,
        corner_cases::mounts::REFUSED_WRITER,
        corner_cases::mounts::TAKEOVER_AFTER_FAILURE,
        corner_cases::mounts::TAKEOVER_BESIDE_RESCUE,
        corner_cases::slow_mounts::CLONE,
        corner_cases::slow_mounts::CLONE_DURING_EXPIRY,
        corner_cases::slow_mounts::QUOTA,
        corner_cases::slow_mounts::QUOTA_BETWEEN_TERMS,
        corner_cases::slow_mounts::SNAPSHOTS,
        corner_cases::upkeep::IMMOVABLE_CHUNKS,
        corner_cases::upkeep::FULL_TIERING_QUEUE,
        corner_cases::upkeep::ROTTEN_DELETED_CHUNKS,
        corner_cases::upkeep::TRASH_CLOCK_BEHIND,
    ],
    planted: mutants::ALL,
    shares: &[],
};

/// The cases of `coincidences`, by name.
pub static COINCIDENCES: Subject =
    Subject { scenarios: &coincidences::CASES, planted: &[], shares: &[] };

/// The paths of the volumes, outer ones first.
const VOLUMES: [&str; 4] = ["", "/a", "/a/in", "/b"];

/// The name of a volume's export.
fn export_of(volume: &str) -> String {
    format!("of{}", volume.replace('/', "-"))
}

/// What the scenario and its programs share.
pub struct Stage {
    world: Arc<World>,
    cluster: Cluster,
    /// The administrator's machine, in a run with gRPC.
    console: Option<Console>,
    features: Features,
    truth: Truth,
    claims: Arc<Claims>,
    /// Whether the clocks are set ahead again and again.
    hurries: bool,
    /// The homes that tenants live in, by their machines.
    homes: Mutex<BTreeMap<String, String>>,
    /// For each locked inode the machine and the host of its locker, and how many sessions that
    /// host had lost before.
    lockers: Mutex<BTreeMap<u64, (String, String, usize)>>,
    /// The tenants are to stop, and these have.
    stops: AtomicBool,
    stopped: Mutex<BTreeSet<String>>,
    /// So many tenants have made their last change.
    resting: AtomicU32,
}

impl Stage {
    /// Whether faults may strike now.
    fn has_faults(&self) -> bool {
        !self.world.options.faults.kinds.is_empty() && !self.world.frames.is_quiet()
    }
}

fn options(seed: u64, features: &Features) -> Options {
    let drawn = Options::draw(seed).with_points();
    let mut rng = Rng::new(seed).fork("everything");
    let (data, parity) = *rng.pick(&[(1, 1), (1, 1), (1, 2), (2, 1), (3, 2)]);
    let mut damage = DamageOptions::draw(seed, (1, parity));
    let is_spared = rng.chance(1, 3);
    damage.kinds.retain(|kind| *kind != DamageKind::Drain && !is_spared);
    damage.kinds.extend(features.has(Feature::Drains).then_some(DamageKind::Drain));
    damage.pause_ms *= 2;
    let replaces = features.has(Feature::ReplacedDisks);
    // The administrator could not replace one disk of a machine that gets others for all.
    damage
        .kinds
        .retain(|it| !replaces || !matches!(it, DamageKind::LoseDisk | DamageKind::OldDisk));
    let mut options = Options {
        data,
        parity,
        // One server more than the wider layout needs can take the shards of a lost one.
        chunkservers: drawn.chunkservers.min(6).max(data.max(2) + parity + 1),
        server_disks: if replaces || features.has(Feature::MovedDisks) { 2 } else { 1 },
        clients: rng.range(2, 4) as u32,
        racks: *rng.pick(&[0, 0, 0, 2, 3]),
        trash_s: if features.has(Feature::Trash) { rng.range(3, 9) } else { 0 },
        monitored: rng.chance(1, 4),
        tiered: features.has(Feature::Tiers),
        tiny: true,
        damage,
        ..drawn
    };
    if features.has(Feature::Regions) {
        options = options.in_regions(&mut rng);
    }
    // Without a spare server, a bad replica must be replaced on its own server.
    if !features::NEED_SPARE_SERVER.iter().any(|it| features.has(*it)) && rng.chance(1, 2) {
        options.chunkservers = data.max(1 + u32::from(features.has(Feature::Conversions))) + parity;
    }
    // A run lasts through several times of the trash. A long one also outlasts the automatic
    // snapshots of 15 minutes.
    let is_long = features.has(Feature::Schedules) && rng.chance(1, 8);
    options.faults.pause_ms *= if is_long { 6 } else { 2 };
    Options { chaos_ms: if is_long { 100_000 } else { rng.range(12_000, 25_000) }, ..options }
}

/// The features, the kinds of faults and the shape of the cluster that a seed draws.
pub fn settings(seed: u64) -> Vec<String> {
    let features = Features::draw(seed);
    let options = options(seed, &features);
    let mut all = vec![
        format!("{} masters", options.masters),
        format!("{} racks", options.racks),
        format!("layout {}+{}", options.data, options.parity),
    ];
    all.extend(features.0.iter().map(|it| format!("{it:?}")));
    all.extend(options.damage.kinds.iter().map(|it| format!("damage {it:?}")));
    all.extend(options.faults.kinds.iter().map(|it| format!("fault {it:?}")));
    all
}

async fn run(seed: u64, certain: &[Feature]) {
    let mut features = Features::draw(seed);
    features.0.extend(certain);
    work(options(seed, &features), features).await;
}

async fn low_limits(seed: u64) {
    let mut features = Features::draw(seed);
    features.0.insert(Feature::Limits);
    // These bring faults of their own, such as a successor that dies and outlasts the session.
    let faults = {
        use Feature::*;
        [Regions, Deafness, MissedDeadlines, Backups, Claims, Takeovers, GreyMasters, Retirements]
    };
    features.0.retain(|it| !faults.contains(it));
    let mut options = options(seed, &features).calm();
    options.damage.kinds.clear();
    let mut expired = work(options, features).await.model().expired.clone();
    // A leader that hands over leaves its own session behind.
    expired.retain(|host| host != "administration");
    if !expired.is_empty() {
        violation(Oracle::RateLimits, format!("the sessions of {expired:?} expire below a limit"));
    }
}

async fn work(options: Options, features: Features) -> Truth {
    let day = CalmDay::of(options).prepare();
    trace::line("world", &format!("{features:?}"));
    let (stage, log) = begin(&day, features).await;
    let world = &stage.world;
    let cluster = &stage.cluster;
    let copies = if stage.features.has(Feature::Copies) {
        Some(copies::Copies::add(&stage).await)
    } else {
        None
    };
    let users = add_programs(&stage);
    let has = |feature| stage.features.has(feature);
    let watchers = has(Feature::Feeds).then(|| stage.add_watchers());
    let sharing =
        (has(Feature::Feeds) || has(Feature::Limits)).then(|| seam::spawn(stage.clone().share()));
    let commands =
        stage.features.has(Feature::AdminCalls).then(|| seam::spawn(calls::command(stage.clone())));
    let backup = stage.features.has(Feature::Backups).then(|| seam::spawn(stage.clone().back_up()));
    let administrator = seam::spawn(stage.clone().administer());
    let replacing = stage
        .features
        .has(Feature::ReplacedDisks)
        .then(|| seam::spawn(stage.clone().replace_disk(world.rng("unrecorded").chance(1, 6))));
    if stage.hurries {
        seam::spawn(stage.clone().hurry_clocks());
    }
    if stage.features.has(Feature::Regions) {
        region_chaos::disturb(world, cluster);
    }
    let time = Duration::from_millis(world.options.chaos_ms);
    hardware::disturb(&stage);
    let operator = Arc::new(log.operator(world, cluster));
    let retiring = has(Feature::Retirements)
        .then(|| seam::spawn(stage.clone().retire_master(operator.clone())));
    seam::spawn(damage(world.clone(), operator, time));
    chaos(world.clone(), Budget::of(world), time).await;
    let healed = world.heal().await;
    healed.is_led(|| cluster.leader(world).is_some()).await;
    if let Some(retiring) = retiring {
        retiring.await.expect("the master is replaced");
        stage.masters_become_whole().await;
    }
    if let Some(sharing) = sharing {
        sharing.await.expect("the administrator of feeds and limits ends");
    }
    stage.strike_beside_tenants().await;
    stop_tenants(&stage, &users).await;
    if let Some(watchers) = &watchers {
        watchers.finish().await;
    }
    administrator.await.expect("the administrator ends");
    if let Some(commands) = commands {
        commands.await.expect("the second administrator ends");
    }
    if let Some(replacing) = replacing {
        replacing.await.expect("the disk is replaced");
    }
    if plan::struck().contains_key(&FaultClass::DiskLost) {
        stage.after_lost_disk().await;
    }
    stage.let_last_server_go().await;
    cluster.empties(world).await;
    cluster.converge(world).await;
    // The audit's reads would tell the masters of missing replicas.
    chunks::check_replicas(world, cluster).await;
    if let Some(copies) = copies {
        copies.finish().await;
    }
    stage.disks_have_credentials().await;
    stage.conversions_end().await;
    if stage.features.has(Feature::Tiers) {
        mooseng_sim_world::oracles::kinds::check(world, cluster).await;
    }
    // A drawn view keeps its snapshot beyond the schedule.
    calls::clear_up(&stage, calls::Extent::Unfinished).await;
    stage.schedules_are_followed().await;
    // A backup may need a chunk that is deleted before its repair, and then gets none. So
    // `restore` does this at its end.
    if stage.features.has(Feature::ScatteredRot) && backup.is_none() {
        stage.scatter_rot().await;
    }
    stage.audit(Job::Compare).await;
    match backup {
        Some(backup) => {
            stage.restore(backup.await.expect("the backup ends")).await;
            if let Some(watchers) = &watchers {
                stage.restore_gives_gap(watchers).await;
            }
        }
        None => {
            audit::purges_pause().await;
            chunks::check(world, cluster).await;
        }
    }
    clear_up_and_refill(&stage, &day).await;

    world.count_disk_faults();
    features::count_effects();
    stage.truth.clone()
}

/// Removes all files, and then checks that the empty cluster takes new ones.
async fn clear_up_and_refill(stage: &Arc<Stage>, day: &Day) {
    stage.clear_up().await;
    stage.cluster.converge(&stage.world).await;
    chunks::check(&stage.world, &stage.cluster).await;

    stage.strike_at_the_end().await;
    stage.disks_take_data().await;
    if stage.features.has(Feature::UnevenServers) {
        stage.fill_up(day).await;
    }
}

/// Adds the machines of the tenants and of the other programs that change files.
fn add_programs(stage: &Arc<Stage>) -> Arc<Users> {
    let world = &stage.world;
    (1..=world.options.clients).for_each(|number| tenant::add(stage, number));
    let users = Users::new(world, &stage.truth);
    if stage.features.has(Feature::Buckets) {
        users.has_expiry.store(true, Ordering::Relaxed);
        // A mount and two gateways, whose numbers are odd.
        let first = world.options.clients + 1;
        [first, first + 1, (first + 6) | 1].into_iter().for_each(|number| users.add(number));
    }
    if stage.features.has(Feature::Claims) {
        stage.claims.add(world.options.clients + 3);
    }
    calls::add_programs(stage, first_program(world));
    users
}

/// Starts the oracles and the cluster, and sets the features up.
async fn begin(day: &Day, features: Features) -> (Arc<Stage>, log::Log) {
    let world = day.world.clone();
    let cluster = day.cluster.clone();
    let truth = Truth::new(world.limits().trash_time);
    let log = log::Log::watch(&world, &cluster);
    world.frames.watch(truth.clone());
    cluster.appliers.add(Arc::new(truth.clone()));
    let mut rng = world.rng("beginning");
    if [Feature::Exports, Feature::Volumes, Feature::Claims, Feature::AdminCalls, Feature::Copies]
        .iter()
        .any(|it| features.has(*it))
    {
        Administrator::of(&world, &cluster, Identified::FromTheStart);
    }
    if features.has(Feature::Conversions) || features.has(Feature::Compaction) {
        cluster.start_movers();
    }
    if rng.chance(1, 2) {
        plan::choose_point("seam: work takes effect at its end", Ratio::one_in(2));
    }
    if rng.chance(1, 2) {
        plan::shrink_sizes();
    }
    if rng.chance(1, 2) {
        plan::choose_point("copier: run is gone", Ratio::one_in(8));
        plan::choose_point("copier: run is unreadable", Ratio::one_in(50));
        plan::choose_point("master: clone of a volume interrupted", Ratio::one_in(4));
    }
    if features.has(Feature::Threads) {
        plan::choose_point("seam: work runs as a thread", Ratio::one_in(2));
    }
    if features.has(Feature::FailedWriteBacks) {
        const POINT: &str = "client: write-back fails";
        plan::choose_point(POINT, Ratio::one_in(30));
        plan::confine_point(
            POINT,
            (1..=world.options.clients).map(|it| format!("c{it}")).collect(),
        );
    }
    if features.has(Feature::ReplacedDisks) {
        // With settings the servers know their disks by mount points.
        _ = cluster.server_settings.set(Arc::new(|_, _| {}));
    }
    if features.has(Feature::Grpc) {
        cluster.serve_grpc();
    }
    if features.has(Feature::UnevenServers) {
        hardware::draw_sizes(&world, &cluster);
    }
    cluster.add(&world);
    hardware::draw_filesystems(&world);
    world.frames.watch(PersistChunks::new(&world));
    world.frames.watch(SoundDisks::new(&world));
    cluster.form(&world).await;
    masters_know_rules(day).await;
    seam::spawn(world.clone().supervise());
    let hurries =
        features.has(Feature::Schedules) && (world.options.chaos_ms > 60_000 || rng.chance(1, 2));
    let (homes, lockers, stops, stopped) = Default::default();
    let stage = Arc::new(Stage {
        claims: Claims::new(&world, &cluster, &truth),
        console: features.has(Feature::Grpc).then(|| Console::new(&world)),
        world,
        cluster,
        features,
        truth,
        hurries,
        homes,
        lockers,
        stops,
        stopped,
        resting: AtomicU32::new(0),
    });
    if stage.features.has(Feature::Claims) {
        stage.claims.set_up().await;
    }
    if stage.features.has(Feature::AdminCalls) {
        calls::set_up(&stage).await;
    }
    stage.set_up().await;
    (stage, log)
}

/// Lets the tenants work a little without faults. Then each compares its home with the log, and
/// unmounts.
async fn stop_tenants(stage: &Stage, users: &Users) {
    tokio::time::sleep(Duration::from_secs(1)).await;
    stage.stops.store(true, Ordering::Relaxed);
    users.stops.store(true, Ordering::Relaxed);
    stage.claims.stops.store(true, Ordering::Relaxed);
    let tenants = stage.world.names(Role::Client);
    let have_stopped = || {
        let stopped =
            &(&*stage.stopped.lock() | &*users.stopped.lock()) | &*stage.claims.stopped.lock();
        // Tenants wait for each other before they compare their caches, so all are named.
        let running = Vec::from_iter(tenants.iter().filter(|name| !stopped.contains(*name)));
        if running.is_empty() { Ok(()) } else { Err(format!("{running:?} are not served")) }
    };

    // A mount waits for as long as a quota has no room for its rescued files.
    let began_ns = trace::now_ns();
    if stage.features.has(Feature::Quotas) {
        tokio::time::sleep(Duration::from_secs(2)).await;
        if have_stopped().is_err() {
            stage.lift_quotas().await;
        }
    }
    within("ms until the tenants had stopped", CONVERGED, began_ns, have_stopped).await;
}

/// The number of the first machine whose program draws calls.
fn first_program(world: &World) -> u32 {
    world.options.clients + 4
}
