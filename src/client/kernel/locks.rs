//! Locks of flock(2) and fcntl(2), and FSYNC, and FLUSH and RELEASE, by which the kernel reports a
//! close. The kernel releases no lock by itself: it leaves that to the mount.

use super::file::Wait;
use super::{Call, Frontend};
use crate::cause::Cause;
use crate::{Handle, LockFound, LockRequest, SetAttr};
use futures_util::future::{FusedFuture, FutureExt, select};
use mooseng_core::errno::Errno;
use std::pin::pin;

impl Frontend {
    /// Locks or unlocks a range of a file. If another owner has a conflicting lock, this waits or
    /// fails with EAGAIN. The wait has no deadline, but fails with EINTR when `signal` has ended.
    pub async fn lock(
        &self,
        call: Call,
        request: LockRequest,
        waits: bool,
        signal: impl Future<Output = ()> + Send,
    ) -> Result<(), Errno> {
        // No program can change a file of a snapshot, so its locks need exclude nothing.
        if request.inode.is_past() {
            return self.settle(call, Ok(()));
        }
        let mut signal = pin!(signal.fuse());
        let outcome = loop {
            let ends = async {
                select(&mut signal, pin!(self.waiters.are_stopped())).await;
            };
            match self.client.set_lock(request, waits, ends).await {
                Err(Errno::EINTR) if !signal.is_terminated() => self.waiters.stand_by().await,
                outcome => break outcome,
            }
        };
        if outcome.is_ok() && request.kind.is_some() {
            self.note_lock(request.inode);
            self.files.lock(request.inode, request.handle).await;
        }
        self.settle(call, outcome)
    }

    /// Fails with EIO if ftruncate(2) uses an open file whose lock has ended with its session.
    pub(super) fn check_lock(&self, call: Call, set: &SetAttr) -> Result<(), Errno> {
        match call.handle {
            Some(handle) if set.size.is_some() && self.client.has_lost_lock(handle) => {
                Err(self.failed(call, Cause::LockLost.into()))
            }
            _ => Ok(()),
        }
    }

    /// Finds a lock that conflicts with the requested one.
    pub async fn test_lock(
        &self,
        call: Call,
        request: LockRequest,
    ) -> Result<Option<LockFound>, Errno> {
        if request.inode.is_past() {
            return self.settle(call, Ok(None));
        }
        // Masters that know no families need the pid, and the kernel sends none here. In a
        // single-threaded program it equals the thread id.
        let pid = if request.pid == 0 { call.caller.thread } else { request.pid };
        let request = LockRequest { pid, ..request };
        let found = self.client.find_lock(request).await;
        if let Ok(Some(found)) = found {
            self.check_tested_lock(request, found);
        }
        self.settle(call, found)
    }

    /// A process closes one of its descriptors of a file. Its locks on the file end, even those
    /// that it took through other descriptors. `owner` is the lock owner id of the process.
    pub async fn flush(&self, call: Call, handle: Handle, owner: u64) -> Result<(), Errno> {
        let flushed = self.client.flush_of(handle, owner).await;
        self.after_store(call, flushed).await
    }

    /// fsync(2) and fdatasync(2), for which the kernel has locked the inode.
    pub async fn fsync(&self, call: Call, handle: Handle, datasync: bool) -> Result<(), Errno> {
        let _waiting = self.files.waits(call.ino, Wait::Write, 0..0);
        self.after_store(call, self.client.fsync(handle, datasync).await).await
    }

    /// A program that has heard of a loss must not find the lost bytes in the kernel's pages or
    /// size. After a success the kernel's size must cover its appends, wherever they have come to
    /// lie.
    async fn after_store(&self, call: Call, stored: Result<(), Errno>) -> Result<(), Errno> {
        if stored.is_err() || self.files.is_behind(call.ino) {
            self.files.refresh(call.ino, false).await;
        }
        self.settle(call, stored)
    }

    /// The last descriptor of an open file description is closed. The locks that were taken through
    /// it end.
    pub async fn release(&self, call: Call, handle: Handle) {
        self.client.release(handle).await;
        self.view.close_file(call.ino, handle, || self.files.opens(call.ino).any());
    }
}
