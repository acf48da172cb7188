//! What each volume uses, its quota, and the allowances that let mounts answer early below it
//! (invariants Q1 to Q3).

use crate::Covers;
use crate::state::{Outcome, State};
use crate::tables::{Accounts, Allowances, Counters, Inodes, OwnerAllowances, Owners, Volumes};
use crate::volumes::outwards;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, SessionId};
use mooseng_core::pb::{self, AccountRow, Amount, History};
use mooseng_core::{guard, shrunk};
use mooseng_tables::{Read, TableError};

/// One request gets at most this part of the room that is left.
const SHARE: u64 = 16;
/// And at most so many bytes and inodes.
const SHARE_MAX: Amount = Amount::new(256 << 20, 8192);

/// Most volumes that [`is_limited`] looks at.
const SEARCHED_MAX: usize = 64;

/// What the volume uses and may use.
pub fn account(read: &impl Read, volume: u64) -> Result<AccountRow, TableError> {
    Ok(read.get::<Accounts>(&(volume, 0))?.unwrap_or_default())
}

/// The volumes that have a quota, or limits of their load.
pub fn quotas(read: &impl Read) -> impl Iterator<Item = Result<(u64, AccountRow), TableError>> {
    let all = read.range::<Accounts>(&(0, 0), None).map(|row| row.map(|(key, row)| (key.0, row)));
    all.filter(|row| row.as_ref().map_or(true, |(_, row)| row.has_limit() || row.rates.is_some()))
}

/// The limits that bind a mount with this grant, each with its volume, from the inside out.
pub fn rates_of(read: &impl Read, grant: &pb::Grant) -> Result<Vec<(u64, pb::Rates)>, TableError> {
    let mut all = Vec::new();
    if read.get::<Counters>(&0)?.unwrap_or_default().has_rates {
        for volume in outwards(read, grant.volume)?.into_iter().chain([0]) {
            all.extend(account(read, volume)?.rates.map(|rates| (volume, rates)));
        }
    }
    Ok(all)
}

