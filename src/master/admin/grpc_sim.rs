//! The gRPC server of simulations: the same service on madsim-tonic. The model has no TLS and no
//! HTTP/2, so each caller counts as one that has the master's key.

use super::Admin;
use super::generated::admin_server::AdminServer;
use std::net::SocketAddr;
use tonic::transport::{Error, Server};

/// Serves `admin` until the future is dropped. Fails if the address is in use.
pub async fn serve(admin: Admin, listen: SocketAddr) -> Result<(), Error> {
    Server::builder().add_service(AdminServer::new(admin)).serve(listen).await
}
