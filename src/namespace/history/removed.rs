//! Shows the trash like a snapshot (invariant X7). Its directories list the names that were removed
//! from them.

use super::closed::Judge;
use super::then::{Then, inode_then};
use crate::Covers;
use crate::rights::vet_query;
use crate::state::{Inode, Outcome};
use crate::tables::{Counters, Inodes, Trash};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{
    self, Attr, Grant, QueryResult, query::Query, query_result::Result as Found,
};
use mooseng_core::posix::rights::WRITE;
use mooseng_core::posix::trash;
use mooseng_core::shrunk;
use mooseng_tables::{Read, TableError};

/// Most entries in one answer.
const ENTRIES_MAX: usize = 1024;

/// The row of an inode that is in the trash, or of a directory whose trash may be entered.
pub(super) fn row_of(now: &impl Read, id: InodeId) -> Result<Option<pb::InodeRow>, TableError> {
    let Some(mut row) = now.get::<Inodes>(&id)? else { return Ok(None) };
    let attr = row.attr.get_or_insert_default();
    if attr.kind() != pb::FileKind::Directory {
        attr.nlink = attr.nlink.saturating_add(row.trashed);
        return Ok((row.trashed > 0).then_some(row));
    }
    if attr.nlink == 0 {
        // Emptying the directory has changed its mtime.
        let from = u64::try_from(attr.ctime_ns).unwrap_or(0).saturating_sub(trash::MISTAKE_NS);
        let mut rows =
            now.range::<Trash>(&(id, from), Some(&(id, u64::MAX))).take(shrunk!(ENTRIES_MAX));
        let first = rows
            .find(|it| !it.as_ref().is_ok_and(|(_, it)| is_routine(it, row.removed_by)))
            .transpose()?;
        attr.mtime_ns = first.map_or(attr.mtime_ns, |(_, first)| first.dir_mtime_ns);
    }
    let is_shown = attr.nlink > 0 || row.trashed > 0;
    attr.nlink = 1;
    attr.change += now.get::<Counters>(&0)?.unwrap_or_default().trash_expired;
    Ok(is_shown.then_some(row))
}

/// Whether a program has removed the name in the course of its work, and not together with the
/// directory.
fn is_routine(row: &pb::TrashRow, dir_removed_by: u32) -> bool {
    row.writer != 0 && row.writer != dir_removed_by
}

/// When a name was last removed from the directory, if this mount may see its trash.
pub(super) fn newest(
    grant: &Grant,
    read: &impl Read,
    dir: InodeId,
) -> Result<Option<u64>, TableError> {
    let last = read.last_before::<Trash>(&(dir, u64::MAX))?;
    Ok(last.filter(|(key, _)| key.0 == dir && !grant.read_only).map(|(key, _)| key.1))
}

