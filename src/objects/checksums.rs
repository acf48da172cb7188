//! The checksums of S3.

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512};
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use md5::Digest;
use mooseng_core::pb::{Checksum, Part};
use xxhash_rust::{xxh3::Xxh3, xxh64::Xxh64};

/// A checksum under way.
pub struct Hasher {
    algorithm: String,
    state: State,
}

enum State {
    /// With the length of the value, bytes.
    Crc(Box<crc_fast::Digest>, usize),
    Sha(Box<Context>),
    Md5(md5::Md5),
    Xxh64(Xxh64),
    Xxh3(Box<Xxh3>),
    Xxh128(Box<Xxh3>),
}

fn crc(algorithm: &str) -> Option<(CrcAlgorithm, usize)> {
    match algorithm {
        "crc32" => Some((CrcAlgorithm::Crc32IsoHdlc, 4)),
        "crc32c" => Some((CrcAlgorithm::Crc32Iscsi, 4)),
        "crc64nvme" => Some((CrcAlgorithm::Crc64Nvme, 8)),
        _ => None,
    }
}

fn last_bytes(number: u64, len: usize) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes()[8 - len..])
}

impl Hasher {
    /// The algorithm is named as at the end of its header; `None` if there is no such one.
    pub fn new(algorithm: &str) -> Option<Hasher> {
        let sha = |kind| State::Sha(Box::new(Context::new(kind)));
        let state = match algorithm {
            "sha1" => sha(&SHA1_FOR_LEGACY_USE_ONLY),
            "sha256" => sha(&SHA256),
            "sha512" => sha(&SHA512),
            "md5" => State::Md5(md5::Md5::new()),
            "xxhash64" => State::Xxh64(Xxh64::new(0)),
            "xxhash3" => State::Xxh3(Box::default()),
            "xxhash128" => State::Xxh128(Box::default()),
            other => crc(other)
                .map(|(kind, len)| State::Crc(Box::new(crc_fast::Digest::new(kind)), len))?,
        };
        Some(Hasher { algorithm: algorithm.to_owned(), state })
    }

    /// The hasher of ETags.
    pub fn md5() -> Hasher {
        Hasher::new("md5").expect("the algorithm is known")
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        match &mut self.state {
            State::Crc(state, _) => crc_fast::Digest::update(state, bytes),
            State::Sha(state) => state.update(bytes),
            State::Md5(state) => state.update(bytes),
            State::Xxh64(state) => state.update(bytes),
            State::Xxh3(state) | State::Xxh128(state) => state.update(bytes),
        }
    }

    /// The checksum of all bytes.
    pub fn finish(self) -> Checksum {
        let value = match self.state {
            State::Crc(state, len) => last_bytes(crc_fast::Digest::finalize(&state), len),
            State::Sha(state) => Bytes::copy_from_slice(state.finish().as_ref()),
            State::Md5(state) => Bytes::copy_from_slice(&state.finalize()),
            State::Xxh64(state) => last_bytes(state.digest(), 8),
            State::Xxh3(state) => last_bytes(Xxh3::digest(&state), 8),
            State::Xxh128(state) => Bytes::copy_from_slice(&state.digest128().to_be_bytes()),
        };
        Checksum { algorithm: self.algorithm, value, is_composite: false }
    }
}

/// The checksum of this kind for an object of these parts. `None` if that would need the bytes.
pub fn of_parts(kind: &Checksum, parts: &[Part]) -> Option<Checksum> {
    if kind.is_composite {
        let mut hasher = Hasher::new(&kind.algorithm)?;
        parts.iter().for_each(|part| hasher.update(&part.checksum));
        return Some(Checksum { is_composite: true, ..hasher.finish() });
    }
    let (algorithm, len) = crc(&kind.algorithm)?;
    let number =
        |part: &Part| part.checksum.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let filled = parts.iter().filter(|part| part.size > 0);
    let whole = filled
        .fold(0, |sum, part| crc_fast::checksum_combine(algorithm, sum, number(part), part.size));
    Some(Checksum { value: last_bytes(whole, len), ..kind.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(algorithm: &str, bytes: &[u8]) -> Checksum {
        let mut hasher = Hasher::new(algorithm).unwrap();
        hasher.update(bytes);
        hasher.finish()
    }

    #[test]
    fn crcs_have_their_check_values_also_when_parts_are_joined() {
        for (algorithm, check) in
            [("crc32", "cbf43926"), ("crc32c", "e3069283"), ("crc64nvme", "ae8b14860a799888")]
        {
            let whole = of(algorithm, b"123456789");
            assert_eq!(mooseng_core::trust::hex(&whole.value), check);
            let part = |text: &str| Part {
                size: text.len() as u64,
                checksum: of(algorithm, text.as_bytes()).value,
            };
            assert_eq!(of_parts(&whole, &["12", "3456789", ""].map(part)), Some(whole));
        }
    }
}
