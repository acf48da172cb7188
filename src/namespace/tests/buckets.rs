//! What the masters allow to the user of an export at a bucket, whatever its gateway sends.

use super::*;
use mooseng_core::posix::RULES_0_5;
use mooseng_core::posix::objects::{SETTINGS, UPLOADS};
use prost::Message;

const ANN: u32 = 1001;
const EVE: u32 = 1002;

impl Rig {
    fn dir_of_user(&mut self, parent: u64, name: &str, uid: u32) -> u64 {
        let inode = self.mkdir(parent, name);
        let set = pb::SetattrOp { inode, mode: Some(0o755), uid: Some(uid), ..Default::default() };
        self.op(Op::Setattr(set)).unwrap();
        inode
    }

    fn become_user(&mut self, uid: u32) {
        let all_as = Some(pb::Owner { uid, gid: uid });
        self.enter(uid.into(), pb::Grant { all_as, ..Default::default() });
    }
}

#[test]
fn only_the_owner_stores_a_setting_and_only_in_its_own_name() {
    let mut rig = Rig::production().upgraded(RULES_0_5);
    let bucket = rig.dir_of_user(ROOT, "bucket", ANN);
    let store = |rig: &mut Rig, uid| {
        let value = pb::BucketSetting { bucket, uid, ..Default::default() }.encode_to_vec().into();
        let name = format!("{SETTINGS}lifecycle").into();
        rig.op(Op::Setxattr(pb::SetxattrOp { inode: bucket, name, value, flags: 0 })).err()
    };
    rig.become_user(EVE);
    assert_eq!([EVE, ANN].map(|uid| store(&mut rig, uid)), [Some(Errno::EPERM); 2]);
    rig.become_user(ANN);
    assert_eq!([0, EVE].map(|uid| store(&mut rig, uid)), [Some(Errno::EPERM); 2]);
    assert_eq!(store(&mut rig, ANN), None);
}

#[test]
fn a_user_begins_uploads_only_for_a_directory_of_the_bucket_that_it_may_write() {
    let mut rig = Rig::production().upgraded(RULES_0_5);
    let bucket = rig.dir_of_user(ROOT, "bucket", 0);
    let own = rig.dir_of_user(bucket, "ann", ANN);
    let foreign = rig.dir_of_user(bucket, "eve", EVE);
    let outside = rig.dir_of_user(ROOT, "outside", ANN);
    rig.become_user(ANN);
    let mut begin = |upload_for, uid| {
        let create = CreateOp {
            parent: bucket,
            name: UPLOADS.into(),
            inode: rig.next_inode,
            kind: FileKind::Directory.into(),
            origin: pb::Origin::Upload.into(),
            mode: 0o700,
            uid,
            gid: uid,
            upload_for,
            ..Default::default()
        };
        rig.next_inode += 1;
        rig.op(Op::Create(create)).err()
    };
    assert_eq!(begin(foreign, ANN), Some(Errno::EACCES));
    assert_eq!(begin(outside, ANN), Some(Errno::ESTALE));
    assert_eq!(begin(own, EVE), Some(Errno::EPERM));
    assert_eq!(begin(own, ANN), None);
}
