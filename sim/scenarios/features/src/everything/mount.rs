//! One set of calls for mounts with and without a kernel. Paths begin at the cluster's root.

use bytes::Bytes;
use mooseng_client::{Client, Handle, NewFile, NewNode, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind, LockKind};
use mooseng_sim_world::kernel::{Fd, FileLock, Kernel, LockCall, O_ACCMODE, O_CREAT, Process};
use mooseng_sim_world::rng::Rng;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Longer than any file.
const ALL: usize = 4 << 20;

/// An open file.
#[derive(Clone, Copy, Debug)]
pub struct File {
    /// Its inode, unless it lies in a snapshot or the trash.
    pub ino: u64,
    by: Descriptor,
}

#[derive(Clone, Copy, Debug)]
enum Descriptor {
    Library(Handle),
    Kernel(Fd),
}

/// A program with its mount.
pub struct Mount {
    pub client: Arc<Client>,
    /// The path of the mount's root.
    root: &'static str,
    pub kernel: Option<Arc<Kernel>>,
    process: Option<Process>,
}

impl Mount {
    /// A program that calls the client directly.
    pub fn new(client: Arc<Client>, root: &'static str) -> Mount {
        Mount { client, root, kernel: None, process: None }
    }

    /// The same mount below a kernel.
    pub fn with_kernel(self, ttl: Duration, rng: Rng) -> Mount {
        let kernel = Kernel::new(self.client.clone(), ttl, rng);
        Mount { process: Some(kernel.process()), kernel: Some(kernel), ..self }
    }

    pub fn has_kernel(&self) -> bool {
        self.process.is_some()
    }

    /// Whether the path lies within the mount.
    pub fn sees(&self, path: &str) -> bool {
        path.strip_prefix(self.root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// The path as the programs on this mount name it.
    pub fn within(&self, path: &str) -> String {
        format!("/{}", path[self.root.len()..].trim_start_matches('/'))
    }

    /// Looks a path up without the kernel.
    pub async fn find(&self, path: &str) -> Result<InodeId, Errno> {
        let mut ino = self.client.root();
        for name in self.within(path).split('/').filter(|name| !name.is_empty()) {
            ino = InodeId(self.client.lookup(ino, name.as_bytes()).await?.inode);
        }
        Ok(ino)
    }

    pub async fn stat(&self, path: &str) -> Result<Attr, Errno> {
        match &self.process {
            Some(process) => process.lstat(&self.within(path)).await,
            None => self.client.getattr(self.find(path).await?).await,
        }
    }

    async fn parent<'a>(&self, path: &'a str) -> Result<(InodeId, &'a [u8]), Errno> {
        let (dir, name) = path.rsplit_once('/').expect("a path with a name");
        Ok((self.find(dir).await?, name.as_bytes()))
    }

    pub async fn open(&mut self, path: &str, flags: i32) -> Result<File, Errno> {
        let within = self.within(path);
        if let Some(process) = &mut self.process {
            let fd = process.open(&within, flags).await?;
            return Ok(File { ino: process.inode(fd)?.get(), by: Descriptor::Kernel(fd) });
        }
        let (ino, handle) = if flags & O_CREAT == 0 {
            let ino = self.find(path).await?;
            (ino.get(), self.client.open(ino, flags & O_ACCMODE).await?)
        } else {
            let (dir, name) = self.parent(path).await?;
            let new = NewFile { mode: 0o644, flags, ..NewFile::default() };
            self.client.create(dir, name, new).await.map(|(attr, handle)| (attr.inode, handle))?
        };
        Ok(File { ino, by: Descriptor::Library(handle) })
    }

    /// Panics unless the mount has a kernel.
    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the mount has a kernel")
    }

    pub async fn close(&mut self, file: File) -> Result<(), Errno> {
        match (file.by, &mut self.process) {
            (Descriptor::Kernel(fd), process) => {
                process.as_mut().expect("a kernel").close(fd).await
            }
            (Descriptor::Library(handle), _) => {
                let flushed = self.client.flush(handle).await;
                self.client.release(handle).await;
                flushed
            }
        }
    }

    /// Reads the whole file.
    pub async fn read(&self, file: File) -> Result<Vec<u8>, Errno> {
        match file.by {
            Descriptor::Kernel(fd) => self.process().pread(fd, 0, ALL).await,
            Descriptor::Library(handle) => Ok(self.client.read(handle, 0, ALL).await?.concat()),
        }
    }

    /// Writes at an offset, or at the end if the file was opened with O_APPEND.
    pub async fn write(&self, file: File, at: u64, bytes: &Bytes) -> Result<(), Errno> {
        match file.by {
            Descriptor::Kernel(fd) => self.process().pwrite(fd, at, bytes).await,
            Descriptor::Library(handle) => {
                self.client.write(handle, at, bytes.clone()).await.map(drop)
            }
        }
    }

    pub async fn fsync(&self, file: File) -> Result<(), Errno> {
        match file.by {
            Descriptor::Kernel(fd) => self.process().fsync(fd).await,
            Descriptor::Library(handle) => self.client.fsync(handle, false).await,
        }
    }

