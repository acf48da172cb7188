//! TLS 1.3 with certificates on both ends, under frames and gRPC.
//!
//! The handshake proves that the peer has the secret of the certificate that it shows, and accepts
//! any such peer. The caller must decide by the [`Proof`] what the peer may do (invariant H1).

use mooseng_core::pb::{Credential, NodeRole};
use mooseng_core::trust::{Proof, keys};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// An encrypted connection.
pub type Stream = tokio_rustls::TlsStream<BufReader<TcpStream>>;
/// A connection with or without TLS.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Names of application protocols (ALPN), the preferred one first.
pub type Protocols = &'static [&'static [u8]];
/// The application protocol of gRPC.
pub const GRPC: Protocols = &[b"h2"];

/// rustls reads 4 KiB at a time; this buffer saves it the system calls.
const READ_BYTES: usize = 64 << 10;
/// Most encrypted bytes that wait for the socket.
const WRITE_BYTES: usize = 256 << 10;
/// The first byte of every TLS connection.
const HANDSHAKE_RECORD: u8 = 0x16;

/// The ciphers and key exchanges of all connections. The first key exchange is X25519MLKEM768,
/// which resists quantum computers.
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = aws_lc_rs::default_provider();
    let fastest = aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.retain(|suite| suite.suite() != fastest.suite());
    provider.cipher_suites.insert(0, fastest);
    Arc::new(provider)
});

/// The handshakes of a server have a thread of their own, so that a wave of them does not delay
/// established calls. A client does without it, because its process may fork, and a child has no such
/// thread.
static HANDSHAKES: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name("handshakes").build()
});

/// Whether the peer begins with a TLS handshake.
pub async fn begins(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    Ok(first == [HANDSHAKE_RECORD])
}

/// Whether the addresses of a connection are those of one machine.
pub fn is_one_machine(stream: &TcpStream) -> bool {
    let (Ok(own), Ok(peer)) = (stream.local_addr(), stream.peer_addr()) else { return false };
    own.ip() == peer.ip() || peer.ip().to_canonical().is_loopback()
}

/// The dialler's side of the handshake. The caller sets the deadline.
pub async fn connect(
    stream: TcpStream,
    own: &Credential,
    protocols: Protocols,
) -> io::Result<(Stream, Proof)> {
    let (chain, secret) = shown(own);
    let is_server = matches!(own.role(), NodeRole::Master | NodeRole::Chunkserver);
    shake(is_server, async move {
        let builder = ClientConfig::builder_with_details(PROVIDER.clone(), Arc::new(AnyKey));
        let builder =
            builder.with_protocol_versions(&[&rustls::version::TLS13]).map_err(io::Error::other)?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyKey));
        let mut config = builder.with_client_auth_cert(chain, secret).map_err(io::Error::other)?;
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        config.resumption = rustls::client::Resumption::disabled();
        let name = ServerName::from(stream.peer_addr()?.ip());
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        stream.get_mut().1.set_buffer_limit(Some(WRITE_BYTES));
        Ok(stream.into())
    })
    .await
}

/// The listener's side of the handshake. The caller sets the deadline.
pub async fn accept(
    stream: TcpStream,
    own: &Credential,
    protocols: Protocols,
) -> io::Result<(Stream, Proof)> {
    let (chain, secret) = shown(own);
    shake(true, async move {
        let builder = ServerConfig::builder_with_details(PROVIDER.clone(), Arc::new(AnyKey));
        let builder =
            builder.with_protocol_versions(&[&rustls::version::TLS13]).map_err(io::Error::other)?;
        let builder = builder.with_client_cert_verifier(Arc::new(AnyKey));
        let mut config = builder.with_single_cert(chain, secret).map_err(io::Error::other)?;
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        let mut stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        stream.get_mut().1.set_buffer_limit(Some(WRITE_BYTES));
        Ok(stream.into())
    })
    .await
}

fn shown(own: &Credential) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let chain = [&own.certificate, &own.issuer].into_iter().filter(|der| !der.is_empty());
    (
        chain.map(|der| der.to_vec().into()).collect(),
        PrivateKeyDer::Pkcs8(own.secret.to_vec().into()),
    )
}

/// Runs a handshake. Dropping the future ends it.
async fn shake(
    is_server: bool,
    handshake: impl Future<Output = io::Result<Stream>> + Send + 'static,
) -> io::Result<(Stream, Proof)> {
    let proving = async move {
        let stream = handshake.await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let nth = |at: usize| chain.get(at).map_or(&[][..], |der| der.as_ref());
        let foreign = || io::Error::other("the peer's certificate is not a MooseNG certificate");
        let proof = keys::read(nth(0), nth(1)).ok_or_else(foreign)?;
        Ok((stream, proof))
    };
    if !is_server {
        return proving.await;
    }
    let runtime = HANDSHAKES.as_ref().map_err(|error| io::Error::other(error.to_string()))?;
    let mut task = JoinSet::new();
    task.spawn_on(proving, runtime.handle());
    task.join_next().await.expect("the set has one task")?
}

/// Accepts every certificate at every time, and verifies that the peer has its secret.
#[derive(Debug)]
struct AnyKey;

impl TimeProvider for AnyKey {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::ZERO))
    }
}

/// The methods that the verifiers of both ends share.
macro_rules! verifies_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &PROVIDER.signature_verification_algorithms;
            rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ECDSA_NISTP256_SHA256]
        }
    };
}

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    verifies_signatures!();
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verifies_signatures!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb::{NodeRole, Roster};
    use rustls::{CipherSuite, NamedGroup};

    #[tokio::test]
    async fn connections_resist_quantum_computers() {
        let root = keys::new_root();
        let new = Credential::draw(NodeRole::Client);
        let certificate = keys::sign(&root.secret, &new.public_key(), NodeRole::Client).unwrap();
        let own = new.signed(certificate, Roster { root: root.certificate, ..Roster::default() });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let accepted = listener.accept().await.unwrap().0;

        let ends = tokio::try_join!(connect(dialled, &own, GRPC), accept(accepted, &own, GRPC));
        let ((stream, _), _) = ends.unwrap();
        let state = stream.get_ref().1;
        let group = state.negotiated_key_exchange_group().unwrap();
        assert_eq!(group.name(), NamedGroup::X25519MLKEM768);
        let suite = state.negotiated_cipher_suite().unwrap();
        assert_eq!(suite.suite(), CipherSuite::TLS13_AES_128_GCM_SHA256);
    }
}
