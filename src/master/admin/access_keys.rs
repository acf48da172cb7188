//! The administrator's calls about the keys of access for S3.

use super::failure::Failure;
use super::{access, vet_rules};
use crate::Shared;
use crate::access::authority;
use mooseng_core::errno::Errno;
use mooseng_core::limits::SECRET_RELIED_ON;
use mooseng_core::pb::{self, access_cmd::Kind};
use mooseng_core::posix::Feature;
use mooseng_core::posix::objects::{KEY_BYTES_MAX, KEY_ID_BYTES_MAX};
use mooseng_namespace::tables::AccessKeys;
use mooseng_tables::View;

/// All keys, without their secrets.
pub(super) fn list(shared: &Shared, view: &View) -> Result<pb::AccessReply, Failure> {
    let mut access_keys = access::rows::<AccessKeys>(shared, view, &Vec::new())?;
    access_keys.iter_mut().for_each(|key| key.secret.clear());
    Ok(pb::AccessReply { access_keys, ..Default::default() })
}

/// Adds a key that the caller has drawn, so that a repeated call makes no second one.
pub(super) async fn add(shared: &Shared, key: pb::AccessKeyRow) -> Result<(), Failure> {
    vet_rules(shared, Feature::Objects)?;
    if key.limit.is_some() {
        vet_rules(shared, Feature::BucketSettings)?;
    }
    vet_key(&key)?;
    let id = key.id.clone();
    let export = pb::clip(&key.export, 64);
    let outcome = authority::propose(shared, Kind::AddAccessKey(key)).await?;
    Errno::check(outcome.errno).map_err(|errno| match errno {
        Errno::ENOENT => Failure::not_found(format!("there is no export {export}: see `mooseng export list`")),
        Errno::EPERM => Failure::not_now(format!(
            "export {export} is open, so any machine could read the secret: create an export without --open"
        )),
        Errno::EEXIST => Failure::not_now(format!(
            "an access key with the id {id} already exists: revoke it, or choose another id"
        )),
        Errno::ENOSPC => Failure::not_now(
            "the cluster has reached the maximum number of S3 access keys: revoke one"
        ),
        other => Failure::errno("the access key", other),
    })
}

/// The lengths are those that MinIO accepts. A signature has no way to quote an id.
fn vet_key(key: &pb::AccessKeyRow) -> Result<(), Failure> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    let is_printable = |byte: u8| (b' '..=b'~').contains(&byte);
    let limit = key.limit.clone().unwrap_or_default();
    let why = if !(3..=KEY_ID_BYTES_MAX).contains(&key.id.len()) || !key.id.bytes().all(is_plain) {
        "an access key id must be 3 to 128 characters long, using only letters, digits and - _ . @"
    } else if !(8..=128).contains(&key.secret.len()) || !key.secret.bytes().all(is_printable) {
        "a secret key must be 8 to 128 printable ASCII characters"
    } else if limit.bucket.len() > 63 || limit.prefix.len() > KEY_BYTES_MAX {
        "a bucket name is limited to 63 bytes, and a prefix to 1024 bytes"
    } else {
        return Ok(());
    };
    Err(Failure::invalid(why))
}

/// Returns when no gateway accepts the key any more.
pub(super) async fn revoke(shared: &Shared, id: String) -> Result<(), Failure> {
    vet_rules(shared, Feature::Objects)?;
    let unknown =
        format!("there is no S3 access key {}: see `mooseng s3 key list`", pb::clip(&id, 64));
    if authority::propose(shared, Kind::RevokeAccessKey(id)).await?.errno != 0 {
        return Err(Failure::not_found(unknown));
    }
    tokio::time::sleep(SECRET_RELIED_ON * 11 / 10).await;
    Ok(())
}
