//! The one way into administration. Each call is a method of [`Masters`], or of [`Target`] if it is
//! about a path.
//!
//! The methods print no results and ask no questions. They return types whose serialised fields are
//! the keys of `--json`, so renaming such a field breaks the scripts of users. Fields with
//! `serde(skip)` serve only the text for people.

/// Names a method of the gRPC service for [`Masters::call`].
macro_rules! method {
    ($name:ident) => {
        |mut to, request| async move { to.$name($crate::api::with_user(request)).await }
    };
}

pub(crate) mod access_keys;
pub(crate) mod backups;
pub(crate) mod busiest;
mod channel;
pub(crate) mod classes;
mod connect;
mod convert;
pub(crate) mod disks;
pub(crate) mod exports;
pub(crate) mod feeds;
pub(crate) mod files;
pub(crate) mod identity;
pub(crate) mod machine;
mod members;
pub(crate) mod monitor;
pub(crate) mod regions;
pub(crate) mod snapshots;
pub(crate) mod status;
mod target;
pub(crate) mod usage;
pub(crate) mod volumes;
pub(crate) mod warm;

pub(crate) use connect::{Locator, Masters, daemon_credential};
pub(crate) use target::{Target, class_number, stats_of_mount};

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
pub(crate) struct Done {}
