//! The administrator's calls about the keys of access for S3.

use super::failure::Failure;
use super::{access, vet_rules};
use crate::Shared;
use crate::access::authority;
use mooseng_core::errno::Errno;
use mooseng_core::limits::SECRET_RELIED_ON;
use mooseng_core::pb::{self, access_cmd::Kind};
use mooseng_core::posix::Feature;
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
    let is_fit = |text: &str| {
        (16..=64).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_alphanumeric())
    };
    if !is_fit(&key.id) || !is_fit(&key.secret) {
        return Err(Failure::invalid(
            "the id and the secret of a key have 16 to 64 letters and digits",
        ));
    }
    let export = pb::clip(&key.export, 64);
    let outcome = authority::propose(shared, Kind::AddAccessKey(key)).await?;
    Errno::check(outcome.errno).map_err(|errno| match errno {
        Errno::ENOENT => Failure::not_found(format!("there is no export {export}: see `mooseng export list`")),
        Errno::EPERM => Failure::not_now(format!(
            "export {export} is open, so any machine could read the secret: create an export without --open"
        )),
        Errno::ENOSPC => Failure::not_now("the cluster has all the S3 keys that it can have: revoke one"),
        other => Failure::errno("the key", other),
    })
}

/// Returns when no gateway accepts the key any more.
pub(super) async fn revoke(shared: &Shared, id: String) -> Result<(), Failure> {
    vet_rules(shared, Feature::Objects)?;
    let unknown = format!("there is no S3 key {}: see `mooseng s3 key list`", pb::clip(&id, 64));
    if authority::propose(shared, Kind::RevokeAccessKey(id)).await?.errno != 0 {
        return Err(Failure::not_found(unknown));
    }
    tokio::time::sleep(SECRET_RELIED_ON * 11 / 10).await;
    Ok(())
}
