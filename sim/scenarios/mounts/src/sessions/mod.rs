//! Sessions expire, operations are given up, and open files must stay pinned.

mod chunks_without_majority;
mod expired_session_truncate;
mod expired_session_writes;
mod frozen_close;
mod given_up_operations;
mod mutants;
mod network_gaps;
mod open_across_sessions;
mod outage_during_job;
mod pin_after_election;
mod refused_clones;
mod reopen_while_unpinned;
mod session_answer_lost;
mod sessions_without_majority;
mod write_after_sleep;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        session_answer_lost::SCENARIO,
        write_after_sleep::SCENARIO,
        expired_session_writes::SCENARIO,
        frozen_close::SCENARIO,
        network_gaps::SCENARIO,
        sessions_without_majority::SCENARIO,
        outage_during_job::SCENARIO,
        pin_after_election::SCENARIO,
        expired_session_truncate::SCENARIO,
        given_up_operations::SCENARIO,
        reopen_while_unpinned::SCENARIO,
        open_across_sessions::SCENARIO,
        refused_clones::SCENARIO,
        chunks_without_majority::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
