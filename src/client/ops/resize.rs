//! Changes of a file's size, which are ordered with the writes to it.

use crate::Client;
use crate::cache::inode::Inode;
use crate::cache::truncated_tail::APPLIED_AFTER;
use crate::cause::{Cause, Wait};
use crate::operations::setattr_op;
use crate::session::{Lost, Operation};
use crate::types::{Handle, SetAttr};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::limits::FILE_BYTES_MAX;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::{Attr, CommitOp, OpResult};
use mooseng_core::{guard, mark};
use std::future::Future;
use std::sync::Arc;

impl Client {
    /// Truncates or extends a file for `thread` (0 if that is not known), after the flights that
    /// are under way and before all later ones. Dirty bytes behind the new end are dropped once the
    /// masters have changed the size.
    pub(super) async fn resize(
        &self,
        inode: &Arc<Inode>,
        set: SetAttr,
        size: u64,
        thread: u32,
    ) -> Result<Attr, Errno> {
        self.session.for_writing().await?;
        if set.mtime.is_some() {
            self.writeback.commit_all(inode).await?;
        }
        let _no_appends = self.land_for_resize(inode, size).await?;
        self.writeback.freeze(inode).await?;
        let resizing = Resizing::begin(self, inode, thread);
        // The change belongs to the current session: in a later one it could cut off bytes that
        // other mounts have written meanwhile.
        let op = Operation::of(self.session.writing(), setattr_op(inode.id, &set));
        let mut answer = Box::pin(self.session.clone().carry_out(op));
        let deadline = self.limits.operation_deadline;
        let Ok(result) = tokio::time::timeout(deadline, &mut answer).await else {
            mark!("change of size given up");
            self.hold_until_resized(inode, size, answer);
            return Err(Cause::Timeout(Wait::Masters).into());
        };
        Errno::check(result?.errno)?;
        {
            let mut state = inode.lock();
            let file = state.file();
            let dropped = file.uncommitted.truncate(size);
            file.uncommitted.settle_if_clean();
            file.written_by(crate::Actor::current());
            self.cache.dirty.changed(dropped, 0);
        }
        self.cache.dirty.remove(inode);
        // The kernel has the old size until it gets the answer, so the old bytes must stay during
        // this wait.
        self.session.settled().await;
        drop(resizing);
        let view = inode.lock().view();
        view.ok_or_else(|| Cause::Gone.into())
    }

    /// fallocate(2): makes the file at least `off + len` bytes long, or leaves its size alone with
    /// `keep_size` (`FALLOC_FL_KEEP_SIZE`). Reserves no space, but fails with ENOSPC if the cluster
    /// has not that much free space now, and with EDQUOT if the quota has not.
    pub async fn allocate(
        &self,
        handle: Handle,
        off: u64,
        len: u64,
        keep_size: bool,
    ) -> Result<(), Errno> {
        let open = self.handles.get(handle)?;
        refuse_if(!open.writable(), Errno::EBADF)?;
        let session = self.session.for_writing().await?;
        open.check_lock(|| session)?;
        let end = off.checked_add(len).filter(|end| *end <= FILE_BYTES_MAX).ok_or(Errno::EFBIG)?;
        let inode = &open.inode;
        self.refresh_size(inode).await?;
        let missing = end.saturating_sub(inode.lock().size().max(off));
        if missing == 0 {
            return Ok(());
        }
        let space = self.statfs_for(inode.id, self.payer(inode).owner()).await?;
        refuse_if(space.quota_bytes.is_some_and(|room| room < missing), Errno::EDQUOT)?;
        refuse_if(space.free_bytes.saturating_add(space.trash_bytes) < missing, Errno::ENOSPC)?;
        if keep_size { Ok(()) } else { self.grow(inode, end).await }
    }

    /// ftruncate(2) to `size`, for a file that has this size or had it during the call. Changes
    /// only the times. With `kill_priv` it clears setuid and setgid.
    pub(crate) async fn keep_size(
        &self,
        handle: Handle,
        size: u64,
        kill_priv: bool,
    ) -> Result<Attr, Errno> {
        let inode = &self.handles.get(handle)?.inode;
        self.session.for_writing().await?;
        if kill_priv {
            self.kill_priv(handle);
        }
        self.grow(inode, 0).await?;
        let mut state = inode.lock();
        if size == 0 {
            state.file().failures.take_lost();
        }
        state.view().ok_or_else(|| Cause::Gone.into())
    }

