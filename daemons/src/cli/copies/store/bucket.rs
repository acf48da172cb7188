//! An S3 bucket as a store, through the crate `object_store`.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use mooseng_offsite::store::{Failure, Store};
use mooseng_process::fail::Fail;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting, Checksum};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::path::Path as Name;
use object_store::prefix::PrefixStore;
use object_store::{
    ClientConfigKey, Error, ObjectStore, ObjectStoreExt, PutMode, PutPayload, RetryConfig,
};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// With one of these variables the library's own HTTP client is used, which obeys them.
const LIBRARY_VARIABLES: [&str; 4] =
    ["AWS_TIMEOUT", "AWS_PROXY_URL", "AWS_ALLOW_INVALID_CERTIFICATES", "AWS_HTTP2_ONLY"];
/// The deadline of a request of that client. Two packs need nine minutes over a link of 1 Mbit/s.
const LIBRARY_TIMEOUT: &str = "15min";

type Objects = PrefixStore<AmazonS3>;

/// A bucket with a prefix. It learns from refusals what the server wants of a write.
pub(in crate::cli::copies) struct Bucket {
    plain: Objects,
    /// The same with a checksum on each write, which Object Lock needs and some servers refuse.
    with_checksums: Objects,
    needs_checksums: AtomicBool,
    refuses_conditions: AtomicBool,
    pub url: String,
}

impl Bucket {
    /// `rest` follows `s3://`. Sends no request.
    pub fn open(rest: &str) -> Result<Bucket, Fail> {
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if bucket.is_empty() || !bucket.chars().all(is_plain) {
            return Err(Fail::usage(
                "an S3 location must have the form s3://BUCKET/PREFIX; set the server's address in \
                 AWS_ENDPOINT_URL, and the access key in AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY",
            ));
        }

        let bad = |why: &dyn std::fmt::Display| Fail::usage(format!("s3://{rest}: {why}"));
        let builder = builder(bucket).map_err(|why| bad(&why))?;
        let prefix = Name::parse(prefix).map_err(|error| bad(&error))?;
        let build = |builder: AmazonS3Builder| {
            builder.build().map(|it| PrefixStore::new(it, prefix.clone())).map_err(|it| bad(&it))
        };
        Ok(Bucket {
            plain: build(builder.clone())?,
            with_checksums: build(builder.with_checksum_algorithm(Checksum::SHA256))?,
            needs_checksums: false.into(),
            refuses_conditions: false.into(),
            url: format!("s3://{bucket}/{prefix}").trim_end_matches('/').to_owned(),
        })
    }

    /// The length of an object, bytes.
    pub async fn len(&self, name: &str) -> Result<u64, Failure> {
        Ok(self.plain.head(&name.into()).await.map_err(|error| failure(&error))?.size)
    }

    /// Runs a write, and again with checksums if the server asks for those.
    pub async fn write<'a, F: Future<Output = Result<(), Error>>>(
        &'a self,
        write: impl Fn(&'a Objects) -> F,
    ) -> Result<(), Error> {
        if !self.needs_checksums.load(Relaxed) {
            match write(&self.plain).await {
                Err(error) if wants_checksum(&error) => self.needs_checksums.store(true, Relaxed),
                other => return other,
            }
        }
        write(&self.with_checksums).await
    }
}

fn builder(bucket: &str) -> Result<AmazonS3Builder, String> {
    // Longer outages are a matter for `Retrying`. These few attempts keep a listing or an upload of many
    // requests from beginning again.
    let retry =
        RetryConfig { max_retries: 3, retry_timeout: Duration::from_secs(5), ..Default::default() };
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true)
        .with_retry(retry);

    let get = |setting| builder.get_config_value(&setting).filter(|value| !value.is_empty());
    // Without keys the crate would ask the metadata service of a cloud for some.
    if get(Setting::AccessKeyId).is_none() || get(Setting::SecretAccessKey).is_none() {
        return Err("no S3 access key: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".into());
    }
    if let Some(endpoint) = get(Setting::S3Endpoint).or(get(Setting::Endpoint)) {
        let endpoint =
            if endpoint.contains("://") { endpoint } else { format!("https://{endpoint}") };
        let uri = endpoint.parse::<hyper::Uri>();
        if !uri.is_ok_and(|it| matches!(it.scheme_str(), Some("http" | "https"))) {
            return Err("AWS_ENDPOINT_URL is not a valid URL: use https://HOST:PORT".into());
        }
        // The objects are encrypted and authenticated, so plain HTTP reveals only their names.
        builder = builder.with_allow_http(true).with_config(Setting::S3Endpoint, endpoint);
    }

    let is_set = |name: &&str| std::env::var_os(name).is_some();
    if !LIBRARY_VARIABLES.iter().any(is_set) {
        builder = builder.with_http_connector(super::http::Client::new()?);
    } else if !is_set(&"AWS_TIMEOUT") {
        builder = builder.with_config(Setting::Client(ClientConfigKey::Timeout), LIBRARY_TIMEOUT);
    }
    Ok(builder)
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |it| it.source())
}

