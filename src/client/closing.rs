//! Closing files. For a file that this mount has held since it made it, close(2) begins the write-back and does not
//! wait: another mount that opens the file has it given back first, and so reads what was written.

use super::Client;
use super::inode::{Inode, State};
use super::types::Handle;
use crate::errno::Errno;
use crate::seam;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// If what was written to a closed file cannot be committed for this long, the client gives it up.
pub(super) const GIVEN_UP_AFTER: Duration = Duration::from_secs(60);
/// For so long closed files are gathered, so that the chunkservers store many of them with one append and one sync.
const FILES_GATHERED_FOR: Duration = Duration::from_millis(10);

impl Client {
    /// Whether close(2) waits until the data of the file is durable, as fsync(2) does. By default it does so only for
    /// files that existed before, or that another mount has wanted since.
    pub fn set_sync_close(&self, waits: bool) {
        self.sync_close.store(waits, Ordering::Relaxed);
    }

    /// Whether the last descriptor may be closed before everything is committed.
    pub(super) fn closes_early(&self, inode: &Inode) -> bool {
        if self.sync_close.load(Ordering::Relaxed) {
            return false;
        }
        let state = inode.lock();
        let safe = state.hold.as_ref().is_some_and(|hold| hold.born && hold.lease.is_roomy());
        safe && state.is_held(seam::now())
    }

    /// Begins to write back everything that was written to the file so far.
    pub(super) fn begin_write_back(&self, inode: &Arc<Inode>) {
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

    /// Starts the flights of a file that no program waits for, together with those of the files that follow it soon.
    pub(super) fn advance_soon(&self, inode: &Arc<Inode>) {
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

    /// Must be called when a write-back of the file has failed or succeeded. If the file was closed and nothing can be
    /// committed for too long, drops its dirty bytes. The next descriptor reports that.
    pub(super) fn give_up_closed(&self, state: &mut State, failed: bool) {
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

    /// Writes everything back before the client ends. While that fails, the client tries again for a minute if programs
    /// have closed files without waiting for it. Returns the last error.
    pub(super) async fn commit_at_end(&self) -> Result<(), Errno> {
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

    /// Drops what was written to the file and is not committed. Its open file descriptions report the error.
    pub(super) fn give_up(&self, inode: &Arc<Inode>, errno: Errno) {
        self.meta.give_up(&mut inode.lock(), errno);
        self.meta.dirty.remove(inode);
        inode.changed.notify_waiters();
    }

    /// close(2): everything written to the inode through any descriptor is committed when this succeeds, or is being
    /// committed if this mount has held the file since it made it.
    pub async fn flush(&self, handle: Handle) -> Result<(), Errno> {
        let open = self.handles.get(handle)?;
        if !open.writable() {
            return Ok(());
        }
        if self.closes_early(&open.inode) {
            self.begin_write_back(&open.inode);
            return open.failure(&mut open.inode.lock());
        }
        if self.sync_close.load(Ordering::Relaxed) {
            self.store(&open).await
        } else {
            self.commit_through(&open).await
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
