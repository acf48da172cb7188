//! The parts that scenarios share. Many scenarios begin with a calm day (`calm_day`), and use the
//! calls of `files`.
#![cfg(feature = "sim")]

extern crate madsim_tokio as tokio;

pub mod admin_calls;
pub mod calm_day;
pub mod files;
pub mod grey_faults;
pub mod region_steps;
pub mod replicas;
pub mod strikes;
