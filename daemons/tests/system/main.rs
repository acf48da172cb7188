//! Tests on real daemons: each cluster consists of processes on loopback ports. All files are one program, which is
//! linked only once; `cargo test -p mooseng-daemons --test system -- order::` runs the tests of one file.
#![cfg(not(feature = "sim"))]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod admission;
mod bad_input;
mod callers;
mod command_line;
mod common;
mod conformance;
mod content;
mod damage;
mod dev;
mod durable;
mod exports;
mod failover;
mod full;
mod greedy;
mod hostile;
mod kernel;
mod leases;
mod listings;
mod locks;
mod main_job;
mod mounting;
mod moving_disks;
mod order;
mod pages;
mod programs;
mod races;
mod regions;
mod released;
mod rot;
mod settings;
mod stored;
mod unmounting;
