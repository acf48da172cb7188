//! The identity of the cluster: its root, its tokens, and the keys that it admits.

use super::exports::{Export, NewCredential};
use super::{Done, Masters};
use mooseng_core::ids::Uuid;
use mooseng_core::pb::{self, Credential, EmptyRow, NodeRole, access_request::Kind};
use mooseng_core::trust::{credential::Place, short};
use mooseng_process::credentials;
use mooseng_process::fail::Fail;
use serde::{Deserialize, Serialize};

/// The identity that a call has given to the cluster.
#[derive(Serialize)]
pub struct NewIdentity {
    /// The path of the administrator's credential.
    pub credential: String,
}

/// A key that the cluster has admitted.
#[derive(Serialize)]
pub struct Key {
    /// Its short form.
    pub key: String,
    pub role: &'static str,
    /// The master, chunkserver or export that it belongs to.
    pub name: String,
    /// The address from which it was admitted.
    pub from: String,
}

/// The word with which a new master or chunkserver joins.
#[derive(Serialize)]
pub struct Token {
    pub token: String,
    /// The command line for the new machine.
    pub command: String,
}

/// A token for `mooseng setup --join`.
#[derive(Serialize, Deserialize)]
pub struct Invitation {
    /// `master`, `chunkserver` or `mount`.
    pub role: String,
    pub token: String,
    /// The command line for the new machine, with examples for its paths.
    pub command: String,
    /// Seconds since 1970, by this machine's clock.
    pub expires: u64,
}

/// A process that waits until an administrator admits it.
pub struct Waiting {
    pub role: NodeRole,
    /// The master, chunkserver or export that its key will belong to.
    pub name: String,
    pub address: String,
    /// The rights that it gets if it is a mount.
    pub export: Option<Export>,
    key: String,
    request: pb::AdmitRequest,
}

/// The process that a call has admitted.
#[derive(Serialize)]
pub struct Admitted {
    pub role: &'static str,
    pub address: String,
    /// The short form of its key.
    pub key: String,
}

impl Key {
    /// These keys, sorted by role and number.
    pub fn list(mut parties: Vec<pb::PartyRow>) -> Vec<Key> {
        parties.sort_by_key(|party| (party.role, party.node));
        let key = |party: pb::PartyRow| Key {
            key: short(&party.key),
            role: party.role_word(),
            name: name(&party),
            from: party.address,
        };
        parties.into_iter().map(key).collect()
    }
}

impl Masters {
    /// Gives a cluster from version 0.1.0 its identity, and leaves the administrator's credential
    /// with this user.
    pub async fn create_identity(&self) -> Result<NewIdentity, Fail> {
        let new = Credential::draw(NodeRole::Tool);
        let reply = self.access(Kind::CreateAuthority(new.public_key())).await?;
        let signed = new.signed(reply.certificate, reply.roster.unwrap_or_default());
        Ok(NewIdentity { credential: credentials::leave(&signed)? })
    }

    /// Makes the cluster refuse every process without a credential.
    pub async fn enforce(&self) -> Result<Done, Fail> {
        self.access(Kind::Enforce(EmptyRow {})).await.map(|_| Done {})
    }

    /// Draws a new root and new ticket keys, and ends all tokens.
    pub async fn rotate(&self) -> Result<Done, Fail> {
        self.access(Kind::Rotate(EmptyRow {})).await.map(|_| Done {})
    }

    /// Forgets the key with this short form.
    pub async fn revoke(&self, key: &str) -> Result<Done, Fail> {
        let mut parties = self.list_access().await?.parties.into_iter();
        let party = parties.find(|party| short(&party.key).eq_ignore_ascii_case(key.trim()));
        let party = party.ok_or_else(|| {
            Fail::new(format!("the cluster has no identity key {key}: see `mooseng ca list`"))
        })?;
        self.access(Kind::Revoke(party.key)).await.map(|_| Done {})
    }

    /// The admitted keys, sorted by role and number.
    pub async fn list_keys(&self) -> Result<Vec<Key>, Fail> {
        Ok(Key::list(self.list_access().await?.parties))
    }