/// Whether a quota may refuse an operation of a mount with this grant. Each Watch asks, so among
/// many volumes the answer is yes without a search.
pub fn is_limited(read: &impl Read, grant: &pb::Grant) -> Result<bool, TableError> {
    if read.get::<Counters>(&0)?.unwrap_or_default().quotas > 0 {
        let around = outwards(read, grant.volume)?;
        for (nth, row) in read.range::<Accounts>(&(0, 0), None).enumerate() {
            let ((volume, _), row) = row?;
            let is_met = || {
                Ok::<_, TableError>(
                    volume == 0 || around.contains(&volume) || grant.covers(read, volume)?,
                )
            };
            if nth == shrunk!(SEARCHED_MAX) || (row.has_limit() && is_met()?) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// What statfs(2) shows for the inode's volume. `total_bytes` has only the used bytes: the leader
/// adds the free ones.
pub(crate) fn statfs(
    read: &impl Read,
    pb::StatfsQuery { inode, owner }: pb::StatfsQuery,
) -> Result<pb::StatfsResult, TableError> {
    let counters = read.get::<Counters>(&0)?.unwrap_or_default();
    let volume =
        read.get::<Inodes>(&InodeId(inode))?.and_then(|row| row.attr).map_or(0, |attr| attr.volume);
    let mut room = Amount::new(u64::MAX, u64::MAX);
    for volume in outwards(read, volume)?.into_iter().chain([0]) {
        room = room.least(account(read, volume)?.room(None));
    }
    for who in owner.into_iter().flat_map(pb::Owner::both) {
        let own = read.get::<Owners>(&(volume, who.0))?.unwrap_or_default();
        room = room.least(account(read, volume)?.of_owner(who, own).room(None));
    }
    let (total_bytes, inodes) = match account(read, volume)?.used.unwrap_or_default() {
        // The root has no name.
        used if counters.counted => (used.bytes, used.inodes + u64::from(volume == 0)),
        _ => (counters.bytes - counters.trash_bytes, counters.inodes),
    };
    Ok(pb::StatfsResult {
        total_bytes,
        free_bytes: 0,
        inodes,
        // Without a quota the number of inodes has no bound, but statfs(2) wants one.
        max_inodes: if room.inodes < u64::MAX {
            inodes.saturating_add(room.inodes)
        } else {
            u64::from(u32::MAX).max(inodes * 2)
        },
        quota_bytes: Some(room.bytes).filter(|room| *room < u64::MAX),
        trash_bytes: counters.trash_bytes,
    })
}

/// A volume as the present command knows it.
pub(crate) struct Account {
    parent: Option<u64>,
    pub history: History,
    is_removed: bool,
    pub row: AccountRow,
    stored: AccountRow,
}

impl State<'_> {
    pub(super) fn account(&mut self, volume: u64) -> Result<Option<&mut Account>, TableError> {
        if !self.ledger.accounts.contains_key(&volume) {
            let found = match volume {
                0 => Some((None, self.counters.history(), false)),
                _ => self.db.get::<Volumes>(&InodeId(volume))?.map(|row| {
                    (Some(row.parent), row.history(), row.stage() == pb::VolumeStage::Removing)
                }),
            };
            let row = account(self.db, volume)?;
            let found = found.map(|(parent, history, is_removed)| Account {
                parent,
                history,
                is_removed,
                row,
                stored: row,
            });
            self.ledger.accounts.insert(volume, found);
        }
        Ok(self.ledger.accounts.get_mut(&volume).and_then(Option::as_mut))
    }

    /// Whether the leader is removing the volume.
    pub(crate) fn is_removing(&mut self, volume: u64) -> Result<bool, TableError> {
        Ok(volume != 0 && self.account(volume)?.is_some_and(|it| it.is_removed))
    }

    /// EROFS if the volume is being removed, so that the leader would take each new name away at
    /// once (invariant Y6).
    pub(crate) fn vet_stage(&mut self, volume: u64) -> Outcome<()> {
        Ok(refuse_if(self.is_removing(volume)?, Errno::EROFS)?)
    }

    /// Visits the volume and those around it, from the inside out. A removed volume has none.
    pub(crate) fn each_account(
        &mut self,
        volume: u64,
        mut visit: impl FnMut(&mut Account),
    ) -> Result<(), TableError> {
        let mut next = Some(volume);
        while let Some(account) = next.map(|volume| self.account(volume)).transpose()?.flatten() {
            visit(account);
            next = account.parent;
        }
        Ok(())
    }

    /// Must be called before a row of `Volumes` changes.
    pub(crate) fn write_accounts(&mut self) -> Result<(), TableError> {
        for (volume, account) in std::mem::take(&mut self.ledger.accounts) {
            if let Some(account) = account.filter(|account| account.row != account.stored) {
                self.db.put::<Accounts>(&(volume, 0), &account.row)?;
            }
        }
        Ok(())
    }

    /// Must be called before the volume's row is deleted. Its files that are still open count
    /// nowhere from now on.
    pub(crate) fn close_account(&mut self, volume: u64) -> Result<(), TableError> {
        let Some(row) = self.account(volume)?.map(|account| account.row) else { return Ok(()) };
        let less = |all: Option<Amount>, part: Option<Amount>| {
            Some(all.unwrap_or_default().with(part.unwrap_or_default(), u64::wrapping_sub))
        };
        self.each_account(volume, |Account { row: all, .. }| {
            all.used = less(all.used, row.used);
            all.promised = less(all.promised, row.promised);
        })?;
        self.counters.quotas -= u64::from(row.has_limit());
        self.write_accounts()?;
        self.close_owners(volume)?;
        self.db.delete::<Accounts>(&(volume, 0))
    }

    /// EBUSY while names are not counted yet, ESTALE if the volume is gone.
    pub(crate) fn set_limit(&mut self, cmd: &pb::LimitCmd) -> Outcome<()> {
        refuse_if(!self.counters.counted, Errno::EBUSY)?;
        let row = &mut self.account(cmd.volume)?.ok_or(Errno::ESTALE)?.row;
        let had = row.has_limit();
        let old = row.limit.unwrap_or_default();
        row.limit =
            Some(Amount::new(cmd.bytes.unwrap_or(old.bytes), cmd.inodes.unwrap_or(old.inodes)));
        row.lenient = cmd.lenient;
        let has = row.has_limit() || cmd.owner.is_some();
        self.counters.quotas = self.counters.quotas + u64::from(has) - u64::from(had);
        cmd.owner.map_or(Ok(()), |owner| self.limit_owner(cmd.volume, owner))
    }

    /// ESTALE if the volume is gone.
    pub(crate) fn set_rates(&mut self, cmd: &pb::RatesCmd) -> Outcome<()> {
        let row = &mut self.account(cmd.volume)?.ok_or(Errno::ESTALE)?.row;
        let old = row.rates.unwrap_or_default();
        let change = cmd.change.unwrap_or_default();
        let new = pb::Rates {
            calls: change.calls.unwrap_or(old.calls),
            read_bytes: change.read_bytes.unwrap_or(old.read_bytes),
            written_bytes: change.written_bytes.unwrap_or(old.written_bytes),
        };
        row.rates = Some(new).filter(|new| *new != pb::Rates::default());
        self.counters.has_rates = true;
        Ok(())
    }

    /// The last check of an operation that adds so many bytes and inodes for this inode (EDQUOT).
    /// If the mount has promised them, or `promised` of the bytes, they are taken from its
    /// allowance.
    pub(crate) fn vet_quota(
        &mut self,
        attr: &pb::Attr,
        need: Amount,
        promised: u64,
    ) -> Outcome<()> {
        if self.counters.quotas == 0 || need == Amount::ZERO {
            return Ok(());
        }
        let promised = if self.early { need } else { need.least(Amount::new(promised, 0)) };
        // A mount may still have an allowance from before it had one for each owner.
        let volume = attr.volume;
        let mut drawn = Amount::ZERO;
        let mut allowed =
            [None, Some(attr.owner())].map(|owner| (owner, Amount::ZERO, Amount::ZERO));
        for (owner, old, new) in &mut allowed {
            if drawn != promised {
                *old = self.allowance(volume, *owner)?;
                *new = old.without(promised.without(drawn));
                drawn = drawn.plus(old.without(*new));
            }
        }
        let fits_in = |row: &AccountRow, room| {
            guard!(NEW_QUOTA_BREAKS_PROMISES, row.lenient && promised == need)
                || need.without(drawn).without(room) == Amount::ZERO
        };
        let mut fits = match self.by_owner(volume)? {
            Some(row) => fits_in(&row, self.owners_room((volume, row), &attr.owner().both())?),
            None => true,
        };
        self.each_account(volume, |Account { row, .. }| {
            fits &= fits_in(row, row.room(row.promised));
        })?;
        refuse_if(!fits, Errno::EDQUOT)?;
        Ok(allowed.into_iter().try_for_each(|(owner, old, new)| {
            self.allow(self.session, (volume, owner), old, new)
        })?)
    }

    pub(crate) fn reserve(&mut self, op: &pb::ReserveOp) -> Outcome<pb::OpResult> {
        refuse_if(self.account(op.volume)?.is_none(), Errno::ESTALE)?;
        let owner = op.owner.filter(|_| self.counters.has_owner_quotas);
        let old = self.allowance(op.volume, owner)?;
        let mut share = op.want.unwrap_or_default().least(SHARE_MAX);
        let kept = old.least(op.keep.unwrap_or_default());
        let mut fit = |room| share = share.with(room, |share, room| share.min(room / SHARE));
        if let Some(row) = self.by_owner(op.volume)? {
            fit(owner
                .map_or(Ok(Amount::ZERO), |it| self.owners_room((op.volume, row), &it.both()))?);
        }
        self.each_account(op.volume, |Account { row, .. }| fit(row.room(row.promised)))?;
        self.allow(self.session, (op.volume, owner), old, kept.plus(share))?;
        Ok(pb::OpResult { allowed: Some(share), ..Default::default() })
    }

    /// Takes all allowances from a session that ends.
    pub(crate) fn end_allowances(&mut self, session: SessionId) -> Result<(), TableError> {
        let rows = self.db.range::<Allowances>(&(session, 0), Some(&(session, u64::MAX)));
        for ((_, volume), old) in rows.collect::<Result<Vec<_>, _>>()? {
            self.allow(session, (volume, None), old, Amount::ZERO)?;
        }
        let rows =
            self.db.range::<OwnerAllowances>(&(session, 0, 0), Some(&(session, u64::MAX, 0)));
        for ((_, volume, owner), old) in rows.collect::<Result<Vec<_>, _>>()? {
            self.allow(session, (volume, Some(pb::Owner::unpacked(owner))), old, Amount::ZERO)?;
        }
        Ok(())
    }

    fn allowance(&self, volume: u64, owner: Option<pb::Owner>) -> Result<Amount, TableError> {
        let found = match owner {
            None => self.db.get::<Allowances>(&(self.session, volume)),
            Some(owner) => self.db.get::<OwnerAllowances>(&(self.session, volume, owner.packed())),
        };
        found.map(Option::unwrap_or_default)
    }

    fn allow(
        &mut self,
        session: SessionId,
        (volume, owner): (u64, Option<pb::Owner>),
        old: Amount,
        new: Amount,
    ) -> Result<(), TableError> {
        if new == old {
            return Ok(());
        }
        let more = new.with(old, u64::wrapping_sub);
        self.each_account(volume, |Account { row, .. }| {
            row.promised = Some(more.plus(row.promised.unwrap_or_default()))
        })?;
        owner.map_or(Ok(()), |owner| self.promise_to((volume, owner), more))?;
        match (owner.map(|it| (session, volume, it.packed())), new) {
            (None, Amount::ZERO) => self.db.delete::<Allowances>(&(session, volume)),
            (None, _) => self.db.put::<Allowances>(&(session, volume), &new),
            (Some(key), Amount::ZERO) => self.db.delete::<OwnerAllowances>(&key),
            (Some(key), _) => self.db.put::<OwnerAllowances>(&key, &new),
        }
    }
}
