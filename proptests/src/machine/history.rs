//! Random operations with snapshots between them. The model is copied at each snapshot, and the
//! snapshot must equal that copy for as long as it exists.

use super::{Answer, Machine, Proposal, leases, step};
use crate::{Draw, ModelFs, OpGen, SplitMix};
use mooseng_core::errno::Errno;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, snapshot_cmd::Kind};
use mooseng_namespace::tables;
use mooseng_tables::{Read, TableError};

impl Machine {
    pub(super) fn answer(&self, query: &pb::Query) -> Result<pb::QueryResult, TableError> {
        match query.snapshot {
            None => mooseng_namespace::query(self.ns.db(), query),
            Some(_) => mooseng_namespace::query_past(&pb::Grant::default(), self.ns.db(), query),
        }
    }

    fn history(&mut self, kind: Kind) -> u64 {
        let outcome =
            self.propose(Proposal::Snapshot(pb::SnapshotCmd { volume: 0, kind: Some(kind) }));
        self.check();
        let Some(Answer::Id(id)) = outcome.kind else { panic!("errno {}", outcome.errno) };
        id
    }

    /// Discards any name of the trash. Exactly that one must go, unless it is a directory that has
    /// names there.
    fn discard(&mut self, draw: &mut impl Draw) {
        let mut names = self.keys::<tables::Trash, _>(|key| *key);
        let Some(key) = draw.pick(&names).copied() else { return };
        let row = self.ns.db().get::<tables::Trash>(&key).expect("tables").expect("listed");
        let has_names = names.iter().any(|(dir, _)| dir.get() == row.inode);
        let op = pb::op::Op::Discard(pb::DiscardOp {
            dir: key.0.get(),
            time_ns: key.1,
            inode: row.inode,
        });
        assert_eq!(self.submit(0, op).err(), has_names.then_some(Errno::ENOTEMPTY));
        names.retain(|name| has_names || *name != key);
        assert_eq!(self.keys::<tables::Trash, _>(|key| *key), names);
        self.check();
    }

    /// Takes one step of the purge of any deleted snapshot. Returns whether there was one.
    fn purge_snapshot(&mut self, draw: &mut impl Draw) -> bool {
        let deleted = self.keys::<tables::Purging, _>(|id| *id);
        draw.pick(&deleted).map(|id| self.history(Kind::Purge(*id))).is_some()
    }
}

/// Runs random operations while names are counted, sums are made, and the trash fills, is purged
/// and expires. The checks after each step count all that anew. Returns how many names the trash
/// has had at most.
pub fn run_with_trash(seed: u64, steps: u32, limits: Limits) -> usize {
    use pb::usage_cmd::Kind as Usage;
    let mut draw = SplitMix(seed);
    let mut generator = OpGen::default();
    let mut machine = Machine::new(limits);
    let mut model = ModelFs::new(1000);
    leases::raise_rules(&mut machine, &mut model);
    machine.history(Kind::History(pb::History::Removals.into()));
    let usage = |machine: &mut Machine, kind| {
        assert_eq!(machine.propose(Proposal::Usage(pb::UsageCmd { kind: Some(kind) })).errno, 0);
        machine.check();
    };
    let mut most = 0;
    for nth in 0..steps {
        step(&mut machine, &mut model, &mut generator, &mut draw);
        match draw.below(40) {
            0..=9 if nth > steps / 3 => usage(&mut machine, Usage::Count(true)),
            10..=14 => usage(&mut machine, Usage::SumUp(true)),
            15 => _ = machine.history(Kind::Expire(draw.below(2000))),
            _ => machine.check(),
        }
        most = most.max(machine.keys::<tables::Removals, _>(|time| *time).len());
    }
    for _ in 0..2 {
        machine.discard(&mut draw);
        let names = machine.keys::<tables::Removals, _>(|time| *time);
        let times = draw.pick(&names).into_iter().copied().chain([7]).collect();
        usage(&mut machine, Usage::GiveUp(pb::GiveUpCmd { times }));
    }
    machine.history(Kind::EmptyTrash(true));
    while machine.history(Kind::Expire(0)) > 0 {}
    usage(&mut machine, Usage::SumUp(true));
    let left = [
        machine.keys::<tables::Removals, _>(|time| *time),
        machine.keys::<tables::Unsummed, _>(|dir| dir.get()),
    ];
    assert!(left.iter().all(Vec::is_empty), "{left:?}");
    machine.compare(&model);
    most
}

/// Runs `steps` random operations, and takes and deletes snapshots. No past row may be left when
/// all are deleted. Returns how many rows the snapshots have kept at most.
pub fn run_seed(seed: u64, steps: u32, limits: Limits) -> usize {
    let mut draw = SplitMix(seed);
    let mut generator = OpGen::default();
    let mut machine = Machine::new(limits);
    let mut model = ModelFs::new(1000);
    leases::raise_rules(&mut machine, &mut model);
    let mut taken = Vec::new();
    let mut kept = 0;
    for nth in 0..steps {
        step(&mut machine, &mut model, &mut generator, &mut draw);
        match draw.below(24) {
            0 | 1 => {
                let name = bytes::Bytes::from(nth.to_string());
                let new = pb::SnapshotRow { name: name.clone(), ..Default::default() };
                taken.push((machine.history(Kind::Take(new)), name, model.clone()));
            }
            2 | 3 if taken.len() > 3 => {
                let (id, name, _) = taken.remove(draw.below(taken.len() as u64) as usize);
                machine.history(Kind::Delete(name));
                machine.snapshot = Some(id);
                assert_eq!(machine.getattr(1), Err(Errno::ESTALE));
            }
            4..=12 => _ = machine.purge_snapshot(&mut draw),
            13..=16 if let Some((id, _, then)) = draw.pick(&taken) => {
                machine.snapshot = Some(*id);
                machine.compare(then);
            }
            _ => {}
        }
        machine.snapshot = None;
        kept = kept.max(machine.keys::<tables::Kept, _>(|key| key.1).len());
    }
    for (id, name, then) in taken {
        while machine.purge_snapshot(&mut draw) {}
        machine.snapshot = Some(id);
        machine.compare(&then);
        machine.history(Kind::Delete(name));
    }
    while machine.purge_snapshot(&mut draw) {}
    machine.snapshot = None;
    machine.compare(&model);
    assert!(machine.keys::<tables::Kept, _>(|key| key.1).is_empty(), "past rows are left");
    kept
}
