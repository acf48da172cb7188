//! The one way into administration. Each call is a method of [`Masters`], or of [`Target`] if it is
//! about a path.
//!
//! The methods print no results and ask no questions. They return types whose serialised fields are
//! the keys of `--json`, so renaming such a field breaks the scripts of users. Fields with
//! `serde(skip)` serve only the text for people.
#![cfg(not(feature = "sim"))]
// Programs use files, processes and threads of the operating system directly.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

/// Names a method of the gRPC service for [`Masters::call`].
macro_rules! method {
    ($name:ident) => {
        |mut to, request| async move { to.$name($crate::with_user(request)).await }
    };
}

pub mod access_keys;
pub mod backups;
pub mod busiest;
mod channel;
pub mod classes;
mod connect;
mod convert;
pub mod disks;
pub mod exports;
pub mod feeds;
pub mod files;
pub mod identity;
pub mod machine;
mod members;
pub mod monitor;
pub mod names;
pub mod regions;
pub mod snapshots;
pub mod status;
mod target;
pub mod upgrades;
pub mod usage;
pub mod volumes;
pub mod warm;

/// The client of the gRPC service in `proto/admin.proto`.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
mod generated {
    include!("generated/client.rs");
}

pub use connect::{Kept, Locator, Masters, daemon_credential};
pub use target::{Target, class_number, stats_of_mount};

/// A request that names this user and machine, for the cluster's events.
fn with_user<T>(message: T) -> tonic::Request<T> {
    let named =
        ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    let user = named.unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()));
    let text = mooseng_core::pb::clip(&format!("{user}@{}", mooseng_core::seam::host_name()), 64);
    let mut request = tonic::Request::new(message);
    let value = tonic::metadata::MetadataValue::from_bytes(text.as_bytes());
    request.metadata_mut().insert_bin(mooseng_core::pb::USER_HEADER, value);
    request
}

/// The result of a change about which there is nothing to tell.
#[derive(serde::Serialize)]
pub struct Done {}
