//! `cluster_chaos` in which only two kinds of calls fail: those by which masters and chunkservers
//! tell each other their state, and appends. Connections break at these calls, and their handlers
//! are dropped. So clients give chunks up, and the masters seal them. One or two leaders die early
//! on.
//!
//! Checked: all that `cluster_chaos` checks, above all convergence (O6, O7): what a lost call
//! should have told is told again later. Not checked: faults of other calls (`frame_chaos`);
//! crashes of other machines (`cluster_chaos`).

use crate::chaos::cluster_chaos;
use mooseng_core::seam;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::{NetOptions, Options, World};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "lost_reports",
    about: "chunks are sealed and leaders change, but the calls that report this are lost",
    seeds: 8,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::OPERATIONS,
        stats::FSYNCS,
        "O6 chunks checked",
        "fault: leader killed",
        "fault: handler dropped",
        "fault: connection cut",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// Calls that tell the state of a machine, and Append: when an append fails, its writer gives the
/// chunk up.
const CALLS: [&str; 6] = ["Heartbeat", "Digests", "Report", "ReportChunk", "Seal", "Append"];

async fn run(seed: u64) {
    let drawn = cluster_chaos::options(seed);
    let mut rng = Rng::new(seed).fork("lost words");
    let only = CALLS.map(str::to_owned).to_vec();
    let cut = Ratio::one_in(rng.range(4, 12) as u32);
    let cancel = Ratio::one_in(1);
    let never = Ratio::NEVER;
    let net = drawn.net.clone();
    let net = NetOptions { lose: never, duplicate: never, delay: never, cut, cancel, only, ..net };
    let masters = 3;
    let chunkservers = drawn.chunkservers.max(drawn.parity + 2);
    let mut options = Options { masters, chunkservers, net, ..drawn };
    options.faults.kinds.clear();
    options.points = false;
    // With small limits the chunkservers' frequent full reports would soon make up for all lost
    // calls.
    options.tiny = false;
    cluster_chaos::work_with(options, |world, cluster| {
        seam::spawn(kill_leaders(world.clone(), cluster.clone(), rng));
    })
    .await;
}

/// Kills one or two leaders early on, so that the calls to and from the next leader fail for most
/// of the run.
async fn kill_leaders(world: Arc<World>, cluster: Cluster, mut rng: Rng) {
    for _ in 0..rng.range(1, 3) {
        tokio::time::sleep(Duration::from_millis(rng.range(300, 1500))).await;
        let leader = cluster.leader_name(&world).filter(|_| plan::strikes(FaultClass::Kill));
        let Some(leader) = leader.filter(|_| !world.frames.is_quiet()) else { continue };
        stats::count("fault: leader killed");
        world.kill(&leader);
        tokio::time::sleep(Duration::from_millis(rng.range(50, 500))).await;
        world.restart(&leader).await;
    }
}
