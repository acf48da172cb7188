//! Appends bytes to a chunk and reads them from its replicas, for mounts and for the chunkservers
//! that copy for the mover.
//!
//! **Invariant:** this crate knows no inode and no session.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

pub mod copier;
pub mod encode;
pub mod open_chunk;
pub mod replicas;
mod slow_ports;
pub mod waits;
