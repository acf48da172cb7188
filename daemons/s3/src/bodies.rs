//! Receives the bodies of requests, and compares them with their lengths and checksums.

use super::answers::{Answer, custom, refusal};
use super::chunked::Splitter;
use super::headers::{self, text};
use super::server::SILENCE_MAX;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures_util::StreamExt;
use hyper::HeaderMap;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use hyper::http::Extensions;
use mooseng_core::pb::Checksum;
use mooseng_core::seam::Mutex;
use mooseng_core::trust::hex;
use mooseng_objects::checksums::Hasher;
use mooseng_objects::{Error, Store, Writer};
use s3s::dto::StreamingBlob;
use s3s::{Body, S3Request, S3Result, StdError, TrailingHeaders, s3_error};
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// Longest object or part in one request.
pub const PUT_BYTES_MAX: u64 = 5 << 30;
/// An object of at most this length is received before it is stored.
const SMALL_BYTES_MAX: u64 = 128 << 10;
/// Longest body of any other request. A list of 10,000 parts needs half of it.
pub const XML_BYTES_MAX: u64 = 4 << 20;
/// The bytes of such bodies that may be in memory.
static XML_ROOM: Semaphore = Semaphore::const_new(32 << 20);
/// For so long the rest of a refused request is read, because a client that cannot send it does not
/// read the refusal.
pub const DRAINED_FOR: Duration = Duration::from_secs(5);
pub const SHA256: &str = "x-amz-content-sha256";

/// One request. s3s and the gateway share its body.
#[derive(Clone)]
pub struct Exchange(Arc<Mutex<State>>);

struct State {
    body: Body,
    splitter: Option<Splitter>,
    has_begun: bool,
    operation: String,
    /// The export, once the gate has admitted the request.
    store: Option<Store>,
    is_secure: bool,
    _room: Option<SemaphorePermit<'static>>,
}

/// Whether the body has the encoding `aws-chunked`.
pub fn is_chunked(headers: &HeaderMap) -> bool {
    text(headers, SHA256).is_some_and(|kind| kind.starts_with("STREAMING-"))
}

impl Exchange {
    pub fn new(headers: &HeaderMap, body: Incoming, is_secure: bool) -> Exchange {
        let splitter = is_chunked(headers).then(Splitter::default);
        let operation = "Unknown".to_owned();
        Exchange(Arc::new(Mutex::new(State {
            body: body.into(),
            splitter,
            has_begun: false,
            operation,
            store: None,
            is_secure,
            _room: None,
        })))
    }

    /// That of a request with these extensions.
    pub fn of(extensions: &Extensions) -> S3Result<Exchange> {
        extensions.get().cloned().ok_or_else(|| s3_error!(InternalError))
    }

    /// The URL of a path at the host by which the client has reached the gateway.
    pub fn url(&self, headers: &HeaderMap, path: &str) -> String {
        let is_secure =
            self.0.lock().is_secure || text(headers, "x-forwarded-proto") == Some("https");
        let scheme = if is_secure { "https" } else { "http" };
        format!("{scheme}://{}{path}", text(headers, "host").unwrap_or_default())
    }

    pub fn admit(&self, store: &Store) {
        self.0.lock().store = Some(store.clone());
    }

    /// The export that serves the request, if the gate has admitted it.
    pub fn store(&self) -> Option<Store> {
        self.0.lock().store.clone()
    }

    /// Takes what [`Exchange::buffer`] has received.
    pub fn take_buffered(&self) -> Bytes {
        std::mem::take(&mut self.0.lock().body).bytes().unwrap_or_default()
    }

    /// The rest of the body.
    pub fn body(&self) -> Body {
        if self.0.lock().body.is_end_stream() {
            Body::empty()
        } else {
            Body::http_body(self.clone())
        }
    }

    /// The name of its operation, which is unknown until s3s has accepted the signature.
    pub fn operation(&self) -> String {
        self.0.lock().operation.clone()
    }

    pub fn set_operation(&self, name: &str) {
        name.clone_into(&mut self.0.lock().operation);
    }

    /// Whether the client was asked for the body.
    pub fn has_begun(&self) -> bool {
        self.0.lock().has_begun
    }

    /// Discards the rest of the body in the background.
    pub fn drain(&self) {
        let mut body = std::mem::take(&mut self.0.lock().body);
        if !body.is_end_stream() {
            mooseng_core::seam::spawn(timeout(DRAINED_FOR, async move {
                while let Some(Ok(_)) = body.next().await {}
            }));
        }
    }

