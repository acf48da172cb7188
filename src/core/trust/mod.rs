//! Identity: keys, certificates, credentials, tokens and tickets, and what a process believes about
//! its cluster.
//!
//! A handshake only proves which key the peer has ([`Proof`]). What that key may do stands in the
//! masters' tables, and which keys are masters in the *roster* that each credential holds
//! (invariant H1). No decision depends on a wall clock.

pub mod credential;
#[cfg_attr(feature = "sim", path = "model.rs")]
#[cfg_attr(not(feature = "sim"), path = "x509.rs")]
pub mod keys;
mod routes;
pub mod sealing;
mod state;
#[cfg(all(test, not(feature = "sim")))]
mod tests;
pub mod ticket;
pub mod token;
pub mod vouch;

pub use routes::Routes;
pub use state::{Stage, Trust};

use crate::pb::{self, NodeRole};
use bytes::Bytes;

/// The hash that names a public key, a root certificate or the secret of a token.
pub fn fingerprint(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(blake3::hash(bytes).as_bytes())
}

/// The first 64 bits of a fingerprint, as lists and messages show them.
pub fn short(fingerprint: &[u8]) -> String {
    hex(&fingerprint[..fingerprint.len().min(8)])
}

/// A whole fingerprint, as the setting `survivor` names a restored master.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The code of `mooseng admit`. It covers the root that the newcomer was shown, so the masters do
/// not find the code of a newcomer that talks to a machine in between.
pub fn admission_code(key: &[u8], root: &[u8]) -> String {
    hex(&fingerprint(&[key, root].concat())[..16])
}

/// What a handshake has proved about the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    /// Fingerprint of the public key whose secret the peer has.
    pub key: Bytes,
    /// The role in its certificate.
    pub role: NodeRole,
    /// Fingerprint of the root that signed the certificate, if the peer has shown that root.
    pub root: Option<Bytes>,
}

impl NodeRole {
    /// The word for this role in certificates, file names and messages.
    pub fn word(self) -> &'static str {
        match self {
            NodeRole::Master => "master",
            NodeRole::Chunkserver => "chunkserver",
            NodeRole::Client => "mount",
            NodeRole::Tool => "administrator",
            NodeRole::Unspecified => "unknown",
        }
    }
}

impl pb::PartyRow {
    /// The word for the key's role in lists and messages.
    pub fn role_word(&self) -> &'static str {
        if self.reader.is_empty() { self.role().word() } else { "reader" }
    }
}

impl pb::Roster {
    /// Whether a master has this key.
    pub fn has_key(&self, key: &[u8]) -> bool {
        !key.is_empty() && self.masters.iter().any(|master| master.key == key)
    }

    /// The addresses of the masters, each once.
    pub fn addresses(&self) -> Vec<String> {
        self.addresses_after(Vec::new())
    }

    /// `all`, and then the addresses of the masters that it lacks.
    pub fn addresses_after(&self, mut all: Vec<String>) -> Vec<String> {
        for master in &self.masters {
            if !master.address.is_empty() && !all.contains(&master.address) {
                all.push(master.address.clone());
            }
        }
        all
    }
}
