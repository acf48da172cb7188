//! Counts anew what volumes and directories hold, and checks the trash.

use super::{Tally, Verdict, all, each, hold};
use crate::state::Inode;
use crate::tables::{
    Accounts, Allowances, Counters, Dentries, Inodes, Links, OwnerAllowances, Owners, Removals,
    Sessions, Sums, Trash, Unsummed, Volumes,
};
use crate::usage::{account, is_counted};
use crate::volumes::outwards;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Amount, Owner, SumRow};
use mooseng_tables::{Read, TableError};
use std::collections::BTreeMap;

const NAME: &str = "accounted entries (inode, directory)";
const TRASHED: &str = "trash entries of the inode";
const OWNED: [&str; 2] = ["bytes of (volume, owner)", "inodes of (volume, owner)"];
const ALLOWED: [&str; 2] =
    ["bytes reserved for (volume, owner)", "inodes reserved for (volume, owner)"];
const REMOVAL: &str = "removals (directory, time)";

pub(super) fn check(read: &impl Read, tally: &mut Tally) -> Verdict {
    let counters = read.get::<Counters>(&0)?.unwrap_or_default();
    let mut used = BTreeMap::<u64, Amount>::new();
    let mut trash_bytes = 0_i64;
    for row in each::<Inodes>(read)? {
        let inode = Inode::from_row(row?.1);
        let id = inode.id();
        let weight = inode.weight();
        tally.due(TRASHED, id, inode.row.trashed.into());
        trash_bytes = trash_bytes.wrapping_add(if weight.is_trash { weight.own.bytes } else { 0 });
        if let Some(volume) = weight.volume {
            let sum = used.entry(volume).or_default();
            *sum = sum.plus(Amount::new(weight.bytes.cast_unsigned(), 1));
            if counters.has_owner_quotas && id.get() < account(read, volume)?.owners_counted_to {
                for who in weight.owner.both() {
                    of_owner(
                        tally,
                        OWNED,
                        (volume, who.0),
                        Amount::new(weight.bytes.cast_unsigned(), 1),
                    );
                }
            }
        }
        if weight.summed_in != 0 {
            let below = if inode.is_dir() { read.get::<Sums>(&id)? } else { None };
            tally.due(NAME, (id, InodeId(weight.summed_in)), 1);
            sum(tally, InodeId(weight.summed_in), weight.own.plus(below.unwrap_or_default()), 1);
        }
    }
    for row in each::<Sums>(read)?.chain(each::<Unsummed>(read)?) {
        row.map(|(dir, stored)| sum(tally, dir, stored, -1))?;
    }
    each::<Links>(read)?
        .try_for_each(|row| row.map(|(key, row)| tally.due(NAME, key, row.names.into())))?;
    for row in each::<Dentries>(read)? {
        let ((dir, name), entry) = row?;
        if is_counted(read, &counters, (dir, &name))? {
            tally.stored(NAME, (InodeId(entry.inode), dir));
        }
    }
    for row in each::<Trash>(read)? {
        let (key, row) = row?;
        tally.stored(TRASHED, InodeId(row.inode));
        tally.due(REMOVAL, key, 1);
    }
    each::<Removals>(read)?.try_for_each(|row| {
        row.map(|(time, dir)| tally.stored(REMOVAL, (InodeId(dir.id), time)))
    })?;
    let counted = counters.trash_bytes.cast_signed();
    hold!(counted == trash_bytes, "trash byte count is {counted}, but found {trash_bytes}");
    owners(read, tally)?;
    accounts(read, used, counters.quotas)
}

fn of_owner(tally: &mut Tally, what: [&'static str; 2], key: (u64, u64), more: Amount) {
    what.into_iter().zip(more.parts()).for_each(|(what, part)| tally.due(what, key, part));
}

fn owners(read: &impl Read, tally: &mut Tally) -> Verdict {
    for ((_, volume, owner), more) in all::<OwnerAllowances>(read)? {
        if volume == 0 || read.contains::<Volumes>(&InodeId(volume))? {
            Owner::unpacked(owner)
                .both()
                .iter()
                .for_each(|who| of_owner(tally, ALLOWED, (volume, who.0), more));
        }
    }
    for (key, row) in all::<Owners>(read)? {
        for (what, stored) in [(OWNED, row.used), (ALLOWED, row.promised)] {
            of_owner(
                tally,
                what,
                key,
                Amount::ZERO.with(stored.unwrap_or_default(), u64::wrapping_sub),
            );
        }
    }
    Ok(())
}

fn sum(tally: &mut Tally, dir: InodeId, sum: SumRow, sign: i64) {
    for (what, part) in
        [("subtree size", sum.size), ("subtree bytes", sum.bytes), ("subtree inodes", sum.inodes)]
    {
        tally.due(what, dir, part.wrapping_mul(sign).cast_unsigned());
    }
}

fn accounts(read: &impl Read, used: BTreeMap<u64, Amount>, quotas: u64) -> Verdict {
    let rows = all::<Accounts>(read)?;
    let allowances = all::<Allowances>(read)?;
    let of_owners = all::<OwnerAllowances>(read)?
        .into_iter()
        .map(|((session, volume, _), row)| ((session, volume), row));
    let allowances = Vec::from_iter(allowances.into_iter().chain(of_owners));
    for ((session, _), _) in &allowances {
        hold!(
            read.get::<Sessions>(session)?.is_some_and(|row| !row.ended),
            "{session} has ended but still has a quota reservation"
        );
    }
    let used = with_inner(read, used)?;
    let promised =
        with_inner(read, allowances.into_iter().map(|((_, volume), row)| (volume, row)))?;
    for volume in rows.keys().map(|key| &key.0).chain(used.keys()).chain(promised.keys()) {
        let row = rows.get(&(*volume, 0)).copied().unwrap_or_default();
        let stored = [row.used, row.promised].map(Option::unwrap_or_default);
        let due = [&used, &promised].map(|all| all.get(volume).copied().unwrap_or_default());
        hold!(
            stored == due,
            "volume {volume} records {stored:?} as used and reserved, but found {due:?}"
        );
    }
    let limited = rows.values().filter(|row| row.has_limit()).count() as u64;
    hold!(quotas == limited, "quota count is {quotas}, but found {limited}");
    Ok(())
}

/// Adds each amount to its volume and to those around it, unless the volume was removed.
fn with_inner(
    read: &impl Read,
    own: impl IntoIterator<Item = (u64, Amount)>,
) -> Result<BTreeMap<u64, Amount>, TableError> {
    let mut all = BTreeMap::<u64, Amount>::new();
    for (volume, amount) in own {
        if volume == 0 || read.contains::<Volumes>(&InodeId(volume))? {
            for volume in outwards(read, volume)?.into_iter().chain([0]) {
                all.entry(volume).and_modify(|sum| *sum = sum.plus(amount)).or_insert(amount);
            }
        }
    }
    Ok(all)
}
