//! The disks of masters or chunkservers fill up, and get space again.

mod follower_full;
mod follower_votes;
mod leader_full;
mod master_full;
mod mutants;
mod quota_neighbour;
mod servers_full;
mod servers_full_then_freed;
pub mod uneven_servers;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        servers_full::SCENARIO,
        master_full::SCENARIO,
        master_full::TIGHT,
        master_full::OVERLAY,
        master_full::OVERSTATED,
        master_full::QUOTA,
        master_full::UNEQUAL,
        master_full::BACKLOG,
        leader_full::SCENARIO,
        follower_full::SCENARIO,
        follower_votes::SCENARIO,
        servers_full_then_freed::SCENARIO,
        servers_full_then_freed::QUOTA,
        quota_neighbour::SCENARIO,
        uneven_servers::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
