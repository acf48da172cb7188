//! Chunkservers die, drain and return. The leader repairs their chunks and deletes stale replicas.

mod drain_under_reader;
mod honest_status;
mod last_copy;
mod lost_heartbeats;
mod lost_reports;
mod mutants;
pub(super) mod open_chunk_repaired;
mod outage_events;
mod rack_outage;
mod remove_lost_server;
mod repair_target_replaced;
mod replaced_disk_returns;
mod server_dies_during_purge;
mod stale_replicas_deleted;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        lost_reports::SCENARIO,
        lost_heartbeats::SCENARIO,
        open_chunk_repaired::SCENARIO,
        rack_outage::SCENARIO,
        drain_under_reader::SCENARIO,
        stale_replicas_deleted::SCENARIO,
        remove_lost_server::SCENARIO,
        repair_target_replaced::SCENARIO,
        replaced_disk_returns::SCENARIO,
        server_dies_during_purge::SCENARIO,
        honest_status::SCENARIO,
        outage_events::SCENARIO,
        last_copy::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
