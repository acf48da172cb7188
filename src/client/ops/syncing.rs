//! Makes all changes of a mount durable, for syncfs(2) and before an unmount.

use crate::cache::dirty::Untold;
use crate::cause::Cause;
use crate::{Client, OpenDir};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::posix::RESCUE_DIR;
use std::fmt;

/// Most files that a report names.
const FILES_NAMED_MAX: usize = 5;

/// What programs have changed on a mount, and is not durable. Its text is one line for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotDurable {
    /// The error for syncfs(2).
    pub errno: Errno,
    /// The files whose written bytes the client still has, and tries to write back.
    pub files: Vec<InodeId>,
    /// The number of these bytes.
    pub waiting_bytes: u64,
    /// Whether operations that were answered early still wait for the masters.
    pub changes_wait: bool,
    /// Bytes that the client has given up after close(2) had succeeded, since the last report.
    pub lost_bytes: u64,
    /// Operations that were answered early and are lost, since the last report.
    pub lost_changes: u64,
    /// The files among these losses that the mount has rescued.
    pub rescued_files: u64,
}

impl fmt::Display for NotDurable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if !self.files.is_empty() {
            let bytes = self.waiting_bytes;
            let count = self.files.len();
            let named = self.files.iter().take(FILES_NAMED_MAX).map(|id| id.get().to_string());
            let named = named.collect::<Vec<_>>().join(", ");
            let more = if count > FILES_NAMED_MAX { ", ..." } else { "" };
            parts.push(format!(
                "{bytes} bytes in {count} files (inodes {named}{more}) are not stored"
            ));
        }
        if self.changes_wait {
            parts.push(
                "changes to entries, attributes or small files are waiting for the masters".into(),
            );
        }
        let fate =
            if self.rescued_files > 0 { "not saved at their original paths" } else { "lost" };
        if self.lost_bytes > 0 {
            parts.push(format!("{} bytes of closed files are {fate}", self.lost_bytes));
        }
        if self.lost_changes > 0 {
            let count = self.lost_changes;
            parts.push(format!("{count} changes to entries, attributes or small files are {fate}"));
        }
        if self.rescued_files > 0 {
            let count = self.rescued_files;
            parts.push(format!(
                "{count} {} rescued to {RESCUE_DIR}UID (see the client's log)",
                if count == 1 { "file was" } else { "files were" }
            ));
        }
        if parts.is_empty() {
            parts.push("the cluster has not confirmed the last changes".into());
        }
        write!(f, "{}: {}", parts.join("; "), self.errno)
    }
}

impl std::error::Error for NotDurable {}

impl Client {
    /// syncfs(2): returns when all that programs have changed before is durable, in open and in
    /// closed files. Fails if a write-back fails, and once for each loss of data or operations
    /// whose system calls had succeeded.
    pub async fn sync_all(&self) -> Result<(), NotDurable> {
        let written = self.write_back_all().await.and(self.await_rescues().await);
        self.session.settled().await;
        self.account(written)
    }

    /// [`Client::sync_all`] that leaves earlier losses to be reported later.
    pub async fn write_back_all(&self) -> Result<(), Errno> {
        // A rename that waits for data reaches the masters only after that data.
        self.writeback.commit_at_end().await?;
        self.session.early_applied().await
    }

    /// Whether [`Client::sync_all`] would succeed at once.
    pub fn is_durable(&self) -> bool {
        self.cache.dirty.bytes() == 0
            && self.cache.unsaved.waiting().is_empty()
            && self.session.unapplied().is_none()
            && *self.cache.dirty.untold.lock() == Untold::default()
    }

    /// [`Client::shutdown`] that fails as [`Client::sync_all`] does, and also if programs have
    /// written meanwhile.
    pub async fn end(&self) -> Result<(), NotDurable> {
        let ended = self.shutdown().await;
        self.account(ended.and(if self.is_durable() { Ok(()) } else { Err(Errno::EIO) }))
    }

    /// Adds the unreported losses to the outcome of a write-back. They count as reported
    /// afterwards.
    fn account(&self, outcome: Result<(), Errno>) -> Result<(), NotDurable> {
        let untold = std::mem::take(&mut *self.cache.dirty.untold.lock());
        if outcome.is_ok() && untold == Untold::default() {
            return Ok(());
        }
        let dirty = self.cache.dirty.all();
        Err(NotDurable {
            errno: outcome.err().unwrap_or(Errno::EIO),
            files: dirty.iter().map(|inode| inode.id).chain(self.cache.unsaved.waiting()).collect(),
            waiting_bytes: (self.cache.dirty.bytes() + self.cache.unsaved.bytes()) as u64,
            changes_wait: self.session.unapplied().is_some(),
            lost_bytes: untold.bytes,
            lost_changes: untold.changes,
            rescued_files: self.rescues.take_untold(),
        })
    }

    /// fsync(2) of a directory: returns when every earlier operation of this mount is committed.
    /// Fails with EIO if one that was answered early is lost meanwhile, or if this directory has an
    /// earlier, unreported loss.
    pub async fn fsync_dir(&self, ino: InodeId) -> Result<(), Errno> {
        self.fsync_open_dir(ino, &OpenDir::new(ino)).await
    }

    /// [`Client::fsync_dir`] that also reports the losses since `dir` was opened, once each.
    pub async fn fsync_open_dir(&self, ino: InodeId, dir: &OpenDir) -> Result<(), Errno> {
        self.cache.syncs.add(ino);
        let answered = self.session.barrier().await;
        let applied = self.session.early_applied().await;
        let is_lost = self.cache.losses.report(ino, &mut dir.owes_since.lock());
        if is_lost { Err(Cause::ChangesLost.into()) } else { applied.and(answered) }
    }
}
