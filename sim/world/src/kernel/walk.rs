//! How a path leads to an inode.
//!
//! The kernel uses cached names while their time to live lasts. If a call ends in ESTALE, the
//! kernel repeats it once. For that it looks up each name of the path anew (LOOKUP_REVAL).

use super::Kernel;
use super::inode::{Group, Inode};
use crate::stats;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::FileKind;
use mooseng_core::seam::now;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Most symbolic links that a path may lead through.
const LINKS_MAX: u32 = 40;

/// An attempt of a system call.
#[derive(Clone, Copy)]
pub struct Try {
    pub thread: u32,
    /// The process' working directory.
    pub from: InodeId,
    /// The first attempt ended in ESTALE, so cached names are looked up again.
    pub again: bool,
}

/// What a call does with a symbolic link at the end of its path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LastLink {
    Followed,
    Kept,
}

/// A path, as far as it is resolved.
pub struct Walk {
    /// The directory that the first names lead to.
    pub dir: Arc<Inode>,
    /// The other names, the next one last.
    left: Vec<String>,
    /// Symbolic links followed so far.
    links: u32,
}

impl Walk {
    fn add(&mut self, path: &str) {
        let names = path.split('/').filter(|name| !name.is_empty() && *name != ".");
        self.left.extend(names.rev().map(str::to_owned));
    }
}

impl Kernel {
    /// Carries out a system call with a path. If the first attempt ends in ESTALE, there is a
    /// second one.
    pub(super) async fn call<T>(
        &self,
        first: Try,
        attempt: impl AsyncFn(Try) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        self.count_call();
        let mut outcome = attempt(first).await;
        if matches!(outcome, Err(Errno::ESTALE)) {
            stats::count("calls repeated after ESTALE");
            if let stall_ms @ 1.. = self.repeats_after_ms.load(Relaxed) {
                tokio::time::sleep(Duration::from_millis(stall_ms)).await;
            }
            outcome = attempt(Try { again: true, ..first }).await;
        }
        self.forget_unused();
        outcome
    }

    /// Sometimes the kernel drops what nothing refers to, and tells the client about each dropped
    /// inode.
    fn forget_unused(&self) {
        if self.rng.lock().chance(1, 4) {
            for (ino, lookups) in self.cache.shrink() {
                self.tell(move |to| to.forget(ino, lookups));
            }
        }
    }

    /// A path that begins at the root of the mount, or without a slash at the process' working
    /// directory.
    pub(super) fn walk(&self, path: &str, attempt: Try) -> Walk {
        let from = if path.starts_with('/') { self.client().root() } else { attempt.from };
        let dir = self.cache.get(from).expect("the kernel never drops a working directory");
        let mut walk = Walk { dir, left: Vec::new(), links: 0 };
        walk.add(path);
        walk
    }

    /// Resolves a path up to its last name, and returns that. It is a name in [`Walk::dir`].
    pub(super) async fn last_name(&self, walk: &mut Walk, attempt: Try) -> Result<String, Errno> {
        loop {
            self.check_rights(&walk.dir, attempt.thread).await?;
            let name = walk.left.pop().ok_or(Errno::EINVAL)?;
            if walk.left.is_empty() {
                return Ok(name);
            }
            let inode = self.find(&walk.dir, &name, attempt).await?;
            match inode.kind() {
                FileKind::Directory => walk.dir = inode,
                FileKind::Symlink => self.follow(walk, &inode, attempt).await?,
                _ => return Err(Errno::ENOTDIR),
            }
        }
    }

    /// Continues a path with the target of a symbolic link in [`Walk::dir`].
    pub(super) async fn follow(
        &self,
        walk: &mut Walk,
        link: &Inode,
        attempt: Try,
    ) -> Result<(), Errno> {
        walk.links += 1;
        if walk.links > LINKS_MAX {
            return Err(Errno::ELOOP);
        }
        let target = self.ask_target(attempt.thread, link.ino).await?;
        walk.add(&String::from_utf8_lossy(&target));
        Ok(())
    }

