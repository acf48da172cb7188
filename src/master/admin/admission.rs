//! The masters' side of an admission (invariant H3).

use super::failure::Failure;
use super::{Admin, invitations, linearizable_view};
use crate::Shared;
use crate::access::{authority, gate};
use bytes::Bytes;
use mooseng_core::ids::{NodeId, ServerId, SessionId};
use mooseng_core::pb::{self, NodeRole, access_cmd::Kind, admin_answer::Answer, admin_call::Call};
use mooseng_core::posix::Feature;
use mooseng_core::seam;
use mooseng_core::seam::Mono;
use mooseng_core::trust::{self, fingerprint, keys};
use mooseng_namespace::tables::{
    Exports, MasterIncarnations, Masters, Parties, ServerUuids, Servers, SessionNonces, Sessions,
};
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::{Incoming, Outgoing, Peer, Refusal, RefusalCode, address, calls};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

/// Longest request, bytes.
const REQUEST_BYTES_MAX: usize = 1024;
/// Most processes that wait for an administrator. Beyond that the leader forgets the one that has
/// not asked for longest.
const WAITING_MAX: usize = 1024;
/// A process that waits repeats its request several times within this time.
const WAITING_SILENCE: Duration = Duration::from_secs(10);

/// Processes that wait for an administrator, by their codes, with the time of their last request.
#[derive(Default)]
pub(crate) struct Waiting(BTreeMap<String, (pb::PartyRow, Mono)>);

pub(super) fn refused(why: impl Into<String>) -> Failure {
    Failure::new(Code::PermissionDenied, why)
}

/// Answers the call Enrol on any master: only this one knows the caller's key, address and user.
pub(crate) async fn enrol(
    shared: &Arc<Shared>,
    peer: &Peer,
    incoming: Incoming,
) -> Result<Outgoing, Refusal> {
    if peer.proof.is_none() || incoming.body.len() > REQUEST_BYTES_MAX {
        return Err(Refusal::new(
            RefusalCode::BadRequest,
            "the enrolment request is too large or does not use TLS",
        ));
    }
    let request = incoming.decode::<calls::Enrol>()?;
    // A local caller that has read this master's key from its directory shows that key, and names
    // its own in the request.
    let has_read = peer.is_own_user && peer.key() == shared.pool.trust().credential().key();
    let enrolment = pb::Enrolment {
        key: if has_read { fingerprint(&request.public_key) } else { peer.key() },
        request: Some(request),
        address: peer.address.clone(),
        local: has_read || (shared.limits.trust_local_users && peer.is_own_user),
    };
    match Admin::new(shared.clone()).call(Call::Enrol(enrolment)).await {
        Ok(Answer::Enrolled(mut reply)) => {
            if peer.is_own_user {
                reply.directory = shared.superblock.directory.clone();
            }
            Ok(Outgoing::new::<calls::Enrol>(&reply))
        }
        Ok(_) => Err(Refusal::new(
            RefusalCode::Internal,
            "the leader's reply does not match the request",
        )),
        Err(failure) if failure.code == Code::PermissionDenied => {
            Err(gate::denied(failure.message))
        }
        Err(failure) => Err(Refusal::new(RefusalCode::Busy, failure.message)),
    }
}

