//! Keys and X.509 certificates. Keys are ECDSA P-256, which every gRPC library speaks. A secret is
//! PKCS#8, a public key the uncompressed point, a certificate DER.

use super::{Proof, fingerprint};
use crate::pb::{self, NodeRole};
use bytes::Bytes;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
};
use rustls::pki_types::{CertificateDer, UnixTime};
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage};

/// Length of an uncompressed point of P-256.
const POINT_BYTES: usize = 65;

struct Point<'a>(&'a [u8]);

impl PublicKeyData for Point<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// Draws a private key.
pub fn new_secret() -> Bytes {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        .expect("the system gives random numbers")
        .serialize_der()
        .into()
}

/// The public key of a secret; `None` if the bytes are no private key.
pub fn public_key(secret: &[u8]) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(KeyPair::try_from(secret).ok()?.der_bytes()))
}

/// Certificates are valid at every time, so that no wrong clock and no forgotten renewal stops a
/// cluster.
fn params(name: &str, hosts: Vec<String>) -> CertificateParams {
    let mut params = CertificateParams::new(hosts).expect("the names are ASCII");
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = rcgen::date_time_ymd(9999, 12, 31);
    params
}

fn root_params() -> CertificateParams {
    let mut params = params("MooseNG root", Vec::new());
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// The host name in the certificates of a role. Other gRPC clients verify that of masters.
fn host(role: NodeRole) -> String {
    format!("{}.mooseng", role.word())
}

/// Draws the root of a cluster.
pub fn new_root() -> pb::Root {
    let secret = new_secret();
    let key = KeyPair::try_from(&secret[..]).expect("the key was just drawn");
    let certificate = root_params().self_signed(&key).expect("a new key can sign");
    pb::Root { certificate: certificate.der().to_vec().into(), secret }
}

/// A certificate for a public key in a role; `None` if one of the two keys is malformed.
pub fn sign(issuer_secret: &[u8], public_key: &[u8], role: NodeRole) -> Option<Bytes> {
    if public_key.len() != POINT_BYTES {
        return None;
    }
    let issuer = Issuer::new(root_params(), KeyPair::try_from(issuer_secret).ok()?);
    let mut params = params(&host(role), vec![host(role)]);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    Some(params.signed_by(&Point(public_key), &issuer).ok()?.der().to_vec().into())
}

/// What a certificate proves about a peer that has its secret; `None` if it is no certificate of
/// MooseNG.
pub fn read(certificate: &[u8], issuer: &[u8]) -> Option<Proof> {
    let der = CertificateDer::from(certificate);
    let leaf = EndEntityCert::try_from(&der).ok()?;
    let info = leaf.subject_public_key_info();
    let point = &info[info.len().checked_sub(POINT_BYTES)?..];
    // A key of another algorithm could end with the bytes of a point whose secret the peer does not
    // have.
    if Point(point).subject_public_key_info() != info.as_ref() {
        return None;
    }
    let name = leaf.valid_dns_names().next()?;
    let roles = [NodeRole::Master, NodeRole::Chunkserver, NodeRole::Client, NodeRole::Tool];
    let role = roles.into_iter().find(|role| host(*role) == name)?;
    let root = is_signed(&leaf, issuer).then(|| fingerprint(issuer));
    Some(Proof { key: fingerprint(point), role, root })
}

fn is_signed(leaf: &EndEntityCert<'_>, issuer: &[u8]) -> bool {
    let issuer = CertificateDer::from(issuer);
    let Ok(anchor) = webpki::anchor_from_trusted_cert(&issuer) else { return false };
    let any_time = UnixTime::since_unix_epoch(Duration::from_secs(1));
    let algorithms = [webpki::aws_lc_rs::ECDSA_P256_SHA256];
    let anchors = [anchor];
    leaf.verify_for_usage(&algorithms, &anchors, &[], any_time, KeyUsage::server_auth(), None, None)
        .is_ok()
}
