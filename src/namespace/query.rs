//! Answers queries from any consistent view of the tables.

use super::extents::live_extents;
use super::leases::{is_held, vet_holder};
use super::locks::conflicting;
use super::objects::Seeker;
use super::state::{Fault, Inode, Outcome, dir, inode};
use super::tables::{
    Chunks, Classes, Cluster, Cookies, Counters, Dentries, Inodes, Servers, Xattrs,
};
use super::usage::{statfs, sum_below};
use super::xattrs::vet_xattr_name;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{ChunkId, InodeId, ServerId, SessionId};
use mooseng_core::pb::{
    self, ChunkInfo, ChunksResult, ClassesResult, DirEntry, Extent, ExtentsResult, FileKind,
    NamesResult, QueryResult, ReaddirResult, ServerAddr, ServerState, extent::Source, query,
    query_result,
};
use mooseng_core::posix::objects::settings;
use mooseng_core::posix::{Feature, SUMS, acl, rights::User};
use mooseng_core::{fault, guard};
use mooseng_tables::{Read, TableError};
use std::collections::BTreeMap;

/// Most entries, extents or chunks in one answer, even if the query asks for more.
const ROWS_MAX: usize = 4096;

/// Who asks. An administrator is answered also about held inodes.
#[derive(Clone, Copy)]
pub(super) enum Asker {
    Administrator,
    Session(SessionId),
}

impl Asker {
    /// Refuses an inode that another session than the asker holds (invariant G1).
    pub fn vet(self, read: &impl Read, inode: &Inode) -> Outcome<()> {
        match self {
            Asker::Administrator => Ok(()),
            Asker::Session(session) => vet_holder(read, inode, session),
        }
    }

    /// The inode, if the asker may see its content and attributes.
    pub fn inode(self, read: &impl Read, id: InodeId) -> Outcome<Inode> {
        let inode = inode(read, id)?;
        self.vet(read, &inode)?;
        Ok(inode)
    }
}

/// Answers one query of an administrator from the view. Two things that the tables do not know are
/// left to the master: which chunkservers are alive (here all that are not dead or removed), and
/// the free bytes of statfs.
pub fn query(read: &impl Read, query: &pb::Query) -> Result<QueryResult, TableError> {
    answer_to(Asker::Administrator, None, read, query)
}

/// As [`query`], but the answer names an inode that a session holds: its latest changes may still
/// be on their way.
pub fn query_settled(read: &impl Read, query: &pb::Query) -> Result<QueryResult, TableError> {
    answer_to(Asker::Session(SessionId(0)), None, read, query)
}

/// As [`query`], but for the client of this session. The answer names an inode that the client
/// needs and that another session holds. Mounts of version 0.1.0 name session 0. They are answered,
/// because while they have sessions nothing is held.
pub fn query_by(
    session: SessionId,
    read: &impl Read,
    query: &pb::Query,
) -> Result<QueryResult, TableError> {
    query_as(session, None, read, query)
}

/// As [`query_by`], for a user who needs permissions at the inodes that a query about objects
/// passes.
pub(super) fn query_as(
    session: SessionId,
    user: Option<User>,
    read: &impl Read,
    query: &pb::Query,
) -> Result<QueryResult, TableError> {
    let is_named = session != SessionId(0);
    let asker = if is_named { Asker::Session(session) } else { Asker::Administrator };
    answer_to(asker, user, read, query)
}

fn answer_to(
    asker: Asker,
    user: Option<User>,
    read: &impl Read,
    query: &pb::Query,
) -> Result<QueryResult, TableError> {
    let mut result = QueryResult::default();
    match answer(asker, user, read, query, &mut result) {
        Ok(answer) => result.result = Some(answer),
        Err(Fault::Errno(errno)) => result.errno = errno.get(),
        Err(Fault::Held(inode)) => {
            let errno = Errno::EAGAIN.get();
            let held = inode.get();
            let also_held = result.also_held;
            result = QueryResult { errno, held, also_held, ..QueryResult::default() };
        }
        Err(Fault::Table(error)) => return Err(error),
    }
    Ok(result)
}

/// The cluster's identity and the bounds of `apply`; `None` before `InitCluster`.
pub fn cluster(read: &impl Read) -> Result<Option<pb::ClusterRow>, TableError> {
    read.get::<Cluster>(&0)
}

