use super::*;
use mooseng_core::pb::snapshot_cmd::Kind as Command;
use mooseng_core::posix::trash;

const ANN: u32 = 1001;
const EVE: u32 = 1002;
const TEAM: u32 = 1010;

impl Rig {
    fn with_trash(rules: u32) -> Rig {
        let mut rig = Rig::production().upgraded(rules);
        let kind = Some(Command::History(pb::History::Removals.into()));
        assert_eq!(rig.ask(Kind::Snapshot(pb::SnapshotCmd { volume: 0, kind })).errno, 0);
        rig.give(ROOT, 0o755);
        rig
    }

    /// Gives an inode to Ann and the team, with this mode.
    fn give(&mut self, inode: u64, mode: u32) -> u64 {
        let mode = Some(mode);
        let uid = Some(ANN);
        let gid = Some(TEAM);
        self.op(Op::Setattr(pb::SetattrOp { inode, mode, uid, gid, ..Default::default() }))
            .unwrap();
        inode
    }

    fn dir_of_mode(&mut self, parent: u64, name: &str, mode: u32) -> u64 {
        let inode = self.mkdir(parent, name);
        self.give(inode, mode)
    }

    /// Makes a file and removes it. Returns the operation that discards it.
    fn removed(&mut self, dir: u64, name: &str) -> pb::DiscardOp {
        let file = self.file(dir, name);
        self.give(file, 0o644);
        self.unlink(dir, name, false).unwrap();
        self.last_removal(dir)
    }

    fn last_removal(&self, dir: u64) -> pb::DiscardOp {
        let last = self.ns.db().last_before::<Trash>(&(InodeId(dir), u64::MAX)).unwrap();
        let ((_, time_ns), row) = last.unwrap();
        pb::DiscardOp { dir, time_ns, inode: row.inode }
    }

    /// The names that a user finds in the trash of a directory, after entering that of `top`.
    fn seen(&self, (uid, gid): (u32, u32), top: u64, dir: u64) -> Vec<String> {
        let ask = |query: Query, viewer: Option<pb::Viewer>| {
            let viewer = viewer.map(Box::new);
            let query = pb::Query { snapshot: Some(trash::SNAPSHOT), viewer, ..query.into() };
            query_past(&pb::Grant::default(), self.ns.db(), &query).unwrap()
        };
        let list = |viewer| {
            let page = pb::ReaddirQuery { inode: dir, limit: 100, ..Default::default() };
            let Some(Answer::Readdir(page)) = ask(Query::Readdir(page), viewer).result else {
                panic!("no listing")
            };
            page.entries.into_iter().map(|entry| entry.name).collect::<Vec<_>>()
        };
        let viewer = Some(pb::Viewer { uid, groups: vec![gid], top });
        let mut found = list(None);
        found.retain(|name| {
            let lookup = pb::LookupQuery { parent: dir, name: name.clone() };
            ask(Query::Lookup(lookup), viewer.clone()).errno == 0
        });
        assert_eq!(found, list(viewer), "lookups and the listing agree");
        let name = |text: &[u8]| String::from_utf8(trash::Entry::parse(text)?.name.to_vec()).ok();
        found.iter().map(|text| name(text).unwrap()).collect()
    }
}

#[test]
fn a_removed_name_is_shown_to_users_who_could_list_it_then() {
    let mut rig = Rig::with_trash(RULES_0_4);
    let outer = rig.mkdir(ROOT, "outer");
    let inner = rig.mkdir(outer, "inner");
    for (name, modes) in [
        ("all", [0o711, 0o755]),
        ("team", [0o750, 0o777]),
        ("unlisted", [0o755, 0o711]),
        ("own", [0o700, 0o750]),
    ] {
        rig.give(outer, modes[0]);
        rig.give(inner, modes[1]);
        rig.removed(inner, name);
    }
    rig.rename((outer, "inner"), (ROOT, "inner"), 0).unwrap();
    rig.give(inner, 0o777);
    assert_eq!(rig.seen((ANN, ANN), inner, inner), ["all", "team", "unlisted", "own"]);
    assert_eq!(rig.seen((EVE, TEAM), inner, inner), ["all", "team"]);
    assert_eq!(rig.seen((EVE, EVE), inner, inner), ["all"]);
}

#[test]
fn a_closed_directory_that_a_user_has_come_around_hides_nothing() {
    let mut rig = Rig::with_trash(RULES_0_4);
    let outer = rig.dir_of_mode(ROOT, "outer", 0o700);
    let bound = rig.dir_of_mode(outer, "bound", 0o777);
    let closed = rig.dir_of_mode(bound, "closed", 0o700);
    rig.removed(bound, "open");
    rig.removed(closed, "secret");
    rig.give(closed, 0o777);
    assert_eq!(rig.seen((EVE, EVE), bound, bound), ["open"]);
    assert_eq!(rig.seen((EVE, EVE), closed, closed), [""; 0]);
    rig.give(outer, 0o755);
    assert_eq!(rig.seen((EVE, EVE), bound, bound), [""; 0]);
}

#[test]
fn older_rules_record_no_path_and_discard_nothing() {
    let mut rig = Rig::with_trash(RULES_0_3);
    let dir = rig.dir_of_mode(ROOT, "d", 0o700);
    let op = rig.removed(dir, "f");
    assert_eq!(rig.op(Op::Discard(op)), Err(Errno::EOPNOTSUPP));
    let row = rig.ns.db().get::<Trash>(&(InodeId(dir), op.time_ns)).unwrap();
    assert_eq!(row.unwrap().closed, []);
}

#[test]
fn a_directory_is_discarded_after_its_names() {
    let mut rig = Rig::with_trash(RULES_0_4);
    let dir = rig.mkdir(ROOT, "d");
    let file = rig.removed(dir, "f");
    let name = "d".into();
    rig.op(Op::Rmdir(pb::RmdirOp { parent: ROOT, name, ..Default::default() })).unwrap();
    let dir = rig.last_removal(ROOT);
    let results = [dir, file, file, dir].map(|op| rig.op(Op::Discard(op)).err());
    assert_eq!(results, [Some(Errno::ENOTEMPTY), None, Some(Errno::ENOENT), None]);
    assert_eq!((rig.rows::<Trash>(), rig.rows::<Removals>()), (0, 0));
}

#[test]
fn an_export_discards_only_what_it_owns() {
    let mut rig = Rig::with_trash(RULES_0_4);
    let [own, other] = ["a", "b"].map(|name| rig.volume(ROOT, name));
    let op = rig.removed(own, "f");
    let all_as = |uid| Some(pb::Owner { uid, gid: TEAM });
    let grants = [
        (pb::Grant { volume: other, ..Default::default() }, Some(Errno::ENOENT)),
        (pb::Grant { volume: own, read_only: true, ..Default::default() }, Some(Errno::EROFS)),
        (pb::Grant { all_as: all_as(EVE), ..Default::default() }, Some(Errno::EPERM)),
        (pb::Grant { volume: own, all_as: all_as(ANN), ..Default::default() }, None),
    ];
    for (client_nonce, (grant, wanted)) in (10..).zip(grants) {
        rig.enter(client_nonce, grant);
        assert_eq!(rig.op(Op::Discard(op)).err(), wanted, "{grant:?}");
    }
}
