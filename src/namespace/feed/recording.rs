//! Turns the operations that have succeeded into the entries of feeds.

use crate::state::{Fault, Inode, Outcome, State};
use crate::tables::{Cookies, Feeds};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, Attr, ChangeKind, FeedEntry, FeedPage, OpResult, Place, op::Op};
use mooseng_core::{guard, mark, shrunk};
use mooseng_tables::{Read, TableError};
use std::collections::BTreeMap;

/// A page ends when its names and entries have about so many bytes.
const PAGE_BYTES: usize = 32 << 10;
/// About so many bytes of an entry or a directory are not its name.
const FIXED_BYTES: usize = 24;
/// A change in a directory with a longer path becomes a gap.
const PATH_BYTES_MAX: usize = 8 << 10;
/// A change of a file appears under so many of its names at most.
const NAMES_MAX: usize = 8;

/// The pages that the present proposal is making.
#[derive(Default)]
pub(crate) struct Drafts {
    /// By the volume of the feed.
    pages: BTreeMap<u64, Draft>,
    /// For each volume that was changed, the feeds that record it.
    feeds: BTreeMap<u64, Vec<u64>>,
}

#[derive(Default)]
struct Draft {
    page: FeedPage,
    /// By their inodes, the numbers of the page's directories and the lengths of their paths.
    dirs: BTreeMap<u64, (u32, usize)>,
    bytes: usize,
}

/// A directory and a name in it. Directory 0 stands for no name.
type Name = (u64, Bytes);

/// The name of the root, and the old name of a change that moves nothing.
const NO_NAME: Name = (0, Bytes::new());

