//! Runs scenarios, with one process per seed and many of them at once, and adds up the reports of
//! these processes.
#![cfg(feature = "sim")]

pub mod bank;
pub mod campaign;
pub mod changes;
mod child;
pub mod classes;
pub mod commit;
pub mod files;
pub mod former_names;
mod hunts;
mod job;
mod kept;
pub mod minimise;
pub mod pairs;
mod panics;
pub mod patched;
mod pool;
mod recipe;
pub mod rotation;
mod run;
pub mod sequences;
pub mod sizes;
pub mod steering;
pub mod suite;
mod table;
pub mod timeline;

pub use child::{Outcome, child_main, spawn};
pub use job::Job;
pub use pool::{map, run as run_child};
pub use recipe::Recipe;
pub use run::{Report, run_here};

use mooseng_sim_world::scenario::{Mutant, Scenario, Share};

/// The command that runs exactly this seed again.
pub fn reproduce(test: &str, seed: u64) -> String {
    format!("MOOSENG_SEED={seed} cargo test --features sim -- {test}")
}
