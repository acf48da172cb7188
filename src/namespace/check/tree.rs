//! Checks names, link counts, volumes and the shape of the tree.

use super::{Tally, Verdict, all, each, hold, leases, sessions};
use crate::state::Inode;
use crate::tables::{Cookies, Dentries, Inodes, Unready, Volumes};
use bytes::Bytes;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::limits::LINKS_MAX;
use mooseng_core::pb::{DentryRow, FileKind};
use mooseng_core::posix::FIRST_COOKIE;
use mooseng_tables::{Read, Table};
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "entries (inode, type, volume of its directory, parent if it is a directory)";
const ENTRY: &str = "entries in the directory";
const SUBDIRECTORY: &str = "subdirectories in the directory";
const COOKIE: &str = "cookies (directory, cookie, name)";
const VOLUME: &str = "roots of the volume";

pub(super) fn check(read: &impl Read, tally: &mut Tally) -> Verdict {
    let volumes = all::<Volumes>(read)?;
    let mut parents = BTreeMap::new();
    volumes.keys().for_each(|id| tally.due(VOLUME, id, 1));
    volumes.iter().for_each(|(id, row)| tally.due(Unready::NAME, id, (row.stage != 0).into()));
    all::<Unready>(read)?.keys().for_each(|id| tally.stored(Unready::NAME, id));
    for row in each::<Inodes>(read)? {
        let (id, row) = row?;
        let inode = Inode::from_row(row);
        let attr = &inode.attr;
        let row = &inode.row;
        let volume = volumes.get(&id);
        tally.note(own_row(id, &inode).and_then(|()| leases::holder(read, &inode)));
        tally.due(sessions::PIN, id, row.pins.into());
        if volume.is_some() && attr.volume == id.get() {
            tally.stored(VOLUME, id);
        }
        let name = (id, attr.kind(), volume.map_or(attr.volume, |it| it.parent), row.parent);
        if !inode.is_dir() {
            tally.due(NAME, name, attr.nlink.into());
            continue;
        }
        tally.due(ENTRY, id, row.entries);
        tally.due(SUBDIRECTORY, id, attr.nlink.saturating_sub(2).into());
        if attr.nlink > 0 && id != ROOT {
            tally.due(NAME, name, 1);
            parents.insert(id, InodeId(row.parent));
        }
    }
    while let Some((first, parent)) = parents.pop_first() {
        tally.note(reaches_root(first, parent, &mut parents));
    }
    entries(read, tally)
}

fn own_row(id: InodeId, inode: &Inode) -> Verdict {
    let attr = &inode.attr;
    let row = &inode.row;
    hold!(inode.id() == id, "{id}: its row has the inode id {}", inode.id());
    hold!(attr.kind() != FileKind::Unspecified, "{id} has no file type");
    hold!(attr.mode & !0o7777 == 0, "{id}: invalid mode {:o}", attr.mode);
    hold!(inode.is_dir() || attr.nlink <= LINKS_MAX, "{id}: too many links ({})", attr.nlink);
    let is_named_dir = inode.is_dir() && (attr.nlink > 0 || id == ROOT);
    hold!(!is_named_dir || attr.nlink >= 2, "directory {id}: invalid nlink {}", attr.nlink);
    hold!(is_named_dir || row.entries == 0, "{id} is not a linked directory, but has entries");
    hold!(is_named_dir || row.parent == 0, "{id} is not a linked directory, but has a parent");
    Ok(())
}

/// Walks up from a directory, and takes those on the way out of `parents`. The walk ends at the
/// root or at a directory of an earlier walk. If it ends at one that does not exist, the entry
/// there is a violation.
fn reaches_root(
    first: InodeId,
    mut at: InodeId,
    parents: &mut BTreeMap<InodeId, InodeId>,
) -> Verdict {
    let mut passed = BTreeSet::from([first]);
    while let Some(parent) = parents.remove(&at) {
        passed.insert(std::mem::replace(&mut at, parent));
    }
    hold!(!passed.contains(&at), "directory {at} is in a cycle");
    Ok(())
}

fn entries(read: &impl Read, tally: &mut Tally) -> Verdict {
    let mut dir = (None, Inode::from_row(Default::default()));
    for row in each::<Dentries>(read)? {
        let ((id, name), entry) = row?;
        if dir.0 != Some(id) {
            dir = (Some(id), Inode::from_row(read.get::<Inodes>(&id)?.unwrap_or_default()));
        }
        let name = Bytes::from(name);
        let is_dir = entry.kind() == FileKind::Directory;
        tally.note(own_entry((id, &dir.1), &name, &entry));
        let parent = if is_dir { id.get() } else { 0 };
        tally.stored(NAME, (InodeId(entry.inode), entry.kind(), dir.1.attr.volume, parent));
        tally.stored(ENTRY, id);
        if is_dir {
            tally.stored(SUBDIRECTORY, id);
        }
        tally.due(COOKIE, (id, entry.cookie, name, entry.inode, entry.kind), 1);
    }
    for row in each::<Cookies>(read)? {
        let ((id, cookie), row) = row?;
        let (inode, kind) = crate::query::target(read, id, &row)?.unwrap_or_default();
        tally.stored(COOKIE, (id, cookie, row.name, inode, kind));
    }
    Ok(())
}

fn own_entry((id, dir): (InodeId, &Inode), name: &Bytes, entry: &DentryRow) -> Verdict {
    hold!(dir.is_dir(), "entry {name:?} is in {id}, which is not a directory");
    let is_given = (FIRST_COOKIE..dir.row.next_cookie).contains(&entry.cookie);
    hold!(is_given, "{id}/{name:?}: invalid cookie {}", entry.cookie);
    Ok(())
}
