//! A bucket or a directory as a store, through the crate `object_store`.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use mooseng_offsite::store::{Failure, Store};
use mooseng_process::fail::Fail;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Name;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, Error, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

/// The deadline of a request. Two packs need nine minutes over a link of 1 Mbit/s.
const TIMEOUT: &str = "15min";
/// The deadline of a page of a listing. Each command begins with one, and so soon notices a silent server.
const PAGE_TIME: Duration = Duration::from_secs(60);

/// A store outside of the cluster.
pub(super) struct Outside {
    pub objects: Box<dyn ObjectStore>,
    /// Its directory, if it is one.
    pub dir: Option<PathBuf>,
    /// Its URL or absolute path.
    pub place: String,
}

impl Outside {
    /// Sends no request. A directory must exist, so that an unmounted disk does not look like a new store.
    pub fn open(text: &str) -> Result<Outside, Fail> {
        match text.split_once("://") {
            None => Outside::directory(text.as_ref()),
            Some(("file", path)) => Outside::directory(path.as_ref()),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => Outside::bucket(rest),
            Some(_) => Err(Fail::usage(
                "a store is a directory or s3://BUCKET/PREFIX; the address of an S3 server goes into AWS_ENDPOINT_URL",
            )),
        }
    }

    fn directory(path: &Path) -> Result<Outside, Fail> {
        let bad = |why: &dyn std::fmt::Display| {
            Fail::usage(format!(
                "{}: {why}; name a directory that exists, or s3://BUCKET/PREFIX",
                path.display()
            ))
        };
        let dir = path.join(".").canonicalize().map_err(|error| bad(&error))?;
        let objects = LocalFileSystem::new_with_prefix(&dir).map_err(|error| bad(&error))?;
        let place = dir.to_string_lossy().into_owned();
        Ok(Outside { objects: Box::new(objects.with_fsync(true)), dir: Some(dir), place })
    }

