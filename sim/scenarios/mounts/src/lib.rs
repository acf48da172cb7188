//! Scenarios about mounts: caches, locks, sessions and write-back.
#![cfg(feature = "sim")]

extern crate madsim_tokio as tokio;

pub mod coherence;
pub mod sessions;
pub mod writeback;
