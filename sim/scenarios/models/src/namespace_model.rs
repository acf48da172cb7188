//! The masters' state machine runs random programs of two clients, with repeated requests, expiring
//! sessions, truncations, replaced chunks and purges. The model filesystem, which shares no code
//! with the state machine, runs the same programs. There is no cluster.
//!
//! Checked: both give the same answers (O1), every invariant holds after each command (O10), and
//! the log leads to the same states when it is applied again (O4). Not checked: masters, clients
//! and chunkservers.

use mooseng_core::limits::Limits;
use mooseng_core::marks;
use mooseng_proptests::machine::run_seed;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, world};
use std::panic::catch_unwind;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "namespace_model",
    about: "the state machine against the model filesystem, without a cluster",
    seeds: 10,
    limit: Duration::from_secs(60),
    must_count: &[
        stats::OPERATIONS,
        "commit refused by invariant A3",
        "session expired",
        "retry answered from the reply table",
        "deletion of a referenced chunk refused",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// Operations of one program.
const STEPS: u32 = 300;

async fn run(seed: u64) {
    world::install_clocks();
    match catch_unwind(|| run_seed(seed, STEPS, Limits::tiny()).log.len()) {
        Ok(commands) => stats::add(stats::OPERATIONS, commands as u64),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
            violation(Oracle::Linearizability, text);
        }
    }
    for (mark, hits) in marks::hits() {
        stats::add(mark, hits);
    }
}