    /// The inode that a path leads to. The path `.` is the working directory.
    pub(super) async fn resolve(
        &self,
        path: &str,
        last: LastLink,
        attempt: Try,
    ) -> Result<Arc<Inode>, Errno> {
        let mut walk = self.walk(path, attempt);
        if walk.left.is_empty() {
            return Ok(walk.dir);
        }
        loop {
            let name = self.last_name(&mut walk, attempt).await?;
            let inode = self.find(&walk.dir, &name, attempt).await?;
            if inode.kind() != FileKind::Symlink || last == LastLink::Kept {
                return Ok(inode);
            }
            self.follow(&mut walk, &inode, attempt).await?;
        }
    }

    /// The inode that a name in a directory leads to.
    async fn find(&self, dir: &Inode, name: &str, attempt: Try) -> Result<Arc<Inode>, Errno> {
        if let Some(inode) = self.cached(dir, name, attempt.thread, attempt.again).await {
            return Ok(inode);
        }
        let _names = dir.lock.read().await;
        self.look_up(dir, name, attempt.thread).await
    }

    /// The inode that a cached name leads to. Asks the client whether that is still right, if the
    /// name has expired or `always` is set.
    pub(super) async fn cached(
        &self,
        dir: &Inode,
        name: &str,
        thread: u32,
        always: bool,
    ) -> Option<Arc<Inode>> {
        let (inode, valid_until) = self.cache.entry(dir.ino, name)?;
        dir.state().names_used = true;
        if !always && now() < valid_until {
            return Some(inode);
        }
        let asked = self.cache.version();
        match self.ask_name(thread, dir.ino, name).await {
            Ok(found) if found.attr.inode == inode.ino.get() => {
                if let late_ms @ 1.. = self.next_late_ms.swap(0, Relaxed) {
                    tokio::time::sleep(Duration::from_millis(late_ms)).await;
                }
                inode.state().lookups += 1;
                self.cache.learn(&inode, &found, asked).await;
                self.cache.renew_entry(dir.ino, name, inode.ino, found.name_ttl);
                Some(inode)
            }
            other => {
                // The kernel does not use this answer, although it may have the inode under another
                // name, or open.
                if let Ok(found) = other {
                    self.tell(move |to| to.forget(InodeId(found.attr.inode), 1));
                }
                self.cache.drop_entry(dir.ino, name, inode.ino);
                None
            }
        }
    }

    /// Asks the client for a name that is not cached. The caller holds the directory's lock.
    pub(super) async fn look_up(
        &self,
        dir: &Inode,
        name: &str,
        thread: u32,
    ) -> Result<Arc<Inode>, Errno> {
        if dir.state().removed {
            return Err(Errno::ENOENT);
        }
        let asked = self.cache.version();
        let found = self.ask_name(thread, dir.ino, name).await?;
        let inode = self.cache.inode(&found, asked).await;
        self.cache.add_entry(dir.ino, name, &inode, found.name_ttl);
        dir.state().names_used = true;
        Ok(inode)
    }

    /// [`Kernel::cached`], then [`Kernel::look_up`]. The caller holds the directory's lock.
    pub(super) async fn locked_name(
        &self,
        dir: &Inode,
        name: &str,
        thread: u32,
        always: bool,
    ) -> Result<Arc<Inode>, Errno> {
        match self.cached(dir, name, thread, always).await {
            Some(inode) => Ok(inode),
            None => self.look_up(dir, name, thread).await,
        }
    }

    /// Checks permissions. Processes run as root, so they always have them, but the kernel needs
    /// the inode's mode and owner for that.
    pub(super) async fn check_rights(&self, inode: &Inode, thread: u32) -> Result<(), Errno> {
        self.refresh(inode, Group::Rights, thread).await
    }
}
