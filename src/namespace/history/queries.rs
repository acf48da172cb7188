//! Answers queries about snapshots, with the permissions of their time (invariant X5). No lease
//! concerns them.

use super::closed::{DEPTH_MAX, Judge};
use super::removed;
use super::snapshots::snapshots_of;
use super::then::{Then, inode_then};
use crate::Covers;
use crate::rights::query_within;
use crate::state::{Inode, Outcome, settle};
use crate::tables::{Counters, Snapshots};
use crate::volumes::outwards;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT, SessionId};
use mooseng_core::pb::{
    self, Attr, Grant, QueryResult, SnapshotRow, query::Query, query_result::Result as Found,
};
use mooseng_core::posix::rights::{is_searchable, subject};
use mooseng_core::posix::{NLINK_OF_EMPTY, SNAPSHOT_BEFORE, trash};
use mooseng_core::{guard, shrunk};
use mooseng_tables::{Read, TableError};
use std::collections::BTreeSet;
use time::UtcDateTime;

/// Most entries of `.snapshots` in one answer.
const ENTRIES_MAX: usize = 1024;

/// Answers a query that names a snapshot, for a mount with this grant.
pub fn query_past(
    grant: &Grant,
    read: &impl Read,
    query: &pb::Query,
) -> Result<QueryResult, TableError> {
    let answer = match query.snapshot() {
        0 => of_snapshots(grant, read, query),
        trash::SNAPSHOT if grant.read_only => Err(Errno::ESTALE.into()),
        id => in_snapshot(grant, &Then::new(read, id), query),
    };
    let result = settle(answer)?
        .unwrap_or_else(|errno| QueryResult { errno: errno.get(), ..Default::default() });
    Ok(QueryResult { snapshot: result.snapshot.or(query.snapshot), ..result })
}

fn in_snapshot(grant: &Grant, then: &Then<'_>, query: &pb::Query) -> Outcome<QueryResult> {
    let kind = query.query.as_ref().ok_or(Errno::EINVAL)?;
    let id = match kind {
        // The directory above may lie outside of the snapshot.
        Query::Lookup(lookup) if lookup.name == ".." => return Err(Errno::ESTALE.into()),
        Query::Lock(_) | Query::Changes(_) => None,
        Query::Object(_) | Query::Keys(_) if query.snapshot() == trash::SNAPSHOT => None,
        other => subject(other),
    };
    let (inode, _) = inode_then(then, id.ok_or(Errno::EINVAL)?)?;
    let is_about_names = match kind {
        Query::Getxattr(asked) => asked.name.starts_with(trash::REMOVER.as_bytes()),
        other => matches!(other, Query::Lookup(_) | Query::Readdir(_)),
    };
    if query.snapshot() == trash::SNAPSHOT && is_about_names {
        return removed::names(
            grant,
            then,
            inode,
            (kind, query.by_root),
            &mut Judge::new(grant, query),
        );
    }
    Ok(query_within(grant, SessionId(0), then, query)?)
}

