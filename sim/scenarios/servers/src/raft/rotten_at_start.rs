//! The table file of a master rots while it is down, so that it cannot open it. In half of the seeds it
//! was a leader with an entry that no other master has. A power loss may interrupt the repair.
//!
//! Checked (O4): it copies another master's tables, keeps its number, and agrees with the others. Not
//! checked: rot that a running master finds (`grey_masters`).

use mooseng_raft::TABLES;
use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_support::grey_faults::Witness;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const SCENARIO: Scenario = Scenario {
    name: "rotten_at_start",
    about: "a master cannot open its tables at a start, and rebuilds them under its old number",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &[REBUILT],
    run: |seed| Box::pin(run(seed)),
};

const REBUILT: &str = "tables rebuilt at a start";

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).chunkservers(2).clocks_off_ms(0).begin().await;
    let world = &day.world;
    let mut rng = world.rng("rot at a start");
    let witness = Witness::add(world, &day.cluster, 1).await;
    witness.fill_tables().await;

    let victim =
        if seed.is_multiple_of(2) { day.leader().await } else { day.followers().remove(0) };
    let number = day.cluster.get(&victim).expect("the master runs").node();
    let disk = world.disks(&victim).remove(0);
    let has_checkpoint = || disk.written(TABLES).map(drop).ok_or("no table file".to_owned());
    witness.works_until(CONVERGED, has_checkpoint).await;

    world.hole(std::slice::from_ref(&victim), &day.followers());
    _ = timeout(Duration::from_millis(50), witness.is_served(CONVERGED, "before the rot")).await;
    world.kill(&victim);
    world.no_holes();
    witness.is_served(CONVERGED, "without one master").await;

    let len = disk.written(TABLES).expect("a table file").len() as u64;
    (0..len).step_by(64).for_each(|offset| _ = disk.rot(TABLES, offset, 1));
    if rng.chance(1, 2) {
        world.restart(&victim).await;
        sleep(Duration::from_micros(rng.range(0, 30_000))).await;
        world.power_loss(&victim);
    }
    world.restart(&victim).await;

    let runs = || day.cluster.get(&victim).map(drop).ok_or(format!("{victim} does not run"));
    within("ms until a rotten master ran", CONVERGED, trace::now_ns(), runs).await;
    day.cluster.converge(world).await;

    let node = day.cluster.get(&victim).expect("the master runs");
    if node.node() != number {
        violation(Oracle::StateAgreement, format!("{victim} has rejoined as {}", node.node()));
    }
    stats::add(REBUILT, node.report().repairs);
}
