//! The gRPC server for administration and the standard health service. Connections, calls and
//! requests are bounded.

mod health;

use super::generated::admin_server::AdminServer as Service;
use super::{Admin, Caller, Shared};
use bytes::Bytes;
use futures_util::stream::poll_fn;
use health::{Health, v1::health_server::HealthServer};
use mooseng_core::mark;
use mooseng_core::seam::{self, real};
use mooseng_core::trust::Stage;
use mooseng_wire::{Handshakes, tls};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Sleep;
use tonic::transport::server::{Connected, Server};

/// Most connections at once; further ones are closed.
const CONNECTIONS_MAX: usize = 256;
/// Most calls at once on a connection.
const STREAMS_MAX: u32 = 32;
/// Longest request, bytes.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// Longest call, including `add_master`, which waits until the new master is a voter.
const CALL_DEADLINE: Duration = Duration::from_secs(30);
/// Interval of pings. A connection that does not answer one within the same time is closed.
const PING: Duration = Duration::from_secs(20);

/// Length of the preface with which an HTTP/2 client begins. Before it has arrived, pings do not
/// find out whether the connection is alive, so the preface has a deadline of its own.
const PREFACE_BYTES: usize = 24;
/// A connection whose preface has not arrived after this time is closed.
const PREFACE_DEADLINE: Duration = Duration::from_secs(5);

/// A listening gRPC service.
pub struct AdminServer {
    local: SocketAddr,
    stop: watch::Sender<bool>,
    serving: seam::work::JoinHandle<()>,
}

impl AdminServer {
    /// Serves `admin` on `listen` (`host:port`) until stopped or dropped.
    pub fn start(admin: Admin, listen: &str) -> seam::BoxFuture<'_, io::Result<AdminServer>> {
        Box::pin(AdminServer::open(admin, listen))
    }

    async fn open(admin: Admin, listen: &str) -> io::Result<AdminServer> {
        let context = |error: io::Error| {
            io::Error::new(error.kind(), format!("cannot listen on {listen} (gRPC): {error}"))
        };
        let listener = TcpListener::bind(listen).await.map_err(context)?;
        let local = listener.local_addr().map_err(context)?;
        let (stop, mut stopped) = watch::channel(false);
        let health = HealthServer::new(Health::new(admin.clone(), stopped.clone()));
        let health = health.max_decoding_message_size(REQUEST_BYTES_MAX);
        let shared = admin.shared.clone();
        // Each request names its caller. Without that it would count as a stranger's.
        let admin = Admin { caller: Caller::Key(Bytes::new()), ..admin };
        let service = Service::new(admin).max_decoding_message_size(REQUEST_BYTES_MAX);
        let server = Server::builder()
            .timeout(CALL_DEADLINE)
            .max_concurrent_streams(STREAMS_MAX)
            .http2_max_header_list_size(16 << 10)
            .http2_keepalive_interval(Some(PING))
            .http2_keepalive_timeout(Some(PING))
            .add_service(service)
            .add_service(health);
        let serving = seam::spawn(async move {
            let stopped = async move {
                let _ = stopped.wait_for(|stop| *stop).await;
            };
            let (accepted, mut incoming) = mpsc::channel(1);
            let incoming =
                poll_fn(move |cx| incoming.poll_recv(cx).map(|io| io.map(io::Result::Ok)));
            let served = tokio::select! {
                served = server.serve_with_incoming_shutdown(incoming, stopped) => served,
                never = accept(listener, shared, accepted) => never,
            };
            if let Err(error) = served {
                tracing::error!(%error, "the gRPC service stopped");
            }
        });
        Ok(AdminServer { local, stop, serving })
    }

    /// The address that it listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Stops listening. Calls under way have a second to finish.
    pub async fn stop(self) {
        let _ = self.stop.send(true);
        let mut serving = self.serving;
        if tokio::time::timeout(Duration::from_secs(1), &mut serving).await.is_err() {
            serving.abort();
        }
    }
}

/// Accepts connections and finds out who calls. At most [`CONNECTIONS_MAX`] are served at once.
async fn accept(listener: TcpListener, shared: Arc<Shared>, accepted: mpsc::Sender<Bounded>) -> ! {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut handshakes = Handshakes::new(CONNECTIONS_MAX);
    let mut is_failing = false;
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(new) => new,
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(%error, "failed to accept a gRPC connection, retrying");
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        is_failing = false;
        let displaced = handshakes.begin();
        let room = room.clone();
        let accepted = accepted.clone();
        let greeting = tokio::time::timeout(PREFACE_DEADLINE, greet(stream, shared.clone()));
        seam::spawn(async move {
            let greeted = tokio::select! {
                _ = displaced => return,
                greeted = greeting => greeted,
            };
            let Ok(Ok((io, caller))) = greeted else { return };
            match room.try_acquire_owned() {
                Ok(permit) => _ = accepted.send(Bounded::new(io, caller, permit)).await,
                Err(_) => tracing::warn!(%from, "too many gRPC connections; closing the new one"),
            }
        });
    }
}

/// A caller is known by its certificate. In clear, this machine's kernel names only the user of the
/// last hop.
async fn greet(stream: TcpStream, shared: Arc<Shared>) -> io::Result<(Box<dyn tls::Io>, Caller)> {
    let trust = shared.pool.trust();
    stream.set_nodelay(true)?;
    if tls::begins(&stream).await? {
        if trust.stage() != Stage::Member {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let own = trust.credential();
        let (stream, proof) = tls::accept(stream, &own, tls::GRPC).await?;
        let caller = if proof.key == own.key() { Caller::Trusted } else { Caller::Key(proof.key) };
        return Ok((Box::new(stream), caller));
    }
    let peer = stream.peer_addr()?;
    let local = stream.local_addr()?;
    let user = || seam::blocking(move || real::tcp_peer_user(peer, local));
    let caller = match tls::is_one_machine(&stream) && user().await.is_some_and(real::is_own_user) {
        true if shared.limits.trust_local_users => Caller::Trusted,
        true => Caller::Neighbour,
        false => Caller::Key(Bytes::new()),
    };
    Ok((Box::new(stream), caller))
}

/// A connection that counts against [`CONNECTIONS_MAX`], and is closed if its preface does not
/// arrive in time.
struct Bounded {
    io: Box<dyn tls::Io>,
    caller: Caller,
    /// How many bytes of the preface are missing, and the deadline for them; `None` when all have
    /// arrived.
    preface: Option<(usize, Pin<Box<Sleep>>)>,
    _permit: OwnedSemaphorePermit,
}

impl Bounded {
    fn new(io: Box<dyn tls::Io>, caller: Caller, permit: OwnedSemaphorePermit) -> Bounded {
        let deadline = Box::pin(tokio::time::sleep(PREFACE_DEADLINE));
        Bounded { io, caller, preface: Some((PREFACE_BYTES, deadline)), _permit: permit }
    }
}

impl Connected for Bounded {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for Bounded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        let arrived = buf.filled().len() - before;
        match &mut self.preface {
            Some((left, _)) if arrived < *left => *left -= arrived,
            _ => self.preface = None,
        }
        if let Some((_, deadline)) = &mut self.preface
            && read.is_pending()
            && deadline.as_mut().poll(cx).is_ready()
        {
            mark!("gRPC connection that says nothing closed");
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for Bounded {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
