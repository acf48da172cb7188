//! The simulator: all scenarios, for the program `mooseng-sim` and the test suite.
#![cfg(feature = "sim")]

pub mod scenarios;

/// Prepares a program that runs simulations; call it first in `main`. If the harness has started
/// this process for one seed, runs that seed and exits.
pub fn init() {
    mooseng_sim_harness::commit::set(env!("MOOSENG_COMMIT"));
    mooseng_sim_harness::child_main(&scenarios::ALL);
}
