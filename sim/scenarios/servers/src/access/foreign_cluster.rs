//! A master, a chunkserver and a mount of another cluster are given the addresses of this cluster's
//! masters by mistake.
//!
//! Checked: this cluster takes none of them in, and its members stay as they are (O5, O7). Not
//! checked: machines whose data directories already belong to another cluster (unit tests of the
//! daemons).

use mooseng_chunkserver::{Chunkserver, ChunkserverConfig};
use mooseng_client::{Client, ClientConfig};
use mooseng_core::ids::{ServerId, Uuid};
use mooseng_master::{Master, MasterConfig};
use mooseng_namespace::tables::Servers;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::World;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "foreign_cluster",
    about: "machines of another cluster ask this one's masters to take them in",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &["strangers turned away"],
    run: |seed| Box::pin(run(seed)),
};

const OTHER: Uuid = Uuid(*b"another cluster!");
/// Step of the scenario: the strangers have finished their attempts to join.
const ASKED: u8 = 1;

async fn run(seed: u64) {
    // The other cluster's master tries to join for a minute before it gives up.
    let day = CalmDay::new(seed).masters(3).patience(2 * CONVERGED).begin().await;
    let Day { world, cluster, steps } = &day;
    let before = members(world, cluster);
    day.program(1, strangers);
    steps.wait_for(ASKED).await;
    let after = members(world, cluster);
    if before != after {
        violation(
            Oracle::RaftSafety,
            format!("strangers were taken in: {before:?} became {after:?}"),
        );
    }
    cluster.converge(world).await;
}

/// Numbers of the masters and chunkservers that the cluster knows.
fn members(world: &World, cluster: &Cluster) -> (Vec<u64>, Vec<u64>) {
    let leader = cluster.leader(world).expect("a calm day has a leader");
    let view = leader.view();
    let servers = view.range::<Servers>(&ServerId(0), None);
    let servers = servers.map(|row| row.expect("tables").0.get()).collect();
    (leader.members().iter().map(|member| member.node.get()).collect(), servers)
}

/// Starts the strangers on one machine.
async fn strangers(machine: Machine) {
    let disk = |name| SimDisk::new(name, DISK_BYTES, 1).handle(1);
    let ClientConfig { masters, limits, .. } = machine.config.clone();
    let ip = machine.context.ip;
    let steps = machine.steps.clone();
    let server = ChunkserverConfig {
        listen: format!("{ip}:1"),
        masters: masters.clone(),
        limits: limits.clone(),
        cluster: Some(OTHER),
        ..ChunkserverConfig::default()
    };
    // The chunkserver starts and keeps trying to register, because an operator may correct its
    // masters' addresses.
    let server = Chunkserver::start(server, vec![disk("other server")]).await;
    let mount = ClientConfig { cluster: Some(OTHER), ..machine.config.clone() };
    if Client::connect(mount).await.is_ok() {
        violation(Oracle::Availability, "a mount of another cluster has got a session");
    }
    stats::count("strangers turned away");
    let master = MasterConfig {
        listen: format!("{ip}:2"),
        labels: Vec::new(),
        observer: false,
        advertise: None,
        cluster: Some(OTHER),
        join: masters,
        limits,
        fatal: Arc::new(|why: &str| {
            violation(Oracle::Availability, format!("the stranger ended: {why}"))
        }),
        observe: None,
        admission: None,
    };
    match Master::start(master, disk("other master")).await {
        Ok(_) => violation(Oracle::RaftSafety, "a master of another cluster has joined"),
        Err(_) => stats::count("strangers turned away"),
    }
    drop(server);
    steps.reach(ASKED);
}
