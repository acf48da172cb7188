//! The scenario `everything`, and scenarios about the features that it combines.
#![cfg(feature = "sim")]
// The futures of tenants nest too deeply for the default limit.
#![recursion_limit = "256"]

extern crate madsim_tokio as tokio;
extern crate madsim_tonic as tonic;

pub mod buckets;
pub mod claims;
pub mod everything;
pub mod imports;
pub mod objects;
pub mod sharing;