/// Answers a lookup, a listing, or the question for a remover.
pub(super) fn names(
    grant: &Grant,
    then: &Then<'_>,
    dir: Inode,
    (query, by_root): (&Query, bool),
    judge: &mut Judge,
) -> Outcome<QueryResult> {
    vet_query(grant, then, query, by_root)?;
    refuse_if(!dir.is_dir(), Errno::ENOTDIR)?;
    let id = dir.id();
    let attr = dir.attr;
    let removed_by = dir.row.removed_by;
    // Users who may only read a directory that still exists get nothing that its writers have
    // removed.
    if let Some(user) = grant.caller(by_root).filter(|_| dir.row.trashed == 0) {
        user.may(&dir.guarded(), WRITE)?;
    }
    let found = match query {
        Query::Readdir(page) => Found::Readdir(list(grant, then, page, removed_by, judge)?),
        Query::Lookup(lookup) if lookup.name == "." => Found::Attr(attr),
        Query::Lookup(lookup) => {
            let row = trash::Entry::parse(&lookup.name).map(|asked| {
                let row = then.get::<Trash>(&(id, asked.time_ns));
                row.map(|row| row.filter(|row| entry(asked.time_ns, row, removed_by) == asked))
            });
            let found = row.transpose()?.flatten().map(|row| shown(grant, then, (id, &row), judge));
            let Some(found) = found.transpose()?.flatten() else {
                return Ok(QueryResult {
                    errno: Errno::ENOENT.get(),
                    dir: Some(attr),
                    ..Default::default()
                });
            };
            Found::Attr(found)
        }
        Query::Getxattr(asked) => {
            let time_ns = asked.name.strip_prefix(trash::REMOVER.as_bytes());
            let text = time_ns.and_then(|text| str::from_utf8(text).ok()).unwrap_or_default();
            let with_agent = text.strip_suffix(trash::WITH_AGENT);
            let time_ns = with_agent.unwrap_or(text).parse().ok();
            let row = then.get::<Trash>(&(id, time_ns.ok_or(Errno::ENODATA)?))?;
            let row = row.filter(|row| !row.host.is_empty()).ok_or(Errno::ENODATA)?;
            shown(grant, then, (id, &row), judge)?.ok_or(Errno::ENODATA)?;
            let agent = Some(row.agent).filter(|agent| with_agent.is_some() && !agent.is_empty());
            Found::Data(trash::Remover { user: row.user, host: row.host, agent }.text().into())
        }
        _ => return Err(Errno::EINVAL.into()),
    };
    Ok(QueryResult { result: Some(found), dir: Some(attr), ..Default::default() })
}

fn entry(time_ns: u64, row: &pb::TrashRow, dir_removed_by: u32) -> trash::Entry<'_> {
    trash::Entry { time_ns, is_routine: is_routine(row, dir_removed_by), name: &row.name }
}

/// The inode of a removed name. What was written to a file through its other names afterwards is
/// only for its owner, and not for the other users of this name.
fn shown(
    grant: &Grant,
    then: &Then<'_>,
    (dir, row): (InodeId, &pb::TrashRow),
    judge: &mut Judge,
) -> Outcome<Option<Attr>> {
    if !judge.admits(then.levels(), dir.get(), &row.closed)? {
        return Ok(None);
    }
    let attr = inode_then(then, InodeId(row.inode))?.0.attr;
    let is_same = row.mtime_ns.is_none_or(|mtime_ns| mtime_ns == attr.mtime_ns);
    let is_shown = is_same || judge.owns(&attr);
    Ok((is_shown && grant.covers(then, attr.volume)?).then_some(attr))
}

fn list(
    grant: &Grant,
    then: &Then<'_>,
    page: &pb::ReaddirQuery,
    removed_by: u32,
    judge: &mut Judge,
) -> Outcome<pb::ReaddirResult> {
    let dir = InodeId(page.inode);
    let most = (page.limit as usize).clamp(1, shrunk!(ENTRIES_MAX));
    let next_cookie =
        newest(grant, then, dir)?.unwrap_or(0).max(mooseng_core::posix::FIRST_COOKIE) + 1;
    let mut listing =
        pb::ReaddirResult { entries: Vec::new(), end: true, parent: page.inode, next_cookie };
    for row in then.range::<Trash>(&(dir, page.cookie.saturating_add(1)), Some(&(dir, u64::MAX))) {
        if listing.entries.len() == most {
            listing.end = false;
            break;
        }
        let ((_, cookie), row) = row?;
        if let Some(attr) = shown(grant, then, (dir, &row), judge)? {
            let no_xattrs = then
                .levels()
                .get::<Inodes>(&InodeId(row.inode))?
                .is_some_and(|row| row.xattrs == 0);
            let name = entry(cookie, &row, removed_by).text().into();
            listing.entries.push(pb::DirEntry {
                name,
                inode: row.inode,
                kind: attr.kind,
                cookie,
                attr: Some(attr),
                no_xattrs,
            });
        }
    }
    Ok(listing)
}
