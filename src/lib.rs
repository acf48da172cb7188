// Simulations have no `Filesystem::connect`, so the examples are compiled in the real world only.
#![cfg(not(all(doctest, feature = "sim")))]
//! Uses the files of a MooseNG cluster from a program, without a mount, FUSE or root.
//!
//! MooseNG is a POSIX filesystem over many machines. This crate is its client, and contains no
//! server. [`fs::Filesystem`] has the calls of `tokio::fs`, and shows the same files as a mount.
//!
//! # Get a credential
//!
//! A program connects with the credential of an *export*, which gives it rights to one volume. The
//! cluster's administrator makes both:
//!
//! ```text
//! $ mooseng volume create /data --owner 1000:1000
//! $ mooseng export create data --volume /data --all-as 1000:1000
//! ```
//!
//! The second command writes `data.credential`, with a secret key and the addresses of the masters.
//! Copy it to the program's machine. Keep it writable and at mode 0600, because the library
//! rewrites it when the masters change.
//!
//! # A first program
//!
//! Paths begin at the root of the export, so this program writes `/data/reports/today`.
//!
//! ```no_run
//! use mooseng::fs::Filesystem;
//!
//! #[tokio::main]
//! async fn main() -> std::io::Result<()> {
//!     let files = Filesystem::connect("data.credential").await?;
//!     files.create_dir_all("/reports").await?;
//!     files.write("/reports/today", "all is well\n").await?;
//!     print!("{}", files.read_to_string("/reports/today").await?);
//!
//!     // Without this call the latest changes may be lost.
//!     files.close().await
//! }
//! ```
//!
//! # What later releases keep
//!
//! Programs that use [`fs`] keep working, and so do those that use the methods which
//! [`client::Client`] had in version 0.3.0. The other modules are here because these methods name
//! their types. All else in them is internal, and may change with any release. So may the feature
//! `sim`, which is for MooseNG's own simulations.

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

pub mod fs;

/// **Internal**, except for the methods that `Client` had in version 0.3.0.
#[doc(inline)]
pub use mooseng_client as client;

/// **Internal.**
#[doc(inline)]
pub use mooseng_admission as admission;
/// **Internal.**
pub use mooseng_core::{errno, ids, limits, pb, seam, trust};
