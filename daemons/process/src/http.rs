//! Serves HTTP for metrics and the dashboard. Connections are few and short, so a client that never sends
//! or reads costs little.

use crate::tls::{self, Tls};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use mooseng_core::backoff::Backoff;
use mooseng_core::seam::BoxFuture;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Most connections at once. A further one displaces the oldest.
const CONNECTIONS_MAX: usize = 32;
/// Longest life of a connection, which carries one request.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(60);
/// Longest head of a request, bytes.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The next connection.
pub async fn accept(listener: &TcpListener) -> tokio::net::TcpStream {
    let mut backoff = Backoff::constant(Duration::from_secs(5));
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection, trying again in 5 s")
            }
        }
        backoff.wait().await;
    }
}

/// Answers requests until the future is dropped; with `tls` over HTTPS.
pub fn serve(
    listener: TcpListener,
    tls: Option<Tls>,
    router: axum::Router,
) -> BoxFuture<'static, !> {
    Box::pin(serve_connections(listener, tls, router))
}

async fn serve_connections(listener: TcpListener, mut tls: Option<Tls>, router: axum::Router) -> ! {
    let mut tasks = JoinSet::new();
    let mut open = VecDeque::<tokio::task::AbortHandle>::new();
    loop {
        let stream = tokio::select! {
            stream = accept(&listener) => stream,
            never = tls::reload_at_hangup(tls.as_mut()) => never,
        };

        while tasks.try_join_next().is_some() {}
        open.retain(|task| !task.is_finished());
        if open.len() >= CONNECTIONS_MAX {
            open.pop_front().inspect(|oldest| oldest.abort());
        }

        let acceptor = tls.as_ref().map(Tls::acceptor);
        let router = router.clone();
        let served = async move {
            match acceptor {
                Some(acceptor) => serve_request(acceptor.accept(stream).await.ok()?, router).await,
                None => serve_request(stream, router).await,
            }
        };
        open.push_back(tasks.spawn(tokio::time::timeout(CONNECTION_TIME_MAX, served)));
    }
}

/// `None` if the client breaks the connection or the protocol.
async fn serve_request(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: axum::Router,
) -> Option<()> {
    let mut http = http1::Builder::new();
    http.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
    http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router)).await.ok()
}
