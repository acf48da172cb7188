//! Locks on files: flock(2), and fcntl(2) for processes and for open file descriptions. The kernel
//! keeps no such lock itself. It passes the calls on to the client, with a number for the lock's
//! owner, and it names that owner again when the process closes a descriptor of the file
//! (FUSE_FLUSH).
//!
//! Locks of [`LockCall::Flock`] get no family, as on older mounts. So they exclude those of
//! fcntl(2), and programs can protect the same bytes with either.
//!
//! Not modelled: locks on directories, which Linux handles locally on every FUSE mount; the file
//! handle that Linux passes with ftruncate(2), which makes that call fail after the file's lock was
//! lost.

use super::opening::{OpenFile, Target};
use super::process::{Fd, Process};
use super::{Kernel, O_ACCMODE, O_RDONLY, O_WRONLY};
use mooseng_client::Handle;
use mooseng_client::kernel::{LockFound, LockRequest, Request};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{LockFamily, LockKind};
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// The system call with which a program locks. It determines the lock's owner, and so which close
/// releases the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockCall {
    /// flock(2). The open file description owns the lock until its last descriptor is closed.
    Flock,
    /// flock(2) with its family, so that it excludes no lock of fcntl(2).
    FlockApart,
    /// fcntl(2) with F_OFD_SETLK, F_OFD_SETLKW or F_OFD_GETLK. The open file description owns the
    /// lock.
    Description,
    /// fcntl(2) with F_SETLK, F_SETLKW or F_GETLK. The process owns the lock until it closes any
    /// descriptor of the file.
    Process,
}

/// What a program locks or unlocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileLock {
    pub call: LockCall,
    /// `None` unlocks.
    pub kind: Option<LockKind>,
    /// The first byte.
    pub start: u64,
    /// The last byte; `u64::MAX` means to the end of the file, however it grows. flock(2) always
    /// locks the whole file.
    pub last: u64,
}

/// The threads that wait for a lock. A signal notifies its thread.
#[derive(Default)]
pub struct Signals(Mutex<BTreeMap<u32, Arc<Notify>>>);

impl Process {
    /// The number by which [`Kernel::signal`] knows the process.
    pub fn pid(&self) -> u32 {
        self.thread
    }

    /// The inode of an open file. Unlike fstat(2) this sends no request.
    pub fn inode(&self, fd: Fd) -> Result<mooseng_core::ids::InodeId, Errno> {
        Ok(self.file(fd)?.inode.ino)
    }

    /// The number that the client gets for the owner of a lock.
    pub fn lock_owner(&self, fd: Fd, call: LockCall) -> Result<u64, Errno> {
        owner(self.file(fd)?, self.thread, call)
    }

    /// Locks or unlocks. If another owner has a conflicting lock, the call blocks if `waits`, or
    /// else fails with EAGAIN.
    pub async fn lock(&self, fd: Fd, lock: FileLock, waits: bool) -> Result<(), Errno> {
        self.kernel.lock(self.file(fd)?, self.thread, lock, waits).await
    }

    /// Returns a lock of another owner that conflicts with `lock`, if there is one.
    pub async fn test_lock(&self, fd: Fd, lock: FileLock) -> Result<Option<LockFound>, Errno> {
        self.kernel.test_lock(self.file(fd)?, self.thread, lock).await
    }
}

impl Kernel {
    /// Sends a signal to a process (kill(2)). The process has a handler for it, so the signal only
    /// ends a call that waits for a lock.
    pub fn signal(&self, pid: u32) {
        if let Some(signal) = self.cache.signals.0.lock().get(&pid) {
            signal.notify_one();
        }
    }

    async fn lock(
        &self,
        file: &OpenFile,
        thread: u32,
        lock: FileLock,
        waits: bool,
    ) -> Result<(), Errno> {
        if !permits(file, lock) {
            return Err(Errno::EBADF);
        }
        // Linux passes the pid when a process locks, but not when it unlocks or tests a lock.
        let pid = if lock.kind.is_some() { thread } else { 0 };
        let request = LockRequest { pid, ..request(file, thread, lock)? };
        let signals = &self.cache.signals.0;
        let signal = Arc::new(Notify::new());
        signals.lock().insert(thread, signal.clone());
        let outcome = loop {
            let (sent, call) = self.begin(thread, Request::Lock, file.inode.ino).await;
            tokio::select! {
                biased;
                () = sent.is_resent() => crate::stats::count("waits for a lock sent again"),
                outcome = sent.waited(sent.frontend.lock(call, request, waits, signal.notified())) => break outcome,
            }
        };
        signals.lock().remove(&thread);
        outcome
    }

    async fn test_lock(
        &self,
        file: &OpenFile,
        thread: u32,
        lock: FileLock,
    ) -> Result<Option<LockFound>, Errno> {
        let request = request(file, thread, lock)?;
        let (sent, call) = self.begin(thread, Request::Lock, file.inode.ino).await;
        sent.waited(sent.frontend.test_lock(call, request)).await
    }
}

/// Whether the descriptor's access mode allows this kind of lock. flock(2) accepts any access mode.
fn permits(file: &OpenFile, lock: FileLock) -> bool {
    let access = file.flags() & O_ACCMODE;
    match lock.kind {
        _ if matches!(lock.call, LockCall::Flock | LockCall::FlockApart) => true,
        Some(LockKind::Shared) => access != O_WRONLY,
        Some(LockKind::Exclusive) => access != O_RDONLY,
        _ => true,
    }
}

fn request(file: &OpenFile, thread: u32, lock: FileLock) -> Result<LockRequest, Errno> {
    let Target::File(opened) = file.target else { return Err(Errno::ENOSYS) };
    Ok(LockRequest {
        inode: file.inode.ino,
        handle: opened.handle,
        owner: owner(file, thread, lock.call)?,
        family: match lock.call {
            LockCall::Flock => LockFamily::Unspecified,
            LockCall::FlockApart => LockFamily::Flock,
            LockCall::Description | LockCall::Process => LockFamily::Fcntl,
        },
        pid: 0,
        kind: lock.kind,
        start: lock.start,
        last: lock.last,
    })
}

fn owner(file: &OpenFile, thread: u32, call: LockCall) -> Result<u64, Errno> {
    match (call, file.target) {
        (LockCall::Process, _) => Ok(process_owner(thread)),
        (_, Target::File(opened)) => Ok(description_owner(opened.handle)),
        (_, Target::Directory(_)) => Err(Errno::ENOSYS),
    }
}

/// The owner of the locks that a process takes with F_SETLK: its table of descriptors.
pub fn process_owner(thread: u32) -> u64 {
    scrambled(2 * u64::from(thread))
}

fn description_owner(handle: Handle) -> u64 {
    scrambled(2 * handle.0 + 1)
}

/// Linux derives an owner's number from an address, so the client must expect any value. This
/// mapping is one-to-one.
fn scrambled(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
