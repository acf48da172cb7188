//! What the grant of an export allows (invariant H4). The masters check every operation and query.
//! A client uses the same functions before it answers a program from its caches.
//!
//! A mount's kernel checks owners and modes for ordinary users, but lets root pass, and any thread
//! with the right capability. So where root is squashed, the masters check root's calls as those of
//! uid 65534, and guard the inodes of uid 0 or gid 0 against all other callers.

use super::acl::{Acl, Tag};
use super::{Privilege, Touch, describe, touched};
use crate::errno::{Errno, refuse_if};
use crate::guard;
use crate::ids::InodeId;
use crate::pb::{self, Attr, FileKind, Grant, Owner, op::Op, query::Query};

/// The user and group that stand for root where it is squashed.
pub const SQUASHED: Owner = Owner { uid: 65_534, gid: 65_534 };
/// In a list of a caller's groups: it may have others, which the mount cannot see. No group has
/// this id.
pub const UNSEEN_GROUPS: u32 = u32::MAX;
/// Permission to read, as in a mode.
pub const READ: u32 = 4;
/// Permission to write.
pub const WRITE: u32 = 2;
/// Permission to search a directory or execute a file.
pub const SEARCH: u32 = 1;

impl Grant {
    /// Whether the grant allows everything.
    pub fn is_full(&self) -> bool {
        *self == Grant::default()
    }

    /// The user that a caller counts as; `None` if the caller keeps its own ids.
    pub fn user(&self, by_root: bool) -> Option<Owner> {
        self.all_as.or((self.squash && by_root).then_some(SQUASHED))
    }

    /// Whose permissions the masters demand for a call; `None` if they leave the check to the
    /// mount's kernel.
    pub fn caller(&self, by_root: bool) -> Option<User> {
        let ordinary = guard!(ROOT_INODES_OPEN_TO_OTHERS, self.squash).then_some(User::UNNAMED);
        self.user(by_root).map(User::Mapped).or(ordinary)
    }

    /// The owner of the files that this user and group make.
    pub fn owner(&self, uid: u32, gid: u32) -> Owner {
        let squash = |id, other| if self.squash && id == 0 { other } else { id };
        self.user(uid == 0).unwrap_or(Owner { uid, gid: squash(gid, SQUASHED.gid) })
    }

    /// Refuses what no caller may do under this grant. `is_dir` tells whether a change of mode is
    /// for a directory, where setgid is no privilege.
    pub fn vet(&self, op: &Op, is_dir: bool) -> Result<(), Errno> {
        let changes = || {
            matches!(op, Op::Hold(_) | Op::Close(_))
                || touched(op).any(|(_, touch)| touch != Touch::Uses)
        };
        refuse_if(guard!(READ_ONLY_EXPORT_WRITES, self.read_only) && changes(), Errno::EROFS)?;
        let is_privileged = || match describe(op).privilege {
            Privilege::None => false,
            Privilege::UnlessDirectory => !is_dir,
            Privilege::Root => true,
        };
        refuse_if(guard!(SQUASHED_ROOT_MAKES_SETUID, self.squash) && is_privileged(), Errno::EPERM)
    }
}

/// All that decides who may use an inode.
pub struct Guarded {
    /// Its owner and mode.
    pub attr: Attr,
    /// Its access ACL as it is stored; empty if it has none.
    pub acl: bytes::Bytes,
}

impl std::ops::Deref for Guarded {
    type Target = Attr;

    fn deref(&self) -> &Attr {
        &self.attr
    }
}

/// A caller whose permissions the mount's kernel cannot be trusted to check.
#[derive(Clone, Copy)]
pub enum User {
    /// The caller counts as this user for every inode.
    Mapped(Owner),
    /// The caller is not root. The kernel's verdict holds except for inodes of uid 0 or gid 0. For
    /// those no capability counts, and no caller is a member of group 0.
    Ordinary {
        /// `None` stands for any user but root.
        uid: Option<u32>,
        /// Whether the caller is a member of a group; `None` if that is not known.
        is_in: fn(u32) -> Option<bool>,
    },
}

