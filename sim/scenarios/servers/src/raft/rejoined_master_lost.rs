//! One of three masters loses its disk, and rejoins the group under another number. Its machine
//! loses power just as the new member begins to vote.
//!
//! Checked: the other two masters go on, and can still change the membership (O7). When the machine
//! is back with another disk, its master rejoins. Not checked: other faults meanwhile
//! (`members_chaos`).

use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_world::oracles::liveness::{CONVERGED, LEADER, within};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "rejoined_master_lost",
    about: "a master that has rejoined is lost as soon as it votes: the other two go on",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["masters lost again"],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let calm = CalmDay::new(seed).masters(3).chunkservers(1).copies(1);
    let day = calm.drawn_clients().drawn_limits().begin().await;
    let Day { world, cluster, .. } = &day;
    let mut rng = world.rng("lost");
    let lost = rng.pick(&world.names(Role::Master)).clone();
    if !plan::strikes(FaultClass::MasterWiped) {
        return;
    }
    let members = || cluster.leader(world).map(|leader| leader.members()).unwrap_or_default();
    let highest = members().iter().map(|member| member.node).max();
    world.power_loss(&lost);
    world.empty_disk(&lost, rng.u64());
    world.restart(&lost).await;
    let votes = || {
        // A new member gets a higher number than all earlier ones.
        let voters = members().into_iter().filter(|member| member.voter);
        let votes = voters.map(|member| member.node).max() > highest;
        votes.then_some(()).ok_or_else(|| format!("{lost} does not vote again"))
    };
    within("ms until it voted again", CONVERGED, trace::now_ns(), votes).await;
    tokio::time::sleep(Duration::from_millis(rng.below(100))).await;
    world.power_loss(&lost);
    stats::count("masters lost again");
    cluster.has_quorum(world, LEADER).await;
    world.empty_disk(&lost, rng.u64());
    world.restart(&lost).await;
    cluster.converge(world).await;
}
