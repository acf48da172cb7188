//! The transport of simulations: TCP in clear. The hellos carry the certificates that TLS would
//! show.

use super::Link;
use bytes::Bytes;
use mooseng_core::limits::Limits;
use mooseng_core::pb::Credential;
use mooseng_core::seam::Spawner;
use mooseng_core::trust::{Proof, Stage, Trust, keys};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;
use tokio::net::TcpStream;

pub type Stream = super::distant::Distant;
pub type ReadHalf = tokio::io::ReadHalf<Stream>;
pub type WriteHalf = tokio::io::WriteHalf<Stream>;

pub fn split(stream: Stream) -> (ReadHalf, WriteHalf) {
    tokio::io::split(stream)
}

pub fn clear(stream: TcpStream) -> Link {
    Link { stream: Stream::new(stream), proof: None, is_own_user: false }
}

pub async fn dial(stream: TcpStream, _: &Credential, _: &Limits) -> io::Result<Link> {
    Ok(clear(stream))
}

pub async fn accept(
    stream: TcpStream,
    _: &Trust,
    _: &Limits,
    _: Option<&Spawner>,
) -> io::Result<Link> {
    Ok(clear(stream))
}

/// The certificates for this process's hello.
pub fn chain(trust: &Trust) -> Vec<Bytes> {
    let own = trust.credential();
    if trust.stage() == Stage::Member {
        vec![own.certificate.clone(), own.issuer.clone()]
    } else {
        Vec::new()
    }
}

/// What the peer has proved. As with TLS, that is nothing unless both ends have certificates.
pub fn proof(_: &Link, own: &[Bytes], peer: &[Bytes]) -> Option<Proof> {
    let ([_, _], [certificate, issuer]) = (own, peer) else { return None };
    keys::read(certificate, issuer)
}

pub fn all_addresses() -> &'static str {
    "0.0.0.0"
}

/// Set by the simulation: the address of the machine whose task is running, if it has one.
pub static INTERFACE: OnceLock<fn() -> Option<IpAddr>> = OnceLock::new();

pub fn own_address() -> Option<IpAddr> {
    INTERFACE.get()?()
}

pub fn interfaces() -> std::io::Result<Vec<IpAddr>> {
    Ok(own_address().into_iter().collect())
}

pub fn source_towards(_: SocketAddr) -> std::io::Result<Option<IpAddr>> {
    Ok(own_address())
}
