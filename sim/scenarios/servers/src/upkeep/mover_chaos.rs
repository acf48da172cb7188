//! `cluster_chaos` with movers, in a class that converts all data to another layout after a second
//! or two. Half of the runs have a trash.
//!
//! Checked: all that `cluster_chaos` checks, so that no mount notices a move under any of its
//! faults.

use crate::chaos::cluster_chaos;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_core::{marks, seam};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::{Options, World};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "mover_chaos",
    about: "the mover converts and compacts through kills, power losses and partitions",
    seeds: 8,
    limit: Duration::from_secs(600),
    must_count: &[stats::OPERATIONS, "blocks checked", MOVED, "fault: kill"],
    run: |seed| Box::pin(run(seed)),
};

const MOVED: &str = "references moved";

async fn run(seed: u64) {
    let drawn = cluster_chaos::options(seed).with_disks();
    // Both layouts survive the same losses, for which the faults have their budget.
    let later = pb::Layout { data: if drawn.data == 1 { 2 } else { 1 }, parity: drawn.parity };
    let chunkservers = drawn.chunkservers.max(later.data + later.parity + 1);
    let trash_s = if seed.is_multiple_of(2) { 3 } else { 0 };
    let options =
        Options { chunkservers, trash_s, tiny: true, chaos_ms: drawn.chaos_ms * 2, ..drawn };
    cluster_chaos::work_with(options, |world, cluster| {
        cluster.start_movers();
        seam::spawn(let_data_age(world.clone(), cluster.clone(), later));
    })
    .await;
    stats::add(MOVED, marks::hits().get(MOVED).copied().unwrap_or(0));
}

async fn let_data_age(world: Arc<World>, cluster: Cluster, later: pb::Layout) {
    let request = pb::CreateClassRequest {
        name: mooseng_namespace::DEFAULT_CLASS.to_owned(),
        layout: Some(pb::Layout { data: world.options.data, parity: world.options.parity }),
        after: Some(pb::Aging { ms: world.rng("age").range(200, 2_000), layout: Some(later) }),
        policy: None,
        ..Default::default()
    };
    while cluster.administer(&world, Call::CreateClass(request.clone())).await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
