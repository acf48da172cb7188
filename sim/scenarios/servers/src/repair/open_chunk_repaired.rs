//! A mount writes and syncs files, and keeps its last chunk open. One of the chunk's two servers
//! loses a part of it: the server's disk comes back without the replica, a block rots while the
//! server runs, or the last block rots before a restart. Later the other server is lost for good.
//!
//! Checked: by then the chunk is whole again without the writer's help (O6), and another mount
//! reads what was written (O3). Before the damage the masters seal no chunk that its writer still
//! uses, although reports of chunkservers overtake appends and commits (O6). Not checked: other
//! faults.

use mooseng_client::Client;
use mooseng_core::pb::Chunk;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{make, names, read};
use mooseng_sim_support::replicas::{BLOCK, open_chunk, replica_path, rot};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::World;
use std::sync::Arc;

pub const SCENARIO: Scenario = Scenario {
    name: "open_chunk_repaired",
    about: "a chunk that its mount keeps open is repaired like every other chunk",
    seeds: 6,
    limit: std::time::Duration::from_secs(300),
    must_count: &["replicas lost", "blocks rotten", "tails cut at a restart", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

/// With this number of files the last chunk is about half full.
const FILES: usize = 45;
// Steps of the scenario: the files are written; one replica is damaged and repaired, and the other
// server is lost.
const WRITTEN: u8 = 1;
const LOST: u8 = 2;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).begin().await;
    let Day { world, cluster, steps } = &day;
    // Chunkservers report with every heartbeat, so that many reports are under way during appends
    // and commits.
    plan::choose_point("chunkserver: report begun anew", Ratio::one_in(1));
    let program = day.program(1, writes_and_stays);
    steps.wait_for(WRITTEN).await;
    if mooseng_core::marks::hits().contains_key("chunk sealed by the master") {
        violation(
            Oracle::Redundancy,
            "the masters sealed a chunk under its writer, although it has no damage",
        );
    }
    let (chunk, [victim, other]) = open_chunk(world, cluster);
    damage(world, &victim, &chunk, seed).await;
    chunks::check(world, cluster).await;
    if plan::strikes(FaultClass::Kill) {
        world.kill(&other);
    }
    steps.reach(LOST);
    program.ends(CONVERGED, "the files are not read").await;
}

/// Writes files, stays mounted, and reads the files through another mount when a server is lost.
async fn writes_and_stays(machine: Machine) -> [Arc<Client>; 2] {
    let client = machine.mount().await;
    for name in names(FILES) {
        make(&client, &name).await;
    }
    machine.steps.reach(WRITTEN);
    machine.steps.wait_for(LOST).await;
    let other = machine.mount().await;
    for name in names(FILES) {
        read(&other, &name).await;
    }
    [client, other]
}

/// Damages the open chunk's replica on one server, in one of three ways that the seed chooses.
async fn damage(world: &World, victim: &str, chunk: &Chunk, seed: u64) {
    let disk = world.disks(victim)[0].clone();
    let path = replica_path(&disk, chunk);
    let last_block = (chunk.committed_len - 1) / BLOCK;
    match seed % 3 {
        0 if plan::strikes(FaultClass::DiskLost) => {
            world.kill(victim);
            world.replace_disk(victim, 0, disk.with_only("superblock", seed));
            stats::count("replicas lost");
            world.restart(victim).await;
        }
        0 => {}
        1 => {
            // When the server starts, it checks the blocks behind the length that the replica's
            // header records, and cuts the replica off at the first bad one.
            rot(&disk, &path, last_block);
            if plan::strikes(FaultClass::Kill) {
                world.kill(victim);
                stats::count("tails cut at a restart");
                world.restart(victim).await;
            }
        }
        _ => rot(&disk, &path, world.rng("rot").below(last_block + 1)),
    }
}
