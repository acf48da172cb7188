//! Reads for the kernel's page cache, which get a file's truncated tail until the kernel knows the
//! new size.

use crate::Client;
use crate::cache::parts::Part;
use crate::cache::truncated_tail::PageRead;
use crate::handles::OpenFile;
use crate::types::{Handle, Pages};
use bytes::Bytes;
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::Errno;
use mooseng_core::guard;
use std::time::Duration;

/// If the old bytes for a page read cannot be read any more, the read checks this often whether the
/// kernel must have the new size by now.
const CHECK_AGAIN: Duration = Duration::from_millis(5);

impl Client {
    /// [`Client::read`] for the kernel's page cache, on behalf of `thread` (0 if that is not
    /// known). While the kernel may not know yet that this mount has truncated the file, it gets
    /// the bytes from before the truncation.
    pub async fn read_pages(
        &self,
        handle: Handle,
        off: u64,
        len: usize,
        thread: u32,
    ) -> Result<Pages, Errno> {
        let open = self.handles.get(handle)?;
        let read = PageRead::begin(off, len, thread);
        let mut backoff = Backoff::constant(CHECK_AGAIN);
        loop {
            match plan_old(&open, read) {
                None => {
                    let pieces = self.read(handle, off, len).await?;
                    if is_whole(&open, read, &pieces) {
                        return Ok(Pages { pieces, old: None });
                    }
                }
                Some(parts) => match self.old_bytes(parts).await {
                    Some(pieces) => {
                        return Ok(Pages { pieces, old: open.inode.lock().old_pages() });
                    }
                    // The kernel would fill a short answer with zeros: wait until it has the new
                    // size.
                    None => {
                        backoff.wait().await;
                    }
                },
            }
        }
    }

    /// [`Client::read_pages`] from the caches, if they hold all of it.
    pub fn read_pages_cached(
        &self,
        handle: Handle,
        off: u64,
        len: usize,
        thread: u32,
    ) -> Option<Pages> {
        let open = self.handles.get(handle).ok()?;
        let read = PageRead::begin(off, len, thread);
        if let Some(parts) = plan_old(&open, read) {
            let pieces = self.cached(parts)?;
            return Some(Pages { pieces, old: open.inode.lock().old_pages() });
        }
        let pieces = self.read_cached(handle, off, len)?;
        is_whole(&open, read, &pieces).then_some(Pages { pieces, old: None })
    }

    /// Reads old bytes; `None` if their extents are not known, or if they cannot be read any more.
    async fn old_bytes(&self, parts: Vec<Part>) -> Option<Vec<Bytes>> {
        let known = parts.iter().all(|part| !matches!(part, Part::Unknown(_)));
        if known { self.gather(parts).await.ok() } else { None }
    }
}

/// `InodeState::plan_old` for an open file.
fn plan_old(open: &OpenFile, read: PageRead) -> Option<Vec<Part>> {
    let shows_old = guard!(SHORT_READ_DURING_TRUNCATE, open.readable());
    if shows_old { open.inode.lock().plan_old(read) } else { None }
}

/// Whether the answer can go to the kernel: it has all bytes that were asked for, or the file ends
/// there. If the file was cut during the read, the answer lacks old bytes, and this returns
/// `false`.
fn is_whole(open: &OpenFile, read: PageRead, pieces: &[Bytes]) -> bool {
    let found: u64 = pieces.iter().map(|piece| piece.len() as u64).sum();
    read.from + found >= read.to || plan_old(open, read).is_none()
}
