//! Tests of certificates, files, tokens, tickets and rosters.

use super::ticket::Right;
use super::*;
use crate::pb::{Credential, JoinToken, Roster, RosterMaster, TicketKey};

fn admitted(root: &pb::Root, role: NodeRole) -> Credential {
    let new = Credential::draw(role);
    let certificate = keys::sign(&root.secret, &new.public_key(), role).unwrap();
    new.signed(
        certificate,
        Roster { root: root.certificate.clone(), version: 7, ..Default::default() },
    )
}

#[test]
fn a_certificate_names_key_and_role_and_only_the_root_that_signed_it() {
    let root = keys::new_root();
    let other = keys::new_root();
    let own = admitted(&root, NodeRole::Chunkserver);
    let proof =
        Proof { key: own.key(), role: own.role(), root: Some(fingerprint(&root.certificate)) };
    assert_eq!(keys::read(&own.certificate, &root.certificate), Some(proof.clone()));
    assert_eq!(
        keys::read(&own.certificate, &other.certificate),
        Some(Proof { root: None, ..proof })
    );
}

#[test]
fn a_credential_survives_editors_and_no_damage_goes_unnoticed() {
    let own = admitted(&keys::new_root(), NodeRole::Client);
    let text = own.to_text();
    for saved in [text.clone(), text.replace('\n', "\r\n"), format!("\u{feff}{}", text.trim())] {
        assert_eq!(Credential::from_text(saved.as_bytes()), Ok(own.clone()));
    }
    for at in (0..text.trim().len()).step_by(3) {
        assert!(Credential::from_text(&text.as_bytes()[..at]).is_err(), "cut at {at}");
        let mut changed = text.clone().into_bytes();
        changed[at] ^= 1;
        // The heading, and parts of the issuer that verify nothing, may change.
        if let Ok(read) = Credential::from_text(&changed) {
            assert_eq!((read.key(), &read.roster), (own.key(), &own.roster), "changed at {at}");
        }
    }
    let mixed = Credential { secret: keys::new_secret(), ..own }.to_text();
    assert_eq!(
        Credential::from_text(mixed.as_bytes()),
        Err("the private key does not match the certificate")
    );
}

#[test]
fn every_wrong_letter_of_a_token_is_noticed() {
    let masters = vec!["10.0.0.1:9420".to_owned()];
    let token = JoinToken {
        role: 2,
        root: fingerprint(b"root"),
        secret: vec![7; 16].into(),
        masters,
        version: 3,
        invitation: None,
    };
    let word = token.to_word();
    assert_eq!(JoinToken::from_word(&format!(" {word}\r\n")), Some(token));
    for at in 0..word.len() {
        let other = if &word[at..=at] == "A" { "B" } else { "A" };
        let mistyped = [&word[..at], other, &word[at + 1..]].concat();
        assert!(
            token::is_token(&mistyped) && JoinToken::from_word(&mistyped).is_none(),
            "{mistyped}"
        );
        assert_eq!(JoinToken::from_word(&word[..at]), None);
    }
}

#[test]
fn a_ticket_is_for_one_holder_server_replica_and_right() {
    let all = TicketKey { epoch: 4, secret: fingerprint(b"secret") };
    let key = all.of_server(1);
    let replica = pb::ReplicaId { chunk: 5, r#gen: 5, shard: 0, data_shards: 1 };
    let issued = key.issue(b"mount", &replica, Right::Read);
    assert!(
        ticket::epoch(&issued) == Some(4)
            && key.has_issued(&issued, b"mount", &replica, Right::Read)
    );
    assert!(!key.has_issued(&issued, b"other", &replica, Right::Read));
    assert!(!key.has_issued(&issued, b"mount", &replica, Right::Write));
    assert!(!key.has_issued(
        &issued,
        b"mount",
        &pb::ReplicaId { chunk: 6, ..replica },
        Right::Read
    ));
    assert!(!key.has_issued(&issued[..8], b"mount", &replica, Right::Read));
    assert!(!all.of_server(2).has_issued(&issued, b"mount", &replica, Right::Read));
}

fn roster(version: u64, root: u8, masters: &[u8]) -> Roster {
    let masters = masters.iter().map(|key| RosterMaster {
        key: vec![*key].into(),
        voter: true,
        ..Default::default()
    });
    Roster { version, root: vec![root].into(), masters: masters.collect(), ..Default::default() }
}

#[test]
fn only_a_majority_of_the_known_masters_changes_the_root() {
    let known = roster(5, 0, &[1, 2, 3]);
    let new = roster(6, 1, &[1, 2]);
    let forged = roster(99, 2, &[3]);
    let believed = |said: &[(u8, &Roster)]| {
        let answers =
            said.iter().map(|(key, roster)| (vec![*key].into(), (*roster).clone())).collect();
        vouch::by_majority(&known, &answers).map(|roster| roster.version)
    };
    assert_eq!(believed(&[(3, &known)]), None);
    assert_eq!(believed(&[(3, &forged), (4, &forged), (5, &forged), (1, &new)]), None);
    assert_eq!(believed(&[(3, &forged), (1, &new), (2, &new)]), Some(6));
    assert_eq!(believed(&[(1, &roster(4, 9, &[1])), (2, &known)]), Some(5));
}