/// What the server has answered, which the library offers only as text.
struct Refusal {
    text: String,
}

impl Refusal {
    fn of(error: &Error) -> Refusal {
        Refusal { text: causes(error).last().map(ToString::to_string).unwrap_or_default() }
    }

    fn status(&self) -> Option<u16> {
        self.text.split_once("status code: ")?.1.get(..3)?.parse().ok()
    }

    fn element(&self, name: &str) -> Option<&str> {
        Some(self.text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
    }

    /// The cause in one sentence, with the remedy.
    fn with(&self, remedy: &str) -> String {
        let cause = self.element("Message").or(self.element("Code")).unwrap_or(&self.text);
        format!("{:.300}; {remedy}", cause.trim_end_matches(['.', ':', ' ']))
    }
}

fn wants_checksum(error: &Error) -> bool {
    let refusal = Refusal::of(error);
    let text = refusal.text.to_lowercase();
    refusal.status() == Some(400) && ["checksum", "md5"].iter().any(|word| text.contains(word))
}

fn lacks_conditions(error: &Error) -> bool {
    matches!(error, Error::NotImplemented { .. }) || Refusal::of(error).status() == Some(501)
}

/// Sorts an error by whether waiting helps, and whether other objects are affected.
pub(in crate::cli::copies) fn failure(error: &Error) -> Failure {
    let refusal = Refusal::of(error);
    let other = |remedy| Failure::Other(refusal.with(remedy));
    let check = "check the S3 server and the network connection, then run the command again";
    let transport = causes(error).find_map(|cause| cause.downcast_ref::<HttpError>());
    match (refusal.element("Code").unwrap_or_default(), refusal.status()) {
        ("NoSuchBucket", _) => other("create the bucket, or check its name"),
        _ if matches!(error, Error::NotFound { .. }) => Failure::Missing,
        // A concurrent request has spoilt this one, and nothing was written.
        ("ConditionalRequestConflict" | "OperationAborted", _) => {
            Failure::Busy(refusal.with(check))
        }
        _ if matches!(error, Error::AlreadyExists { .. }) => Failure::Exists,
        (code, status)
            if code.contains("Full") || code.contains("Quota") || status == Some(507) =>
        {
            Failure::Full(refusal.with("free up space in the bucket"))
        }
        ("RequestTimeTooSkewed", _) => other("correct this machine's clock"),
        ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken", _) => {
            other("check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
        }
        ("AuthorizationHeaderMalformed" | "PermanentRedirect", _) => {
            other("set AWS_REGION to the bucket's region")
        }
        ("InvalidObjectState", _) => {
            Failure::Withheld(refusal.with("restore the object from the provider's archive"))
        }
        (_, Some(403)) => Failure::Withheld(refusal.with("check the bucket's permissions")),
        // The object has become shorter than it was listed.
        (_, Some(416)) => Failure::Unreadable(refusal.with(check)),
        (_, Some(501 | 505)) => other(check),
        ("RequestTimeout" | "IncompleteBody" | "SlowDown" | "InternalError", _)
        | (_, Some(408 | 429 | 500..)) => Failure::Busy(refusal.with(check)),
        (_, None) if refusal.text.contains("invalid peer certificate") => other(
            "set AWS_CA_BUNDLE to the server's certificate or its CA certificate; the server's \
             certificate must be valid for the host in AWS_ENDPOINT_URL",
        ),
        _ if transport.is_some_and(|it| it.kind() != HttpErrorKind::InvalidRequest) => {
            Failure::Unreachable(refusal.with(check))
        }
        _ => other(check),
    }
}

#[async_trait]
impl Store for Bucket {
    async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure> {
        let name = &Name::from(name);
        let payload = &PutPayload::from_iter(parts);
        let put = |mode: PutMode| {
            self.write(move |objects| {
                let options = mode.clone().into();
                async move { objects.put_opts(name, payload.clone(), options).await.map(drop) }
            })
        };

        // The condition keeps a sender of version 0.5.0 from being overwritten. Later ones use ballots.
        if !self.refuses_conditions.load(Relaxed) {
            match put(PutMode::Create).await {
                Err(error) if lacks_conditions(&error) => {
                    self.refuses_conditions.store(true, Relaxed)
                }
                other => return other.map_err(|error| failure(&error)),
            }
        }
        put(PutMode::Overwrite).await.map_err(|error| failure(&error))
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        self.plain.get_range(&name.into(), range).await.map_err(|error| failure(&error))
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>, Failure> {
        let folder = Name::from(folder);
        let listing = match after {
            "" => self.plain.list(Some(&folder)),
            _ => self.plain.list_with_offset(Some(&folder), &after.into()),
        };
        let listed = listing.map_ok(|object| (object.location.into(), object.size));
        listed.try_collect().await.map_err(|error| match failure(&error) {
            Failure::Missing => Failure::Other(Refusal::of(&error).with("check the bucket's name")),
            other => other,
        })
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        match self.plain.delete(&name.into()).await.map_err(|error| failure(&error)) {
            Err(Failure::Missing) => Ok(()),
            other => other,
        }
    }
}
