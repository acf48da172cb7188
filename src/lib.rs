//! Uses the files of a MooseNG cluster from a program, without a mount.

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

pub mod fs;

pub use mooseng_admission as admission;
pub use mooseng_client as client;
pub use mooseng_core::{errno, ids, limits, pb};
