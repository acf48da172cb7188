//! The commands that change whom the cluster knows: its root and roster, admitted keys, tokens and
//! exports. Keys and secrets arrive inside the commands.

use super::state::{Outcome, State};
use super::tables::{Authority, Cluster, Exports, Gate, Masters, Parties, Servers, Sessions};
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::{NodeId, ServerId, SessionId};
use mooseng_core::pb::{self, NodeRole, access_cmd::Kind};
use mooseng_core::posix::Feature;
use mooseng_tables::Read;

/// Most valid tokens; beyond that the oldest ends.
const TOKENS_MAX: usize = 256;
/// Most open invitations; further ones are refused.
const INVITATIONS_MAX: usize = 1024;

impl State<'_> {
    pub fn access(&mut self, cmd: &pb::AccessCmd) -> Outcome<()> {
        match cmd.kind.as_ref().ok_or(Errno::EINVAL)? {
            Kind::Create(cmd) => self.create_authority(cmd),
            Kind::Roster(cmd) => self.change_roster(cmd),
            Kind::TicketKey(cmd) => self.add_ticket_key(&cmd.secret, cmd.alone),
            Kind::Admit(cmd) => self.admit(cmd),
            Kind::Revoke(key) => self.revoke(key),
            Kind::Token(cmd) => self.add_token(cmd),
            Kind::Invite(cmd) => self.invite(cmd),
            Kind::Redeem(cmd) => self.redeem(cmd),
            Kind::PutExport(cmd) => self.put_export(cmd),
            Kind::RemoveExport(name) => self.remove_export(name),
            Kind::AddAccessKey(key) => self.add_access_key(key),
            Kind::RevokeAccessKey(id) => self.revoke_access_key(id),
            Kind::Promote(node) => {
                let row = self.db.get::<Masters>(&NodeId(*node))?.ok_or(Errno::ENOENT)?;
                Ok(self
                    .db
                    .put::<Masters>(&NodeId(*node), &pb::MasterRow { waits: false, ..row })?)
            }
        }
    }

    fn authority(&self) -> Outcome<pb::AuthorityRow> {
        Ok(self.db.get::<Authority>(&0)?.ok_or(Errno::ENOENT)?)
    }

    fn put_authority(&mut self, row: &pb::AuthorityRow) -> Outcome<()> {
        let roster = row.roster.as_ref().ok_or(Errno::EINVAL)?;
        let gate = self.db.get::<Gate>(&0)?.unwrap_or_default();
        self.db.put::<Gate>(
            &0,
            &pb::GateRow { enforced: roster.enforced, roster_version: roster.version, ..gate },
        )?;
        Ok(self.db.put::<Authority>(&0, row)?)
    }

    fn create_authority(&mut self, cmd: &pb::CreateAuthorityCmd) -> Outcome<()> {
        refuse_if(self.db.contains::<Authority>(&0)?, Errno::EEXIST)?;
        self.put_authority(&pb::AuthorityRow {
            roster: cmd.roster.clone(),
            root_secret: cmd.root_secret.clone(),
            tokens: Vec::new(),
            invitations: Vec::new(),
            first_session: self.counters.next_id,
        })?;
        self.add_ticket_key(&cmd.ticket_secret, true)?;
        self.put_party(&pb::PartyRow {
            key: cmd.administrator.clone(),
            role: NodeRole::Tool.into(),
            ..Default::default()
        })
    }

    /// EAGAIN if another command has changed the roster since the leader read it.
    fn change_roster(&mut self, cmd: &pb::ChangeRosterCmd) -> Outcome<()> {
        let mut authority = self.authority()?;
        let new = cmd.roster.as_ref().ok_or(Errno::EINVAL)?;
        let old = authority.roster.replace(new.clone()).unwrap_or_default();
        let epoch = self.db.get::<Cluster>(&0)?.unwrap_or_default().cluster_epoch;
        refuse_if(old.next_version(epoch) != new.version, Errno::EAGAIN)?;
        for gone in old.masters.iter().filter(|master| !new.has_key(&master.key)) {
            self.revoke(&gone.key)?;
        }
        if !cmd.root_secret.is_empty() {
            authority.root_secret = cmd.root_secret.clone();
            authority.tokens.clear();
            authority.invitations.clear();
            self.add_ticket_key(&cmd.ticket_secret, true)?;
        }
        self.put_authority(&authority)
    }

    fn add_ticket_key(&mut self, secret: &Bytes, alone: bool) -> Outcome<()> {
        let mut gate = self.db.get::<Gate>(&0)?.ok_or(Errno::ENOENT)?;
        let last = gate.ticket_keys.pop();
        let new = pb::TicketKey {
            epoch: last.as_ref().map_or(1, |key| key.epoch + 1),
            secret: secret.clone(),
        };
        gate.ticket_keys = last
            .filter(|_| !guard!(WITHDRAWN_TICKET_KEY_VALID, alone))
            .into_iter()
            .chain([new])
            .collect();
        gate.since_ns = self.counters.time_ns;
        Ok(self.db.put::<Gate>(&0, &gate)?)
    }

    fn add_token(&mut self, cmd: &pb::TokenCmd) -> Outcome<()> {
        let mut authority = self.authority()?;
        let token = cmd.token.clone().ok_or(Errno::EINVAL)?;
        authority
            .tokens
            .retain(|old| !guard!(ROTATED_TOKEN_VALID, cmd.rotate && old.role == token.role));
        authority.invitations.retain(|old| !(cmd.rotate && old.role == token.role));
        if authority.tokens.len() >= TOKENS_MAX {
            authority.tokens.remove(0);
        }
        authority.tokens.push(token);
        self.put_authority(&authority)
    }

    // ---- invitations ----

    fn authority_without_expired(&self) -> Outcome<pb::AuthorityRow> {
        let mut authority = self.authority()?;
        let now = &self.counters;
        authority.invitations.retain(|it| !it.has_expired(now.time_ns, now.steady_ns()));
        Ok(authority)
    }

    fn invite(&mut self, cmd: &pb::InviteCmd) -> Outcome<()> {
        let new = cmd.invitation.clone().ok_or(Errno::EINVAL)?;
        let has_export = self.db.contains::<Exports>(&new.export.clone().into_bytes())?;
        refuse_if(new.role() == NodeRole::Client && !has_export, Errno::ENOENT)?;
        let mut authority = self.authority_without_expired()?;
        authority.invitations.retain(|old| !(cmd.rotate && old.role == new.role));
        refuse_if(authority.invitations.len() >= INVITATIONS_MAX, Errno::ENOSPC)?;
        authority.invitations.push(new);
        self.put_authority(&authority)
    }

    /// One command admits the key and ends a master's invitation, so two machines cannot both use it.
    fn redeem(&mut self, cmd: &pb::RedeemCmd) -> Outcome<()> {
        let party = cmd.party.clone().ok_or(Errno::EINVAL)?;
        if self.db.contains::<Parties>(&party.key.to_vec())? {
            return Ok(());
        }
        let mut authority = self.authority_without_expired()?;
        let is_shown = |it: &pb::InvitationRow| it.hash == cmd.hash && it.role == party.role;
        let at = authority.invitations.iter().position(is_shown).ok_or(Errno::EACCES)?;
        let export = authority.invitations[at].export.clone();
        if guard!(MASTER_INVITATION_SERVES_TWICE, party.role() == NodeRole::Master) {
            authority.invitations.remove(at);
        }
        let party = Some(pb::PartyRow { invited: true, export, ..party });
        self.admit(&pb::AdmitCmd { party, ..Default::default() })?;
        self.put_authority(&authority)
    }

    /// An invitation must not wait for a later export of the same name.
    fn end_invitations_to(&mut self, export: &str) -> Outcome<()> {
        let mut authority = self.db.get::<Authority>(&0)?.unwrap_or_default();
        let ended = authority.invitations.extract_if(.., |it| it.export == export).count();
        if guard!(INVITATION_OUTLASTS_EXPORT, ended > 0) {
            self.put_authority(&authority)?;
        }
        Ok(())
    }

    // ---- keys ----

    fn put_party(&mut self, party: &pb::PartyRow) -> Outcome<()> {
        Ok(self.db.put::<Parties>(&party.key.to_vec(), party)?)
    }

    /// The row of an admitted key. EACCES if it was revoked.
    pub fn party(&self, key: &Bytes) -> Outcome<pb::PartyRow> {
        Ok(self.db.get::<Parties>(&key.to_vec())?.ok_or(Errno::EACCES)?)
    }

    /// Admits a key, unless it is known already. With a node, it replaces the key of that master or
    /// chunkserver.
    fn admit(&mut self, cmd: &pb::AdmitCmd) -> Outcome<()> {
        let party = cmd.party.as_ref().ok_or(Errno::EINVAL)?;
        if party.node == 0 && self.db.contains::<Parties>(&party.key.to_vec())? {
            return Ok(());
        }
        if !cmd.predecessor.is_empty() {
            // A key has one successor at most, so a discarded disk cannot lay in a stock of keys.
            let mut predecessor = self.party(&cmd.predecessor)?;
            let earlier = std::mem::replace(&mut predecessor.successor, party.key.clone());
            self.revoke(&earlier)?;
            self.put_party(&predecessor)?;
        }
        match (party.role(), party.node) {
            (NodeRole::Master, node @ 1..) => {
                let mut row = self.db.get::<Masters>(&NodeId(node))?.ok_or(Errno::ENOENT)?;
                self.bind(party.clone(), &mut row.key)?;
                Ok(self.db.put::<Masters>(&NodeId(node), &row)?)
            }
            (NodeRole::Chunkserver, server @ 1..) => {
                let mut row = self.db.get::<Servers>(&ServerId(server))?.ok_or(Errno::ENOENT)?;
                self.bind(party.clone(), &mut row.key)?;
                Ok(self.db.put::<Servers>(&ServerId(server), &row)?)
            }
            // A key must not wait for a later export of the same name.
            (NodeRole::Client, _)
                if self.has(Feature::Guards)
                    && !self.db.contains::<Exports>(&party.export.clone().into_bytes())? =>
            {
                Err(Errno::ENOENT.into())
            }
            _ => self.put_party(party),
        }
    }

    /// Puts the party's key into the row of its node, and revokes the key that stood there. The
    /// caller saves that row.
    pub fn bind(&mut self, party: pb::PartyRow, key: &mut Bytes) -> Outcome<()> {
        let old = std::mem::replace(key, party.key.clone());
        if old != party.key {
            self.revoke(&old)?;
        }
        self.put_party(&party)
    }

    /// Forgets a key, and the one that was to replace it.
    pub fn revoke(&mut self, key: &Bytes) -> Outcome<()> {
        if key.is_empty() {
            return Ok(());
        }
        let Some(party) = self.db.get::<Parties>(&key.to_vec())? else { return Ok(()) };
        self.db.delete::<Parties>(&key.to_vec())?;
        self.revoke(&party.successor)
    }

    // ---- exports ----

    fn put_export(&mut self, cmd: &pb::PutExportCmd) -> Outcome<()> {
        let export =
            cmd.export.as_ref().filter(|export| !export.name.is_empty()).ok_or(Errno::EINVAL)?;
        let name = export.name.clone().into_bytes();
        export.grant.filter(|it| !it.read_only).map_or(Ok(()), |it| self.vet_stage(it.volume))?;
        let present = self.db.get::<Exports>(&name)?;
        match (&present, &cmd.old) {
            _ if present == cmd.export => return Ok(()),
            (Some(_), None) => return Err(Errno::EEXIST.into()),
            (None, Some(_)) => return Err(Errno::ENOENT.into()),
            (Some(present), Some(old)) if present != old || present.key != export.key => {
                return Err(Errno::EAGAIN.into());
            }
            (Some(present), Some(_)) => {
                if guard!(SESSION_KEEPS_OLD_RIGHTS, present.grant != export.grant) {
                    self.end_sessions(|session| session.export == export.name)?;
                }
            }
            (None, None) if export.key.is_empty() => {}
            (None, None) if self.db.contains::<Parties>(&export.key.to_vec())? => {
                return Err(Errno::EEXIST.into());
            }
            (None, None) => self.put_party(&pb::PartyRow {
                key: export.key.clone(),
                role: NodeRole::Client.into(),
                export: export.name.clone(),
                ..Default::default()
            })?,
        }
        Ok(self.db.put::<Exports>(&name, export)?)
    }

    fn remove_export(&mut self, name: &str) -> Outcome<()> {
        let key = name.as_bytes().to_vec();
        let export = self.db.get::<Exports>(&key)?.ok_or(Errno::ENOENT)?;
        if guard!(REMOVED_EXPORT_KEY_ADMITTED, !export.key.is_empty()) {
            self.revoke(&export.key)?;
        }
        if guard!(ADDED_KEY_OUTLASTS_EXPORT, self.has(Feature::Guards)) {
            // An administrator has admitted each of these rows, so one command may read all of
            // them.
            let all: Vec<_> =
                self.db.range::<Parties>(&Vec::new(), None).collect::<Result<_, _>>()?;
            for (_, party) in
                all.iter().filter(|(_, party)| party.export == name && party.key != export.key)
            {
                self.revoke(&party.key)?;
            }
        }
        self.revoke_access_keys_of(name)?;
        self.end_invitations_to(name)?;
        self.db.delete::<Exports>(&key)?;
        self.end_sessions(|session| session.export == name)
    }

    /// The table has only the open sessions and a bounded number of tombstones, so one command may
    /// read all of it.
    pub fn end_sessions(&mut self, ends: impl Fn(&pb::SessionRow) -> bool) -> Outcome<()> {
        let all: Vec<_> =
            self.db.range::<Sessions>(&SessionId(0), None).collect::<Result<_, _>>()?;
        for (id, session) in all.into_iter().filter(|(_, row)| ends(row)) {
            if session.ended {
                self.fence(session)?;
                continue;
            }
            self.close_session(id, session)?;
            // The leader's background work drops its pins and locks.
            self.drop_claims(id, 0)?;
        }
        Ok(())
    }
}
