//! Reads and writes.
//!
//! The client decides at the open whether a descriptor bypasses the pages (FOPEN_DIRECT_IO). For
//! the others the kernel reads whole pages, fills a short answer with zeros, and gives the program
//! their bytes up to the size that it knows.

use super::inode::{Found, Group, Inode, PAGE};
use super::opening::{OpenFile, Target};
use super::requests::Reading;
use super::{Fault, Kernel, O_APPEND, O_DIRECT, O_DSYNC, O_RDONLY, O_WRONLY};
use bytes::Bytes;
use mooseng_client::Handle;
use mooseng_client::kernel::{OpenedFile, Route};
use mooseng_core::errno::Errno;
use mooseng_core::seam;
use std::sync::Arc;

/// Pages that the kernel reads ahead at a time.
const PAGES_AHEAD: u64 = 8;

impl Kernel {
    /// Reads up to `len` bytes from `off` on.
    pub(super) async fn read(
        self: &Arc<Kernel>,
        file: &Arc<OpenFile>,
        thread: u32,
        off: u64,
        len: usize,
    ) -> Result<Vec<u8>, Errno> {
        let opened = file.opened(O_WRONLY)?;
        let inode = &file.inode;
        let end = off + len as u64;
        let asks = !opened.direct && (end > inode.size() || self.cache.checks_reads());
        if asks && !inode.knows(Group::Size) {
            self.fetch_attributes(inode, Some(opened.handle), thread).await?;
        }
        let found = if opened.direct || file.flags() & O_DIRECT != 0 {
            self.read_directly(file, thread, (off, len), !opened.direct).await
        } else {
            self.read_pages(file, opened.handle, thread, (off, end)).await
        };
        file.inode.outdate(Group::Times);
        found
    }

    /// Reads through the pages, up to the size that the kernel has.
    pub(super) async fn read_pages(
        self: &Arc<Kernel>,
        file: &Arc<OpenFile>,
        handle: Handle,
        thread: u32,
        (off, end): (u64, u64),
    ) -> Result<Vec<u8>, Errno> {
        let inode = &file.inode;
        let mut found = Vec::new();
        loop {
            let at = off + found.len() as u64;
            if at >= end.min(inode.size()) {
                return Ok(found);
            }
            let pages = (at / PAGE, (end - 1) / PAGE);
            let page = match self.page(file, handle, thread, pages).await {
                Ok(page) => page,
                Err(errno) if found.is_empty() => return Err(errno),
                Err(_) => return Ok(found),
            };
            // The size may have changed while the page was read.
            let known_end = end.min(inode.size());
            if at >= known_end {
                return Ok(found);
            }
            let begin = at - at % PAGE;
            let from = (at % PAGE) as usize;
            let to = (known_end - begin).min(PAGE) as usize;
            found.extend_from_slice(&page[from..to]);
        }
    }

    /// The content of a page. If the kernel must read it, it reads the next ones up to `last` too,
    /// and starts to read ahead. After EINTR it asks once more for this page alone.
    pub(super) async fn page(
        self: &Arc<Kernel>,
        file: &Arc<OpenFile>,
        handle: Handle,
        thread: u32,
        (page, last): (u64, u64),
    ) -> Result<Bytes, Errno> {
        let mut has_failed = false;
        loop {
            match file.inode.page(page, if has_failed { page } else { last }).await {
                Found::Ready(content) => return Ok(content),
                Found::Missing(count) if has_failed => {
                    self.fill(&file.inode, handle, (thread, Reading::Itself), (page, count))
                        .await?;
                    has_failed = false;
                }
                Found::Missing(count) => {
                    self.read_ahead(file, handle, thread, page + count);
                    let filled = self
                        .fill(&file.inode, handle, (thread, Reading::First), (page, count))
                        .await;
                    self.dawdle().await;
                    has_failed = filled == Err(Errno::EINTR);
                    filled.or_else(|errno| if has_failed { Ok(()) } else { Err(errno) })?;
                }
            }
        }
    }

