//! Tests of the rules that version 0.2.0 has changed. The other tests use rules 0, those of version
//! 0.1.0.

use super::*;
use mooseng_core::limits::RULES;

const CAPABILITY: &[u8] = b"security.capability";

impl Rig {
    /// All commands of this rig name the rules of version 0.2.0.
    fn of_0_2() -> Rig {
        Rig { rules: RULES_0_2, ..Rig::production() }
    }

    fn set_capability(&mut self, inode: u64) {
        let name = CAPABILITY.to_vec().into();
        let value = b"x".to_vec().into();
        self.op(Op::Setxattr(pb::SetxattrOp { inode, name, value, flags: 0 })).unwrap();
    }

    fn has_capability(&self, inode: u64) -> bool {
        let query = pb::GetxattrQuery { inode, name: CAPABILITY.to_vec().into() };
        self.query(Query::Getxattr(query)).errno == 0
    }

    fn purge_one(&mut self, inode: u64, lingering: bool) -> i32 {
        let cmd = pb::PurgeInodeCmd { inode, max_extents: 10, lingering };
        self.ask(Kind::PurgeInode(cmd)).errno
    }
}

fn write(inode: u64, text: &[u8], mtime_ns: Option<i64>) -> Op {
    let extents = vec![inline(0, text)];
    Op::Commit(pb::CommitOp { inode, extents, mtime_ns, ..Default::default() })
}

#[test]
fn an_inode_without_a_name_lingers_until_the_leader_ends_it() {
    let mut rig = Rig::of_0_2();
    let f = rig.file(ROOT, "f");
    rig.op(write(f, b"kept", None)).unwrap();
    assert_eq!(rig.unlink(ROOT, "f", false).unwrap().victim.unwrap().nlink, 0);
    assert_eq!(rig.attr(f).unwrap().nlink, 0);
    assert_eq!(rig.content(f), b"kept");
    let mode = Op::Setattr(pb::SetattrOp { inode: f, mode: Some(0o600), ..Default::default() });
    rig.op(mode).unwrap();
    rig.op(write(f, b"more", None)).unwrap();
    assert_eq!(rig.purge_one(f, false), 0, "a purge of cuts leaves it alone");
    assert_eq!(rig.content(f), b"more");
    assert_eq!(rig.purge_one(f, true), 0);
    assert_eq!(rig.attr(f), Err(Errno::ESTALE));
}

#[test]
fn a_pin_ends_lingering_and_the_last_unpin_begins_it_again() {
    let mut rig = Rig::of_0_2();
    let f = rig.file(ROOT, "f");
    rig.unlink(ROOT, "f", false).unwrap();
    rig.op(Op::Pin(pb::PinOp { inode: f })).unwrap();
    assert_eq!(rig.purge_one(f, true), Errno::ENOENT.get(), "there is nothing to purge");
    rig.op(Op::Unpin(pb::UnpinOp { inode: f })).unwrap();
    assert!(rig.attr(f).is_ok());
    assert_eq!(rig.purge_one(f, true), 0);
    assert_eq!(rig.attr(f), Err(Errno::ESTALE));
}

#[test]
fn nothing_lingers_while_the_leaders_disk_is_nearly_full() {
    let mut rig = Rig::of_0_2();
    let f = rig.file(ROOT, "f");
    let name = b"f".to_vec().into();
    let op = Op::Unlink(pb::UnlinkOp { parent: ROOT, name, pin: false, writer: 0 });
    rig.seq += 1;
    let ops = vec![pb::Op { op: Some(op), ..pb::Op::default() }];
    let batch =
        pb::Batch { session: rig.session, first_seq: rig.seq, acked_seq: 0, ops, settles: false };
    let proposals = vec![pb::Proposal { kind: Some(Kind::Batch(batch)) }];
    let command = pb::Command {
        time_ns: rig.time,
        proposals,
        rules: RULES_0_2,
        frugal: true,
        ..Default::default()
    };
    rig.index += 1;
    rig.ns.apply(Term(1), LogIndex(rig.index), &command).unwrap();
    rig.check();
    assert_eq!(rig.attr(f), Err(Errno::ESTALE));
    assert_eq!(rig.rows::<Orphans>(), 0, "its rows are freed at once");
}

#[test]
fn a_removed_directory_lingers_empty() {
    let mut rig = Rig::of_0_2();
    let d = rig.mkdir(ROOT, "d");
    rig.op(Op::Rmdir(pb::RmdirOp { parent: ROOT, name: b"d".to_vec().into(), writer: 0 })).unwrap();
    assert!(rig.readdir(d, 0, 9).entries.is_empty());
    assert_eq!(rig.purge_one(d, true), 0);
}