    /// The token for masters or chunkservers. With `rotate` all earlier tokens of the role end.
    pub async fn token(&self, role: NodeRole, rotate: bool) -> Result<Token, Fail> {
        let request = pb::TokenRequest { role: role.into(), rotate };
        let token = self.access(Kind::Token(request)).await?.token;
        let command = format!("mooseng-{} --data DIR --join {token}", role.word());
        Ok(Token { token, command })
    }

    /// Makes an invitation.
    pub async fn invite(&self, request: pb::InviteRequest) -> Result<Invitation, Fail> {
        let role = request.role();
        let expires = mooseng_core::seam::wall_ns() / 1_000_000_000 + request.valid_ms / 1000;
        let token = self.access_since_0_5(Kind::Invite(request)).await?.token;
        let paths = match role {
            NodeRole::Chunkserver => " --disk /srv/disk1",
            NodeRole::Client => " --mount /mnt/moose",
            _ => "",
        };
        let command = format!("mooseng setup --join {token}{paths}");
        Ok(Invitation { role: role.word().to_owned(), token, command, expires })
    }

    /// Stores a credential that only reads at `place`.
    pub async fn add_reader(&self, name: &str, place: &Place) -> Result<NewCredential, Fail> {
        let new = Credential { reads_only: true, ..Credential::draw(NodeRole::Tool) };
        let request = pb::AddReaderRequest {
            name: name.to_owned(),
            public_key: new.public_key(),
            administers: false,
        };
        let reply = self.access_since_0_5(Kind::AddReader(request)).await?;
        NewCredential::store(name, new, reply, place)
    }

    /// Stores a further credential of an administrator at `place`.
    pub async fn add_administrator(&self, place: &Place) -> Result<NewCredential, Fail> {
        let new = Credential::draw(NodeRole::Tool);
        let public_key = new.public_key();
        let request = pb::AddReaderRequest { public_key, administers: true, name: String::new() };
        let reply = self.access_since_0_5(Kind::AddReader(request)).await?;
        NewCredential::store("administrator", new, reply, place)
    }

    /// Older masters drop a kind that they do not know, and then find the request empty.
    async fn access_since_0_5(&self, kind: Kind) -> Result<pb::AccessReply, Fail> {
        self.access(kind).await.map_err(|fail| match fail.to_string().as_str() {
            "the request is empty" => {
                Fail::new("the masters do not support this command: upgrade them")
            }
            _ => fail,
        })
    }

    /// Describes the process that has printed `code`. A mount will get the rights of the export
    /// `like`.
    pub async fn find_waiting(&self, code: Uuid, like: Option<String>) -> Result<Waiting, Fail> {
        let request = pb::AdmitRequest {
            code: code.to_string(),
            confirmed: false,
            like: like.unwrap_or_default(),
        };
        let mut found = self.access(Kind::Admit(request.clone())).await?;
        let party = found.parties.pop().unwrap_or_default();
        let export = match found.exports.pop() {
            Some(export) => Some(Export::new(&export, &self.list_access().await?.volumes)),
            None => None,
        };
        let role = party.role();
        let name = name(&party);
        let key = short(&party.key);
        Ok(Waiting { role, name, address: party.address, export, key, request })
    }

    /// Lets a waiting process in.
    pub async fn admit(&self, waiting: Waiting) -> Result<Admitted, Fail> {
        let Waiting { role, address, key, request, .. } = waiting;
        self.access(Kind::Admit(pb::AdmitRequest { confirmed: true, ..request })).await?;
        Ok(Admitted { role: role.word(), address, key })
    }
}

/// Which master, chunkserver or export a key belongs to.
fn name(party: &pb::PartyRow) -> String {
    match (party.role(), party.node) {
        (NodeRole::Master, node @ 1..) => format!("m{node}"),
        (NodeRole::Chunkserver, server @ 1..) => format!("s{server}"),
        (NodeRole::Tool, _) => party.reader.clone(),
        _ => party.export.clone(),
    }
}
