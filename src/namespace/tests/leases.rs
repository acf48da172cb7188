//! Inodes that a session holds, and operations that were answered early.

use super::*;
use mooseng_core::ids::SessionId;

/// A mount: its session, the last sequence number, and the next inode id.
struct Mount(u64, u64, u64);

impl Rig {
    /// Returns a rig whose session supports leases, and a second such mount.
    fn with_leases() -> (Rig, Mount) {
        let mut rig = Rig { rules: RULES_0_2, ..Rig::production() };
        // The rig's first session was opened under rules 0, so it counts as lacking lease support.
        rig.end_session(rig.session);
        let mut open = |nonce| {
            let opened = rig.open_session(nonce);
            Mount(opened.session, 0, opened.first_inode)
        };
        let mut one = open(2);
        let two = open(3);
        rig.swap(&mut one);
        (rig, two)
    }

    /// The other mount sends the operations from now on.
    fn swap(&mut self, other: &mut Mount) {
        std::mem::swap(&mut self.session, &mut other.0);
        std::mem::swap(&mut self.seq, &mut other.1);
        std::mem::swap(&mut self.next_inode, &mut other.2);
    }

    /// The result of an operation, whatever its errno.
    fn result(&mut self, op: Op) -> OpResult {
        self.seq += 1;
        let seq = self.seq;
        let ops = vec![op];
        self.batch(seq, seq - 1, ops).results[0]
    }

    /// Applies an operation and asserts that no inode changes. Returns the held inode that caused
    /// its refusal, or 0.
    fn refused(&mut self, op: Op) -> u64 {
        let inodes = |rig: &Rig| -> Vec<_> {
            rig.ns.db().range::<Inodes>(&InodeId(0), None).map(|row| row.unwrap()).collect()
        };
        let before = inodes(self);
        let result = self.result(op);
        assert_eq!(inodes(self), before);
        assert!(result.errno == Errno::EAGAIN.get() || result.held == 0, "{result:?}");
        result.held
    }

    fn hold(&mut self, inode: u64) -> OpResult {
        self.result(Op::Hold(pb::HoldOp { inode }))
    }

    fn release(&mut self, inodes: Vec<u64>) {
        self.op(Op::Release(pb::ReleaseOp { inodes })).unwrap();
    }

    /// The answer that the rig's mount gets.
    fn ask_as_mount(&self, query: Query) -> QueryResult {
        let query = pb::Query { query: Some(query), ..Default::default() };
        query_by(SessionId(self.session), self.ns.db(), &query).unwrap()
    }

    fn holder(&self, inode: u64) -> Option<SessionId> {
        holder(self.ns.db(), InodeId(inode)).unwrap()
    }

    /// Sends operations that are marked as answered early.
    fn early(&mut self, ops: Vec<Op>) -> pb::BatchReply {
        self.send(ops.into_iter().map(early).collect())
    }

