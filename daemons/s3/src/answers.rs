//! The errors of S3, and the last touches to each response.

use super::headers::{set, text};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use hyper::StatusCode;
use hyper::header::{CONTENT_RANGE, HeaderName, HeaderValue};
use mooseng_core::errno::Errno;
use mooseng_core::seam::Mutex;
use mooseng_objects::Error;
use s3s::dto::{ETag, Owner, StreamingBlob, Timestamp};
use s3s::xml;
use s3s::{HttpResponse, S3Error, S3ErrorCode, S3Result, s3_error};
use std::fmt::Write;

/// The region that the gateway names. It accepts signatures for others too.
pub const REGION: &str = "us-east-1";
pub const XML_HEAD: &str = r#"<?xml version="1.0" encoding="UTF-8"?>"#;
/// s3s says this, with the status 500, instead of an error that quotes a control character.
const UNWRITABLE: &str = "XML response contains a control character";
/// For the errors to which s3s gives only the general message of their code.
const MESSAGES: [(S3ErrorCode, &str); 3] = [
    (
        S3ErrorCode::InvalidBucketName,
        "a bucket name must consist of 3 to 63 lowercase letters, digits, dots and hyphens",
    ),
    (S3ErrorCode::KeyTooLongError, "an object key must not exceed 1024 bytes"),
    (
        S3ErrorCode::SignatureDoesNotMatch,
        "the secret key is wrong, the request's Content-Type differs from the signed one, or a \
         proxy changed the host or the path",
    ),
];

/// An error with any code.
pub fn custom(status: u16, code: &'static str, message: impl ToString) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message.to_string());
    error.set_status_code(StatusCode::from_u16(status).unwrap_or_default());
    error
}

/// SDKs repeat a request after a 5xx, so only those errors get one that may pass by themselves.
pub fn refusal(error: Error) -> S3Error {
    let (status, code) = match error {
        Error::NoSuchBucket => (404, "NoSuchBucket"),
        Error::NoSuchKey => (404, "NoSuchKey"),
        Error::NoSuchUpload => (404, "NoSuchUpload"),
        Error::BucketNotEmpty => (409, "BucketNotEmpty"),
        Error::BucketExists => (409, "BucketAlreadyOwnedByYou"),
        Error::UrlsTaken => (409, "BucketAlreadyExists"),
        Error::StillPublic => (409, "OperationAborted"),
        Error::PreconditionFailed => (412, "PreconditionFailed"),
        Error::KeyTooLong => (400, "KeyTooLongError"),
        Error::BadKey(_) => (400, "InvalidArgument"),
        Error::Conflict => (409, "KeyConflict"),
        Error::Forbidden | Error::ClosedToOthers | Error::NotOwner => (403, "AccessDenied"),
        Error::BadDigest => (400, "BadDigest"),
        Error::InvalidPart => (400, "InvalidPart"),
        Error::InvalidPartOrder => (400, "InvalidPartOrder"),
        Error::PartTooSmall => (400, "EntityTooSmall"),
        Error::Changed | Error::Limited => (503, "SlowDown"),
        Error::Late | Error::Unreachable => (503, "ServiceUnavailable"),
        Error::Failed(errno) => {
            let mut answer = failure(errno);
            answer.set_source(errno.into());
            return answer;
        }
    };
    custom(status, code, error)
}

fn failure(errno: Errno) -> S3Error {
    match errno {
        Errno::EACCES | Errno::EPERM => custom(
            403,
            "AccessDenied",
            "the owner or mode of a file or directory denies access to the user of this access \
             key's export, or the export was changed or removed",
        ),
        Errno::EROFS => {
            custom(403, "AccessDenied", "snapshots and read-only exports cannot be changed")
        }
        Errno::EDQUOT => custom(
            403,
            "QuotaExceeded",
            "the quota of the volume, or of the access key's user or group, is exceeded",
        ),
        Errno::ENOSPC => {
            custom(507, "InsufficientStorage", "the cluster is full: see `mooseng status`")
        }
        Errno::EMLINK => custom(
            400,
            "InvalidArgument",
            "a directory can have at most 64,998 subdirectories until all masters run version \
             0.5.0",
        ),
        Errno::EOPNOTSUPP => custom(
            501,
            "NotImplemented",
            "some masters are too old for this operation: upgrade all of them",
        ),
        Errno::EBUSY => custom(
            409,
            "OperationAborted",
            "the directory is a volume: remove it with `mooseng volume remove`",
        ),
        Errno::EFBIG | Errno::E2BIG => custom(400, "EntityTooLarge", errno),
        _ => custom(503, "ServiceUnavailable", format!("the cluster returned an error: {errno}")),
    }
}

/// Turns the outcome of an operation on objects into one for s3s.
pub trait Answer<T> {
    fn answer(self) -> S3Result<T>;
}

impl<T> Answer<T> for Result<T, Error> {
    fn answer(self) -> S3Result<T> {
        self.map_err(refusal)
    }
}

/// The response with an error.
pub fn response_of(error: S3Error) -> HttpResponse {
    error.to_http_response().or_else(S3Error::to_http_response).unwrap_or_else(|_| {
        let mut response = HttpResponse::default();
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response
    })
}

/// A body with these pieces. s3s wants a stream that is Sync.
pub fn blob<E: std::error::Error + Send + Sync + 'static>(
    pieces: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
) -> StreamingBlob {
    let mut pieces = Mutex::new(pieces.boxed());
    StreamingBlob::wrap(stream::poll_fn(move |context| pieces.get_mut().poll_next_unpin(context)))
}

