//! Random faults strike a whole cluster under a random workload, and all oracles watch.

pub(super) mod cluster_chaos;
pub mod damage_chaos;
pub(super) mod frame_chaos;
mod lease_races;
mod lock_turns;
mod members_chaos;
mod mutants;
pub(super) mod namespace_chaos;
mod raft_chaos;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        raft_chaos::SCENARIO,
        cluster_chaos::SCENARIO,
        namespace_chaos::SCENARIO,
        namespace_chaos::MEMBERS,
        damage_chaos::SCENARIO,
        frame_chaos::SCENARIO,
        members_chaos::SCENARIO,
        cluster_chaos::LONG,
        lease_races::SCENARIO,
        lock_turns::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
