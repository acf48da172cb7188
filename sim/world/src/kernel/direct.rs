//! Reads and writes that bypass the pages: those of a descriptor for which the client has asked for
//! that, and those with O_DIRECT. Asynchronous ones, and the latter, rely on the size that the
//! kernel has.

use super::inode::PAGE;
use super::opening::{OpenFile, Target};
use super::requests::Reading;
use super::{Fd, Kernel, O_APPEND, O_DIRECT, O_RDONLY, O_WRONLY, Process};
use futures_util::future::join_all;
use mooseng_client::kernel::Route;
use mooseng_client::{Handle, SetAttr};
use mooseng_core::errno::Errno;
use std::time::Duration;

/// How a write fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    /// The program's buffer is not mapped, so the client gets no request.
    Buffer,
    /// The client refuses the write.
    Refused,
}

impl Kernel {
    /// With `is_bounded` the kernel asks for nothing from its size on.
    pub(super) async fn read_directly(
        &self,
        file: &OpenFile,
        thread: u32,
        (off, len): (u64, usize),
        is_bounded: bool,
    ) -> Result<Vec<u8>, Errno> {
        let opened = file.opened(O_WRONLY)?;
        let inode = &file.inode;
        if is_bounded && off >= inode.size() {
            return Ok(Vec::new());
        }
        inode.write_pages_back(off / PAGE, (off + len as u64) / PAGE).await;
        self.ask_bytes((thread, Reading::Directly), (inode.ino, opened.handle), off, len).await
    }

    /// Returns the position after the last byte. With a `fault` the write takes the way of
    /// asynchronous ones: if it fails and would have extended the file, the kernel truncates the
    /// file to the size that it has.
    pub(super) async fn write_directly(
        &self,
        file: &OpenFile,
        thread: u32,
        (off, data): (u64, &[u8]),
        fault: Option<Fault>,
    ) -> Result<u64, Errno> {
        let opened = file.opened(O_RDONLY)?;
        let inode = &file.inode;
        let len = data.len() as u64;
        let appends = file.flags() & O_APPEND != 0;
        // Writes that do not make the file longer may run at once (FOPEN_PARALLEL_DIRECT_WRITES).
        let (_alone, _shared) = if appends || off + len > inode.size() || !opened.direct {
            (Some(inode.lock.write().await), None)
        } else {
            (None, Some(inode.lock.read().await))
        };
        let off = if appends { inode.size() } else { off };
        let size = inode.size();
        if !self.is_old || !opened.direct {
            inode.drop_pages(off / PAGE, (off + len - 1) / PAGE).await;
        }
        let handle = if fault == Some(Fault::Refused) { Handle(u64::MAX) } else { opened.handle };
        let how = (file.flags(), Route::Direct);
        let written = match fault {
            Some(Fault::Buffer) => Err(Errno::new(libc::EFAULT)),
            _ => self.ask_write(thread, (inode.ino, handle), how, off, data).await,
        };
        let end = self.written(inode, off, written);
        if end.is_err() && fault.is_some() && off + len > size {
            let set = SetAttr { size: Some(inode.size()), ..SetAttr::default() };
            self.dawdle().await;
            // The kernel ignores the outcome.
            _ = self.set_locked((inode, Some(opened.handle)), set, thread).await;
        }
        end
    }

    /// An asynchronous append, whose parts the kernel sends all at once (FUSE_ASYNC_DIO). Old
    /// kernels send them in turn.
    pub(super) async fn append_parts(
        &self,
        file: &OpenFile,
        thread: u32,
        data: &[u8],
        part_bytes: usize,
    ) -> Result<u64, Errno> {
        let Target::File(opened) = file.target else { return Err(Errno::EBADF) };
        if self.is_old {
            return self.write(file, thread, 0, data).await;
        }
        let _alone = file.inode.lock.write().await;
        let off = file.inode.size();
        let target = (file.inode.ino, opened.handle);
        let parts = data.chunks(part_bytes).zip((off..).step_by(part_bytes));
        let sent = parts.map(|(part, off)| async move {
            let taken_after = Duration::from_millis(self.rng.lock().below(10));
            tokio::time::sleep(taken_after).await;
            self.ask_write(thread, target, (file.flags(), Route::Direct), off, part).await
        });
        self.written(&file.inode, off, join_all(sent).await.into_iter().sum())
    }
}

impl Process {
    /// Whether an asynchronous call bypasses the pages. Otherwise the kernel does it as a
    /// synchronous one.
    pub fn is_asynchronous(&self, fd: Fd) -> bool {
        self.file(fd).is_ok_and(|file| {
            let bypasses = matches!(file.target, Target::File(opened) if opened.direct);
            file.flags() & O_DIRECT != 0 || (bypasses && !self.kernel.is_old)
        })
    }

    /// Reads as libaio and io_uring do, and waits for the end.
    pub async fn read_async(&self, fd: Fd, off: u64, len: usize) -> Result<Vec<u8>, Errno> {
        let file = self.file(fd)?;
        if !self.is_asynchronous(fd) || !file.opened(O_WRONLY)?.direct {
            return self.pread(fd, off, len).await;
        }
        self.kernel.read_directly(file, self.thread, (off, len), true).await
    }

    /// Writes as libaio and io_uring do through a descriptor that [`Process::is_asynchronous`], and
    /// waits for the end.
    pub async fn write_async(
        &self,
        fd: Fd,
        off: u64,
        data: &[u8],
        fault: Fault,
    ) -> Result<(), Errno> {
        let file = self.file(fd)?;
        self.kernel.write_directly(file, self.thread, (off, data), Some(fault)).await.map(drop)
    }

    /// fcntl(2) with F_SETFL.
    pub fn set_flags(&self, fd: Fd, flags: i32) -> Result<(), Errno> {
        self.file(fd).map(|file| file.set_flags(flags))
    }
}
