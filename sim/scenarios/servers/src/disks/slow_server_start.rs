//! A chunkserver with many replicas starts on a disk that seeks for seconds. Opening them takes
//! longer than the silence after which a server counts as dead. With every other seed the server
//! then starts once more, on a disk that never finishes opening a replica.
//!
//! Checked: in the first start the server runs as soon as its disk allows, and the masters neither
//! declare it dead nor copy its chunks. After the second start all its chunks are soon copied to
//! other servers (O7). All the time a mount writes and reads without an error (O7, O3). Not
//! checked: the state in which the store finds the replicas (`store_model`).

use mooseng_client::Client;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{make, names, read};
use mooseng_sim_world::cluster::rows::{chunks_with_data, machine};
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::World;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "slow_server_start",
    about: "a chunkserver takes so long to open its disk that a silent one would count as dead",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &["replicas opened by a cold start", "files made beside a cold start"],
    run: |seed| Box::pin(run(seed)),
};

/// Files that are made first, each in a chunk of its own.
const FILES: usize = 30;
/// How long the disk seeks each time the server opens a file. If a replica was not closed, the
/// server opens its file twice, which takes longer than `disk_silence_max`.
const SEEK: Duration = Duration::from_secs(4);
/// The server must run within this time, because it opens many replicas at once. One after another
/// would take minutes.
const UP: Duration = Duration::from_secs(25);
/// How long the disk seeks when it never finishes.
const ENDLESS: Duration = Duration::from_secs(10_000);
/// Pause of the program between two files.
const PAUSE: Duration = Duration::from_secs(2);
// Steps of the scenario: the first files are made; all starts are over.
const MADE: u8 = 1;
const OVER: u8 = 2;

async fn run(seed: u64) {
    // The first mounts end without a word, and each would delay the next one until its shares have
    // lapsed.
    let day = CalmDay::new(seed).shares(false).begin().await;
    let Day { world, cluster, steps } = &day;
    let program = day.program(1, makes_and_reads_on);
    steps.wait_for(MADE).await;
    let view = cluster.calm_view(world);
    let homes: Vec<_> = chunks_with_data(&view).into_values().flatten().collect();
    let cold = *world.rng("cold start").pick(&homes);
    let name = machine(world, &view, cold);
    let replicas = homes.iter().filter(|home| **home == cold).count();
    let disk = world.disks(&name)[0].clone();
    restart_slowly(world, &name, SEEK).await;
    stats::add("replicas opened by a cold start", replicas as u64);
    within("ms until a cold start was over", UP, trace::now_ns(), || {
        world.runs(&name).then_some(()).ok_or_else(|| format!("{name} does not run"))
    })
    .await;
    cluster.converge(world).await;
    for mark in ["chunkserver declared dead", "replica rebuilt"] {
        if mooseng_core::marks::hits().contains_key(mark) {
            violation(Oracle::Availability, format!("while a chunkserver was starting: {mark}"));
        }
    }
    if seed.is_multiple_of(2) && restart_slowly(world, &name, ENDLESS).await {
        cluster.repaired(world, cold).await;
    }
    set_seek(&disk, Duration::ZERO);
    world.kill(&name);
    world.restart(&name).await;
    cluster.converge(world).await;
    steps.reach(OVER);
    program.ends(CONVERGED, "the program does not end").await;
    chunks::check(world, cluster).await;
}

/// Makes the first files. Then makes further ones and reads the first ones again, until the
/// scenario is over.
async fn makes_and_reads_on(machine: Machine) -> [Arc<Client>; 2] {
    for name in names(FILES) {
        make(&machine.mount().await, &name).await;
    }
    machine.steps.reach(MADE);
    let writer = machine.mount().await;
    let reader = machine.mount().await;
    let mut number = 0;
    while !machine.steps.is_reached(OVER) {
        make(&writer, &format!("later{number}")).await;
        read(&reader, &format!("f{}", number % FILES)).await;
        stats::count("files made beside a cold start");
        tokio::time::sleep(PAUSE).await;
        number += 1;
    }
    [writer, reader]
}

/// Restarts a chunkserver on a disk that takes `seek` for each open. `false` if this run leaves
/// slow disks out: then the disk is quick.
async fn restart_slowly(world: &World, name: &str, seek: Duration) -> bool {
    let slow = plan::strikes(FaultClass::SlowDisk);
    world.kill(name);
    set_seek(&world.disks(name)[0], if slow { seek } else { Duration::ZERO });
    world.restart(name).await;
    slow
}

/// Sets how long the disk takes to open the file of a replica.
fn set_seek(disk: &SimDisk, seek: Duration) {
    disk.set_faults(|faults| {
        faults.opens_ms = seek.as_millis() as u64;
        faults.only = Some("chunks/".to_owned());
    });
}