    /// Receives and checks a body that is no object, and leaves it for s3s. With `is_summed` a
    /// checksum in the headers is the body's.
    pub async fn buffer(&self, headers: &HeaderMap, is_summed: bool) -> S3Result {
        let len = self
            .size_hint()
            .exact()
            .filter(|_| !is_chunked(headers))
            .ok_or_else(|| s3_error!(MissingContentLength))?;
        if len == 0 {
            return Ok(());
        } else if len > XML_BYTES_MAX {
            return Err(s3_error!(
                MaxMessageLengthExceeded,
                "the body of this request must not exceed 4 MiB"
            ));
        }
        let room = XML_ROOM
            .try_acquire_many(len as u32)
            .map_err(|_| s3_error!(SlowDown, "the gateway is handling too many large requests"))?;
        let named = if is_summed { headers::checksum(headers)? } else { None };
        let (all, ..) = Receiver::new(self.body(), headers, Some(len), named)?.collect().await?;
        let mut state = self.0.lock();
        state.body = all.into();
        state._room = Some(room);
        Ok(())
    }
}

impl hyper::body::Body for Exchange {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let State { body, splitter, has_begun, .. } = &mut *self.0.lock();
        *has_begun = true;
        let Some(splitter) = splitter else { return Pin::new(body).poll_frame(context) };
        while splitter.out.is_empty()
            && let Some(bytes) = ready!(body.poll_next_unpin(context))
        {
            splitter.take(bytes?)?;
        }
        Poll::Ready(splitter.out.pop_front().map(|bytes| Ok(Frame::data(bytes))))
    }

    fn size_hint(&self) -> SizeHint {
        hyper::body::Body::size_hint(&self.0.lock().body)
    }
}

/// A body on its way, and what its request says about it.
pub struct Receiver {
    body: Body,
    len: (u64, Option<u64>),
    /// The lengths that the policy of a form allows.
    allowed: RangeInclusive<u64>,
    md5: (Hasher, Option<Vec<u8>>),
    /// s3s would compute this one too, but at half the speed.
    sha256: Option<(Hasher, String)>,
    checksum: Option<(Hasher, Option<Checksum>)>,
    /// If the checksum follows the body.
    trailers: Option<TrailingHeaders>,
}

fn hasher(algorithm: &str) -> S3Result<Hasher> {
    Hasher::new(algorithm).ok_or_else(|| {
        s3_error!(
            NotImplemented,
            "the gateway does not support the checksum algorithm {algorithm:?}"
        )
    })
}

fn too_large() -> s3s::S3Error {
    s3_error!(EntityTooLarge, "a single request can upload at most 5 GiB: use a multipart upload")
}

impl Receiver {
    fn new(
        body: Body,
        headers: &HeaderMap,
        len: Option<u64>,
        named: Option<Checksum>,
    ) -> S3Result<Receiver> {
        let decode = |text| {
            BASE64_STANDARD.decode(text).ok().filter(|md5| md5.len() == 16).ok_or_else(|| {
                s3_error!(InvalidDigest, "Content-MD5 must be 16 bytes, base64-encoded")
            })
        };
        let md5 = (Hasher::md5(), headers.get("content-md5").map(decode).transpose()?);
        let sha256 =
            text(headers, SHA256).filter(|text| text.len() == 64).map(str::to_ascii_lowercase);
        let sha256 = sha256.and_then(|named| Hasher::new("sha256").zip(Some(named)));
        let checksum =
            named.map(|named| hasher(&named.algorithm).map(|it| (it, Some(named)))).transpose()?;
        Ok(Receiver {
            body,
            len: (0, len),
            allowed: 0..=u64::MAX,
            md5,
            sha256,
            checksum,
            trailers: None,
        })
    }

    /// For the file of a form whose fields are these headers.
    pub fn of_form(
        file: Body,
        fields: &HeaderMap,
        allowed: RangeInclusive<u64>,
    ) -> S3Result<Receiver> {
        Ok(Receiver { allowed, ..Receiver::new(file, fields, None, headers::checksum(fields)?)? })
    }

