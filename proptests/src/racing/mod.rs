//! Programs on three mounts race on a few names while faults strike, and a checker compares their
//! history with the manual's promises. The same code runs on the model of the kernel in the simulator,
//! and on Linux above real daemons.
//!
//! The promises that it checks:
//! - Of several renames of one job at most one succeeds and is confirmed by an fsync.
//! - An open that begins after a file or its directory was durably replaced gets the new file, whole.
//! - A file is in its place if its fsyncs, close and rename have succeeded.
//! - Any other closed file is in its place or rescued, unless its mount was killed.
//! - Calls fail only with the errors of an outage, and never with ESTALE.

mod checker;
mod history;
mod programs;

pub use checker::{Verdict, check};
pub use history::History;
pub use programs::{KILLED_MOUNT, MOUNTS, Role, run, set_up};

use mooseng_core::errno::Errno;

/// The system calls of one process. Paths begin at the mount's root.
#[allow(async_fn_in_trait, reason = "a program stays on its thread")]
pub trait Syscalls {
    /// A descriptor.
    type Fd;

    /// Nanoseconds on a clock that all processes share.
    fn now_ns(&self) -> u64;
    async fn pause_ms(&self, ms: u64);
    /// Opens a new file for writing.
    async fn create(&mut self, path: &str) -> Result<Self::Fd, Errno>;
    async fn open_dir(&mut self, path: &str) -> Result<Self::Fd, Errno>;
    async fn write(&self, fd: &Self::Fd, bytes: &[u8]) -> Result<(), Errno>;
    async fn fsync(&self, fd: &Self::Fd) -> Result<(), Errno>;
    async fn close(&mut self, fd: Self::Fd) -> Result<(), Errno>;
    /// Opens a file, reads all of it, and closes it.
    async fn read(&mut self, path: &str) -> Result<Vec<u8>, Errno>;
    /// The names in a directory, without `.` and `..`.
    async fn list(&mut self, path: &str) -> Result<Vec<String>, Errno>;
    async fn mkdir(&self, path: &str) -> Result<(), Errno>;
    async fn rmdir(&self, path: &str) -> Result<(), Errno>;
    async fn rename(&self, from: &str, to: &str) -> Result<(), Errno>;
    /// renameat2(2) with RENAME_EXCHANGE.
    async fn exchange(&self, one: &str, other: &str) -> Result<(), Errno>;
}
