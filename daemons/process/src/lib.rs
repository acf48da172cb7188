//! What all programs share: configuration, logging, signals, output and the metrics server.
#![cfg(not(feature = "sim"))]
// Programs use files, processes and threads of the operating system directly.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod config;
pub mod credentials;
pub mod exposure;
pub mod fail;
pub mod files;
pub mod host;
pub mod http;
pub mod logging;
mod memory;
pub mod metrics;
pub mod out;
pub mod panics;
pub mod signals;
pub mod tls;
pub mod units;