pub fn to_xml(value: &impl xml::Serialize) -> S3Result<String> {
    let mut bytes = Vec::new();
    value.serialize(&mut xml::Serializer::new(&mut bytes)).map_err(S3Error::internal_error)?;
    String::from_utf8(bytes).map_err(S3Error::internal_error)
}

/// The body of a response, which passes s3s as an extension until [`polish`] puts it in place. s3s
/// refuses to write XML with control characters, although keys may have them.
#[derive(Clone)]
pub struct Document(String);

impl Document {
    pub fn of(value: &impl xml::Serialize) -> S3Result<Document> {
        Ok(Document([XML_HEAD, &to_xml(value)?].concat()))
    }
}

pub fn from_xml<T: for<'a> xml::Deserialize<'a>>(bytes: &[u8]) -> S3Result<T> {
    T::deserialize(&mut xml::Deserializer::new(bytes))
        .map_err(|why| s3_error!(MalformedXML, "{why}"))
}

/// Headers have whole seconds, and programs compare their times with those of listings.
pub fn time(ns: i64) -> Option<Timestamp> {
    time::OffsetDateTime::from_unix_timestamp(ns.div_euclid(1_000_000_000))
        .ok()
        .map(Timestamp::from)
}

pub fn etag(etag: String) -> Option<ETag> {
    Some(ETag::Strong(etag))
}

pub fn owner(uid: u32) -> Option<Owner> {
    Some(Owner { id: Some(uid.to_string()), display_name: Some(uid.to_string()) })
}

/// The only storage class that clients see. Directories choose those of the cluster.
pub fn standard<T: From<String>>() -> Option<T> {
    Some("STANDARD".to_owned().into())
}

/// Gives a response its id, logs it, and mends what s3s writes in another way than S3.
pub fn polish(response: &mut HttpResponse, operation: &str, path: &str) {
    let id = format!("{:016X}", mooseng_core::seam::rng::random_u64());
    if let Some(Document(xml)) = response.extensions_mut().remove() {
        *response.body_mut() = xml.into();
    } else if is_unwritable(response) {
        *response = response_of(s3_error!(
            InvalidArgument,
            "the request has a misplaced control character"
        ));
    }
    let status = response.status().as_u16();
    if status == 200 && response.headers().contains_key(CONTENT_RANGE) {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    // The bytes of an object are a stream, so this is XML.
    if let Some(xml) = response.body().bytes().filter(|xml| !xml.is_empty()) {
        let mut xml = String::from_utf8(xml.into()).unwrap_or_default();
        // A tenant at its limit must not fill the log that all tenants share.
        if status >= 500 && status != 501 && !xml.contains("<Code>SlowDown<") {
            tracing::warn!(id, operation, path, answer = xml, "an S3 request failed");
        }
        if status >= 400 {
            for (code, message) in &MESSAGES {
                if let Some(general) = code.default_message() {
                    xml = xml.replace(&*quick_xml::escape::escape(general), message);
                }
            }
            let details = details(response.headers());
            xml = xml.replace("</Error>", &format!("{details}<RequestId>{id}</RequestId></Error>"));
            set(response.headers_mut(), "content-type", "application/xml");
        }
        *response.body_mut() = escaped(xml).into();
    }
    tracing::debug!(id, operation, path, status, "a request was answered");
    response.headers_mut().extend(
        HeaderValue::try_from(id).map(|id| (HeaderName::from_static("x-amz-request-id"), id)),
    );
}

fn is_unwritable(response: &HttpResponse) -> bool {
    let says_so = |xml: Bytes| String::from_utf8_lossy(&xml).contains(UNWRITABLE);
    response.status() == StatusCode::INTERNAL_SERVER_ERROR
        && response.body().bytes().is_some_and(says_so)
}

/// The further fields of an error that clients need. An error of s3s can carry them only as headers.
fn details(headers: &hyper::HeaderMap) -> String {
    let size = text(headers, "content-range").and_then(|it| it.strip_prefix("bytes */"));
    let fields = [("ActualObjectSize", size), ("Region", text(headers, "x-amz-bucket-region"))];
    String::from_iter(
        fields.iter().filter_map(|(name, value)| Some(format!("<{name}>{}</{name}>", (*value)?))),
    )
}

/// The serializer of s3s leaves most control characters in keys as they are.
fn escaped(xml: String) -> String {
    if xml.bytes().min() >= Some(b' ') {
        return xml;
    }
    xml.chars().fold(String::new(), |mut all, c| {
        let _ = if c < ' ' { write!(all, "&#{};", u32::from(c)) } else { all.write_char(c) };
        all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn polished(error: S3Error) -> (StatusCode, String) {
        let mut response = response_of(error);
        polish(&mut response, "Unknown", "/");
        (response.status(), String::from_utf8(response.body().bytes().unwrap().into()).unwrap())
    }

    #[test]
    fn only_general_messages_are_replaced() {
        for (code, message) in MESSAGES {
            let (_, xml) = polished(S3Error::new(code.clone()));
            assert!(xml.contains(&format!("<Message>{message}</Message>")), "{xml}");
            let (_, xml) = polished(S3Error::with_message(code, "own"));
            assert!(xml.contains("<Message>own</Message>"), "{xml}");
        }
    }

    #[test]
    fn an_error_that_quotes_a_control_character_blames_the_client() {
        assert_eq!(polished(s3_error!(MalformedXML, "\u{1}")).0, StatusCode::BAD_REQUEST);
    }
}
