//! Closing files. If this mount has created a file and holds it, close(2) starts the write-back and
//! does not wait. Another mount that opens the file recalls the lease first, and so reads the
//! written data.

use crate::Client;
use crate::cache::inode::Inode;
use crate::cache::unsaved::Loss;
use crate::handles::reported_errors::Reporter;
use crate::types::Handle;
use crate::writeback::closed::was_closed_early;
use mooseng_core::errno::Errno;
use mooseng_core::mark;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Client {
    /// Sets whether close(2) waits until the data of the file is durable, as fsync(2) does. By
    /// default close(2) waits only for files that this mount has not created or does not hold, or
    /// that another mount has recalled.
    pub fn set_sync_close(&self, waits: bool) {
        self.sync_close.store(waits, Ordering::Relaxed);
    }

    /// Whether the last descriptor may be closed before everything is committed.
    pub(crate) fn closes_early(&self, inode: &Inode) -> bool {
        if self.sync_close.load(Ordering::Relaxed) {
            return false;
        }
        let mut state = inode.lock();
        state.may_close_early() && self.session.promise(&mut state)
    }

    /// Begins to write back everything that was written to the file so far.
    pub(super) fn begin_write_back(&self, inode: &Arc<Inode>) {
        if self.early.commit(inode) {
            return;
        }
        let is_dirty = inode.lock().file.as_mut().is_some_and(|file| {
            file.uncommitted.close_early();
            file.is_dirty()
        });
        if is_dirty {
            self.writeback.advance_soon(inode);
        }
    }

    /// close(2): on success, all bytes written to the inode through any descriptor are committed.
    /// If this mount has created the file and holds it, the write-back may still be under way.
    pub async fn flush(&self, handle: Handle) -> Result<(), Errno> {
        let open = self.handles.get(handle)?;
        if !open.writable() {
            return Ok(());
        }
        self.finish_record(&open.inode, Some(handle));
        if self.closes_early(&open.inode) {
            self.begin_write_back(&open.inode);
            return open.failure(&open.inode.lock(), Reporter::Close);
        }
        // The waits are boxed, because an early close would pay for the size of their futures too.
        let committed = if self.sync_close.load(Ordering::Relaxed) {
            Box::pin(self.store(&open, Reporter::Close)).await
        } else {
            if open.inode.lock().is_dirty() {
                self.session.hold_for_closes(&open.inode);
            }
            Box::pin(self.commit_through(&open, Reporter::Close)).await
        };
        Box::pin(self.session.settled()).await;
        committed
    }

    /// Ends an open file description, and then the locks that were taken through it. If it was the
    /// inode's last one on this mount, the dirty bytes are committed, or dropped if the file has no
    /// name left. If the commit fails, they are rescued or lost.
    pub async fn release(&self, handle: Handle) {
        let Some((open, last)) = self.handles.close(handle) else { return };
        let inode = &open.inode;
        self.cache.locks.closing(inode.id, handle);
        // The operation that gives an object its key also tells of its close.
        let tells = open.writable() && !self.masters.is_gateway.load(Ordering::Relaxed);
        if !last {
            tells.then(|| self.writeback.writer_closed(inode));
            return self.unlock_closed(inode, handle).await;
        }
        inode.lock().forget_cut();
        let unlinked = inode.lock().attr.is_some_and(|attr| attr.nlink == 0);
        if unlinked && !self.session.leases.current().stores_removed(inode.lock().file()) {
            mark!("unlinked file closed");
            Box::pin(self.drop_unlinked(inode)).await;
        } else if self.closes_early(inode) || was_closed_early(inode) {
            // Pages of a mapping may have been written after close(2).
            self.begin_write_back(inode);
        } else if let Err(errno) = Box::pin(self.writeback.commit_all(inode)).await {
            {
                let mut state = inode.lock();
                if !state.file().opens.any() {
                    // A rescue would take the room that the program has been told is missing.
                    let has_room = !matches!(errno, Errno::ENOSPC | Errno::EDQUOT);
                    self.cache.drop_dirty(&mut state, has_room.then_some(Loss::NotWritten(errno)));
                }
            }
            inode.changed.notify_waiters();
        }
        (tells && !unlinked).then(|| self.writeback.writer_closed(inode));
        self.unlock_closed(inode, handle).await;
        self.cache.dirty.remove(inode);
        self.cache.closed_extents.closed(inode);
        self.unpin(inode, unlinked);
        self.give_back_if_handed_over(inode);
    }

    /// Drops the dirty bytes of a file that has no name and is not open here any more.
    async fn drop_unlinked(&self, inode: &Arc<Inode>) {
        if self.writeback.freeze(inode).await.is_ok() {
            {
                let mut state = inode.lock();
                let file = state.file();
                if !file.opens.any() {
                    let bytes = file.uncommitted.dirty_bytes();
                    file.uncommitted.clear();
                    self.cache.dirty.changed(bytes, 0);
                }
            }
            self.writeback.thaw(inode);
        }
    }
}
