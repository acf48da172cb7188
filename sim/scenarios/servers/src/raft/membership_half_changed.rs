//! Replacing one of three masters takes two steps, and adding a master takes one. While the
//! cluster forms, and then while a wiped master rejoins, the leader gives such changes up again and
//! again, as if it had been killed.
//!
//! Checked: the leader completes each change, so that one master of three may be lost afterwards
//! (O7). Not checked: other faults meanwhile (`members_chaos`).

use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "membership_half_changed",
    about: "changes of the masters' membership are given up half way: the leader completes them",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["fault: point raft: change of members given up", "masters lost afterwards"],
    run: |seed| Box::pin(run(seed)),
};

/// A majority must follow a leader again within this time.
const SOON: Duration = Duration::from_secs(3);

async fn run(seed: u64) {
    let calm = CalmDay::new(seed).masters(3).chunkservers(1).copies(1);
    // Messages take so long that a change is not complete when the fault point makes the master
    // give up.
    let calm = calm.latency_us(4_000, 15_000).drawn_clients().drawn_limits();
    let day = calm.prepare();
    let Day { world, cluster, .. } = &day;
    plan::choose_point("raft: change of members given up", Ratio::one_in(2));
    day.form().await;
    cluster.converge(world).await;
    if plan::strikes(FaultClass::MasterWiped) {
        let mut rng = world.rng("wiped");
        let wiped = rng.pick(&world.names(Role::Master)).clone();
        world.power_loss(&wiped);
        world.empty_disk(&wiped, rng.u64());
        world.restart(&wiped).await;
        tokio::time::sleep(SOON).await;
    }

    plan::healed();
    cluster.converge(world).await;
    let away = world.rng("away").pick(&world.names(Role::Master)).clone();
    if plan::strikes(FaultClass::Kill) {
        world.kill(&away);
        stats::count("masters lost afterwards");
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    cluster.has_quorum(world, SOON).await;
    world.restart(&away).await;
    cluster.converge(world).await;
}
