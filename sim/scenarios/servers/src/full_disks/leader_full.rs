//! Another program fills the disk of the leader, one of three masters, while a client makes files.
//! Later it frees the space.
//!
//! Checked: no call fails, another master leads, and the masters agree in the end (O3, O7). Not
//! checked: groups in which no majority has room (`master_full`), or in which all masters with room
//! have wrong clocks.

use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{make, read};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "leader_full",
    about: "the leader's disk fills up, and a master with room takes over unnoticed",
    seeds: 3,
    limit: Duration::from_secs(300),
    must_count: &[HANDED_OVER],
    run: |seed| Box::pin(run(seed)),
};

const HANDED_OVER: &str = "full leaders replaced";
// The steps.
const WRITING: u8 = 1;
const DONE: u8 = 2;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).clocks_off_ms(50).begin().await;
    let Day { world, cluster, steps } = &day;
    // A follower ends when its full disk cannot take the log, and the service manager starts it
    // again.
    mooseng_core::seam::spawn(world.clone().supervise());
    let program = day.program(1, writes);
    steps.wait_for(WRITING).await;
    let full = day.leader().await;
    let mut rng = world.rng("filler");
    world.disks(&full)[0].fill_after(rng.below(60));
    sleep(Duration::from_secs(8)).await;
    if day.leader().await == full {
        violation(
            Oracle::Availability,
            format!("{full} leads with a full disk, although the others have room"),
        );
    }
    stats::count(HANDED_OVER);
    steps.reach(DONE);
    program.ends(CONVERGED, "the files are not made").await;
    world.disks(&full)[0].relieve();
    cluster.converge(world).await;
}

async fn writes(machine: Machine) {
    let client = machine.mount().await;
    let mut names = Vec::new();
    machine.steps.reach(WRITING);
    while !machine.steps.is_reached(DONE) {
        names.push(format!("f{}", names.len()));
        make(&client, &names[names.len() - 1]).await;
        sleep(Duration::from_millis(20)).await;
    }
    let reader = machine.mount().await;
    for name in names {
        read(&reader, &name).await;
    }
}