impl State<'_> {
    /// Must be called after each operation that has succeeded with this result.
    pub(crate) fn record(&mut self, op: &Op, result: &OpResult) -> Result<(), TableError> {
        if self.counters.feeds == 0 || self.counters.placing() != pb::Placing::Done {
            return Ok(());
        }
        match self.record_kind(op, result) {
            Err(Fault::Table(error)) => Err(error),
            // The operation has taken effect, so it must not fail.
            _ => Ok(()),
        }
    }

    fn record_kind(&mut self, op: &Op, result: &OpResult) -> Outcome<()> {
        use ChangeKind::*;
        let attr = result.attr.or(result.victim).unwrap_or_default();
        let volume = result.parent.map(|dir| dir.volume);
        let mut named = |kind, attr: &Attr, name: Name, old: Name| match volume {
            Some(volume) => self.add_change(volume, (kind, attr), name, old),
            None => Ok(()),
        };
        match op {
            Op::Create(op) => named(Create, &attr, (op.parent, op.name.clone()), NO_NAME),
            Op::Link(op) => named(Create, &attr, (op.parent, op.name.clone()), NO_NAME),
            Op::Unlink(op) => named(Remove, &attr, (op.parent, op.name.clone()), NO_NAME),
            Op::Rmdir(op) => named(Remove, &attr, (op.parent, op.name.clone()), NO_NAME),
            Op::Rename(op) => {
                let old = (op.parent, op.name.clone());
                let kind = if op.flags == crate::rename::EXCHANGE { Exchange } else { Rename };
                named(kind, &attr, (op.new_parent, op.new_name.clone()), old.clone())?;
                if let Some(pb::Whiteout { inode, .. }) = op.whiteout {
                    let kind = pb::FileKind::CharDevice.into();
                    named(Create, &Attr { inode, kind, ..Attr::default() }, old, NO_NAME)?;
                }
                let is_dir = |attr: &Attr| attr.kind() == pb::FileKind::Directory;
                if guard!(FEED_KEEPS_OLD_PATH, [attr].iter().chain(&result.victim).any(is_dir)) {
                    self.drafts.pages.values_mut().for_each(|draft| draft.dirs.clear());
                }
                Ok(())
            }
            Op::Object(_) if volume.is_none() => self.add_to_names(Attrib, attr.inode, attr.volume),
            Op::Object(op) => {
                let kinds = if result.attr.is_some() { &[Create, Close][..] } else { &[Remove] };
                let name = || (op.parent, op.name.clone());
                kinds.iter().try_for_each(|kind| named(*kind, &attr, name(), NO_NAME))
            }
            Op::Clone(_) if result.covered == 0 => Ok(()),
            Op::Commit(_) | Op::Clone(_) | Op::Setattr(pb::SetattrOp { size: Some(_), .. }) => {
                self.add_to_names(Write, attr.inode, attr.volume)
            }
            Op::Setattr(_) | Op::Setxattr(_) | Op::Removexattr(_) | Op::SetAcl(_) => {
                self.add_to_names(Attrib, attr.inode, attr.volume)
            }
            Op::Configure(_) if result.attr.is_none() => Ok(()),
            Op::Configure(_) => self.add_to_names(Attrib, attr.inode, attr.volume),
            Op::Close(op) => self.add_to_names(Close, op.inode, self.inode(op.inode)?.attr.volume),
            // These change nothing that programs see.
            Op::Rewrite(_) | Op::MakeVolume(_) | Op::Discard(_) | Op::Refused(_) => Ok(()),
            Op::Pin(_) | Op::Unpin(_) | Op::Hold(_) | Op::Release(_) | Op::Reserve(_) => Ok(()),
            Op::Lock(_) | Op::Unlock(_) | Op::SetLocks(_) => Ok(()),
            Op::AllocInodes(_) | Op::SealOwn(_) => Ok(()),
        }
    }

    /// Records a change of an inode under its names.
    fn add_to_names(&mut self, kind: ChangeKind, inode: u64, volume: u64) -> Outcome<()> {
        if self.feeds_of(volume)?.is_empty() {
            return Ok(());
        }
        let inode = self.inode(inode)?;
        if inode.id() == ROOT {
            return self.add_change(volume, (kind, &inode.attr), NO_NAME, NO_NAME);
        }
        for place in inode.row.place.into_iter().chain(self.further_places(&inode, NAMES_MAX - 1)?)
        {
            self.add_change(volume, (kind, &inode.attr), self.name_at(place)?, NO_NAME)?;
        }
        Ok(())
    }

    fn name_at(&self, Place { dir, cookie }: Place) -> Outcome<Name> {
        Ok((dir, self.db.get::<Cookies>(&(InodeId(dir), cookie))?.ok_or(Errno::EIO)?.name))
    }

    /// The volumes whose feeds record the changes in this one.
    fn feeds_of(&mut self, volume: u64) -> Result<&[u64], TableError> {
        if !self.drafts.feeds.contains_key(&volume) {
            let mut found = Vec::new();
            for outer in crate::volumes::outwards(self.db, volume)?.into_iter().chain([0]) {
                let row = self.db.get::<Feeds>(&outer)?.filter(|row| row.bytes_max > 0);
                found.extend(row.map(|_| outer));
            }
            self.drafts.feeds.insert(volume, found);
        }
        Ok(&self.drafts.feeds[&volume])
    }

    fn add_change(
        &mut self,
        volume: u64,
        (kind, attr): (ChangeKind, &Attr),
        (dir, name): Name,
        (old_dir, old_name): Name,
    ) -> Outcome<()> {
        for nth in 0..self.feeds_of(volume)?.len() {
            let feed = self.drafts.feeds[&volume][nth];
            let mut draft = self.drafts.pages.remove(&feed).unwrap_or_default();
            let mut entry =
                FeedEntry { time_ns: self.at.time_ns().cast_unsigned(), ..FeedEntry::default() };
            let numbers = (self.number_of(dir, &mut draft)?, self.number_of(old_dir, &mut draft)?);
            if let (Some(dir), Some(old_dir)) = numbers {
                entry = FeedEntry {
                    kind: kind.into(),
                    user: self.user,
                    inode: attr.inode,
                    file: attr.kind,
                    size: attr.size,
                    dir,
                    name: name.clone(),
                    old_dir,
                    old_name: old_name.clone(),
                    ..entry
                };
            }
            draft.bytes += FIXED_BYTES + name.len() + old_name.len();
            draft.page.entries.push(entry);
            if draft.bytes < shrunk!(PAGE_BYTES, 256) {
                self.drafts.pages.insert(feed, draft);
            } else {
                self.add_page(feed, &FeedPage { host: self.host.clone(), ..draft.page })?;
            }
        }
        Ok(())
    }

    /// The number of a directory in the page, which gets it and those above it if it lacks them.
    /// `None` if the path is too long.
    fn number_of(&self, mut dir: u64, draft: &mut Draft) -> Outcome<Option<u32>> {
        let mut lacking = Vec::new();
        let mut bytes = 0;
        while dir != 0 && !draft.dirs.contains_key(&dir) && bytes <= PATH_BYTES_MAX {
            let Inode { row, .. } = self.inode(dir)?;
            let (parent, name) = row.place.map_or(Ok(NO_NAME), |place| self.name_at(place))?;
            bytes += name.len() + 1;
            lacking.push((std::mem::replace(&mut dir, parent), name));
        }
        let (mut parent, mut length) = draft.dirs.get(&dir).copied().unwrap_or_default();
        if length + bytes > PATH_BYTES_MAX {
            mark!("path too long for a feed");
            return Ok(None);
        }
        for (inode, name) in lacking.into_iter().rev() {
            length += name.len() + 1;
            draft.bytes += FIXED_BYTES + name.len();
            draft.page.dirs.push(pb::FeedDir { inode, parent, name });
            parent = draft.page.dirs.len() as u32;
            draft.dirs.insert(inode, (parent, length));
        }
        Ok(Some(parent))
    }

    /// Must be called at the end of each proposal.
    pub(crate) fn write_drafts(&mut self) -> Result<(), TableError> {
        for (feed, draft) in std::mem::take(&mut self.drafts).pages {
            self.add_page(feed, &FeedPage { host: self.host.clone(), ..draft.page })?;
        }
        Ok(())
    }
}
