//! Checks operations and queries against the grant of their export (invariant H4), by the
//! permissions of [`mooseng_core::posix::rights`].

mod acls;

use super::leases::is_held;
use super::query::{query_as, query_by};
use super::state::{Outcome, State, inode, settle};
use super::tables::{Loans, Refs};
use crate::Covers;
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::{ChunkId, InodeId, ROOT, SessionId};
use mooseng_core::pb::{self, Grant, op::Op, query::Query, query_result};
use mooseng_core::posix::acl::is_acl;
use mooseng_core::posix::rights::{Guarded, READ, SEARCH, User, WRITE, subject};
use mooseng_core::posix::{Feature, RESCUE_DIR, Target, Touch, touched};
use mooseng_tables::{Read, TableError};

/// Most references to chunks that one query searches for readable files. A client that misses a
/// chunk in the answer asks for the extents of its file again, and gets the tickets with them.
const REFS_MAX: usize = 256;

impl State<'_> {
    /// Refuses an operation that the grant does not allow. Inodes outside of it seem not to exist
    /// (ESTALE).
    pub(super) fn vet_rights(&self, grant: &Grant, op: &Op, by_root: bool) -> Outcome<()> {
        match op {
            Op::MakeVolume(_) | Op::Clone(pb::CloneOp { across: true, .. }) => {
                return Err(Errno::EPERM.into());
            }
            Op::Reserve(op) if grant.read_only || !grant.covers(self.db, op.volume)? => {
                return Err(Errno::ESTALE.into());
            }
            // These only give up what the session has.
            Op::Unpin(_) | Op::Unlock(_) | Op::Release(_) => return Ok(()),
            // It checks the grant itself, because its inode may be gone for all other operations.
            Op::Discard(_) => return Ok(()),
            _ if grant.is_full() => return Ok(()),
            Op::Configure(op) if op.setting() == pb::S3Setting::PrivateKeys => {
                self.vet_former_bucket(grant, op)?
            }
            _ => {}
        }
        let mut is_dir = false;
        for (target, touch) in touched(op) {
            if let Target::Inode(id) = target
                && touch != Touch::Creates
            {
                let inode = self.inode(id.get())?;
                refuse_if(
                    guard!(OTHER_VOLUME_CHANGED, !grant.covers(self.db, inode.attr.volume)?),
                    Errno::ESTALE,
                )?;
                is_dir = inode.is_dir();
            }
        }
        if let Some(bucket) = self.bucket_of_setting(op).filter(|_| is_dir && !grant.read_only)
            && let Some(user) = grant.user(by_root)
        {
            return self.vet_setting(user, bucket, op);
        }
        grant.vet(op, is_dir)?;
        if self.makes_rescue_dir(grant, op, by_root)? {
            return Ok(());
        }
        match grant.caller(by_root) {
            Some(User::Ordinary { .. }) if !self.has(Feature::Guards) => Ok(()),
            user => user.map_or(Ok(()), |user| self.vet_user(user, op)),
        }
    }

    /// Whether the operation makes a user's rescue directory at the top of a volume, which root usually
    /// owns (invariant B9). An export that only squashes root lets its mount act as any other user anyway.
    fn makes_rescue_dir(&self, grant: &Grant, op: &Op, by_root: bool) -> Outcome<bool> {
        let Op::Create(op) = op else { return Ok(false) };
        let is_named = op.name.starts_with(RESCUE_DIR.as_bytes())
            && op.name[RESCUE_DIR.len()..] == *op.uid.to_string().as_bytes();
        if !is_named || grant.all_as.is_some() || !self.has(Feature::Resumption) {
            return Ok(false);
        }

        let is_private =
            op.kind() == pb::FileKind::Directory && op.mode == 0o700 && op.upload_for == 0;
        let is_own =
            grant.user(by_root).is_none_or(|user| (user.uid, user.gid) == (op.uid, op.gid));
        let is_top = op.parent == ROOT.get() || self.inode(op.parent)?.attr.volume == op.parent;
        Ok(is_private && is_own && is_top)
    }

    fn vet_user(&self, user: User, op: &Op) -> Outcome<()> {
        if self.is_own_upload(user, op)? {
            return Ok(());
        }
        // The holder of an inode may have changed its mode without the masters.
        let attr = |id: u64| -> Outcome<Guarded> {
            let attr = self.inode(id)?.guarded();
            Ok(if user.is_bound_by(&attr) { self.unheld(id)?.guarded() } else { attr })
        };
        if let Op::Create(pb::CreateOp { nameless: true, parent, .. }) = op {
            user.may(&attr(*parent)?, WRITE | SEARCH)?;
        }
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
                    user.may_unname(&dir.attr, &self.inode(entry.inode)?.guarded(), moves)?;
                }
                _ => {}
            }
        }
        Ok(match (op, user) {
            (Op::Create(op), User::Mapped(user)) => {
                refuse_if(op.uid != user.uid || op.gid != user.gid, Errno::EPERM)
            }
            (Op::Rename(pb::RenameOp { whiteout: Some(new), .. }), User::Mapped(user)) => {
                refuse_if(new.uid != user.uid || new.gid != user.gid, Errno::EPERM)
            }
            // A holder answers its programs early, and a refusal afterwards would end its session
            // (invariant G4).
            (Op::Hold(op), User::Ordinary { .. }) => {
                refuse_if(self.inode(op.inode)?.attr.uid == 0, Errno::EBUSY)
            }
            (Op::Link(op), _) => user.may_link(&attr(op.inode)?),
            (Op::Object(op), _) => {
                match (op.action(), self.dentry(&self.inode(op.parent)?, &op.name)?) {
                    (pb::ObjectAction::Put, _) => user.may_link(&attr(op.inode)?),
                    (pb::ObjectAction::PutFolder, Some(dir)) => user.may(&attr(dir.inode)?, WRITE),
                    _ => Ok(()),
                }
            }
            (Op::Setattr(op), _) => user.may_set(&attr(op.inode)?, op),
            (Op::Commit(op), _) => user.may_use(&attr(op.inode)?, WRITE),
            (Op::Rewrite(op), _) => user.may_use(&attr(op.inode)?, WRITE),
            (Op::Clone(op), _) => {
                if op.source != 0 {
                    user.may_use(&self.source(op)?.guarded(), READ)?;
                }
                user.may_use(&attr(op.inode)?, WRITE)
            }
            (Op::SetAcl(op), _) => user.may_set_acl(&attr(op.inode)?.attr),
            (Op::Configure(op), _) => match op.setting() {
                pb::S3Setting::Tags => user.may(&attr(op.inode)?, WRITE),
                // Applying the operation checks the owner, under every export.
                _ => Ok(()),
            },
            (Op::Setxattr(op), _) => user.may(&attr(op.inode)?, WRITE),
            (Op::Removexattr(op), _) => user.may(&attr(op.inode)?, WRITE),
            // The permissions of the directories were checked above.
            (Op::Create(_) | Op::Unlink(_) | Op::Rmdir(_) | Op::Rename(_), _) => Ok(()),
            (Op::Pin(_) | Op::Unpin(_) | Op::Lock(_) | Op::Unlock(_), _) => Ok(()),
            (Op::SetLocks(_) | Op::Reserve(_) | Op::Discard(_) | Op::Close(_), _) => Ok(()),
            (Op::Hold(_), User::Mapped(_)) | (Op::Release(_) | Op::MakeVolume(_), _) => Ok(()),
            (Op::AllocInodes(_) | Op::SealOwn(_) | Op::Refused(_), _) => Ok(()),
        }?)
    }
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
    let at_root = guard!(EXPORT_ROOT_PARENT_SHOWN, subject(kind) == Some(InodeId(grant.volume)));
    let mut query = query.clone();
    if let Some(Query::Lookup(lookup)) = &mut query.query
        && at_root
        && lookup.name == ".."
    {
        lookup.name = Bytes::from_static(b".");
    }
    if let Some(Query::Statfs(asked)) = &mut query.query {
        let volume =
            settle(inode(read, InodeId(asked.inode)))?.map_or(0, |found| found.attr.volume);
        if !grant.covers(read, volume)? {
            asked.inode = grant.volume;
        }
    }
    let mut result = query_as(session, grant.caller(query.by_root), read, &query)?;
    match &mut result.result {
        Some(query_result::Result::Readdir(listing)) if at_root => listing.parent = grant.volume,
        Some(query_result::Result::Extents(found)) => {
            if let Some((user, id)) = grant.caller(false).zip(subject(kind))
                && !may_have_bytes(user, read, id)?
            {
                conceal(found);
            }
            narrow(grant, read, found)?;
        }
        Some(query_result::Result::Chunks(found)) => {
            let mut refs_left = REFS_MAX;
            for mut info in std::mem::take(&mut found.chunks) {
                let is_readable = may_read_chunk(grant, read, &mut info, &mut refs_left)?;
                if !guard!(TICKET_FOR_OTHER_VOLUME, !is_readable) {
                    found.chunks.push(info);
                }
            }
        }
        _ => {}
    }
    Ok(result)
}

