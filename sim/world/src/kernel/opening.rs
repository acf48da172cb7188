//! Opening and closing files and directories.

use super::cache::ALWAYS;
use super::inode::Inode;
use super::walk::{LastLink, Try};
use super::{
    Kernel, O_ACCMODE, O_APPEND, O_CREAT, O_DIRECT, O_DIRECTORY, O_EXCL, O_NOFOLLOW, O_RDONLY,
    O_TRUNC, O_WRONLY,
};
use mooseng_client::SetAttr;
use mooseng_client::kernel::{OpenedDir, OpenedFile};
use mooseng_core::errno::Errno;
use mooseng_core::pb::FileKind;
use mooseng_core::seam;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};

/// What the client has opened.
#[derive(Clone, Copy)]
pub enum Target {
    File(OpenedFile),
    Directory(OpenedDir),
}

/// An open file description. Several descriptors of several processes may refer to it.
pub struct OpenFile {
    pub inode: Arc<Inode>,
    /// Flags of open(2), without those that matter only for the open itself.
    flags: AtomicI32,
    pub target: Target,
    /// Position of the next read or write; for a directory, that after the last entry. A call that
    /// uses it holds the lock.
    pub position: tokio::sync::Mutex<u64>,
    /// Descriptors, and reads ahead that are under way.
    users: AtomicUsize,
}

impl OpenFile {
    fn new(inode: Arc<Inode>, flags: i32, target: Target) -> Arc<OpenFile> {
        let flags = AtomicI32::new(flags & !(O_CREAT | O_EXCL | O_TRUNC));
        let position = tokio::sync::Mutex::new(0);
        let users = AtomicUsize::new(1);
        Arc::new(OpenFile { inode, flags, target, position, users })
    }

    pub fn flags(&self) -> i32 {
        self.flags.load(Ordering::Relaxed)
    }

    /// Sets O_APPEND and O_DIRECT as in `flags`.
    pub fn set_flags(&self, flags: i32) {
        let changed = O_APPEND | O_DIRECT;
        self.flags.store(self.flags() & !changed | flags & changed, Ordering::Relaxed);
    }

    /// What the client has opened, if this is a file that was not opened with the access mode
    /// `refused`.
    pub fn opened(&self, refused: i32) -> Result<OpenedFile, Errno> {
        match self.target {
            Target::File(opened) if self.flags() & O_ACCMODE != refused => Ok(opened),
            Target::Directory(_) if refused == O_WRONLY => Err(Errno::EISDIR),
            _ => Err(Errno::EBADF),
        }
    }

    /// Adds a user, who must call [`Kernel::put`] at the end.
    pub fn add_user(&self) {
        self.users.fetch_add(1, Ordering::Relaxed);
    }
}

impl Kernel {
    pub(super) async fn open(
        &self,
        path: &str,
        flags: i32,
        attempt: Try,
    ) -> Result<Arc<OpenFile>, Errno> {
        let thread = attempt.thread;
        let inode = if flags & O_CREAT == 0 {
            let keeps = flags & O_NOFOLLOW != 0;
            let last = if keeps { LastLink::Kept } else { LastLink::Followed };
            self.resolve(path, last, attempt).await?
        } else {
            match self.find_or_create(path, flags, attempt).await? {
                (inode, Some(new)) => return Ok(OpenFile::new(inode, flags, Target::File(new))),
                (_, None) if flags & O_EXCL != 0 => return Err(Errno::EEXIST),
                (inode, None) => inode,
            }
        };
        may_open(inode.kind(), flags)?;
        self.check_rights(&inode, thread).await?;
        if inode.is_directory() {
            let opened = self.ask_opendir(thread, inode.ino).await?;
            if !opened.keep_pages {
                inode.drop_pages(0, u64::MAX).await;
            }
            return Ok(OpenFile::new(inode, flags, Target::Directory(opened)));
        }
        let opened = self.ask_open(thread, inode.ino, flags).await?;
        if !opened.keep_pages {
            inode.drop_pages(0, u64::MAX).await;
        }
        if flags & O_TRUNC != 0 {
            let empty = SetAttr { size: Some(0), ..SetAttr::default() };
            if let Err(errno) = self.set_attributes((&inode, None), empty, thread).await {
                self.tell_release(inode.ino, opened.handle).await;
                return Err(errno);
            }
        }
        Ok(OpenFile::new(inode, flags, Target::File(opened)))
    }

