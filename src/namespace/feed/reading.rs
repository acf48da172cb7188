//! Reads the changes below one directory from a feed. Directories are told apart by their inodes, so
//! a reader follows its directory through renames, and gets nothing of another one with that path.

use crate::Covers;
use crate::state::{Outcome, dir, settle};
use crate::tables::{Counters, FeedPages, Feeds};
use crate::volumes::outwards;
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, ChangeKind, FeedChange, FeedCursor, FeedPage, FeedReply, FeedRow};
use mooseng_core::{guard, shrunk};
use mooseng_tables::{Read, TableError};
use prost::Message;

/// A reply ends when its changes have so many bytes. With one more it fits into an extended attribute.
const PAGE_BYTES: usize = 40 << 10;
/// It also ends when so many entries were looked at.
const PAGE_ENTRIES: u64 = 8192;

/// The innermost feed that records the changes in this volume, with its volume.
pub fn feed_of(read: &impl Read, volume: u64) -> Result<Option<(u64, FeedRow)>, TableError> {
    for volume in outwards(read, volume)?.into_iter().chain([0]) {
        if let Some(row) = read.get::<Feeds>(&volume)?.filter(|row| row.bytes_max > 0) {
            return Ok(Some((volume, row)));
        }
    }
    Ok(None)
}

/// The next changes below the directory `top`, and whether the feed has later entries.
pub fn read_feed(
    read: &impl Read,
    top: u64,
    asked: &pb::FeedRead,
) -> Result<(FeedReply, bool), TableError> {
    let refused = |errno: Errno| (FeedReply { errno: errno.get(), ..Default::default() }, false);
    Ok(settle(answer(read, top, asked))?.unwrap_or_else(refused))
}

fn answer(read: &impl Read, top: u64, asked: &pb::FeedRead) -> Outcome<(FeedReply, bool)> {
    let volume = match settle(dir(read, InodeId(top)))? {
        Err(Errno::ENOTDIR) => return Err(Errno::ENOTDIR.into()),
        found => found.ok().filter(|dir| dir.attr.nlink > 0).map(|dir| dir.attr.volume),
    };
    let (feed, row) = choose(read, (top, volume), asked)?;
    let is_ready = read.get::<Counters>(&0)?.unwrap_or_default().placing() == pb::Placing::Done;
    refuse_if(!is_ready, Errno::EBUSY)?;
    let oldest = row.first.max(row.begun);
    let mut next = FeedCursor { dir: top, volume: feed, id: row.id, serial: oldest };
    let mut changes = Vec::new();
    match asked.after {
        None if asked.from_oldest => {}
        None => next.serial = row.next,
        Some(after) => {
            let is_kept = (after.volume, after.id) == (feed, row.id)
                && (oldest..=row.next).contains(&after.serial);
            // Another feed may still have changes that the reader has had.
            let later = if after.volume == feed { oldest } else { row.next };
            next.serial = if is_kept { after.serial } else { later };
            if guard!(LATE_READER_GETS_NO_GAP, !is_kept) || after.dir != top {
                let time_ns = crate::time_ns(read)?;
                changes.push(FeedChange {
                    time_ns,
                    next_serial: next.serial,
                    ..Default::default()
                });
            }
        }
    }
    if next.serial < row.next {
        next.serial = scan(read, next, asked.within, &mut changes)?;
    }
    let has_more = next.serial < row.next;
    refuse_if(volume.is_none() && changes.is_empty() && !has_more, Errno::ENOENT)?;
    Ok((FeedReply { changes, next: Some(next), ..Default::default() }, has_more))
}

