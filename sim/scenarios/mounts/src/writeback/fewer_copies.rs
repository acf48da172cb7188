//! Files should have three copies, but two of the four chunkservers are down, and the disks of the
//! other two are slow. Then the two servers start again, and the writer goes on.
//!
//! Checked: meanwhile the writer goes on with two copies and without an error, although each flush
//! takes long (O7). Afterwards everything soon has three copies, also files that are written then
//! (O7). Files hold what was written (O3). Not checked: other faults.

use mooseng_client::Client;
use mooseng_namespace::tables::Degraded;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create, make, names, read};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::{Role, World};
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "fewer_copies",
    about: "two of four chunkservers are down while a writer wants three copies, and come back",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &["flushes with two copies", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

const DEADLINE_S: u64 = 12;
/// One flush: several appends to more than one chunk.
const BYTES: usize = 400_000;
/// Few enough that the masters seal a chunk with too few copies before the writer has filled it.
const FEW_BYTES: usize = 5_000;
const FLUSHES: u64 = 3;
/// Longest time that a call on a slow disk takes, milliseconds.
const SLOW_MS: u64 = 100;
/// Pause between write and fsync. After it the chunkservers have the bytes, and the masters may
/// have sealed the chunk.
const PAUSE: Duration = Duration::from_secs(2);
// Steps of the scenario: the client is mounted; two servers are down; the client has written with
// two copies; everything has three copies.
const READY: u8 = 1;
const FEWER: u8 = 2;
const FLUSHED: u8 = 3;
const WHOLE: u8 = 4;

async fn run(seed: u64) {
    let calm = CalmDay::new(seed).chunkservers(4).copies(3).deadline_s(DEADLINE_S);
    let day = calm.begin().await;
    let Day { world, cluster, steps } = &day;
    let writer = day.program(1, writes);
    steps.wait_for(READY).await;
    let mut servers = world.names(Role::Chunkserver);
    world.rng("away").shuffle(&mut servers);
    let (away, slow) = servers.split_at(2);
    day.kill(away);
    // By then the masters have noticed, and use only the other two for new chunks.
    tokio::time::sleep(world.limits().server_suspect + Duration::from_secs(1)).await;
    set_slow(world, slow, plan::strikes(FaultClass::SlowDisk));
    steps.reach(FEWER);
    steps.wait_for(FLUSHED).await;
    set_slow(world, slow, false);
    day.restart(away).await;
    cluster.converge(world).await;
    tokio::time::sleep(2 * PAUSE).await;
    if cluster.calm_view(world).range::<Degraded>(&Default::default(), None).next().is_some() {
        violation(Oracle::Availability, "a new chunk has too few copies, although all servers run");
    }
    steps.reach(WHOLE);
    writer.ends(CONVERGED, "the files are not read").await;
}

/// Writes while two servers are down, and goes on until everything has three copies.
async fn writes(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    machine.steps.reach(READY);
    machine.steps.wait_for(FEWER).await;
    for _ in 0..FLUSHES {
        append(&client, "large", BYTES, Duration::ZERO).await;
        stats::count("flushes with two copies");
    }
    machine.steps.reach(FLUSHED);
    let mut files = 0;
    while !machine.steps.is_reached(WHOLE) {
        make(&client, &format!("f{files}")).await;
        append(&client, "later", FEW_BYTES, PAUSE).await;
        files += 1;
    }
    let other = machine.mount().await;
    for name in names(files) {
        read(&other, &name).await;
    }
    client
}

/// Writes at the end of a file, and syncs it after a pause.
async fn append(client: &Arc<Client>, name: &str, bytes: usize, pause: Duration) {
    let (attr, handle) = create(client, name).await;
    calm(client.write(handle, attr.size, vec![1; bytes].into()).await);
    tokio::time::sleep(pause).await;
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
}

/// Makes the disks of these servers slow, or quick again.
fn set_slow(world: &World, servers: &[String], slow: bool) {
    let calls = if slow { Ratio::one_in(1) } else { Ratio::NEVER };
    for disk in servers.iter().flat_map(|name| world.disks(name)) {
        disk.set_faults(|faults| (faults.slow, faults.slow_ms_max) = (calls, SLOW_MS));
    }
}
