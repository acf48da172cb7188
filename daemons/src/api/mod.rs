//! The one way into administration. Each call is a method of [`Masters`], or of [`Target`] if it is about a path.
//!
//! The methods print no results and ask no questions. They return types whose serialised fields are the keys of `--json`,
//! so renaming such a field breaks the scripts of users. Fields with `serde(skip)` serve only the text for people.

/// Names a method of the gRPC service for [`Masters::call`].
macro_rules! method {
    ($name:ident) => {
        |mut to, request| async move { to.$name(request).await }
    };
}

pub(crate) mod backups;
mod channel;
pub(crate) mod classes;
mod connect;
mod convert;
pub(crate) mod exports;
pub(crate) mod files;
pub(crate) mod identity;
mod members;
pub(crate) mod monitor;
pub(crate) mod regions;
pub(crate) mod snapshots;
pub(crate) mod status;
mod target;
pub(crate) mod usage;
pub(crate) mod warm;

pub(crate) use connect::{Locator, Masters};
pub(crate) use target::{Target, stats_of_mount};

/// The result of a change about which there is nothing to tell.
#[derive(serde::Serialize)]
pub(crate) struct Done {}
