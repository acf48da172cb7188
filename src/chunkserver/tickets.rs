//! The ticket keys of this server, and the check of tickets (invariant H5). The keys come with the
//! leader's answers and are never stored.

use mooseng_core::limits::Limits;
use mooseng_core::seam::{self, Mono, RwLock};
use mooseng_core::trust::ticket::{self, Right};
use mooseng_core::{guard, pb};
use mooseng_wire::{Peer, Refusal, RefusalCode};

/// The keys, newest last, each with the time at which it ends unless the leader names it again.
#[derive(Default)]
pub(super) struct Tickets(RwLock<Vec<(pb::TicketKey, Mono)>>);

impl Tickets {
    /// The epoch of the newest key; 0 if there is none.
    pub fn epoch(&self) -> u64 {
        self.0.read().last().map_or(0, |(key, _)| key.epoch)
    }

    /// Takes the keys in an answer of the leader. A key also ends by itself, so that a server that
    /// is cut off from the masters does not serve a revoked mount for ever.
    pub fn learn(&self, named: &[pb::TicketKey], limits: &Limits) {
        // A deposed leader may name keys that were withdrawn.
        if named.last().is_none_or(|newest| newest.epoch < self.epoch()) {
            return;
        }
        let now = seam::now();
        let mut keys = self.0.write();
        let until = |key| match keys.iter().find(|(known, _)| known == key) {
            Some((_, until)) => (now + limits.server_suspect).max(*until),
            None => now + limits.ticket_period * 2,
        };
        *keys = named.iter().map(|key| (key.clone(), until(key))).collect();
    }

    /// Refuses a caller whose ticket does not give it this right to this replica.
    pub fn check(
        &self,
        peer: &Peer,
        ticket: &[u8],
        replica: &pb::ReplicaId,
        right: Right,
    ) -> Result<(), Refusal> {
        let epoch = ticket::epoch(ticket).unwrap_or(0);
        if epoch > self.epoch() {
            return Err(Refusal::new(
                RefusalCode::Busy,
                "this chunkserver has not received the ticket's signing key yet",
            ));
        }
        let keys = self.0.read();
        let key = keys.iter().find(|(key, until)| key.epoch == epoch && seam::now() < *until);
        let is_valid = key
            .zip(peer.proof.as_ref())
            .is_some_and(|((key, _), proof)| key.has_issued(ticket, &proof.key, replica, right));
        if guard!(TICKET_NOT_CHECKED, !is_valid) {
            return Err(Refusal::new(RefusalCode::Unproven, "ask the masters for a new ticket"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::trust::Proof;
    use mooseng_wire::{Identity, Role};
    use std::time::Duration;

    #[test]
    fn a_key_ends_by_itself_unless_the_leader_names_it_again() {
        let key = pb::TicketKey { epoch: 1, secret: vec![7; 32].into() };
        let replica = pb::ReplicaId { chunk: 1, r#gen: 1, shard: 0, data_shards: 1 };
        let proof = Proof { key: "holder".into(), role: pb::NodeRole::Client, root: None };
        let ticket = key.issue(&proof.key, &replica, Right::Read);
        let peer = Peer {
            identity: Identity { cluster: None, role: Role::Client, node: 0, incarnation: 1 },
            rules: 0,
            address: String::new(),
            proof: Some(proof),
            is_own_user: false,
            export: String::new(),
            packs: false,
        };
        let tickets = Tickets::default();
        let is_accepted = || tickets.check(&peer, &ticket, &replica, Right::Read).is_ok();

        let ended = Limits { ticket_period: Duration::ZERO, ..Limits::production() };
        tickets.learn(std::slice::from_ref(&key), &ended);
        assert!(!is_accepted());

        tickets.learn(&[key], &Limits::production());
        assert!(is_accepted());
    }
}
