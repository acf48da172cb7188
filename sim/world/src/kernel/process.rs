//! What a program sees of a mount: system calls, and descriptors.

use super::inode::Inode;
use super::listing::DirEntry;
use super::opening::{OpenFile, Target};
use super::walk::{LastLink, Try};
use super::{Kernel, O_DIRECTORY, O_RDONLY};
use bytes::Bytes;
use mooseng_client::{SetAttr, SetTime};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{Attr, FileKind};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A descriptor of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fd(u32);

/// A program with one thread. Paths that begin with a slash begin at the root of the mount.
pub struct Process {
    pub(super) kernel: Arc<Kernel>,
    pub(super) thread: u32,
    /// The working directory: at first the root of the mount.
    pub(super) cwd: Arc<Inode>,
    open: BTreeMap<Fd, Arc<OpenFile>>,
    /// Number of the next descriptor.
    next: u32,
}

impl Process {
    pub(super) fn new(kernel: Arc<Kernel>, thread: u32) -> Process {
        Process { cwd: kernel.cache.root(), kernel, thread, open: BTreeMap::new(), next: 3 }
    }

    /// Starts a process that shares all open files with this one, and their positions.
    pub fn fork(&self) -> Process {
        self.open.values().for_each(|file| file.add_user());
        let kernel = self.kernel.clone();
        let cwd = self.cwd.clone();
        let open = self.open.clone();
        let thread = kernel.next_thread(kernel.is_root(self.thread));
        Process { kernel, thread, cwd, open, next: self.next }
    }

    /// Closes all files.
    pub async fn exit(mut self) {
        while let Some((_, file)) = self.open.pop_first() {
            // Nothing is left that could get the error.
            let _ = self.kernel.close(file, self.thread).await;
        }
    }

    /// The first attempt of a call with a path.
    fn begin(&self) -> Try {
        Try { thread: self.thread, from: self.cwd.ino, again: false }
    }

    fn add(&mut self, file: Arc<OpenFile>) -> Fd {
        let fd = Fd(self.next);
        self.next += 1;
        self.open.insert(fd, file);
        fd
    }

    /// The open file that a system call works on.
    pub(super) fn file(&self, fd: Fd) -> Result<&Arc<OpenFile>, Errno> {
        self.kernel.count_call();
        self.open.get(&fd).ok_or(Errno::EBADF)
    }

    // ---- calls with a descriptor ----

    pub async fn close(&mut self, fd: Fd) -> Result<(), Errno> {
        self.kernel.count_call();
        let file = self.open.remove(&fd).ok_or(Errno::EBADF)?;
        self.kernel.close(file, self.thread).await
    }

    /// dup(2).
    pub fn dup(&mut self, fd: Fd) -> Result<Fd, Errno> {
        let file = self.file(fd)?.clone();
        file.add_user();
        Ok(self.add(file))
    }

    /// Gives another process a descriptor of the same open file, as a message with SCM_RIGHTS does.
    pub fn send(&self, fd: Fd, to: &mut Process) -> Result<Fd, Errno> {
        let file = self.file(fd)?.clone();
        file.add_user();
        Ok(to.add(file))
    }

    /// Reads up to `len` bytes from the descriptor's position on.
    pub async fn read(&self, fd: Fd, len: usize) -> Result<Vec<u8>, Errno> {
        let file = self.file(fd)?;
        let mut position = file.position.lock().await;
        let found = self.kernel.read(file, self.thread, *position, len).await?;
        *position += found.len() as u64;
        Ok(found)
    }

    pub async fn pread(&self, fd: Fd, off: u64, len: usize) -> Result<Vec<u8>, Errno> {
        self.kernel.read(self.file(fd)?, self.thread, off, len).await
    }

    /// Writes all of `data` at the descriptor's position.
    pub async fn write(&self, fd: Fd, data: &[u8]) -> Result<(), Errno> {
        let file = self.file(fd)?;
        let mut position = file.position.lock().await;
        *position = self.kernel.write(file, self.thread, *position, data).await?;
        Ok(())
    }

    /// Appends as io_uring does, and waits for the end. The kernel makes parts of `part_bytes`.
    pub async fn append_parts(&self, fd: Fd, data: &[u8], part_bytes: usize) -> Result<(), Errno> {
        self.kernel.append_parts(self.file(fd)?, self.thread, data, part_bytes).await.map(drop)
    }

    pub async fn pwrite(&self, fd: Fd, off: u64, data: &[u8]) -> Result<(), Errno> {
        self.kernel.write(self.file(fd)?, self.thread, off, data).await.map(drop)
    }

