//! Invitations: the tokens with which `mooseng setup` joins (invariant H3).

use super::admission::refused;
use crate::access::{authority, gate};
use crate::admin::failure::Failure;
use crate::admin::{access, vet_rules};
use crate::{Shared, chunkservers};
use futures_util::future::join_all;
use mooseng_core::errno::Errno;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, NodeRole, access_cmd::Kind};
use mooseng_core::posix::Feature;
use mooseng_core::seam;
use mooseng_core::trust::{self, Trust, fingerprint};
use mooseng_namespace::tables::Exports;
use mooseng_tables::Read;
use mooseng_wire::{Identity, Pool, Role, address};
use std::net::SocketAddr;

/// Longest life of an invitation: a year.
const VALID_MS_MAX: u64 = 366 * 24 * 3_600_000;
/// Most ports to which the leader connects for one preflight.
const PORTS_MAX: usize = 2;
/// Most chunkservers in the reply to a preflight.
const SERVERS_MAX: usize = 64;

/// Commits an invitation, and returns its token.
pub(super) async fn invite(
    shared: &Shared,
    request: pb::InviteRequest,
) -> Result<pb::AccessReply, Failure> {
    vet_rules(shared, Feature::Invitations)?;
    match (request.role(), request.export.is_empty()) {
        (NodeRole::Master | NodeRole::Chunkserver, true) | (NodeRole::Client, false) => {}
        _ => {
            return Err(Failure::invalid(
                "an invitation must be for a master, a chunkserver, or a mount with an export",
            ));
        }
    }
    if !(1..=VALID_MS_MAX).contains(&request.valid_ms) {
        return Err(Failure::invalid(
            "an invitation must expire: specify a validity period of at most one year",
        ));
    }
    authority::round(shared).await?;
    let pb::InviteRequest { role, export, valid_ms, rotate } = request;
    let secret = access::token_secret();
    let invitation = Some(pb::InvitationRow {
        role,
        hash: fingerprint(&secret),
        export: export.clone(),
        until_ns: shared.raft.clock_ns().saturating_add(valid_ms * 1_000_000),
        until_steady_ns: shared.raft.steady_ns().saturating_add(valid_ms * 1_000_000),
    });
    let outcome =
        authority::propose(shared, Kind::Invite(pb::InviteCmd { invitation, rotate })).await?;
    Errno::check(outcome.errno).map_err(|errno| match errno {
        Errno::ENOSPC => Failure::not_now(
            "too many outstanding invitations: revoke the earlier ones with --rotate",
        ),
        _ => Failure::not_found(format!(
            "there is no export {export}: use --export to specify one from `mooseng export list`"
        )),
    })?;
    let masters = authority::read(shared)?.roster.unwrap_or_default().masters;
    let other_addresses = masters.into_iter().flat_map(|master| master.others).collect();
    let cluster = shared.cluster.bytes();
    let invitation = Some(pb::Invitation { cluster, export, other_addresses });
    let token = pb::JoinToken { invitation, ..access::token_with(shared, role, secret)? };
    Ok(pb::AccessReply { token: token.to_word(), ..Default::default() })
}

fn has_ended(role: NodeRole) -> Failure {
    let role = role.word();
    refused(format!(
        "the join token is no longer valid: it expired, was rotated, or was already used by a \
         master; get a new one with `mooseng invite {role}`, or with `mooseng token` if you start \
         the daemon manually"
    ))
}

/// Refuses a request whose invitation cannot admit a process at the address `from`. So a stranger's
/// request never gets into the log.
fn vet(shared: &Shared, request: &pb::EnrolRequest, from: &str) -> Result<(), Failure> {
    let hash = fingerprint(&request.token);
    let mut all = authority::read(shared)?.invitations.into_iter();
    let invitation = all
        .find(|it| it.hash == hash && it.role == request.role)
        .filter(|it| !it.has_expired(shared.raft.clock_ns(), shared.raft.steady_ns()))
        .ok_or_else(|| has_ended(request.role()))?;
    let export = shared.raft.view().get::<Exports>(&invitation.export.into_bytes());
    match export.map_err(shared.stops())? {
        Some(export) if !gate::allows(&export, from) => Err(refused(gate::not_for(&export, from))),
        _ => Ok(()),
    }
}

/// Admits the party by the invitation in its request.
pub(super) async fn redeem(
    shared: &Shared,
    request: &pb::EnrolRequest,
    from: &str,
    party: pb::PartyRow,
) -> Result<(), Failure> {
    vet(shared, request, from)?;
    let key = trust::short(&party.key);
    let command = pb::RedeemCmd { hash: fingerprint(&request.token), party: Some(party) };
    let outcome = authority::propose(shared, Kind::Redeem(command)).await?;
    Errno::check(outcome.errno).map_err(|_| has_ended(request.role()))?;
    tracing::info!(role = request.role().word(), key, from, "admitted an invited process");
    Ok(())
}

/// Lets an invited machine check its ports and its clock before it uses the invitation.
pub(super) async fn preflight(
    shared: &Shared,
    request: &pb::EnrolRequest,
    from: &str,
    ports: &[u32],
) -> Result<pb::EnrolReply, Failure> {
    vet(shared, request, from)?;
    // A pool of its own keeps these failures out of what the master knows about its peers.
    let tool = Identity { cluster: None, role: Role::Tool, node: 0, incarnation: 0 };
    let unknown = Trust::fixed(pb::Credential::draw(NodeRole::Tool));
    let pool = Pool::with_trust(tool, shared.limits.clone(), unknown);
    let at = |port: &u32| Some(SocketAddr::new(address::ip_of(from)?, (*port).try_into().ok()?));
    let all = Vec::from_iter(ports.iter().take(PORTS_MAX).filter_map(at).map(|it| it.to_string()));
    join_all(all.iter().map(|address| pool.identify(address, shared.limits.connect_deadline)))
        .await;

    let chunkservers = chunkservers::rows(shared)
        .map_err(shared.stops())?
        .into_iter()
        .filter(|row| shared.leader_state().beats.alive(ServerId(row.id), &shared.limits))
        .take(SERVERS_MAX)
        .map(|row| pb::Addresses { addresses: [vec![row.address], row.others].concat() })
        .collect();
    let preflight =
        Some(pb::PreflightReply { clock_ms: seam::wall_ns() / 1_000_000, chunkservers });
    Ok(pb::EnrolReply { roster: authority::read(shared)?.roster, preflight, ..Default::default() })
}
