//! Two chunkservers are killed one after the other, and stay down until they are declared dead and
//! their chunks are repaired elsewhere. Then all files are removed. One server starts again, and
//! later the other one. They still have replicas of the deleted chunks.
//!
//! Checked: the masters tell each server to delete these replicas (O6), also while the other
//! server, with a replica of the same chunk, is still down. Not checked: other faults meanwhile
//! (`members_chaos`).

use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::ids::{ChunkId, Generation, ROOT, ServerId};
use mooseng_core::pb::ChunkState;
use mooseng_namespace::tables::{Chunks, Doomed};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, make, names};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::rows::{chunks_with_data, machine};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::World;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "stale_replicas_deleted",
    about: "a chunkserver comes back with replicas that have outlived their chunks",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &["replicas that outlived their chunks"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 12;
// Steps of the scenario: the files are made; both servers are dead and their chunks repaired; the
// files are removed.
const MADE: u8 = 1;
const REPAIRED: u8 = 2;
const REMOVED: u8 = 3;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(4).begin().await;
    let Day { world, cluster, steps } = &day;
    day.program(1, makes_and_removes);
    steps.wait_for(MADE).await;
    let homes = homes(world, cluster);
    for (server, name) in &homes {
        if plan::strikes(FaultClass::Kill) {
            world.kill(name);
            cluster.repaired(world, *server).await;
        }
    }
    steps.reach(REPAIRED);
    steps.wait_for(REMOVED).await;
    chunks_are_deleted(world, cluster).await;
    stats::add("replicas that outlived their chunks", outlived(world, cluster, None) as u64);
    // The server with the higher number starts first. In the masters' tables the replicas of the
    // other server come first, and cannot be deleted yet. They must not delay the deletion on this
    // server.
    let [(_, lower_machine), (higher, higher_machine)] = &homes;
    world.restart(higher_machine).await;
    replicas_are_deleted(world, cluster, *higher).await;
    world.restart(lower_machine).await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

/// O6: waits until all chunks are deleted. Open ones do not count, because a mount keeps one for
/// its next writes.
async fn chunks_are_deleted(world: &World, cluster: &Cluster) {
    within("ms until no chunk was left", CONVERGED, trace::now_ns(), || {
        let view = cluster.leader_view(world)?;
        let rows = view.range::<Chunks>(&ChunkId(0), None).flatten();
        let left = rows.filter(|(_, chunk)| chunk.state() != ChunkState::Open).count();
        if left == 0 { Ok(()) } else { Err(format!("{left} chunks are still there")) }
    })
    .await;
}

/// O6: waits until a server has deleted all replicas of deleted chunks.
async fn replicas_are_deleted(world: &World, cluster: &Cluster, server: ServerId) {
    within("ms until the one that came back was rid of them", CONVERGED, trace::now_ns(), || {
        match outlived(world, cluster, Some(server)) {
            0 => Ok(()),
            left => Err(format!("{left} replicas of deleted chunks are left on {server}")),
        }
    })
    .await;
}

async fn makes_and_removes(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let names = names(FILES);
    join_all(names.iter().map(|name| make(&client, name))).await;
    machine.steps.reach(MADE);
    machine.steps.wait_for(REPAIRED).await;
    let removed = join_all(names.iter().map(|name| client.unlink(ROOT, name.as_bytes())));
    removed.await.into_iter().for_each(calm);
    machine.steps.reach(REMOVED);
    client
}

/// The two servers of a chunk with data, in the order of their numbers, and their machines.
fn homes(world: &World, cluster: &Cluster) -> [(ServerId, String); 2] {
    let view = cluster.calm_view(world);
    let (_, mut servers) = chunks_with_data(&view).pop_first().expect("files were synced");
    servers.sort_unstable();
    let with_machine = |server| (server, machine(world, &view, server));
    [with_machine(servers[0]), with_machine(servers[1])]
}

/// Number of replicas that are left of deleted chunks, on this server or on all.
fn outlived(world: &World, cluster: &Cluster, on: Option<ServerId>) -> usize {
    let view = cluster.calm_view(world);
    let first = (ServerId(0), ChunkId(0), Generation(0));
    let rows = view.range::<Doomed>(&first, None).flatten();
    rows.filter(|((server, _, _), _)| on.is_none_or(|on| on == *server)).count()
}
