//! Locks of flock(2) and fcntl(2), and the requests FLUSH and RELEASE, by which the kernel reports a close. The kernel
//! releases no lock by itself: it leaves that to the mount.

use super::races::Races;
use super::{Call, Frontend};
use crate::client::{Handle, LockFound, LockRequest, SetAttr};
use crate::errno::Errno;
use crate::ids::InodeId;

impl Frontend {
    /// Locks or unlocks a range of a file. If another owner has a conflicting lock, this waits or fails with EAGAIN.
    /// The wait has no deadline, but fails with EINTR when `signal` has ended.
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
        let outcome = self.client.set_lock(request, waits, signal).await;
        if outcome.is_ok() && request.kind.is_some() {
            self.note_lock(request.inode);
            self.drop_older_version(request.inode).await;
        }
        self.settle(call, outcome)
    }

    /// Makes the kernel drop its attributes and pages of a file if they may be older than those of the client, or
    /// may show bytes that were lost.
    async fn drop_older_version(&self, ino: InodeId) {
        let change = self.client.content_version(ino);
        let is_own_since = |old| self.client.is_own_since(ino, old);
        if let Some(_duty) = self.view.lock(ino, change, self.client.losses(), is_own_since).await {
            self.pages.drop_all(ino).await;
        }
    }

    /// Fails with EIO if ftruncate(2) uses an open file whose lock has ended with its session.
    pub(super) fn check_lock(&self, call: Call, set: &SetAttr) -> Result<(), Errno> {
        match call.handle {
            Some(handle) if set.size.is_some() && self.client.has_lost_lock(handle) => {
                Err(self.failed(call, Errno::EIO))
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
        // Masters that know no families need the pid, and the kernel sends none here. In a single-threaded program
        // it equals the thread id.
        let pid = if request.pid == 0 { call.caller.thread } else { request.pid };
        let request = LockRequest { pid, ..request };
        let found = self.client.find_lock(request).await;
        if let Ok(Some(found)) = found {
            self.check_tested_lock(request, found);
        }
        self.settle(call, found)
    }

    /// A process closes one of its descriptors of a file. Its locks on the file end, even those that it took through
    /// other descriptors. `owner` is the lock owner id of the process.
    pub async fn flush(&self, call: Call, handle: Handle, owner: u64) -> Result<(), Errno> {
        let flushed = self.client.flush_of(handle, owner).await;
        self.settle(call, flushed)
    }

    /// The last descriptor of an open file description is closed. The locks that were taken through it end.
    pub async fn release(&self, call: Call, handle: Handle) {
        self.view.sees_handle(call.ino, handle);
        if self.view.has_pages(call.ino) && self.opens(call.ino).count() == 1 {
            self.view.races(call.ino, Races::closed);
        }
        self.client.release(handle).await;
    }
}
