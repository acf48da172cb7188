//! Opening files, and what the kernel keeps of its caches at an open.

use super::{Cacheable, Call, Frontend};
use crate::client::handles::bypasses_pages;
use crate::client::{Handle, NewFile};
use crate::errno::Errno;
use crate::ids::InodeId;

/// An open file, and how the kernel must treat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    pub handle: Handle,
    /// Reads and writes bypass the page cache.
    pub direct: bool,
    /// Each close(2) of the file sends a flush request.
    pub flushes: bool,
    /// The kernel keeps the file's cached pages.
    pub keep_pages: bool,
}

impl Opened {
    /// - Write-only descriptors bypass the page cache, because they never read its pages.
    /// - O_APPEND descriptors bypass it too, because the masters decide where the file ends, and not a cached size.
    /// - Read-only descriptors have nothing to flush at close.
    fn new(handle: Handle, flags: i32, keep_pages: bool) -> Opened {
        let flushes = flags & libc::O_ACCMODE != libc::O_RDONLY;
        Opened { handle, direct: is_direct(flags), flushes, keep_pages }
    }
}

/// Whether reads and writes of a file that is opened with these flags bypass the page cache.
pub(super) fn is_direct(flags: i32) -> bool {
    flags & libc::O_ACCMODE == libc::O_WRONLY || bypasses_pages(flags)
}

impl Frontend {
    /// Opens a file. The client gets the file's attributes from the masters. If the kernel has older ones, they are
    /// invalidated first. This takes no lock of the inode or its pages, so it cannot wait for the open that is being
    /// answered.
    pub async fn open(&self, call: Call, flags: i32) -> Result<Opened, Errno> {
        let opened = self.client.open_by_path(call.ino, flags, call.attempt).await;
        let handle = self.settle(call, opened)?;
        let losses = self.client.losses();
        let known = self.client.getattr_cached(call.ino);
        if let Some(attr) = known {
            self.drop_tail(call.ino, attr.size).await;
        }
        let caches = self.view.open(call.ino, handle, known.as_ref(), losses).await;
        if caches.stale_attrs {
            self.cache.drop_attributes(call.ino);
        }
        Ok(self.opened(call.ino, Opened::new(handle, flags, caches.keep_pages)))
    }

    /// Creates a regular file and opens it.
    pub async fn create(
        &self,
        call: Call,
        name: &[u8],
        new: NewFile,
    ) -> Result<(Cacheable, Opened), Errno> {
        let created = self.client.create_by_path(call.ino, name, new, call.attempt).await;
        let (attr, handle) = self.settle(call, created)?;
        let opened = Opened::new(handle, new.flags, false);
        let found = self.send(call, Some(call.ino), attr);
        Ok((found, self.opened(InodeId(attr.inode), opened)))
    }

    /// Records whether the kernel may cache pages from now on.
    fn opened(&self, ino: InodeId, opened: Opened) -> Opened {
        if !opened.direct {
            self.view.reads_pages(ino);
        }
        opened
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_only_and_append_descriptors_bypass_the_page_cache() {
        let open = |flags| Opened::new(Handle(1), flags, false);
        assert!(open(libc::O_WRONLY).direct && open(libc::O_RDWR | libc::O_APPEND).direct);
        assert!(!open(libc::O_RDONLY).direct && !open(libc::O_RDWR).direct);
        assert!(!open(libc::O_RDONLY).flushes && open(libc::O_RDWR).flushes);
    }
}
