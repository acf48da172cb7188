//! The certificate with which a server speaks HTTPS, from the flags `--cert` and `--key`.

use crate::fail::Fail;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_rustls::TlsAcceptor;

/// A certificate chain with its private key, which SIGHUP reloads.
pub struct Tls {
    acceptor: TlsAcceptor,
    cert: PathBuf,
    key: PathBuf,
    hangups: Signal,
}

impl Tls {
    /// Loads the two PEM files, if both are given. Needs a tokio runtime.
    pub fn from_flags(cert: Option<&Path>, key: Option<&Path>) -> Result<Option<Tls>, Fail> {
        let Some((cert, key)) = cert.zip(key) else { return Ok(None) };
        let acceptor = load(cert, key)?;
        let hangups = signal(SignalKind::hangup())
            .map_err(|error| Fail::new(format!("cannot catch SIGHUP: {error}")))?;
        Ok(Some(Tls { acceptor, cert: cert.to_owned(), key: key.to_owned(), hangups }))
    }

    /// Does the handshake of a new connection, with the current certificate.
    pub fn acceptor(&self) -> TlsAcceptor {
        self.acceptor.clone()
    }
}

/// Reloads the certificate at each SIGHUP, until the future is dropped.
pub async fn reload_at_hangup(tls: Option<&mut Tls>) -> ! {
    if let Some(tls) = tls {
        while tls.hangups.recv().await.is_some() {
            match load(&tls.cert, &tls.key) {
                Ok(acceptor) => tls.acceptor = acceptor,
                Err(why) => tracing::warn!("keeping the previous certificate: {why}"),
            }
        }
    }
    std::future::pending().await
}

fn load(cert: &Path, key: &Path) -> Result<TlsAcceptor, Fail> {
    let invalid = |flag, file: &Path, why: &dyn std::fmt::Display| {
        Fail::usage(format!(
            "{flag} {}: {why}; specify a certificate and its private key in PEM format",
            file.display()
        ))
    };
    let chain: Vec<_> = CertificateDer::pem_file_iter(cert)
        .and_then(Iterator::collect)
        .map_err(|why| invalid("--cert", cert, &why))?;
    chain.first().ok_or_else(|| invalid("--cert", cert, &"the file contains no certificate"))?;
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|why| invalid("--key", key, &why))?;

    let config = rustls::ServerConfig::builder_with_provider(mooseng_wire::tls::PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, secret))
        .map_err(|why| invalid("--cert", cert, &why))?;
    Ok(Arc::new(config).into())
}
