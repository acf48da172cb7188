//! Decides which requests are served, and from which export (invariant W4).

use super::answers::{Answer, custom};
use super::bodies::{Exchange, XML_BYTES_MAX};
use super::headers::{self, query, text};
use super::service::Service;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Uri};
use mooseng_core::errno::Errno;
use mooseng_objects::{Bucket, Error, Store};
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::host::{S3Host, VirtualHost};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{S3Request, S3Result, s3_error};
use std::sync::Arc;

/// Longest URL and headers of a request together, bytes.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// Longest life of a presigned URL, seconds, and by how much the clock of its maker may be ahead.
const PRESIGNED_SECONDS_MAX: i64 = 7 * 86_400;
const SKEW_SECONDS_MAX: i64 = 900;
/// What a public bucket allows without a signature.
const PUBLIC: &str = "GetObject HeadObject HeadBucket GetBucketLocation ListObjects ListObjectsV2";
/// What a URL with a signature of version 2 may do, which boto3 still makes. That does not cover
/// every part of a query.
const BY_OLD_URLS: &str = "GetObject HeadObject PutObject UploadPart DeleteObject";
/// The names in a query that the gateway knows, besides those with `x-`. s3s would take
/// `DELETE /bucket?other` for the deletion of the bucket, and `PUT /bucket/key?renameObject` for an
/// empty object.
const IN_QUERIES: &str = "acl attributes delete location tagging uploads versioning versions partNumber uploadId \
    continuation-token delimiter encoding-type key-marker marker part-number-marker prefix start-after upload-id-marker \
    version-id-marker";
/// The names that any query may have.
const IN_ALL_QUERIES: &str = "versionId AWSAccessKeyId Expires Signature content-md5 content-type";
/// What s3s makes of a change whose query fits no other operation, such as
/// `DELETE /bucket/key?acl`.
const FALLBACKS: &str = "PutObject CopyObject DeleteObject CreateBucket DeleteBucket";
/// Headers that only reads obey.
const OF_READS: &str = "content-range if-modified-since if-unmodified-since";
/// A request waits so long for the masters to admit it. SDKs give up after 60 s, and their request
/// must not take effect later.
const ADMITTED_WITHIN: std::time::Duration = std::time::Duration::from_secs(30);
/// How the headers of features begin that the gateway lacks, after `x-amz-`; and a value that asks
/// for nothing.
const LACKING: [(&str, &str); 12] = [
    ("bucket-object-lock", "false"),
    ("copy-source-server-side-encryption", ""),
    ("expected-bucket-owner", ""),
    ("grant-", ""),
    ("if-match-", ""),
    ("mfa", ""),
    ("object-lock", ""),
    ("server-side-encryption", ""),
    ("source-expected-bucket-owner", ""),
    ("storage-class", "STANDARD"),
    ("website-redirect", ""),
    ("write-offset", ""),
];

fn is_in(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it == word)
}

fn in_query(uri: &Uri, name: &str) -> Option<String> {
    query(uri).find(|(it, _)| it == name).map(|(_, value)| value)
}

/// The service for these exports. The host BUCKET.DOMAIN names a bucket.
pub fn service(stores: &[Store], mut domains: Vec<String>) -> S3Service {
    let mut builder = S3ServiceBuilder::new(Service);
    let mut config = S3Config::default();
    config.xml_max_body_size = XML_BYTES_MAX as usize;
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
    builder.set_auth(Gate(stores.to_vec()));
    builder.set_access(Gate(stores.to_vec()));
    domains.sort_by_key(|name| std::cmp::Reverse(name.len()));
    builder.set_host(Domains(domains));
    builder.build()
}

/// The longest one first.
struct Domains(Vec<String>);

impl S3Host for Domains {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        let name = host.split(':').next().unwrap_or(host).to_ascii_lowercase();
        let before = self.0.iter().find_map(|it| {
            name.strip_suffix(it).filter(|rest| rest.is_empty() || rest.ends_with('.'))
        });
        Ok(match before.and_then(|rest| rest.strip_suffix('.')) {
            Some(bucket) => VirtualHost::new(host).with_bucket(bucket.to_owned()),
            None => VirtualHost::new(host),
        })
    }
}

