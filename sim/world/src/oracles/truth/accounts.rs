//! O22: what each volume uses, and what its quota allows (docs/guide/quotas.md).

use super::Moment;
use super::rights::ACLS;
use crate::failure::{Oracle, violation};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, op::Op};
use mooseng_namespace::account;
use mooseng_namespace::tables::Orphans;
use mooseng_tables::{Read, View};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes and inodes.
pub(super) type Use = [u64; 2];

pub(super) fn in_words([bytes, inodes]: Use) -> String {
    format!("{bytes} bytes and {inodes} inodes")
}

pub(super) fn parts(amount: Option<pb::Amount>) -> Use {
    amount.map_or([0; 2], |it| [it.bytes, it.inodes])
}

#[derive(Clone, Copy, Debug, Default)]
struct Quota {
    /// 0 stands for no limit.
    limit: Use,
    /// Mounts may have promised their programs room that this quota does not have.
    is_late: bool,
}

type UserAndGroup = (u32, u32);

/// What the files alone do not tell about the use of volumes.
#[derive(Clone, Debug, Default)]
pub struct Accounts {
    quotas: BTreeMap<u64, Quota>,
    /// The mover's files, which count nowhere.
    pub(super) donors: BTreeSet<u64>,
    /// By inode, the most bytes that truncations have left to the purge. They count until then.
    pub(super) cut: BTreeMap<u64, u64>,
    /// The most that each session may have been allowed in each volume, perhaps for one user and
    /// group.
    pub(super) allowances: BTreeMap<(u64, u64, Option<UserAndGroup>), Use>,
}

impl Accounts {
    pub(super) fn set_limit(&mut self, command: &pb::LimitCmd, is_late: bool) {
        let quota = self.quotas.entry(command.volume).or_default();
        quota.limit =
            [command.bytes.unwrap_or(quota.limit[0]), command.inodes.unwrap_or(quota.limit[1])];
        quota.is_late = is_late;
    }

    pub(super) fn reserve(&mut self, session: u64, op: &pb::ReserveOp, result: &pb::OpResult) {
        let kept = parts(op.keep);
        let more = parts(result.allowed);
        let all = self
            .allowances
            .entry((session, op.volume, op.owner.map(|it| (it.uid, it.gid))))
            .or_default();
        *all = [0, 1].map(|nth| all[nth].min(kept[nth]) + more[nth]);
    }

    pub(super) fn end_session(&mut self, session: u64) {
        self.allowances.retain(|(of, ..), _| *of != session);
    }

    pub(super) fn has_quotas(&self) -> bool {
        !self.quotas.is_empty()
    }
}

impl Moment {
    /// The bytes and inodes that a volume may use; 0 stands for no limit.
    pub fn quota(&self, volume: u64) -> Use {
        self.accounts.quotas.get(&volume).map_or([0; 2], |quota| quota.limit)
    }

    /// An inode has lost a name. If it was a volume, its quota and snapshots go, and its open files
    /// count nowhere.
    pub(super) fn end_volume(&mut self, ino: u64) {
        self.tree.volumes.remove(&ino);
        self.unready.remove(&ino).inspect(|_| crate::stats::count(super::REMOVED));
        self.accounts.quotas.remove(&ino);
        self.owners.0.remove(&ino);
        self.history
            .snapshots
            .retain(|_, it| it.volume != ino && it.name != format!("for-clone-{ino}"));
        self.history.schedules.remove(&ino);
    }

    /// Adds each amount to its volume and to those around it.
    fn by_volume(&self, amounts: &mut dyn Iterator<Item = (u64, Use)>) -> BTreeMap<u64, Use> {
        let mut all: BTreeMap<u64, Use> =
            self.tree.volumes.keys().chain(&[0]).map(|it| (*it, [0; 2])).collect();
        for (volume, [bytes, inodes]) in amounts {
            for volume in self.tree.outwards(volume) {
                all.entry(volume).and_modify(|sum| *sum = [sum[0] + bytes, sum[1] + inodes]);
            }
        }
        all
    }

    pub(super) fn used(&self) -> BTreeMap<u64, Use> {
        self.by_volume(&mut self.counted().map(|(node, amount)| (node.volume, amount)))
    }

    /// The files that have a name or are open, each with what it uses without holes and ACLs.
    pub(super) fn counted(&self) -> impl Iterator<Item = (&super::Node, Use)> {
        let is_open = |ino: &u64| {
            self.pins.iter().any(|(_, pinned)| pinned == ino) && !self.accounts.donors.contains(ino)
        };
        let counted = self
            .tree
            .nodes
            .range(super::ROOT + 1..)
            .filter(move |(ino, node)| node.names > 0 || is_open(ino));
        counted.map(|(_, node)| {
            let xattrs = node.xattrs.iter().filter(|(name, _)| !ACLS.contains(&name.as_str()));
            let xattrs: usize = xattrs.map(|(name, value)| name.len() + value.len()).sum();
            (&**node, [node.content.stored() + xattrs as u64, 1])
        })
    }