/// The feed of the reader's cursor if that records the directory, and otherwise the innermost one.
/// Without a `volume` the directory is gone.
fn choose(
    read: &impl Read,
    (top, volume): (u64, Option<u64>),
    asked: &pb::FeedRead,
) -> Outcome<(u64, FeedRow)> {
    let covers =
        |outer, inner| pb::Grant { volume: outer, ..Default::default() }.covers(read, inner);
    if let Some(after) = asked.after
        && let Some(row) = read.get::<Feeds>(&after.volume)?.filter(|row| row.bytes_max > 0)
    {
        let fits = match volume {
            Some(volume) => covers(after.volume, volume)?,
            None => {
                after.dir == top
                    && (covers(after.volume, asked.within)? || covers(asked.within, after.volume)?)
            }
        };
        if fits {
            return Ok((after.volume, row));
        }
    }
    Ok(feed_of(read, volume.ok_or(Errno::ENOENT)?)?.ok_or(Errno::ENODATA)?)
}

/// Adds the changes from a cursor on. Returns the serial with which the reader goes on.
fn scan(
    read: &impl Read,
    from: FeedCursor,
    within: u64,
    changes: &mut Vec<FeedChange>,
) -> Outcome<u64> {
    let (first, _) =
        read.last_before::<FeedPages>(&(from.volume, from.serial + 1))?.ok_or(Errno::EIO)?;
    let mut serial = from.serial;
    let mut bytes = 0;
    for row in read.range::<FeedPages>(&first, Some(&(from.volume, u64::MAX))) {
        let ((_, begins), page) = row?;
        let sight = Sight { page: &page, top: from.dir, within: within.max(ROOT.get()) };
        for (own, entry) in (begins..).zip(&page.entries) {
            if guard!(FEED_REPEATS_PAGE, own < from.serial) {
                continue;
            }
            serial = serial.max(own + 1);
            if let Some(change) = sight.of(entry) {
                bytes += change.encoded_len() + 16;
                changes.push(FeedChange { next_serial: serial, ..change });
            }
            if bytes >= shrunk!(PAGE_BYTES, 200) || serial - from.serial >= shrunk!(PAGE_ENTRIES, 7)
            {
                return Ok(serial);
            }
        }
    }
    Ok(serial)
}

/// A page as the reader of the directory `top` sees it, whose export begins at `within`.
struct Sight<'a> {
    page: &'a FeedPage,
    top: u64,
    within: u64,
}

impl Sight<'_> {
    /// `None` if the entry does not concern the reader.
    fn of(&self, entry: &pb::FeedEntry) -> Option<FeedChange> {
        let gap = FeedChange { time_ns: entry.time_ns, ..Default::default() };
        if entry.kind() == ChangeKind::Gap {
            return Some(gap);
        }
        let path = self.path(entry.inode, entry.dir, &entry.name);
        let old_path = (entry.old_dir != 0)
            .then(|| self.path(entry.inode, entry.old_dir, &entry.old_name))
            .flatten();
        (path.is_some() || old_path.is_some()).then(|| FeedChange {
            kind: entry.kind,
            user: entry.user,
            host: self.page.host.clone(),
            inode: entry.inode,
            file: entry.file,
            size: entry.size,
            path,
            old_path,
            ..gap
        })
    }

    /// The path of an inode with this name, from the reader's directory on; `None` if it lies outside.
    fn path(&self, inode: u64, dir: u32, name: &Bytes) -> Option<Bytes> {
        let at = |number: u32| self.page.dirs.get((number as usize).checked_sub(1)?);
        let above = std::iter::successors(at(dir), |dir| at(dir.parent)).take(self.page.dirs.len());
        let mut upwards =
            std::iter::once((inode, name)).chain(above.map(|dir| (dir.inode, &dir.name)));
        let depth = upwards.clone().position(|(inode, _)| inode == self.top)?;
        let mut names = Vec::from_iter(upwards.by_ref().take(depth).map(|(_, name)| &name[..]));
        // The directory may be gone, and then only the page tells whether it lay in the export.
        if guard!(FEED_SHOWS_OTHER_EXPORT, !upwards.any(|(inode, _)| inode == self.within)) {
            return None;
        }
        names.reverse();
        Some(names.join(&b'/').into())
    }
}
