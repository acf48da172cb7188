//! Written bytes that are not committed yet: their number in all files, and what the client records
//! when they are lost.

use super::Cache;
use super::inode::{Inode, InodeState};
use super::unsaved::Loss;
use crate::cause::Cause;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::seam::Mutex;
use mooseng_core::{debug_invariant, mark};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::Notify;

/// The dirty bytes of all inodes, those in flights included.
#[derive(Debug, Default)]
pub struct Dirty {
    bytes: AtomicUsize,
    inodes: Mutex<BTreeMap<InodeId, Arc<Inode>>>,
    /// Notified when bytes were committed or given up, and when a write-back failed.
    pub room: Notify,
    /// Writes get room in the order in which they lock this. Otherwise one stream would take all,
    /// and the lanes of the others rest.
    pub line: tokio::sync::Mutex<()>,
    /// Number of failed write-backs.
    pub failed: AtomicU64,
    /// Bytes that were lost while the file was not open here, so that no call could report the
    /// loss.
    pub lost: AtomicU64,
    /// How often written bytes were lost, whether the file was open or not, or changes that were
    /// answered early.
    losses: AtomicU64,
    /// Losses that the next sync of the whole mount reports.
    pub untold: Mutex<Untold>,
}

/// What was lost although its system calls had succeeded.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Untold {
    /// Bytes of files that were closed without waiting.
    pub bytes: u64,
    /// Operations that were answered early.
    pub changes: u64,
}

impl Dirty {
    /// Bytes that wait to be committed.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Acquire)
    }

    /// How often written bytes were lost, or changes that were answered early.
    pub fn losses(&self) -> u64 {
        self.losses.load(Ordering::Acquire)
    }

    /// Counts a loss.
    pub fn lose(&self) {
        self.losses.fetch_add(1, Ordering::AcqRel);
    }

    /// The number of dirty bytes of one inode has changed from `before` to `after`.
    pub fn changed(&self, before: usize, after: usize) {
        if after >= before {
            self.bytes.fetch_add(after - before, Ordering::AcqRel);
        } else {
            let all = self.bytes.fetch_sub(before - after, Ordering::AcqRel);
            debug_invariant!(all >= before - after, "more bytes become clean than were dirty");
            self.room.notify_waiters();
        }
    }

    /// Lists an inode after a write, for which it must be unlocked. Each writer must call this: the
    /// thread that has made the inode dirty may not have got here yet, and a sync of the whole mount
    /// would miss the later write.
    pub fn add(&self, inode: &Arc<Inode>) {
        if !inode.is_listed.load(Ordering::Acquire) {
            let mut map = self.inodes.lock();
            map.insert(inode.id, inode.clone());
            inode.is_listed.store(true, Ordering::Release);
        }
    }

    /// Removes an inode from the list of dirty ones if it has no dirty bytes any more.
    pub fn remove(&self, inode: &Inode) {
        let mut map = self.inodes.lock();
        let state = inode.lock();
        if !state.is_dirty() {
            inode.is_listed.store(false, Ordering::Release);
            drop(state);
            map.remove(&inode.id);
        }
    }

    /// Inodes with dirty bytes.
    pub fn all(&self) -> Vec<Arc<Inode>> {
        self.inodes.lock().values().cloned().collect()
    }
}

impl Cache {
    /// The session has ended. No other session may commit the bytes that were written in it
    /// (invariant B1), so these can only be rescued, and every open file description reports that. A file that
    /// was clean at the end and was written since keeps its bytes, because they belong to the next
    /// session.
    pub fn session_lost(&self, session: NthSession) {
        for inode in self.table.all() {
            let mut state = inode.lock();
            let Some(file) = &mut state.file else { continue };
            if file.is_dirty() && file.uncommitted.session() <= session {
                mark!("dirty data lost with the session");
                self.give_up(&mut state, Loss::SessionEnded);
            }
            drop(state);
            self.dirty.remove(&inode);
            inode.changed.notify_waiters();
        }
    }

    /// Sets the file's dirty bytes aside for a rescue, and records the error, which its open file
    /// descriptions report.
    pub fn give_up(&self, state: &mut InodeState, cause: Loss) {
        let Some(file) = &mut state.file else { return };
        self.failed(file, if let Loss::NotWritten(errno) = cause { errno } else { Errno::EIO });
        file.failures.blame(match cause {
            Loss::SessionEnded => Cause::SessionEnded,
            Loss::NotWritten(_) | Loss::BehindLostFile => Cause::Abandoned,
        });
        self.drop_dirty(state, Some(cause));
    }

    /// Drops the file's dirty bytes, and with a cause sets them aside for a rescue. The caller has
    /// recorded the error before. The next rename or link of the file reports the loss too. If the
    /// file is neither rescued nor open here, the loss is also counted and logged.
    pub fn drop_dirty(&self, state: &mut InodeState, rescue: Option<Loss>) {
        let is_kept = rescue.is_some_and(|cause| self.unsaved.keep_dirty(state, cause));
        let inode = state.attr.map_or(0, |attr| attr.inode);
        let name = state.name.as_ref().map(|name| name.1.clone()).unwrap_or_default();
        let Some(file) = &mut state.file else { return };
        let bytes = file.uncommitted.dirty_bytes();
        if file.uncommitted.was_closed_early() {
            if !file.opens.any() {
                file.failures.tell_next_open();
            }
            self.dirty.untold.lock().bytes += bytes as u64;
        }
        file.uncommitted.give_up();
        if bytes > 0 {
            file.failures.lose_by_last();
            // The loss is counted before the dirty bytes are subtracted, because a rename does not
            // look for a loss in its file if it finds both numbers at 0.
            self.dirty.lose();
        }
        let closed = !file.opens.any();
        self.dirty.changed(bytes, 0);
        if closed && bytes > 0 && !is_kept {
            self.dirty.lost.fetch_add(bytes as u64, Ordering::Relaxed);
            tracing::error!(
                inode,
                ?name,
                bytes,
                "lost data that was written to a file before it was closed"
            );
        }
    }

    /// Records a failed write-back.
    pub fn failed(&self, file: &mut crate::cache::file::FileData, errno: Errno) {
        file.failures.record(errno);
        self.dirty.failed.fetch_add(1, Ordering::Relaxed);
    }
}