#[test]
fn a_commit_sets_the_times_that_the_writers_mount_has_shown() {
    let mut rig = Rig::of_0_2();
    let f = rig.file(ROOT, "f");
    let second = 1_000_000_000;
    rig.time += 60 * second;
    let now = i64::try_from(rig.time).unwrap();
    rig.op(write(f, b"a", Some(now - 5))).unwrap();
    let times = |rig: &Rig| rig.attr(f).map(|attr| (attr.mtime_ns, attr.ctime_ns)).unwrap();
    assert_eq!(times(&rig), (now - 5, now - 5));
    rig.op(write(f, b"b", Some(7))).unwrap();
    assert_eq!(times(&rig), (now - 4, now - 4), "the clock of another mount is behind");
    rig.op(write(f, b"c", Some(i64::MAX))).unwrap();
    let latest = i64::try_from(rig.time).unwrap() + 5 * 1_000_000_000;
    assert_eq!(times(&rig), (latest, latest));
}

#[test]
fn every_change_of_content_removes_capabilities() {
    let mut rig = Rig::of_0_2();
    let f = rig.file(ROOT, "f");
    let cut = Op::Setattr(pb::SetattrOp { inode: f, size: Some(0), ..Default::default() });
    for change in [write(f, b"a", None), cut] {
        rig.set_capability(f);
        assert!(rig.has_capability(f));
        rig.op(change).unwrap();
        assert!(!rig.has_capability(f));
    }
    rig.set_capability(f);
    rig.op(Op::Setattr(pb::SetattrOp { inode: f, mode: Some(0o755), ..Default::default() }))
        .unwrap();
    assert!(rig.has_capability(f), "its content has not changed");
}

#[test]
fn the_rules_never_fall_and_unknown_ones_are_refused() {
    let mut rig = Rig::of_0_2();
    let f = rig.file(ROOT, "f");
    assert_eq!(rig.ns.rules().unwrap(), RULES_0_2);
    rig.rules = 0;
    rig.unlink(ROOT, "f", false).unwrap();
    assert!(rig.attr(f).is_ok(), "a command without a number follows the current rules");
    let command = pb::Command { rules: RULES + 1, ..Default::default() };
    let refused = rig.ns.apply(Term(1), LogIndex(rig.index + 1), &command);
    assert!(matches!(refused, Err(TableError::Rules(..))), "{refused:?}");
}

#[test]
fn a_log_or_raft_snapshot_with_rules_of_no_release_is_refused_and_changes_nothing() {
    let mut rig = Rig::production();
    for rules in (1..RULES_0_3).filter(|rules| *rules != RULES_0_2) {
        let hash = rig.ns.db().hash();
        let command = pb::Command { rules, ..Default::default() };
        let refused = rig.ns.apply(Term(1), LogIndex(rig.index + 1), &command);
        assert!(matches!(refused, Err(TableError::Unreleased(_))), "{refused:?}");
        assert_eq!(rig.ns.db().hash(), hash);
    }
    for (rules, is_accepted) in [(RULES_0_3, true), (13, false)] {
        let counters = pb::CountersRow { rules, ..Default::default() };
        rig.ns.db_mut().put::<Counters>(&0, &counters).unwrap();
        let (piece, _) = rig.ns.db().view().piece(&[], usize::MAX).unwrap();
        assert_eq!(crate::vet_piece(&piece).is_ok(), is_accepted);
    }
}

#[test]
fn the_first_command_of_a_restore_by_version_0_3_0_follows_the_rules_of_its_tables() {
    let mut rig = Rig::production().upgraded(RULES_0_3);
    rig.rules = 7;
    let restoring = pb::UpkeepCmd { kind: Some(pb::upkeep_cmd::Kind::Restoring(true)) };
    assert_eq!(rig.ask(Kind::Upkeep(restoring)).errno, 0);
    assert_eq!(rig.ns.rules().unwrap(), RULES_0_3);
}

#[test]
fn a_directory_has_more_subdirectories_than_a_file_has_links() {
    const LINKS: u32 = mooseng_core::limits::LINKS_MAX;
    let limits = Limits { inode_range: 1 << 20, ..Limits::production() };
    let mut rig = Rig { rules: RULES_0_2, ..Rig::new(limits) };
    let parent = rig.mkdir(1, "full");
    rig.mkdir(1, "moved");
    // Without the check of all tables after each command.
    for number in 2..LINKS {
        let kind = FileKind::Directory.into();
        let name = number.to_string().into();
        let inode = rig.new_inode_id();
        let op = Some(Op::Create(CreateOp { parent, name, inode, kind, ..CreateOp::default() }));
        rig.seq += 1;
        rig.apply(Kind::Batch(pb::Batch {
            session: rig.session,
            first_seq: rig.seq,
            acked_seq: rig.seq - 1,
            ops: vec![pb::Op { op, ..pb::Op::default() }],
            settles: false,
        }));
    }
    assert_eq!(rig.make(parent, "new", FileKind::Directory), Err(Errno::EMLINK));
    rig.rules = RULES;
    rig.mkdir(parent, "new");
    rig.rename((1, "moved"), (parent, "moved"), 0).unwrap();
    assert_eq!(rig.attr(parent).unwrap().nlink, LINKS + 2);
}
