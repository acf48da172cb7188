//! What the grant of an export allows (rule H4). The masters check every operation and query. A client uses the same
//! functions before it answers a program from its caches.
//!
//! A mount's kernel checks owners and modes for ordinary users, but lets root pass, and any thread with the right
//! capability. So where root is squashed, the masters check root's calls as those of uid 65534, and guard the inodes of
//! uid 0 or gid 0 against all other callers.

use super::leases::is_held;
use super::state::{Outcome, State, inode, settle};
use super::tables::Refs;
use super::{RULES_GUARDS, Target, Touch, query_by, touched};
use crate::errno::Errno;
use crate::guard;
use crate::ids::{ChunkId, InodeId, SessionId};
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
/// Most references to chunks that one query searches for readable files. A client that misses a chunk in the answer
/// asks for the extents of its file again, and gets the tickets with them.
const REFS_MAX: usize = 256;

fn refuse_if(refused: bool, errno: Errno) -> Result<(), Errno> {
    if refused { Err(errno) } else { Ok(()) }
}

impl Grant {
    /// Whether the grant allows everything.
    pub fn is_full(&self) -> bool {
        *self == Grant::default()
    }

    /// The user that a caller counts as; `None` if the caller keeps its own ids.
    pub fn user(&self, by_root: bool) -> Option<Owner> {
        self.all_as.or((self.squash && by_root).then_some(SQUASHED))
    }

