use super::*;

/// An ACL whose entries have these tags.
fn acl(tags: &[u8]) -> Vec<u8> {
    let entries = tags.iter().flat_map(|tag| [*tag, 0, 6, 0, 232, 3, 0, 0]);
    [2, 0, 0, 0].into_iter().chain(entries).collect()
}

const EXTENDED: [u8; 5] = [1, 2, 4, 16, 32];

impl Rig {
    fn set_acl(&mut self, inode: u64, default: bool, value: Vec<u8>) -> Result<(), Errno> {
        let op = pb::SetAclOp { inode, default, value: value.into(), kill_setgid: false };
        self.op(Op::SetAcl(op)).map(drop)
    }

    pub(super) fn volume(&mut self, parent: u64, name: &str) -> u64 {
        let inode = self.mkdir(parent, name);
        self.op(Op::MakeVolume(pb::MakeVolumeOp { inode, path: "/".into(), ..Default::default() }))
            .unwrap();
        inode
    }

    /// Opens the session of a mount that ignores ACLs, and sees this volume.
    fn old_mount(&mut self, volume: u64) -> Result<u64, Errno> {
        let grant = Some(pb::Grant { volume, ..Default::default() });
        let row = pb::ExportRow { name: volume.to_string(), grant, ..Default::default() };
        self.ns.db_mut().put::<Exports>(&row.name.clone().into_bytes(), &row).unwrap();
        let client_nonce = 100 + self.index;
        let export = row.name;
        let cmd =
            pb::OpenSessionCmd { client_nonce, export, ignores_acls: true, ..Default::default() };
        match self.apply(Kind::OpenSession(cmd)) {
            pb::Outcome { kind: Some(outcome::Kind::Session(reply)), .. } => Ok(reply.session),
            refused => Err(Errno::new(refused.errno)),
        }
    }
}

#[test]
fn acls_and_mounts_that_ignore_them_never_meet() {
    let mut rig = Rig::production().upgraded(RULES_0_3);
    let [outer, other] = ["a", "b"].map(|name| rig.volume(ROOT, name));
    let inner = rig.volume(outer, "c");
    assert_eq!(rig.set_acl(inner, true, acl(&EXTENDED)), Err(Errno::EOPNOTSUPP));
    assert_eq!(rig.ask(Kind::AllowAcls(outer)).errno, 0);
    assert_eq!(rig.set_acl(other, true, acl(&EXTENDED)), Err(Errno::EOPNOTSUPP));
    let old = rig.old_mount(0).unwrap();
    rig.old_mount(other).unwrap();
    assert_eq!(rig.set_acl(inner, true, acl(&EXTENDED)), Err(Errno::EBUSY));
    rig.end_session(old);
    assert_eq!(rig.set_acl(inner, true, acl(&EXTENDED)), Ok(()));
    let heir = rig.volume(inner, "d");
    let refused = [0, outer, inner, heir, other].map(|volume| rig.old_mount(volume).err());
    assert_eq!(refused, [true, true, true, true, false].map(|is| is.then_some(Errno::EPERM)));
}

#[test]
fn a_malformed_acl_changes_nothing() {
    let mut rig = Rig::production().upgraded(RULES_0_3);
    rig.ask(Kind::AllowAcls(0));
    let file = rig.file(ROOT, "f");
    let before = rig.attr(file);
    let wrong: [&[u8]; 6] = [
        &[1, 4],
        &[4, 1, 32],
        &[1, 2, 4, 32],
        &[1, 1, 4, 16, 32],
        &[1, 4, 16, 16, 32],
        &[1, 3, 4, 16, 32],
    ];
    for value in wrong.map(acl).into_iter().chain([vec![1, 0, 0, 0], acl(&EXTENDED)[..40].to_vec()])
    {
        assert_eq!(rig.set_acl(file, false, value), Err(Errno::EINVAL));
    }
    let long = [&[1][..], &[2; 508], &[4, 16, 32]].concat();
    assert_eq!(rig.set_acl(file, false, acl(&long)), Err(Errno::ENOSPC));
    assert_eq!(rig.set_acl(file, true, acl(&EXTENDED)), Err(Errno::EACCES));
    assert_eq!(rig.attr(file), before);
}
