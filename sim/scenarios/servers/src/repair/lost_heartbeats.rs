//! `cluster_chaos` whose only faults are lost heartbeats of chunkservers, up to eight in a row,
//! again and again.
//!
//! Checked: all that `cluster_chaos` checks. No chunkserver is declared dead, because that takes
//! the time of twelve heartbeats (O7). Not checked: other lost frames (`frame_chaos`).

use crate::chaos::cluster_chaos;
use mooseng_sim_world::oracles::none_expires::NoneExpires;
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::{NetOptions, Options};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "lost_heartbeats",
    about: "heartbeats are lost many in a row, and no chunkserver is declared dead for it",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &[stats::OPERATIONS, stats::FSYNCS, "O6 chunks checked", "fault: request lost"],
    run: |seed| Box::pin(run(seed)),
};

/// Most heartbeats that are lost in a row. Each costs at most half a second, and the next one may
/// reach a master that does not lead. With the pause before the first heartbeat all this takes at
/// least a second less than `server_dead`, which is 6 s.
const LOST_MAX: u32 = 8;

async fn run(seed: u64) {
    let drawn = cluster_chaos::options(seed).calm();
    let mut rng = Rng::new(seed).fork("heartbeats");
    let lose = Ratio::one_in(rng.range(1, 6) as u32);
    let lost_in_a_row = rng.range(u64::from(LOST_MAX) - 2, u64::from(LOST_MAX) + 1) as u32;
    let only = vec!["Heartbeat".to_owned()];
    let net = NetOptions { lose, lost_in_a_row, only, ..drawn.net.clone() };
    let masters = drawn.masters.max(3);
    let chunkservers = drawn.chunkservers.max(drawn.parity + 2);
    // One and a half to two times as long as a silent server takes to be declared dead.
    let chaos_ms = rng.range(9_000, 13_000);
    let options = Options { masters, chunkservers, net, chaos_ms, tiny: true, ..drawn };
    cluster_chaos::work_with(options, |world, cluster| {
        cluster.appliers.add(Arc::new(NoneExpires(world.frames.clone())));
    })
    .await;
}