    /// Whose permissions the masters demand for a call; `None` if they leave the check to the mount's kernel.
    pub fn caller(&self, by_root: bool) -> Option<User> {
        let ordinary = guard!(OVERRIDE, self.squash).then_some(User::UNNAMED);
        self.user(by_root).map(User::Mapped).or(ordinary)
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

/// A caller whose permissions the mount's kernel cannot be trusted to check.
#[derive(Clone, Copy)]
pub enum User {
    /// The caller counts as this user for every inode.
    Mapped(Owner),
    /// The caller is not root. The kernel's verdict holds except for inodes of uid 0 or gid 0. For those no capability
    /// counts, and no caller is a member of group 0.
    Ordinary {
        /// `None` stands for any user but root.
        uid: Option<u32>,
        /// Whether the caller is a member of a group; `None` if that is not known.
        is_in: fn(u32) -> Option<bool>,
    },
}

impl User {
    /// An ordinary user as the masters see it. A mount could name any user but root, so they allow what one of these
    /// may do, and the mount checks which one calls.
    pub const UNNAMED: User = User::Ordinary { uid: None, is_in: |_| None };

    /// Whether the checks of this type apply to the inode.
    pub fn is_bound_by(self, attr: &Attr) -> bool {
        matches!(self, User::Mapped(_)) || attr.uid == 0 || attr.gid == 0
    }

    /// Whether the caller is the inode's owner, or may be.
    fn may_own(self, attr: &Attr) -> bool {
        match self {
            User::Mapped(user) => user.uid == attr.uid,
            User::Ordinary { uid, .. } => attr.uid != 0 && uid.is_none_or(|uid| uid == attr.uid),
        }
    }

    /// EACCES unless the mode gives the caller all the permissions in `wanted`.
    pub fn may(self, attr: &Attr, wanted: u32) -> Result<(), Errno> {
        let [owner, group, others] = [6, 3, 0].map(|shift| (attr.mode >> shift) & wanted == wanted);
        let owns = self.may_own(attr);
        let is_allowed = match self {
            _ if !self.is_bound_by(attr) => true,
            User::Mapped(_) | User::Ordinary { uid: Some(_), .. } if owns => owner,
            User::Mapped(user) if user.gid == attr.gid => group,
            User::Mapped(_) => others,
            User::Ordinary { .. } if owns && owner => true,
            User::Ordinary { .. } if attr.gid == 0 || group == others => others,
            User::Ordinary { is_in, .. } => is_in(attr.gid).is_none_or(|is_in| is_in == group),
        };
        refuse_if(guard!(ROOTPASSES, !is_allowed), Errno::EACCES)
    }

    /// [`User::may`] for content. The owner always may, as with NFS: the file may be open since before its mode
    /// changed.
    fn may_use(self, attr: &Attr, wanted: u32) -> Result<(), Errno> {
        if self.may_own(attr) { Ok(()) } else { self.may(attr, wanted) }
    }

    /// Whether the caller may have the bytes of a file. A mount needs them also to execute it.
    fn may_have_bytes(self, attr: &Attr) -> bool {
        self.may_use(attr, READ).or_else(|_| self.may(attr, SEARCH)).is_ok()
    }

    /// Refuses a further name for the inode with EPERM, as `fs.protected_hardlinks` does.
    pub fn may_link(self, attr: &Attr) -> Result<(), Errno> {
        self.may_use(attr, READ | WRITE).map_err(|_| Errno::EPERM)
    }

    /// Refuses to take the name of `named` out of a writable directory: with EPERM if that is sticky, and with EACCES
    /// if a directory `moves` to another one and its `..` may not be changed.
    pub fn may_unname(self, dir: &Attr, named: &Attr, moves: bool) -> Result<(), Errno> {
        let is_bound = self.is_bound_by(dir) || self.is_bound_by(named);
        let is_own = self.may_own(dir) || self.may_own(named);
        refuse_if(is_bound && dir.mode & libc::S_ISVTX != 0 && !is_own, Errno::EPERM)?;
        if moves && named.kind() == FileKind::Directory { self.may(named, WRITE) } else { Ok(()) }
    }

    /// Refuses a change of attributes as chmod(2), chown(2), truncate(2) and utimensat(2) do.
    pub fn may_set(self, attr: &Attr, op: &pb::SetattrOp) -> Result<(), Errno> {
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
        match grant.caller(by_root) {
            Some(User::Ordinary { .. }) if self.rules < RULES_GUARDS => Ok(()),
            user => user.map_or(Ok(()), |user| self.vet_user(user, op)),
        }
    }

    fn vet_user(&self, user: User, op: &Op) -> Outcome<()> {
        // The holder of an inode may have changed its mode without the masters.
        let attr = |id: u64| -> Outcome<Attr> {
            let attr = self.inode(id)?.attr;
            Ok(if user.is_bound_by(&attr) { self.unheld(id)?.attr } else { attr })
        };
        let moves = matches!(op, Op::Rename(op) if op.parent != op.new_parent);
        for touched in touched(op) {
            match touched {
                (Target::Inode(dir), Touch::Names) => {
                    user.may(&attr(dir.get())?, WRITE | SEARCH)?
                }
                (Target::Entry(dir, name), Touch::Name) => {
                    let dir = self.inode(dir.get())?;
                    let may_pass = !moves && dir.attr.mode & libc::S_ISVTX == 0;
                    if may_pass && matches!(user, User::Ordinary { .. }) {
                        continue;
                    }
                    let Some(entry) = self.dentry(&dir, name)? else { continue };
                    user.may_unname(&dir.attr, &self.inode(entry.inode)?.attr, moves)?;
                }
                _ => {}
            }
        }
        Ok(match (op, user) {
            (Op::Create(op), User::Mapped(user)) => {
                refuse_if(op.uid != user.uid || op.gid != user.gid, Errno::EPERM)
            }
            // A holder answers its programs early, and a refusal afterwards would end its session (rule G4).
            (Op::Hold(op), User::Ordinary { .. }) => {
                refuse_if(self.inode(op.inode)?.attr.uid == 0, Errno::EBUSY)
            }
            (Op::Link(op), _) => user.may_link(&attr(op.inode)?),
            (Op::Setattr(op), _) => user.may_set(&attr(op.inode)?, op),
            (Op::Commit(op), _) => user.may_use(&attr(op.inode)?, WRITE),
            (Op::Setxattr(op), _) => user.may(&attr(op.inode)?, WRITE),
            (Op::Removexattr(op), _) => user.may(&attr(op.inode)?, WRITE),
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
        return refused(session, read, kind, errno);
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
        Some(query_result::Result::Extents(found)) => {
            let is_unreadable =
                |user: User| found.attr.is_some_and(|attr| !user.may_have_bytes(&attr));
            if grant.caller(false).is_some_and(is_unreadable) {
                conceal(found);
            }
        }
        Some(query_result::Result::Chunks(found)) => {
            let mut refs_left = REFS_MAX;
            for info in std::mem::take(&mut found.chunks) {
                let Some(chunk) = &info.chunk else { continue };
                if !guard!(ANYCHUNK, !may_read_chunk(grant, read, chunk, &mut refs_left)?) {
                    found.chunks.push(info);
                }
            }
        }
        _ => {}
    }
    Ok(result)
}

/// The answer to a query that the grant does not allow. If another session holds the inode, that session may have
/// changed the mode already, so the client must recall the inode and ask again.
fn refused(
    session: SessionId,
    read: &impl Read,
    query: &Query,
    errno: Errno,
) -> Result<pb::QueryResult, TableError> {
    if let Some(id) = subject(query).filter(|_| errno == Errno::EACCES && session.get() != 0)
        && let Ok(inode) = settle(inode(read, id))?
        && is_held(read, inode.row.holder, session)?
    {
        let (errno, held) = (Errno::EAGAIN.get(), id.get());
        return Ok(pb::QueryResult { errno, held, ..Default::default() });
    }
    Ok(pb::QueryResult { errno: errno.get(), ..Default::default() })
}

/// Leaves a mount that may only write a file the places of its extents. They name chunk 0, which does not exist, so a
/// read fails and does not return zeros.
fn conceal(found: &mut pb::ExtentsResult) {
    found.chunks.clear();
    for extent in &mut found.extents {
        let range = pb::ChunkRange { off: extent.file_off, ..Default::default() };
        extent.source = Some(pb::extent::Source::Chunk(range));
    }
}

/// Whether the chunk has bytes of a file that the grant may read. Each reference that is searched lowers `refs_left`.
fn may_read_chunk(
    grant: &Grant,
    read: &impl Read,
    chunk: &pb::Chunk,
    refs_left: &mut usize,
) -> Result<bool, TableError> {
    let is_covered = grant.covers(read, chunk.volume)?;
    let Some(user) = grant.caller(false).filter(|_| guard!(SECRETCHUNK, is_covered)) else {
        return Ok(is_covered);
    };
    let first = |chunk| (ChunkId(chunk), 0, InodeId(0), 0);
    for row in read.range::<Refs>(&first(chunk.id), Some(&first(chunk.id + 1))).take(*refs_left) {
        *refs_left -= 1;
        let ((_, _, file, _), _) = row?;
        if settle(inode(read, file))?.is_ok_and(|file| user.may_have_bytes(&file.attr)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn vet_query(grant: &Grant, read: &impl Read, query: &Query, by_root: bool) -> Outcome<()> {
    let Some(id) = subject(query) else { return Ok(()) };
    let attr = inode(read, id)?.attr;
    refuse_if(guard!(PEEK, !grant.covers(read, attr.volume)?), Errno::ESTALE)?;
    let Some(user) = grant.caller(by_root) else { return Ok(()) };
    Ok(match query {
        Query::Lookup(_) => user.may(&attr, SEARCH),
        Query::Readdir(_) => user.may_use(&attr, READ),
        Query::Getxattr(query) if !query.name.starts_with(b"security.") => user.may(&attr, READ),
        // A mount asks for the extents at each open, also to write the file.
        Query::Extents(_) if !user.may_have_bytes(&attr) => user.may(&attr, WRITE),
        _ => Ok(()),
    }?)
}
