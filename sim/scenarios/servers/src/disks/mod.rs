//! Disks rot, hang, are slow, are lost, or move to other machines.

mod ailing_disks;
mod bad_disks;
mod drained_disk;
mod duties;
mod hung_disk;
mod hung_disk_repaired;
mod local_cache;
mod master_disk_damage;
pub mod moved_disks;
mod mutants;
mod rotten_and_absent_shard;
mod single_fault;
mod slow_server_start;
mod stage;
mod tiers;
mod too_many_disks_lost;
mod unmounted_disks;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        single_fault::SCENARIO,
        rotten_and_absent_shard::SCENARIO,
        hung_disk::SCENARIO,
        hung_disk_repaired::SCENARIO,
        slow_server_start::SCENARIO,
        moved_disks::SCENARIO,
        moved_disks::FAST_DISKS,
        moved_disks::UNREPORTED,
        drained_disk::SCENARIO,
        too_many_disks_lost::SCENARIO,
        master_disk_damage::SCENARIO,
        local_cache::SCENARIO,
        unmounted_disks::SCENARIO,
        bad_disks::SCENARIO,
        ailing_disks::SCENARIO,
        duties::SCENARIO,
        tiers::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