impl User {
    /// An ordinary user as the masters see it. A mount could name any user but root, so they allow
    /// what one of these may do, and the mount checks which one calls.
    pub const UNNAMED: User = User::Ordinary { uid: None, is_in: |_| None };

    /// Whether the checks of this type apply to the inode.
    pub fn is_bound_by(self, attr: &Attr) -> bool {
        matches!(self, User::Mapped(_)) || attr.uid == 0 || attr.gid == 0
    }

    /// Whether the caller is the inode's owner, or may be.
    pub fn may_own(self, attr: &Attr) -> bool {
        match self {
            User::Mapped(user) => user.uid == attr.uid,
            User::Ordinary { uid, .. } => attr.uid != 0 && uid.is_none_or(|uid| uid == attr.uid),
        }
    }

    /// EACCES unless mode and ACL give the caller all the permissions in `wanted`.
    pub fn may(self, attr: &Guarded, wanted: u32) -> Result<(), Errno> {
        let [owner, group, others] = [6, 3, 0].map(|shift| (attr.mode >> shift) & wanted == wanted);
        let owns = self.may_own(attr);
        let is_allowed = match self {
            _ if !self.is_bound_by(attr) => true,
            User::Mapped(_) | User::Ordinary { uid: Some(_), .. } if owns => owner,
            User::Ordinary { .. } if owns && owner => true,
            // As in Linux, an ACL with an empty mask does not count.
            _ if !attr.acl.is_empty() && attr.mode & 0o070 != 0 => {
                let listed = Acl::parse(&attr.acl).ok().flatten();
                listed.is_some_and(|acl| self.by_acl(&acl, attr, wanted).unwrap_or(others))
            }
            User::Mapped(user) if user.gid == attr.gid => group,
            User::Mapped(_) => others,
            User::Ordinary { .. } if attr.gid == 0 || group == others => others,
            User::Ordinary { is_in, .. } => is_in(attr.gid).is_none_or(|is_in| is_in == group),
        };
        refuse_if(guard!(SQUASHED_ROOT_PASSES_MODES, !is_allowed), Errno::EACCES)
    }

    /// Whether the entries for users and groups give the permissions. `None` if none is certainly
    /// for the caller, and none that may be gives them.
    fn by_acl(self, acl: &Acl, attr: &Attr, wanted: u32) -> Option<bool> {
        let uid = match self {
            User::Mapped(user) => Some(user.uid),
            User::Ordinary { uid, .. } => uid,
        };
        let mut found = None;
        for entry in &acl.0 {
            let gives = entry.permissions & (attr.mode >> 3) & wanted == wanted;
            let gid = if entry.tag == Tag::Group { entry.id } else { attr.gid };
            let applies = match (entry.tag, self) {
                (Tag::User, _) if uid == Some(entry.id) => return Some(gives),
                (Tag::User, _) => (uid.is_some() || entry.id == 0).then_some(false),
                (Tag::OwningGroup | Tag::Group, User::Mapped(user)) => Some(user.gid == gid),
                (Tag::OwningGroup | Tag::Group, User::Ordinary { is_in, .. }) if gid != 0 => {
                    is_in(gid)
                }
                _ => Some(false),
            };
            match applies {
                Some(true) | None if gives => return Some(true),
                Some(true) => found = Some(false),
                _ => {}
            }
        }
        found
    }

    /// [`User::may`] for content. The owner always may, as with NFS: the file may be open since
    /// before its mode changed.
    pub fn may_use(self, attr: &Guarded, wanted: u32) -> Result<(), Errno> {
        if self.may_own(attr) { Ok(()) } else { self.may(attr, wanted) }
    }

    /// Whether the caller may have the bytes of a file. A mount needs them also to execute it.
    pub fn may_have_bytes(self, attr: &Guarded) -> bool {
        self.may_use(attr, READ).or_else(|_| self.may(attr, SEARCH)).is_ok()
    }

    /// Refuses a further name for the inode with EPERM, as `fs.protected_hardlinks` does.
    pub fn may_link(self, attr: &Guarded) -> Result<(), Errno> {
        self.may_use(attr, READ | WRITE).map_err(|_| Errno::EPERM)
    }

