//! `mooseng s3 buckets` and `mooseng s3 release`, which use an export's credential as a gateway does.

use mooseng_core::errno::Errno;
use mooseng_objects::{Error, Exposure, Rights, Setting, Store};
use mooseng_process::config::Config;
use mooseng_process::fail::Fail;
use serde::Serialize;
use std::path::Path;

/// What a bucket shows to anonymous clients, and whether its objects can expire.
#[derive(Serialize)]
pub struct BucketAudit {
    /// The file with the credential of its export.
    pub credential: String,
    /// Its name.
    pub bucket: String,
    /// Whether it has the ACL public-read.
    pub public_acl: bool,
    /// Whether its policy allows anything.
    pub public_policy: bool,
    /// The number of objects with an ACL public-read of their own; `None` if none was found,
    /// but the export's user may not list all directories.
    pub public_objects: Option<u64>,
    /// Whether it has lifecycle rules.
    pub lifecycle: bool,
    /// Whether its volume has claimed the public URLs of its name.
    pub owns_url: bool,
}

impl BucketAudit {
    /// Whether anything in it is public, or may be.
    pub fn may_be_public(&self) -> bool {
        self.public_acl || self.public_policy || self.public_objects != Some(0)
    }
}

/// Runs a command with the export of a credential file.
fn with_export<T>(
    config_file: Option<&Path>,
    credential: &Path,
    command: impl AsyncFnOnce(&Store) -> Result<T, Error>,
) -> Result<T, Fail> {
    let limits = Config::load(config_file)?.limits.limits()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.map_err(Fail::runtime)?.block_on(async {
        let store = super::connect(credential, &limits, "mooseng s3").await?;
        let outcome = command(&store).await;
        // Every change is durable by now, and the masters end a session that stays.
        let _ = store.client().shutdown().await;
        outcome.map_err(|error| match error {
            Error::Failed(Errno::EOPNOTSUPP) => {
                Fail::new("some masters are too old for this: upgrade all of them")
            }
            error => Fail::at(credential, error),
        })
    })
}

async fn audit(store: &Store, credential: &Path, name: &str) -> Result<BucketAudit, Error> {
    let bucket = store.bucket(name, &Rights::Export).await?;
    let Exposure { by_acl, by_policy, objects, is_complete } = bucket.exposure(usize::MAX).await?;
    Ok(BucketAudit {
        credential: credential.to_string_lossy().into_owned(),
        bucket: name.to_owned(),
        public_acl: by_acl,
        public_policy: by_policy,
        public_objects: (is_complete || objects > 0).then_some(objects),
        lifecycle: bucket.setting(Setting::Lifecycle).await?.is_some(),
        owns_url: store.has_claimed(name).await?,
    })
}

/// All buckets of an export. This lists every object.
pub fn buckets(config_file: Option<&Path>, credential: &Path) -> Result<Vec<BucketAudit>, Fail> {
    with_export(config_file, credential, async |store| {
        let mut all = Vec::new();
        for (name, _) in store.buckets(&Rights::Export).await? {
            match audit(store, credential, &name).await {
                Err(Error::NoSuchBucket) => {}
                found => all.push(found?),
            }
        }
        Ok(all)
    })
}

/// Gives up the public URLs of a bucket's name. Fails if the export's volume does not own them.
pub fn release(config_file: Option<&Path>, credential: &Path, bucket: &str) -> Result<(), Fail> {
    if !mooseng_objects::is_bucket_name(bucket) {
        return Err(Fail::usage(format!("{bucket:?}: name a bucket, such as photos")));
    }
    match with_export(config_file, credential, async |store| store.release_urls(bucket).await)? {
        true => Ok(()),
        false => Err(Fail::at(
            credential,
            format!(
                "its volume does not own the public URLs of {bucket}: name the owner's credential"
            ),
        )),
    }
}
