//! Translates kernel FUSE requests to calls of the MooseNG client, and mounts and unmounts.
//!
//! What the client can answer without waiting is answered on the kernel's thread. Everything else
//! moves to a task on the tokio runtime, together with its reply. The client decides what the
//! kernel may cache. This crate decides what depends on the calling process: its capabilities, its
//! groups, and whether it was killed.
#![cfg(not(feature = "sim"))]
// A mount uses the operating system directly: mount tables, sysfs, threads.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod answering;
mod attach;
mod attributes;
mod callers;
mod content;
mod convert;
mod filesystem;
mod gate;
mod history;
mod init;
mod listing;
mod locks;
mod mount;
mod notifier;
mod options;
mod point;
mod service_manager;
mod shared;
mod syncing;
mod system_call;
mod takeover;
mod xattrs;

pub mod mountinfo;

pub use attach::receive_descriptor;
pub use mooseng_core::posix::xattrs::{
    CLASS, CLASSES, CONVERT, DROP_CACHES, EXTENTS, MOUNT, STATS, SYNC,
};
pub use mount::{KIND, MountConfig, MountError, Mounted, mount, remount};
pub use options::{check_options, split_options};
pub use point::{Unmounting, check_mount_point, is_dead, real_point, unmount};
pub use syncing::Synced;
pub use takeover::Successor;
