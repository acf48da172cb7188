//! Warns of uses of a file that lose data on two mounts, and that no filesystem over a network can
//! make right. Both rest on shared memory, whose reads and writes the kernel does not report.

use super::{Frontend, LockFound, LockRequest};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::LockKind;
use std::sync::atomic::{AtomicBool, Ordering};

/// Each process that has an SQLite database open in WAL mode keeps a shared lock on this byte of
/// the file `NAME-shm`. A new process tests that lock to learn whether it is the first.
const SQLITE_WAL_BYTE: u64 = 128;

/// The warnings that the mount has logged. Each comes once, because the programs repeat what they
/// do.
#[derive(Default)]
pub(super) struct Warned {
    mappings: AtomicBool,
    sqlite_wal: AtomicBool,
}

fn is_first(warned: &AtomicBool) -> bool {
    !warned.swap(true, Ordering::Relaxed)
}

impl Frontend {
    /// The kernel writes back pages that a program has changed through a mapping. They are whole
    /// pages, so they replace what another mount has written beside the program's bytes.
    pub(super) fn check_mapped_write(&self, inode: InodeId) {
        if self.files.opens(inode).is_changed_elsewhere() && is_first(&self.warned.mappings) {
            tracing::warn!(
                %inode,
                "a process is writing through mmap to a file that another client is also \
                 modifying; if both write to the same page, one change will be lost"
            );
        }
    }

    /// A program has got a lock. Programs that take turns by locks may write one page through
    /// mappings.
    pub(super) fn note_lock(&self, inode: InodeId) {
        if let Some(inode) = self.client.cache.table.peek(inode)
            && let Some(file) = &mut inode.lock().file
        {
            file.opens.set_changed_elsewhere(false);
        }
    }

    /// A program has tested a lock, and learned of this one.
    pub(super) fn check_tested_lock(&self, request: LockRequest, found: LockFound) {
        let is_wal = [request.start, request.last, found.last] == [SQLITE_WAL_BYTE; 3];
        // The process of another mount has no pid here. Neither has one outside of the mount's PID
        // namespace, but then the asking process mostly has none either.
        let is_elsewhere = found.pid == 0 && request.pid != 0;
        if is_wal
            && is_elsewhere
            && found.kind == LockKind::Shared
            && is_first(&self.warned.sqlite_wal)
        {
            tracing::warn!(
                inode = %request.inode,
                "an SQLite database in WAL mode appears to be open on another client too, which \
                 can corrupt it; use journal_mode=DELETE"
            );
        }
    }
}
