//! Makes everything durable before an unmount. The kernel tells a FUSE server of an unmount only
//! afterwards, so the program that unmounts must ask first:
//!
//! - `mooseng umount` and the helper of umount(8) read the attribute [`SYNC`].
//! - umount(8) without that helper calls statfs(2) to find the type of the filesystem, unless it
//!   has the flag `-c`, `-f` or `-l`. The mount delays its answer.

use crate::attach::Place;
use crate::callers;
use crate::options::Options;
use crate::shared::Shared;
use mooseng_client::kernel::Caller;
use mooseng_core::errno::Errno;
use mooseng_core::posix::xattrs::SYNC;
use mooseng_core::seam;
use rustix::io::Errno as OsErrno;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// After it has refused umount(8), the mount stays busy for this time.
const BUSY_FOR: Duration = Duration::from_secs(2);
/// Longest delay of statfs(2) for a program that may or may not be umount(8).
const UNSEEN_WAITS_MAX: Duration = Duration::from_secs(10);
/// Room for the value of [`SYNC`], bytes.
const REPORT_BYTES_MAX: usize = 4096;

/// Why umount(8) must fail.
pub(crate) struct Refusal {
    report: String,
    /// The mount's own root, which makes the mount busy. An error of statfs(2) does not stop
    /// umount(8).
    _root: Option<OwnedFd>,
}

impl Shared {
    /// Makes everything durable. The error says what is not, and has been logged.
    pub(crate) async fn sync_all(&self) -> Result<(), (Errno, String)> {
        self.client.sync_all().await.map_err(|missing| {
            tracing::error!(%missing, "sync or unmount failed: some changes are not durable");
            (missing.errno, missing.to_string())
        })
    }

    /// Reads the mount's flags from the mount table, because the kernel tells of no remount.
    pub(crate) fn follow_flags(&self) {
        let Some(device) = self.place.get().map(Place::device) else { return };
        let all = crate::mountinfo::read().unwrap_or_default();
        if let Some(entry) = all.iter().find(|it| it.device == device) {
            self.client.set_sync_names(Options::present(entry).syncs_names());
        }
    }

    /// The value of [`SYNC`].
    pub(crate) async fn sync_report(&self) -> String {
        self.follow_flags();
        // The helper of umount(8) runs right after its statfs(2), and prints why that has failed.
        let refusal = self.refusal.lock().take();
        match refusal {
            Some(refusal) => refusal.report,
            None => self.sync_all().await.err().map(|(_, report)| report).unwrap_or_default(),
        }
    }

    /// Must be called for each statfs(2). If the caller is umount(8), makes everything durable or
    /// the unmount fail.
    pub(crate) async fn before_statfs(self: &Arc<Shared>, caller: Caller) -> Result<(), Errno> {
        if self.client.is_durable() {
            return Ok(());
        }
        let Some(program) = callers::program(caller.thread) else {
            let _ = tokio::time::timeout(UNSEEN_WAITS_MAX, self.client.write_back_all()).await;
            return Ok(());
        };
        if program != "umount" {
            return Ok(());
        }
        let Err((errno, report)) = self.sync_all().await else { return Ok(()) };
        let place = self.place.get().cloned();
        let root = seam::blocking(move || place?.root().ok()?).await;
        *self.refusal.lock() = Some(Refusal { report, _root: root });
        let shared = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(BUSY_FOR).await;
            let refusal = shared.refusal.lock().take();
            drop(refusal);
        });
        Err(errno)
    }
}

/// The answer of a mount that was asked to make everything durable.
#[derive(Debug, PartialEq, Eq)]
pub enum Synced {
    /// Everything is durable.
    All,
    /// This line says what is not durable.
    Missing(String),
    /// The mount's process has ended, and its data that was not durable is lost.
    Dead,
    /// The mount's process is of a version that cannot be asked.
    Unknown,
}

/// Asks the mount with this root to make everything durable, and waits for its answer.
pub(crate) fn ask(root: &OwnedFd) -> io::Result<Synced> {
    let mut report = [0; REPORT_BYTES_MAX];
    match rustix::fs::getxattr(crate::attach::path_of(root), SYNC, &mut report[..]) {
        Ok(0) => Ok(Synced::All),
        Ok(len) => Ok(Synced::Missing(String::from_utf8_lossy(&report[..len]).into_owned())),
        Err(OsErrno::NOTCONN | OsErrno::CONNABORTED) => Ok(Synced::Dead),
        Err(OsErrno::OPNOTSUPP | OsErrno::NODATA) => Ok(Synced::Unknown),
        Err(error) => Err(error.into()),
    }
}
