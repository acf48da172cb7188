//! Closing files. If this mount has held a file since creating it, close(2) starts the write-back and does not wait.
//! Another mount that opens the file recalls the lease first, and so reads the written data.

use crate::client::Client;
use crate::client::cache::inode::{Inode, State};
use crate::client::handles::reported_errors::Reporter;
use crate::client::types::Handle;
use crate::errno::Errno;
use crate::seam;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// If the client cannot commit the dirty bytes of a closed file for this long, it discards them.
pub(in crate::client) const GIVEN_UP_AFTER: Duration = Duration::from_secs(60);
/// How long the client batches closed files, so that the chunkservers store many with one append and one sync.
const FILES_GATHERED_FOR: Duration = Duration::from_millis(10);

impl Client {
    /// Sets whether close(2) waits until the data of the file is durable, as fsync(2) does. By default close(2) waits
    /// only for files that this mount has not held since their creation, or that another mount has recalled.
    pub fn set_sync_close(&self, waits: bool) {
        self.sync_close.store(waits, Ordering::Relaxed);
    }

    /// Whether the last descriptor may be closed before everything is committed.
    pub(in crate::client) fn closes_early(&self, inode: &Inode) -> bool {
        if self.sync_close.load(Ordering::Relaxed) {
            return false;
        }
        let state = inode.lock();
        let safe = state.hold.as_ref().is_some_and(|hold| hold.born && hold.lease.is_roomy());
        safe && state.is_held(seam::now())
    }

    /// Begins to write back everything that was written to the file so far.
    pub(in crate::client) fn begin_write_back(&self, inode: &Arc<Inode>) {
        if self.commit_early(inode) {
            return;
        }
        let is_dirty = inode.lock().file.as_mut().is_some_and(|file| {
            file.closed = file.written;
            file.is_dirty()
        });
        if is_dirty {
            self.advance_soon(inode);
        }
    }

    /// Starts the flights of a file that no program waits for. A short delay batches them with those of other files.
    pub(in crate::client) fn advance_soon(&self, inode: &Arc<Inode>) {
        let mut gathered = self.gathered.lock();
        let is_first = gathered.is_empty();
        gathered.push(inode.clone());
        drop(gathered);
        if !is_first {
            return;
        }
        let (client, session) = (self.me.clone(), self.session.clone());
        self.runtime.spawn(async move {
            // An operation that a program waits for may be queued behind a rename that needs this data.
            session.pause_unless_hurried(FILES_GATHERED_FOR).await;
            let Some(client) = client.upgrade() else { return };
            let files = std::mem::take(&mut *client.gathered.lock());
            files.iter().for_each(|file| client.advance(file));
        });
    }

    /// Must be called when a write-back of the file has failed or succeeded. Drops the dirty bytes of a closed file
    /// whose write-backs have failed for too long. The next descriptor of the file reports the loss.
    pub(in crate::client) fn give_up_closed(&self, state: &mut State, failed: bool) {
        let Some(file) = &mut state.file else { return };
        if !failed {
            file.failing_since = None;
            return;
        }
        let now = seam::now();
        let since = *file.failing_since.get_or_insert(now);
        let unwatched = file.opens == 0 && file.closed > file.committed;
        if unwatched && now.since(since) >= GIVEN_UP_AFTER {
            self.meta.drop_dirty(state);
        }
    }

    /// Writes all dirty bytes back before the client shuts down. After a failure the client retries for up to a minute
    /// if close(2) has already returned for some of these bytes. Returns the last error.
    pub(in crate::client) async fn commit_at_end(&self) -> Result<(), Errno> {
        let began = seam::now();
        loop {
            let committed = self.commit_everything().await;
            let promised = self.meta.dirty.all().iter().any(|inode| was_closed_early(inode));
            let is_late = seam::now().since(began) >= GIVEN_UP_AFTER;
            if committed.is_ok() || !promised || is_late {
                return committed;
            }
            tokio::time::sleep(self.limits.retry_pause_max).await;
        }
    }

    /// Discards the file's uncommitted bytes. Its open file descriptions report `errno`.
    pub(in crate::client) fn give_up(&self, inode: &Arc<Inode>, errno: Errno) {
        self.meta.give_up(&mut inode.lock(), errno);
        self.meta.dirty.remove(inode);
        inode.changed.notify_waiters();
    }

    /// close(2): on success, all bytes written to the inode through any descriptor are committed. If this mount has
    /// held the file since creating it, the write-back may still be under way.
    pub async fn flush(&self, handle: Handle) -> Result<(), Errno> {
        let open = self.handles.get(handle)?;
        if !open.writable() {
            return Ok(());
        }
        if self.closes_early(&open.inode) {
            self.begin_write_back(&open.inode);
            return open.failure(&open.inode.lock(), Reporter::Close);
        }
        if self.sync_close.load(Ordering::Relaxed) {
            self.store(&open, Reporter::Close).await
        } else {
            self.commit_through(&open, Reporter::Close).await
        }
    }

    /// Ends an open file description, and then the locks that were taken through it. If it was the inode's last one on
    /// this mount, the dirty bytes are committed, or dropped if the file has no name left. If the commit fails, they
    /// are lost. The loss is counted and logged, because no call is left that could report it.
    pub async fn release(&self, handle: Handle) {
        let Some((open, last)) = self.handles.close(handle) else { return };
        let inode = &open.inode;
        self.meta.locks.closing(inode.id, handle);
        if !last {
            return self.unlock_closed(inode, handle).await;
        }
        inode.lock().forget_cut();
        let unlinked = inode.lock().attr.is_some_and(|attr| attr.nlink == 0);
        if unlinked {
            crate::mark!("unlinked file closed");
            self.drop_unlinked(inode).await;
        } else if self.closes_early(inode) || was_closed_early(inode) {
            // Pages of a mapping may have been written after close(2).
            self.begin_write_back(inode);
        } else if self.commit_all(inode).await.is_err() {
            {
                let mut state = inode.lock();
                if state.file().opens == 0 {
                    self.meta.drop_dirty(&mut state);
                }
            }
            inode.changed.notify_waiters();
        }
        self.unlock_closed(inode, handle).await;
        self.meta.dirty.remove(inode);
        self.meta.inline_kept.closed(inode);
        self.unpin(inode, unlinked);
    }

    /// Drops the dirty bytes of a file that has no name and is not open here any more.
    async fn drop_unlinked(&self, inode: &Arc<Inode>) {
        if self.freeze(inode).await.is_ok() {
            {
                let mut state = inode.lock();
                let file = state.file();
                if file.opens == 0 {
                    let bytes = file.dirty_bytes();
                    file.dirty.take();
                    file.dirty_since = None;
                    file.committed = file.written;
                    self.meta.dirty.changed(bytes, 0);
                }
            }
            self.thaw(inode);
        }
    }
}

/// Whether close(2) has returned before everything was committed. Then the client must not give up after the first
/// failure, even if another mount wants the file by now.
fn was_closed_early(inode: &Inode) -> bool {
    inode.lock().file.as_ref().is_some_and(|file| file.closed > file.committed)
}
