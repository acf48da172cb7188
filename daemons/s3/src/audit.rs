//! Shows and checks what is public: `mooseng s3 buckets`, `mooseng s3 release`, and a gateway's start.

use mooseng_core::errno::Errno;
use mooseng_objects::{Error, Exposure, Rights, Setting, Store, UrlConflict};
use mooseng_process::config::Config;
use mooseng_process::fail::Fail;
use serde::Serialize;
use std::path::{Path, PathBuf};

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
    /// Whether its volume owns the public URLs of its name, among the exports that were named.
    pub owns_url: bool,
}

impl BucketAudit {
    /// Whether anything in it is public, or may be.
    pub fn may_be_public(&self) -> bool {
        self.public_acl || self.public_policy || self.public_objects != Some(0)
    }
}

/// Runs a command with the exports of these credential files, as one gateway would have them.
fn with_exports<T>(
    config_file: Option<&Path>,
    credentials: &[PathBuf],
    command: impl AsyncFnOnce(&[Store]) -> Result<T, Fail>,
) -> Result<T, Fail> {
    let limits = Config::load(config_file)?.limits.limits()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.map_err(Fail::runtime)?.block_on(async {
        let mut stores = Vec::new();
        let outcome = async {
            for credential in credentials {
                stores.push(super::connect(credential, &limits, "mooseng s3").await?);
            }
            command(&Store::join(stores.clone())).await
        };
        let outcome = outcome.await;

        for store in &stores {
            // Every change is durable by now, and the masters end a session that stays.
            let _ = store.client().shutdown().await;
        }
        outcome
    })
}

fn failure(credential: &Path, error: Error) -> Fail {
    match error {
        Error::Failed(Errno::EOPNOTSUPP) => {
            Fail::new("some masters are too old for this command: upgrade all of them")
        }
        error => Fail::at(credential, error),
    }
}

/// Refuses the exports of a gateway if serving them together would change the owner of a public URL.
pub(super) async fn admit_exports(stores: &[Store], credentials: &[PathBuf]) -> Result<(), Fail> {
    let Some(first) = stores.first() else { return Ok(()) };
    let conflicts = first.admit_exports().await.map_err(|error| {
        Fail::new(format!("cannot compare the public buckets of the exports: {error}"))
    })?;
    if conflicts.is_empty() {
        return Ok(());
    }

    let lines = conflicts.iter().map(|UrlConflict { bucket, exports }| {
        let [one, other] = exports.map(|at| credentials[at].display());
        format!("\n  {bucket}: {one} and {other}")
    });
    Err(Fail::new(format!(
        "two volumes have public buckets with the same name, and a gateway can serve only one of \
         them:{}\nKeep them on separate gateways, or make one of the buckets private and run \
         `mooseng s3 release CREDENTIAL BUCKET`",
        String::from_iter(lines)
    )))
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
        owns_url: store.owns_urls(name).await?,
    })
}

/// All buckets of these exports. This lists every object.
pub fn buckets(
    config_file: Option<&Path>,
    credentials: &[PathBuf],
) -> Result<Vec<BucketAudit>, Fail> {
    with_exports(config_file, credentials, async |stores| {
        let mut all = Vec::new();
        for (store, credential) in stores.iter().zip(credentials) {
            let failed = |error| failure(credential, error);
            for (name, _) in store.buckets(&Rights::Export).await.map_err(failed)? {
                match audit(store, credential, &name).await {
                    Err(Error::NoSuchBucket) => {}
                    found => all.push(found.map_err(failed)?),
                }
            }
        }
        Ok(all)
    })
}

/// Gives up the public URLs of a bucket's name. Fails if the export's volume does not own them.
pub fn release(config_file: Option<&Path>, credential: &Path, bucket: &str) -> Result<(), Fail> {
    if !mooseng_objects::is_bucket_name(bucket) {
        return Err(Fail::usage(format!("{bucket:?}: specify a bucket name, such as photos")));
    }
    let release = async |stores: &[Store]| {
        stores[0].release_urls(bucket).await.map_err(|error| failure(credential, error))
    };
    match with_exports(config_file, &[credential.to_owned()], release)? {
        true => Ok(()),
        false => Err(Fail::at(
            credential,
            format!(
                "its volume does not own the public URLs of {bucket}: specify the owner's \
                 credential"
            ),
        )),
    }
}
