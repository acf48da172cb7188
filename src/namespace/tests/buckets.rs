//! What the masters allow to the user of an export at a bucket, whatever its gateway sends.

use super::*;
use crate::tables::{PrivateKeyCounts, PrivateKeys};
use mooseng_core::posix::objects::{ABOUT, SETTINGS, UPLOADS};
use mooseng_core::posix::{RULES_0_5, RULES_0_6};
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

    fn configure(
        &mut self,
        inode: u64,
        setting: pb::S3Setting,
        value: &impl Message,
    ) -> Option<Errno> {
        let value = Some(value.encode_to_vec().into());
        let op = pb::ConfigureOp { inode, setting: setting.into(), value, ..Default::default() };
        self.op(Op::Configure(op)).err()
    }

    /// Claims or releases the public URLs of a name in the root.
    fn set_claim(&mut self, bucket: &str, claims: bool) -> Option<Errno> {
        let op = pb::ConfigureOp {
            inode: ROOT,
            setting: pb::S3Setting::PublicUrl.into(),
            value: claims.then(Default::default),
            bucket: bucket.to_owned(),
            ..Default::default()
        };
        self.op(Op::Configure(op)).err()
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

#[test]
fn a_writer_changes_tags_but_publishes_neither_way() {
    let mut rig = Rig::production().upgraded(RULES_0_6);
    let bucket = rig.dir_of_user(ROOT, "bucket", ANN);
    let set = pb::SetattrOp { inode: bucket, mode: Some(0o777), ..Default::default() };
    rig.op(Op::Setattr(set)).unwrap();

    // Gateways and mounts of version 0.5.0 write the whole description.
    let publish = |rig: &mut Rig| {
        let value = pb::About { public: bucket, ..Default::default() }.encode_to_vec().into();
        let whole = pb::SetxattrOp { inode: bucket, name: ABOUT.into(), value, flags: 0 };
        let acl = pb::CannedAcl { public: bucket, ..Default::default() };
        [rig.op(Op::Setxattr(whole)).err(), rig.configure(bucket, pb::S3Setting::Acl, &acl)]
    };
    rig.become_user(EVE);
    assert_eq!(publish(&mut rig), [Some(Errno::EPERM); 2]);
    assert_eq!(rig.configure(bucket, pb::S3Setting::Tags, &pb::TagSet::default()), None);
    rig.become_user(ANN);
    assert_eq!(publish(&mut rig), [None; 2]);

    for (uid, refusal) in [(0, Some(Errno::EPERM)), (ANN, None)] {
        let rules = pb::BucketSetting { uid, ..Default::default() };
        assert_eq!(rig.configure(bucket, pb::S3Setting::Lifecycle, &rules), refusal);
    }
}

#[test]
fn a_claim_needs_a_bucket_and_the_new_rules_and_outlives_the_bucket() {
    let mut rig = Rig::production().upgraded(RULES_0_5);
    rig.mkdir(ROOT, "site");
    assert_eq!(rig.set_claim("site", true), Some(Errno::EOPNOTSUPP));

    rig.rules = RULES_0_6;
    assert_eq!(rig.set_claim("other", true), Some(Errno::ENOENT));
    assert_eq!(rig.set_claim("site", true), None);
    rig.op(Op::Rmdir(pb::RmdirOp { parent: ROOT, name: "site".into(), writer: 0 })).unwrap();
    assert_eq!(rig.rows::<crate::tables::PublicUrls>(), 1);
    assert_eq!([(); 2].map(|()| rig.set_claim("site", false)), [None, Some(Errno::ENOENT)]);
}

impl Rig {
    fn make_private(&mut self, bucket: u64, key: &str, inode: u64) -> Option<Errno> {
        let acl = pb::CannedAcl { is_private: true, ..Default::default() };
        let op = pb::ConfigureOp {
            inode,
            setting: pb::S3Setting::Acl.into(),
            value: Some(acl.encode_to_vec().into()),
            key: Some(pb::ObjectKey { bucket, key: key.to_owned() }),
            ..Default::default()
        };
        self.op(Op::Configure(op)).err()
    }
}

#[test]
fn a_private_key_must_lead_to_its_file() {
    let mut rig = Rig::production().upgraded(RULES_0_6);
    let bucket = rig.mkdir(ROOT, "site");
    let [own, _] = ["own", "other"].map(|name| rig.file(bucket, name));
    for key in ["other", "missing", "other/own"] {
        assert_eq!(rig.make_private(bucket, key, own), Some(Errno::ESTALE), "{key}");
    }
    assert_eq!(rig.rows::<PrivateKeys>(), 0);
}

#[test]
fn unused_private_keys_are_bounded_and_go_with_their_bucket() {
    let mut rig = Rig::production().upgraded(RULES_0_6);
    let bucket = rig.mkdir(ROOT, "site");
    for key in ["kept".to_owned()].into_iter().chain((0..100).map(|at| at.to_string())) {
        let file = rig.file(bucket, &key);
        assert_eq!(rig.make_private(bucket, &key, file), None);
        if key != "kept" {
            rig.unlink(bucket, &key, false).unwrap();
        }
    }
    assert!((5..=15).contains(&rig.rows::<PrivateKeys>()), "{}", rig.rows::<PrivateKeys>());

    let path = "site/kept".to_owned();
    let query = pb::ObjectQuery { inode: ROOT, path, with_settings: true, ..Default::default() };
    let found = rig.query(Query::Object(query)).result;
    let Some(pb::query_result::Result::Object(found)) = found else { panic!("{found:?}") };
    assert!(found.settings.is_some_and(|settings| settings.is_private));

    rig.unlink(bucket, "kept", false).unwrap();
    rig.op(Op::Rmdir(pb::RmdirOp { parent: ROOT, name: "site".into(), writer: 0 })).unwrap();
    let purge = pb::PurgeInodeCmd { inode: bucket, max_extents: 3, lingering: true };
    for _ in 0..10 {
        rig.apply(Kind::PurgeInode(purge));
    }
    assert_eq!([rig.rows::<PrivateKeys>(), rig.rows::<PrivateKeyCounts>()], [0, 0]);
}

/// A gateway of 0.5.0 names no key, so the masters cannot tell that the new object is not due.
#[test]
fn the_expiry_of_an_older_gateway_spares_a_replaced_object() {
    let mut rig = Rig::production().upgraded(RULES_0_6);
    let expiry = |rig: &Rig, inode| {
        Op::Object(pb::ObjectOp {
            parent: ROOT,
            name: "key".into(),
            action: pb::ObjectAction::Delete.into(),
            unchanged: Some(pb::Unchanged { inode, change: rig.attr(inode).unwrap().change }),
            ..Default::default()
        })
    };
    let old = rig.file(ROOT, "key");
    let late = expiry(&rig, old);
    rig.unlink(ROOT, "key", false).unwrap();
    let new = rig.file(ROOT, "key");

    assert_eq!(rig.op(late).unwrap_err(), Errno::ECANCELED);
    assert_eq!(rig.lookup(ROOT, "key"), Ok(new));

    rig.op(expiry(&rig, new)).unwrap();
    assert_eq!(rig.lookup(ROOT, "key"), Err(Errno::ENOENT));
}