/// The answer to a query that the grant does not allow. If another session holds the inode, that
/// session may have changed the mode already, so the client must recall the inode and ask again.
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
        let errno = Errno::EAGAIN.get();
        let held = id.get();
        return Ok(pb::QueryResult { errno, held, ..Default::default() });
    }
    Ok(pb::QueryResult { errno: errno.get(), ..Default::default() })
}

/// Leaves a mount that may only write a file the places of its extents. They name chunk 0, which
/// does not exist, so a read fails and does not return zeros.
fn conceal(found: &mut pb::ExtentsResult) {
    found.chunks.clear();
    for extent in &mut found.extents {
        let range = pb::ChunkRange { off: extent.file_off, ..Default::default() };
        extent.source = Some(pb::extent::Source::Chunk(range));
    }
}

/// Restricts the tickets to these ranges. A client reads ahead as far as the chunk seems committed.
fn lend(info: &mut pb::ChunkInfo, ranges: Vec<pb::Hole>) {
    let open_to = ranges.first().filter(|first| first.from == 0).map_or(0, |first| first.end);
    info.chunk.iter_mut().for_each(|chunk| chunk.committed_len = chunk.committed_len.min(open_to));
    info.lent = ranges;
}

/// Restricts the tickets for those chunks of a file that belong to a volume outside of the grant
/// (invariant Y5).
fn narrow(
    grant: &Grant,
    read: &impl Read,
    found: &mut pb::ExtentsResult,
) -> Result<(), TableError> {
    let own = found.attr.map_or(0, |attr| attr.volume);
    for info in &mut found.chunks {
        let Some(pb::Chunk { id, volume, .. }) = info.chunk else { continue };
        if volume != own && !grant.covers(read, volume)? {
            lend(
                info,
                read.get::<Loans>(&(ChunkId(id), own))?
                    .map_or(vec![pb::Hole::default()], |loan| loan.ranges),
            );
        }
    }
    Ok(())
}

