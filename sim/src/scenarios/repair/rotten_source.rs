//! Files have three copies, or two data and two parity shards. A chunkserver is killed, and stays
//! down until it is declared dead. Of each chunk on it one of the other shards is rotten, and no
//! process has noticed that. So repair has good sources and a bad one.
//!
//! Checked: repair builds what was written (O3, O6), and the rotten shards are repaired as well
//! (O6). Not checked: rot that comes while servers are away (`damage_chaos`).

use crate::cluster::rows::{chunks_with_data, machine};
use crate::failure::violation;
use crate::harness::Scenario;
use crate::oracles::chunks;
use crate::plan::{self, FaultClass};
use crate::scenarios::support::calm_day::{CalmDay, Day};
use crate::scenarios::support::files::{MADE, READ, REPAIRED, makes_and_reads_long};
use crate::stats;
use crate::world::World;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_tables::Read;
use std::collections::BTreeMap;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "rotten_source",
    about: "a chunkserver dies, and one of the shards that repair may read is rotten",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &["shards made rotten", "rotten shards that repair met", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 8;
/// Long enough for several stripes. Shorter files are copied even if their class has data and
/// parity shards.
const BYTES: usize = 400_000;
/// The byte that rots is one of the first so many of a shard.
const ROTS_WITHIN: u64 = 1_000;
/// The shards rot this long before `server_dead` has passed since the kill. The masters measure the
/// silence from the last heartbeat, so this is more than the interval between two heartbeats.
const BEFORE: Duration = Duration::from_millis(600);
/// Where data begins in the file of a replica: after the header and the CRC table.
const DATA: u64 = 4096 + (64 << 10);

async fn run(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(5);
    let day = if seed.is_multiple_of(2) { day.layout(2, 2) } else { day.copies(3) };
    let day = day.begin().await;
    let Day { world, cluster, steps } = &day;
    day.program(1, |machine| makes_and_reads_long(machine, FILES, BYTES));
    steps.wait_for(MADE).await;
    let view = cluster.calm_view(world);
    let chunks = chunks_with_data(&view);
    let away = server_of_most(&chunks);
    let name = machine(world, &view, away);
    let dies = plan::strikes(FaultClass::Kill);
    if dies {
        world.kill(&name);
        // The shards rot just before repair begins. Otherwise a scrub would find the rot first.
        tokio::time::sleep(world.limits().server_dead - BEFORE).await;
    }
    if plan::strikes(FaultClass::Rot) {
        rot(world, &view, &chunks, away);
    }
    if dies {
        cluster.repaired(world, away).await;
    }
    steps.reach(REPAIRED);
    steps.wait_for(READ).await;
    world.restart(&name).await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
    let met = mooseng_core::marks::hits().get("chunkserver: corrupt source of a rebuild").copied();
    stats::add("rotten shards that repair met", met.unwrap_or(0));
}

/// The server that has replicas of most of these chunks.
fn server_of_most(chunks: &BTreeMap<ChunkId, Vec<ServerId>>) -> ServerId {
    let mut each: BTreeMap<ServerId, usize> = BTreeMap::new();
    chunks.values().flatten().for_each(|server| *each.entry(*server).or_default() += 1);
    each.into_iter().max_by_key(|(_, chunks)| *chunks).expect("files were synced").0
}

/// For each chunk with a shard on the server that is away, lets a byte of one of the other shards
/// rot.
fn rot(world: &World, view: &impl Read, chunks: &BTreeMap<ChunkId, Vec<ServerId>>, away: ServerId) {
    let mut rng = world.rng("rot");
    for (chunk, homes) in chunks.iter().filter(|(_, homes)| homes.contains(&away)) {
        let mut others = homes.clone();
        others.retain(|home| *home != away);
        rng.shuffle(&mut others);
        // The last data shard of a short file may be empty.
        let rotten = others.iter().any(|home| {
            let victim = machine(world, view, *home);
            let disk = world.disks(&victim)[0].clone();
            let prefix = format!("{:016x}-", chunk.0);
            let mut paths = disk.paths().into_iter();
            let path = paths.find(|path| path.contains(&prefix) && path.ends_with(".dat"));
            let path =
                path.unwrap_or_else(|| violation("O6", format!("{victim} has no file {prefix}*")));
            disk.rot(&path, DATA + rng.below(ROTS_WITHIN), 1)
        });
        assert!(rotten, "{chunk} has no data");
        stats::count("shards made rotten");
    }
}
