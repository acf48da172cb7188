//! A mount uses files that another one has made: it adds names beside more than it can cache, reads small
//! files, and walks a snapshot. Further mounts only read. In odd seeds fault points fire.
//!
//! Checked: no name that exists counts as absent, and a snapshot's name leads to the latest one (O20).
//! Without faults each of these uses takes few calls (O7). Not checked: machines that fail.

use super::{has_handed_over, kernel, kernels_day, report_excess};
use mooseng_core::pb::{self, snapshot_cmd::Kind};
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_support::files::{calm, make, read};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, O_CREAT, O_RDWR};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::{plan, stats, trace};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "data_sets",
    about: "large directories, cold files and snapshots take few calls to the masters",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &[stats::OPERATIONS],
    run: |seed| Box::pin(run(seed)),
};

/// Names that each of the two mounts makes, and inodes that each caches.
const NAMES: u64 = 300;
const CACHED: usize = 64;
/// The masters' disks have room for the early answers of two mounts, but not of the readers too.
const FREE_BYTES: u64 = 256 << 20;
const READERS: usize = 16;
/// The fault point at which the leader refuses a proposal.
const QUEUE_FULL: &str = "raft: queue full";

async fn run(seed: u64) {
    let day = kernels_day(seed).await;
    for name in day.world.names(Role::Master) {
        day.world.disks(&name)[0].leave_free(FREE_BYTES, "");
    }
    let cluster = day.cluster.clone();
    let work = day.program(1, move |machine| work(machine, cluster.clone()));
    work.ends(Duration::from_secs(800), "the programs do not end").await;
}

async fn work(mut machine: Machine, cluster: Cluster) {
    let limits = Arc::make_mut(&mut machine.config.limits);
    limits.inodes_cached_max = CACHED;
    limits.inodes_held_max = 10_000;
    let mut readers = Vec::new();
    for _ in 0..READERS {
        readers.push(machine.mount().await);
    }
    let pair = Pair { maker: kernel(&machine).await, user: kernel(&machine).await, machine };
    sleep(Duration::from_secs(1)).await;
    pair.add_names().await;
    pair.read_cold(&cluster).await;
    pair.walk_snapshots(&cluster).await;
    stats::count(stats::OPERATIONS);
}

async fn create(kernel: &Arc<Kernel>, path: &str) {
    let mut process = kernel.process();
    let file = calm(process.open(path, O_CREAT | O_RDWR).await);
    calm(process.close(file).await);
}

/// In every fourth seed, makes the leader's clock wrong and waits until the leader has handed over.
async fn maybe_force_handover(machine: &Machine, cluster: &Cluster) {
    let world = machine.world();
    if !world.options.seed.is_multiple_of(4) {
        return;
    }

    world.step_clock(&cluster.leader_name(&world).expect("a leader"), 60_000);
    let handed_over = || has_handed_over().then_some(()).ok_or("the leader stays".to_owned());
    within("ms until a handover", CONVERGED, trace::now_ns(), handed_over).await;
}

struct Pair {
    machine: Machine,
    maker: Arc<Kernel>,
    user: Arc<Kernel>,
}

impl Pair {
    /// O7: the user has to wait for the masters at most so often since `before`.
    fn has_asked(&self, before: u64, most: u64, what: &str) {
        let calls = self.waits() - before;
        if calls > most {
            report_excess(
                &self.machine,
                format!("{what} waits {calls} times for the masters, more than {most}"),
            );
        }
    }

    fn waits(&self) -> u64 {
        let counted = self.user.stats();
        counted.queries + counted.operations.saturating_sub(counted.answered_early)
    }

    async fn finds(&self, path: &str) {
        self.user.reclaim().await;
        if let Err(errno) = self.user.process().stat(path).await {
            violation(Oracle::CacheCoherence, format!("stat of {path} fails with {errno}"));
        }
    }

    async fn add_names(&self) {
        calm(self.maker.process().mkdir("/d").await);
        for number in 0..NAMES {
            create(&self.maker, &format!("/d/old{number}")).await;
        }
        let mut rng = self.machine.rng("names");
        let before = self.waits();
        for number in 0..NAMES {
            create(&self.user, &format!("/d/new{number}")).await;
            if number % 16 == 3 {
                self.finds(&format!("/d/old{}", rng.below(NAMES))).await;
            }
        }
        self.has_asked(before, NAMES / 5, "adding names");
        self.finds(&format!("/d/new{}", NAMES / 10)).await;
        create(&self.maker, "/d/late").await;
        self.finds("/d/late").await;
    }

    async fn read_cold(&self, cluster: &Cluster) {
        let maker = self.maker.client();
        make(&maker, "first").await;
        make(&maker, "second").await;
        // Another mount recalls the leases.
        calm(self.machine.mount().await.readdir(maker.root(), 0, 10).await);
        read(&self.user.client(), "first").await;
        // After a pause the mount reads no page of the directory ahead.
        sleep(Duration::from_secs(3)).await;
        maybe_force_handover(&self.machine, cluster).await;
        let before = self.waits();
        read(&self.user.client(), "second").await;
        self.has_asked(before, 1, "reading a cold file");
    }

    async fn walk_snapshots(&self, cluster: &Cluster) {
        let world = self.machine.world();
        // A leader whose queue is full refuses a command, and has not carried it out.
        let command = async |kind: Kind| {
            while cluster.ask(&world, about_history("/", kind.clone())).await.is_err() {
                mooseng_core::mark!("refused command repeated");
                plan::choose_point(QUEUE_FULL, Ratio::NEVER);
                sleep(Duration::from_millis(100)).await;
            }
        };
        for round in 0..3 {
            create(&self.maker, &format!("/{round}")).await;
            calm(self.maker.sync_all().await);
            if round == 2 {
                plan::choose_point(QUEUE_FULL, Ratio::ALWAYS);
            }
            command(Kind::Take(pb::SnapshotRow { name: "s".into(), ..Default::default() })).await;
            let path = format!("/.snapshots/s/{round}");
            self.finds(&path).await;
            let before = self.waits();
            for _ in 0..50 {
                self.finds(&path).await;
            }
            self.has_asked(before, 5, "stat in a snapshot");
            command(Kind::Delete("s".into())).await;
            if self.user.process().stat(&path).await.is_ok() {
                violation(Oracle::CacheCoherence, "a path leads into a deleted snapshot");
            }
        }
    }
}