    /// Refuses to take the name of `named` out of a writable directory: with EPERM if that is
    /// sticky, and with EACCES if a directory `moves` to another one and its `..` may not be
    /// changed.
    pub fn may_unname(self, dir: &Attr, named: &Guarded, moves: bool) -> Result<(), Errno> {
        let is_bound = self.is_bound_by(dir) || self.is_bound_by(named);
        let is_own = self.may_own(dir) || self.may_own(named);
        refuse_if(is_bound && dir.mode & libc::S_ISVTX != 0 && !is_own, Errno::EPERM)?;
        if moves && named.kind() == FileKind::Directory { self.may(named, WRITE) } else { Ok(()) }
    }

    /// Refuses a change of an ACL to all but the owner.
    pub fn may_set_acl(self, attr: &Attr) -> Result<(), Errno> {
        refuse_if(self.is_bound_by(attr) && !self.may_own(attr), Errno::EPERM)
    }

    /// Refuses a change of attributes as chmod(2), chown(2), truncate(2) and utimensat(2) do.
    pub fn may_set(self, attr: &Guarded, op: &pb::SetattrOp) -> Result<(), Errno> {
        if !self.is_bound_by(attr) {
            return Ok(());
        }
        let by_owner_only = op.mode.or(op.uid).or(op.gid).or(op.class).is_some()
            || op.atime_ns.or(op.mtime_ns).is_some();
        let is_foreign = |gid| match self {
            User::Mapped(user) => gid != user.gid,
            User::Ordinary { is_in, .. } => is_in(gid) == Some(false),
        };
        refuse_if(by_owner_only && !self.may_own(attr), Errno::EPERM)?;
        refuse_if(op.uid.is_some_and(|uid| uid != attr.uid), Errno::EPERM)?;
        refuse_if(op.gid.is_some_and(|gid| gid != attr.gid && is_foreign(gid)), Errno::EPERM)?;
        self.may_use(attr, WRITE)
    }
}

/// Whether every user may look names up in the directory.
pub fn is_searchable(dir: &Attr) -> bool {
    dir.mode & 0o111 == 0o111 && !dir.has_acl()
}

/// Whether a user with these groups may look names up in the directory. Unlike in Linux, one group
/// that is denied what others may do outweighs the rest, also one that the user only may have.
pub fn may_enter(dir: &Guarded, uid: u32, groups: &[u32], wanted: u32) -> bool {
    let may = |gid: &u32| User::Mapped(Owner { uid, gid: *gid }).may(dir, SEARCH | wanted).is_ok();
    match may(&UNSEEN_GROUPS) {
        true if groups.contains(&UNSEEN_GROUPS) => groups_of(dir).iter().all(may),
        true => groups.iter().all(may),
        false => groups.iter().any(may),
    }
}

/// The groups that have permissions of their own at the inode: those that its ACL names, and then
/// its own.
pub fn groups_of(inode: &Guarded) -> Vec<u32> {
    let entries = Acl::parse(&inode.acl).ok().flatten().map(|acl| acl.0).unwrap_or_default();
    let named = entries.iter().filter(|entry| entry.tag == Tag::Group).map(|entry| entry.id);
    named.chain([inode.gid]).collect()
}

/// The inode that a query is about.
pub fn subject(query: &Query) -> Option<InodeId> {
    let id = match query {
        Query::Lookup(query) => query.parent,
        Query::Getattr(query) => query.inode,
        Query::Readdir(query) => query.inode,
        Query::Readlink(query) => query.inode,
        Query::Extents(query) => query.inode,
        Query::Getxattr(query) => query.inode,
        Query::Listxattr(query) => query.inode,
        Query::Lock(query) => query.lock?.inode,
        Query::Object(query) => query.inode,
        Query::Keys(query) => query.inode,
        Query::Changes(query) => query.inode,
        Query::Statfs(_) | Query::Chunks(_) | Query::Classes(_) => return None,
        Query::AccessKey(_) | Query::SigningKey(_) => return None,
    };
    Some(InodeId(id))
}
