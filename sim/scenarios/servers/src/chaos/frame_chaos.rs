//! [`super::cluster_chaos`] in which every process runs and every link is whole. Instead, single
//! requests and replies are often lost, doubled and late, connections break, handlers are dropped,
//! and wall clocks jump.
//!
//! Checked: all that `cluster_chaos` checks. As every machine goes on sending, no session expires
//! and no chunkserver is declared dead (O7). Not checked: machines that are down or cut off
//! (`cluster_chaos`).

use super::cluster_chaos;
use mooseng_sim_support::strikes::frequent_frame_faults;
use mooseng_sim_world::oracles::none_expires::NoneExpires;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::{FaultKind, Options};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "frame_chaos",
    about: "a whole cluster stores files while frames, connections, handlers and wall clocks fail",
    seeds: 24,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::OPERATIONS,
        stats::FSYNCS,
        "blocks checked",
        "O6 chunks checked",
        "O13 commits checked",
        "O13 chunk syncs checked",
        "fault: request lost",
        "fault: reply lost",
        "fault: frame doubled",
        "fault: frame delayed",
        "fault: connection cut",
        "fault: handler dropped",
        "fault: clock step",
    ],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let drawn = cluster_chaos::options(seed).with_disks();
    let mut rng = Rng::new(seed).fork("frame options");
    let net = frequent_frame_faults(&mut rng, &drawn.net);
    let mut faults = drawn.faults.clone();
    faults.kinds = Vec::from_iter(rng.chance(2, 3).then_some(FaultKind::ClockStep));
    faults.pause_ms = rng.range(50, 300);
    cluster_chaos::work_with(Options { net, faults, ..drawn }, |world, cluster| {
        cluster.appliers.add(Arc::new(NoneExpires(world.frames.clone())));
    })
    .await;
}
