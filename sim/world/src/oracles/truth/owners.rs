//! O22 for users and groups: what each uses in a volume, without the volumes inside, and what its
//! quota allows.

use super::Moment;
use super::accounts::{Use, in_words, parts};
use crate::failure::{Oracle, violation};
use crate::stats;
use mooseng_core::pb::{self, Owner, op::Op};
use mooseng_core::posix::owners::Who;
use mooseng_namespace::tables::{self, Uncounted};
use mooseng_tables::{Read, View};
use std::collections::BTreeMap;

/// The counter of operations that only the quota of a user or group has refused.
pub const OWNERS_REFUSED: &str = "operations that an owner's quota refused";

/// By volume and by user or group.
type Owned = BTreeMap<(u64, u64), Use>;

/// The volumes that count for users and groups.
#[derive(Clone, Debug, Default)]
pub struct Owners(pub(super) BTreeMap<u64, Limits>);

#[derive(Clone, Debug, Default)]
pub struct Limits {
    all: BTreeMap<u64, Use>,
    /// The leader has counted the older inodes.
    is_counted: bool,
    /// Mounts may have promised their programs room that these limits do not have.
    is_late: bool,
}

impl Owners {
    pub(super) fn set_limit(&mut self, command: &pb::LimitCmd, is_late: bool) {
        if let Some(new) = command.owner {
            let old = self.0.entry(command.volume).or_default().all.entry(new.who).or_default();
            *old = [new.bytes.unwrap_or(old[0]), new.inodes.unwrap_or(old[1])];
        }
        self.0.entry(command.volume).and_modify(|it| it.is_late |= is_late);
    }

    fn limit(&self, (volume, who): (u64, u64), nth: usize) -> u64 {
        let of = |who| Some(self.0.get(&volume)?.all.get(&who)?[nth]).filter(|most| *most > 0);
        let has_default = Who(who).kind() == "user" && Who(who).id() > 0;
        of(who).or(of(Who::ANY_USER.0).filter(|_| has_default)).unwrap_or(u64::MAX)
    }
}

fn part(all: &Owned, key: (u64, u64), nth: usize) -> u64 {
    all.get(&key).map_or(0, |it| it[nth])
}

impl Moment {
    fn by_owner(&self, amounts: &mut dyn Iterator<Item = (u64, Owner, Use)>) -> Owned {
        let mut all = Owned::new();
        for (volume, owner, [bytes, inodes]) in amounts
            .take_while(|_| !self.owners.0.is_empty())
            .filter(|it| self.owners.0.contains_key(&it.0))
        {
            for who in owner.both() {
                let sum = all.entry((volume, who.0)).or_default();
                *sum = [sum[0] + bytes, sum[1] + inodes];
            }
        }
        all
    }

    pub(super) fn owned(&self) -> Owned {
        self.by_owner(&mut self.counted().map(|(node, amount)| (node.volume, node.owner, amount)))
    }

    fn owners_cut(&self) -> Owned {
        let of_file = |(ino, bytes): (&u64, &u64)| {
            (self.tree.node(*ino).volume, self.tree.node(*ino).owner, [*bytes, 0])
        };
        self.by_owner(&mut self.accounts.cut.iter().map(of_file))
    }

    /// Compares the masters' rows with the files. While the leader counts, the rows may have less.
    pub(super) fn compare_owners(&mut self, view: &View) -> Result<(), String> {
        let owned = self.owned();
        let cut = self.owners_cut();
        for (volume, limits) in &mut self.owners.0 {
            limits.is_counted = !view.contains::<Uncounted>(volume).expect("tables");
            limits.is_late |= !limits.is_counted && !self.accounts.allowances.is_empty();
            let rows =
                view.range::<tables::Owners>(&(*volume, 0), Some(&(volume + 1, 0))).flatten();
            let found = Owned::from_iter(rows.map(|(key, row)| (key, parts(row.used))));
            for (key, nth) in found
                .keys()
                .chain(owned.keys().filter(|it| it.0 == *volume))
                .flat_map(|key| [(*key, 0), (*key, 1)])
            {
                let [found, right, cut] = [&found, &owned, &cut].map(|all| part(all, key, nth));
                if found > right + cut || limits.is_counted && found < right {
                    return Err(format!(
                        "{} counts {found} {} in volume {volume}, but its files have {right}",
                        Who(key.1),
                        ["bytes", "inodes"][nth]
                    ));
                }
            }
        }
        Ok(())
    }

    /// As for volumes. A file can also be given to another user in any case.
    pub(super) fn vet_owners_growth(&self, before: &Owned, op: &pb::Op) {
        let is_promised = op.early || matches!(&op.op, Some(Op::Commit(op)) if op.promised > 0);
        let is_free =
            matches!(op.op, Some(Op::Pin(_) | Op::Setattr(pb::SetattrOp { uid: Some(_), .. })));
        for (key, used) in self.owned() {
            let limits = &self.owners.0[&key.0];
            let is_above = (0..2)
                .any(|nth| used[nth] > self.owners.limit(key, nth).max(part(before, key, nth)));
            if is_above && limits.is_counted && !(is_free || limits.is_late && is_promised) {
                violation(
                    Oracle::Quotas,
                    format!(
                        "{} grows to {} in volume {}, above its quota of {}, by {:.200}",
                        Who(key.1),
                        in_words(used),
                        key.0,
                        in_words([0, 1].map(|nth| self.owners.limit(key, nth))),
                        format!("{op:?}")
                    ),
                );
            }
        }
    }

    /// Whether the quota of a user or group may lack the room for an operation on this inode.
    pub(super) fn owner_may_lack(&self, ino: u64, op: &pb::Op, need: Use) -> bool {
        let node = self.tree.node(ino);
        let payers = match &op.op {
            Some(Op::Create(op)) => Owner { uid: op.uid, gid: op.gid }.both(),
            Some(Op::Setattr(op)) => [Who::group(op.gid()); 2],
            _ => node.owner.both(),
        };
        let allowed =
            &mut self.accounts.allowances.iter().filter_map(|((_, volume, owner), amount)| {
                owner.map(|(uid, gid)| (*volume, Owner { uid, gid }, *amount))
            });
        let taken = [self.owned(), self.owners_cut(), self.by_owner(allowed)];
        let lacks = |key, nth: usize| {
            need[nth] > 0
                && need[nth].saturating_add(taken.iter().map(|it| part(it, key, nth)).sum())
                    > self.owners.limit(key, nth)
        };
        let may = payers.iter().any(|who| (0..2).any(|nth| lacks((node.volume, who.0), nth)));
        stats::add(OWNERS_REFUSED, may.into());
        may
    }
}