    pub async fn fsync(&self, fd: Fd) -> Result<(), Errno> {
        let file = self.file(fd)?;
        match file.target {
            Target::File(_) => self.kernel.fsync(file, self.thread).await,
            Target::Directory(opened) => {
                self.kernel.fsync_directory(&file.inode, opened.handle, self.thread).await
            }
        }
    }

    /// Whether, since this time, the kernel has ignored the end of the open file because a call of
    /// its own was changing the size. The mount cannot prevent that, because it may not have got
    /// that call yet.
    pub fn has_missed_end(&self, fd: Fd, since_ns: u64) -> bool {
        self.open.get(&fd).is_some_and(|file| file.inode.state().missed_end_until_ns >= since_ns)
    }

    pub async fn fstat(&self, fd: Fd) -> Result<Attr, Errno> {
        self.kernel.attributes(&self.file(fd)?.inode, self.thread).await
    }

    pub async fn ftruncate(&self, fd: Fd, size: u64) -> Result<(), Errno> {
        let file = self.file(fd)?;
        let handle = file.opened(O_RDONLY).map_err(|_| Errno::EINVAL)?.handle;
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        self.kernel.set_attributes((&file.inode, Some(handle)), set, self.thread).await
    }

    pub async fn fchmod(&self, fd: Fd, mode: u32) -> Result<(), Errno> {
        let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
        self.kernel.set_attributes((&self.file(fd)?.inode, None), set, self.thread).await
    }

    /// The next entries of an open directory, at most `count`. None are left at the end.
    pub async fn readdir(&self, fd: Fd, count: usize) -> Result<Vec<DirEntry>, Errno> {
        self.kernel.list(self.file(fd)?, self.thread, count).await
    }

    pub async fn rewinddir(&self, fd: Fd) -> Result<(), Errno> {
        self.seekdir(fd, 0).await
    }

    /// The position after the last entry that was read.
    pub async fn telldir(&self, fd: Fd) -> Result<u64, Errno> {
        Ok(*self.file(fd)?.position.lock().await)
    }

    /// Continues a listing at a position that [`Process::telldir`] has returned.
    pub async fn seekdir(&self, fd: Fd, position: u64) -> Result<(), Errno> {
        *self.file(fd)?.position.lock().await = position;
        Ok(())
    }

    pub async fn closedir(&mut self, fd: Fd) -> Result<(), Errno> {
        self.close(fd).await
    }

    // ---- calls with a path ----

    pub async fn open(&mut self, path: &str, flags: i32) -> Result<Fd, Errno> {
        let kernel = &self.kernel;
        let opened =
            kernel.call(self.begin(), async |attempt| kernel.open(path, flags, attempt).await);
        let file = opened.await?;
        Ok(self.add(file))
    }

    pub async fn opendir(&mut self, path: &str) -> Result<Fd, Errno> {
        self.open(path, O_RDONLY | O_DIRECTORY).await
    }

    /// All entries of a directory, except `.` and `..`.
    pub async fn list(&mut self, path: &str) -> Result<Vec<DirEntry>, Errno> {
        let fd = self.opendir(path).await?;
        let mut all = Vec::new();
        let read = loop {
            match self.readdir(fd, 100).await {
                Ok(page) if !page.is_empty() => all.extend(page),
                // As readdir(3) does, for a directory that was removed.
                Err(Errno::ENOENT) => break Ok(Vec::new()),
                end => break end,
            }
        };
        self.closedir(fd).await.and(read)?;
        all.retain(|entry: &DirEntry| entry.name != "." && entry.name != "..");
        Ok(all)
    }

    pub async fn chdir(&mut self, path: &str) -> Result<(), Errno> {
        let kernel = &self.kernel;
        let found = kernel.call(self.begin(), async |attempt: Try| {
            let inode = kernel.resolve(path, LastLink::Followed, attempt).await?;
            if !inode.is_directory() {
                return Err(Errno::ENOTDIR);
            }
            kernel.check_rights(&inode, attempt.thread).await?;
            Ok(inode)
        });
        self.cwd = found.await?;
        Ok(())
    }

    /// Follows a symbolic link at the end of the path.
    pub async fn stat(&self, path: &str) -> Result<Attr, Errno> {
        self.attributes(path, LastLink::Followed).await
    }

    pub async fn lstat(&self, path: &str) -> Result<Attr, Errno> {
        self.attributes(path, LastLink::Kept).await
    }

    async fn attributes(&self, path: &str, last: LastLink) -> Result<Attr, Errno> {
        let kernel = &self.kernel;
        kernel.call(self.begin(), async |attempt| kernel.stat(path, last, attempt).await).await
    }

    pub async fn rename(&self, from: &str, to: &str) -> Result<(), Errno> {
        self.renameat2(from, to, 0).await
    }

