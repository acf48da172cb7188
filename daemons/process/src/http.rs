//! Serves HTTP for metrics and pages. Connections are few and short, so a client that never sends
//! or reads costs little.

use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use mooseng_core::backoff::Backoff;
use mooseng_core::seam::BoxFuture;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;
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

/// Answers requests until the future is dropped.
pub fn serve(listener: TcpListener, router: axum::Router) -> BoxFuture<'static, Infallible> {
    Box::pin(serve_connections(listener, router))
}

async fn serve_connections(listener: TcpListener, router: axum::Router) -> Infallible {
    let mut tasks = JoinSet::new();
    let mut open = VecDeque::<tokio::task::AbortHandle>::new();
    loop {
        let stream = accept(&listener).await;
        while tasks.try_join_next().is_some() {}
        open.retain(|task| !task.is_finished());
        if open.len() >= CONNECTIONS_MAX {
            open.pop_front().inspect(|oldest| oldest.abort());
        }
        let mut http = http1::Builder::new();
        http.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
        let served =
            http.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router.clone()));
        open.push_back(tasks.spawn(tokio::time::timeout(CONNECTION_TIME_MAX, served)));
    }
}