    fn send(&mut self, ops: Vec<pb::Op>) -> pb::BatchReply {
        let session = self.session;
        let first_seq = self.seq + 1;
        let batch = pb::Batch { session, first_seq, acked_seq: first_seq - 1, ops, settles: false };
        match self.ask(Kind::Batch(batch)).kind {
            Some(outcome::Kind::Batch(reply)) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn create_op(&mut self, parent: u64, name: &str, hold: bool) -> Op {
        Op::Create(CreateOp {
            parent,
            name: name.to_owned().into(),
            inode: self.new_inode_id(),
            kind: FileKind::Directory.into(),
            hold,
            ..CreateOp::default()
        })
    }
}

fn early(op: Op) -> pb::Op {
    pb::Op { op: Some(op), early: true, ..pb::Op::default() }
}

fn chmod(inode: u64) -> Op {
    Op::Setattr(pb::SetattrOp { inode, mode: Some(0o700), ..Default::default() })
}

fn rmdir(name: &str) -> Op {
    Op::Rmdir(pb::RmdirOp { parent: ROOT, name: name.to_owned().into(), writer: 0 })
}

fn rename(from: (u64, &str), to: (u64, &str)) -> Op {
    Op::Rename(pb::RenameOp {
        parent: from.0,
        name: from.1.to_owned().into(),
        new_parent: to.0,
        new_name: to.1.to_owned().into(),
        ..Default::default()
    })
}

#[test]
fn a_held_directory_is_refused_to_others_until_it_is_given_back() {
    let (mut rig, mut other) = Rig::with_leases();
    let create = rig.create_op(ROOT, "d", true);
    let made = rig.op(create).unwrap();
    let d = made.attr.unwrap().inode;
    assert!(made.holds);
    rig.file(d, "mine");
    rig.swap(&mut other);
    rig.file(ROOT, "f");
    let create = rig.create_op(d, "x", false);
    let again = rig.create_op(ROOT, "d", false);
    let moves = [rename((ROOT, "d"), (ROOT, "e")), rename((ROOT, "f"), (d, "f"))];
    for op in [create, again, chmod(d), rmdir("d")].into_iter().chain(moves) {
        assert_eq!(rig.refused(op.clone()), d, "{op:?}");
    }
    let lookup =
        |parent, name: &'static str| Query::Lookup(pb::LookupQuery { parent, name: name.into() });
    let list = Query::Readdir(pb::ReaddirQuery { inode: d, limit: 9, ..Default::default() });
    let attributes = Query::Getattr(pb::GetattrQuery { inode: d });
    for query in [lookup(ROOT, "d"), lookup(d, "mine"), list, attributes] {
        let answer = rig.ask_as_mount(query.clone());
        assert_eq!((answer.errno, answer.held), (Errno::EAGAIN.get(), d), "{query:?}");
        assert!(answer.dir.is_none() && answer.result.is_none());
        assert_eq!(rig.query(query).errno, 0, "an administrator is answered");
    }
    assert_eq!(rig.hold(d).held, d);
    rig.release(vec![d]);
    assert_eq!(rig.hold(d).held, d, "only the holder gives an inode back");
    rig.swap(&mut other);
    rig.release(vec![d, 1 << 40]);
    rig.swap(&mut other);
    assert_eq!(rig.ask_as_mount(lookup(ROOT, "d")).errno, 0);
    assert!(rig.hold(d).holds);
    rig.file(d, "x");
}

/// The holder's writes may not be committed yet, and a new name must not lead to the old content.
#[test]
fn a_held_file_can_be_removed_but_gets_no_other_name() {
    let (mut rig, mut other) = Rig::with_leases();
    let link = |inode, name: &str| {
        Op::Link(pb::LinkOp {
            inode,
            parent: ROOT,
            name: name.to_owned().into(),
            ..Default::default()
        })
    };
    let f = rig.file(ROOT, "f");
    rig.op(link(f, "g")).unwrap();
    rig.file(ROOT, "old");
    assert_eq!(rig.hold(f).attr, rig.attr(f).ok());
    rig.swap(&mut other);
    let set = pb::SetxattrOp { inode: f, name: "user.a".into(), ..Default::default() };
    let write = pb::CommitOp { inode: f, extents: vec![inline(0, b"x")], ..Default::default() };
    let replace = rename((ROOT, "f"), (ROOT, "old"));
    let Op::Rename(to_f) = rename((ROOT, "old"), (ROOT, "f")) else { panic!() };
    let exchange = Op::Rename(pb::RenameOp { flags: 2, ..to_f });
    for op in [chmod(f), Op::Setxattr(set), Op::Commit(write), link(f, "h"), replace, exchange] {
        assert_eq!(rig.refused(op.clone()), f, "{op:?}");
    }
    let answered = rig.early(vec![rename((ROOT, "f"), (ROOT, "h"))]);
    assert_eq!(answered.errno, 0, "this does not end the session");
    rig.seq += 1;
    rig.op(Op::Pin(pb::PinOp { inode: f })).unwrap();
    rig.rename((ROOT, "old"), (ROOT, "g"), 0).unwrap();
    rig.unlink(ROOT, "h", false).unwrap();
    assert_eq!(rig.refused(chmod(f)), f, "the holder may have it open");
}

#[test]
fn a_lease_ends_with_its_session_and_when_its_holder_forgets_the_file() {
    let (mut rig, mut other) = Rig::with_leases();
    let [closed, open, kept] = ["closed", "open", "kept"].map(|name| rig.file(ROOT, name));
    for inode in [closed, open, kept] {
        assert!(rig.hold(inode).holds);
    }
    assert_eq!(rig.holder(kept), Some(SessionId(rig.session)));
    rig.unlink(ROOT, "closed", false).unwrap();
    assert_eq!(rig.holder(closed), None);
    assert_eq!(rig.hold(closed).errno, Errno::ESTALE.get(), "it has no name");
    rig.unlink(ROOT, "open", true).unwrap();
    assert!(rig.holder(open).is_some());
    rig.op(Op::Unpin(pb::UnpinOp { inode: open })).unwrap();
    assert_eq!(rig.holder(open), None);
    rig.end_session(rig.session);
    assert_eq!(rig.holder(kept), None);
    rig.swap(&mut other);
    rig.op(chmod(kept)).unwrap();
    assert_eq!(rig.ns.db().get::<Inodes>(&InodeId(kept)).unwrap().unwrap().holder, 0);
}

#[test]
fn a_listing_with_attributes_names_all_held_entries() {
    let (mut rig, mut other) = Rig::with_leases();
    let [a, _, c] = ["a", "b", "c"].map(|name| rig.file(ROOT, name));
    rig.hold(a);
    rig.hold(c);
    let list = |with_attrs| {
        Query::Readdir(pb::ReaddirQuery {
            inode: ROOT,
            cookie: 0,
            limit: 9,
            with_attrs,
            reads_max: 0,
        })
    };
    assert_eq!(rig.ask_as_mount(list(true)).errno, 0, "the holder's own");
    rig.swap(&mut other);
    let refused = rig.ask_as_mount(list(true));
    assert_eq!((refused.held, refused.also_held), (a, vec![c]));
    assert_eq!(rig.ask_as_mount(list(false)).errno, 0);
}

#[test]
fn an_older_mount_ends_all_leases() {
    let (mut rig, _) = Rig::with_leases();
    let f = rig.file(ROOT, "f");
    let create = rig.create_op(ROOT, "mine", true);
    let mine = rig.op(create).unwrap().attr.unwrap().inode;
    let old = pb::OpenSessionCmd { client_nonce: 9, ..Default::default() };
    let Some(outcome::Kind::Session(old)) = rig.ask(Kind::OpenSession(old)).kind else {
        panic!("no session");
    };
    assert_eq!(rig.hold(f).errno, Errno::EBUSY.get());
    let create = rig.create_op(ROOT, "d", true);
    assert!(!rig.op(create).unwrap().holds);
    let create = rig.create_op(mine, "early", true);
    assert!(rig.op(create).unwrap().holds, "the client may have used it as the holder already");
    rig.release(vec![mine]);
    let create = rig.create_op(mine, "late", true);
    assert!(!rig.op(create).unwrap().holds);
    rig.end_session(old.session);
    assert!(rig.hold(f).holds);
    let mut rig = Rig::production();
    assert_eq!(rig.hold(ROOT).errno, Errno::EOPNOTSUPP.get(), "rules 0 know no leases");
    rig.rules = RULES_0_2;
    assert_eq!(rig.hold(ROOT).errno, Errno::EBUSY.get(), "the session is from before");
}

#[test]
fn a_session_ends_before_an_early_operation_that_fails() {
    let (mut rig, _) = Rig::with_leases();
    let chunk = rig.open_chunk(1, &[1, 2]).unwrap();
    let pinned = rig.file(ROOT, "f");
    rig.op(Op::Pin(pb::PinOp { inode: pinned })).unwrap();
    let one = rig.create_op(ROOT, "one", false);
    let two = rig.create_op(ROOT, "two", false);
    let before = rig.seq;
    let reply = rig.early(vec![one.clone(), rmdir("missing"), two]);
    assert_eq!((reply.errno, reply.last_seq), (Errno::ESTALE.get(), before + 1));
    let errnos: Vec<_> = reply.results.iter().map(|result| result.errno).collect();
    assert_eq!(errnos, [0, Errno::ENOENT.get()]);
    assert_eq!(rig.names(ROOT), ["f", "one"], "what the session loses is a suffix");
    let again = rig.early(vec![one]);
    assert_eq!((again.errno, again.last_seq), (Errno::ESTALE.get(), before + 1));
    let sealed = rig.ns.db().get::<Chunks>(&mooseng_core::ids::ChunkId(chunk.id)).unwrap().unwrap();
    assert_eq!(sealed.state(), pb::ChunkState::Sealed);
    assert_eq!((rig.rows::<SessionPins>(), rig.rows::<Replies>()), (1, 0));
    rig.end_session(rig.session);
    assert_eq!(rig.rows::<SessionPins>(), 0, "the leader's next command drops its pins");
}

#[test]
fn only_a_promise_that_is_broken_ends_a_session() {
    let (mut rig, mut other) = Rig::with_leases();
    let f = rig.file(ROOT, "f");
    rig.hold(f);
    rig.swap(&mut other);
    rig.unlink(ROOT, "f", false).unwrap();
    let purge = pb::PurgeInodeCmd { inode: f, max_extents: 9, lingering: true };
    assert_eq!(rig.ask(Kind::PurgeInode(purge)).errno, 0);
    rig.swap(&mut other);
    let reply = rig.early(vec![chmod(f), chmod(ROOT)]);
    let errnos: Vec<_> = reply.results.iter().map(|result| result.errno).collect();
    assert_eq!((reply.errno, errnos), (0, vec![Errno::ESTALE.get(), 0]));
    rig.seq += 2;
    assert_eq!(rig.op(rmdir("missing")).unwrap_err(), Errno::ENOENT, "no program was told");
    let refused = Op::Refused(pb::RefusedOp { errno: Errno::ENOSPC.get() });
    assert_eq!(rig.early(vec![refused]).errno, Errno::ESTALE.get());
}

/// A program has written a file and then given it the name of an older one.
#[test]
fn a_rename_is_refused_with_the_data_that_it_needs_and_comes_again() {
    let (mut rig, _) = Rig::with_leases();
    let [new, old] = ["new", "old"].map(|name| rig.file(ROOT, name));
    let commit = |extents| {
        let op = Op::Commit(pb::CommitOp { inode: new, extents, ..Default::default() });
        pb::Op { op: Some(op), needed: true, ..pb::Op::default() }
    };
    let rename = early(rename((ROOT, "new"), (ROOT, "old")));
    let create = early(rig.create_op(ROOT, "later", false));
    let errnos = |reply: &pb::BatchReply| -> Vec<i32> {
        assert_eq!(reply.errno, 0, "the session goes on");
        reply.results.iter().map(|result| result.errno).collect()
    };
    let unknown_chunk = commit(vec![piece(0, 5, (99, 0))]);
    let refused = vec![unknown_chunk, rename.clone(), create.clone()];
    for _ in 0..2 {
        assert_eq!(errnos(&rig.send(refused.clone())), [Errno::ECANCELED.get(); 3]);
        assert_eq!(rig.names(ROOT), ["new", "old"]);
    }
    rig.seq += 3;
    let again = vec![commit(vec![inline(0, b"data")]), rename, create];
    assert_eq!(errnos(&rig.send(again)), [0; 3]);
    assert_eq!(rig.names(ROOT), ["old", "later"]);
    assert_eq!((rig.attr(new).unwrap().size, rig.attr(old).unwrap().nlink), (4, 0));
}
