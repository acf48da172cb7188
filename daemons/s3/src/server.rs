//! The connections of a gateway: their number, their TLS and their deadlines.

use super::bodies::{DRAINED_FOR, Exchange};
use super::front::Front;
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, EXPECT, HeaderValue};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use mooseng_process::tls::{self, Tls};
use s3s::{HttpRequest, HttpResponse};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// Most connections at once. Further ones are refused.
pub const CONNECTIONS_MAX: usize = 1024;
/// A connection ends when its client has neither sent nor taken a byte for so long, or needs longer
/// for a request's head.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A new connection waits so long for another one to end.
const ROOM_WITHIN: Duration = Duration::from_secs(3);
/// The buffer of a connection, bytes.
const BUFFER_BYTES: usize = 256 << 10;
/// At its end the gateway waits so long for the requests under way.
const PATIENCE: Duration = Duration::from_secs(30);
const TOO_MANY: &[u8] = b"HTTP/1.1 503 Slow Down\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub struct Server {
    pub listener: TcpListener,
    pub tls: Option<Tls>,
    pub front: Arc<Front>,
}

/// A connection. It counts as open until its last request has ended too.
struct Connection {
    front: Arc<Front>,
    is_secure: bool,
    stops: watch::Receiver<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.front.counts.connections.fetch_sub(1, Relaxed);
    }
}

impl Server {
    /// Accepts connections until `stop` ends, and then waits for their requests.
    pub async fn serve(mut self, stop: impl Future<Output = ()>) {
        let stopping = watch::Sender::new(());
        let mut stop = std::pin::pin!(stop);
        let mut is_full = false;
        let mut tls = self.tls.take();
        loop {
            let stream = tokio::select! {
                () = &mut stop => break,
                never = tls::reload_at_hangup(tls.as_mut()) => never,
                stream = self.accept(&mut is_full) => stream,
            };
            self.admit(stream, tls.as_ref().map(Tls::acceptor), stopping.subscribe());
        }
        drop(self.listener);
        stopping.send_replace(());
        let _ = timeout(PATIENCE, stopping.closed()).await;
    }

    /// Leaves a new connection in the kernel's queue while all are in use, because the refused
    /// clients of an overloaded tenant free theirs soon. `is_full` remembers that this did not help.
    async fn accept(&self, is_full: &mut bool) -> TcpStream {
        let has_room = || self.front.counts.connections.load(Relaxed) < CONNECTIONS_MAX as u64;
        let room = async {
            while !has_room() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        *is_full = !has_room() && (*is_full || timeout(ROOM_WITHIN, room).await.is_err());
        mooseng_process::http::accept(&self.listener).await
    }

    fn admit(&self, stream: TcpStream, tls: Option<TlsAcceptor>, stops: watch::Receiver<()>) {
        let connection = Connection { front: self.front.clone(), is_secure: tls.is_some(), stops };
        if self.front.counts.connections.fetch_add(1, Relaxed) < CONNECTIONS_MAX as u64 {
            mooseng_core::seam::spawn(Arc::new(connection).serve(stream, tls));
            return;
        }
        self.front.counts.refused.fetch_add(1, Relaxed);
        if tls.is_none() {
            let _ = stream.into_std().and_then(|mut stream| stream.write(TOO_MANY));
        }
    }
}

impl Connection {
    async fn serve(
        self: Arc<Connection>,
        stream: TcpStream,
        tls: Option<TlsAcceptor>,
    ) -> Option<()> {
        stream.set_nodelay(true).ok()?;
        // The kernel ends a connection whose client takes no bytes.
        rustix::net::sockopt::set_tcp_user_timeout(&stream, SILENCE_MAX.as_millis() as u32).ok()?;
        let mut stream: Box<dyn Stream> = match tls {
            Some(tls) => Box::new(timeout(SILENCE_MAX, tls.accept(stream)).await.ok()?.ok()?),
            None => Box::new(stream),
        };
        let mut http = http1::Builder::new();
        let mut stops = self.stops.clone();
        // Without half_close a request is dropped when its client leaves (invariant W5).
        http.timer(TokioTimer::new())
            .header_read_timeout(SILENCE_MAX)
            .max_buf_size(BUFFER_BYTES)
            .half_close(false);
        let service = hyper::service::service_fn(|request| Box::pin(self.clone().answer(request)));
        {
            let mut served =
                std::pin::pin!(http.serve_connection(TokioIo::new(&mut stream), service));
            tokio::select! {
                ended = &mut served => ended.ok()?,
                _ = stops.changed() => {
                    served.as_mut().graceful_shutdown();
                    return served.await.ok();
                }
            }
        }
        // A client may send a body although it was refused. If that failed, the client would not
        // read the refusal.
        let mut sink = tokio::io::sink();
        timeout(DRAINED_FOR, tokio::io::copy(&mut stream, &mut sink)).await.ok().map(drop)
    }

    async fn answer(
        self: Arc<Connection>,
        request: HttpRequest<Incoming>,
    ) -> Result<HttpResponse, !> {
        let (head, body) = request.into_parts();
        let waits = head.headers.contains_key(EXPECT);
        let exchange = Exchange::new(&head.headers, body, self.is_secure);
        let mut response = self.front.clone().answer(head, exchange.clone()).await;
        if waits && !exchange.has_begun() {
            // The client has not been told to send its body, so the next bytes could be that or a
            // request.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        } else {
            exchange.drain();
        }
        if response.status() == StatusCode::SERVICE_UNAVAILABLE && self.front.gate.is_crowded() {
            // The refused clients of one tenant must not keep the connections that others need.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }
}
