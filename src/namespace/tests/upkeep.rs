use super::*;

impl Rig {
    fn moving() -> Rig {
        Rig { rules: RULES_0_3, ..Rig::production() }
    }

    fn nameless(&mut self, donor: bool) -> u64 {
        let inode = self.new_inode_id();
        let kind = FileKind::Regular.into();
        let op = CreateOp {
            parent: ROOT,
            inode,
            kind,
            pin: true,
            nameless: true,
            donor,
            ..Default::default()
        };
        self.op(Op::Create(op)).unwrap().attr.unwrap().inode
    }

    /// Commits ranges of a new chunk to a file: offset in the file, length, offset in the chunk.
    pub(super) fn store(&mut self, inode: u64, ranges: &[(u64, u64, u64)]) -> u64 {
        let servers = self.servers.clone();
        let chunk = self.open_chunk(self.index, &servers[..2]).unwrap();
        let extents =
            ranges.iter().map(|&(at, len, off)| piece(at, len, (chunk.id, off))).collect();
        self.commit(inode, extents, &chunk).unwrap();
        chunk.id
    }

    fn move_run(&mut self, donor: u64, (chunk, off, len): (u64, u64, u64)) -> Result<u64, Errno> {
        let runs = vec![pb::MovedRun { chunk, off, len, donor_off: 0 }];
        let outcome = self.ask(Kind::Move(pb::MoveCmd { donor, runs, class: None }));
        Errno::check(outcome.errno).map(|()| id_of(&outcome))
    }

    pub(super) fn extents_of(&self, inode: u64) -> Vec<Extent> {
        let rows =
            self.ns.db().range::<Extents>(&(InodeId(inode), 0), Some(&(InodeId(inode + 1), 0)));
        let plain = |extent: Extent| match extent.source {
            Some(Source::Chunk(at)) => piece(extent.file_off, extent.len, (at.chunk, at.off)),
            _ => extent,
        };
        rows.map(|row| plain(row.unwrap().1)).collect()
    }
}

#[test]
fn a_nameless_file_gets_a_name_once() {
    let mut rig = Rig::moving();
    let before = rig.attr(ROOT);
    let file = rig.nameless(false);
    let donor = rig.nameless(true);
    assert_eq!((rig.attr(ROOT), rig.attr(file).unwrap().nlink), (before, 0));
    let link = |inode| {
        Op::Link(pb::LinkOp { inode, parent: ROOT, name: "a".into(), ..Default::default() })
    };
    assert_eq!(rig.op(link(donor)).unwrap_err(), Errno::ENOENT);
    assert_eq!(rig.op(link(file)).unwrap().attr.unwrap().nlink, 1);
    rig.unlink(ROOT, "a", true).unwrap();
    assert_eq!(rig.op(link(file)).unwrap_err(), Errno::ENOENT);
}

#[test]
fn only_a_first_name_replaces_a_file() {
    let mut rig = Rig::production().upgraded(RULES_0_6);
    let [old, named] = ["a", "b"].map(|name| rig.file(ROOT, name));
    rig.mkdir(ROOT, "d");
    let draft = rig.nameless(false);
    let link = |inode, name: &'static str| {
        let name = name.into();
        Op::Link(pb::LinkOp { inode, parent: ROOT, name, replaces: true, pin_victim: true })
    };
    assert_eq!(rig.op(link(named, "a")).unwrap_err(), Errno::EINVAL);
    assert_eq!(rig.op(link(draft, "d")).unwrap_err(), Errno::EISDIR);

    let victim = rig.op(link(draft, "a")).unwrap().victim.unwrap();
    assert_eq!((victim.inode, victim.nlink), (old, 0));
    assert_eq!(rig.lookup(ROOT, "a"), Ok(draft));
    assert_eq!(rig.attr(old).map(|attr| attr.nlink), Ok(0), "the pin keeps the old file");
}

#[test]
fn a_move_redirects_only_what_lies_wholly_in_its_run() {
    let mut rig = Rig::moving();
    let file = rig.file(ROOT, "f");
    let donor = rig.nameless(true);
    let old = rig.store(file, &[(0, 100, 0), (500, 100, 100), (900, 100, 200)]);
    let new = rig.store(donor, &[(0, 250, 0)]);
    let newest = rig.store(file, &[(0, 40, 0)]);
    let before = rig.attr(file);
    assert_eq!(rig.move_run(file, (old, 0, 250)), Err(Errno::ESTALE));
    assert_eq!(rig.move_run(donor, (old, 0, 250)), Ok(2));
    assert_eq!(rig.move_run(donor, (old, 0, 250)), Ok(0));
    let wanted = [
        piece(0, 40, (newest, 0)),
        piece(40, 60, (new, 40)),
        piece(500, 100, (new, 100)),
        piece(900, 100, (old, 200)),
    ];
    assert_eq!((rig.extents_of(file), rig.attr(file)), (wanted.to_vec(), before));
}

#[test]
fn the_check_misses_no_row_of_a_file_or_an_index() {
    let mut rig = Rig::moving();
    let dir = rig.mkdir(ROOT, "d");
    for file in [rig.file(dir, "f"), rig.nameless(false)] {
        rig.store(file, &[(0, 100, 0), (500, 100, 4096)]);
    }
    let (rows, _) = rig.ns.db().view().piece(&[], usize::MAX).unwrap();
    let rows: Vec<_> = mooseng_tables::rows_of(&rows).map(Result::unwrap).collect();
    let mut unnoticed = std::collections::BTreeSet::new();
    for (lost, _) in &rows {
        let mut db = Db::memory();
        let mut state_hash = 0_u64;
        let mut install = db.begin_install().unwrap();
        for (key, row) in rows.iter().filter(|(key, _)| key != lost) {
            install.push(key, row).unwrap();
            state_hash = state_hash.wrapping_add(mooseng_tables::row_hash(key, row));
        }
        let meta = pb::CheckpointMeta { state_hash, ..Default::default() };
        drop(db.finish_install(install.write(meta).unwrap().publish().unwrap()));
        let table = ALL.iter().find(|(id, _)| *id == lost[0]).unwrap().1;
        unnoticed.extend(violations(mooseng_tables::Read::levels(&db)).is_empty().then_some(table));
    }
    // No other row refers to these. A server without replicas looks like a removed one.
    assert_eq!(Vec::from_iter(unnoticed), ["ChunkRequests", "Cluster", "Servers"]);
}
