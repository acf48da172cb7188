//! Requests that change a range of a file without bringing bytes. The kernel writes the range's
//! pages back before such a request, and drops them after its success.

use super::file::Wait;
use super::{Call, Frontend};
use crate::Handle;
use libc::{FALLOC_FL_KEEP_SIZE, FALLOC_FL_PUNCH_HOLE, FALLOC_FL_ZERO_RANGE};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::shrunk;

/// The kernel copies fewer bytes than these by itself. A clone waits for the masters, and the write
/// of a small file mostly does not.
const CLONED_BYTES_MIN: u64 = 256 << 10;

impl Frontend {
    /// fallocate(2). `clears_setid` tells whether it clears setuid and setgid.
    pub async fn allocate(
        &self,
        call: Call,
        handle: Handle,
        (off, len): (u64, u64),
        mode: i32,
        clears_setid: bool,
    ) -> Result<(), Errno> {
        let keep_size = mode & FALLOC_FL_KEEP_SIZE != 0;
        let client = &self.client;
        let mut changed = None;
        let _waiting = self.files.waits(call.ino, Wait::Write, 0..0);
        let outcome = match mode & !FALLOC_FL_KEEP_SIZE {
            0 => {
                changed = if clears_setid { client.kill_priv(handle) } else { None };
                let allocated = client.allocate(handle, off, len, keep_size).await;
                // Only a commit clears the bits, and a file that keeps its size has had none.
                match allocated {
                    Ok(()) if changed.is_some() => client.touch(handle).await,
                    other => other,
                }
            }
            FALLOC_FL_PUNCH_HOLE | FALLOC_FL_ZERO_RANGE => {
                changed = (clears_setid && self.has_setid(call)).then_some(call.ino);
                self.files.with(call.ino, |file| file.punches(off..off.saturating_add(len)));
                let punched = client.punch(handle, (off, len), keep_size, clears_setid).await;
                self.drop_if_unknown(call, punched).await
            }
            _ => Err(Errno::EOPNOTSUPP),
        };
        if outcome.is_ok() && !keep_size {
            self.reaches(call, off.saturating_add(len)).await;
        }
        self.mode_changed(changed);
        self.settle(call, outcome)
    }

    /// copy_file_range(2) into the file of the call, from and to an open file and an offset.
    /// Returns the number of bytes. After EXDEV and EOPNOTSUPP the kernel copies by reads and
    /// writes.
    pub async fn copy_range(
        &self,
        call: Call,
        from: (Handle, u64),
        to: (Handle, u64),
        len: u64,
        clears_setid: bool,
    ) -> Result<u64, Errno> {
        let source = self.client.handles.get(from.0)?.inode.clone();
        let size = source.lock().size();
        // The kernel splits the copy of a large file, so its last part may be small.
        let ends_large_file =
            size >= shrunk!(CLONED_BYTES_MIN, 4096) && from.1.saturating_add(len) >= size;
        // Files that come back from a snapshot must take no space, however small they are.
        if len < shrunk!(CLONED_BYTES_MIN, 4096) && !ends_large_file && !source.id.is_past() {
            return self.settle(call, Err(Errno::EXDEV));
        }
        let changed = (clears_setid && self.has_setid(call)).then_some(call.ino);
        let _waiting = self.files.waits(call.ino, Wait::Write, 0..0);
        let cloned = self.client.clone_range(from, to, len, clears_setid).await;
        let outcome = self.drop_if_unknown(call, cloned).await;
        if let Ok(done @ 1..) = outcome {
            self.reaches(call, to.1.saturating_add(done)).await;
        }
        self.mode_changed(changed);
        self.settle(call, outcome)
    }

    fn has_setid(&self, call: Call) -> bool {
        let attr = self.client.known_attr(call.ino);
        attr.is_none_or(|attr| attr.mode & (libc::S_ISUID | libc::S_ISGID) != 0)
    }

    /// Drops the file's pages after an error that may have come when a part of the range was
    /// changed already.
    async fn drop_if_unknown<T>(&self, call: Call, outcome: Result<T, Errno>) -> Result<T, Errno> {
        if outcome.as_ref().is_err_and(|errno| !matches!(*errno, Errno::EXDEV | Errno::EOPNOTSUPP))
        {
            self.files.drop_all(call.ino).await;
        }
        outcome
    }

    /// Must be called before the kernel learns that the file has at least `size` bytes now.
    async fn reaches(&self, call: Call, size: u64) {
        self.drop_uncovered(call.ino, size).await;
        self.files.with(call.ino, |file| file.extends(size));
    }

    /// Drops a tail that would show wrong bytes once this mount has given the file `size` bytes
    /// without a write.
    pub(super) async fn drop_uncovered(&self, ino: InodeId, size: u64) {
        let wrong = self.files.with(ino, |file| {
            let is_outdated = file.is_outdated(&self.files.present(ino));
            file.tail_below(size).filter(|tail| tail.has_old_bytes || is_outdated)
        });
        if let Some(tail) = wrong.flatten() {
            self.files.drop_beside(ino, tail.end..u64::MAX).await;
        }
    }
}
