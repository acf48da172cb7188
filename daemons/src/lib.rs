//! The programs `mooseng`, `mooseng-master`, `mooseng-chunkserver` and `mooseng-mount`, and what they share:
//! configuration, logging and signals.
// Programs use files, processes and threads of the operating system directly.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

#[cfg(not(feature = "sim"))]
mod alone;
#[cfg(not(feature = "sim"))]
mod api;
#[cfg(not(feature = "sim"))]
pub mod bench;
#[cfg(not(feature = "sim"))]
pub mod chunkserver;
#[cfg(not(feature = "sim"))]
pub mod cli;
#[cfg(not(feature = "sim"))]
pub mod config;
#[cfg(not(feature = "sim"))]
pub mod credentials;
#[cfg(not(feature = "sim"))]
pub mod dev;
#[cfg(not(feature = "sim"))]
pub mod fail;
#[cfg(not(feature = "sim"))]
mod files;
#[cfg(not(feature = "sim"))]
mod http;
#[cfg(not(feature = "sim"))]
pub mod logging;
#[cfg(not(feature = "sim"))]
pub mod master;
#[cfg(not(feature = "sim"))]
mod memory;
#[cfg(not(feature = "sim"))]
mod metrics;
#[cfg(not(feature = "sim"))]
pub mod mount;
#[cfg(not(feature = "sim"))]
pub mod nodes;
#[cfg(all(test, not(feature = "sim")))]
mod reference;
#[cfg(not(feature = "sim"))]
pub mod signals;
#[cfg(not(feature = "sim"))]
mod ui;
#[cfg(not(feature = "sim"))]
mod units;

/// Ends a program that was built with the feature `sim`, because it has no real network and no real disks.
pub fn refuse_simulated_build() -> ! {
    eprintln!(
        "this program was built with the feature `sim`, for simulations only: build it without that feature"
    );
    std::process::exit(2);
}