    /// Commits a change of an open file that leaves its bytes and its size as they are.
    pub(crate) async fn touch(&self, handle: Handle) -> Result<(), Errno> {
        self.grow(&self.handles.get(handle)?.inode, 0).await
    }

    /// Makes a file longer by a commit without extents: setting the size would truncate a file that
    /// another mount has made longer meanwhile.
    async fn grow(&self, inode: &Arc<Inode>, size: u64) -> Result<(), Errno> {
        // If earlier writes were committed later, they would set the modification time back.
        self.writeback.commit_all(inode).await?;
        let mut commit =
            CommitOp { inode: inode.id.get(), size_at_least: size, ..Default::default() };
        let kills = {
            let mut state = inode.lock();
            state.end_own_cut();
            state.modified(self.masters.clock.now_ns());
            let file = state.file();
            let kills = file.complete_commit(&mut commit);
            commit.mtime_ns = Some(file.uncommitted.written_at());
            commit.keep_mtime = false;
            kills
        };
        let op = Operation::of(self.session.writing(), Op::Commit(commit));
        let outcome = self.session.run(op).await;
        if kills {
            inode.lock().file().privileges.commit_answered(outcome.is_ok());
        }
        self.session.settled().await;
        outcome.map(drop)
    }

    /// Must be called when a change of the size to `size` has timed out. The masters may still
    /// carry it out. If dirty bytes behind `size` were committed after that, they would reappear in
    /// the file. So all dirty bytes are held back until the masters' `answer` has come, and are
    /// then committed without those that the change has cut off.
    fn hold_until_resized(
        &self,
        inode: &Arc<Inode>,
        size: u64,
        mut answer: impl Future<Output = Result<OpResult, Lost>> + Unpin + Send + 'static,
    ) {
        let reaches_behind =
            guard!(TRUNCATED_BYTES_COMMITTED, inode.lock().file().uncommitted.dirty().end() > size);
        if !reaches_behind || inode.lock().floats() {
            return;
        }
        let Some(held) = self.writeback.hold_flight(inode) else { return };
        let me = self.me.clone();
        let inode = inode.clone();
        let deadline = self.limits.operation_deadline;
        self.runtime.spawn(async move {
            loop {
                let answered = tokio::time::timeout(deadline, &mut answer).await;
                let Some(me) = me.upgrade() else { return };
                if let Ok(outcome) = answered {
                    let truncated = outcome.is_ok_and(|result| result.errno == 0);
                    let end = if truncated { size } else { u64::MAX };
                    return me.writeback.send_held(inode, held, end).await;
                }
                // Callers that wait for the held bytes get an error, as after a failed write-back.
                let mut state = inode.lock();
                me.cache.failed(state.file(), Errno::EIO);
                state.file().failures.blame(Cause::Timeout(Wait::Masters));
                drop(state);
                inode.changed.notify_waiters();
            }
        });
    }
}

/// A change of size that is under way. When this is dropped, flights may begin again. So they also
/// begin again if the caller's future is dropped.
struct Resizing<'a> {
    client: &'a Client,
    inode: &'a Arc<Inode>,
    thread: u32,
}

impl Resizing<'_> {
    fn begin<'a>(client: &'a Client, inode: &'a Arc<Inode>, thread: u32) -> Resizing<'a> {
        let mut state = inode.lock();
        state.end_own_cut();
        state.file().resizing += 1;
        drop(state);
        Resizing { client, inode, thread }
    }
}

impl Drop for Resizing<'_> {
    fn drop(&mut self) {
        let old_bytes_kept = self.inode.lock().resize_ended(self.thread);
        self.client.writeback.thaw(self.inode);
        if old_bytes_kept {
            let inode = self.inode.clone();
            self.client.runtime.spawn(async move {
                tokio::time::sleep(APPLIED_AFTER).await;
                inode.lock().forget_cut();
            });
        }
    }
}
