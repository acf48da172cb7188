//! FUSE requests for file locks.

use crate::answering::Outcome;
use crate::convert::errno;
use crate::filesystem::MooseFilesystem;
use crate::shared::done;
use fuser::*;
use mooseng_client::Handle;
use mooseng_client::kernel::{Call, LockFound, LockRequest};
use mooseng_core::pb::{LockFamily, LockKind};
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The end offset that the kernel uses for a lock that reaches to the end of the file, however long
/// the file becomes.
const OFFSET_MAX: u64 = i64::MAX.cast_unsigned();

/// A lock as the kernel describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KernelLock {
    pub(crate) start: u64,
    /// The last byte.
    pub(crate) end: u64,
    pub(crate) typ: LockType,
    pub(crate) pid: u32,
    pub(crate) family: LockFamily,
}

/// The requests that may wait for a lock, by the kernel's number. Dropping a sender ends the wait.
#[derive(Default)]
pub(crate) struct LockWaits(Mutex<BTreeMap<u64, oneshot::Sender<()>>>);

impl LockWaits {
    /// Returns a future that ends at [`LockWaits::end`].
    fn begin(&self, request: RequestId) -> impl Future<Output = ()> + use<> {
        let (sender, ended) = oneshot::channel();
        self.0.lock().insert(request.0, sender);
        async { _ = ended.await }
    }

    /// Ends the wait of this request, if it is one for a lock.
    pub(crate) fn end(&self, request: RequestId) {
        self.0.lock().remove(&request.0);
    }
}

impl MooseFilesystem {
    pub(crate) fn set_lock(
        &self,
        (call, id): (Call, RequestId),
        (handle, owner): (FileHandle, LockOwner),
        lock: KernelLock,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let request = lock.request(call, handle, owner);
        let signal = self.shared.lock_waits.begin(id);
        let shared = self.shared.clone();
        let send = move |reply, outcome| {
            shared.lock_waits.end(id);
            done(reply, outcome);
        };
        self.spawn(call, (reply, send), move |shared| async move {
            shared.frontend.lock(call, request, sleep, signal).await
        });
    }

    pub(crate) fn find_lock(
        &self,
        call: Call,
        (handle, owner): (FileHandle, LockOwner),
        lock: KernelLock,
        reply: ReplyLock,
    ) {
        let request = lock.request(call, handle, owner);
        let send = move |reply: ReplyLock, found: Result<Option<LockFound>, _>| match found {
            Ok(found) => {
                let free = KernelLock { typ: LockType::Unlock, ..lock };
                let KernelLock { start, end, typ, pid, .. } = found.map_or(free, KernelLock::of);
                reply.locked(start, end, typ, pid);
            }
            Err(error) => reply.error(errno(error)),
        };
        self.spawn(call, (reply, send), move |shared| async move {
            shared.frontend.test_lock(call, request).await
        });
    }
}

impl Outcome for Option<LockFound> {}

impl KernelLock {
    /// A lock of fcntl(2) on the bytes from `start` to `end`.
    pub(crate) fn range(start: u64, end: u64, typ: LockType, pid: u32) -> KernelLock {
        KernelLock { start, end, typ, pid, family: LockFamily::Fcntl }
    }

    /// A lock of flock(2).
    pub(crate) fn whole(typ: LockType, pid: u32) -> KernelLock {
        KernelLock { start: 0, end: OFFSET_MAX, typ, pid, family: LockFamily::Flock }
    }

    fn request(self, call: Call, handle: FileHandle, owner: LockOwner) -> LockRequest {
        let kind = match self.typ {
            LockType::Read => Some(LockKind::Shared),
            LockType::Write => Some(LockKind::Exclusive),
            LockType::Unlock => None,
        };
        LockRequest {
            inode: call.ino,
            handle: Handle(handle.0),
            owner: owner.0,
            family: self.family,
            pid: self.pid,
            kind,
            start: self.start,
            last: if self.end >= OFFSET_MAX { u64::MAX } else { self.end },
        }
    }

    fn of(found: LockFound) -> KernelLock {
        let exclusive = found.kind == LockKind::Exclusive;
        KernelLock {
            start: found.start,
            end: found.last.min(OFFSET_MAX),
            typ: if exclusive { LockType::Write } else { LockType::Read },
            pid: found.pid,
            family: LockFamily::Fcntl,
        }
    }
}
