//! What the grant of an export allows (rule H4). The masters check every operation and query. A client uses the same
//! functions before it answers a program from its caches.
//!
//! A mount's kernel checks owners and modes for ordinary users, but lets root pass. So where root is squashed, the
//! masters check root's calls as those of uid 65534.

use super::state::{Outcome, State, inode, settle};
use super::{Target, Touch, query_by, touched};
use crate::errno::Errno;
use crate::guard;
use crate::ids::{InodeId, SessionId};
use crate::pb::{self, Attr, FileKind, Grant, Owner, op::Op, query::Query, query_result};
use crate::tables::{Read, TableError};
use bytes::Bytes;

/// The user and group that stand for root where it is squashed.
pub const SQUASHED: Owner = Owner { uid: 65_534, gid: 65_534 };
/// Permission to read, as in a mode.
pub const READ: u32 = 4;
/// Permission to write.
pub const WRITE: u32 = 2;
/// Permission to search a directory or execute a file.
pub const SEARCH: u32 = 1;

fn refuse_if(refused: bool, errno: Errno) -> Result<(), Errno> {
    if refused { Err(errno) } else { Ok(()) }
}

impl Grant {
    /// Whether the grant allows everything.
    pub fn is_full(&self) -> bool {
        *self == Grant::default()
    }

    /// The user whose permissions a call needs; `None` if the mount's kernel has checked them.
    pub fn user(&self, by_root: bool) -> Option<Owner> {
        self.all_as.or((self.squash && by_root).then_some(SQUASHED))
    }

    /// The owner of the files that this user and group make.
    pub fn owner(&self, uid: u32, gid: u32) -> Owner {
        let squash = |id, other| if self.squash && id == 0 { other } else { id };
        self.user(uid == 0).unwrap_or(Owner { uid, gid: squash(gid, SQUASHED.gid) })
    }

    /// Refuses what no caller may do under this grant. `is_dir` tells whether a change of mode is for a directory,
    /// where setgid is no privilege.
    pub fn vet(&self, op: &Op, is_dir: bool) -> Result<(), Errno> {
        let changes =
            || matches!(op, Op::Hold(_)) || touched(op).any(|(_, touch)| touch != Touch::Uses);
        refuse_if(guard!(READWRITE, self.read_only) && changes(), Errno::EROFS)?;
        refuse_if(guard!(PRIVILEGED, self.squash) && is_privileged(op, is_dir), Errno::EPERM)
    }
}

fn is_privileged(op: &Op, is_dir: bool) -> bool {
    let has_setid = |mode: u32| mode & (libc::S_ISUID | libc::S_ISGID) != 0;
    let is_reserved = |name: &[u8]| name.starts_with(b"security.") || name.starts_with(b"trusted.");
    match op {
        Op::Create(op) => {
            let is_device = matches!(op.kind(), FileKind::CharDevice | FileKind::BlockDevice);
            op.uid == 0
                || op.gid == 0
                || is_device
                || (has_setid(op.mode) && op.kind() != FileKind::Directory)
        }
        Op::Setattr(op) => {
            op.uid == Some(0) || op.gid == Some(0) || (op.mode.is_some_and(has_setid) && !is_dir)
        }
        Op::Setxattr(op) => is_reserved(&op.name),
        // The kernel removes the capabilities of a file before each user's write.
        Op::Removexattr(op) => is_reserved(&op.name) && op.name != "security.capability",
        _ => false,
    }
}

impl Owner {
    /// EACCES unless the mode gives this user all the permissions in `wanted`.
    pub fn may(self, attr: &Attr, wanted: u32) -> Result<(), Errno> {
        let shift = if attr.uid == self.uid {
            6
        } else if attr.gid == self.gid {
            3
        } else {
            0
        };
        refuse_if(guard!(ROOTPASSES, (attr.mode >> shift) & wanted != wanted), Errno::EACCES)
    }

    /// [`Owner::may`] for content. The owner always may, as with NFS: the file may be open since before its mode
    /// changed.
    fn may_use(self, attr: &Attr, wanted: u32) -> Result<(), Errno> {
        if attr.uid == self.uid { Ok(()) } else { self.may(attr, wanted) }
    }

    /// Refuses a change of attributes as chmod(2), chown(2), truncate(2) and utimensat(2) do.
    pub fn may_set(self, attr: &Attr, op: &pb::SetattrOp) -> Result<(), Errno> {
        let by_owner_only = op.mode.or(op.uid).or(op.gid).or(op.class).is_some()
            || op.atime_ns.or(op.mtime_ns).is_some();
        refuse_if(by_owner_only && attr.uid != self.uid, Errno::EPERM)?;
        refuse_if(op.uid.is_some_and(|uid| uid != attr.uid), Errno::EPERM)?;
        refuse_if(op.gid.is_some_and(|gid| gid != attr.gid && gid != self.gid), Errno::EPERM)?;
        self.may_use(attr, WRITE)
    }
}

