//! The leader of five masters hands over to a follower, several times in a row. The follower needs
//! the vote of a master that is still bound by its promise to the old leader.
//!
//! Checked (O7): the chosen follower is the next leader, within one election timeout. Not checked:
//! the reasons for a handover (`wrong_clock`, `region_order`).

use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "handovers",
    about: "the leader of five masters hands over, and the chosen follower leads next",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &[HANDOVERS],
    run: |seed| Box::pin(run(seed)),
};

const HANDOVERS: &str = "handovers to a chosen master";

async fn run(seed: u64) {
    let plan = CalmDay::new(seed).masters(5).chunkservers(1).copies(1);
    let day = plan.clocks_off_ms(0).latency_us(100, 500).begin().await;
    let mut rng = day.world.rng("successors");

    for _ in 0..3 {
        let successor = rng.pick(&day.followers()).clone();
        hand_over(&day, &successor).await;
        stats::count(HANDOVERS);
    }
}

/// O7: makes `successor` the leader. The clocks must agree, and the network must be fast.
pub(crate) async fn hand_over(day: &Day, successor: &str) {
    let Day { world, cluster, .. } = day;
    // The leader hands over only to a follower whose clock and log it knows.
    sleep(Duration::from_secs(2)).await;
    let leader = day.leader().await;
    if leader == successor {
        return;
    }

    let from = cluster.get(&leader).expect("the leader runs");
    let to = cluster.get(successor).expect("the successor runs");
    let node = to.node();
    let began = trace::now_ns();
    world.run_on(&leader, async move { from.hand_over(node).await }).await;

    let leads = || to.is_leader().then_some(()).ok_or(format!("{successor} does not lead"));
    within("ms until the chosen master led", world.limits().election_max, began, leads).await;
}
