//! Refuses requests that are too large, whose signatures cover too little, or that ask for a feature
//! which the gateway lacks.

use super::answers::custom;
use super::bodies::SHA256;
use super::headers::{in_query, is_in, query, text};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Uri};
use s3s::{S3Result, s3_error};

/// Longest URL and headers of a request together, bytes.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// Longest life of a presigned URL, seconds, and by how much the clock of its maker may be ahead.
const PRESIGNED_SECONDS_MAX: i64 = 7 * 86_400;
const SKEW_SECONDS_MAX: i64 = 900;
/// The names in a query that the gateway knows, besides those with `x-`. s3s would take
/// `DELETE /bucket?other` for the deletion of the bucket, and `PUT /bucket/key?other` for an empty
/// object.
const IN_QUERIES: &str = "acl attributes delete location tagging uploads versioning versions partNumber uploadId \
    continuation-token delimiter encoding-type key-marker marker part-number-marker prefix start-after upload-id-marker \
    version-id-marker accelerate cors encryption lifecycle logging notification object-lock ownershipControls policy \
    policyStatus publicAccessBlock replication requestPayment website";
/// The names that any query may have.
const IN_ALL_QUERIES: &str = "versionId AWSAccessKeyId Expires Signature content-md5 content-type";
/// What s3s makes of a change whose query fits no other operation, such as
/// `DELETE /bucket/key?acl`.
const FALLBACKS: &str = "PutObject CopyObject DeleteObject CreateBucket DeleteBucket";
/// Headers that only reads obey.
const OF_READS: &str = "content-range if-modified-since if-unmodified-since";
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

/// Refuses what s3s would accept wrongly, or only with unbounded memory.
pub fn vet_head(Parts { uri, headers, .. }: &Parts) -> S3Result {
    let bytes =
        headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>();
    if bytes + uri.path_and_query().map_or(0, |it| it.as_str().len()) > HEAD_BYTES_MAX {
        return Err(custom(
            400,
            "RequestHeaderSectionTooLarge",
            "the request's URL and headers must not exceed 32 KiB",
        ));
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
        s3_error!(
            InvalidRequest,
            "a request must have exactly one Signature Version 4 signature for the service s3"
        )
    })?;
    // s3s also takes a hash in base64, with which the receiver would not compare the body.
    let is_understood = |hash: &str| {
        hash.len() == 64 || hash == "UNSIGNED-PAYLOAD" || hash.starts_with("STREAMING-")
    };
    if !text(headers, SHA256).is_none_or(is_understood) {
        return Err(s3_error!(SignatureDoesNotMatch, "invalid header: {SHA256}"));
    }
    // Otherwise the holder of a URL for a PUT could add x-amz-copy-source, and so copy any object.
    let must_be_signed = |name: &&str| name.starts_with("x-amz-") && *name != SHA256;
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
        _ => Err(s3_error!(
            AccessDenied,
            "a presigned URL must be valid for between one second and seven days"
        )),
    }
}

/// Refuses a request that asks for a feature which the gateway lacks.
pub fn vet_features(operation: &str, method: &Method, uri: &Uri, headers: &HeaderMap) -> S3Result {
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
            "the gateway does not support the header {name}: omit it"
        ));
    }
    for (name, value) in query(uri) {
        let small = name.to_ascii_lowercase();
        // Pages add a number to the URL of a picture, so that no cache has it.
        let is_harmless =
            is_in("GetObject HeadObject", operation) || (method.is_safe() && !value.is_empty());
        let is_known = is_in(IN_ALL_QUERIES, &name)
            || (is_in(IN_QUERIES, &name) && !is_in(FALLBACKS, operation));
        if lacks(&small, value.as_bytes()) || !(is_harmless || small.starts_with("x-") || is_known)
        {
            return Err(s3_error!(NotImplemented, "the gateway does not support {name:?}"));
        }
        vet_version((name == "versionId").then_some(&value))?;
    }
    Ok(())
}

/// Each object has one version.
pub fn vet_version(id: Option<&str>) -> S3Result {
    match id {
        None | Some("null") => Ok(()),
        Some(_) => Err(s3_error!(
            NoSuchVersion,
            "the only supported version ID is `null`; earlier versions of an object are in \
             snapshots"
        )),
    }
}
