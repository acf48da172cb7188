//! What lies below each directory (invariant Q4). A file with several names counts in only one of
//! their directories.
//!
//! **Invariant:** a directory's rows in `Sums` and `Unsummed` together are the inodes that count in
//! it, and their rows in `Sums`.

use super::Weight;
use crate::state::{Inode, Outcome, State};
use crate::tables::{Census, Counters, Dentries, Links, Sums, Unsummed};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, SumRow};
use mooseng_core::posix::Feature;
use mooseng_core::{guard, shrunk};
use mooseng_tables::{Read, Table, TableError};

/// Most directories that one command sums up.
const SUMMED_MAX: usize = 1024;

/// The inode with all below it. EBUSY while names are not counted yet.
pub(crate) fn sum_below(read: &impl Read, inode: &Inode) -> Outcome<SumRow> {
    refuse_if(!read.get::<Counters>(&0)?.unwrap_or_default().counted, Errno::EBUSY)?;
    let rows = [read.get::<Sums>(&inode.id())?, read.get::<Unsummed>(&inode.id())?];
    Ok(rows.into_iter().flatten().fold(inode.weight().own, SumRow::plus))
}

/// Whether the name counts. Those of an upgraded cluster do once the census has passed them.
pub(crate) fn is_counted(
    read: &impl Read,
    counters: &pb::CountersRow,
    (dir, name): (InodeId, &[u8]),
) -> Result<bool, TableError> {
    let is_passed = |next: pb::CensusRow| (dir.get(), name) < (next.dir, &next.name[..]);
    Ok(counters.counted
        || (Feature::Quotas.is_in(counters.rules)
            && read.get::<Census>(&0)?.is_some_and(is_passed)))
}

impl State<'_> {
    /// Must be called for each name that an inode gets; the caller saves the inode.
    pub(crate) fn name_gained(
        &mut self,
        inode: &mut Inode,
        name: (InodeId, &[u8]),
    ) -> Result<(), TableError> {
        if is_counted(self.db, &self.counters, name)? {
            self.count_name(inode, name.0)
        } else {
            Ok(())
        }
    }

    fn count_name(&mut self, inode: &mut Inode, dir: InodeId) -> Result<(), TableError> {
        if inode.row.summed_in == 0 {
            inode.row.summed_in = dir.get();
            return Ok(());
        }
        let names = self.db.get::<Links>(&(inode.id(), dir))?.unwrap_or_default().names + 1;
        self.db.put::<Links>(&(inode.id(), dir), &pb::LinksRow { names })
    }

    /// Must be called for each name that an inode loses, before its count of links falls; the
    /// caller saves the inode.
    pub(crate) fn name_lost(
        &mut self,
        inode: &mut Inode,
        name: (InodeId, &[u8]),
    ) -> Result<(), TableError> {
        if !is_counted(self.db, &self.counters, name)? {
            return Ok(());
        }
        let id = inode.id();
        let is_linked = inode.attr.nlink > 1 && !inode.is_dir();
        let mut other = None;
        if is_linked {
            other = self.db.get::<Links>(&(id, name.0))?.map(|row| ((id, name.0), row));
        }
        if other.is_none() {
            if is_linked {
                other = self
                    .db
                    .range::<Links>(&(id, InodeId(0)), Some(&(id, InodeId(u64::MAX))))
                    .next()
                    .transpose()?;
            }
            inode.row.summed_in = other.map_or(0, |((_, dir), _)| dir.get());
        }
        match other {
            None => Ok(()),
            Some((key, pb::LinksRow { names: ..=1 })) => self.db.delete::<Links>(&key),
            Some((key, pb::LinksRow { names })) => {
                self.db.put::<Links>(&key, &pb::LinksRow { names: names - 1 })
            }
        }
    }

    /// Counts some more names of a cluster that had files before rules 14.
    pub(super) fn count_names(&mut self) -> Outcome<()> {
        if self.counters.counted {
            return Ok(());
        }
        let from = self.db.get::<Census>(&0)?.unwrap_or_default();
        let most = self.limits.purge_extents.max(1) as usize;
        let rows = self
            .db
            .range::<Dentries>(&(InodeId(from.dir), from.name.to_vec()), None)
            .take(most + 1);
        let mut rows = rows.collect::<Result<Vec<_>, _>>()?.into_iter();
        for ((dir, _), entry) in rows.by_ref().take(most) {
            let mut inode = self.inode(entry.inode)?;
            self.count_name(&mut inode, dir)?;
            self.save(inode)?;
        }
        let Some(((dir, name), _)) = rows.next() else {
            self.counters.counted = true;
            return Ok(self.db.delete::<Census>(&0)?);
        };
        Ok(self.db.put::<Census>(&0, &pb::CensusRow { dir: dir.get(), name: name.into() })?)
    }

    pub(super) fn add_below(&mut self, dir: u64, more: SumRow) {
        if dir != 0 {
            let sum = self.ledger.unsummed.entry(InodeId(dir)).or_default();
            *sum = sum.plus(more);
        }
    }

    /// A directory that moves takes its sum along, and one that is removed loses it.
    pub(super) fn move_sum(
        &mut self,
        dir: InodeId,
        was: Weight,
        now: Weight,
    ) -> Result<(), TableError> {
        if guard!(MOVED_DIRECTORY_LEAVES_SUM, was.summed_in != now.summed_in)
            && let Some(sum) = self.db.get::<Sums>(&dir)?
        {
            self.add_below(was.summed_in, sum.times(-1));
            self.add_below(now.summed_in, sum);
        }
        if was.is_named && !now.is_named {
            self.ledger.unsummed.remove(&dir);
            self.db.delete::<Sums>(&dir)?;
            self.db.delete::<Unsummed>(&dir)?;
        }
        Ok(())
    }

    /// Moves some changes into `Sums`, and on to the directories above. Returns whether it has
    /// stopped at its bound.
    pub(super) fn sum_up(&mut self) -> Outcome<bool> {
        let rows = self
            .db
            .range::<Unsummed>(&InodeId(0), None)
            .take(shrunk!(SUMMED_MAX, 8) / 2)
            .collect::<Result<Vec<_>, _>>()?;
        let is_cut = rows.len() == shrunk!(SUMMED_MAX, 8) / 2;
        for (dir, more) in rows {
            self.db.delete::<Unsummed>(&dir)?;
            self.add_below(dir.get(), more);
        }
        for _ in 0..shrunk!(SUMMED_MAX, 8) {
            // A directory is mostly newer than its parent, which then is summed up only once.
            let Some((dir, more)) = self.ledger.unsummed.pop_last() else { return Ok(is_cut) };
            self.add_to::<Sums>(dir, more)?;
            self.add_below(self.inode(dir.get())?.row.summed_in, more);
        }
        Ok(true)
    }

    pub(super) fn write_unsummed(&mut self) -> Result<(), TableError> {
        let all = std::mem::take(&mut self.ledger.unsummed);
        all.into_iter().try_for_each(|(dir, more)| self.add_to::<Unsummed>(dir, more))
    }

    fn add_to<T: Table<Key = InodeId, Row = SumRow>>(
        &mut self,
        dir: InodeId,
        more: SumRow,
    ) -> Result<(), TableError> {
        if more == SumRow::default() {
            return Ok(());
        }
        let sum = self.db.get::<T>(&dir)?.unwrap_or_default().plus(more);
        if sum == SumRow::default() {
            self.db.delete::<T>(&dir)
        } else {
            self.db.put::<T>(&dir, &sum)
        }
    }
}
