//! The simulated world: nodes, disks, clocks, faults and oracles, all driven by one seed.
#![cfg(feature = "sim")]

extern crate madsim_tokio as tokio;
extern crate madsim_tonic as tonic;

pub mod cluster;
pub mod disk;
pub mod failure;
pub mod kernel;
pub mod log_lines;
pub mod oracles;
pub mod plan;
pub mod rng;
pub mod scenario;
pub mod sequences;
pub mod stats;
pub mod trace;
pub mod world;
