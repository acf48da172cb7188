//! The newcomer's side of an admission (invariant H3).

use super::{Keeper, NotAdmitted, master_credential, refresh};
use bytes::Bytes;
use mooseng_core::pb::{self, Credential, NodeRole};
use mooseng_core::trust::credential::Place;
use mooseng_core::trust::{self, Proof, Stage, Trust};
use mooseng_wire::{CallError, Identity, Peer, Pool, RefusalCode, Role, calls};
use std::sync::Arc;

impl From<CallError> for NotAdmitted {
    fn from(error: CallError) -> NotAdmitted {
        match error {
            CallError::Refused(refusal) if refusal.code == RefusalCode::Denied => {
                NotAdmitted::Refused(refusal.message)
            }
            error if error.wrong_cluster() => NotAdmitted::Refused(format!(
                "{error}; correct the master addresses or the cluster id"
            )),
            error => NotAdmitted::Unreachable(error.to_string()),
        }
    }
}

fn no_master() -> NotAdmitted {
    NotAdmitted::Unreachable("no master address is known".to_owned())
}

impl Keeper {
    /// Asks one master after the other to admit this process. With `root` it believes only masters
    /// of this root.
    pub(super) async fn enrol(&mut self, root: Option<Bytes>) -> Result<(), NotAdmitted> {
        let root = self.admission.token.as_ref().map(|token| token.root.clone()).or(root);
        let mut last = no_master();
        let mut refused = None;
        for master in self.masters() {
            let peer = match self.meet(&master, root.as_ref()).await {
                Ok(peer) => peer,
                // One wrong address, or one master with an old certificate, does not decide for the
                // others.
                Err(error @ NotAdmitted::Refused(_)) => {
                    refused = Some(error);
                    continue;
                }
                Err(error) => {
                    last = error;
                    continue;
                }
            };
            match self.enrol_at(&peer).await {
                Err(error @ NotAdmitted::Unreachable(_)) => last = error,
                decided => return decided,
            }
        }
        Err(match refused {
            Some(refused) if last == no_master() => refused,
            // The other address may still admit the process, but the refusal is more likely what
            // the user must know.
            Some(refused) => NotAdmitted::Unreachable(format!("{refused} (and {last})")),
            None => last,
        })
    }

    /// A pool for a few calls that shows another credential than the process's own pool.
    fn pool_as(&self, trust: Arc<Trust>) -> Arc<Pool> {
        let own = self.pool.identity();
        let role = Role::from_pb(trust.credential().role()).unwrap_or(own.role);
        Pool::with_trust(Identity { role, ..own }, self.process.limits.clone(), trust)
    }

    /// A pool whose requests, which may hold a token, go only to the master that was met.
    fn pool_only_to(&self, met: &Proof, shown: Credential) -> Arc<Pool> {
        let masters = vec![pb::RosterMaster { key: met.key.clone(), ..Default::default() }];
        let roster = Some(pb::Roster { masters, enforced: true, ..Default::default() });
        self.pool_as(Trust::fixed(Credential { roster, ..shown }))
    }

    /// Asks a master whether the invitation of this process is still open, without using it up. The
    /// leader connects to `ports` of this machine meanwhile. An invitation that has ended is
    /// [`NotAdmitted::Refused`].
    pub async fn preflight(
        &self,
        master: &str,
        ports: &[u16],
    ) -> Result<pb::EnrolReply, NotAdmitted> {
        let token = self.admission.token.clone().unwrap_or_default();
        let proof = self.meet(master, Some(&token.root)).await?.proof.ok_or_else(no_master)?;
        let own = (*self.trust().credential()).clone();
        let preflight =
            Some(pb::Preflight { ports: ports.iter().map(|port| (*port).into()).collect() });
        let request = pb::EnrolRequest { token: token.secret, preflight, ..request_for(&own) };
        self.call(&self.pool_only_to(&proof, own), master, &request).await
    }

    /// Finds out which master answers at an address.
    async fn meet(&self, master: &str, root: Option<&Bytes>) -> Result<Peer, NotAdmitted> {
        let open_minded = Credential { roster: None, ..(*self.trust().credential()).clone() };
        let pool = self.pool_as(Trust::fixed(open_minded));
        pool.expect(master, Role::Master, 0);
        let peer = pool.identify(master, self.process.limits.connect_deadline * 2).await?;
        let shown = peer.proof.as_ref().and_then(|proof| proof.root.as_ref());
        if root.is_none() || shown == root {
            Ok(peer)
        } else if let Some(token) = &self.admission.token {
            Err(NotAdmitted::Refused(format!(
                "the join token is for a different cluster from that of master {master}, or the \
                 cluster's root certificate has since been rotated (for example, because a master \
                 was removed): get a new token with `{}`",
                token.renewing_command()
            )))
        } else {
            Err(NotAdmitted::Unreachable(format!(
                "{master} does not have a certificate from the cluster yet"
            )))
        }
    }

    async fn enrol_at(&mut self, peer: &Peer) -> Result<(), NotAdmitted> {
        if let Some((place, kept)) = self.kept(peer) {
            match self.enter_by(&place, kept, &peer.address).await {
                // A master on this machine admits a process that can read its directory.
                Err(_) if is_here(peer) => {}
                Err(NotAdmitted::Unreachable(why)) => {
                    return Err(NotAdmitted::Unreachable(format!("{place}: {why}")));
                }
                Err(why) => {
                    return Err(NotAdmitted::Refused(format!(
                        "{place}: {why}; remove this file to request admission again"
                    )));
                }
                Ok(()) => return Ok(()),
            }
        }
        if let Some(proof) = &peer.proof {
            return self.ask_for_admission(&peer.address, proof).await;
        }
        self.trust().open();
        if self.trust().stage() == Stage::Clear {
            return Ok(());
        }
        Err(NotAdmitted::Unreachable(format!("{} has no credential", peer.address)))
    }

