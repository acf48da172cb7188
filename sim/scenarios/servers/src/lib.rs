//! Scenarios about masters, chunkservers, and their disks and networks.
#![cfg(feature = "sim")]

extern crate madsim_tokio as tokio;

pub mod access;
pub mod chaos;
pub mod disks;
pub mod full_disks;
pub mod networks;
pub mod raft;
pub mod regions;
pub mod repair;
pub mod scale;
pub mod upkeep;
