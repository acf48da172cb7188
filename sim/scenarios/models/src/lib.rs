//! One component runs random programs, and a simple model of it says what must come out.
#![cfg(feature = "sim")]

extern crate madsim_tokio as tokio;

mod capabilities;
mod client_model;
pub mod components;
mod disk_model;
mod erasure_model;
mod history_model;
mod mounts_in_turns;
mod mutants;
mod namespace_model;
mod placement_model;
mod store_model;
mod tables_model;
mod toy_journal;
mod wal_model;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        disk_model::SCENARIO,
        toy_journal::SCENARIO,
        tables_model::SCENARIO,
        tables_model::UNUSED_PAGES,
        wal_model::SCENARIO,
        wal_model::FAULTS,
        store_model::SCENARIO,
        namespace_model::SCENARIO,
        history_model::SCENARIO,
        client_model::SCENARIO,
        client_model::CHAOS,
        mounts_in_turns::SCENARIO,
        capabilities::SCENARIO,
        erasure_model::SCENARIO,
        placement_model::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