/// Time of the latest command, nanoseconds since 1970; 0 before the first one. No later command
/// gets an earlier time.
pub fn time_ns(read: &impl Read) -> Result<u64, TableError> {
    Ok(read.get::<Counters>(&0)?.map_or(0, |row| row.time_ns))
}

/// A chunk and the addresses of its servers; `None` if the chunk is gone.
pub fn chunk_info(read: &impl Read, id: ChunkId) -> Result<Option<ChunkInfo>, TableError> {
    let Some(chunk) = read.get::<Chunks>(&id)? else { return Ok(None) };
    let mut servers = Vec::with_capacity(chunk.replicas.len());
    for replica in chunk.stored() {
        if let Some(row) = read.get::<Servers>(&ServerId(replica.server))? {
            let alive = matches!(row.state(), ServerState::Active | ServerState::Draining);
            servers.push(ServerAddr {
                region: pb::region_of(&row.labels).to_owned(),
                server: row.id,
                address: row.address,
                others: row.others,
                alive,
                key: row.key,
                ..ServerAddr::default()
            });
        }
    }
    Ok(Some(ChunkInfo { lent: Vec::new(), chunk: Some(chunk), servers }))
}

fn answer(
    asker: Asker,
    user: Option<User>,
    read: &impl Read,
    query: &pb::Query,
    result: &mut QueryResult,
) -> Outcome<query_result::Result> {
    use query::Query;
    use query_result::Result as Answer;
    Ok(match query.query.as_ref().ok_or(Errno::EINVAL)? {
        Query::Lookup(q) => Answer::Attr(lookup(asker, read, q, result)?),
        Query::Getattr(q) => Answer::Attr(asker.inode(read, InodeId(q.inode))?.attr),
        Query::Readdir(q) => Answer::Readdir(readdir(asker, read, q, result)?),
        Query::Readlink(q) => Answer::Data(readlink(asker.inode(read, InodeId(q.inode))?)?),
        Query::Extents(q) => {
            Answer::Extents(extents(read, asker.inode(read, InodeId(q.inode))?, q)?)
        }
        Query::Getxattr(q) => Answer::Data(getxattr(asker, read, q)?),
        Query::Listxattr(q) => {
            Answer::Names(listxattr(read, &asker.inode(read, InodeId(q.inode))?)?)
        }
        Query::Statfs(q) => Answer::Statfs(statfs(read, *q)?),
        Query::Chunks(q) => Answer::Chunks(chunks(read, q)?),
        Query::Classes(_) => Answer::Classes(classes(read)?),
        Query::Lock(q) => Answer::Lock(lock(asker, read, q)?),
        Query::Object(q) => {
            let seeker = Seeker { read, asker, user, is_anonymous: q.is_anonymous };
            Answer::Object(Box::new(seeker.find(q)?))
        }
        Query::Keys(q) => {
            let seeker = Seeker { read, asker, user, is_anonymous: q.is_anonymous };
            Answer::Keys(seeker.list(q, &mut result.also_held)?)
        }
        // Only the master knows the caller's export.
        Query::AccessKey(_) | Query::SigningKey(_) => return Err(Errno::ENOENT.into()),
        Query::Changes(q) => Answer::Changes(Box::new(super::history::changes(read, q)?)),
    })
}

/// The holder of a file may have locks that the tables do not show (invariant F6).
fn lock(asker: Asker, read: &impl Read, q: &pb::LockQuery) -> Outcome<pb::Lock> {
    let rules = read.get::<Counters>(&0)?.map_or(0, |row| row.rules);
    if let Some(lock) = q.lock.filter(|_| q.request == 0 && Feature::LocalLocks.is_in(rules)) {
        asker.inode(read, InodeId(lock.inode))?;
    }
    conflicting(read, q)
}

