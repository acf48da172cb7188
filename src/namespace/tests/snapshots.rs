use super::*;
use mooseng_core::pb::snapshot_cmd::Kind as Command;

impl Rig {
    fn history(&mut self, volume: u64, kind: Command) -> Result<u64, Errno> {
        let outcome = self.ask(Kind::Snapshot(pb::SnapshotCmd { volume, kind: Some(kind) }));
        Errno::check(outcome.errno).map(|()| id_of(&outcome))
    }

    fn take(&mut self, volume: u64, name: &str) -> Result<u64, Errno> {
        let new = pb::SnapshotRow {
            name: name.to_owned().into(),
            nonce: self.index,
            ..Default::default()
        };
        self.history(volume, Command::Take(new))
    }

    fn drop_snapshot(&mut self, volume: u64, name: &str) {
        let id = self.history(volume, Command::Delete(name.to_owned().into())).unwrap();
        while self.history(0, Command::Purge(id)).is_ok() {}
    }

    /// The attributes of an inode in a snapshot, for a mount of this volume.
    fn then(&self, volume: u64, snapshot: u64, inode: u64) -> Result<(), Errno> {
        let query = pb::Query {
            snapshot: Some(snapshot),
            ..Query::Getattr(pb::GetattrQuery { inode }).into()
        };
        Errno::check(
            query_past(&pb::Grant { volume, ..Default::default() }, self.ns.db(), &query)
                .unwrap()
                .errno,
        )
    }

    fn rmdir(&mut self, parent: u64, name: &str) -> Result<(), Errno> {
        self.op(Op::Rmdir(pb::RmdirOp { parent, name: name.to_owned().into(), writer: 0 }))
            .map(drop)
    }

    fn free(&mut self, inode: u64) {
        self.ask(Kind::PurgeInode(pb::PurgeInodeCmd { inode, max_extents: 100, lingering: true }));
    }
}

#[test]
fn a_snapshot_shows_its_volume_and_those_inside_also_after_their_removal() {
    let mut rig = Rig::production().upgraded(RULES_0_3);
    let [outer, other] = ["a", "b"].map(|name| rig.volume(ROOT, name));
    let inner = rig.volume(outer, "c");
    let [file, foreign] = [inner, other].map(|dir| rig.file(dir, "f"));
    let id = rig.take(outer, "s").unwrap();
    rig.take(inner, "s").unwrap();
    rig.unlink(other, "f", false).unwrap();
    rig.free(foreign);
    assert_eq!(rig.rows::<Past>(), 0, "no snapshot keeps rows of another volume");
    rig.unlink(inner, "f", false).unwrap();
    assert_eq!(rig.rmdir(outer, "c"), Err(Errno::EBUSY));
    rig.drop_snapshot(inner, "s");
    assert_eq!(rig.rmdir(outer, "c"), Ok(()));
    [file, inner].into_iter().for_each(|inode| rig.free(inode));
    assert_eq!([0, outer].map(|volume| rig.then(volume, id, file)), [Ok(()); 2]);
    let refused =
        [(other, file), (0, other), (0, ROOT)].map(|(volume, inode)| rig.then(volume, id, inode));
    assert_eq!(refused, [Err(Errno::ESTALE); 3]);
    rig.drop_snapshot(outer, "s");
    assert_eq!((rig.rows::<Past>(), rig.then(0, id, outer)), (0, Err(Errno::ESTALE)));
}

#[test]
fn a_snapshot_keeps_nothing_for_pins_or_of_files_that_were_removed_before() {
    let mut rig = Rig::production().upgraded(RULES_0_3);
    let [removed, read] = ["a", "b"].map(|name| rig.file(ROOT, name));
    rig.store(removed, &[(0, 100, 0)]);
    rig.unlink(ROOT, "a", false).unwrap();
    let id = rig.take(0, "s").unwrap();
    assert_eq!(rig.then(0, id, removed), Err(Errno::ESTALE));
    rig.free(removed);
    rig.op(Op::Pin(pb::PinOp { inode: read })).unwrap();
    assert_eq!((rig.rows::<Past>(), rig.rows::<Refs>(), rig.then(0, id, read)), (0, 0, Ok(())));
}

#[test]
fn a_snapshot_needs_a_free_file_name() {
    let mut rig = Rig::production().upgraded(RULES_0_3);
    let new =
        Command::Take(pb::SnapshotRow { name: "s".into(), nonce: 1 << 40, ..Default::default() });
    assert_eq!(
        rig.history(0, new.clone()),
        rig.history(0, new),
        "a repeated request gets the same one"
    );
    let errnos =
        ["s", "a/b", "..", "", &"n".repeat(256)].map(|name| rig.take(0, name).unwrap_err());
    assert_eq!(
        errnos,
        [Errno::EEXIST, Errno::EINVAL, Errno::EINVAL, Errno::EINVAL, Errno::ENAMETOOLONG]
    );
}

#[test]
fn a_sender_s_snapshot_stays_if_the_later_one_has_gone() {
    let mut rig = Rig::production().upgraded(mooseng_core::limits::RULES);
    let volume = rig.volume(ROOT, "a");
    let take = |rig: &mut Rig, name: &'static str| {
        let send = Some(Default::default());
        let new =
            pb::SnapshotRow { name: name.into(), nonce: rig.index, send, ..Default::default() };
        rig.history(volume, Command::Take(new)).unwrap()
    };
    let first = take(&mut rig, "first");
    take(&mut rig, "second");
    rig.drop_snapshot(volume, "second");
    assert_eq!(rig.history(volume, Command::Release("first".into())), Err(Errno::EBUSY));
    take(&mut rig, "third");
    assert_eq!(rig.history(volume, Command::Release("first".into())), Ok(first));
}
