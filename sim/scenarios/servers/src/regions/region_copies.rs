//! A class has copies in the next region. [`SCENARIO`]: mounts in three regions write, and the home
//! burns under load. [`SLOW`]: one large chunk crosses a slow link, which is cut on the way, and
//! then a fast one with a limit.
//!
//! Checked: each byte crosses once, also over a cut and a new leader; the limit holds; a full link
//! causes no election; mounts read the copy of their region; a file that stays open is copied too;
//! no more is lost than `status` has shown, and nothing if the class survives a region (O3); O6.
//! Not checked: other faults at the same time (`region_chaos`).

use mooseng_core::ids::ServerId;
use mooseng_core::pb;
use mooseng_namespace::tables::PendingReplicas;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_support::region_steps::{
    FAR_BYTES, FAR_READS, FarReads, Synced, burns, file_bytes, read, write,
};
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::regions::{Distances, REGIONS};
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "region_copies",
    about: "files are copied to another region, and their home burns under load",
    seeds: 8,
    limit: Duration::from_secs(1_800),
    must_count: &["O6 copies checked", "files lost with their region", SAVED],
    run: |seed| Box::pin(run(seed)),
};

pub const SLOW: Scenario = Scenario {
    name: "slow_region_copy",
    about: "a chunk is copied over a link that is slow, cut or limited",
    seeds: 2,
    must_count: &["O6 copies checked"],
    run: |seed| Box::pin(slow(seed)),
    ..SCENARIO
};

const SAVED: &str = "files saved by their copies";
const PATIENCE: Duration = Duration::from_secs(240);
/// The large chunk, and the rate at which it crosses: it takes longer than one call may.
const LARGE_BYTES: u64 = 5 << 20;
const SLOW_RATE: u64 = 100_000;

async fn begin(calm: CalmDay, distances: Distances) -> Day {
    let calm = calm.masters(3).deadline_s(20).clocks_off_ms(50);
    let day = calm.frames(|net| net.regions = Some(distances)).begin().await;
    day.world.frames.watch(FarReads);
    day
}

async fn run(seed: u64) {
    let (data, survives) = [(1, false), (2, false), (1, false), (1, true)][seed as usize % 4];
    let calm = CalmDay::new(seed).chunkservers(9).layout(data, 1);
    let day = begin(calm, Distances::of([30, 80, 30])).await;
    let world = &day.world;
    let cluster = &day.cluster;
    let synced = Synced::default();
    let mut rng = world.rng("regions");
    let home = rng.index(REGIONS.len());
    let far = (home + 1) % REGIONS.len();
    let set = cluster.set_policy(world, REGIONS[home], survives, &[REGIONS[far]]).await;
    set.expect("the policy fits");
    write(&day, 1, 1, &synced).await;
    stays_open(&day, 4, 20_000).await;
    catches_up(&day, far, CONVERGED).await;
    chunks::check(world, cluster).await;
    let before = stats::get(FAR_READS);
    let names = synced.lock().keys().cloned().collect();
    read(&day, 10 + far as u32, names, Vec::new()).await;
    if !survives && stats::get(FAR_READS) > before {
        violation(
            Oracle::Availability,
            "a mount reads from another region although its own has a copy",
        );
    }
    let rate = *rng.pick(&[0, 0, 30_000]);
    cluster.limit_region(world, REGIONS[far], rate).await.expect("the limit fits");
    let load = write(&day, 7, 12, &synced);
    let time = rng.range(1_500, 7_000);
    let _ = tokio::time::timeout(Duration::from_millis(time), load).await;
    let asked = trace::now_ns();
    let shown = behind(&day, far).await;
    let vet = async |lost: &[String]| vet_loss(&day, (asked, &shown), &synced, lost);
    burns(&day, home, survives, &synced, vet).await;
}

/// O3: of the files that were synced before `status` was asked, no more are lost than it has shown,
/// and no older ones.
fn vet_loss(day: &Day, (asked, shown): (u64, &pb::RegionStatus), synced: &Synced, lost: &[String]) {
    let mut gone = synced.lock().clone();
    let all = gone.len();
    gone.retain(|name, _| lost.contains(name));
    stats::add(SAVED, (all - gone.len()) as u64);
    gone.retain(|_, at| *at < asked);
    // A file of k+m lies in two chunks, and is listed also if only its tail is lost.
    let bytes =
        gone.len() * if day.world.options.data == 1 { file_bytes(&day.world) } else { 5_000 };
    let oldest_ms = gone.values().map(|at| (asked - at) / 1_000_000).max().unwrap_or(0);
    // The clocks of two leaders may differ by this much.
    if bytes as u64 > shown.behind_bytes || oldest_ms > shown.behind_ms + 100 {
        violation(
            Oracle::Durability,
            format!("{bytes} bytes of up to {oldest_ms} ms are lost, but status showed {shown:?}"),
        );
    }
}

