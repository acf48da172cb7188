//! A chunkserver dies while the leader, whose disk is slow, has many removed files to purge.
//!
//! Checked: the leader declares the server dead in time, although each round of its background work
//! takes so long that the leader could take it for a stall of its own process (O7). Not checked:
//! the repairs that follow (`damage_chaos`).

use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::ids::{ROOT, ServerId};
use mooseng_core::pb::ServerState;
use mooseng_namespace::tables::{Orphans, Servers};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create, names};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "server_dies_during_purge",
    about: "a chunkserver dies while the leader, on a slow disk, purges many removed files",
    seeds: 2,
    limit: Duration::from_secs(900),
    must_count: &["servers declared dead", "files not yet purged then"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 200;
/// Pieces of each file. One step of a purge frees some of them.
const PIECES: u64 = 16;
/// Longest time that a call of the leader's disk takes, milliseconds.
const SLOW_MS: u64 = 300;
/// How long the scenario waits for each of its steps: removing the files takes long while that disk
/// is slow.
const PATIENCE: Duration = Duration::from_secs(400);
// Steps of the scenario: the files are made; the disk is slow; the files are removed.
const MADE: u8 = 1;
const SLOW: u8 = 2;
const REMOVED: u8 = 3;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).copies(1).patience(PATIENCE).begin().await;
    let Day { world, cluster, steps } = &day;
    day.program(1, makes_and_removes);
    steps.wait_for(MADE).await;
    let disk = world.disks("m1")[0].clone();
    if plan::strikes(FaultClass::SlowDisk) {
        disk.set_faults(|faults| {
            faults.slow = Ratio::one_in(1);
            faults.slow_ms_max = SLOW_MS;
        });
    }
    steps.reach(SLOW);
    steps.wait_for(REMOVED).await;
    let killed = world.rng("away").pick(&world.names(Role::Chunkserver)).clone();
    if plan::strikes(FaultClass::Kill) {
        world.kill(&killed);
    }
    let dead = || {
        let leader = cluster.leader(world).ok_or("no leader")?;
        let view = leader.view();
        let rows = view.range::<Servers>(&ServerId(0), None);
        let dead = rows.flatten().any(|(_, row)| row.state() == ServerState::Dead);
        dead.then_some(()).ok_or_else(|| format!("{killed} is not declared dead"))
    };
    // The leader may first have to end one or two rounds, which take a few seconds each.
    let bound = world.limits().server_dead + Duration::from_secs(15);
    within("ms until a server was declared dead", bound, trace::now_ns(), dead).await;
    stats::count("servers declared dead");
    let view = cluster.leader(world).map(|leader| leader.view());
    let left = view.map_or(0, |view| view.range::<Orphans>(&Default::default(), None).count());
    stats::add("files not yet purged then", left as u64);
    disk.set_faults(|faults| faults.slow = Ratio::NEVER);
    world.restart(&killed).await;
    cluster.converge(world).await;
}

/// Makes files, and removes them all at once when the leader's disk is slow.
async fn makes_and_removes(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let names = names(FILES);
    join_all(names.iter().map(|name| make(&client, name))).await;
    machine.steps.reach(MADE);
    machine.steps.wait_for(SLOW).await;
    let removed = names.iter().map(|name| client.unlink(ROOT, name.as_bytes()));
    join_all(removed).await.into_iter().for_each(calm);
    machine.steps.reach(REMOVED);
    client
}

/// Makes a file of many small pieces with holes between them.
async fn make(client: &Arc<Client>, name: &str) {
    let (_, handle) = create(client, name).await;
    for piece in 0..PIECES {
        calm(client.write(handle, piece * 10_000, vec![1].into()).await);
    }
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
}
