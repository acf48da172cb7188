//! The listening side: accepts connections, does the handshake, and runs a task for each
//! connection.

use super::hello::{self, Greeter, HelloError};
use super::serve::Serving;
use super::{Handshakes, Identity, Incoming, Outgoing, Peer, Refusal, transport};
use mooseng_core::backoff::Backoff;
use mooseng_core::limits::Limits;
use mooseng_core::seam;
use mooseng_core::seam::Mutex;
use mooseng_core::trust::Trust;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

/// Most handshakes at once. A peer can make one take about 150 KiB.
const HANDSHAKES_MAX: usize = 512;

/// The future that a handler returns for a request.
pub type Answer = Pin<Box<dyn Future<Output = Result<Outgoing, Refusal>> + Send>>;

/// Answers the calls that reach a server.
///
/// The future runs inside the connection's task, beside the connection's other calls, so it must
/// not block the thread. If it is ready when first polled, the call costs neither a task nor a
/// wake-up. It is polled to its end even if the caller has gone. It is dropped at an await only
/// when `handler_grace` has passed since the deadline, or when the server has stopped; so it must
/// not leave anything half done then.
pub trait Handler: Send + Sync + 'static {
    /// Begins to answer a request.
    fn handle(self: Arc<Self>, peer: Arc<Peer>, request: Incoming) -> Answer;

    /// The credential with which the server answers. Without one it talks in clear.
    fn trust(&self) -> Arc<Trust> {
        Arc::default()
    }

    /// The region that the server names in its hello ([`Pool::region`]).
    ///
    /// [`Pool::region`]: super::Pool::region
    fn region(&self) -> &str {
        ""
    }

    /// The threads that serve the connections of mounts, if the server's own do not.
    fn threads_of_mounts(&self) -> Option<&seam::Spawner> {
        None
    }

    /// More bytes of a request of this peer have arrived. Called only for requests that take long
    /// to arrive.
    fn arriving(&self, _peer: &Peer) {}

    /// Whether the server accepts a peer. Called in the handshake, after cluster and version were
    /// found to agree.
    fn admit(&self, _peer: &Identity) -> Result<(), Refusal> {
        Ok(())
    }
}

/// The state that all connections of a server share.
pub(super) struct Shared {
    pub identity: Mutex<Identity>,
    pub limits: Arc<Limits>,
    pub handler: Arc<dyn Handler>,
    /// Free bytes of the memory for long requests.
    pub receiving: Arc<Semaphore>,
    /// The last attempt to accept a connection has failed.
    is_refusing: Arc<AtomicBool>,
}

impl Shared {
    pub fn identity(&self) -> Identity {
        *self.identity.lock()
    }
}

/// A listening socket with its connections.
pub struct Server {
    local: SocketAddr,
    shared: Arc<Shared>,
    /// One permit for each further connection.
    room: Arc<Semaphore>,
    stop: watch::Sender<bool>,
    accepting: seam::work::JoinHandle<()>,
}

impl Server {
    /// Listens on `listen` (`host:port`, port 0 takes a free one) and answers until stopped or
    /// dropped.
    pub async fn start(
        listen: &str,
        identity: Identity,
        limits: Arc<Limits>,
        handler: Arc<dyn Handler>,
    ) -> io::Result<Server> {
        let context =
            |error: io::Error| io::Error::new(error.kind(), format!("listen on {listen}: {error}"));
        let listener = TcpListener::bind(listen).await.map_err(context)?;
        let local = listener.local_addr().map_err(context)?;
        let room = Arc::new(Semaphore::new(limits.connections_max));
        let receiving = Arc::new(Semaphore::new(limits.receive_bytes_max));
        let shared = Shared {
            identity: Mutex::new(identity),
            limits,
            handler,
            receiving,
            is_refusing: Arc::default(),
        };
        let shared = Arc::new(shared);
        let (stop, stopped) = watch::channel(false);
        let accepting = seam::spawn(accept(listener, shared.clone(), room.clone(), stopped));
        Ok(Server { local, shared, room, stop, accepting })
    }

