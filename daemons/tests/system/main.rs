//! Tests on real daemons: each cluster consists of processes on loopback ports. All files are one
//! program, which is linked only once; `cargo test --test system -- order::`
//! runs the tests of one file.
#![cfg(not(feature = "sim"))]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod access;
mod admin;
mod bad_input;
mod cache;
mod clones;
mod command_line;
mod common;
mod conformance;
mod content;
mod csi;
mod dev;
mod faults;
mod generated;
mod import;
mod kernel;
mod leases;
mod listings;
mod locks;
mod mounting;
mod order;
mod pages;
mod programs;
mod races;
mod racing;
mod regions;
mod released;
mod s3;
mod settings;
mod stored;
mod takeover;
mod undo;
mod unmounting;