impl State<'_> {
    /// Refuses an operation that the grant does not allow. Inodes outside of it seem not to exist (ESTALE).
    pub(super) fn vet_rights(&self, grant: &Grant, op: &Op, by_root: bool) -> Outcome<()> {
        match op {
            Op::MakeVolume(_) => return Err(Errno::EPERM.into()),
            // These only give up what the session has.
            Op::Unpin(_) | Op::Unlock(_) | Op::Release(_) => return Ok(()),
            _ if grant.is_full() => return Ok(()),
            _ => {}
        }
        let mut is_dir = false;
        for (target, touch) in touched(op) {
            if let Target::Inode(id) = target
                && touch != Touch::Creates
            {
                let inode = self.inode(id.get())?;
                refuse_if(
                    guard!(TRESPASS, !grant.covers(self.db, inode.attr.volume)?),
                    Errno::ESTALE,
                )?;
                is_dir = inode.is_dir();
            }
        }
        grant.vet(op, is_dir)?;
        grant.user(by_root).map_or(Ok(()), |user| self.vet_user(user, op))
    }

    fn vet_user(&self, user: Owner, op: &Op) -> Outcome<()> {
        let attr = |id: u64| self.unheld(id).map(|inode| inode.attr);
        for touched in touched(op) {
            match touched {
                (Target::Inode(dir), Touch::Names) => {
                    user.may(&attr(dir.get())?, WRITE | SEARCH)?
                }
                (Target::Entry(dir, name), Touch::Name) => {
                    let dir = self.inode(dir.get())?;
                    let Some(entry) = self.dentry(&dir, name)? else { continue };
                    let named = self.inode(entry.inode)?;
                    let is_own = dir.attr.uid == user.uid || named.attr.uid == user.uid;
                    refuse_if(dir.attr.mode & libc::S_ISVTX != 0 && !is_own, Errno::EPERM)?;
                    // A directory that moves to another one gets another `..`.
                    if named.is_dir() && matches!(op, Op::Rename(op) if op.parent != op.new_parent)
                    {
                        user.may(&named.attr, WRITE)?;
                    }
                }
                _ => {}
            }
        }
        Ok(match op {
            Op::Create(op) => refuse_if(op.uid != user.uid || op.gid != user.gid, Errno::EPERM),
            // As with `fs.protected_hardlinks`.
            Op::Link(op) => user.may_use(&attr(op.inode)?, READ | WRITE).map_err(|_| Errno::EPERM),
            Op::Setattr(op) => user.may_set(&attr(op.inode)?, op),
            Op::Commit(op) => user.may_use(&attr(op.inode)?, WRITE),
            Op::Setxattr(op) => user.may(&attr(op.inode)?, WRITE),
            Op::Removexattr(op) => user.may(&attr(op.inode)?, WRITE),
            _ => Ok(()),
        }?)
    }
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
        Query::Statfs(_) | Query::Chunks(_) | Query::Classes(_) => return None,
    };
    Some(InodeId(id))
}

/// [`query_by`] for a mount with this grant. The root of its volume is its own parent.
pub fn query_within(
    grant: &Grant,
    session: SessionId,
    read: &impl Read,
    query: &pb::Query,
) -> Result<pb::QueryResult, TableError> {
    let Some(kind) = query.query.as_ref().filter(|_| !grant.is_full()) else {
        return query_by(session, read, query);
    };
    if let Err(errno) = settle(vet_query(grant, read, kind, query.by_root))? {
        return Ok(pb::QueryResult { errno: errno.get(), ..Default::default() });
    }
    let at_root = guard!(UPWARDS, subject(kind) == Some(InodeId(grant.volume)));
    let mut query = query.clone();
    if let Some(Query::Lookup(lookup)) = &mut query.query
        && at_root
        && lookup.name == ".."
    {
        lookup.name = Bytes::from_static(b".");
    }
    let mut result = query_by(session, read, &query)?;
    match &mut result.result {
        Some(query_result::Result::Readdir(listing)) if at_root => listing.parent = grant.volume,
        Some(query_result::Result::Chunks(found)) => {
            for info in std::mem::take(&mut found.chunks) {
                let volume = info.chunk.as_ref().map_or(0, |chunk| chunk.volume);
                if !guard!(ANYCHUNK, !grant.covers(read, volume)?) {
                    found.chunks.push(info);
                }
            }
        }
        _ => {}
    }
    Ok(result)
}

fn vet_query(grant: &Grant, read: &impl Read, query: &Query, by_root: bool) -> Outcome<()> {
    let Some(id) = subject(query) else { return Ok(()) };
    let attr = inode(read, id)?.attr;
    refuse_if(guard!(PEEK, !grant.covers(read, attr.volume)?), Errno::ESTALE)?;
    let Some(user) = grant.user(by_root) else { return Ok(()) };
    Ok(match query {
        Query::Lookup(_) => user.may(&attr, SEARCH),
        Query::Readdir(_) => user.may_use(&attr, READ),
        Query::Getxattr(query) if !query.name.starts_with(b"security.") => user.may(&attr, READ),
        // A mount needs the extents also to write or execute a file.
        Query::Extents(_) => {
            user.may_use(&attr, READ).or(user.may(&attr, WRITE)).or(user.may(&attr, SEARCH))
        }
        _ => Ok(()),
    }?)
}