    /// A credential of this user that lets the process in.
    fn kept(&self, peer: &Peer) -> Option<(Place, Credential)> {
        let is_free = self.admission.token.is_none() && self.admission.export.is_empty();
        let shelf = self.admission.shelf.as_ref().filter(|_| is_free)?;
        let address = (!is_here(peer)).then_some(&*peer.address);
        let find = |role| shelf.find(role, peer.proof.as_ref(), address);
        let is_mount = self.process.identity.role == Role::Client;
        find(NodeRole::Tool).or_else(|| is_mount.then(|| find(NodeRole::Client))?)
    }

    /// Enters with a credential of this user. A mount takes it as its own; a daemon has it admit
    /// the daemon's key.
    async fn enter_by(
        &mut self,
        place: &Place,
        kept: Credential,
        master: &str,
    ) -> Result<(), NotAdmitted> {
        let mut masters = kept.roster().addresses();
        masters.extend(self.masters());
        let pool = self.pool_as(Trust::new(Stage::Member, kept));
        refresh(&pool, &masters, &self.process.limits, &self.admission.survivor.key()).await?;
        let is_daemon = matches!(self.process.identity.role, Role::Master | Role::Chunkserver);
        let own = if is_daemon { self.trust() } else { pool.trust() }.credential();
        let request = pb::EnrolRequest { claim: (self.process.claim)(), ..request_for(&own) };
        let signed = signed(&own, self.call(&pool, master, &request).await?)?;
        if !is_daemon {
            self.process.places = vec![place.clone()];
        }
        self.admitted(signed);
        Ok(())
    }

    async fn ask_for_admission(&mut self, master: &str, proof: &Proof) -> Result<(), NotAdmitted> {
        let own = (*self.trust().credential()).clone();
        let showing = |shown| self.pool_only_to(proof, shown);
        let request = pb::EnrolRequest {
            token: self
                .admission
                .token
                .as_ref()
                .map(|token| token.secret.clone())
                .unwrap_or_default(),
            claim: (self.process.claim)(),
            export: self.admission.export.clone(),
            renewal: false,
            ..request_for(&own)
        };
        let mut reply = self.call(&showing(own.clone()), master, &request).await?;
        // With the master's own key the handshake proves that this process can read the master's
        // directory.
        if reply.certificate.is_empty()
            && request.export.is_empty()
            && let Some(found) = master_credential(&reply.directory)
            && found.key() == proof.key
        {
            reply = self.call(&showing(found), master, &request).await?;
        }
        if reply.roster.is_none() {
            let root = proof.root.clone().unwrap_or_default();
            return Err(NotAdmitted::Waiting(trust::admission_code(&own.key(), &root)));
        }
        if reply.certificate.is_empty() {
            self.admitted(Credential { roster: reply.roster, export: reply.export, ..own });
            return Ok(());
        }
        let signed = signed(&own, reply)?;
        if self.process.places.is_empty() {
            self.process
                .places
                .extend(self.admission.shelf.as_ref().map(|shelf| shelf.place(&signed)));
        }
        self.admitted(signed);
        Ok(())
    }

    fn admitted(&mut self, credential: Credential) {
        self.trust().vouched(self.process.limits.ticket_period);
        self.trust().install(credential);
        self.stored = None;
    }

    /// Has the masters sign the key of `credential`, over the connections of this process.
    pub(super) async fn have_signed(
        &self,
        credential: Credential,
    ) -> Result<Credential, NotAdmitted> {
        let mut last = no_master();
        for master in self.masters() {
            match self.call(&self.pool, &master, &request_for(&credential)).await {
                Ok(reply) => {
                    // The word of one master does not change the roster (invariant H2).
                    let roster = self.trust().credential().roster.clone();
                    return Ok(Credential { roster, ..signed(&credential, reply)? });
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    async fn call(
        &self,
        pool: &Arc<Pool>,
        master: &str,
        request: &pb::EnrolRequest,
    ) -> Result<pb::EnrolReply, NotAdmitted> {
        let deadline = self.process.limits.append_deadline;
        Ok(pool.call::<calls::Enrol>(master, request, Vec::new(), deadline).await?.0)
    }
}

fn is_here(peer: &Peer) -> bool {
    peer.is_own_user
        || mooseng_wire::address::ip_of(&peer.address).is_some_and(|ip| ip.is_loopback())
}

fn request_for(credential: &Credential) -> pb::EnrolRequest {
    pb::EnrolRequest {
        role: credential.role,
        public_key: credential.public_key(),
        renewal: true,
        ..Default::default()
    }
}

/// The credential with the certificate of the reply.
fn signed(credential: &Credential, reply: pb::EnrolReply) -> Result<Credential, NotAdmitted> {
    match reply.roster {
        Some(roster) if !reply.certificate.is_empty() => {
            Ok(credential.clone().signed(reply.certificate, roster))
        }
        _ => Err(NotAdmitted::Refused("this credential was revoked".to_owned())),
    }
}
