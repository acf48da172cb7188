//! The group of masters: elections, Raft snapshots, membership, clocks and upgrades.

mod deposed_leader;
mod failover;
mod founder_dies;
mod grey_masters;
mod handovers;
mod leader_cut_off;
mod leader_lease;
mod membership_half_changed;
mod mutants;
mod paused_leader;
mod rejoined_master_lost;
mod removed_master;
mod rotten_at_start;
mod rotten_last_entry;
mod small_raft;
mod snapshot_catch_up;
mod upgrade;
mod wrong_clock;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        failover::SCENARIO,
        small_raft::SCENARIO,
        snapshot_catch_up::SCENARIO,
        deposed_leader::SCENARIO,
        deposed_leader::ALONE,
        leader_cut_off::SCENARIO,
        paused_leader::SCENARIO,
        founder_dies::SCENARIO,
        membership_half_changed::SCENARIO,
        rejoined_master_lost::SCENARIO,
        removed_master::SCENARIO,
        removed_master::TWO_AT_ONCE,
        removed_master::TWO_BESIDE_DEAD,
        removed_master::INTERRUPTED,
        removed_master::LAST_VOTER,
        wrong_clock::SCENARIO,
        upgrade::SCENARIO,
        leader_lease::SCENARIO,
        handovers::SCENARIO,
        rotten_at_start::SCENARIO,
        rotten_last_entry::SCENARIO,
        grey_masters::SCENARIO,
        grey_masters::DISKS_SLOW_IN_TURN,
        grey_masters::FAULT_DURING_REST,
        grey_masters::COLD_ROT,
    ],
    planted: mutants::ALL,
    shares: &[failover::GAPS],
};
