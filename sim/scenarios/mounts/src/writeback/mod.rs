//! Written bytes reach the chunkservers and are committed in order, or the program gets an error.

mod error_reporting;
mod fewer_copies;
mod late_truncate;
mod missing_servers;
mod mutants;
mod overwritten;
mod rewrite_failed_bytes;
mod sealed_short;
mod servers_fail;
mod sparse_file;
mod synced_log;
mod truncate_during_sync;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        error_reporting::SCENARIO,
        error_reporting::FSYNC_ERRORS,
        servers_fail::SCENARIO,
        fewer_copies::SCENARIO,
        missing_servers::SCENARIO,
        sparse_file::SCENARIO,
        truncate_during_sync::SCENARIO,
        late_truncate::SCENARIO,
        synced_log::SCENARIO,
        synced_log::APPENDED,
        rewrite_failed_bytes::SCENARIO,
        sealed_short::SCENARIO,
        overwritten::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