    /// Reads `count` pages from `first` on, which the caller has locked.
    async fn fill(
        &self,
        inode: &Inode,
        handle: Handle,
        reader: (u32, Reading),
        (first, count): (u64, u64),
    ) -> Result<(), Errno> {
        let asked = self.cache.version();
        let len = (count * PAGE) as usize;
        let answer = self.ask_bytes(reader, (inode.ino, handle), first * PAGE, len).await;
        match answer {
            Ok(mut found) => {
                if found.len() < len {
                    let end = first * PAGE + found.len() as u64;
                    inode.state().ends_at(end, asked, || self.cache.next_version());
                    found.resize(len, 0);
                }
                inode.unlock_pages(first, count, Some(found.into()));
                Ok(())
            }
            Err(errno) => {
                inode.unlock_pages(first, count, None);
                Err(errno)
            }
        }
    }

    /// Reads the missing pages from `first` on in the background. The file stays open until that is
    /// done.
    fn read_ahead(
        self: &Arc<Kernel>,
        file: &Arc<OpenFile>,
        handle: Handle,
        thread: u32,
        first: u64,
    ) {
        let count = file.inode.lock_ahead(first, first + PAGES_AHEAD - 1);
        if count == 0 {
            return;
        }
        file.add_user();
        let me = self.clone();
        let file = file.clone();
        seam::spawn(async move {
            // If this fails, the reader asks for the pages again, and gets the error.
            let _ = me.fill(&file.inode, handle, (thread, Reading::Ahead), (first, count)).await;
            me.put(&file);
        });
    }

    /// Writes at `off`, or at the end of the file if it is open with O_APPEND. Returns the position
    /// after the last byte.
    pub(super) async fn write(
        &self,
        file: &OpenFile,
        thread: u32,
        off: u64,
        data: &[u8],
    ) -> Result<u64, Errno> {
        let opened = file.opened(O_RDONLY)?;
        if data.is_empty() {
            return Ok(off);
        }
        if opened.direct {
            return self.write_directly(file, thread, (off, data), None).await;
        }
        let end = match file.flags() & O_DIRECT {
            0 => self.write_pages(file, opened, thread, off, data).await?,
            _ => self.write_directly(file, thread, (off, data), Some(Fault::None)).await?,
        };
        if file.flags() & O_DSYNC != 0 {
            self.fsync(file, thread).await?;
        }
        Ok(end)
    }

    async fn write_pages(
        &self,
        file: &OpenFile,
        opened: OpenedFile,
        thread: u32,
        off: u64,
        data: &[u8],
    ) -> Result<u64, Errno> {
        let inode = &file.inode;
        let _alone = inode.lock.write().await;
        self.check_capabilities(inode, thread).await;
        let off = if file.flags() & O_APPEND != 0 { inode.size() } else { off };
        if off + data.len() as u64 > inode.size() {
            inode.state().set_resizing(true);
        }
        let mut done = 0;
        let mut outcome = Ok(0);
        while done < data.len() && outcome.is_ok() {
            let at = off + done as u64;
            let (len, locked) = inode.copy_to_pages(at, &data[done..]).await;
            let piece = &data[done..done + len];
            let target = (inode.ino, opened.handle);
            outcome = self.ask_write(thread, target, (file.flags(), Route::Pages), at, piece).await;
            if let Some(page) = locked {
                inode.unlock_pages(page, 1, None);
            }
            if outcome.is_err() {
                inode.drop_pages(at / PAGE, (at + len as u64 - 1) / PAGE).await;
            }
            done += len;
        }
        inode.state().set_resizing(false);
        self.written(inode, off, outcome.map(|_| done))
    }

    /// Updates the attributes after a write at `off`. Returns the position after the last byte.
    pub(super) fn written(
        &self,
        inode: &Inode,
        off: u64,
        written: Result<usize, Errno>,
    ) -> Result<u64, Errno> {
        let mut state = inode.state();
        state.changed(self.cache.next_version(), Group::Size);
        let end = off + written? as u64;
        state.attr.size = state.attr.size.max(end);
        Ok(end)
    }

    pub(super) async fn fsync(&self, file: &OpenFile, thread: u32) -> Result<(), Errno> {
        let Target::File(opened) = file.target else { return Err(Errno::EINVAL) };
        let _alone = file.inode.lock.write().await;
        file.inode.write_pages_back(0, u64::MAX).await;
        self.ask_fsync(thread, (file.inode.ino, opened.handle)).await
    }
}
