//! What carries the frames of real processes: TLS, a Unix socket between two processes of one
//! machine, or TCP in clear while a cluster has no identity.

use super::{Link, local, tls};
use bytes::Bytes;
use mooseng_core::limits::Limits;
use mooseng_core::pb::Credential;
use mooseng_core::seam::Spawner;
use mooseng_core::trust::{Proof, Stage, Trust};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

pub type ReadHalf = Box<dyn AsyncRead + Send + Sync + Unpin>;
pub type WriteHalf = Box<dyn AsyncWrite + Send + Sync + Unpin>;
pub type Stream = tokio::io::Join<ReadHalf, WriteHalf>;

/// Names of the application protocol (ALPN): frames over this TLS connection, or over a Unix
/// socket.
const FRAMES: &[u8] = b"mooseng";
const LOCAL: &[u8] = b"mooseng-local";

pub fn split(stream: Stream) -> (ReadHalf, WriteHalf) {
    stream.into_inner()
}

fn join(read: ReadHalf, write: WriteHalf) -> Stream {
    tokio::io::join(read, write)
}

pub fn clear(stream: TcpStream) -> Link {
    let (read, write) = stream.into_split();
    Link { stream: join(Box::new(read), Box::new(write)), proof: None, is_own_user: false }
}

/// The dialler's side of the handshake.
pub async fn dial(stream: TcpStream, own: &Credential, limits: &Limits) -> io::Result<Link> {
    let protocols = protocols(&stream, limits);
    let (mut stream, proof) = tls::connect(stream, own, protocols).await?;
    let socket = if is_local(&stream) { local::connect(&mut stream).await? } else { None };
    link(stream, socket, proof)
}

/// The listener's side. The first byte tells whether the dialler speaks TLS. The threads
/// `of_mounts` watch the socket of a mount from now on.
pub async fn accept(
    stream: TcpStream,
    trust: &Trust,
    limits: &Limits,
    of_mounts: Option<&Spawner>,
) -> io::Result<Link> {
    if !tls::begins(&stream).await? {
        return Ok(clear(stream));
    }
    if trust.stage() != Stage::Member {
        return Err(io::Error::other("the peer uses TLS, but this process has no credential"));
    }
    let protocols = protocols(&stream, limits);
    let (mut stream, proof) = tls::accept(stream, &trust.credential(), protocols).await?;
    let mut socket = if is_local(&stream) { local::accept(&mut stream).await? } else { None };
    if let Some(threads) = of_mounts.filter(|_| crate::is_of_mount(Some(&proof))) {
        let tcp = stream.get_mut().0.get_mut();
        *tcp = threads.within(|| TcpStream::from_std(tcp.as_fd().try_clone_to_owned()?.into()))?;
        socket =
            threads.within(|| socket.map(|it| UnixStream::from_std(it.into_std()?)).transpose())?;
    }
    link(stream, socket, proof)
}

fn protocols(stream: &TcpStream, limits: &Limits) -> &'static [&'static [u8]] {
    if limits.local_sockets && tls::is_one_machine(stream) { &[LOCAL, FRAMES] } else { &[FRAMES] }
}

fn is_local(stream: &tls::Stream) -> bool {
    stream.get_ref().1.alpn_protocol() == Some(LOCAL)
}

fn link(stream: tls::Stream, socket: Option<UnixStream>, proof: Proof) -> io::Result<Link> {
    let proof = Some(proof);
    let Some(socket) = socket else {
        let (read, write) = tokio::io::split(stream);
        return Ok(Link {
            stream: join(Box::new(read), Box::new(write)),
            proof,
            is_own_user: false,
        });
    };
    let is_own_user = mooseng_core::seam::real::is_own_user(socket.peer_cred()?.uid());
    let (read, write) = socket.into_split();
    Ok(Link { stream: join(Box::new(read), Box::new(write)), proof, is_own_user })
}

/// Real hellos carry no certificates.
pub fn chain(_: &Trust) -> Vec<Bytes> {
    Vec::new()
}

/// Only TLS proves anything: certificates in a hello are ignored.
pub fn proof(link: &Link, _: &[Bytes], _: &[Bytes]) -> Option<Proof> {
    link.proof.clone()
}

/// The host that stands for all addresses: those of IPv6 too, if one socket can take both kinds.
pub fn all_addresses() -> &'static str {
    use rustix::net::{AddressFamily, SocketType, socket, sockopt};
    let only_v6 =
        socket(AddressFamily::INET6, SocketType::STREAM, None).and_then(sockopt::ipv6_v6only);
    if only_v6 == Ok(false) { "[::]" } else { "0.0.0.0" }
}

pub use mooseng_core::seam::real::interfaces;

/// The address from which this machine reaches `target`; `None` if it has no route there.
#[expect(clippy::disallowed_types, reason = "the socket only asks the kernel for a route")]
pub fn source_towards(target: SocketAddr) -> std::io::Result<Option<IpAddr>> {
    let any = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    // Connecting a UDP socket sends nothing.
    let source = std::net::UdpSocket::bind(any)
        .and_then(|socket| socket.connect(target).and_then(|()| socket.local_addr()));
    match source {
        Ok(source) => Ok(Some(source.ip().to_canonical()).filter(|ip| !ip.is_unspecified())),
        Err(error) if mooseng_core::seam::is_out_of_files(&error) => Err(error),
        Err(_) => Ok(None),
    }
}
