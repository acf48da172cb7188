use super::*;
use mooseng_core::pb::CloneOp;

impl Rig {
    /// Returns how many bytes the operation has covered.
    fn share(
        &mut self,
        from: (u64, u64),
        (inode, off): (u64, u64),
        len: u64,
    ) -> Result<u64, Errno> {
        let op =
            CloneOp { inode, off, len, source: from.0, source_off: from.1, ..Default::default() };
        self.op(Op::Clone(op)).map(|result| result.covered)
    }
}

#[test]
fn a_clone_has_the_holes_of_its_source_and_ends_with_it() {
    let mut rig = Rig::production().upgraded(RULES_0_3);
    let source = rig.file(ROOT, "s");
    let target = rig.file(ROOT, "t");
    let shared = rig.store(source, &[(0, 100, 0), (500, 100, 100)]);
    let old = rig.store(target, &[(0, 300, 0)]);
    let before = rig.attr(source);
    assert_eq!(rig.share((source, 50), (target, 10), u64::MAX), Ok(550));
    let wanted =
        [piece(0, 10, (old, 0)), piece(10, 50, (shared, 50)), piece(460, 100, (shared, 100))];
    assert_eq!((rig.extents_of(target), rig.attr(source)), (wanted.to_vec(), before));
    let cloned = rig.attr(target).unwrap();
    assert_eq!((cloned.size, cloned.allocated), (560, 160));
    assert_eq!(
        (rig.share((source, 600), (target, 9000), 5), rig.attr(target)),
        (Ok(0), Ok(cloned))
    );
}

#[test]
fn a_clone_refuses_overlaps_other_volumes_and_held_files() {
    let mut rig = Rig::production().upgraded(RULES_0_3);
    let file = rig.file(ROOT, "f");
    let volume = rig.mkdir(ROOT, "v");
    rig.store(file, &[(0, 100, 0)]);
    rig.op(Op::MakeVolume(pb::MakeVolumeOp {
        inode: volume,
        path: "/v".into(),
        ..Default::default()
    }))
    .unwrap();
    let inside = rig.file(volume, "f");
    let other = rig.file(ROOT, "g");
    assert_eq!(rig.share((file, 0), (file, 99), 100), Err(Errno::EINVAL));
    assert_eq!(rig.share((file, 0), (file, 100), 500), Ok(100));
    assert_eq!(rig.share((file, 0), (inside, 0), 100), Err(Errno::EXDEV));
    assert_eq!(rig.share((volume, 0), (file, 0), 100), Err(Errno::EISDIR));
    assert_eq!(rig.share((file, 0), (other, u64::MAX), 100), Err(Errno::EFBIG));
    rig.op(Op::Hold(pb::HoldOp { inode: file })).unwrap();
    rig.session = rig.open_session(3).session;
    rig.seq = 0;
    assert_eq!(rig.share((file, 0), (other, 0), 100), Err(Errno::EAGAIN));
    assert_eq!(rig.share((0, 0), (file, 0), 100), Err(Errno::EAGAIN));
}

#[test]
fn many_extents_are_cloned_and_punched_in_steps_and_cuts_stay_holes() {
    let mut rig = Rig::new(Limits { purge_extents: 2, ..Limits::production() }).upgraded(RULES_0_3);
    let source = rig.file(ROOT, "s");
    let target = rig.file(ROOT, "t");
    let ranges: Vec<_> = (0..10).map(|nth| (nth * 20, 10, nth * 10)).collect();
    rig.store(source, &ranges);
    for size in [60, 200] {
        let op = pb::SetattrOp { inode: source, size: Some(size), ..Default::default() };
        rig.op(Op::Setattr(op)).unwrap();
    }
    assert_eq!(rig.rows::<Cuts>(), 1);
    assert_eq!(rig.share((source, 0), (target, 0), 200), Ok(40));
    assert_eq!(rig.share((source, 40), (target, 40), 160), Ok(160));
    assert_eq!(rig.extents_of(target), rig.extents_of(source)[..3]);
    assert_eq!(rig.share((0, 0), (target, 5), 300), Ok(35));
    assert_eq!(rig.share((0, 0), (target, 40), 265), Ok(265));
    assert_eq!(rig.attr(target).map(|attr| (attr.size, attr.allocated)), Ok((305, 5)));
}

#[test]
fn squashed_root_clones_only_what_it_may_read_and_write() {
    let mut rig = Rig::production().upgraded(RULES_0_3);
    let [secret, public, own] = ["s", "p", "o"].map(|name| rig.file(ROOT, name));
    for (inode, mode, uid) in [(secret, 0o600, 0), (public, 0o644, 0), (own, 0o600, 65_534)] {
        let op = pb::SetattrOp { inode, mode: Some(mode), uid: Some(uid), ..Default::default() };
        rig.op(Op::Setattr(op)).unwrap();
    }
    let id = mooseng_core::ids::SessionId(rig.session);
    let mut row = rig.ns.db().get::<Sessions>(&id).unwrap().unwrap();
    row.grant = Some(pb::Grant { squash: true, ..Default::default() });
    rig.ns.db_mut().put::<Sessions>(&id, &row).unwrap();
    let errnos =
        [(secret, own), (own, public), (0, public), (public, own)].map(|(source, inode)| {
            rig.seq += 1;
            let op = Some(Op::Clone(CloneOp { inode, source, len: 1, ..Default::default() }));
            let ops = vec![pb::Op { op, by_root: true, ..Default::default() }];
            let batch =
                pb::Batch { session: rig.session, first_seq: rig.seq, ops, ..Default::default() };
            let Some(outcome::Kind::Batch(reply)) = rig.apply(Kind::Batch(batch)).kind else {
                panic!()
            };
            reply.results[0].errno
        });
    assert_eq!(errnos, [libc::EACCES, libc::EACCES, libc::EACCES, 0]);
}

#[test]
fn of_a_removal_and_an_export_of_one_volume_only_the_first_succeeds() {
    for first in 0..2 {
        let mut rig = Rig::production().upgraded(mooseng_core::limits::RULES);
        let volume = rig.mkdir(ROOT, "v");
        rig.op(Op::MakeVolume(pb::MakeVolumeOp { inode: volume, ..Default::default() })).unwrap();
        let grant = Some(pb::Grant { volume, ..Default::default() });
        let export = Some(pb::ExportRow { name: "v".into(), grant, ..Default::default() });
        let kind = Some(pb::access_cmd::Kind::PutExport(pb::PutExportCmd { export, old: None }));
        let stage = pb::VolumeStage::Removing.into();
        let mut both = [
            Kind::Access(pb::AccessCmd { kind }),
            Kind::Stage(pb::StageCmd { volume, stage, filling: None }),
        ];
        both.swap(0, first);
        assert_eq!(both.map(|it| rig.ask(it).errno == 0), [true, false]);
    }
}
