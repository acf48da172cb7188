//! Calls on ranges of files: sendfile(2) and splice(2), copy_file_range(2), fallocate(2), and seeks
//! for data and holes. None of them asks for the attributes, except for splices before Linux 6.5.

use super::inode::PAGE;
use super::{Fd, O_APPEND, O_RDONLY, O_WRONLY, Process};
use mooseng_client::kernel::Request;
use mooseng_core::errno::Errno;

impl Process {
    /// The bytes that sendfile(2) or splice(2) takes from a file.
    pub async fn splice(&self, fd: Fd, off: u64, len: usize) -> Result<Vec<u8>, Errno> {
        if self.kernel.is_old {
            return self.pread(fd, off, len).await;
        }
        let file = self.file(fd)?;
        let handle = file.opened(O_WRONLY)?.handle;
        self.kernel.read_pages(file, handle, self.thread, (off, off + len as u64)).await
    }

    /// copy_file_range(2) from and to a descriptor and an offset. Returns the number of bytes.
    pub async fn copy_range(&self, from: (Fd, u64), to: (Fd, u64), len: u64) -> Result<u64, Errno> {
        let kernel = &self.kernel;
        let source = self.file(from.0)?;
        let target = self.file(to.0)?;
        let handles = (source.opened(O_WRONLY)?.handle, target.opened(O_RDONLY)?.handle);
        if target.flags() & O_APPEND != 0 {
            return Err(Errno::EBADF);
        }
        let inode = &target.inode;
        let len = len.min(source.inode.size().saturating_sub(from.1));
        if len == 0 {
            return Ok(0);
        }
        source.inode.write_pages_back(from.1 / PAGE, u64::MAX).await;
        let alone = inode.lock.write().await;
        inode.write_pages_back(to.1 / PAGE, u64::MAX).await;
        let (sent, call) = kernel.begin(self.thread, Request::Other, inode.ino).await;
        let copy =
            sent.frontend.copy_range(call, (handles.0, from.1), (handles.1, to.1), len, false);
        match sent.waited(copy).await {
            Err(Errno::EXDEV | Errno::EOPNOTSUPP) => {
                drop(alone);
                let data = self.splice(from.0, from.1, len as usize).await?;
                self.pwrite(to.0, to.1, &data).await.map(|()| data.len() as u64)
            }
            Ok(done @ 1..) => {
                inode.drop_pages(to.1 / PAGE, (to.1 + done - 1) / PAGE).await;
                kernel.written(inode, to.1, Ok(done as usize)).map(|_| done)
            }
            other => other,
        }
    }

    /// fallocate(2) with this mode.
    pub async fn allocate(&self, fd: Fd, (off, len): (u64, u64), mode: i32) -> Result<(), Errno> {
        let kernel = &self.kernel;
        let file = self.file(fd)?;
        let handle = file.opened(O_RDONLY)?.handle;
        let inode = &file.inode;
        let _alone = inode.lock.write().await;
        let zeroes = mode & !libc::FALLOC_FL_KEEP_SIZE != 0;
        if zeroes {
            inode.write_pages_back(off / PAGE, u64::MAX).await;
        }
        let (sent, call) = kernel.begin(self.thread, Request::Other, inode.ino).await;
        sent.waited(sent.frontend.allocate(call, handle, (off, len), mode, false)).await?;
        let end = if mode & libc::FALLOC_FL_KEEP_SIZE == 0 { off + len } else { 0 };
        kernel.written(inode, end, Ok(0))?;
        if zeroes {
            inode.drop_pages(off / PAGE, (off + len - 1) / PAGE).await;
        }
        Ok(())
    }

    /// lseek(2) with SEEK_DATA or SEEK_HOLE. The kernel writes no pages back for it.
    pub async fn seek(&self, fd: Fd, off: u64, whence: i32) -> Result<u64, Errno> {
        let kernel = &self.kernel;
        let file = self.file(fd)?;
        let _alone = file.inode.lock.write().await;
        let (sent, call) = kernel.begin(self.thread, Request::Lseek, file.inode.ino).await;
        sent.waited(sent.frontend.seek(call, file.opened(-1)?.handle, off, whence)).await
    }
}
