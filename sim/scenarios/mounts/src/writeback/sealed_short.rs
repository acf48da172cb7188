//! Bytes are durable on both servers of a chunk, but the client cannot reach the masters to commit
//! them. Now one of the servers loses them: a block rots, and when the server restarts, it cuts its
//! replica off there. The server's full report does not show this, because the masters do not know
//! of the lost bytes yet. Then the commit arrives, and later the masters seal the chunk. Limits are
//! those of production, so the next full report comes only after ten minutes.
//!
//! Checked: the server answers the seal with the length of its replica, so that the masters soon
//! have the replica replaced (O6). When the other server is lost, another mount reads what was
//! written (O3). Not checked: seals that are lost on their way (`lost_reports`); other faults.

use mooseng_client::Client;
use mooseng_core::ids::ChunkId;
use mooseng_namespace::tables::Chunks;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_WRITE, calm, make, open, read, written};
use mooseng_sim_support::replicas::{BLOCK, DATA, open_chunk, replica_path, rot};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "sealed_short",
    about: "a server has lost the end of a chunk before its commit: the seal reveals that",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &["blocks rotten", "replicas shorter than their chunk", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

const NAME: &str = "file";
const LATER: &str = "later";
/// Blocks of one file in a chunk.
const FILE_BLOCKS: u64 = 2;
/// By then the servers have made the new bytes durable.
const STORED: Duration = Duration::from_secs(1);
/// By then the restarted server has registered.
const REGISTERED: Duration = Duration::from_secs(3);
// Steps of the scenario: the file is written; the client is cut off from the masters; it has
// committed the file's new bytes; the scenario has compared the replica with its chunk; another
// file is written, and the chunk is sealed; the other server is lost.
const WRITTEN: u8 = 1;
const CUT_OFF: u8 = 2;
const COMMITTED: u8 = 3;
const COMPARED: u8 = 4;
const SEALED: u8 = 5;
const LOST: u8 = 6;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).production_limits().begin().await;
    let Day { world, cluster, steps } = &day;
    let program = day.program(1, writes_and_reads);
    steps.wait_for(WRITTEN).await;
    let (chunk, [short, other]) = open_chunk(world, cluster);
    let masters = world.names(Role::Master);
    let client = ["c1".to_owned()];
    if plan::strikes(FaultClass::BlackHole) {
        world.hole(&masters, &client);
        world.hole(&client, &masters);
    }
    steps.reach(CUT_OFF);
    tokio::time::sleep(STORED).await;
    let disk = world.disks(&short)[0].clone();
    let path = replica_path(&disk, &chunk);
    let new = chunk.committed_len.div_ceil(BLOCK);
    rot(&disk, &path, new + world.rng("rot").below(FILE_BLOCKS));
    let short = [short];
    day.kill(&short);
    day.restart(&short).await;
    tokio::time::sleep(REGISTERED).await;
    // This also waits until the leader has compared the server's full report with its tables.
    cluster.converge(world).await;
    world.no_holes();
    steps.wait_for(COMMITTED).await;
    let now = cluster.calm_view(world).get::<Chunks>(&ChunkId(chunk.id)).expect("tables");
    let stored = disk.written(&path).map_or(0, |file| file.len() as u64).saturating_sub(DATA);
    if now.is_some_and(|chunk| stored < chunk.committed_len) {
        stats::count("replicas shorter than their chunk");
    }
    steps.reach(COMPARED);
    steps.wait_for(SEALED).await;
    chunks::check(world, cluster).await;
    day.kill(&[other]);
    steps.reach(LOST);
    program.ends(CONVERGED, "the files are not read").await;
}

async fn writes_and_reads(machine: Machine) -> [Arc<Client>; 2] {
    let client = machine.mount().await;
    make(&client, NAME).await;
    let handle = open(&client, NAME, READ_WRITE).await;
    machine.steps.reach(WRITTEN);
    machine.steps.wait_for(CUT_OFF).await;
    // The same bytes go to a new place in the chunk. The fsync ends when the masters answer again.
    calm(client.write(handle, 0, written(NAME).into()).await);
    calm(client.fsync(handle, false).await);
    machine.steps.reach(COMMITTED);
    machine.steps.wait_for(COMPARED).await;
    // The server with the short replica refuses this append. So the client gives the chunk up, and
    // the masters seal it.
    make(&client, LATER).await;
    machine.steps.reach(SEALED);
    machine.steps.wait_for(LOST).await;
    let other = machine.mount().await;
    for name in [NAME, LATER] {
        read(&other, name).await;
    }
    [client, other]
}
