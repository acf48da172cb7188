//! Lets each inode know its names, so that a change of it has a path. A cluster pays for that only
//! from its first feed on.
//!
//! **Invariant:** a place is always that of a name of its inode. When the leader has passed all older
//! names, each name has one: in the inode's row, or else in `Places`.

use crate::state::{Inode, Outcome, State};
use crate::tables::{Dentries, Places, Unplaced};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, Place, Placing};
use mooseng_tables::{Read, TableError};

impl State<'_> {
    /// Must be called for each name that an inode gets; the caller saves the inode.
    pub(crate) fn place_gained(&mut self, inode: &mut Inode, new: Place) -> Result<(), TableError> {
        if self.counters.placing() == Placing::None || *inode.row.place.get_or_insert(new) == new {
            return Ok(());
        }
        self.db.put::<Places>(&(inode.id(), InodeId(new.dir), new.cookie), &pb::EmptyRow {})
    }

    /// Must be called for each name that an inode loses; the caller saves the inode.
    pub(crate) fn place_lost(&mut self, inode: &mut Inode, old: Place) -> Result<(), TableError> {
        let mut gone = inode.row.place.and(Some(old));
        if inode.row.place == Some(old) {
            gone = self.further_places(inode, 1)?.pop().filter(|_| guard!(LINK_LOSES_PATH, true));
            inode.row.place = gone;
        }
        gone.map_or(Ok(()), |it| {
            self.db.delete::<Places>(&(inode.id(), InodeId(it.dir), it.cookie))
        })
    }

    /// The first places of an inode after that in its row.
    pub(super) fn further_places(
        &self,
        inode: &Inode,
        most: usize,
    ) -> Result<Vec<Place>, TableError> {
        if inode.attr.nlink < 2 || inode.is_dir() {
            return Ok(Vec::new());
        }
        let [from, to] = [0, u64::MAX].map(|dir| (inode.id(), InodeId(dir), 0));
        let rows = self.db.range::<Places>(&from, Some(&to)).take(most);
        rows.map(|row| row.map(|((_, dir, cookie), _)| Place { dir: dir.get(), cookie })).collect()
    }

    /// Gives some more of the names from before the first feed their places.
    pub(super) fn place_names(&mut self) -> Outcome<()> {
        if self.counters.placing() != Placing::UnderWay {
            return Ok(());
        }
        let from = self.db.get::<Unplaced>(&0)?.unwrap_or_default();
        let most = self.limits.purge_extents.max(1) as usize;
        let rows = self.db.range::<Dentries>(&(InodeId(from.dir), from.name.to_vec()), None);
        let mut rows = rows.take(most + 1).collect::<Result<Vec<_>, _>>()?.into_iter();
        for ((dir, _), entry) in rows.by_ref().take(most) {
            let mut inode = self.inode(entry.inode)?;
            self.place_gained(&mut inode, Place { dir: dir.get(), cookie: entry.cookie })?;
            self.save(inode)?;
        }
        let Some(((dir, name), _)) = rows.next() else {
            self.counters.set_placing(Placing::Done);
            return Ok(self.db.delete::<Unplaced>(&0)?);
        };
        Ok(self.db.put::<Unplaced>(&0, &pb::CensusRow { dir: dir.get(), name: name.into() })?)
    }
}
