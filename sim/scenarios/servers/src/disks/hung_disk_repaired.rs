//! A chunkserver's disk hangs without an error, while the server itself goes on and mounts read
//! files. When the server's chunks are whole on other servers, one of these is lost.
//!
//! Checked: copies on the disk that hangs do not count (O7). All files can be read without the two
//! servers (O3). The disk is used again when it answers (O7). Not checked: appends to the disk that
//! hangs (`hung_disk`).

use mooseng_core::ids::ServerId;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{MADE, READ, REPAIRED, calm, makes_and_reads, names, read};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::rows::{chunks_with_data, machine};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::World;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "hung_disk_repaired",
    about: "a chunkserver's disk hangs for minutes, then another server is lost",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &["copies on a disk that hung", "files read again", "disks that answered again"],
    run: |seed| Box::pin(run(seed)),
};

/// How long a call of the disk takes while it hangs: longer than repair and reading may take.
const HANGS: Duration = Duration::from_secs(200);

async fn run(seed: u64) {
    // The same requests lead to the same placement with every seed. Runs differ by the numbers of
    // files, copies and servers.
    let mut rng = Rng::new(seed).fork("silent disk");
    let files = rng.range(4, 13) as usize;
    let copies = rng.range(2, 4) as usize;
    let chunkservers = (copies as u64 + rng.range(1, 3)) as u32;
    let day = CalmDay::new(seed).chunkservers(chunkservers).copies(copies as u32).begin().await;
    let Day { world, cluster, steps } = &day;
    day.program(1, move |machine| makes_and_reads(machine, files));
    day.program(2, move |machine| keeps_reading(machine, files));
    steps.wait_for(MADE).await;
    let view = cluster.calm_view(world);
    let chunks: Vec<_> = chunks_with_data(&view).into_values().collect();
    let mut homes = rng.pick(&chunks).clone();
    let hung = homes.swap_remove(rng.index(homes.len()));
    let lost = machine(world, &view, *rng.pick(&homes));
    tokio::time::sleep(Duration::from_millis(rng.below(6_000))).await;
    let disk = world.disks(&machine(world, &view, hung))[0].clone();
    let began = trace::now_ns();
    let hangs = plan::strikes(FaultClass::SlowDisk);
    if hangs {
        let copies_there = chunks.iter().filter(|homes| homes.contains(&hung)).count();
        stats::add("copies on a disk that hung", copies_there as u64);
        disk.set_faults(|faults| faults.hangs_ms = HANGS.as_millis() as u64);
        are_whole_without(world, cluster, hung, copies).await;
    }
    if plan::strikes(FaultClass::Kill) {
        world.kill(&lost);
    }
    steps.reach(REPAIRED);
    steps.wait_for(READ).await;
    disk.set_faults(|faults| faults.hangs_ms = 0);
    if hangs {
        answers_again(began).await;
    }
    world.restart(&lost).await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

/// Reads all files again and again until the scenario has reached [`REPAIRED`], so that reads of
/// the disk which hangs begin all the time. Each mount is new: it does not know yet which server to
/// avoid.
async fn keeps_reading(machine: Machine, files: usize) {
    machine.steps.wait_for(MADE).await;
    while !machine.steps.is_reached(REPAIRED) {
        let mount = machine.mount().await;
        for name in names(files) {
            read(&mount, &name).await;
        }
        calm(mount.shutdown().await);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// O7: waits until every chunk has all its copies on servers other than `bad`.
pub(super) async fn are_whole_without(
    world: &World,
    cluster: &Cluster,
    bad: ServerId,
    copies: usize,
) {
    within("ms until whole without a bad disk", CONVERGED, trace::now_ns(), || {
        let chunks = chunks_with_data(&cluster.leader_view(world)?);
        let is_whole = |homes: &Vec<ServerId>| !homes.contains(&bad) && homes.len() >= copies;
        match chunks.values().filter(|homes| !is_whole(homes)).count() {
            0 => Ok(()),
            left => Err(format!("{left} chunks still need the bad disk of {bad}")),
        }
    })
    .await;
}

/// O7: waits until the server notices that its disk answers. The disk has hung since `began`. Its
/// last call that hangs began before the files were read.
async fn answers_again(began: u64) {
    within("ms until a disk answered again", 2 * HANGS, began, || {
        let answers = mooseng_core::marks::hits().contains_key("store: disk answers again");
        answers
            .then_some(())
            .ok_or_else(|| "the server has not noticed that its disk answers".to_owned())
    })
    .await;
    stats::count("disks that answered again");
}