    fn cut(&self) -> BTreeMap<u64, Use> {
        let of_file = |(ino, bytes): (&u64, &u64)| (self.tree.node(*ino).volume, [*bytes, 0]);
        self.by_volume(&mut self.accounts.cut.iter().map(of_file))
    }

    /// Compares the masters' accounts with the files.
    pub(super) fn compare_accounts(&mut self, tables: &View) -> Result<(), String> {
        self.accounts
            .cut
            .retain(|ino, _| tables.contains::<Orphans>(&InodeId(*ino)).expect("tables"));
        let cut = self.cut();
        for (volume, [bytes, inodes]) in self.used() {
            let counted = parts(account(tables, volume).expect("tables").used);
            if counted[1] != inodes || !(bytes..=bytes + cut[&volume][0]).contains(&counted[0]) {
                return Err(format!(
                    "volume {volume} counts {} as used, but its files have {}",
                    in_words(counted),
                    in_words([bytes, inodes])
                ));
            }
        }
        Ok(())
    }

    /// No operation makes a volume grow above its quota. Pins are never refused, and neither is
    /// what a mount has promised before the quota came.
    pub(super) fn vet_growth(&self, before: &BTreeMap<u64, Use>, op: &pb::Op) {
        let is_promised = op.early || matches!(&op.op, Some(Op::Commit(op)) if op.promised > 0);
        let used = self.used();
        for (volume, quota) in self.accounts.quotas.iter().filter(|it| before.contains_key(it.0)) {
            let is_above = |nth: usize| {
                quota.limit[nth] > 0
                    && used[volume][nth] > quota.limit[nth].max(before[volume][nth])
            };
            let is_spared = matches!(op.op, Some(Op::Pin(_))) || (quota.is_late && is_promised);
            if (is_above(0) || is_above(1)) && !is_spared {
                let [from, to, limit] = [before[volume], used[volume], quota.limit].map(in_words);
                violation(
                    Oracle::Quotas,
                    format!(
                        "volume {volume} grows from {from} to {to}, above its quota of {limit} (0 is no limit)"
                    ),
                );
            }
        }
    }

    /// An operation gets EDQUOT only if a quota may lack the room, and not after its program was
    /// told that it succeeds.
    pub(super) fn vet_refusal(&self, op: &pb::Op) {
        let bytes = |extents: &[pb::Extent]| extents.iter().map(|it| it.len).sum();
        let (ino, need) = match &op.op {
            Some(Op::Create(op)) => (op.parent, [bytes(&op.extents), u64::from(!op.donor)]),
            Some(Op::Commit(op)) => (op.inode, [bytes(&op.extents), 0]),
            Some(Op::Clone(op)) if op.source != 0 => (op.inode, [op.len, 0]),
            Some(Op::Setxattr(op)) => (op.inode, [(op.name.len() + op.value.len()) as u64, 0]),
            Some(Op::Configure(op)) if op.setting().is_stored() => {
                let (name, value) = super::objects::configured(self.tree.node(op.inode), op);
                (op.inode, [(name.len() + value.map_or(0, |value| value.len())) as u64, 0])
            }
            Some(Op::Object(op)) => {
                (op.parent, [(super::objects::ABOUT.len() + op.about.len()) as u64, 0])
            }
            Some(Op::Setattr(op)) if op.gid.is_some() => {
                (op.inode, [self.tree.node(op.inode).content.stored(), 1])
            }
            other => {
                violation(Oracle::Quotas, format!("a quota refuses {other:?}, which adds nothing"))
            }
        };
        if op.early {
            violation(
                Oracle::Quotas,
                format!(
                    "a quota refuses an operation on inode {ino} that was answered early, and so ends a session"
                ),
            );
        }
        let allowed =
            &mut self.accounts.allowances.iter().map(|((_, volume, _), amount)| (*volume, *amount));
        let taken = [self.used(), self.cut(), self.by_volume(allowed)];
        let may_lack = |volume: u64| {
            let limit = self.quota(volume);
            let wanted = |nth: usize| {
                need[nth].saturating_add(taken.iter().map(|it| it[&volume][nth]).sum())
            };
            (0..2).any(|nth| need[nth] > 0 && limit[nth] > 0 && wanted(nth) > limit[nth])
        };
        if !self.tree.outwards(self.tree.node(ino).volume).any(may_lack)
            && !self.owner_may_lack(ino, op, need)
        {
            let mut why =
                format!("{} for inode {ino} are refused, although they fit", in_words(need));
            for volume in self.tree.outwards(self.tree.node(ino).volume) {
                let quota = in_words(self.quota(volume));
                let [used, cut, allowed] = taken.each_ref().map(|it| in_words(it[&volume]));
                why += &format!(
                    "\n  volume {volume} has a quota of {quota} (0 is no limit): its files use \
                     {used}, truncations have left {cut}, and mounts may be allowed {allowed}"
                );
            }
            violation(Oracle::Quotas, why);
        }
    }
}