/// Answers a query about the directory `.snapshots`, which exists while its volume or one around it
/// has a snapshot, or while the trash has names of its directory.
fn of_snapshots(grant: &Grant, read: &impl Read, query: &pb::Query) -> Outcome<QueryResult> {
    let kind = query.query.as_ref().ok_or(Errno::EINVAL)?;
    let id = subject(kind).ok_or(Errno::EINVAL)?;
    let itself = Query::Lookup(pb::LookupQuery { parent: id.get(), name: ".".into() });
    let found = query_within(
        grant,
        SessionId(0),
        read,
        &pb::Query { by_root: query.by_root, ..itself.into() },
    )?;
    Errno::check(found.errno)?;
    let present = found.dir.unwrap_or_default();
    let volumes = [outwards(read, present.volume)?, vec![0]].concat();
    let trash = removed::newest(grant, read, id)?.map(|time_ns| SnapshotRow {
        id: trash::SNAPSHOT,
        name: trash::NAME.into(),
        time_ns: time_ns.cast_signed(),
        ..Default::default()
    });
    let attr = attributes(grant, read, &present, &volumes, trash.as_ref())?;
    let visible = |trash| match query.by_time {
        true => visible(read, &volumes, None).map(by_time),
        false => visible(read, &volumes, trash),
    };
    let mut result = QueryResult::default();
    let dir = Some(attr);
    result.result = Some(match kind {
        Query::Getattr(_) => Found::Attr(attr),
        Query::Lookup(lookup) => {
            let named = visible(trash)?.into_iter().find(|one| one.name == lookup.name);
            let snapshot = named.ok_or(Errno::ENOENT)?.id;
            let then = Then::new(read, snapshot);
            let (inode, top) = shown(grant, &then, id)?.ok_or(Errno::ENOENT)?;
            result.dir = dir;
            result.snapshot = Some(snapshot);
            let Inode { attr, row, .. } = &inode;
            result.above = match snapshot {
                trash::SNAPSHOT => vec![pb::InodeRow {
                    attr: Some(*attr),
                    acl: row.acl.clone(),
                    ..Default::default()
                }],
                _ => closed_above(&then, &inode, [top, grant.volume, ROOT.get()])?,
            };
            Found::Attr(*attr)
        }
        Query::Readdir(page) => {
            result.dir = dir;
            Found::Readdir(list(grant, read, visible(trash)?, page)?)
        }
        Query::Listxattr(_) => Found::Names(Default::default()),
        Query::Getxattr(asked) => {
            let time = asked.name.strip_prefix(SNAPSHOT_BEFORE.as_bytes());
            let time: i64 = time
                .and_then(|time| str::from_utf8(time).ok()?.parse().ok())
                .ok_or(Errno::ENODATA)?;
            let newest = visible(None)?.into_iter().rfind(|one| one.time_ns <= time);
            Found::Data(newest.ok_or(Errno::ENODATA)?.name)
        }
        _ => return Err(Errno::EINVAL.into()),
    });
    Ok(result)
}

/// [`inode_then`] if the snapshot shows the directory to this grant. An export's root may not have
/// been a volume yet.
fn shown(grant: &Grant, then: &Then<'_>, dir: InodeId) -> Result<Option<(Inode, u64)>, TableError> {
    let Ok(found) = settle(inode_then(then, dir))? else { return Ok(None) };
    let is_foreign = !grant.covers(then, found.0.attr.volume)?;
    Ok((!guard!(EXPORT_LISTS_OLDER_SNAPSHOT, is_foreign)).then_some(found))
}

fn attributes(
    grant: &Grant,
    read: &impl Read,
    dir: &Attr,
    volumes: &[u64],
    trash: Option<&SnapshotRow>,
) -> Outcome<Attr> {
    let mut newest = trash.map(|it| it.time_ns);
    let counters = read.get::<Counters>(&0)?.unwrap_or_default();
    let mut has_entries = trash.is_some();
    for volume in volumes {
        let last = read.last_before::<Snapshots>(&(*volume, u64::MAX))?;
        if let Some((_, last)) = last.filter(|(key, _)| key.0 == *volume) {
            newest = newest.max(Some(last.time_ns));
            // A directory that is missing in the newest snapshot is younger than all.
            has_entries = has_entries
                || shown(grant, &Then::new(read, last.id), InodeId(dir.inode))?.is_some();
        }
    }
    let at = newest.ok_or(Errno::ESTALE)?;
    Ok(Attr {
        inode: dir.inode,
        kind: pb::FileKind::Directory.into(),
        mode: 0o555,
        // With 1, programs know that the link count does not count subdirectories.
        nlink: if has_entries { 1 } else { NLINK_OF_EMPTY },
        atime_ns: at,
        mtime_ns: at,
        ctime_ns: at,
        change: counters.snapshot_changes + counters.trash_expired + dir.change,
        ..Attr::default()
    })
}