/// Refuses what s3s would accept wrongly, or only with unbounded memory.
pub fn vet_head(Parts { method, uri, headers, .. }: &Parts) -> S3Result {
    let bytes =
        headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>();
    if bytes + uri.path_and_query().map_or(0, |it| it.as_str().len()) > HEAD_BYTES_MAX {
        return Err(custom(
            400,
            "RequestHeaderSectionTooLarge",
            "the URL and the headers of a request have at most 32 KiB",
        ));
    }
    let is_form = |kind: &hyper::header::HeaderValue| {
        kind.as_bytes().to_ascii_lowercase().starts_with(b"multipart/form-data")
    };
    if method == Method::POST && headers.get("content-type").is_some_and(is_form) {
        return Err(s3_error!(NotImplemented, "the gateway takes no forms: use a presigned PUT"));
    }
    // The headers that the signature covers. One of version 2 covers all with `x-amz-`.
    let seconds =
        |name| in_query(uri, name).and_then(|it| it.parse::<i64>().ok()).unwrap_or(i64::MAX);
    let signed = match (
        headers.get("authorization"),
        in_query(uri, "X-Amz-Signature"),
        in_query(uri, "Signature"),
    ) {
        (None, None, None) => return Ok(()),
        (None, None, Some(_)) => {
            let now = (mooseng_core::seam::wall_ns() / 1_000_000_000) as i64;
            return vet_life(seconds("Expires").saturating_sub(now + SKEW_SECONDS_MAX).max(1));
        }
        (None, Some(_), None) => {
            vet_life(seconds("X-Amz-Expires")).map(|()| in_query(uri, "X-Amz-SignedHeaders"))?
        }
        (Some(_), None, None) => {
            let fields =
                text(headers, "authorization").and_then(|it| it.strip_prefix("AWS4-HMAC-SHA256 "));
            let fields = fields.filter(|it| {
                it.contains("/s3/aws4_request") && it.matches("SignedHeaders=").count() == 1
            });
            fields.and_then(|it| {
                Some(it.split_once("SignedHeaders=")?.1.split(',').next()?.to_owned())
            })
        }
        _ => None,
    };
    let signed = signed.ok_or_else(|| {
        s3_error!(InvalidRequest, "a request needs one signature of version 4 for the service s3")
    })?;
    // Otherwise the holder of a URL for a PUT could add x-amz-copy-source, and so copy any object.
    let must_be_signed =
        |name: &&str| name.starts_with("x-amz-") && *name != "x-amz-content-sha256";
    let mut names = headers.keys().map(|name| name.as_str()).filter(must_be_signed).chain(["host"]);
    match names.find(|name| !signed.split(';').any(|it| it == *name)) {
        Some(name) => {
            Err(s3_error!(AccessDenied, "the signature does not cover the header {name}"))
        }
        None => Ok(()),
    }
}

fn vet_life(seconds: i64) -> S3Result {
    match seconds {
        1..=PRESIGNED_SECONDS_MAX => Ok(()),
        _ => Err(s3_error!(AccessDenied, "a presigned URL is valid for one second to seven days")),
    }
}

/// Refuses a request that asks for a feature which the gateway lacks.
fn vet_features(operation: &str, method: &Method, uri: &Uri, headers: &HeaderMap) -> S3Result {
    let lacks = |name: &str, value: &[u8]| {
        let is_named =
            |start| name.strip_prefix("x-amz-").is_some_and(|rest| rest.starts_with(start));
        LACKING
            .iter()
            .any(|(start, usual)| is_named(start) && !value.eq_ignore_ascii_case(usual.as_bytes()))
            || (!method.is_safe() && is_in(OF_READS, name))
    };
    if let Some((name, _)) =
        headers.iter().find(|(name, value)| lacks(name.as_str(), value.as_bytes()))
    {
        return Err(s3_error!(
            NotImplemented,
            "the gateway does not support the header {name}: leave it out"
        ));
    }
    for (name, value) in query(uri) {
        let small = name.to_ascii_lowercase();
        let is_harmless = method.is_safe() && !value.is_empty();
        let is_known = is_in(IN_ALL_QUERIES, &name)
            || (is_in(IN_QUERIES, &name) && !is_in(FALLBACKS, operation));
        if lacks(&small, value.as_bytes()) || !(is_harmless || small.starts_with("x-") || is_known)
        {
            return Err(s3_error!(NotImplemented, "the gateway does not support {name:?}"));
        }
        vet_version(Some(&value[..]).filter(|_| name == "versionId"))?;
    }
    Ok(())
}

/// Each object has one version.
pub fn vet_version(id: Option<&str>) -> S3Result {
    match id {
        None | Some("null") => Ok(()),
        Some(_) => Err(s3_error!(
            NoSuchVersion,
            "the only version of an object is `null`; snapshots have the earlier ones"
        )),
    }
}

