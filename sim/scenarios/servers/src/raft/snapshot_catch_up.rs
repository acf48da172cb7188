//! One of three masters starts again after it was stopped for so long that it needs a snapshot. At
//! the same moment another master is killed. Sending the snapshot takes several election timeouts,
//! and meanwhile the two running masters must not depose each other. Then the killed master starts
//! again, and must catch up while a client never stops making files. While one of the two receives
//! its snapshot, another program fills its disk.
//!
//! Checked: files can be made again within a minute; both masters catch up under load, also the one
//! whose disk was full for a while (O7); all masters agree (O4). Not checked: crashes meanwhile.

use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::seam;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::try_create;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, stuck};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "snapshot_catch_up",
    about: "a master needs a long snapshot when another is lost, and must not depose the leader",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &[
        stats::OPERATIONS,
        "files made after the loss",
        "files made while the second master caught up",
        "snapshots given up on a full disk",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// Files that are made before the first master is killed.
const BEFORE: u64 = 150;
/// Files that are made while a master is stopped.
const MEANWHILE: u64 = 60;
/// Content of each file, an inline piece.
const FILE_BYTES: usize = 500;
/// A master that is at most this many log entries behind the leader has caught up.
const CLOSE: u64 = 20;
/// The file that a master writes while it receives a snapshot.
const ARRIVING: &str = "tables.redb.install";
/// The only step of the scenario: the client may stop making files.
const ENOUGH: u8 = 1;

async fn run(seed: u64) {
    // A call takes 20 to 50 ms, and so does each piece of the snapshot.
    let calm = CalmDay::new(seed).masters(3).drawn_clients().copies(1).latency_us(10_000, 25_000);
    let day = calm.begin().await;
    let Day { world, cluster, steps } = &day;
    let made = Arc::new(AtomicU64::new(0));
    let count = made.clone();
    day.program(1, move |machine| makes_files(machine, count.clone()));
    until_made(&made, BEFORE, 120).await;
    let leader = cluster.leader_name(world).expect("a leader on a calm day");
    let [first, second] = <[String; 2]>::try_from(day.followers()).expect("three masters");
    let kills = plan::strikes(FaultClass::Kill);
    if kills {
        world.kill(&first);
    }
    until_made(&made, BEFORE + MEANWHILE, 120).await;
    let filled = if seed.is_multiple_of(2) { &first } else { &second };
    seam::spawn(fill_under_snapshot(world.disks(filled)[0].clone(), world.rng("crowd")));
    world.restart(&first).await;
    if kills {
        world.kill(&second);
    }
    let lost_at = made.load(Ordering::Relaxed);
    until_made(&made, lost_at + 5, 60).await;
    stats::count("files made after the loss");
    catches_up(cluster, &leader, &first).await;
    until_made(&made, lost_at + MEANWHILE, 120).await;
    world.restart(&second).await;
    let back_at = made.load(Ordering::Relaxed);
    catches_up(cluster, &leader, &second).await;
    stats::add(
        "files made while the second master caught up",
        made.load(Ordering::Relaxed) - back_at,
    );
    steps.reach(ENOUGH);
    cluster.converge(world).await;
}

/// Makes one file after the other until the scenario has reached [`ENOUGH`].
async fn makes_files(machine: Machine, made: Arc<AtomicU64>) -> Arc<Client> {
    let client = machine.mount().await;
    let mut number = 0;
    while !machine.steps.is_reached(ENOUGH) {
        if make(&client, number).await.is_ok() {
            stats::count(stats::OPERATIONS);
            made.fetch_add(1, Ordering::Relaxed);
        }
        number += 1;
    }
    client
}

async fn make(client: &Arc<Client>, number: u64) -> Result<(), Errno> {
    let (_, handle) = try_create(client, &format!("{number:0>40}")).await?;
    let written = client.write(handle, 0, vec![number as u8; FILE_BYTES].into()).await;
    let synced = client.fsync(handle, false).await;
    client.release(handle).await;
    written.and(synced)
}

/// Waits until a master receives a snapshot and fills its disk. Frees the space again a moment
/// after the master has given the snapshot up.
async fn fill_under_snapshot(disk: Arc<SimDisk>, mut rng: Rng) {
    let arrives = || disk.paths().iter().any(|path| path == ARRIVING);
    while !arrives() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    tokio::time::sleep(Duration::from_millis(rng.below(3000))).await;
    if !plan::strikes(FaultClass::FullDisk) {
        return;
    }
    disk.set_faults(|faults| faults.full = true);
    while arrives() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    stats::count("snapshots given up on a full disk");
    tokio::time::sleep(Duration::from_millis(rng.below(2000))).await;
    disk.set_faults(|faults| faults.full = false);
}

/// Waits until a follower is at most [`CLOSE`] entries behind the leader.
async fn catches_up(cluster: &Cluster, leader: &str, follower: &str) {
    let applied = |name: &str| cluster.get(name).map_or(0, |node| node.applied().0);
    for _ in 0..600 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if applied(follower) + CLOSE >= applied(leader) {
            return;
        }
    }
    let leads = applied(leader);
    let follows = applied(follower);
    stuck(
        Oracle::Availability,
        format!("after 60 s {follower} is still at log entry {follows}, and {leader} at {leads}"),
    );
}

/// O7: waits until this number of files is made.
async fn until_made(made: &AtomicU64, number: u64, seconds: u64) {
    for _ in 0..seconds * 10 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if made.load(Ordering::Relaxed) >= number {
            return;
        }
    }
    stuck(Oracle::Availability, format!("fewer than {number} files were made within {seconds} s"));
}