    fn bucket(rest: &str) -> Result<Outside, Fail> {
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if bucket.is_empty() || !bucket.chars().all(is_plain) {
            return Err(Fail::usage(
                "a store is named s3://BUCKET/PREFIX; the server's address goes into AWS_ENDPOINT_URL, and its keys into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }
        let bad = |why: &dyn std::fmt::Display| Fail::usage(format!("s3://{rest}: {why}"));
        let mut builder =
            AmazonS3Builder::from_env().with_bucket_name(bucket).with_disable_bulk_delete(true);
        let get = |setting| builder.get_config_value(&setting).filter(|value| !value.is_empty());
        // Without keys the crate would ask the metadata service of a cloud for some.
        if get(Setting::AccessKeyId).is_none() || get(Setting::SecretAccessKey).is_none() {
            return Err(bad(
                &"the store needs keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            ));
        }
        if let Some(endpoint) = get(Setting::S3Endpoint).or(get(Setting::Endpoint)) {
            let endpoint =
                if endpoint.contains("://") { endpoint } else { format!("https://{endpoint}") };
            if !endpoint
                .parse::<hyper::Uri>()
                .is_ok_and(|it| matches!(it.scheme_str(), Some("http" | "https")))
            {
                return Err(bad(&"AWS_ENDPOINT_URL is no address such as https://HOST:PORT"));
            }
            // The objects are encrypted and authenticated, so plain HTTP reveals only their names.
            builder = builder.with_allow_http(true).with_config(Setting::S3Endpoint, endpoint);
        }
        if std::env::var_os("AWS_TIMEOUT").is_none() {
            builder = builder.with_config(Setting::Client(ClientConfigKey::Timeout), TIMEOUT);
        }
        let prefix = Name::parse(prefix).map_err(|error| bad(&error))?;
        let place = format!("s3://{bucket}/{prefix}").trim_end_matches('/').to_owned();
        let objects = PrefixStore::new(builder.build().map_err(|error| bad(&error))?, prefix);
        Ok(Outside { objects: Box::new(objects), dir: None, place })
    }

    /// Removes the files that killed senders have left in a directory, for manifests up to this number.
    pub fn remove_unfinished(&self, upto: u64) {
        let folders = self.dir.iter().flat_map(|dir| ["packs", "copies"].map(|it| dir.join(it)));
        for entry in folders.flat_map(|it| it.read_dir()).flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let number = name.get(..10).and_then(|digits| digits.parse::<u64>().ok());
            if name.contains('#') && number.is_some_and(|number| number <= upto) {
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }
}

fn innermost(error: &Error) -> &(dyn std::error::Error + 'static) {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |it| it.source()).last().unwrap_or(first)
}

fn kind(error: &Error) -> Option<ErrorKind> {
    innermost(error).downcast_ref::<std::io::Error>().map(std::io::Error::kind)
}

/// The cause of an error in one sentence, with the remedy.
fn explain(error: &Error) -> Failure {
    let cause = innermost(error).to_string();
    let element = |name: &str| Some(cause.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let remedy = match (element("Code").unwrap_or_default(), kind(error)) {
        (_, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded)) => "make room there",
        (code, _) if code.contains("Full") || code.contains("Quota") => "make room there",
        ("NoSuchBucket", _) => "create the bucket, or check its name",
        ("NotImplemented", _) => {
            "if the server has no conditional writes, set AWS_CONDITIONAL_PUT=disabled"
        }
        ("RequestTimeTooSkewed", _) => "set this machine's clock",
        ("AccessDenied", _) | (_, Some(ErrorKind::PermissionDenied)) => {
            "check the permissions in the store"
        }
        ("InvalidAccessKeyId" | "SignatureDoesNotMatch", _) => {
            "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        }
        ("AuthorizationHeaderMalformed" | "PermanentRedirect", _) => {
            "set AWS_REGION to that of the bucket"
        }
        _ => "check the store and the way to it, and repeat the command",
    };
    let cause = element("Message").or(element("Code")).unwrap_or(&cause).trim_end_matches('.');
    Failure::Other(format!("{cause:.300}; {remedy}"))
}

pub(super) fn failure(error: Error) -> Failure {
    match error {
        Error::NotFound { .. } if !error.to_string().contains("NoSuchBucket") => Failure::Missing,
        Error::AlreadyExists { .. } => Failure::Exists,
        _ => explain(&error),
    }
}

#[async_trait]
impl Store for Outside {
    async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure> {
        let name = &Name::from(name);
        let payload = PutPayload::from_iter(parts);
        let Err(error) = self.objects.put_opts(name, payload.clone(), PutMode::Create.into()).await
        else {
            return Ok(());
        };
        // Some servers have no conditional writes, and exFAT has no hard links.
        let lacks_links =
            matches!(kind(&error), Some(ErrorKind::PermissionDenied | ErrorKind::Unsupported));
        if !(matches!(error, Error::NotImplemented { .. }) || lacks_links) {
            return Err(failure(error));
        }
        match self.objects.head(name).await.map_err(failure) {
            Ok(_) => Err(Failure::Exists),
            Err(Failure::Missing) => {
                self.objects.put(name, payload).await.map(drop).map_err(failure)
            }
            Err(other) => Err(other),
        }
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        self.objects.get_range(&name.into(), range).await.map_err(failure)
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, Failure> {
        let silent =
            |_| Failure::Other("the store does not answer; check it and the way to it".to_owned());
        let mut listing = self.objects.list(Some(&folder.into()));
        let mut all = Vec::new();
        while let Some(next) = timeout(PAGE_TIME, listing.next()).await.map_err(silent)? {
            let object = next.map_err(|error| explain(&error))?;
            all.push((object.location.into(), object.size));
        }
        Ok(all)
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        match self.objects.delete(&name.into()).await.map_err(failure) {
            Err(Failure::Missing) => Ok(()),
            other => other,
        }
    }
}
