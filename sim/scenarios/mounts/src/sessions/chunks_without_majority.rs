//! The leader is without the other masters for ten times as long as an operation may take.
//! Meanwhile a mount's chunk has failed, and the mount asks the leader for another one again and
//! again. When the other masters are back, the leader commits all of these requests.
//!
//! Checked: the mount can write again (O7), and soon it has at most one open chunk, because a
//! session may have only few of them (O6). Not checked: other faults.

use mooseng_client::Client;
use mooseng_namespace::tables::OpenChunks;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "chunks_without_majority",
    about: "a mount asks a leader without a quorum for chunks again and again: one stays open",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &["writes that failed", "written again"],
    run: |seed| Box::pin(run(seed)),
};

/// Bytes of each write: too many for an inline piece, few enough for one append.
const BYTES: usize = 20_000;
/// How long an operation of the mount may take.
const DEADLINE_S: u64 = 4;
/// How long the leader is without the other masters.
const AWAY: Duration = Duration::from_secs(40);
// Steps of the scenario: the file is written; the leader is alone; the other masters are back.
const WRITTEN: u8 = 1;
const ALONE: u8 = 2;
const BACK: u8 = 3;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).deadline_s(DEADLINE_S).begin().await;
    let Day { world, cluster, steps } = &day;
    let writer = day.program(1, writes_on);
    steps.wait_for(WRITTEN).await;
    let others = day.followers();
    if plan::strikes(FaultClass::Kill) {
        others.iter().for_each(|name| world.kill(name));
        // A restarted chunkserver has another incarnation, so the mount gives its open chunk up
        // (invariant A1).
        for name in world.names(Role::Chunkserver) {
            world.kill(&name);
            world.restart(&name).await;
        }
    }
    steps.reach(ALONE);
    tokio::time::sleep(AWAY).await;
    day.restart(&others).await;
    steps.reach(BACK);
    writer.ends(CONVERGED, "all masters are back, and the file still cannot be written").await;
    let at_most_one = || {
        let leader = cluster.leader(world).ok_or("no leader")?;
        let open = leader.view().range::<OpenChunks>(&Default::default(), None).count();
        if open <= 1 { Ok(()) } else { Err(format!("one writer has {open} open chunks")) }
    };
    within("ms until few chunks were open", Duration::from_secs(10), trace::now_ns(), at_most_one)
        .await;
    cluster.converge(world).await;
}

/// Writes to one file as long as the leader is alone, and then repeats fsync until it succeeds.
async fn writes_on(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let (_, handle) = create(&client, "file").await;
    calm(client.write(handle, 0, vec![1; BYTES].into()).await);
    calm(client.fsync(handle, false).await);
    machine.steps.reach(WRITTEN);
    machine.steps.wait_for(ALONE).await;
    while !machine.steps.is_reached(BACK) {
        let _ = client.write(handle, 0, vec![2; BYTES].into()).await;
        if client.fsync(handle, false).await.is_err() {
            stats::count("writes that failed");
        }
    }
    while client.fsync(handle, false).await.is_err() {}
    stats::count("written again");
    client
}
