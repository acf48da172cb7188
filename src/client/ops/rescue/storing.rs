//! Writes the rescued copy of a file: what the masters have of it, and the unsaved bytes above that.
//! The copy gets its name last, so a failed attempt leaves no part of a file.
//!
//! Nothing is taken from an original that has changed since the mount last saw it. Its content is
//! another version, and may belong to another user by now.

use super::Job;
use super::places::{Path, Place, alternatives};
use crate::{Client, Handle, NewFile, SetAttr, SetTime, as_user};
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::NAME_BYTES_MAX;
use mooseng_core::posix::{CAPABILITY, acl};
use mooseng_core::seam::BoxFuture;

/// Committed bytes that cannot be cloned are copied in steps of this length.
const STEP_BYTES: usize = 1 << 20;

/// Ends the name of a copy that lacks the committed bytes.
pub(super) const PARTIAL: &str = ".partial";

/// Where a file has been rescued to.
pub(super) struct Rescued {
    /// The directory below which it has its whole path.
    pub dir: Path,
    pub file: Path,
    pub is_partial: bool,
}

impl Client {
    /// Boxed, because the nested futures are too deep for the compiler otherwise.
    pub(super) fn store_rescued<'a>(
        &'a self,
        job: &'a Job,
    ) -> BoxFuture<'a, Result<Rescued, Errno>> {
        Box::pin(as_user(job.file.attr.uid, self.store_as_owner(job)))
    }

    async fn store_as_owner(&self, job: &Job) -> Result<Rescued, Errno> {
        let attr = &job.file.attr;
        let mut place = self.rescue_dir(job).await?;
        let dir = place.path.clone();
        let (name, parents) = job.path.0.split_last().ok_or(Errno::EINVAL)?;
        for parent in parents {
            place = self.private_dir(place, parent, attr).await?;
        }

        let new = NewFile { mode: 0o600, uid: attr.uid, gid: attr.gid, flags: libc::O_WRONLY };
        let (copy, handle) = self.create_nameless(place.dir, new).await?;
        let copy = InodeId(copy.inode);
        let stored = async {
            let is_unchanged = self.is_unchanged(job).await?;
            let is_partial = !self.fill_copy(job, handle, is_unchanged).await?;
            self.describe_copy(job, copy, is_unchanged).await?;
            // The next attempt takes nothing from the original.
            refuse_if(is_unchanged && !self.is_unchanged(job).await?, Errno::EAGAIN)?;

            let stem = &name[..name.len().min(NAME_BYTES_MAX - 4 - PARTIAL.len())];
            let name = if is_partial { &[stem, PARTIAL.as_bytes()].concat() } else { &name[..] };
            Ok(Rescued { dir, file: self.name_copy(copy, place, name).await?, is_partial })
        };
        let stored = Box::pin(stored).await;
        Box::pin(self.release(handle)).await;
        stored
    }

    /// Whether the masters have the file as the mount has last seen it.
    async fn is_unchanged(&self, job: &Job) -> Result<bool, Errno> {
        let known = &job.file.attr;
        match self.getattr_now(InodeId(known.inode)).await {
            Ok(now) => {
                Ok(now.nlink > 0 && (now.change, now.ctime_ns) == (known.change, job.file.ctime_ns))
            }
            Err(Errno::ESTALE | Errno::ENOENT) => Ok(false),
            Err(errno) => Err(errno),
        }
    }

    /// Returns whether the copy has the file's whole content.
    async fn fill_copy(&self, job: &Job, copy: Handle, is_unchanged: bool) -> Result<bool, Errno> {
        let mut is_whole = job.file.is_new || job.file.is_whole();
        let mut end = 0;
        if !is_whole && is_unchanged {
            match self.copy_committed(job, copy).await {
                Ok(size) => (is_whole, end) = (true, size),
                // Waiting for room would keep the unsaved bytes in memory, perhaps for ever.
                Err(Errno::EACCES | Errno::EDQUOT | Errno::ESTALE) => {
                    end = self.getattr(self.handles.get(copy)?.inode.id).await?.size
                }
                Err(errno) => return Err(errno),
            }
        }

        for (off, data) in &job.file.pieces {
            self.write(copy, *off, data.clone()).await?;
            end = end.max(off + data.len() as u64);
        }
        for data in &job.file.appended {
            end += self.write(copy, end, data.clone()).await? as u64;
        }
        self.fsync(copy, false).await.map(|()| is_whole)
    }

    /// Returns the size of the committed file.
    async fn copy_committed(&self, job: &Job, copy: Handle) -> Result<u64, Errno> {
        let ino = InodeId(job.file.attr.inode);
        // A descriptor would take the report of the loss, which a program must get.
        let untold = self.cache.table.peek(ino).filter(|it| it.lock().file().failures.is_untold());
        let source = self.open(ino, libc::O_RDONLY).await?;
        untold.inspect(|inode| inode.lock().file().failures.tell_next_open());

        let copied = async {
            let size = self.getattr(ino).await?.size.min(job.file.base_size());
            let mut at = 0;
            while at < size {
                let len = match self.clone_range((source, at), (copy, at), size - at, false).await {
                    Err(Errno::EXDEV) => {
                        let read: BoxFuture<'_, _> = Box::pin(self.read(source, at, STEP_BYTES));
                        let data = read.await?;
                        self.write(copy, at, data.concat().into()).await? as u64
                    }
                    cloned => cloned?,
                };
                if len == 0 {
                    break;
                }
                at += len;
            }
            Ok(at)
        };
        let copied = copied.await;
        self.release(source).await;
        copied
    }

    /// Gives the copy the file's ACL, extended attributes, mode and mtime, but no privileges.
    async fn describe_copy(
        &self,
        job: &Job,
        copy: InodeId,
        is_unchanged: bool,
    ) -> Result<(), Errno> {
        let attr = &job.file.attr;
        let original = InodeId(attr.inode);
        let mut xattrs: Vec<(Bytes, Bytes)> = Vec::new();
        if is_unchanged {
            for name in self.listxattr(original).await.unwrap_or_default() {
                xattrs.extend(self.getxattr(original, &name).await.ok().map(|value| (name, value)));
            }
        } else if let Some((dir, _)) =
            job.file.name.as_ref().filter(|_| job.file.is_new && attr.has_acl())
        {
            let inherited = self.getxattr(*dir, acl::DEFAULT).await.ok();
            xattrs.extend(inherited.map(|value| (acl::ACCESS.into(), value)));
        }

        // The copy has inherited the default ACL of the rescue directory.
        self.removexattr(copy, acl::ACCESS).await?;
        for (name, value) in xattrs.iter().chain(&job.xattrs).filter(|it| it.0 != CAPABILITY) {
            match self.setxattr(copy, name, value, 0).await {
                // The content matters more than an attribute that the export may not set.
                Ok(()) | Err(Errno::EPERM | Errno::EACCES | Errno::EOPNOTSUPP) => {}
                Err(errno) => return Err(errno),
            }
        }
        // Without its ACL, the mode would let in users whom the ACL has shut out.
        let lacks_acl = attr.has_acl() && !self.getattr(copy).await?.has_acl();
        let kept = if lacks_acl { 0o700 } else { 0o777 };
        let (mode, mtime) = (Some(attr.mode & kept), Some(SetTime::At(attr.mtime_ns)));
        self.setattr(copy, SetAttr { mode, mtime, ..SetAttr::default() }).await.map(drop)
    }

    async fn name_copy(&self, copy: InodeId, mut place: Place, name: &[u8]) -> Result<Path, Errno> {
        for name in alternatives(name) {
            match self.link(copy, place.dir, &name).await {
                Err(Errno::EEXIST) => {}
                linked => {
                    place.path.0.push(name);
                    return linked.map(|_| place.path);
                }
            }
        }
        Err(Errno::EEXIST)
    }
}
