//! Shared mappings. Every readable descriptor has one, which uses the pages without a look at the
//! attributes. fsync and close write its dirty pages back.

use super::inode::{Group, PAGE};
use super::{Fd, Kernel, O_RDONLY, O_WRONLY, Process};
use bytes::Bytes;
use mooseng_client::Handle;
use mooseng_client::kernel::{OpenedFile, Route};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use std::sync::{Arc, Weak};

/// The open file through which the kernel writes pages back.
#[derive(Clone)]
pub struct Mapper(Weak<Kernel>, Handle);

impl Mapper {
    pub async fn write_back(&self, ino: InodeId, off: u64, data: Bytes) {
        let Some(kernel) = self.0.upgrade().filter(|_| !data.is_empty()) else { return };
        // The next fsync gets the client's errors.
        _ = kernel.ask_write(0, (ino, self.1), (0, Route::Back), off, &data).await;
    }
}

impl Process {
    /// Whether the page with this offset is cached, as mincore(2) reports it.
    pub fn is_cached(&self, fd: Fd, off: u64) -> Result<bool, Errno> {
        Ok(self.file(fd)?.inode.has_page(off / PAGE))
    }

    /// Reads one byte through a mapping of the file.
    pub async fn load(&self, fd: Fd, off: u64) -> Result<u8, Errno> {
        let file = self.file(fd)?;
        let OpenedFile { handle, direct, .. } = file.opened(O_WRONLY)?;
        let page = off / PAGE;
        if direct && self.kernel.is_old {
            return Err(Errno::new(libc::ENODEV));
        }
        let is_missing = !file.inode.has_page(page);
        let content = self.kernel.page(file, handle, self.thread, (page, page)).await?;
        // Linux takes atime for outdated after each page that it has read.
        if is_missing {
            mooseng_core::maybe!(file.inode.knows(Group::Times), "page fault outdates the times");
            file.inode.outdate(Group::Times);
        }
        Ok(content[(off % PAGE) as usize])
    }

    /// Writes one byte through a mapping of the file. EFAULT stands for the signal behind the size
    /// that the kernel has.
    pub async fn store(&self, fd: Fd, off: u64, byte: u8) -> Result<(), Errno> {
        let file = self.file(fd)?;
        let mapper = Mapper(Arc::downgrade(&self.kernel), file.opened(O_RDONLY)?.handle);
        while off < file.inode.size() {
            if file.inode.store(off, byte, &mapper) {
                return Ok(());
            }
            self.load(fd, off).await?;
        }
        Err(Errno::new(libc::EFAULT))
    }
}
