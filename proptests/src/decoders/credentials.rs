//! Decodes credential files and tokens. What is decoded must stay the same when it is written and
//! read again.

use mooseng_core::pb::{Credential, JoinToken, Roster};

pub(super) fn run(input: &[u8]) {
    if let Ok(credential) = Credential::from_text(input) {
        assert_eq!(Credential::from_text(credential.to_text().as_bytes()), Ok(credential));
    }
    if let Some(token) = JoinToken::from_word(&String::from_utf8_lossy(input)) {
        assert_eq!(JoinToken::from_word(&token.to_word()), Some(token));
    }
}

/// The credential has no real key, because seeds are kept in the repository.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let token = JoinToken {
        role: 2,
        masters: vec!["10.0.0.1:9420".to_owned()],
        version: 3,
        ..Default::default()
    };
    let roster = Some(Roster { version: 3, ..Default::default() });
    let none = || "none".into();
    let credential = Credential {
        roster,
        certificate: none(),
        issuer: none(),
        secret: none(),
        ..Default::default()
    };
    vec![token.to_word().into_bytes(), credential.to_text().into_bytes()]
}