fn lookup(
    asker: Asker,
    read: &impl Read,
    q: &pb::LookupQuery,
    result: &mut QueryResult,
) -> Outcome<pb::Attr> {
    let parent = dir(read, InodeId(q.parent))?;
    asker.vet(read, &parent)?;
    result.dir = Some(parent.attr);
    let id = match q.name.as_ref() {
        b"." => parent.id(),
        // A removed directory has no parent. Like the root, it counts as its own.
        b".." => InodeId(if parent.row.parent == 0 { q.parent } else { parent.row.parent }),
        name if name.len() > mooseng_core::limits::NAME_BYTES_MAX => {
            return Err(Errno::ENAMETOOLONG.into());
        }
        name => {
            let entry = read.get::<Dentries>(&(parent.id(), name.to_vec()))?;
            InodeId(entry.ok_or(Errno::ENOENT)?.inode)
        }
    };
    Ok(asker.inode(read, id)?.attr)
}

/// The entries after `q.cookie`, in order of their cookies. The client adds "." and ".." (cookies 1
/// and 2) itself.
fn readdir(
    asker: Asker,
    read: &impl Read,
    q: &pb::ReaddirQuery,
    result: &mut QueryResult,
) -> Outcome<ReaddirResult> {
    let dir = dir(read, InodeId(q.inode))?;
    asker.vet(read, &dir)?;
    result.dir = Some(dir.attr);
    let limit = (q.limit as usize).clamp(1, ROWS_MAX);
    let limit = if fault!("namespace: page of a directory cut short") { 1 } else { limit };
    let next = q.cookie.saturating_add(1);
    let from = (dir.id(), next);
    let to = (dir.id(), dir.row.next_cookie.max(next));
    let reads_end = read.levels().disk_reads() + u64::from(q.reads_max);
    let mut rows = read.range::<Cookies>(&from, Some(&to));
    let mut entries = Vec::with_capacity(limit.min(dir.row.entries as usize));
    for row in rows.by_ref().take(limit) {
        let ((_, cookie), row) = row?;
        let (entry, holder) = dir_entry(read, &dir, (cookie, row), q.with_attrs)?;
        if let Asker::Session(session) = asker
            && is_held(read, holder, session)?
        {
            result.also_held.push(entry.inode);
        }
        entries.push(entry);
        if guard!(PREFETCH_READS_ANY_PAGES, q.reads_max > 0)
            && read.levels().disk_reads() >= reads_end
        {
            break;
        }
    }
    if !result.also_held.is_empty() {
        return Err(Fault::Held(InodeId(result.also_held.remove(0))));
    }
    let end = rows.next().transpose()?.is_none();
    let parent = if dir.row.parent == 0 { q.inode } else { dir.row.parent };
    Ok(ReaddirResult { entries, end, parent, next_cookie: dir.row.next_cookie })
}

/// The inode and the kind of a name. Only the row of an older release costs a search.
pub(super) fn target(
    read: &impl Read,
    dir: InodeId,
    row: &pb::CookieRow,
) -> Result<Option<(u64, i32)>, TableError> {
    if row.inode != 0 {
        return Ok(Some((row.inode, row.kind)));
    }
    Ok(read.get::<Dentries>(&(dir, row.name.to_vec()))?.map(|it| (it.inode, it.kind)))
}

/// An entry of the directory. With attributes, also the session in the inode's row that holds it,
/// or 0.
fn dir_entry(
    read: &impl Read,
    dir: &Inode,
    (cookie, named): (u64, pb::CookieRow),
    with_attrs: bool,
) -> Outcome<(DirEntry, u64)> {
    let (inode, kind) = target(read, dir.id(), &named)?.ok_or(Errno::EIO)?;
    let row = if with_attrs { read.get::<Inodes>(&InodeId(inode))? } else { None };
    let no_xattrs = row.as_ref().is_some_and(|row| row.xattrs == 0);
    let holder = row.as_ref().map_or(0, |row| row.holder);
    let attr = row.and_then(|row| row.attr);
    Ok((DirEntry { name: named.name, inode, kind, cookie, attr, no_xattrs }, holder))
}

fn readlink(link: Inode) -> Outcome<bytes::Bytes> {
    if link.attr.kind() == FileKind::Symlink {
        Ok(link.row.target)
    } else {
        Err(Errno::EINVAL.into())
    }
}