/// The snapshots of these volumes, oldest first, and the trash. That of an inner volume hides an
/// outer one of the same name.
fn visible(
    read: &impl Read,
    volumes: &[u64],
    trash: Option<SnapshotRow>,
) -> Result<Vec<SnapshotRow>, TableError> {
    let mut all = Vec::new();
    let mut names = BTreeSet::new();
    for volume in volumes {
        all.extend(
            snapshots_of(read, *volume)?.into_iter().filter(|one| names.insert(one.name.clone())),
        );
    }
    all.extend(trash.filter(|it| !names.contains(&it.name)));
    all.sort_by_key(|one| one.id);
    Ok(all)
}

/// The snapshots of outer volumes that one with this name in `volume` hides.
pub fn hidden_snapshots(
    read: &impl Read,
    volume: u64,
    name: &[u8],
) -> Result<Vec<u64>, TableError> {
    let mut outer = [outwards(read, volume)?, vec![0]].concat();
    outer.retain(|other| *other != volume);
    let all = visible(read, &outer, None)?.into_iter();
    Ok(all.filter(|one| one.name == name).map(|one| one.id).collect())
}

/// These snapshots with names such as `@GMT-2026.12.31-23.59.00`. Of those of one second the first
/// one stays.
fn by_time(mut all: Vec<SnapshotRow>) -> Vec<SnapshotRow> {
    let mut names = BTreeSet::new();
    all.retain_mut(|one| {
        let at = UtcDateTime::from_unix_timestamp_nanos(one.time_ns.into())
            .unwrap_or(UtcDateTime::UNIX_EPOCH);
        let date = at.date().to_string().replace('-', ".");
        let (hour, minute, second) = at.as_hms();
        one.name = format!("@GMT-{date}-{hour:02}.{minute:02}.{second:02}").into();
        names.insert(one.name.clone())
    });
    all
}

fn list(
    grant: &Grant,
    read: &impl Read,
    all: Vec<SnapshotRow>,
    page: &pb::ReaddirQuery,
) -> Outcome<pb::ReaddirResult> {
    let inode = page.inode;
    let cookie = |one: &SnapshotRow| one.id + 2;
    let next_cookie = all.last().map_or(0, cookie) + 1;
    let mut listing =
        pb::ReaddirResult { entries: Vec::new(), end: true, parent: inode, next_cookie };
    for one in all.into_iter().filter(|one| cookie(one) > page.cookie) {
        if listing.entries.len() >= (page.limit as usize).clamp(1, shrunk!(ENTRIES_MAX)) {
            listing.end = false;
            break;
        }
        if let Some((Inode { attr, .. }, _)) =
            shown(grant, &Then::new(read, one.id), InodeId(inode))?
        {
            let cookie = cookie(&one);
            let kind = attr.kind;
            let attr = Some(attr);
            listing.entries.push(pb::DirEntry {
                name: one.name,
                inode,
                kind,
                cookie,
                attr,
                no_xattrs: false,
            });
        }
    }
    Ok(listing)
}

/// The directories above this one, up to the first of `tops`, that not all users could search.
fn closed_above(then: &Then<'_>, dir: &Inode, tops: [u64; 3]) -> Outcome<Vec<pb::InodeRow>> {
    let mut at = dir.attr.inode;
    let mut parent = dir.row.parent;
    let mut closed = Vec::new();
    for _ in 0..DEPTH_MAX {
        if tops.contains(&at) {
            return Ok(closed);
        }
        let (Inode { attr, row, .. }, _) = inode_then(then, InodeId(parent))?;
        at = parent;
        parent = row.parent;
        if !is_searchable(&attr) {
            closed.push(pb::InodeRow { attr: Some(attr), acl: row.acl, ..Default::default() });
        }
    }
    Err(Errno::ELOOP.into())
}
