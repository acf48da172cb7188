//! Says what has changed between two snapshots, at a cost that follows the changes (invariant X12).
//!
//! The table `Kept` lists the rows of the first snapshot that were replaced or deleted since. All that is
//! new hangs below those: see [`deltas`].

mod deltas;

use super::closed::DEPTH_MAX;
use super::then::{PRESENT, Then};
use super::versions::split_key;
use crate::Covers;
use crate::state::{Inode, Outcome, inode, settle};
use crate::tables::{Dentries, Inodes, Kept, Past, Snapshots};
use crate::volumes::outwards;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, ChangesResult, KeptPlace};
use mooseng_core::{guard, mark, shrunk};
use mooseng_tables::{Key, Read, Table, TableError, View};
use std::collections::BTreeSet;

/// A page ends when it has looked at so many rows.
const PAGE_ROWS: usize = 1024;

/// Two times of one volume.
struct Pair<'a> {
    now: &'a View,
    /// It covers the volume.
    scope: pb::Grant,
    /// `None` stands for an empty volume.
    from: Option<Then<'a>>,
    to: Then<'a>,
}

/// Answers the query. The caller has checked the rights to its directory.
pub(crate) fn changes(read: &impl Read, query: &pb::ChangesQuery) -> Outcome<ChangesResult> {
    let top = InodeId(query.inode);
    let scope = pb::Grant { volume: inode(read, top)?.attr.volume, ..Default::default() };
    let volumes = [outwards(read, scope.volume)?, vec![0]].concat();
    for id in [query.from, query.to].into_iter().filter(|id| *id != 0) {
        refuse_if(owner_among(read, &volumes, id)?.is_none(), Errno::ESTALE)?;
    }
    let to = if query.to == 0 { PRESENT } else { query.to };
    refuse_if(query.from > to, Errno::EINVAL)?;
    let from = (query.from != 0).then(|| Then::new(read, query.from));
    let pair = Pair { now: read.levels(), scope, from, to: Then::new(read, to) };
    refuse_if(pair.shown(pair.from.as_ref().unwrap_or(&pair.to), top)?.is_none(), Errno::ESTALE)?;
    if !query.wanted.is_empty() {
        return Ok(ChangesResult { deltas: pair.deltas(&query.wanted)?, ..Default::default() });
    }
    if query.from == 0 {
        return Ok(ChangesResult::default());
    }
    pair.page(query, (query.from, to), &volumes)
}

/// The one of these volumes that has the snapshot.
fn owner_among(read: &impl Read, volumes: &[u64], id: u64) -> Result<Option<u64>, TableError> {
    for volume in volumes {
        if read.contains::<Snapshots>(&(*volume, id))? {
            return Ok(Some(*volume));
        }
    }
    Ok(None)
}

/// A page that is being made.
#[derive(Default)]
struct Page {
    inodes: BTreeSet<u64>,
    names: Vec<pb::LostName>,
    lacks_dirs: bool,
}

