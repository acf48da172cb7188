//! [`super::cluster_chaos`] with more than crashes. Disks fail, fill up, rot, return wrong data or
//! are lost. Frames vanish, and clients are frozen until their sessions have expired. Masters and
//! chunkservers join, or come back with an empty disk. In a third of the runs the chunkservers
//! stand in racks.
//!
//! Checked: all that `cluster_chaos` checks, and O6 with every rotten shard repaired. The faults
//! stay within the budget of `world::damage`, so that no data is lost for good. Not checked: damage
//! beyond that budget (`too_many_disks_lost`).

use super::cluster_chaos;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Options;
use mooseng_sim_world::world::damage::DamageOptions;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "damage_chaos",
    about: "a cluster stores files while disks fail, rot and are lost, and machines come and go",
    seeds: 50,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::OPERATIONS,
        stats::FSYNCS,
        "blocks checked",
        "O6 chunks checked",
        "O6 racks checked",
        "damage: black hole",
        "damage: half open",
        "damage: fsync fails",
        "damage: write fails",
        "damage: reads fail",
        "damage: a master's disk fails",
        "damage: disk full",
        "damage: rot",
        "damage: misdirected writes",
        "damage: disk lost",
        "damage: old disk returns",
        "damage: client frozen",
        "damage: master wiped",
        "damage: master added",
        "damage: chunkserver added",
        "damage: misdirected reads",
        "damage: master lost its log",
        "damage: chunkserver drained",
        "damage: chunkserver long away",
        "chunkservers emptied",
        "fault: EIO on read",
        "fault: EIO on write",
        "fault: EIO on fsync",
        "fault: no space",
        "fault: misdirected write",
        "fault: misdirected read",
        "fault: bytes rotted",
        "fault: frame vanished",
    ],
    run: |seed| Box::pin(cluster_chaos::work(options(seed))),
};

pub fn options(seed: u64) -> Options {
    let drawn = cluster_chaos::options(seed);
    // One server more than the layout needs, so that another one can take the shards of a lost one.
    let parity = drawn.parity.max(1);
    let chunkservers = drawn.chunkservers.max(drawn.data + parity + 1);
    let damage = DamageOptions::draw(seed, (drawn.data, parity));
    let chaos_ms = drawn.chaos_ms * 2;
    let racks = *mooseng_sim_world::rng::Rng::new(seed).fork("racks").pick(&[0, 0, 0, 0, 2, 3]);
    Options { racks, parity, chunkservers, damage, chaos_ms, tiny: true, ..drawn }
}