/// Whether the chunk has bytes of a file that the grant may read. Each reference that is searched
/// lowers `refs_left`.
fn may_read_chunk(
    grant: &Grant,
    read: &impl Read,
    info: &mut pb::ChunkInfo,
    refs_left: &mut usize,
) -> Result<bool, TableError> {
    let Some(pb::Chunk { id, volume, .. }) = info.chunk else { return Ok(false) };
    let mut is_covered = grant.covers(read, volume)?;
    if !is_covered
        && let ranges = super::lent_to(grant, read, id)?
        && !ranges.is_empty()
    {
        lend(info, ranges);
        is_covered = true;
    }
    let Some(user) = grant.caller(false).filter(|_| guard!(TICKET_FOR_UNREADABLE_FILE, is_covered))
    else {
        return Ok(is_covered);
    };
    let first = |chunk| (ChunkId(chunk), 0, InodeId(0), 0);
    for row in read.range::<Refs>(&first(id), Some(&first(id + 1))).take(*refs_left) {
        *refs_left -= 1;
        let ((_, _, file, _), _) = row?;
        if may_have_bytes(user, read, file)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn may_have_bytes(user: User, read: &impl Read, file: InodeId) -> Result<bool, TableError> {
    Ok(settle(inode(read, file))?.is_ok_and(|file| user.may_have_bytes(&file.guarded())))
}

pub(super) fn vet_query(
    grant: &Grant,
    read: &impl Read,
    query: &Query,
    by_root: bool,
) -> Outcome<()> {
    let Some(id) = subject(query) else { return Ok(()) };
    let attr = inode(read, id)?.guarded();
    refuse_if(guard!(OTHER_VOLUME_QUERIED, !grant.covers(read, attr.volume)?), Errno::ESTALE)?;
    let Some(user) = grant.caller(by_root) else { return Ok(()) };
    Ok(match query {
        Query::Lookup(_) => user.may(&attr, SEARCH),
        // The answer has names and bytes of all users.
        Query::Changes(_) => Err(Errno::EPERM),
        Query::Readdir(_) => user.may_use(&attr, READ),
        Query::Getxattr(query) if is_acl(&query.name) => Ok(()),
        Query::Getxattr(query) if !query.name.starts_with(b"security.") => user.may(&attr, READ),
        // A mount asks for the extents at each open, also to write the file.
        Query::Extents(_) if !user.may_have_bytes(&attr) => user.may(&attr, WRITE),
        _ => Ok(()),
    }?)
}