/// Decides an enrolment on the leader.
pub(super) async fn decide(
    shared: &Shared,
    enrolment: pb::Enrolment,
) -> Result<pb::EnrolReply, Failure> {
    let view = linearizable_view(shared).await?;
    let broken = shared.stops();
    let authority = authority::read(shared)?;
    let request = enrolment.request.unwrap_or_default();
    if let Some(pb::Preflight { ports }) = &request.preflight {
        return invitations::preflight(shared, &request, &enrolment.address, ports).await;
    }
    let past = past(shared, &view, &authority, &request).map_err(broken)?;
    let address = address::ip_of(&enrolment.address).map(|ip| ip.to_string()).unwrap_or_default();
    let party = pb::PartyRow {
        key: fingerprint(&request.public_key),
        role: request.role,
        node: past.node,
        address,
        ..Default::default()
    };
    let caller = view.get::<Parties>(&enrolment.key.to_vec()).map_err(broken)?;
    match caller {
        Some(known) if known.key == party.key && known.role == party.role => {}
        Some(known) if known.key == party.key => {
            return Err(refused("the identity key is registered with a different role"));
        }
        Some(known) if gate::is_administrator(&known) => admit(shared, party).await?,
        Some(known) if known.role() == NodeRole::Chunkserver && known.role == party.role => {
            if known.node == 0 {
                return Err(Failure::new(Code::Unavailable, "the chunkserver must register first"));
            }
            let command = pb::AdmitCmd {
                party: Some(pb::PartyRow { node: 0, invited: known.invited, ..party }),
                predecessor: known.key,
            };
            authority::commit(shared, Kind::Admit(command)).await?;
        }
        _ if request.renewal && request.role() == NodeRole::Chunkserver => {
            let key = trust::short(&enrolment.key);
            // The call names no chunkserver, so the leader cannot tell the two causes apart.
            let or_new = match shared.raft.epoch() {
                0 => "",
                _ => ", or is newer than the backup or log that the masters were recovered from",
            };
            return Err(refused(gate::keep_disks(&format!(
                "the identity key {key} was replaced or revoked{or_new}"
            ))));
        }
        _ if request.renewal || party.key != enrolment.key => {
            return Err(refused("the cluster no longer recognises this credential"));
        }
        _ if !request.token.is_empty() => {
            let shown = pb::TokenRow { role: request.role, hash: fingerprint(&request.token) };
            if authority.tokens.contains(&shown) {
                admit(shared, party).await?;
            } else {
                invitations::redeem(shared, &request, &enrolment.address, party).await?;
            }
        }
        _ if request.export.is_empty() && (enrolment.local || past.is_listed) => {
            admit(shared, party).await?
        }
        _ => {
            let roster = authority.roster.unwrap_or_default();
            if let Some(export) = open_export(shared, &view, &request, &enrolment.address)? {
                return Ok(pb::EnrolReply { roster: Some(roster), export, ..Default::default() });
            }
            note_waiting(
                shared,
                trust::admission_code(&party.key, &fingerprint(&roster.root)),
                party,
            );
            return Ok(pb::EnrolReply::default());
        }
    }
    let signed = signed(shared, &request.public_key, request.role())?;
    Ok(pb::EnrolReply {
        roster: signed.roster,
        certificate: signed.certificate,
        ..Default::default()
    })
}

/// The roster, and a certificate of its root for this key.
pub(super) fn signed(
    shared: &Shared,
    public_key: &[u8],
    role: NodeRole,
) -> Result<pb::AccessReply, Failure> {
    let authority = authority::read(shared)?;
    let malformed = || Failure::invalid("the public key is not an uncompressed P-256 point");
    let certificate = keys::sign(&authority.root_secret, public_key, role).ok_or_else(malformed)?;
    Ok(pb::AccessReply { roster: authority.roster, certificate, ..Default::default() })
}

/// What a process was before it enrols.
#[derive(Default)]
struct Past {
    /// Its number as a master or chunkserver, or 0.
    node: u64,
    /// It was on the list that `mooseng ca create` showed, and has no key yet.
    is_listed: bool,
}

fn past(
    shared: &Shared,
    view: &View,
    authority: &pb::AuthorityRow,
    request: &pb::EnrolRequest,
) -> Result<Past, TableError> {
    let claim = request.claim.to_vec();
    let id = |row: Option<pb::IdRow>| row.unwrap_or_default().id;
    let found: Option<(u64, Bytes)> = match request.role() {
        NodeRole::Master => {
            let node = NodeId(id(view.get::<MasterIncarnations>(&claim)?));
            let is_member = shared.raft.members().iter().any(|member| member.node == node);
            view.get::<Masters>(&node)?.filter(|_| is_member).map(|row| (row.node, row.key))
        }
        NodeRole::Chunkserver => {
            let row = view.get::<Servers>(&ServerId(id(view.get::<ServerUuids>(&claim)?)))?;
            row.filter(|row| row.state() != pb::ServerState::Removed).map(|row| (row.id, row.key))
        }
        NodeRole::Client => {
            let nonce = u64::from_le_bytes(claim.try_into().unwrap_or_default());
            let row = view.get::<Sessions>(&SessionId(id(view.get::<SessionNonces>(&nonce)?)))?;
            row.filter(|row| !row.ended && row.id < authority.first_session)
                .map(|_| (0, Bytes::new()))
        }
        NodeRole::Tool | NodeRole::Unspecified => None,
    };
    let is_open = authority.roster.as_ref().is_some_and(|roster| !roster.enforced);
    Ok(found
        .map(|(node, key)| Past { node, is_listed: is_open && key.is_empty() })
        .unwrap_or_default())
}

