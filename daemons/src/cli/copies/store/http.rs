//! The HTTP client for buckets. A request fails when its connection falls silent, and not after a fixed
//! time, which would have to be long enough for a whole pack on the slowest link.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// A connection is given up if it moves no byte for this long.
const SILENCE: Duration = Duration::from_secs(30);
/// The same for a large upload: the kernel may still be sending megabytes that it has taken, and the server
/// may sync them before it answers.
const UPLOAD_SILENCE: Duration = Duration::from_secs(60);
const CONNECT_TIME: Duration = Duration::from_secs(10);
/// An upload shows its progress in parts of so many bytes.
const PART_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub struct Client(reqwest::Client);

impl Client {
    pub fn new() -> Result<Client, String> {
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(super::tls::client_config()?)
            .user_agent(concat!("mooseng/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIME)
            .http1_only();
        builder.build().map(Client).map_err(|error| error.to_string())
    }
}

impl HttpConnector for Client {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

fn broken(error: reqwest::Error) -> HttpError {
    let kind = match error.is_builder() {
        true => HttpErrorKind::InvalidRequest,
        false => HttpErrorKind::Interrupted,
    };
    HttpError::new(kind, error.without_url())
}

fn silent() -> HttpError {
    let error = io::Error::new(io::ErrorKind::TimedOut, "the S3 server is not responding");
    HttpError::new(HttpErrorKind::Timeout, error)
}

fn parts(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(PART_BYTES)))
    })
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let len = body.content_length();
        let mut request = self.0.request(head.method, head.uri.to_string()).headers(head.headers);

        let progress = Arc::new(Notify::new());
        let frames: Vec<Bytes> = body.into_data_stream().try_collect().await?;
        let is_large = len > PART_BYTES;
        if is_large {
            let progress = progress.clone();
            let parts = frames.into_iter().flat_map(parts).inspect(move |_| progress.notify_one());
            request =
                request.body(reqwest::Body::wrap_stream(stream::iter(parts.map(io::Result::Ok))));
        } else {
            request = request.body(frames.concat());
        }

        let silence = if is_large { UPLOAD_SILENCE } else { SILENCE };
        let fall_silent = async { while timeout(silence, progress.notified()).await.is_ok() {} };
        let response = tokio::select! {
            biased;
            response = request.send() => response.map_err(broken)?,
            () = fall_silent => return Err(silent()),
        };

        let (head, body) = hyper::Response::from(response).into_parts();
        let frames = stream::try_unfold(BodyStream::new(body), |mut frames| async move {
            let frame = timeout(SILENCE, frames.next()).await.map_err(|_| silent())?;
            Ok(frame.transpose().map_err(broken)?.map(|frame| (frame, frames)))
        });
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(StreamBody::new(frames))))
    }
}