    /// For the bytes of an object or a part. `decoded` is the body as s3s gives it. A part needs
    /// the checksum that its upload `wants`.
    pub fn of<T>(
        request: &S3Request<T>,
        decoded: Option<StreamingBlob>,
        wants: Option<&str>,
    ) -> S3Result<Receiver> {
        let headers = &request.headers;
        let (body, len) = match is_chunked(headers) {
            true => (
                decoded.filter(|_| request.trailing_headers.is_some()).map(Body::from),
                "x-amz-decoded-content-length",
            ),
            false => (request.extensions.get::<Exchange>().map(Exchange::body), "content-length"),
        };
        let body = body.ok_or_else(|| {
            s3_error!(InvalidRequest, "an aws-chunked body requires a signature in the headers")
        })?;
        let len = text(headers, len)
            .map(str::parse)
            .transpose()
            .map_err(|_| s3_error!(InvalidArgument, "{len} is not a number"))?;
        if len > Some(PUT_BYTES_MAX) {
            return Err(too_large());
        }
        let named = headers::checksum(headers)?;
        let trailer = text(headers, "x-amz-trailer").map(str::to_ascii_lowercase);
        let later = trailer.as_deref().map(|name| name.trim_start_matches(headers::CHECKSUM));
        let mut algorithms =
            [named.as_ref().map(|it| &it.algorithm[..]), later, wants].into_iter().flatten();
        let first = algorithms.next();
        if algorithms.any(|other| Some(other) != first) || (later.is_some() && !is_chunked(headers))
        {
            return Err(s3_error!(
                InvalidRequest,
                "the headers, trailer and multipart upload must use the same checksum algorithm"
            ));
        }
        let checksum = first.map(hasher).transpose()?.map(|hasher| (hasher, named.clone()));
        Ok(Receiver {
            checksum,
            trailers: later.and(request.trailing_headers.clone()),
            ..Receiver::new(body, headers, len, None)?
        })
    }

    async fn next(&mut self) -> S3Result<Option<Bytes>> {
        let next =
            timeout(SILENCE_MAX, self.body.next()).await.map_err(|_| s3_error!(RequestTimeout))?;
        let Some(bytes) = next.transpose().map_err(|why| s3_error!(IncompleteBody, "{why}"))?
        else {
            return Ok(None);
        };
        self.len.0 += bytes.len() as u64;
        if self.len.0 > PUT_BYTES_MAX {
            return Err(too_large());
        } else if self.len.0 > *self.allowed.end() {
            return Err(s3_error!(
                EntityTooLarge,
                "the file is larger than the POST policy allows"
            ));
        }
        self.md5.0.update(&bytes);
        self.sha256.iter_mut().for_each(|(hasher, _)| hasher.update(&bytes));
        self.checksum.iter_mut().for_each(|(hasher, _)| hasher.update(&bytes));
        Ok(Some(bytes))
    }

    fn finish(self) -> S3Result<(String, Option<Checksum>)> {
        if self.len.1.is_some_and(|named| named != self.len.0) {
            return Err(s3_error!(
                IncompleteBody,
                "the body's length does not match the length in the request"
            ));
        }
        if self.len.0 < *self.allowed.start() {
            return Err(s3_error!(
                EntityTooSmall,
                "the file is smaller than the POST policy allows"
            ));
        }
        if self.sha256.is_some_and(|(hasher, named)| hex(&hasher.finish().value) != named) {
            return Err(custom(
                400,
                "XAmzContentSHA256Mismatch",
                "the body does not match the signed SHA-256 hash",
            ));
        }
        let (checksum, named) =
            self.checksum.map(|(hasher, named)| (hasher.finish(), named)).unzip();
        let later = self
            .trailers
            .map(|it| headers::checksum(&it.take().unwrap_or_default()))
            .transpose()?;
        let md5 = self.md5.0.finish().value;
        let mut named = named.filter(Option::is_some).into_iter().chain(later);
        if self.md5.1.is_some_and(|named| named != md5) || named.any(|named| named != checksum) {
            return Err(refusal(Error::BadDigest));
        }
        Ok((hex(&md5), checksum))
    }

    /// Whether the request names a length that each connection may keep in memory.
    pub fn is_small(&self) -> bool {
        self.len.1.is_some_and(|len| len <= SMALL_BYTES_MAX)
    }

    /// Receives a body of a known length. Returns it with its ETag and its checksum if it is as its
    /// request says.
    pub async fn collect(mut self) -> S3Result<(Bytes, String, Option<Checksum>)> {
        let len = self.len.1.unwrap_or(0);
        let mut all = Vec::with_capacity(len as usize);
        while let Some(bytes) = self.next().await?.filter(|_| self.len.0 <= len) {
            all.extend_from_slice(&bytes);
        }
        self.finish().map(|(etag, checksum)| (all.into(), etag, checksum))
    }

    /// Writes the whole body. Returns its ETag and its checksum if it is as its request says.
    pub async fn write(mut self, writer: &mut Writer) -> S3Result<(String, Option<Checksum>)> {
        while let Some(bytes) = self.next().await? {
            writer.write(bytes).await.answer()?;
        }
        self.finish()
    }
}
