//! The first master of a new cluster is killed before it has founded the cluster. Until then only
//! its disk holds the cluster's id and layout. Other masters have already asked to join.
//!
//! Checked: the cluster forms when the first master is back (O7). Not checked: a first master that
//! never comes back. In that case nothing is stored yet, and an operator can set up all masters
//! anew.

use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "founder_dies",
    about: "the first master is killed before the cluster is founded",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["founders killed", "clusters formed"],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).clients(0).prepare();
    let Day { world, cluster, .. } = &day;
    // The first master founds the cluster in a round of its background work. This fault point skips
    // every round.
    plan::choose_point("master: round skipped", Ratio::one_in(1));
    cluster.add(world);
    tokio::time::sleep(Duration::from_millis(world.rng("founder").range(500, 3_000))).await;
    if plan::strikes(FaultClass::Kill) {
        world.kill("m1");
        stats::count("founders killed");
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    // From now on no round is skipped.
    _ = world.heal().await;
    cluster.form(world).await;
    stats::count("clusters formed");
    cluster.converge(world).await;
}
