//! The leader of a full cluster loses power while all mounts change files.
//!
//! Checked (O24): there is one election; calls pause for less than 2 s; the new leader soon knows
//! all replicas, and its thread never stands still for long; idle, it uses less than a tenth of a
//! core. Not checked: the tables, which lack the files of the chunks.

use super::{MEASURED, PATIENCE, judge, measured, stock};
use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::pb;
use mooseng_namespace::tables::ServerChunks;
use mooseng_sim_support::calm_day::{Day, Machine};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::frames::Watcher;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call, calls};
use prost::Message;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::sleep;

pub const SMALL: Scenario = Scenario {
    name: "many_replicas",
    about: "the leader of 8 servers with 70,000 replicas dies, and the next one reads none of them",
    seeds: 1,
    limit: PATIENCE,
    must_count: &[MEASURED],
    run: |seed| Box::pin(run(seed, 8, 70_000)),
};

pub const SCALED: Scenario = Scenario {
    name: "scaled_election",
    about: "the same with 200 servers and 1,000 mounts; 1 million replicas with odd seeds, 10 million with even ones",
    seeds: 0,
    run: |seed| Box::pin(run(seed, 200, [10_000_000, 1_000_000][seed as usize % 2])),
    ..SMALL
};

/// Mounts on each client machine, of which there is one for each chunkserver.
const MOUNTS: u64 = 5;
const MOUNTED: &str = "mounts that have their files";
const LISTED: &str = "replicas listed in reports";
/// Longest wait for the reports, and how long the idle leader is watched.
const WATCHED: Duration = Duration::from_secs(30);
// The steps.
const CALLING: u8 = 1;
const IDLE: u8 = 2;

struct Reports;

impl Watcher for Reports {
    fn sent(&self, _: &str, frame: &FrameInfo<'_>) {
        if frame.is_request && frame.method == calls::Report::METHOD {
            let page = pb::ReportRequest::decode(frame.body).unwrap_or_default();
            stats::add(LISTED, page.replicas.len() as u64);
        }
    }
}

async fn run(seed: u64, servers: u32, replicas: u64) {
    let plan = measured(seed, super::USUAL).chunkservers(servers).frames(|net| net.ports = None);
    let day = plan.layout(stock::LAYOUT.data, stock::LAYOUT.parity).prepare();
    let Day { world, cluster, steps } = &day;
    let longest_ns = Arc::new(AtomicU64::new(0));
    cluster.start_movers();
    day.form().await;
    stock::fill(&day, replicas).await;
    for number in 1..=servers {
        let longest_ns = longest_ns.clone();
        day.program(number, move |machine| mounts(machine, longest_ns.clone()));
    }
    let term = || (1..=3).filter_map(|n| Some(cluster.get(&format!("m{n}"))?.term().0)).max();
    let is_informed = || cluster.admin(world).is_some_and(|(_, it)| it.unreported().is_empty());
    until(|| is_informed() && stats::get(MOUNTED) == u64::from(servers) * MOUNTS).await;
    steps.reach(CALLING);
    sleep(Duration::from_secs(3)).await;
    until(|| cluster.leader(world).is_some()).await;
    let before = term();
    let followers = day.followers();
    followers.iter().for_each(|name| _ = world.take_used(name));
    world.frames.watch(Reports);
    world.power_loss(&day.leader().await);
    let informed_ms = until(is_informed).await;
    sleep(Duration::from_secs(5)).await;
    steps.reach(IDLE);
    sleep(Duration::from_secs(10)).await;
    let stall_ns = followers.iter().map(|name| world.take_used(name).stall_ns).max();
    let load = async |time: Duration| {
        sleep(time).await;
        followers.iter().map(|name| world.take_used(name).ns).max().unwrap_or(0)
            / time.as_micros() as u64
    };
    // Mounts keep the leases of their files for 20 s, and call twice as often meanwhile.
    let holding = load(Duration::from_secs(15)).await;
    let idle = load(WATCHED).await;
    judge([
        ("elections", term().unwrap_or(0) - before.unwrap_or(0), 1..2),
        ("ms of the longest call", longest_ns.load(Ordering::Relaxed) / 1_000_000, 0..2_000),
        ("ms until all replicas were known", informed_ms, 0..5_000),
        (LISTED, stats::get(LISTED), 0..1),
        ("ms for which the leader stood still", stall_ns.unwrap_or(0) / 1_000_000, 0..50),
        ("thousandths of a core while all mounts hold leases", holding, 0..200),
        ("thousandths of a core for the idle leader", idle, 0..100),
    ]);
    counts_silent_server(&day, replicas).await;
}

/// O21: `status` counts all chunks, and exactly those of a silent server as lacking a replica.
async fn counts_silent_server(day @ Day { world, cluster, .. }: &Day, replicas: u64) {
    let view = cluster.calm_view(world);
    let [from, end] = [1, 2].map(|id| (ServerId(id), ChunkId(0)));
    let shards = u64::from(stock::LAYOUT.data + stock::LAYOUT.parity);
    let right = (replicas / shards, view.range::<ServerChunks>(&from, Some(&end)).count() as u64);
    world.kill(&machine(world, &view, from.0));
    sleep(Duration::from_secs(7)).await;
    let status = super::status(day).await;
    let found = (status.chunks, status.under_replicated);
    if found != right {
        violation(
            Oracle::Monitoring,
            format!("status has {found:?} as all and lacking chunks, not {right:?}"),
        );
    }
}

/// Waits for a condition, at most for [`WATCHED`]. Returns how long, milliseconds.
async fn until(holds: impl Fn() -> bool) -> u64 {
    let mut waited = Duration::ZERO;
    while !holds() && waited < WATCHED {
        sleep(Duration::from_millis(100)).await;
        waited += Duration::from_millis(100);
    }
    waited.as_millis() as u64
}

/// Each mount syncs a few bytes about once a second.
async fn mounts(machine: Machine, longest_ns: Arc<AtomicU64>) -> Vec<Arc<Client>> {
    let one = async |nth| {
        let name = format!("{}-{nth}", machine.context.name);
        let mut rng = machine.rng(&name);
        let client = machine.mount().await;
        let (_, handle) = create(&client, &name).await;
        stats::count(MOUNTED);
        while !machine.steps.is_reached(IDLE) {
            sleep(Duration::from_millis(rng.below(2_000))).await;
            if machine.steps.is_reached(CALLING) {
                let began_ns = trace::now_ns();
                calm(client.write(handle, 0, vec![1; 100].into()).await);
                calm(client.fsync(handle, false).await);
                longest_ns.fetch_max(trace::now_ns() - began_ns, Ordering::Relaxed);
            }
        }
        client
    };
    join_all((0..MOUNTS).map(&one)).await
}
