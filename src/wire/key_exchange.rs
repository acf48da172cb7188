//! The key exchange X25519MLKEM768 of TLS, which resists quantum computers. ring has only its classical half. A share and
//! the secret are each that of ML-KEM, followed by that of X25519 (draft-ietf-tls-ecdhe-mlkem).

use ml_kem::ml_kem_768::{DecapsulationKey, EncapsulationKey};
use ml_kem::{Decapsulate, Encapsulate, Generate, KeyExport, TryKeyInit};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved};

const MALFORMED: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

#[derive(Debug)]
pub(super) struct Hybrid;

/// The dialler's keys, until the listener has answered its share.
struct Offer {
    lattice: DecapsulationKey,
    curve: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl SupportedKxGroup for Hybrid {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let (lattice, curve) = (DecapsulationKey::generate(), X25519.start()?);
        let share = [&lattice.encapsulation_key().to_bytes()[..], curve.pub_key()].concat();
        Ok(Box::new(Offer { lattice, curve, share }))
    }

    fn start_and_complete(&self, share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (key, point) = share.split_last_chunk::<32>().ok_or(MALFORMED)?;
        let (sealed, secret) =
            EncapsulationKey::new_from_slice(key).or(Err(MALFORMED))?.encapsulate();
        let curve = X25519.start_and_complete(point)?;
        let secret = [&secret[..], curve.secret.secret_bytes()].concat().into();
        let pub_key = [&sealed[..], &curve.pub_key].concat();
        Ok(CompletedKeyExchange { group: self.name(), pub_key, secret })
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

impl ActiveKeyExchange for Offer {
    fn complete(self: Box<Self>, share: &[u8]) -> Result<SharedSecret, Error> {
        let (sealed, point) = share.split_last_chunk::<32>().ok_or(MALFORMED)?;
        let secret = self.lattice.decapsulate_slice(sealed).or(Err(MALFORMED))?;
        Ok([&secret[..], self.curve.complete(point)?.secret_bytes()].concat().into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        Hybrid.name()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_get_one_secret_and_refuse_shares_of_other_lengths() {
        let offer = Hybrid.start().unwrap();
        let answer = Hybrid.start_and_complete(offer.pub_key()).unwrap();
        assert_eq!((offer.pub_key().len(), answer.pub_key.len()), (1216, 1120));
        for len in [0, 32, 1119] {
            assert!(Hybrid.start_and_complete(&offer.pub_key()[..len]).is_err());
            assert!(Hybrid.start().unwrap().complete(&answer.pub_key[..len]).is_err());
        }
        let secret = offer.complete(&answer.pub_key).unwrap();
        assert_eq!(secret.secret_bytes(), answer.secret.secret_bytes());
    }
}