impl Pair<'_> {
    /// The inode, if it has a name in the volume at that time.
    fn shown(&self, then: &Then<'_>, id: InodeId) -> Result<Option<Inode>, TableError> {
        let Ok(found) = settle(inode(then, id))? else { return Ok(None) };
        let is_nameless = guard!(NAMELESS_INODE_COUNTS_AS_SENT, found.attr.nlink == 0);
        Ok((!is_nameless && self.scope.covers(self.now, found.attr.volume)?).then_some(found))
    }

    /// The inode in the first snapshot.
    fn before(&self, id: InodeId) -> Result<Option<Inode>, TableError> {
        self.from.as_ref().map_or(Ok(None), |from| self.shown(from, id))
    }

    fn new_name(&self, name: bytes::Bytes, inode: u64) -> Result<pb::NewName, TableError> {
        Ok(pb::NewName { name, inode, is_new: self.before(InodeId(inode))?.is_none() })
    }

    /// The keeper of a row is the newest snapshot when the row went, so it lies in `[from, to)`. A purge
    /// hands rows to older keepers, so the scan goes from the newest keeper down, and misses none.
    fn page(
        &self,
        query: &pb::ChangesQuery,
        (from, to): (u64, u64),
        around: &[u64],
    ) -> Outcome<ChangesResult> {
        let mut page = Page::default();
        let mut next = match query.next {
            None if guard!(CHANGES_SCAN_ONE_KEEPER, true) => self.keeper_below(to, from)?,
            None => Some(KeptPlace { keeper: from, serial: 0 }),
            Some(place) => Some(place),
        };
        let mut rows_left = shrunk!(PAGE_ROWS);
        'page: while let Some(KeptPlace { keeper, serial }) = next {
            let end = (keeper.saturating_add(1), 0);
            for (nth, row) in self.now.range::<Kept>(&(keeper, serial), Some(&end)).enumerate() {
                let ((_, serial), kept) = row?;
                if rows_left == 0 || page.inodes.len() >= shrunk!(PAGE_ROWS) {
                    mark!("changes take several pages");
                    next = Some(KeptPlace { keeper, serial });
                    break 'page;
                }
                rows_left -= 1;
                if nth == 0 && self.is_foreign(keeper, &kept.key, around)? {
                    break;
                }
                self.add(&kept.key, query.with_dirs, &mut page)?;
            }
            next = self.keeper_below(keeper, from)?;
        }
        let Page { inodes, names, lacks_dirs } = page;
        Ok(ChangesResult {
            inodes: Vec::from_iter(inodes),
            names,
            next,
            lacks_dirs,
            deltas: vec![],
        })
    }

    /// The first row of the newest keeper in `[from, end)`, which may be a deleted snapshot.
    fn keeper_below(&self, end: u64, from: u64) -> Result<Option<KeptPlace>, TableError> {
        let keeper = self.now.last_before::<Kept>(&(end, 0))?.map(|((keeper, _), _)| keeper);
        Ok(keeper.filter(|it| *it >= from).map(|keeper| KeptPlace { keeper, serial: 0 }))
    }

    /// Whether the keeper of this row is a snapshot of a volume that lies neither inside nor `around`
    /// this one. Its rows would make the cost follow the changes of other volumes.
    fn is_foreign(&self, keeper: u64, key: &[u8], around: &[u64]) -> Result<bool, TableError> {
        let volume = self.now.get::<Past>(&key.to_vec())?.unwrap_or_default().volume;
        let Some(owner) = owner_among(self.now, &outwards(self.now, volume)?, keeper)? else {
            return Ok(false);
        };
        Ok(!around.contains(&owner) && !self.scope.covers(self.now, owner)?)
    }

    /// Adds the inode or the name of a row of `Past`, if it differs between the two times.
    fn add(&self, key: &[u8], with_dirs: bool, page: &mut Page) -> Outcome<()> {
        let Some((table, key)) = split_key(key).0.split_first() else { return Ok(()) };
        if *table == Inodes::ID {
            let id = InodeId::decode(key).ok_or(Errno::EIO)?;
            let Some(was) = self.before(id)? else { return Ok(()) };
            if self.shown(&self.to, id)?.is_none_or(|is| is.attr.change != was.attr.change) {
                page.inodes.insert(id.get());
                if with_dirs {
                    self.add_dirs(was, page)?;
                }
            }
        } else if *table == Dentries::ID && !with_dirs {
            let key = <(InodeId, Vec<u8>)>::decode(key).ok_or(Errno::EIO)?;
            page.names.extend(self.lost_name(key)?);
        }
        Ok(())
    }

    fn lost_name(&self, key: (InodeId, Vec<u8>)) -> Outcome<Option<pb::LostName>> {
        let Some(from) = &self.from else { return Ok(None) };
        if self.before(key.0)?.is_none() || self.shown(&self.to, key.0)?.is_none() {
            return Ok(None);
        }
        let Some(was) = from.get::<Dentries>(&key)?.map(|it| it.inode) else { return Ok(None) };
        let is = self.to.get::<Dentries>(&key)?.map(|it| it.inode);
        if is == Some(was) {
            return Ok(None);
        }
        let name = bytes::Bytes::from(key.1);
        let now = is.map(|inode| self.new_name(name.clone(), inode)).transpose()?;
        Ok(Some(pb::LostName { dir: key.0.get(), name, was, now }))
    }

    /// Adds the directories above an inode of the first snapshot.
    fn add_dirs(&self, mut at: Inode, page: &mut Page) -> Outcome<()> {
        for _ in 0..DEPTH_MAX {
            let dir = if at.is_dir() { at.row.parent } else { at.row.summed_in };
            // Only the present knows the other directories of a file.
            page.lacks_dirs |= !at.is_dir() && (dir == 0 || at.attr.nlink > 1);
            match self.before(InodeId(dir))? {
                Some(above) if page.inodes.insert(dir) => at = above,
                _ => return Ok(()),
            }
        }
        page.lacks_dirs = true;
        Ok(())
    }
}
