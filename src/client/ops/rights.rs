//! The rights of the mount's export (invariant H4). The masters enforce them. The client checks too
//! where it answers a program without the masters, and tells the masters which operations and
//! queries root has asked for. Only the client knows which ordinary user calls, so it decides which
//! bits of the mode count on an inode of uid 0 or gid 0.

mod past;

use crate::Client;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::op::Op;
use mooseng_core::pb::{self, Attr, FileKind, Owner};
use mooseng_core::posix::rights::{Guarded, READ, SEARCH, User, WRITE, is_searchable};

/// The flag by which the kernel opens a file to execute it (`FMODE_EXEC`).
const TO_EXECUTE: i32 = 0x20;

impl Client {
    /// What the mount's export allows.
    pub fn grant(&self) -> pb::Grant {
        self.masters.grant()
    }

    /// The highest directory that this client can see: the root of its export's volume.
    pub fn root(&self) -> InodeId {
        self.subdir.get().copied().unwrap_or_else(|| InodeId(self.grant().volume).max(ROOT))
    }

    /// Makes the directory at this path the [`Client::root`]; once, before the client is mounted.
    /// That limits no right. EINVAL if the path has `..`, and ENOTDIR if it has a symbolic link.
    pub async fn enter(&self, path: &[u8]) -> Result<(), Errno> {
        let mut dir = self.root();
        for name in path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")) {
            let attr =
                if name == b".." { Err(Errno::EINVAL) } else { self.lookup(dir, name).await }?;
            refuse_if(attr.kind() != mooseng_core::pb::FileKind::Directory, Errno::ENOTDIR)?;
            dir = InodeId(attr.inode);
        }
        if dir == self.root() { Ok(()) } else { self.subdir.set(dir).map_err(|_| Errno::EBUSY) }
    }

    /// What this client believes about its cluster.
    pub fn trust(&self) -> &mooseng_core::trust::Trust {
        self.pool.trust()
    }

    /// Refuses the permissions `wanted`, as access(2) names them, if the export does not give them
    /// to the present task.
    pub async fn permit(&self, ino: InodeId, wanted: u32) -> Result<(), Errno> {
        if wanted & WRITE != 0
            && (self.grant().read_only || ino.is_past() || *self.masters.restoring.lock())
        {
            return Err(Errno::EROFS);
        }
        self.vet(ino, |user, attr| user.may(attr, wanted)).await
    }

    /// Applies a check to the inode if the kernel's own does not suffice for the present task.
    pub(super) async fn vet(
        &self,
        ino: InodeId,
        check: impl FnOnce(User, &Guarded) -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        let Some(user) = self.masters.user() else { return Ok(()) };
        let is_ordinary = matches!(user, User::Ordinary { .. });
        // The kernel has just got these attributes, so calls on the files of ordinary users cost no
        // query.
        if is_ordinary && self.known_attr(ino).is_some_and(|attr| !user.is_bound_by(&attr)) {
            return Ok(());
        }
        let guarded = async {
            let attr = match self.rights_cached(ino) {
                Some(attr) => attr,
                None => self.getattr(ino).await?,
            };
            self.guarded(attr).await
        };
        // The query would make the future of every call larger.
        match Box::pin(guarded).await {
            Ok(attr) => check(user, &attr),
            // The call itself finds out whether its path leads to another inode by now.
            Err(Errno::ESTALE | Errno::ENOENT) if is_ordinary => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// Whether a lookup in the inode, or a read of its extended attributes, needs
    /// [`Client::permit`] for this user.
    pub(crate) fn needs_permit(&self, uid: u32, ino: InodeId) -> bool {
        let is_public = |user: User, attr: Attr| {
            let all = if attr.kind() == FileKind::Directory { 0o555 } else { 0o444 };
            !user.is_bound_by(&attr) || (attr.mode & all == all && !attr.has_acl())
        };
        self.grant().caller(uid == 0).is_some_and(|user| {
            matches!(user, User::Mapped(_))
                || !self.known_attr(ino).is_some_and(|attr| is_public(user, attr))
        })
    }

    /// Whether the kernel must not cache the names of this directory, because it would let a thread
    /// with a capability pass where only another ordinary user may, or because it knows no
    /// directories above a snapshot's top.
    pub(crate) fn judges_each_lookup(&self, dir: InodeId) -> bool {
        let is_closed = |attr: Attr| User::UNNAMED.is_bound_by(&attr) && !is_searchable(&attr);
        let is_squashed = matches!(self.grant().caller(false), Some(User::Ordinary { .. }));
        (is_squashed && self.known_attr(dir).is_none_or(is_closed))
            || self.queries.views.lists_snapshots(dir)
    }

    /// Refuses an ordinary user a new name in the directory, or the removal of `name`. `moves`: the
    /// change is a rename between two directories. The masters judge all other callers.
    pub(super) async fn permit_name(
        &self,
        dir: InodeId,
        name: Option<&[u8]>,
        moves: bool,
    ) -> Result<(), Errno> {
        refuse_if(dir.is_past(), Errno::EROFS)?;
        if !matches!(self.masters.user(), Some(User::Ordinary { .. })) {
            return Ok(());
        }
        Box::pin(self.vet(dir, |user, dir| user.may(dir, WRITE | SEARCH))).await?;
        // The kernel has just looked the name up.
        let named = name.and_then(|name| self.cache.hint(dir, name)?.lock().view());
        match (self.masters.user(), named, self.known_attr(dir)) {
            (Some(user), Some(named), Some(dir)) => {
                user.may_unname(&dir, &Box::pin(self.guarded(named)).await?, moves)
            }
            _ => Ok(()),
        }
    }

    /// Refuses a further name for the inode in this directory.
    pub(super) async fn permit_link(&self, ino: InodeId, dir: InodeId) -> Result<(), Errno> {
        self.permit_name(dir, None, false).await?;
        refuse_if(ino.is_past(), Errno::EXDEV)?;
        self.vet(ino, User::may_link).await
    }

    /// [`Client::permit`] for an open with these flags.
    pub(super) async fn permit_open(&self, ino: InodeId, flags: i32) -> Result<(), Errno> {
        let wanted = match flags & libc::O_ACCMODE {
            libc::O_RDONLY if flags & TO_EXECUTE != 0 => SEARCH,
            libc::O_RDONLY => READ,
            libc::O_WRONLY => WRITE,
            _ => READ | WRITE,
        };
        self.permit(ino, wanted).await
    }

    /// Refuses a change of attributes before the client drops or commits data for it.
    pub(super) async fn permit_setattr(&self, op: Op) -> Result<(), Errno> {
        self.grant().vet(&op, true)?;
        let Op::Setattr(op) = op else { return Ok(()) };
        refuse_if(InodeId(op.inode).is_past(), Errno::EROFS)?;
        self.vet(InodeId(op.inode), |user, attr| user.may_set(attr, &op)).await
    }

    /// A new inode with the owner that the export gives it.
    pub(super) fn owned(&self, new: crate::NewNode) -> crate::NewNode {
        let Owner { uid, gid } = self.grant().owner(new.uid, new.gid);
        crate::NewNode { uid, gid, ..new }
    }
}