    /// The inode that a path leads to. If there is none, creates a file and opens it.
    async fn find_or_create(
        &self,
        path: &str,
        flags: i32,
        attempt: Try,
    ) -> Result<(Arc<Inode>, Option<OpenedFile>), Errno> {
        let exclusive = flags & O_EXCL != 0;
        let mut walk = self.walk(path, attempt);
        loop {
            let name = self.last_name(&mut walk, attempt).await?;
            let dir = walk.dir.clone();
            let known = if exclusive {
                None
            } else {
                self.cached(&dir, &name, attempt.thread, attempt.again).await
            };
            let found = match known {
                Some(inode) => (inode, None),
                None => self.look_up_or_create(&dir, &name, flags, attempt).await?,
            };
            if flags & (O_EXCL | O_NOFOLLOW) != 0 || found.0.kind() != FileKind::Symlink {
                return Ok(found);
            }
            self.follow(&mut walk, &found.0, attempt).await?;
        }
    }

    async fn look_up_or_create(
        &self,
        dir: &Inode,
        name: &str,
        flags: i32,
        attempt: Try,
    ) -> Result<(Arc<Inode>, Option<OpenedFile>), Errno> {
        let thread = attempt.thread;
        let _names = dir.lock.write().await;
        if dir.state().removed {
            return Err(Errno::ENOENT);
        }
        let always = attempt.again || flags & O_EXCL != 0;
        if let Some(inode) = self.cached(dir, name, thread, always).await {
            return Ok((inode, None));
        }
        self.check_rights(dir, thread).await?;
        match self.look_up(dir, name, thread).await {
            Ok(inode) => return Ok((inode, None)),
            Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno),
        }
        let (found, opened) = self.ask_create(thread, dir.ino, name, flags).await?;
        let inode = self.cache.inode(&found, ALWAYS).await;
        self.cache.add_entry(dir.ino, name, &inode, found.ttl);
        self.cache.names_changed(dir);
        if !opened.keep_pages {
            inode.drop_pages(0, u64::MAX).await;
        }
        Ok((inode, Some(opened)))
    }

    /// close(2) of one descriptor. Returns the error of the write-back, if there is one.
    pub(super) async fn close(
        self: &Arc<Kernel>,
        file: Arc<OpenFile>,
        thread: u32,
    ) -> Result<(), Errno> {
        let mut outcome = Ok(());
        if let Target::File(opened) = file.target
            && (opened.flushes || self.is_old)
        {
            file.inode.write_pages_back(0, u64::MAX).await;
            // The kernel waits here until writes of other threads have ended.
            drop(file.inode.lock.write().await);
            outcome = self.ask_flush(thread, (file.inode.ino, opened.handle)).await;
        }
        self.put(&file);
        outcome
    }

    /// Must be called when a user of an open file is done. After the last one, the client is told
    /// in the background.
    pub(super) fn put(self: &Arc<Kernel>, file: &OpenFile) {
        if file.users.fetch_sub(1, Ordering::Relaxed) > 1 {
            return;
        }
        let ino = file.inode.ino;
        match file.target {
            Target::File(opened) => {
                let me = self.clone();
                let late_ms = self.release_late_ms.load(Ordering::Relaxed);
                seam::spawn(async move {
                    if opened.flushes && late_ms > 0 {
                        tokio::time::sleep(std::time::Duration::from_millis(late_ms)).await;
                    }
                    me.tell_release(ino, opened.handle).await;
                });
            }
            Target::Directory(opened) => self.tell_releasedir(ino, opened.handle),
        }
    }
}

/// Whether these flags fit the type of what a path leads to.
fn may_open(kind: FileKind, flags: i32) -> Result<(), Errno> {
    let writes = flags & O_ACCMODE != O_RDONLY || flags & (O_CREAT | O_TRUNC) != 0;
    match kind {
        FileKind::Directory if writes => Err(Errno::EISDIR),
        FileKind::Directory => Ok(()),
        _ if flags & O_DIRECTORY != 0 => Err(Errno::ENOTDIR),
        FileKind::Symlink => Err(Errno::ELOOP),
        _ => Ok(()),
    }
}