    /// The address that it listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Changes how this server introduces itself on new connections, for a node that learns its
    /// cluster or number while it runs.
    pub fn set_identity(&self, identity: Identity) {
        *self.shared.identity.lock() = identity;
    }

    /// A flag that is set while connections wait and cannot be accepted, as without descriptors.
    pub fn is_refusing(&self) -> Arc<AtomicBool> {
        self.shared.is_refusing.clone()
    }

    /// Connections open now.
    pub fn connections(&self) -> usize {
        self.shared.limits.connections_max - self.room.available_permits()
    }

    /// Stops listening, reads no more requests, lets handlers finish for [`Limits::drain_max`], and
    /// closes.
    pub async fn stop(mut self) {
        let _ = self.stop.send(true);
        let _ = (&mut self.accepting).await;
        let all = u32::try_from(self.shared.limits.connections_max).unwrap_or(u32::MAX);
        let patience = self.shared.limits.drain_max * 2 + Duration::from_secs(1);
        if tokio::time::timeout(patience, self.room.acquire_many(all)).await.is_err() {
            tracing::warn!(local = %self.local, "server stopped with connections still open");
        }
    }
}

/// A server that is dropped without [`Server::stop`] stops listening too.
impl Drop for Server {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn accept(
    listener: TcpListener,
    shared: Arc<Shared>,
    room: Arc<Semaphore>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut handshakes = Handshakes::new(HANDSHAKES_MAX);
    let mut backoff = Backoff::constant(Duration::from_millis(50));
    loop {
        let accepted = tokio::select! {
            biased;
            _ = stopped.wait_for(|stop| *stop) => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Most likely the process has no file descriptors left. Some become free when
                // connections end.
                if !shared.is_refusing.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%error, "cannot accept a connection; retrying");
                }
                backoff.wait().await;
                continue;
            }
        };
        shared.is_refusing.store(false, Ordering::Relaxed);
        let Ok(permit) = room.clone().try_acquire_owned() else {
            tracing::warn!(%from, "too many connections; closing the new connection");
            continue;
        };
        let displaced = handshakes.begin();
        seam::spawn(serve(
            stream,
            from.to_string(),
            shared.clone(),
            stopped.clone(),
            permit,
            displaced,
        ));
    }
}

async fn serve(
    stream: TcpStream,
    address: String,
    shared: Arc<Shared>,
    mut stopped: watch::Receiver<bool>,
    permit: OwnedSemaphorePermit,
    displaced: oneshot::Receiver<()>,
) {
    let _ = stream.set_nodelay(true);
    let mut decoder = hello::decoder();
    let me = shared.identity();
    let trust = shared.handler.trust();
    let threads = shared.handler.threads_of_mounts().cloned();
    let greeting = async {
        let mut link = transport::accept(stream, &trust, &shared.limits, threads.as_ref()).await?;
        let greeter = Greeter {
            link: &mut link,
            trust: &trust,
            decoder: &mut decoder,
            me,
            rules: shared.limits.rules_known,
            region: shared.handler.region(),
            remote: &address,
        };
        let peer = greeter.accept(|peer| shared.handler.admit(peer)).await?;
        Ok((link.stream, peer))
    };
    let greeted = tokio::select! {
        biased;
        _ = stopped.wait_for(|stop| *stop) => return,
        _ = displaced => return,
        greeted = tokio::time::timeout(shared.limits.connect_deadline, greeting) => greeted,
    };
    match greeted {
        Ok(Ok((stream, peer))) => {
            let threads = threads.filter(|_| crate::is_of_mount(peer.proof.as_ref()));
            let serving = Serving::new(stream, decoder, me, Arc::new(peer), shared);
            let serving = Box::pin(serving.run(stopped, permit));
            match threads {
                Some(threads) => _ = threads.run(serving).await,
                None => serving.await,
            }
        }
        Ok(Err(HelloError::Io(why))) => {
            tracing::debug!(from = %address, %why, "connection broke during the handshake");
        }
        Ok(Err(error)) => {
            tracing::warn!(from = %address, %error, "handshake failed; connection closed");
        }
        Err(_) => tracing::debug!(from = %address, "no hello in time; connection closed"),
    }
}
