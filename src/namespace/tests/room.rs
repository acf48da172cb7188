//! Extended attributes in quotas, and the history that gives way.

use super::*;
use crate::room::{Lack, Place, Search, Verdict};
use mooseng_core::pb::snapshot_cmd::Kind as History;
use mooseng_core::pb::usage_cmd::Kind as Usage;

const BLOCK: u64 = 4096;

impl Rig {
    /// A cluster that has counted its names, and has a trash.
    fn keeping(rules: u32) -> Rig {
        let mut rig = Rig::production().upgraded(rules);
        rig.count(Usage::Count(true));
        rig.keep(History::History(pb::History::Removals.into()));
        rig
    }

    fn count(&mut self, kind: Usage) -> i32 {
        self.ask(Kind::Usage(pb::UsageCmd { kind: Some(kind) })).errno
    }

    fn keep(&mut self, kind: History) -> u64 {
        id_of(&self.ask(Kind::Snapshot(pb::SnapshotCmd { volume: 0, kind: Some(kind) })))
    }

    fn label(&mut self, inode: u64, name: &'static str, len: usize) -> Result<u64, Errno> {
        let name = name.into();
        let value = vec![1; len].into();
        self.op(Op::Setxattr(pb::SetxattrOp { inode, name, value, flags: 0 }))?;
        Ok(self.used())
    }

    fn used(&self) -> u64 {
        account(self.ns.db(), 0).unwrap().used.unwrap_or_default().bytes
    }

    /// Makes a file of one block on two servers.
    fn on_servers(&mut self, name: &str, first: usize) -> u64 {
        let file = self.file(ROOT, name);
        let servers = self.servers.clone();
        let chunk = self.open_chunk(self.index, &servers[first..first + 2]).unwrap();
        self.commit(file, vec![piece(0, BLOCK, (chunk.id, 0))], &chunk).unwrap();
        file
    }

    /// Removes a name, and returns its time in the trash.
    fn discard(&mut self, name: &str) -> u64 {
        self.unlink(ROOT, name, false).unwrap();
        self.ns.db().last_before::<Removals>(&u64::MAX).unwrap().unwrap().0
    }

    /// The names and the snapshots that must go for so many blocks on the first server.
    fn losses(&self, least: u64, wanted: u64) -> Option<(Vec<u64>, Vec<u64>)> {
        let lack = Lack {
            place: Place::Server(self.servers[0]),
            least: least * BLOCK,
            wanted: wanted * BLOCK,
        };
        match Search::new(self.ns.db(), &[lack], 1).unwrap().step(self.ns.db()).unwrap() {
            Verdict::Found(it) => Some((
                it.names.into_keys().collect(),
                it.snapshots.iter().map(|key| key.1).collect(),
            )),
            Verdict::Hopeless => None,
            Verdict::Unfinished => unreachable!("the history is small"),
        }
    }
}

#[test]
fn extended_attributes_count_from_rules_15_on_and_older_ones_once_they_are_set_again() {
    let mut rig = Rig::keeping(RULES_0_3);
    let file = rig.file(ROOT, "f");
    rig.count(Usage::Limit(pb::LimitCmd { bytes: Some(100), ..Default::default() }));
    for name in ["a", "b", "c"] {
        assert_eq!(rig.label(file, name, 500), Ok(0));
    }
    rig.rules = RULES_0_4;
    assert_eq!(rig.label(file, "d", 100), Err(Errno::EDQUOT));
    assert_eq!(rig.label(file, "d", 99), Ok(100));
    assert_eq!(rig.label(file, "d", 9), Ok(10));
    rig.op(Op::Removexattr(pb::RemovexattrOp { inode: file, name: "a".into() })).unwrap();
    assert_eq!(rig.label(file, "b", 501), Err(Errno::EDQUOT));
    assert_eq!(rig.label(file, "b", 500), Ok(511));
    let times = vec![rig.discard("f")];
    assert_eq!(rig.used(), 0);
    rig.count(Usage::GiveUp(pb::GiveUpCmd { times }));
    rig.ask(Kind::PurgeInode(pb::PurgeInodeCmd { inode: file, max_extents: 9, lingering: true }));
    assert_eq!((rig.rows::<Xattrs>(), rig.used()), (0, 0));
}

#[test]
fn only_the_oldest_names_go_whose_bytes_make_the_missing_room() {
    let mut rig = Rig::keeping(RULES_0_3);
    rig.file(ROOT, "empty");
    let files = [("elsewhere", 2), ("linked", 0), ("old", 0), ("new", 0)]
        .map(|(name, first)| rig.on_servers(name, first));
    rig.op(Op::Link(pb::LinkOp {
        inode: files[1],
        parent: ROOT,
        name: "link".into(),
        ..Default::default()
    }))
    .unwrap();
    let [_, _, linked, old, new] =
        ["empty", "elsewhere", "linked", "old", "new"].map(|name| rig.discard(name));
    assert_eq!(rig.losses(1, 1), Some((vec![old], vec![])));
    assert_eq!(rig.losses(2, 9), Some((vec![old, new], vec![])));
    assert_eq!(rig.losses(3, 9), None);
    let link = rig.discard("link");
    assert_eq!(rig.losses(3, 9), Some((vec![linked, old, new, link], vec![])));
    let command = Usage::GiveUp(pb::GiveUpCmd { times: vec![old, old, linked] });
    assert_eq!(rig.count(command.clone()), Errno::EINVAL.get());
    rig.rules = RULES_0_4;
    assert_eq!((rig.count(command), rig.rows::<Trash>()), (0, 4));
}

#[test]
fn automatic_snapshots_go_with_the_bytes_that_they_show_and_others_protect_them() {
    let mut rig = Rig::keeping(RULES_0_4);
    let take = |rig: &mut Rig, period: pb::Period| {
        let name = rig.index.to_string().into();
        rig.keep(History::Take(pb::SnapshotRow {
            name,
            period: period.into(),
            ..Default::default()
        }))
    };
    rig.on_servers("protected", 0);
    take(&mut rig, pb::Period::Daily);
    take(&mut rig, pb::Period::Automatic);
    let inode = rig.on_servers("cut", 0);
    let first = take(&mut rig, pb::Period::Automatic);
    rig.op(Op::Setattr(pb::SetattrOp { inode, size: Some(0), ..Default::default() })).unwrap();
    rig.on_servers("removed", 0);
    let second = take(&mut rig, pb::Period::Automatic);
    let [_, removed] = ["protected", "removed"].map(|name| rig.discard(name));
    assert_eq!(rig.losses(1, 1), Some((vec![], vec![first])));
    assert_eq!(rig.losses(1, 9), Some((vec![removed], vec![first, second])));
}
