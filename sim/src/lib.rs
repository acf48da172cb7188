//! The simulated world: nodes, disks, clocks, faults and oracles, all driven by one seed.
#![cfg(feature = "sim")]

extern crate madsim_tokio as tokio;
extern crate madsim_tonic as tonic;

pub mod cluster;
pub mod disk;
pub mod failure;
pub mod harness;
pub mod kernel;
pub mod log_lines;
pub mod models;
pub mod oracles;
pub mod plan;
pub mod rng;
// A unit test that named the scenarios would compile all of them, and with them the library, a
// second time.
#[cfg(not(test))]
pub mod scenarios;
pub mod stats;
pub mod trace;
pub mod world;
