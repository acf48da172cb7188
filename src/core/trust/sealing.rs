//! Encrypts backups and the objects of stores, with a key that the user keeps.
//!
//! Each file has its own key for AES-256-GCM, which HKDF-SHA256 derives from the user's key, a random
//! salt and the file's name. The number of a record in its file is its nonce.

use crate::seam::rng::random_bytes;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{self, HKDF_SHA256, Salt};

/// The beginning of an encrypted file. The last byte is the version of its format.
const MAGIC: &[u8; 8] = b"MooseNG\x01";
/// The beginning of a key as text.
const PREFIX: &str = "mooseng-key-";
const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 8;
const SALT_BYTES: usize = 32;
/// Length of the header of an encrypted file: the magic, the key's id, and the salt.
pub const HEADER_BYTES: usize = MAGIC.len() + ID_BYTES + SALT_BYTES;
/// A sealed record is so many bytes longer than its content.
pub const TAG_BYTES: usize = 16;

/// Why bytes cannot be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsealed {
    /// The header names another key.
    #[error("is encrypted with another key")]
    OtherKey,
    /// The header names a later version of the format.
    #[error("was written by a newer version of MooseNG")]
    Newer,
    /// The bytes are not those that were written.
    #[error("is damaged")]
    Damaged,
}

/// A user's key.
#[derive(Clone)]
pub struct Key([u8; KEY_BYTES]);

/// Seals and opens the records of one file.
pub struct Cipher(LessSafeKey);

/// The length of a key's id, for HKDF.
struct IdLength;

impl hkdf::KeyType for IdLength {
    fn len(&self) -> usize {
        ID_BYTES
    }
}

impl Key {
    /// A new random key.
    pub fn draw() -> Key {
        Key(random_bytes(KEY_BYTES)[..].try_into().expect("so many bytes were drawn"))
    }

    /// The content of a file with this key.
    pub fn text(&self) -> String {
        format!("{PREFIX}{}\n", super::hex(&self.0))
    }

    /// The key in such a file. White space does not count, because people type keys from paper.
    pub fn parse(text: &str) -> Option<Key> {
        let text = String::from_iter(text.trim_start_matches('\u{feff}').split_whitespace());
        let digits = text.to_ascii_lowercase();
        let digits = digits.strip_prefix(PREFIX)?.chars().map(|digit| digit.to_digit(16));
        let digits: [u32; KEY_BYTES * 2] = digits.collect::<Option<Vec<_>>>()?.try_into().ok()?;
        Some(Key(std::array::from_fn(|nth| (digits[nth * 2] * 16 + digits[nth * 2 + 1]) as u8)))
    }

    /// Tells keys apart, and reveals nothing about them.
    fn id(&self) -> [u8; ID_BYTES] {
        let mut id = [0; ID_BYTES];
        let secret = Salt::new(HKDF_SHA256, MAGIC).extract(&self.0);
        secret.expand(&[b"id"], IdLength).and_then(|it| it.fill(&mut id)).expect("a short output");
        id
    }

    fn cipher(&self, salt: &[u8], name: &str) -> Cipher {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let info = [name.as_bytes()];
        let key = secret.expand(&info, &AES_256_GCM).expect("a short output");
        Cipher(LessSafeKey::new(UnboundKey::from(key)))
    }

    /// The header and the cipher of a new file. Under another name the file does not open.
    pub fn begin(&self, name: &str) -> (Vec<u8>, Cipher) {
        let salt = random_bytes(SALT_BYTES);
        ([&MAGIC[..], &self.id(), &salt].concat(), self.cipher(&salt, name))
    }

    /// The cipher of a file that begins with these bytes.
    pub fn open(&self, name: &str, beginning: &[u8]) -> Result<Cipher, Unsealed> {
        let header = beginning.get(..HEADER_BYTES).ok_or(Unsealed::Damaged)?;
        let (magic, rest) = header.split_at(MAGIC.len());
        let (id, salt) = rest.split_at(ID_BYTES);
        if magic != MAGIC {
            let is_newer =
                magic[..MAGIC.len() - 1] == MAGIC[..MAGIC.len() - 1] && magic > &MAGIC[..];
            return Err(if is_newer { Unsealed::Newer } else { Unsealed::Damaged });
        }
        if id != self.id() {
            return Err(Unsealed::OtherKey);
        }
        Ok(self.cipher(salt, name))
    }
}

fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

impl Cipher {
    /// Encrypts a record. No two records of a file may have the same number.
    pub fn seal(&self, number: u64, mut record: Vec<u8>) -> Vec<u8> {
        record.reserve_exact(TAG_BYTES);
        let sealed = self.0.seal_in_place_append_tag(nonce(number), Aad::empty(), &mut record);
        sealed.expect("a record is shorter than 64 GiB");
        record
    }

    /// Verifies and decrypts the record with this number.
    pub fn open(&self, number: u64, mut sealed: Vec<u8>) -> Result<Vec<u8>, Unsealed> {
        let opened = self.0.open_in_place(nonce(number), Aad::empty(), &mut sealed);
        let len = opened.map_err(|_| Unsealed::Damaged)?.len();
        sealed.truncate(len);
        Ok(sealed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_opens_only_with_its_key_name_and_number() {
        let key = Key::draw();
        let (header, cipher) = key.begin("a");
        let sealed = cipher.seal(7, b"secret".to_vec());
        let open = |key: &Key, name, number| key.open(name, &header)?.open(number, sealed.clone());
        assert_eq!(open(&key, "a", 7).unwrap(), b"secret");
        assert_eq!(open(&key, "b", 7), Err(Unsealed::Damaged));
        assert_eq!(open(&key, "a", 8), Err(Unsealed::Damaged));
        assert_eq!(open(&Key::draw(), "a", 7), Err(Unsealed::OtherKey));
        assert_ne!(key.begin("a").1.seal(7, b"secret".to_vec()), sealed);
    }

    #[test]
    fn a_key_is_read_as_people_save_it() {
        let key = Key::draw();
        let text = key.text();
        let typed = format!("\u{feff} {}\r\n{}\r\n", &text[..40], text[40..].to_uppercase());
        assert_eq!(Key::parse(&typed).map(|it| it.0), Some(key.0));
        for wrong in ["", &text[..text.len() - 2], &text[1..], &format!("{text}0")] {
            assert!(Key::parse(wrong).is_none(), "{wrong}");
        }
    }
}
