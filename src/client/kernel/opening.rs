//! Opening files, and what the kernel keeps of its caches at an open.

use super::{Cacheable, Call, Frontend, is_stand_in};
use crate::cause::Cause;
use crate::handles::bypasses_pages;
use crate::{Attempt, Handle, NewFile};
use mooseng_core::errno::Errno;
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use std::sync::atomic::Ordering;

/// An open file, and how the kernel must treat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenedFile {
    pub handle: Handle,
    /// Reads and writes bypass the page cache.
    pub direct: bool,
    /// Each close(2) of the file sends a flush request.
    pub flushes: bool,
    /// The kernel keeps the file's cached pages.
    pub keep_pages: bool,
}

/// Whether a descriptor with these flags should bypass the page cache, where the kernel allows
/// that.
///
/// - O_APPEND descriptors bypass it, because the masters decide where the file ends, and not a
///   cached size.
/// - Write-only descriptors bypass it, because they never read its pages. But if the file
///   `has_readers`, these may have mapped it, and only a write through the pages never leaves an
///   outdated one.
fn wants_direct_io(flags: i32, has_readers: impl FnOnce() -> bool) -> bool {
    bypasses_pages(flags) || (flags & libc::O_ACCMODE == libc::O_WRONLY && !has_readers())
}

/// Read-only descriptors have nothing to flush at close.
fn flushes(flags: i32) -> bool {
    flags & libc::O_ACCMODE != libc::O_RDONLY
}

impl Frontend {
    /// Opens a file. The client makes sure that it has the file's current attributes, and the
    /// kernel drops what is older.
    pub async fn open(&self, mut call: Call, flags: i32) -> Result<OpenedFile, Errno> {
        let may_repeat = call.caller.thread == 0 && call.attempt == Attempt::First;
        if may_repeat && self.callers.unnumbered.reopens(call.ino).await {
            call.attempt = Attempt::Second;
        }
        self.check_path(call)?;
        let mut opened = self.client.open_by_path(call.ino, flags, call.attempt).await;
        let is_last = call.attempt == Attempt::Second && !is_stand_in(call.ino);
        if opened == Err(Errno::ESTALE) && is_last {
            opened = Err(Box::pin(self.error_of_deleted(call.ino)).await);
        }
        let handle = self.settle(call, opened)?;
        if let Some(name) = flushes(flags).then(|| self.view.latest_name(call.ino)).flatten() {
            self.client.cache.remember_name(call.ino, name);
        }
        Ok(self.opened(call.ino, handle, flags).await)
    }

    /// The error of a last attempt whose file was deleted while the open waited for the masters. If
    /// another file has replaced it, ENOENT would deny a name that has always existed.
    async fn error_of_deleted(&self, ino: InodeId) -> Errno {
        let Some((dir, name)) = self.view.latest_name(ino) else { return Errno::ESTALE };
        match self.client.lookup_now(dir, &name).await {
            Ok(_) => Cause::KeptChanging.into(),
            Err(Errno::EIO) => Errno::EIO,
            Err(_) => Errno::ESTALE,
        }
    }

    /// Creates a regular file and opens it.
    pub async fn create(
        &self,
        call: Call,
        name: &[u8],
        new: NewFile,
    ) -> Result<(Cacheable, OpenedFile), Errno> {
        self.check_whole_path(call)?;
        let _locked = self.revoker.lock(call.ino, true);
        self.listings.drop_listing(call.ino).await;
        let created = self.client.create_by_path(call.ino, name, new, call.attempt).await;
        let (attr, handle) = self.settle_name(call, (call.ino, name), created)?;
        let found = self.send(call, Some((call.ino, name)), attr);
        Ok((found, self.opened(InodeId(attr.inode), handle, new.flags).await))
    }

    /// Creates a regular file without a name, and opens it.
    pub async fn create_nameless(
        &self,
        call: Call,
        new: NewFile,
    ) -> Result<(Cacheable, OpenedFile), Errno> {
        let created = self.client.create_nameless(call.ino, new).await;
        let (attr, handle) = self.settle(call, created)?;
        let ino = InodeId(attr.inode);
        self.names(ino);
        Ok((self.send(call, None, attr), self.opened(ino, handle, new.flags).await))
    }

    /// Decides how the kernel treats a descriptor, and records that.
    async fn opened(&self, ino: InodeId, handle: Handle, flags: i32) -> OpenedFile {
        let needs_pages =
            guard!(WRITE_LEAVES_STALE_PAGES, !self.files.direct_io.load(Ordering::Relaxed));
        let direct = if needs_pages {
            // The page cache would split records (invariant K5). No program can map such a
            // descriptor, and its appends change no page but the last one, which the mount drops
            // itself.
            let only_appends = libc::O_WRONLY | libc::O_APPEND;
            flags & (libc::O_ACCMODE | libc::O_APPEND) == only_appends
                && self.client.masters_append()
        } else {
            wants_direct_io(flags, || self.files.opens(ino).any_page_reader())
        };
        if let Ok(open) = self.client.handles.get(handle) {
            open.direct.store(direct, Ordering::Relaxed);
        }
        OpenedFile {
            handle,
            direct,
            flushes: flushes(flags),
            keep_pages: self.files.open(ino, handle).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_only_and_append_descriptors_bypass_the_page_cache() {
        let direct = |flags| wants_direct_io(flags, || false);
        assert!(direct(libc::O_WRONLY) && direct(libc::O_RDWR | libc::O_APPEND));
        assert!(!direct(libc::O_RDONLY) && !direct(libc::O_RDWR));
        assert!(!wants_direct_io(libc::O_WRONLY, || true), "a reader may have mapped the file");
    }

    #[test]
    fn only_writable_descriptors_flush() {
        assert!(flushes(libc::O_WRONLY) && flushes(libc::O_RDWR));
        assert!(!flushes(libc::O_RDONLY) && !flushes(libc::O_RDONLY | libc::O_APPEND));
    }
}
