//! Lets the virtual `.snapshots` give way to a real entry of that name (invariant X10).
//!
//! The kernel looks a name up before it creates it, and the request does not say why. So there are
//! three ways:
//!
//! - A system call that creates the name does not find the virtual directory.
//! - A program that has found it takes it for its own, and changes it or creates a name in it. The
//!   mount then makes the real directory. The program may hold the virtual one open, so its number
//!   stands for the real one until the kernel forgets it.
//! - An overlay keeps what it has found for good, so a directory that is part of one shows no
//!   virtual `.snapshots`.

use super::{Cacheable, Call, Frontend};
use crate::NewNode;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::posix::{SNAPSHOTS_DIR, trash};
use mooseng_core::seam::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// Where `.snapshots` has given way. An entry stays until the kernel forgets the inode of its key.
#[derive(Default)]
pub(super) struct Claims {
    /// Virtual directories, with the real ones that they have become.
    pub real: Mutex<BTreeMap<InodeId, InodeId>>,
    /// Directories that an overlay has asked for its attributes.
    pub layers: Mutex<BTreeSet<InodeId>>,
}

/// Whether the kernel must ask for these attributes at each check of permissions. Only then can
/// access(2) learn that the past is read-only, because the kernel judges by the mode.
pub fn is_always_asked(attr: &Attr) -> bool {
    InodeId(attr.inode).is_past() && attr.kind() == FileKind::Directory
}

impl Frontend {
    /// [`Frontend::lookup`] for the name `.snapshots`. `creates`: the caller's system call creates
    /// that name.
    pub async fn lookup_snapshots(&self, call: Call, creates: bool) -> Result<Cacheable, Errno> {
        let name = SNAPSHOTS_DIR.as_bytes();
        let is_hidden = creates || self.claims.layers.lock().contains(&call.ino);
        if is_hidden
            && self.client.lookup(call.ino, name).await.is_ok_and(|it| self.is_virtual(&it))
        {
            return Err(self.failed(call, Errno::ENOENT));
        }
        let found = self.lookup(call, name).await?;
        // The real one may have been removed again.
        self.claims.real.lock().remove(&InodeId(found.attr.inode));
        Ok(found)
    }

    /// Makes a real directory in place of this virtual `.snapshots`, and returns its number.
    pub async fn make_real(&self, ino: InodeId, new: NewNode) -> Result<InodeId, Errno> {
        let dir = self.holder_of(ino).ok_or(Errno::EROFS)?;
        let name = SNAPSHOTS_DIR.as_bytes();
        self.client.permit_unchecked(dir).await?;
        let real = match self.client.mkdir(dir, name, new).await {
            Err(Errno::EEXIST) => {
                // The kernel has judged the caller by the virtual directory, not by that of another
                // user.
                let found = self.client.lookup_now(dir, name).await?;
                let is_own = found.kind() == FileKind::Directory && found.uid == new.uid;
                Some(found).filter(|it| is_own && !self.is_virtual(it)).ok_or(Errno::EROFS)?
            }
            made => made?,
        };
        self.claims.real.lock().insert(ino, InodeId(real.inode));
        // The kernel knows of no mkdir.
        self.cache.drop_attributes(dir);
        Ok(InodeId(real.inode))
    }

    /// The inode that a request of the kernel means by this number.
    pub fn meant(&self, ino: InodeId) -> InodeId {
        let real = ino.is_past().then(|| self.claims.real.lock().get(&ino).copied());
        real.flatten().unwrap_or(ino)
    }

    /// The same for a request through this open directory, which stays the one that was opened.
    pub fn opened_as(&self, ino: InodeId, handle: u64) -> InodeId {
        if ino.is_past() { self.directories.get(handle, ino).inode() } else { ino }
    }

    /// Whether the kernel has one of these directories under two numbers. Notices reach only one,
    /// so it must cache nothing of it.
    pub(super) fn has_two_numbers(&self, dirs: [Option<InodeId>; 2]) -> bool {
        self.claims.real.lock().values().any(|real| dirs.contains(&Some(*real)))
    }

    /// The directory whose virtual `.snapshots` has this number.
    pub fn holder_of(&self, ino: InodeId) -> Option<InodeId> {
        let past = ino.is_past().then(|| self.client.queries.views.past(ino).ok())??;
        (past.snapshot == 0 && past.door == mooseng_core::posix::SNAPSHOTS_DIR)
            .then_some(InodeId(past.inode))
    }

    pub(super) fn is_virtual(&self, attr: &Attr) -> bool {
        self.holder_of(InodeId(attr.inode)).is_some()
    }

    /// The attributes for this caller. The virtual `.snapshots` belongs to each caller, or the
    /// kernel would refuse the change that makes it real. [`Frontend::make_real`] checks the
    /// caller's rights.
    pub(super) fn as_seen(&self, call: Call, attr: Attr) -> Attr {
        if self.is_virtual(&attr) {
            Attr { uid: call.caller.user, mode: 0o755, ..attr }
        } else {
            attr
        }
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

    /// The kernel forgets an inode, so no overlay and no program holds it.
    pub(super) fn end_claims(&self, ino: InodeId) {
        self.claims.layers.lock().remove(&ino);
        self.claims.real.lock().remove(&ino);
    }

    /// The error for a check of the permission to write in or below this directory of the past.
    /// rm(1) gives up after EROFS, and must be able to purge the trash.
    pub fn refuse_writing(&self, call: Call) -> Errno {
        let past = self.client.queries.views.past(call.ino);
        let is_trash = past.is_ok_and(|past| past.snapshot == trash::SNAPSHOT);
        self.failed(call, if is_trash { Errno::EACCES } else { Errno::EROFS })
    }
}
