//! The scenario `everything`, and scenarios about the features that it combines.
#![cfg(feature = "sim")]

extern crate madsim_tokio as tokio;
extern crate madsim_tonic as tonic;

pub mod claims;
pub mod everything;
pub mod imports;
pub mod objects;
pub mod sharing;
