//! The leader is cut off. With odd seeds it no longer reaches the other masters, but still reaches
//! all other machines. With even seeds the mount is the only machine that it reaches.
//!
//! Checked (O7): chunkservers and a mount that reaches them find the next leader, although the old
//! one goes on answering. So a writer that needs one chunk after the other goes on, and no server
//! is declared dead. A mount that is alone with the old leader waits, and its calls do not end in
//! ENOSPC. Not checked: other faults meanwhile.

use mooseng_client::Client;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CLIENTS, CONVERGED};
use mooseng_sim_world::oracles::none_expires::NoneExpires;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "leader_cut_off",
    about: "a leader is cut off and goes on answering: clients and servers leave it",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["chunks written beside an old leader", "writes that waited for the others"],
    run: |seed| Box::pin(run(seed)),
};

/// A whole chunk under small limits.
const BYTES: usize = 256 << 10;
const ROUNDS: u64 = 24;
/// How long the leader is cut off: longer than a chunkserver may be silent, and than a mount waits
/// for space.
const AWAY: Duration = Duration::from_secs(15);
// Steps of the scenario: the file is open; the leader is cut off.
const READY: u8 = 1;
const CUT: u8 = 2;

async fn run(seed: u64) {
    let alone = seed.is_multiple_of(2);
    let calm = CalmDay::new(seed).masters(3);
    // A mount that is alone with the leader keeps its session only under production limits.
    let calm = if alone { calm.production_limits() } else { calm };
    let day = calm.prepare();
    let Day { world, cluster, steps } = &day;
    cluster.appliers.add(Arc::new(NoneExpires(world.frames.clone())));
    day.form().await;
    let writer = day.program(1, move |machine| writes_chunks(machine, alone));
    steps.wait_for(READY).await;
    let mut cut_off = vec![cluster.leader_name(world).expect("the cluster has formed")];
    let mut others = day.followers();
    if alone {
        cut_off.push("c1".to_owned());
        others = world.all_names();
        others.retain(|name| !cut_off.contains(name));
    }
    if plan::strikes(FaultClass::Partition) {
        world.cut(&cut_off, &others);
    }
    steps.reach(CUT);
    tokio::time::sleep(AWAY).await;
    world.join(&cut_off, &others);
    writer.ends(CONVERGED, "the writer does not end").await;
    cluster.converge(world).await;
}

/// Fills one chunk after the other. Only a mount that is alone with the old leader may have to
/// wait.
async fn writes_chunks(machine: Machine, alone: bool) -> Arc<Client> {
    let client = machine.mount().await;
    let (_, handle) = create(&client, "file").await;
    machine.steps.reach(READY);
    machine.steps.wait_for(CUT).await;
    for round in 0..ROUNDS {
        let began = trace::now_ns();
        calm(client.write(handle, round * BYTES as u64, vec![7; BYTES].into()).await);
        calm(client.fsync(handle, false).await);
        let took = Duration::from_nanos(trace::now_ns() - began);
        match (alone, took > CLIENTS) {
            (false, true) => violation(
                Oracle::Availability,
                format!(
                    "writing a chunk takes {took:?}, although the mount reaches the next leader"
                ),
            ),
            (false, false) => stats::count("chunks written beside an old leader"),
            (true, true) => stats::count("writes that waited for the others"),
            (true, false) => {}
        }
        tokio::time::sleep(AWAY / ROUNDS as u32).await;
    }
    client
}
