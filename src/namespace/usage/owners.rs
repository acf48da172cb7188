//! What each user and group uses in a volume, and its quota there (invariant Q6).

use super::Weight;
use crate::state::{Inode, Outcome, State};
use crate::tables::{Inodes, Owners, Uncounted};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, AccountRow, Amount, Owner, OwnerRow};
use mooseng_core::posix::owners::Who;
use mooseng_tables::{Read, TableError};

/// A step of counting reads so many times as many inodes as a purge frees extents.
const COUNTED_PER_PURGED: usize = 4;

impl State<'_> {
    /// Changes the row of a user or group, which goes when it says nothing.
    fn change_owner(
        &mut self,
        volume: u64,
        who: Who,
        change: impl Fn(&mut OwnerRow),
    ) -> Result<(), TableError> {
        let mut row = self.db.get::<Owners>(&(volume, who.0))?.unwrap_or_default();
        change(&mut row);
        match [row.used, row.promised, row.limit].iter().flatten().all(|it| *it == Amount::ZERO) {
            true => self.db.delete::<Owners>(&(volume, who.0)),
            false => self.db.put::<Owners>(&(volume, who.0), &row),
        }
    }

    /// The volume's account if it counts for users and groups.
    pub(super) fn by_owner(&mut self, volume: u64) -> Result<Option<AccountRow>, TableError> {
        if !self.counters.has_owner_quotas {
            return Ok(None);
        }
        Ok(self.account(volume)?.map(|it| it.row).filter(AccountRow::is_by_owner))
    }

    /// Adds an inode's weight to its user and group, or with the sign -1 takes it away.
    pub(super) fn weigh_for_owner(
        &mut self,
        id: InodeId,
        weight: Weight,
        sign: i64,
    ) -> Result<(), TableError> {
        let Some(volume) = weight.volume else { return Ok(()) };
        if self
            .by_owner(volume)?
            .is_some_and(|it| !guard!(UNCOUNTED_INODE_IS_BOOKED, id.get() >= it.owners_counted_to))
        {
            let more =
                Amount::new(weight.bytes.wrapping_mul(sign).cast_unsigned(), sign.cast_unsigned());
            for who in weight.owner.both() {
                self.change_owner(volume, who, |row| {
                    row.used = Some(more.plus(row.used.unwrap_or_default()))
                })?;
            }
        }
        Ok(())
    }

    /// Books the change of an allowance, unless the volume was removed.
    pub(super) fn promise_to(
        &mut self,
        (volume, owner): (u64, Owner),
        more: Amount,
    ) -> Result<(), TableError> {
        if self.account(volume)?.is_some() {
            for who in owner.both() {
                self.change_owner(volume, who, |row| {
                    row.promised = Some(more.plus(row.promised.unwrap_or_default()))
                })?;
            }
        }
        Ok(())
    }

    /// What the quotas of these users and groups still allow beside their allowances.
    pub(super) fn owners_room(
        &self,
        (volume, account): (u64, AccountRow),
        all: &[Who],
    ) -> Result<Amount, TableError> {
        all.iter().try_fold(Amount::new(u64::MAX, u64::MAX), |room, who| {
            let own = account
                .of_owner(*who, self.db.get::<Owners>(&(volume, who.0))?.unwrap_or_default());
            Ok(room.least(own.room(own.promised)))
        })
    }

    /// EDQUOT if the inode's new group has no room for it. Only root gives an inode to another
    /// user, and is never refused.
    pub(crate) fn vet_new_group(&mut self, inode: &Inode, op: &pb::SetattrOp) -> Outcome<()> {
        let Weight { volume, owner, bytes, .. } = inode.was;
        let new = op.gid.filter(|gid| {
            *gid != owner.gid && op.uid.is_none_or(|uid| uid == owner.uid) && !self.early
        });
        if let Some((gid, volume)) = new.zip(volume)
            && let Some(account) = self.by_owner(volume)?
        {
            let room = self.owners_room((volume, account), &[Who::group(gid)])?;
            refuse_if(
                Amount::new(bytes.cast_unsigned(), 1).without(room) != Amount::ZERO,
                Errno::EDQUOT,
            )?;
        }
        Ok(())
    }

    /// From its first such limit on, a volume counts for users and groups.
    pub(super) fn limit_owner(&mut self, volume: u64, new: pb::OwnerLimit) -> Outcome<()> {
        let set = |limit: &mut Option<Amount>| {
            let old = limit.unwrap_or_default();
            *limit =
                Some(Amount::new(new.bytes.unwrap_or(old.bytes), new.inodes.unwrap_or(old.inodes)));
        };
        self.counters.has_owner_quotas = true;
        let row = &mut self.account(volume)?.ok_or(Errno::ESTALE)?.row;
        (Who(new.who) == Who::ANY_USER).then(|| set(&mut row.user_limit));
        if !row.is_by_owner() {
            // A volume that has only its root needs no search among all inodes.
            if volume != 0 && row.used.unwrap_or_default().inodes == 1 {
                row.owners_counted_to = u64::MAX;
                self.weigh_for_owner(InodeId(volume), self.inode(volume)?.was, 1)?;
            } else {
                row.owners_counted_to = 1;
                self.db.put::<Uncounted>(&volume, &pb::EmptyRow {})?;
            }
        }
        if Who(new.who) != Who::ANY_USER {
            self.change_owner(volume, Who(new.who), |row| set(&mut row.limit))?;
        }
        Ok(())
    }

    /// Counts the next inodes for the first volume that lacks some.
    pub(super) fn count_owners(&mut self) -> Outcome<()> {
        let Some((volume, _)) = self.db.range::<Uncounted>(&0, None).next().transpose()? else {
            return Ok(());
        };
        self.write_dir()?;
        let from = InodeId(self.by_owner(volume)?.ok_or(Errno::EIO)?.owners_counted_to);
        let most = self.limits.purge_extents.max(1) as usize * COUNTED_PER_PURGED;
        let found = self
            .db
            .range::<Inodes>(&from, None)
            .take(most + 1)
            .map(|row| row.map(|(id, row)| (id, Inode::from_row(row).was)));
        let found = found.collect::<Result<Vec<_>, _>>()?;
        self.account(volume)?.ok_or(Errno::EIO)?.row.owners_counted_to =
            found.get(most).map_or(u64::MAX, |next| next.0.get());
        for (id, weight) in found.iter().take(most).filter(|it| it.1.volume == Some(volume)) {
            self.weigh_for_owner(*id, *weight, 1)?;
        }
        if found.len() <= most { Ok(self.db.delete::<Uncounted>(&volume)?) } else { Ok(()) }
    }

    /// Forgets the users and groups of a volume that is removed.
    pub(super) fn close_owners(&mut self, volume: u64) -> Result<(), TableError> {
        for (key, _) in self
            .db
            .range::<Owners>(&(volume, 0), Some(&(volume + 1, 0)))
            .collect::<Result<Vec<_>, _>>()?
        {
            self.db.delete::<Owners>(&key)?;
        }
        self.db.delete::<Uncounted>(&volume)
    }
}