/// A mount syncs so many bytes, which cannot be compressed, and keeps the file open.
async fn stays_open(day: &Day, number: u32, bytes: u64) {
    let writes = move |machine: Machine| async move {
        let client = machine.mount().await;
        let mut rng = machine.rng("content");
        let (_, handle) = create(&client, &machine.context.name).await;
        let content: Vec<u8> =
            (0..bytes / 4).flat_map(|_| (rng.below(1 << 32) as u32).to_le_bytes()).collect();
        calm(client.write(handle, 0, content.into()).await);
        calm(client.fsync(handle, false).await);
        client
    };
    day.program(number, writes).ends(PATIENCE, "the file is not written").await;
}

async fn behind(day: &Day, region: usize) -> pb::RegionStatus {
    for _ in 0..100 {
        let regions = day.cluster.status(&day.world).await.unwrap_or_default().regions;
        if let Some(shown) = regions.into_iter().find(|one| one.name == REGIONS[region]) {
            return shown;
        }
        sleep(Duration::from_millis(100)).await;
    }
    stuck(Oracle::Availability, "status does not show the region that gets copies")
}

/// O7: `status` shows nothing as behind within `bound`.
async fn catches_up(day: &Day, region: usize, bound: Duration) {
    let began = trace::now_ns();
    loop {
        let shown = behind(day, region).await;
        if shown.behind_bytes == 0 {
            return;
        }
        if Duration::from_nanos(trace::now_ns() - began) > bound {
            stuck(
                Oracle::Availability,
                format!("copies are still behind after {bound:?}: {shown:?}"),
            );
        }
        sleep(Duration::from_millis(500)).await;
    }
}

/// O7: waits until so many bytes have crossed.
async fn crossed(bytes: u64) {
    let waits = async {
        while stats::get(FAR_BYTES) < bytes {
            sleep(Duration::from_millis(100)).await;
        }
    };
    if tokio::time::timeout(PATIENCE, waits).await.is_err() {
        stuck(Oracle::Availability, format!("{bytes} bytes have not crossed within {PATIENCE:?}"));
    }
}

/// The machine that is receiving the only unfinished copy.
fn target_of_copy(day: &Day) -> String {
    let view = day.cluster.calm_view(&day.world);
    let mut pending = view.range::<PendingReplicas>(&Default::default(), None).flatten();
    let copy = pending.find_map(|(_, row)| row.replica).expect("a copy is under way");
    machine(&day.world, &view, ServerId(copy.server))
}

async fn slow(seed: u64) {
    let bytes_per_second = [SLOW_RATE, 125_000_000, 125_000_000];
    let calm = CalmDay::new(seed).chunkservers(6).production_limits();
    let day = begin(calm, Distances { bytes_per_second, ..Distances::of([30; 3]) }).await;
    let world = &day.world;
    let cluster = &day.cluster;
    cluster.set_policy(world, "eu", false, &["us"]).await.expect("the policy fits");
    stays_open(&day, 1, LARGE_BYTES).await;
    let term = || cluster.leader(world).map(|leader| leader.term());
    let before = term();
    crossed(LARGE_BYTES * world.rng("cut").range(40, 75) / 100).await;
    if term() != before {
        violation(Oracle::Availability, "a link that is full of copies has caused an election");
    }
    let (us, others) = world.region(1);
    let leader = [day.leader().await];
    let target = target_of_copy(&day);
    let (last, first): (Vec<_>, Vec<_>) = us.iter().cloned().partition(|name| *name == target);
    world.cut(&us, &others);
    if seed % 2 == 1 {
        day.kill(&leader);
    }
    sleep(Duration::from_secs(20)).await;
    world.join(&first, &others);
    day.restart(&leader).await;
    sleep(Duration::from_secs(1)).await;
    world.join(&last, &others);
    cluster.has_quorum(world, CONVERGED).await;
    catches_up(&day, 1, PATIENCE).await;
    let once = stats::get(FAR_BYTES);
    if once > LARGE_BYTES * 5 / 4 {
        violation(
            Oracle::Availability,
            format!("{once} bytes have crossed for a chunk of {LARGE_BYTES}"),
        );
    }
    cluster.limit_region(world, "ap", SLOW_RATE).await.expect("the limit fits");
    let began = trace::now_ns();
    cluster.set_policy(world, "eu", false, &["us", "ap"]).await.expect("the policy fits");
    catches_up(&day, 2, PATIENCE).await;
    let rate = (stats::get(FAR_BYTES) - once) * 1_000_000_000 / (trace::now_ns() - began);
    if !(SLOW_RATE * 8 / 10..=SLOW_RATE * 21 / 20).contains(&rate) {
        violation(
            Oracle::Availability,
            format!("{rate} bytes per second cross with a limit of {SLOW_RATE}"),
        );
    }
    chunks::check(world, cluster).await;
}