    pub async fn truncate(&self, file: File, size: u64) -> Result<(), Errno> {
        match file.by {
            Descriptor::Kernel(fd) => self.process().ftruncate(fd, size).await,
            Descriptor::Library(_) => {
                let set = SetAttr { size: Some(size), ..SetAttr::default() };
                self.client.setattr(InodeId(file.ino), set).await.map(drop)
            }
        }
    }

    /// Makes a range a hole. The file grows to its end, unless `keeps_size` is set.
    pub async fn punch(
        &self,
        file: File,
        range: &Range<u64>,
        keeps_size: bool,
    ) -> Result<(), Errno> {
        let range = (range.start, range.end - range.start);
        let mode = if keeps_size {
            libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE
        } else {
            libc::FALLOC_FL_ZERO_RANGE
        };
        match file.by {
            Descriptor::Kernel(fd) => self.process().allocate(fd, range, mode).await,
            Descriptor::Library(handle) => {
                self.client.punch(handle, range, keeps_size, false).await
            }
        }
    }

    /// Clones a range to the offset `to` of `target`. Returns the number of bytes, which is 0 if
    /// the files cannot share them.
    pub async fn clone_range(
        &self,
        source: File,
        from: &Range<u64>,
        target: File,
        to: u64,
    ) -> Result<u64, Errno> {
        let len = from.end - from.start;
        let cloned = match (source.by, target.by) {
            (Descriptor::Library(source), Descriptor::Library(target)) => {
                self.client.clone_range((source, from.start), (target, to), len, false).await
            }
            (Descriptor::Kernel(source), Descriptor::Kernel(target)) => {
                self.process().copy_range((source, from.start), (target, to), len).await
            }
            _ => unreachable!("one mount has opened both files"),
        };
        if cloned == Err(Errno::EXDEV) { Ok(0) } else { cloned }
    }

    /// Waits for an exclusive lock, which the file's close releases. Only for mounts with a kernel.
    pub async fn lock(&self, file: File, call: LockCall) -> Result<(), Errno> {
        let Descriptor::Kernel(fd) = file.by else { unreachable!("the mount has a kernel") };
        let lock = FileLock { call, kind: Some(LockKind::Exclusive), start: 0, last: u64::MAX };
        self.process().lock(fd, lock, true).await
    }

    pub async fn mkdir(&self, path: &str) -> Result<(), Errno> {
        if let Some(process) = &self.process {
            return process.mkdir(&self.within(path)).await;
        }
        let (dir, name) = self.parent(path).await?;
        let kind = FileKind::Directory;
        self.client
            .mkdir(dir, name, NewNode { kind, mode: 0o755, uid: 0, gid: 0, rdev: 0 })
            .await
            .map(drop)
    }

    /// Removes a file's name, or an empty directory.
    pub async fn remove(&self, path: &str, is_dir: bool) -> Result<(), Errno> {
        if let Some(process) = &self.process {
            let path = self.within(path);
            return if is_dir { process.rmdir(&path).await } else { process.unlink(&path).await };
        }
        let (dir, name) = self.parent(path).await?;
        if is_dir {
            self.client.rmdir(dir, name).await
        } else {
            self.client.unlink(dir, name).await
        }
    }

    pub async fn rename(&self, from: &str, to: &str) -> Result<(), Errno> {
        if let Some(process) = &self.process {
            return process.rename(&self.within(from), &self.within(to)).await;
        }
        let from = self.parent(from).await?;
        let to = self.parent(to).await?;
        self.client.rename(from.0, from.1, to.0, to.1, 0).await
    }

    pub async fn link(&self, from: &str, to: &str) -> Result<(), Errno> {
        if let Some(process) = &self.process {
            return process.link(&self.within(from), &self.within(to)).await;
        }
        let ino = self.find(from).await?;
        let (dir, name) = self.parent(to).await?;
        self.client.link(ino, dir, name).await.map(drop)
    }

    pub async fn set_xattr(&self, path: &str, name: &str, value: &[u8]) -> Result<(), Errno> {
        match &self.process {
            Some(process) => process.setxattr(&self.within(path), name, value).await,
            None => self
                .client
                .setxattr(self.find(path).await?, name.as_bytes(), value, 0)
                .await
                .map(drop),
        }
    }

    /// The value of an extended attribute, if the inode has it.
    pub async fn xattr(&self, path: &str, name: &str) -> Result<Option<Bytes>, Errno> {
        let found = match &self.process {
            Some(process) => process.getxattr(&self.within(path), name).await,
            None => self.client.getxattr(self.find(path).await?, name.as_bytes()).await,
        };
        if found == Err(Errno::ENODATA) { Ok(None) } else { found.map(Some) }
    }

    /// The names in a directory, sorted.
    pub async fn list(&mut self, path: &str) -> Result<Vec<String>, Errno> {
        let within = self.within(path);
        let mut names = Vec::new();
        if let Some(process) = &mut self.process {
            names.extend(process.list(&within).await?.into_iter().map(|entry| entry.name));
        } else {
            let dir = self.client.open_dir(self.find(path).await?).await?;
            let mut offset = 0;
            while let page @ [.., last] = &self.client.list(&dir, offset, 7, true).await?[..] {
                names.extend(
                    page.iter().map(|entry| String::from_utf8_lossy(&entry.name).into_owned()),
                );
                offset = last.offset;
            }
        }
        names.retain(|name| name != "." && name != "..");
        names.sort_unstable();
        Ok(names)
    }
}
