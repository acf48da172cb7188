//! The leader of five masters hands over to a follower, several times in a row. The follower needs
//! the vote of a master that is still bound by its promise to the old leader.
//!
//! Checked (O7): the chosen follower is the next leader, within one election timeout. Not checked:
//! the reasons for a handover (`wrong_clock`, `region_order`).

use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;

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
        day.hand_over(&successor).await;
        stats::count(HANDOVERS);
    }
}
