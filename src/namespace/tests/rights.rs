//! Operations that a mount's kernel would refuse first, so that only a client which ignores its rights
//! sends them.

use super::*;
use mooseng_core::limits::RULES;
use mooseng_core::posix::rewrites::fingerprint;

const ANN: u32 = 1000;
const EVE: u32 = 1001;

/// A file of Ann's with this mode, in a directory that everybody may change.
fn anns_file(mode: u32) -> (Rig, u64) {
    let mut rig = Rig::production().upgraded(RULES);
    let file = rig.file(ROOT, "f");
    let extents = vec![inline(0, b"old")];
    let commit = pb::CommitOp { inode: file, extents, logged: true, ..Default::default() };
    rig.op(Op::Commit(commit)).unwrap();

    for (inode, mode) in [(ROOT, 0o777), (file, mode)] {
        let op = pb::SetattrOp { inode, mode: Some(mode), uid: Some(ANN), ..Default::default() };
        rig.op(Op::Setattr(op)).unwrap();
    }
    (rig, file)
}

impl Rig {
    /// Continues under an export that maps all users to this one.
    fn act_as(&mut self, uid: u32) {
        let all_as = Some(pb::Owner { uid, gid: uid });
        self.enter(uid.into(), pb::Grant { squash: true, all_as, ..Default::default() });
    }
}

#[test]
fn a_rewrite_needs_the_permission_to_write() {
    for (mode, expected) in [(0o644, Err(Errno::EACCES)), (0o666, Ok(1))] {
        let (mut rig, inode) = anns_file(mode);
        rig.act_as(EVE);
        let servers = rig.servers.clone();
        let chunk = rig.open_chunk(rig.index, &servers[..2]).unwrap();

        let op = pb::RewriteOp {
            inode,
            extents: vec![piece(0, 3, (chunk.id, 0))],
            was: vec![fingerprint(&[inline(0, b"old")])],
            epochs: vec![pb::ChunkEpoch { chunk: chunk.id, epoch: chunk.epoch }],
        };
        assert_eq!(rig.op(Op::Rewrite(op)).map(|result| result.covered), expected, "{mode:o}");
    }
}

#[test]
fn only_the_owner_removes_an_acl() {
    for (user, expected) in [(EVE, Err(Errno::EPERM)), (ANN, Ok(()))] {
        let (mut rig, inode) = anns_file(0o666);
        rig.apply(Kind::AllowAcls(0));
        rig.act_as(user);

        let op = pb::SetAclOp { inode, ..Default::default() };
        assert_eq!(rig.op(Op::SetAcl(op)).map(drop), expected, "user {user}");
    }
}

/// A whiteout is a device file.
#[test]
fn a_mapped_user_renames_but_leaves_no_whiteout() {
    let (mut rig, file) = anns_file(0o644);
    rig.act_as(EVE);
    let whiteout = pb::Whiteout { inode: rig.new_inode_id(), uid: EVE, gid: EVE };
    let mut rename = |whiteout| {
        let op = pb::RenameOp {
            parent: ROOT,
            name: "f".into(),
            new_parent: ROOT,
            new_name: "g".into(),
            whiteout,
            ..Default::default()
        };
        rig.op(Op::Rename(op)).map(drop)
    };

    assert_eq!(rename(Some(whiteout)), Err(Errno::EPERM));
    assert_eq!(rename(None), Ok(()));
    assert_eq!((rig.lookup(ROOT, "f"), rig.lookup(ROOT, "g")), (Err(Errno::ENOENT), Ok(file)));
}
