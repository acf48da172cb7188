//! [`super::cluster_chaos`] whose only faults are that masters and chunkservers come and go, often.
//! Chunkservers are away until they are declared dead, lose their disk, return with an old one, are
//! drained, or join. Masters join, or lose their disk or their log.
//!
//! Checked: all that `cluster_chaos` checks. Not checked: the same with other faults at the same
//! time (`damage_chaos`).

use super::cluster_chaos;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Options;
use mooseng_sim_world::world::damage::{DamageKind, DamageOptions};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "members_chaos",
    about: "a whole cluster stores files while masters and chunkservers come and go",
    seeds: 8,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::OPERATIONS,
        stats::FSYNCS,
        "blocks checked",
        "O6 chunks checked",
        "damage: disk lost",
        "damage: old disk returns",
        "damage: master wiped",
        "damage: master added",
        "damage: chunkserver added",
        "damage: master lost its log",
        "damage: chunkserver drained",
        "damage: chunkserver long away",
        "chunkservers emptied",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// Kinds of damage in this scenario.
const KINDS: [DamageKind; 8] = [
    DamageKind::LoseDisk,
    DamageKind::OldDisk,
    DamageKind::LoseMaster,
    DamageKind::BareMaster,
    DamageKind::AddMaster,
    DamageKind::AddServer,
    DamageKind::Drain,
    DamageKind::LongAway,
];

async fn run(seed: u64) {
    let drawn = cluster_chaos::options(seed).calm().with_points();
    let parity = drawn.parity.max(1);
    let chunkservers = drawn.chunkservers.max(drawn.data + parity + 1);
    let mut rng = Rng::new(seed).fork("members options");
    // Each kind is off in a third of the runs.
    let mut kinds = KINDS.to_vec();
    kinds.retain(|_| rng.chance(2, 3));
    let victims = DamageOptions::draw(seed, (drawn.data, parity)).victims;
    let damage = DamageOptions { pause_ms: rng.range(300, 1_500), kinds, victims };
    // Several times as long as a silent server takes to be declared dead.
    let chaos_ms = rng.range(15_000, 30_000);
    let options = Options { parity, chunkservers, damage, chaos_ms, tiny: true, ..drawn };
    cluster_chaos::work(options).await;
}
