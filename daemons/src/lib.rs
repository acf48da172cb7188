//! The programs `mooseng`, `mooseng-master`, `mooseng-chunkserver` and `mooseng-mount`, and what
//! they share: configuration, logging and signals.
#![cfg(not(feature = "sim"))]
// Programs use files, processes and threads of the operating system directly.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod alone;
mod api;
pub mod bench;
pub mod chunkserver;
pub mod cli;
pub mod config;
mod copies;
pub mod credentials;
pub mod csi;
pub mod dev;
pub mod fail;
mod files;
mod http;
pub mod import;
pub mod logging;
pub mod master;
mod memory;
mod metrics;
pub mod mount;
pub mod nodes;
#[cfg(test)]
mod reference;
mod s3;
mod setup;
pub mod signals;
mod ui;
mod units;
