//! Calls that create, remove or rename names. Meanwhile the kernel holds the lock of the directory.

use super::cache::ALWAYS;
use super::inode::{Group, Inode};
use super::walk::{LastLink, Try};
use super::{Kernel, RENAME_EXCHANGE, RENAME_NOREPLACE};
use mooseng_client::kernel::Cacheable;
use mooseng_core::errno::Errno;
use std::sync::Arc;
use tokio::sync::OwnedRwLockWriteGuard;

/// A name that a call is about to remove, in a directory that stays locked.
struct OldName {
    dir: Arc<Inode>,
    name: String,
    /// Where the name leads.
    inode: Arc<Inode>,
    _names: OwnedRwLockWriteGuard<()>,
}

/// A name that does not exist yet, in a directory that stays locked.
struct NewName {
    dir: Arc<Inode>,
    name: String,
    _names: OwnedRwLockWriteGuard<()>,
}

impl Kernel {
    /// The name that a call is about to create. The client is always asked whether it exists.
    async fn new_name(&self, path: &str, attempt: Try) -> Result<NewName, Errno> {
        let mut walk = self.walk(path, attempt);
        let name = self.last_name(&mut walk, attempt).await?;
        let dir = walk.dir;
        let names = dir.lock.clone().write_owned().await;
        match self.locked_name(&dir, &name, attempt.thread, true).await {
            Ok(_) => return Err(Errno::EEXIST),
            Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno),
        }
        if dir.state().removed {
            return Err(Errno::ENOENT);
        }
        self.check_rights(&dir, attempt.thread).await?;
        Ok(NewName { dir, name, _names: names })
    }

    /// The name that a call is about to remove.
    async fn old_name(&self, path: &str, attempt: Try) -> Result<OldName, Errno> {
        let mut walk = self.walk(path, attempt);
        let name = self.last_name(&mut walk, attempt).await?;
        let dir = walk.dir;
        let names = dir.lock.clone().write_owned().await;
        let inode = self.locked_name(&dir, &name, attempt.thread, attempt.again).await?;
        self.check_rights(&dir, attempt.thread).await?;
        Ok(OldName { dir, name, inode, _names: names })
    }

    /// Adds a name that the client has created to the cache.
    async fn created(&self, new: &NewName, found: &Cacheable) {
        let inode = self.cache.inode(found, ALWAYS).await;
        self.cache.add_entry(new.dir.ino, &new.name, &inode, found.name_ttl);
        self.cache.names_changed(&new.dir);
    }

    pub(super) async fn mkdir(&self, path: &str, attempt: Try) -> Result<(), Errno> {
        let new = self.new_name(path, attempt).await?;
        let found = self.ask_mkdir(attempt.thread, new.dir.ino, &new.name).await?;
        self.created(&new, &found).await;
        Ok(())
    }

    pub(super) async fn symlink(
        &self,
        target: &str,
        path: &str,
        attempt: Try,
    ) -> Result<(), Errno> {
        let new = self.new_name(path, attempt).await?;
        let found = self.ask_symlink(attempt.thread, new.dir.ino, &new.name, target).await?;
        self.created(&new, &found).await;
        Ok(())
    }

    pub(super) async fn link(&self, path: &str, to: &str, attempt: Try) -> Result<(), Errno> {
        let inode = self.resolve(path, LastLink::Kept, attempt).await?;
        let new = self.new_name(to, attempt).await?;
        if inode.is_directory() {
            return Err(Errno::EPERM);
        }
        let _file = inode.lock.write().await;
        if inode.state().attr.nlink == 0 {
            return Err(Errno::ENOENT);
        }
        let found = self.ask_link(attempt.thread, inode.ino, new.dir.ino, &new.name).await?;
        self.created(&new, &found).await;
        Ok(())
    }

    pub(super) async fn unlink(&self, path: &str, attempt: Try) -> Result<(), Errno> {
        let old = self.old_name(path, attempt).await?;
        if old.inode.is_directory() {
            return Err(Errno::EISDIR);
        }
        let _file = old.inode.lock.write().await;
        let outcome = self.ask_unlink(attempt.thread, old.dir.ino, &old.name).await;
        self.removed(&old, outcome)
    }

    pub(super) async fn rmdir(&self, path: &str, attempt: Try) -> Result<(), Errno> {
        let old = self.old_name(path, attempt).await?;
        if !old.inode.is_directory() {
            return Err(Errno::ENOTDIR);
        }
        let outcome = self.ask_rmdir(attempt.thread, old.dir.ino, &old.name).await;
        self.removed(&old, outcome)
    }

    /// Updates the cache after a request to remove a name.
    fn removed(&self, old: &OldName, outcome: Result<(), Errno>) -> Result<(), Errno> {
        if matches!(outcome, Ok(()) | Err(Errno::ENOENT)) {
            self.cache.drop_entry(old.dir.ino, &old.name, old.inode.ino);
        }
        if outcome.is_ok() {
            self.cache.lost_name(&old.inode);
            self.cache.names_changed(&old.dir);
        }
        outcome
    }

    pub(super) async fn rename(
        &self,
        (from, to): (&str, &str),
        flags: u32,
        attempt: Try,
    ) -> Result<(), Errno> {
        let paths = [to].into_iter().chain((flags & RENAME_EXCHANGE != 0).then_some(from));
        let names = paths.map(|path| path.rsplit('/').next().unwrap_or(path).to_owned()).collect();
        self.rename_targets.lock().insert(attempt.thread, names);
        let outcome = self.move_name((from, to), flags, attempt).await;
        self.rename_targets.lock().remove(&attempt.thread);
        outcome
    }

    async fn move_name(
        &self,
        (from, to): (&str, &str),
        flags: u32,
        attempt: Try,
    ) -> Result<(), Errno> {
        let thread = attempt.thread;
        let mut old = self.walk(from, attempt);
        let mut new = self.walk(to, attempt);
        let old_name = self.last_name(&mut old, attempt).await?;
        let new_name = self.last_name(&mut new, attempt).await?;
        let old = old.dir;
        let new = new.dir;
        let moves = old.ino != new.ino;
        let _moving = if moves { Some(self.between_directories.lock().await) } else { None };
        let _old_names = old.lock.write().await;
        let _new_names = if moves { Some(new.lock.write().await) } else { None };
        let source = self.locked_name(&old, &old_name, thread, attempt.again).await?;
        let target = self.target(&new, &new_name, flags, attempt).await?;
        let exchanges = flags & RENAME_EXCHANGE != 0;
        if moves && self.cache.is_inside(new.ino, source.ino) {
            return Err(Errno::EINVAL);
        }
        if moves && target.as_ref().is_some_and(|top| self.cache.is_inside(old.ino, top.ino)) {
            return Err(if exchanges { Errno::EINVAL } else { Errno::ENOTEMPTY });
        }
        if target.as_ref().is_some_and(|target| target.ino == source.ino) {
            return Ok(());
        }
        self.check_rights(&old, thread).await?;
        self.check_rights(&new, thread).await?;
        if let Some(target) = target.as_ref().filter(|_| !exchanges) {
            may_replace(&source, target)?;
        }
        let _files = lock_files(&source, target.as_ref()).await;
        let from = (old.ino, old_name.as_str());
        let to = (new.ino, new_name.as_str());
        if let Err(errno) = self.ask_rename(thread, from, to, flags).await {
            if errno == Errno::ENOENT {
                self.cache.drop_entry(old.ino, &old_name, source.ino);
            }
            return Err(errno);
        }
        self.cache.move_entry(from, to, exchanges);
        source.outdate(Group::Times);
        match &target {
            Some(target) if exchanges => target.outdate(Group::Times),
            Some(target) => self.cache.lost_name(target),
            None => {}
        }
        self.cache.names_changed(&old);
        self.cache.names_changed(&new);
        Ok(())
    }

    /// The inode that already has the new name of a rename. `None` if the name is free.
    async fn target(
        &self,
        dir: &Inode,
        name: &str,
        flags: u32,
        attempt: Try,
    ) -> Result<Option<Arc<Inode>>, Errno> {
        if dir.state().removed {
            return Err(Errno::ENOENT);
        }
        let exchanges = flags & RENAME_EXCHANGE != 0;
        // The kernel uses a cached name only for an exchange (LOOKUP_RENAME_TARGET).
        let always = attempt.again || !exchanges;
        match self.locked_name(dir, name, attempt.thread, always).await {
            Ok(_) if flags & RENAME_NOREPLACE != 0 => Err(Errno::EEXIST),
            Ok(target) => Ok(Some(target)),
            Err(Errno::ENOENT) if !exchanges => Ok(None),
            Err(errno) => Err(errno),
        }
    }
}

/// Whether a rename of `source` may replace `target`, as far as their types tell.
fn may_replace(source: &Inode, target: &Inode) -> Result<(), Errno> {
    match (source.is_directory(), target.is_directory()) {
        (true, false) => Err(Errno::ENOTDIR),
        (false, true) => Err(Errno::EISDIR),
        _ => Ok(()),
    }
}

/// Locks those of the inodes that are no directories, always in the order of their numbers.
async fn lock_files(
    source: &Arc<Inode>,
    target: Option<&Arc<Inode>>,
) -> Vec<OwnedRwLockWriteGuard<()>> {
    let mut files: Vec<&Arc<Inode>> = [Some(source), target].into_iter().flatten().collect();
    files.retain(|inode| !inode.is_directory());
    files.sort_by_key(|inode| inode.ino);
    let mut locked = Vec::new();
    for file in files {
        locked.push(file.lock.clone().write_owned().await);
    }
    locked
}