/// The open export for a mount at this address: the one that it names, or else the first.
fn open_export(
    shared: &Shared,
    view: &View,
    request: &pb::EnrolRequest,
    from: &str,
) -> Result<Option<String>, Failure> {
    if request.role() != NodeRole::Client {
        return Ok(None);
    }
    for row in view.range::<Exports>(&Vec::new(), None) {
        let (_, export) = row.map_err(shared.stops())?;
        let is_meant = request.export.is_empty() || request.export == export.name;
        if is_meant && export.key.is_empty() && gate::allows(&export, from) {
            return Ok(Some(export.name));
        }
    }
    if request.export.is_empty() {
        return Ok(None);
    }
    Err(refused(format!(
        "there is no open export {} that allows {from}: see `mooseng export list`",
        request.export
    )))
}

/// The export of a mount that is admitted alone. An administrator changes or removes it like any
/// other.
fn own_export(party: &pb::PartyRow) -> pb::ExportRow {
    let name = format!("{}-{}", party.address, trust::short(&party.key));
    pb::ExportRow { name, key: party.key.clone(), ..Default::default() }
}

/// Admits a key. A mount that names no export gets one of its own.
pub(super) async fn admit(shared: &Shared, party: pb::PartyRow) -> Result<(), Failure> {
    let role = party.role();
    let word = party.role_word();
    let key = trust::short(&party.key);
    let address = party.address.clone();
    let command = if role == NodeRole::Client && party.export.is_empty() {
        Kind::PutExport(pb::PutExportCmd { export: Some(own_export(&party)), old: None })
    } else {
        Kind::Admit(pb::AdmitCmd { party: Some(party), ..Default::default() })
    };
    authority::commit(shared, command).await?;
    tracing::info!(role = word, key, address, "admitted a process");
    Ok(())
}

/// Admits and signs a key that only reads, or that of an administrator.
pub(super) async fn add_reader(
    shared: &Shared,
    request: pb::AddReaderRequest,
) -> Result<pb::AccessReply, Failure> {
    // Older masters would take the key for an administrator's.
    super::vet_rules(shared, Feature::Invitations)?;
    let reader = if request.administers {
        String::new()
    } else {
        super::exports::vet_name("a read-only credential", &request.name)?;
        request.name
    };
    let reply = signed(shared, &request.public_key, NodeRole::Tool)?;
    let key = fingerprint(&request.public_key);
    let role = NodeRole::Tool.into();
    admit(shared, pb::PartyRow { key, role, reader, ..Default::default() }).await?;
    Ok(reply)
}

fn note_waiting(shared: &Shared, code: String, party: pb::PartyRow) {
    let waiting = &mut shared.leader_state().waiting.0;
    waiting.insert(code, (party, seam::now()));
    if waiting.len() > WAITING_MAX
        && let Some((oldest, _)) = waiting.iter().min_by_key(|(_, (_, at))| *at)
    {
        waiting.remove(&oldest.clone());
    }
}

/// Describes the process that waits under a code, and admits it if the administrator has confirmed
/// that.
pub(super) async fn admit_by_code(
    shared: &Shared,
    request: pb::AdmitRequest,
) -> Result<pb::AccessReply, Failure> {
    let view = linearizable_view(shared).await?;
    let found = shared.leader_state().waiting.0.get(&request.code).cloned();
    let Some((party, _)) = found.filter(|(_, at)| seam::now().since(*at) < WAITING_SILENCE) else {
        let text = "no process is waiting for admission with this code: compare it with the last \
                    code that the process printed; if they match, the process is connected to a \
                    different cluster";
        return Err(Failure::not_found(text));
    };
    let like = view.get::<Exports>(&request.like.clone().into_bytes()).map_err(shared.stops())?;
    let is_mount = party.role() == NodeRole::Client;
    if !request.like.is_empty() && (like.is_none() || !is_mount) {
        let text = format!(
            "--like {}: the process must be a client, and the export must exist; see `mooseng \
             export list`",
            request.like
        );
        return Err(Failure::invalid(text));
    }
    if like.is_some() && !shared.raft.has(Feature::Guards) {
        let why = super::why_old_rules(
            shared,
            "upgrade them, or remove any that are \
                                                permanently lost",
        );
        return Err(Failure::not_now(format!("--like: {why}")));
    }
    let exports = Vec::from_iter(is_mount.then(|| like.unwrap_or_else(|| own_export(&party))));
    let party = pb::PartyRow { export: request.like, ..party };
    if request.confirmed {
        admit(shared, party.clone()).await?;
    }
    Ok(pb::AccessReply { parties: vec![party], exports, ..Default::default() })
}
