//! Lets the virtual `.snapshots` give way to a real entry of that name (rule X10).
//!
//! The kernel looks a name up before it creates it, and the request does not say why. So there are three ways:
//!
//! - A system call that creates the name does not find the virtual directory.
//! - A program that has found it with lstat(2) takes it for its own, and changes it or creates a name in it. That request gets
//!   ESTALE. If the kernel then looks `.snapshots` up again, the mount makes the real directory, and the call goes on there.
//! - An overlay keeps what it has found for good, so a directory that is part of one shows no virtual `.snapshots`.

use super::{Cacheable, Call, Frontend, Request};
use crate::client::{Attempt, NewNode, with_umask};
use crate::errno::Errno;
use crate::ids::InodeId;
use crate::pb::{Attr, FileKind};
use crate::posix::{SNAPSHOTS_DIR, trash};
use crate::seam::Mutex;
use std::collections::BTreeSet;

/// Why directories need a real `.snapshots`, or none.
#[derive(Default)]
pub(super) struct Claims {
    /// Directories whose virtual one a thread of a user has tried to change, until the kernel repeats that call.
    changed: Mutex<BTreeSet<(InodeId, u32, u32)>>,
    /// Directories that an overlay has asked for its attributes, until the kernel forgets them.
    layers: Mutex<BTreeSet<InodeId>>,
}

/// What is known of the program that looks `.snapshots` up.
#[derive(Clone, Copy, Debug)]
pub struct Seeker {
    /// Its system call creates that name.
    pub creates: bool,
    pub gid: u32,
    pub umask: u32,
}

/// Whether the kernel must ask for these attributes at each check of permissions. Only then can access(2) learn that the past is
/// read-only, because the kernel judges by the mode.
pub fn is_always_asked(attr: &Attr) -> bool {
    InodeId(attr.inode).is_past() && attr.kind() == FileKind::Directory
}

impl Frontend {
    /// [`Frontend::lookup`] for the name `.snapshots`.
    pub async fn lookup_snapshots(&self, call: Call, by: Seeker) -> Result<Cacheable, Errno> {
        let (name, uid) = (SNAPSHOTS_DIR.as_bytes(), call.caller.user);
        let was_changed = self.claims.changed.lock().remove(&(call.ino, call.caller.thread, uid));
        if was_changed && call.attempt == Attempt::Second {
            let mode = with_umask(0o777, by.umask);
            let new = NewNode { kind: FileKind::Directory, mode, uid, gid: by.gid, rdev: 0 };
            self.make_real(call.ino, new).await.map_err(|error| self.failed(call, error))?;
        }
        let is_hidden = by.creates || self.claims.layers.lock().contains(&call.ino);
        if is_hidden
            && self.client.lookup(call.ino, name).await.is_ok_and(|it| self.is_virtual(&it))
        {
            return Err(self.failed(call, Errno::ENOENT));
        }
        self.lookup(call, name).await
    }

    async fn make_real(&self, dir: InodeId, new: NewNode) -> Result<(), Errno> {
        self.client.permit_unchecked(dir).await?;
        match self.client.mkdir(dir, SNAPSHOTS_DIR.as_bytes(), new).await {
            Ok(_) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error),
        }
        // The kernel knows of no mkdir.
        self.cache.drop_attributes(dir);
        Ok(())
    }

    /// The directory whose virtual `.snapshots` has this number.
    fn holder_of(&self, ino: InodeId) -> Option<InodeId> {
        let past = ino.is_past().then(|| self.client.queries.views.past(ino).ok())??;
        (past.snapshot == 0 && !past.by_second_name).then_some(InodeId(past.inode))
    }

    pub(super) fn is_virtual(&self, attr: &Attr) -> bool {
        self.holder_of(InodeId(attr.inode)).is_some()
    }

    /// The attributes for this caller. The virtual `.snapshots` belongs to each caller, or the kernel would refuse the change that
    /// makes it real. [`Frontend::make_real`] checks the caller's rights.
    pub(super) fn as_seen(&self, call: Call, attr: Attr) -> Attr {
        if self.is_virtual(&attr) {
            Attr { uid: call.caller.user, mode: 0o755, ..attr }
        } else {
            attr
        }
    }

    /// The error of a request that has failed on `ino`: ESTALE in place of EROFS, if it may make `.snapshots` real.
    pub(super) fn or_repeat(&self, call: Call, ino: InodeId, error: Errno) -> Errno {
        use Request::{Create, Link, Mkdir, Mknod, Rename, Setattr, Setxattr, Symlink};
        let changes = match call.kind {
            Create | Mkdir | Mknod | Symlink | Setattr | Setxattr => true,
            // These requests are about their source.
            Link | Rename => !call.ino.is_past(),
            _ => false,
        };
        let Some(dir) = self.holder_of(ino).filter(|_| changes && error == Errno::EROFS) else {
            return error;
        };
        let (claim, mut changed) =
            ((dir, call.caller.thread, call.caller.user), self.claims.changed.lock());
        if call.attempt == Attempt::Second {
            // The path has begun inside, so its program means the snapshots.
            changed.remove(&claim);
            return error;
        }
        changed.insert(claim);
        Errno::ESTALE
    }

    /// Must be called for each request that reads or sets an extended attribute.
    pub fn sees_xattr(&self, ino: InodeId, name: &[u8]) {
        let is_dir =
            || self.client.known_attr(ino).is_none_or(|it| it.kind() == FileKind::Directory);
        if (name.starts_with(b"trusted.overlay.") || name.starts_with(b"user.overlay.")) && is_dir()
        {
            self.claims.layers.lock().insert(ino);
        }
    }

    /// The kernel forgets an inode, so no overlay has it.
    pub(super) fn end_claims(&self, ino: InodeId) {
        self.claims.layers.lock().remove(&ino);
    }

    /// The error for a check of the permission to write in or below this directory of the past. rm(1) gives up after EROFS, and
    /// must be able to purge the trash.
    pub fn refuse_writing(&self, call: Call) -> Errno {
        let past = self.client.queries.views.past(call.ino);
        let is_trash = past.is_ok_and(|past| past.snapshot == trash::SNAPSHOT);
        self.failed(call, if is_trash { Errno::EACCES } else { Errno::EROFS })
    }
}