/// At most `limit` extents that overlap `[from, to)`, without those under cuts. If `to` is 0, the
/// range goes to the end of the file. Ranges without an extent read as zeros.
fn extents(read: &impl Read, file: Inode, q: &pb::ExtentsQuery) -> Outcome<ExtentsResult> {
    if file.attr.kind() != FileKind::Regular {
        return Err(if file.is_dir() { Errno::EISDIR } else { Errno::EINVAL }.into());
    }
    let limit = (q.limit as usize).clamp(1, ROWS_MAX);
    let to = if q.to == 0 { file.attr.size } else { q.to.min(file.attr.size) };
    let mut found = live_extents(read, &file, (q.from, to), limit + 1)?;
    let end = found.len() <= limit;
    found.truncate(limit);
    let chunks = chunks_of(read, &found)?;
    Ok(ExtentsResult { extents: found, chunks, attr: Some(file.attr), end })
}

fn chunks_of(read: &impl Read, extents: &[Extent]) -> Outcome<Vec<ChunkInfo>> {
    let mut infos = BTreeMap::new();
    for extent in extents {
        if let Some(Source::Chunk(range)) = &extent.source
            && !infos.contains_key(&range.chunk)
        {
            infos.insert(range.chunk, chunk_info(read, ChunkId(range.chunk))?);
        }
    }
    Ok(infos.into_values().flatten().collect())
}

fn getxattr(asker: Asker, read: &impl Read, q: &pb::GetxattrQuery) -> Outcome<bytes::Bytes> {
    vet_xattr_name(&q.name)?;
    let inode = asker.inode(read, InodeId(q.inode))?;
    if acl::is_acl(&q.name) {
        let value = if q.name == acl::ACCESS { inode.row.acl } else { inode.row.default_acl };
        return if value.is_empty() { Err(Errno::ENODATA.into()) } else { Ok(value) };
    }
    if q.name == SUMS {
        let pb::SumRow { size, bytes, inodes } = sum_below(read, &inode)?;
        return Ok(format!("{size} {bytes} {inodes}").into());
    }
    let setting = pb::S3Setting::of_explicit_xattr(&q.name);
    if setting == Some(pb::S3Setting::PrivateKeys) {
        return super::objects::as_former_bucket(read, &inode);
    }
    refuse_if(inode.row.xattrs == 0, Errno::ENODATA)?;
    if let Some(setting) = setting {
        let stored = super::objects::stored(read, &inode, setting)?;
        return Ok(setting.value_in(stored, q.inode).ok_or(Errno::ENODATA)?);
    }

    let row = read.get::<Xattrs>(&(inode.id(), q.name.to_vec()))?;
    Ok(settings::for_mounts(&q.name, row.ok_or(Errno::ENODATA)?.value))
}

fn listxattr(read: &impl Read, inode: &Inode) -> Outcome<NamesResult> {
    if inode.row.xattrs == 0 {
        return Ok(NamesResult::default());
    }
    let id = inode.id();
    let from = (id, Vec::new());
    let to = (InodeId(id.0 + 1), Vec::new());
    let rows = read.range::<Xattrs>(&from, Some(&to));
    let mut names: Vec<bytes::Bytes> =
        rows.map(|row| row.map(|(key, _)| key.1.into())).collect::<Result<_, _>>()?;
    names.retain(|name| !settings::is_hidden(name, inode.is_dir()));
    Ok(NamesResult { has_hidden: names.len() < inode.row.xattrs as usize, names })
}

fn chunks(read: &impl Read, q: &pb::ChunksQuery) -> Outcome<ChunksResult> {
    let ids = q.chunks.iter().take(ROWS_MAX);
    let infos = ids.map(|&id| chunk_info(read, ChunkId(id))).collect::<Result<Vec<_>, _>>()?;
    // A reader of a deleted chunk must ask for the file's extents again, even if a server of the
    // chunk is silent.
    let is_deleted = |info: &ChunkInfo| {
        info.chunk.as_ref().is_some_and(|chunk| chunk.state() == pb::ChunkState::Deleting)
    };
    Ok(ChunksResult { chunks: infos.into_iter().flatten().filter(|it| !is_deleted(it)).collect() })
}

fn classes(read: &impl Read) -> Outcome<ClassesResult> {
    let rows = read.range::<Classes>(&0, None).map(|row| row.map(|(_, class)| class));
    Ok(ClassesResult { classes: rows.collect::<Result<_, _>>()? })
}
