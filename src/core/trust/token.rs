//! A token as the one word that `--join` takes: a prefix, then the message and its CRC in base64
//! for URLs.

use crate::checksum::crc32c;
use crate::guard;
use crate::pb::{InvitationRow, JoinToken};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::Message;

const PREFIX: &str = "mng1_";
/// No label of a host name is longer.
const LABEL_BYTES_MAX: usize = 63;

/// Whether a word is meant as a token and not as an address, even if its prefix is mistyped.
pub fn is_token(word: &str) -> bool {
    let word = word.trim();
    word.starts_with(PREFIX) || (word.len() > LABEL_BYTES_MAX && !word.contains(['.', ':', ' ']))
}

impl InvitationRow {
    /// Whether the invitation has expired. The wall clock also counts the time in which all masters
    /// were off, and the steady time goes on when the wall clock is set back.
    pub fn has_expired(&self, wall_ns: u64, steady_ns: u64) -> bool {
        guard!(INVITATION_OUTLASTS_OUTAGE, wall_ns >= self.until_ns)
            || guard!(SET_BACK_PROLONGS_INVITATION, steady_ns >= self.until_steady_ns)
    }
}

impl JoinToken {
    /// The command that prints another token like this one.
    pub fn renewing_command(&self) -> String {
        let verb = if self.invitation.is_some() { "invite" } else { "token" };
        format!("mooseng {verb} {}", self.role().word())
    }

    /// The word.
    pub fn to_word(&self) -> String {
        let mut bytes = self.encode_to_vec();
        bytes.extend(crc32c(&bytes).to_le_bytes());
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Reads a word; `None` if a letter is wrong or missing.
    pub fn from_word(word: &str) -> Option<JoinToken> {
        let bytes = URL_SAFE_NO_PAD.decode(word.trim().strip_prefix(PREFIX)?).ok()?;
        let (body, crc) = bytes.split_last_chunk()?;
        JoinToken::decode(body).ok().filter(|_| crc32c(body) == u32::from_le_bytes(*crc))
    }
}