    /// Renames with [`RENAME_NOREPLACE`](super::RENAME_NOREPLACE),
    /// [`RENAME_EXCHANGE`](super::RENAME_EXCHANGE) or 0.
    pub async fn renameat2(&self, from: &str, to: &str, flags: u32) -> Result<(), Errno> {
        let kernel = &self.kernel;
        let names = (from, to);
        kernel.call(self.begin(), async |attempt| kernel.rename(names, flags, attempt).await).await
    }

    pub async fn unlink(&self, path: &str) -> Result<(), Errno> {
        let kernel = &self.kernel;
        kernel.call(self.begin(), async |attempt| kernel.unlink(path, attempt).await).await
    }

    pub async fn mkdir(&self, path: &str) -> Result<(), Errno> {
        let kernel = &self.kernel;
        kernel.call(self.begin(), async |attempt| kernel.mkdir(path, attempt).await).await
    }

    pub async fn rmdir(&self, path: &str) -> Result<(), Errno> {
        let kernel = &self.kernel;
        kernel.call(self.begin(), async |attempt| kernel.rmdir(path, attempt).await).await
    }

    /// Gives the file `path` the new name `to`.
    pub async fn link(&self, path: &str, to: &str) -> Result<(), Errno> {
        let kernel = &self.kernel;
        kernel.call(self.begin(), async |attempt| kernel.link(path, to, attempt).await).await
    }

    pub async fn symlink(&self, target: &str, path: &str) -> Result<(), Errno> {
        let kernel = &self.kernel;
        kernel.call(self.begin(), async |attempt| kernel.symlink(target, path, attempt).await).await
    }

    pub async fn readlink(&self, path: &str) -> Result<String, Errno> {
        let kernel = &self.kernel;
        let target = kernel.call(self.begin(), async |attempt: Try| {
            let inode = kernel.resolve(path, LastLink::Kept, attempt).await?;
            if inode.kind() != FileKind::Symlink {
                return Err(Errno::EINVAL);
            }
            kernel.ask_target(attempt.thread, inode.ino).await
        });
        Ok(String::from_utf8_lossy(&target.await?).into_owned())
    }

    pub async fn chmod(&self, path: &str, mode: u32) -> Result<(), Errno> {
        self.change(path, LastLink::Followed, SetAttr { mode: Some(mode), ..SetAttr::default() })
            .await
    }

    /// Sets both times: to this one, in nanoseconds since 1970, or to the current time.
    pub async fn utimens(&self, path: &str, time: Option<i64>) -> Result<(), Errno> {
        let time = Some(time.map_or(SetTime::Now, SetTime::At));
        self.change(
            path,
            LastLink::Followed,
            SetAttr { atime: time, mtime: time, ..SetAttr::default() },
        )
        .await
    }

    pub async fn truncate(&self, path: &str, size: u64) -> Result<(), Errno> {
        self.change(path, LastLink::Followed, SetAttr { size: Some(size), ..SetAttr::default() })
            .await
    }

    pub async fn setxattr(&self, path: &str, name: &str, value: &[u8]) -> Result<(), Errno> {
        self.change_xattr(path, name, Some(value)).await
    }

    pub async fn listxattr(&self, path: &str) -> Result<Vec<Bytes>, Errno> {
        let kernel = &self.kernel;
        let names = kernel.call(self.begin(), async |attempt: Try| {
            let inode = kernel.resolve(path, LastLink::Followed, attempt).await?;
            kernel.ask_xattr_names(attempt.thread, inode.ino).await
        });
        names.await
    }

    /// Sets an extended attribute, or without a value removes it.
    pub(super) async fn change_xattr(
        &self,
        path: &str,
        name: &str,
        value: Option<&[u8]>,
    ) -> Result<(), Errno> {
        let kernel = &self.kernel;
        let set = kernel
            .call(self.begin(), async |attempt| kernel.set_xattr(path, name, value, attempt).await);
        set.await
    }

    pub async fn getxattr(&self, path: &str, name: &str) -> Result<Bytes, Errno> {
        let kernel = &self.kernel;
        kernel.call(self.begin(), async |attempt| kernel.xattr(path, name, attempt).await).await
    }

    pub(super) async fn change(
        &self,
        path: &str,
        last: LastLink,
        set: SetAttr,
    ) -> Result<(), Errno> {
        let kernel = &self.kernel;
        kernel
            .call(self.begin(), async |attempt| kernel.change(path, last, set, attempt).await)
            .await
    }
}

impl Kernel {
    /// Whether this is the model of Linux 5.14.
    pub fn is_old(&self) -> bool {
        self.is_old
    }
}