/// Where a request is served.
#[derive(Clone)]
pub struct Caller {
    pub store: Store,
    /// The public bucket of a request without a signature.
    public: Option<Bucket>,
}

impl Caller {
    /// The caller of a request that the gate has let pass. SDKs move some headers into a presigned
    /// URL, and these return.
    pub fn of<T>(request: &mut S3Request<T>) -> S3Result<Caller> {
        if in_query(&request.uri, "X-Amz-Signature").is_some() {
            let has_default = in_query(&request.uri, "x-amz-sdk-checksum-algorithm").is_some();
            for (name, value) in query(&request.uri) {
                let name = name.to_ascii_lowercase();
                // The SDK for JavaScript signs the CRC of an empty body when it is given none.
                let is_default =
                    has_default && name == "x-amz-checksum-crc32" && value == "AAAAAA==";
                if name.starts_with(headers::META)
                    || name.starts_with(headers::CHECKSUM) && !is_default
                    || is_in("content-md5 x-amz-acl x-amz-tagging", &name)
                {
                    headers::set(&mut request.headers, &name, value);
                }
            }
        }
        request.extensions.remove().ok_or_else(|| s3_error!(AccessDenied))
    }

    /// The bucket of this name, which need not exist.
    pub async fn bucket(&self, name: &str) -> S3Result<Bucket> {
        match &self.public {
            Some(public) => Ok(public.clone()),
            None => self.store.bucket(name, false).await.answer(),
        }
    }
}

async fn in_time<T>(question: impl Future<Output = T>) -> S3Result<T> {
    let answer = tokio::time::timeout(ADMITTED_WITHIN, question).await;
    answer.map_err(|_| s3_error!(ServiceUnavailable, "no master answers: see `mooseng status`"))
}

struct Gate(Vec<Store>);

impl Gate {
    /// The export of a key, and its secret.
    async fn key(&self, id: &str) -> S3Result<(&Store, bytes::Bytes)> {
        if let Some(known) = self.0.iter().find_map(|store| Some((store, store.known_secret(id)?)))
        {
            return Ok(known);
        }
        for store in self.0.iter().filter(|_| id.len() <= 64) {
            if let Some(secret) = in_time(store.secret(id)).await?.answer()? {
                return Ok((store, secret));
            }
        }
        Err(s3_error!(
            InvalidAccessKeyId,
            "no export of this gateway has the key: see `mooseng s3 key list`"
        ))
    }

    /// The first export in which this bucket is public.
    async fn public(&self, name: Option<&str>) -> S3Result<Caller> {
        for (store, name) in self.0.iter().filter_map(|store| Some((store, name?))) {
            match in_time(store.bucket(name, true)).await? {
                Err(Error::NoSuchBucket | Error::Failed(Errno::EACCES)) => {}
                found => return Ok(Caller { store: store.clone(), public: Some(found.answer()?) }),
            }
        }
        Err(s3_error!(AccessDenied, "the request needs a signature"))
    }
}

#[async_trait::async_trait]
impl S3Auth for Gate {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        Ok(String::from_utf8_lossy(&self.key(id).await?.1).into_owned().into())
    }
}

#[async_trait::async_trait]
impl S3Access for Gate {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result {
        let exchange = context
            .extensions_mut()
            .get::<Exchange>()
            .cloned()
            .ok_or_else(|| s3_error!(InternalError))?;
        let operation = context.s3_op().name();
        let uri = context.uri();
        exchange.set_operation(operation);
        let caller = match context.credentials() {
            Some(_) if in_query(uri, "Signature").is_some() && !is_in(BY_OLD_URLS, operation) => {
                return Err(s3_error!(AccessDenied, "{operation} needs a signature of version 4"));
            }
            Some(signer) => {
                Caller { store: self.key(&signer.access_key).await?.0.clone(), public: None }
            }
            None => {
                // A link must not turn a public file into a page.
                let is_plain = is_in(PUBLIC, operation)
                    && !query(uri).any(|(name, _)| name.starts_with("response-"));
                self.public(context.s3_path().get_bucket_name().filter(|_| is_plain)).await?
            }
        };
        vet_features(operation, context.method(), uri, context.headers())?;
        if !context.method().is_safe() && !is_in("PutObject UploadPart", operation) {
            exchange.buffer(context.headers(), operation != "CompleteMultipartUpload").await?;
        }
        context.extensions_mut().insert(caller);
        Ok(())
    }
}
