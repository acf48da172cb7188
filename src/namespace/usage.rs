//! Counts the inodes and bytes that files use: all that the tables hold, those of each volume, and
//! those below each directory.

mod accounts;
mod owners;
pub mod room;
mod sums;

pub(super) use accounts::statfs;
pub use accounts::{account, is_limited, quotas, rates_of};
pub(super) use sums::{is_counted, sum_below};

use super::state::{Inode, Outcome, State};
use mooseng_core::errno::Errno;
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, usage_cmd::Kind};
use mooseng_core::posix::Feature;
use mooseng_tables::TableError;
use std::collections::BTreeMap;

/// A change of what the tables hold.
#[derive(Clone, Copy)]
pub(super) enum Charge {
    InodeMade,
    InodeFreed,
    BytesAdded(u64),
    BytesFreed(u64),
}

/// The rows that many operations of a command change. Each is written once, at the command's end.
#[derive(Default)]
pub(super) struct Ledger {
    /// `None` for a volume that was removed.
    accounts: BTreeMap<u64, Option<accounts::Account>>,
    /// To be added to the rows of `Unsummed`.
    unsummed: BTreeMap<InodeId, pb::SumRow>,
}

/// Where an inode counts, and with how much.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Weight {
    /// The volume that pays for it.
    pub volume: Option<u64>,
    pub owner: pb::Owner,
    pub summed_in: u64,
    pub own: pb::SumRow,
    /// What the volume pays for: the stored bytes, and those of extended attributes.
    pub bytes: i64,
    pub is_named: bool,
    /// Only the trash keeps it.
    pub is_trash: bool,
}

impl Inode {
    pub(super) fn weight(&self) -> Weight {
        let attr = &self.attr;
        let row = &self.row;
        Weight {
            volume: (row.summed_in != 0 || row.charged).then_some(attr.volume),
            owner: attr.owner(),
            summed_in: row.summed_in,
            own: pb::SumRow {
                size: attr.size.cast_signed(),
                bytes: attr.allocated.cast_signed(),
                inodes: 1,
            },
            bytes: attr.allocated.wrapping_add(row.xattr_bytes).cast_signed(),
            is_named: attr.nlink > 0,
            is_trash: row.trashed > 0 && self.is_orphan(),
        }
    }
}

impl State<'_> {
    /// Must be called for every inode and extent that enters or leaves the tables.
    pub(super) fn charge(&mut self, charge: Charge) {
        match charge {
            Charge::InodeMade => self.counters.inodes += 1,
            Charge::InodeFreed => self.counters.inodes -= 1,
            Charge::BytesAdded(bytes) => self.counters.bytes += bytes,
            Charge::BytesFreed(bytes) => self.counters.bytes -= bytes,
        }
    }

    /// Books what has changed since the inode was read or last weighed (invariant Q1).
    pub(super) fn weigh(&mut self, inode: &mut Inode) -> Result<(), TableError> {
        if !self.has(Feature::Quotas) {
            return Ok(());
        }
        inode.row.charged = inode.attr.nlink == 0
            && inode.row.pins > 0
            && !guard!(DONOR_COUNTS_IN_QUOTA, inode.row.donor);
        let now = inode.weight();
        let was = std::mem::replace(&mut inode.was, now);
        let is_given = guard!(CHOWN_LEAVES_USE, was.owner != now.owner);
        if self.counters.has_owner_quotas
            && (is_given || (was.volume, was.bytes) != (now.volume, now.bytes))
        {
            self.weigh_for_owner(inode.id(), was, -1)?;
            self.weigh_for_owner(inode.id(), now, 1)?;
        }
        if was == (Weight { owner: was.owner, ..now }) {
            return Ok(());
        }
        for (weight, sign) in [(was, -1), (now, 1)] {
            let own = weight.own.times(sign);
            let trash = &mut self.counters.trash_bytes;
            *trash = trash.wrapping_add_signed(if weight.is_trash { own.bytes } else { 0 });
            if let Some(volume) = weight.volume {
                let bytes = weight.bytes.wrapping_mul(sign).cast_unsigned();
                let more = pb::Amount::new(bytes, own.inodes.cast_unsigned());
                self.each_account(volume, |accounts::Account { row, .. }| {
                    row.used = Some(more.plus(row.used.unwrap_or_default()))
                })?;
            }
            self.add_below(weight.summed_in, own);
        }
        if inode.is_dir() { self.move_sum(inode.id(), was, now) } else { Ok(()) }
    }

    pub(super) fn usage(&mut self, cmd: &pb::UsageCmd) -> Outcome<u64> {
        match cmd.kind.as_ref().ok_or(Errno::EINVAL)? {
            Kind::Count(_) => self.count_names().map(|()| 0),
            Kind::CountOwners(_) => self.count_owners().map(|()| 0),
            Kind::SumUp(_) => self.sum_up().map(u64::from),
            Kind::Limit(limit) => self.set_limit(limit).map(|()| 0),
            Kind::Rates(rates) => self.set_rates(rates).map(|()| 0),
            Kind::GiveUp(names) => self.give_up(&names.times),
        }
    }

    pub(super) fn write_ledger(&mut self) -> Result<(), TableError> {
        self.write_accounts()?;
        self.write_unsummed()
    }
}
