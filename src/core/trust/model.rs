//! Keys and certificates of simulations: the functions of `x509.rs` without cryptography. A public
//! key is the hash of its secret, and a certificate names role, public key and issuer in clear.

use super::{Proof, fingerprint};
use crate::pb::{self, NodeRole};
use crate::seam::rng;
use bytes::Bytes;

const KEY_BYTES: usize = 32;

/// Draws a private key.
pub fn new_secret() -> Bytes {
    rng::random_bytes(KEY_BYTES)
}

/// The public key of a secret; `None` if the bytes are no private key.
pub fn public_key(secret: &[u8]) -> Option<Bytes> {
    (secret.len() == KEY_BYTES).then(|| fingerprint(secret))
}

/// Draws the root of a cluster.
pub fn new_root() -> pb::Root {
    let secret = new_secret();
    pb::Root { certificate: fingerprint(&secret), secret }
}

/// A certificate for a public key in a role; `None` if one of the two keys is malformed.
pub fn sign(issuer_secret: &[u8], public: &[u8], role: NodeRole) -> Option<Bytes> {
    let issuer = public_key(issuer_secret)?;
    (public.len() == KEY_BYTES).then(|| [&[role as u8], public, &issuer].concat().into())
}

/// What a certificate proves about a peer that has its secret; `None` if it is malformed.
pub fn read(certificate: &[u8], issuer: &[u8]) -> Option<Proof> {
    let (role, rest) = certificate.split_first()?;
    let (public, signer) = rest.split_at_checked(KEY_BYTES)?;
    let role = NodeRole::try_from(i32::from(*role)).ok()?;
    Some(Proof {
        key: fingerprint(public),
        role,
        root: (signer == issuer).then(|| fingerprint(issuer)),
    })
}
