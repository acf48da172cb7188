//! The cluster as its own certificate authority. The leader keeps the roster equal to the group,
//! draws a new root when a master's key leaves it (invariant H2), and draws ticket keys (invariant
//! H5). Each master copies the roster from its tables into its credential.

use crate::Shared;
use crate::chunks::replicas;
use crate::leadership::{must_lead, refusal};
use crate::node::moves;
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::guard;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::access_cmd::Kind;
use mooseng_core::pb::{self, Credential};
use mooseng_core::posix::Feature;
use mooseng_core::seam::{self, Mono, rng};
use mooseng_core::trust::ticket::Right;
use mooseng_core::trust::{Stage, keys};
use mooseng_namespace::tables::{Authority, Gate, Masters, Servers};
use mooseng_tables::{Read, View};
use mooseng_wire::{Refusal, RefusalCode};
use std::time::Duration;

/// The newest ticket key, and when this master first saw it, also as a follower.
#[derive(Clone, Copy, Default)]
pub(crate) struct NewestKey {
    epoch: u64,
    since: Mono,
}

/// The row that every call needs; `None` while the cluster has no identity.
pub(crate) fn gate(shared: &Shared, view: &View) -> Result<Option<pb::GateRow>, Refusal> {
    if shared.pool.trust().stage() == Stage::Off {
        return Ok(None);
    }
    view.get::<Gate>(&0).map_err(shared.stops())
}

/// Whether the cluster refuses strangers. Busy while the tables do not have the identity that the
/// credential has.
pub(crate) fn is_enforced(shared: &Shared, view: &View) -> Result<bool, Refusal> {
    match (gate(shared, view)?, shared.pool.trust().is_enforced()) {
        (None, true) => {
            must_lead(shared)?;
            Err(Refusal::new(RefusalCode::Busy, "the cluster is still initialising: try again"))
        }
        (gate, is_enforced) => Ok(is_enforced || gate.is_some_and(|gate| gate.enforced)),
    }
}

/// The root and the roster.
pub(crate) fn read(shared: &Shared) -> Result<pb::AuthorityRow, Refusal> {
    let row = shared.raft.view().get::<Authority>(&0).map_err(shared.stops())?;
    row.ok_or_else(|| {
        Refusal::new(
            RefusalCode::BadRequest,
            "the cluster has no certificate authority yet: run `mooseng ca create`",
        )
    })
}

/// A secret for tickets.
pub(crate) fn ticket_secret() -> Bytes {
    rng::random_bytes(blake3::KEY_LEN)
}

/// Commits a command, and returns its outcome.
pub(crate) async fn propose(shared: &Shared, kind: Kind) -> Result<pb::Outcome, Refusal> {
    let kind = pb::proposal::Kind::Access(pb::AccessCmd { kind: Some(kind) });
    let (_, _, outcome) = shared.propose(kind).await.map_err(refusal)?;
    follow(shared)?;
    Ok(outcome)
}

/// Commits a command that fails only if another one came between.
pub(crate) async fn commit(shared: &Shared, kind: Kind) -> Result<(), Refusal> {
    let errno = propose(shared, kind).await?.errno;
    Errno::check(errno).map_err(|errno| {
        Refusal::new(
            RefusalCode::Busy,
            format!("the request conflicted with a concurrent change ({errno}): try again"),
        )
    })
}

/// Brings this master's credential up to date with its tables.
pub(crate) fn follow(shared: &Shared) -> Result<(), Refusal> {
    if shared.raft.is_quarantined() {
        return Ok(());
    }
    let Some(gate) = gate(shared, &shared.raft.view())? else { return Ok(()) };
    // A change of the leader must not prolong the life of a key.
    key_age(shared, &gate);
    let trust = shared.pool.trust();
    let own = trust.credential();
    if trust.stage() != Stage::Member {
        if gate.enforced {
            trust.close();
        }
        trust.hint(shared.raft.members().into_iter().map(|member| member.address).collect());
        trust.doubt();
    } else if own.founding.is_some() {
        trust.install(Credential { founding: None, ..(*own).clone() });
    }
    if gate.roster_version > own.roster().version {
        trust.adopt(&read(shared)?.roster.unwrap_or_default());
    }
    Ok(())
}

/// The leader's part of a background round.
pub(crate) async fn round(shared: &Shared) -> Result<(), Refusal> {
    let own = shared.pool.trust().credential();
    if let Some(founding) = own.founding.clone()
        && gate(shared, &shared.raft.view())?.is_none()
    {
        let create = pb::CreateAuthorityCmd {
            roster: own.roster.clone(),
            root_secret: founding.root.unwrap_or_default().secret,
            ticket_secret: ticket_secret(),
            administrator: founding.administrator,
        };
        commit(shared, Kind::Create(create)).await?;
    }
    let Some(gate) = gate(shared, &shared.raft.view())? else { return Ok(()) };
    admit_self(shared).await?;
    change_roster(shared, Change::Members).await?;
    // The wall clock helps where masters restart more often than keys change. If it is wrong, one
    // key is drawn early.
    let by_clock = Duration::from_nanos(shared.raft.clock_ns().saturating_sub(gate.since_ns));
    let age = key_age(shared, &gate);
    if guard!(TICKET_KEY_NEVER_ROTATED, age.max(by_clock) >= shared.limits.ticket_period)
        && age > shared.limits.ticket_delay()
    {
        commit(shared, Kind::TicketKey(pb::TicketKeyCmd { secret: ticket_secret(), alone: false }))
            .await?;
    }
    Ok(())
}

/// Admits and signs the leader's own key: in a new cluster, after `mooseng ca create`, and after a
/// single master has lost its credential.
async fn admit_self(shared: &Shared) -> Result<(), Refusal> {
    let trust = shared.pool.trust();
    let node = shared.raft.node();
    let row = shared.raft.view().get::<Masters>(&node).map_err(shared.stops())?;
    if trust.stage() == Stage::Member && row.is_some_and(|row| !row.key.is_empty()) {
        return Ok(());
    }
    let own = trust.credential();
    let party =
        pb::PartyRow { key: own.key(), role: own.role, node: node.get(), ..Default::default() };
    commit(shared, Kind::Admit(pb::AdmitCmd { party: Some(party), ..Default::default() })).await?;
    change_roster(shared, Change::Members).await?;
    sign_self(shared)
}

/// A token that is printed next names the present root, so the leader must show a certificate of
/// that root.
fn sign_self(shared: &Shared) -> Result<(), Refusal> {
    let own = shared.pool.trust().credential();
    let authority = read(shared)?;
    // With a certificate, a master that has lost its key would no longer admit the new one.
    let is_listed = authority.roster.as_ref().is_some_and(|roster| roster.has_key(&own.key()));
    if guard!(UNLISTED_MASTER_SIGNS_ITSELF, !is_listed) {
        return Ok(());
    }

    if let Some(certificate) = keys::sign(&authority.root_secret, &own.public_key(), own.role()) {
        shared
            .pool
            .trust()
            .install((*own).clone().signed(certificate, authority.roster.unwrap_or_default()));
    }
    Ok(())
}

/// Why the roster changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// The group may have changed.
    Members,
    /// An administrator wants a new root.
    Rotate,
    /// Strangers are refused from now on. That needs a new root too, because the old one was
    /// replicated in clear.
    Enforce,
}

/// Commits the roster that fits the group. Returns `false` if that must wait for a change of the
/// membership.
pub(crate) async fn change_roster(shared: &Shared, why: Change) -> Result<bool, Refusal> {
    // The leader's round and an administrator's call may both find the roster out of date. The
    // later one would be refused.
    let _turn = shared.roster_turn.lock().await;
    let old = read(shared)?.roster.unwrap_or_default();
    let mut new = pb::Roster {
        masters: members(shared)?,
        enforced: old.enforced || why == Change::Enforce,
        ..old.clone()
    };
    // The first master is in the roster before its row has its key. Without that key no process
    // could trust any master.
    for master in new.masters.iter_mut().filter(|master| master.key.is_empty()) {
        let listed = old.masters.iter().find(|listed| listed.node == master.node);
        master.key = listed.map(|listed| listed.key.clone()).unwrap_or_default();
    }
    if new == old && why == Change::Members {
        return Ok(true);
    }
    let has_left = |master: &pb::RosterMaster| !master.key.is_empty() && !new.has_key(&master.key);
    let mut command = pb::ChangeRosterCmd::default();
    if why != Change::Members || guard!(MASTER_REMOVAL_KEEPS_ROOT, old.masters.iter().any(has_left))
    {
        // The master that leaves must neither draw the new secrets nor get them in the log.
        let raft = &shared.raft;
        let stays = new.masters.iter().any(|master| master.node == raft.node().get());
        if !stays || raft.is_between_memberships() || raft.applied() < raft.members_since() {
            return Ok(false);
        }
        let root = keys::new_root();
        new.root = root.certificate;
        command.root_secret = root.secret;
        command.ticket_secret = ticket_secret();
    }
    let rotates = new.root != old.root;
    command.roster = Some(pb::Roster { version: old.next_version(shared.raft.epoch()), ..new });
    commit(shared, Kind::Roster(command)).await?;
    if rotates {
        tracing::info!(
            "generated a new root certificate and new ticket keys; all join tokens are revoked"
        );
        sign_self(shared)?;
    }
    Ok(true)
}

/// The members of the group with their keys.
pub(crate) fn members(shared: &Shared) -> Result<Vec<pb::RosterMaster>, Refusal> {
    let view = shared.raft.view();
    let members = shared.raft.members();
    let old = view.get::<Authority>(&0).map_err(shared.stops())?;
    let old = old.and_then(|row| row.roster).unwrap_or_default().masters;
    let keeps_others = shared.raft.has(Feature::Addresses);
    let listed = members.into_iter().map(|member| {
        let row = view.get::<Masters>(&member.node).map_err(shared.stops())?;
        let before = old.iter().find(|old| old.node == member.node.get());
        let others = moves::others_of(shared, &member).filter(|_| keeps_others);
        Ok(pb::RosterMaster {
            node: member.node.get(),
            others: others.or_else(|| Some(before?.others.clone())).unwrap_or_default(),
            address: member.address,
            key: row.unwrap_or_default().key,
            voter: member.voter,
        })
    });
    listed.collect()
}

// ---- tickets ----

/// For how long this master has known the newest ticket key.
fn key_age(shared: &Shared, gate: &pb::GateRow) -> Duration {
    let epoch = gate.ticket_keys.last().map_or(0, |key| key.epoch);
    let now = seam::now();
    let seen = &mut shared.leader_state().newest_key;
    if seen.epoch < epoch {
        *seen = NewestKey { epoch, since: now };
    }
    now.since(seen.since)
}

/// The key that tickets are made with: the newest one as soon as the chunkservers can have it.
pub(crate) fn ticket_key(shared: &Shared, view: &View) -> Result<Option<pb::TicketKey>, Refusal> {
    let Some(gate) = gate(shared, view)? else { return Ok(None) };
    let is_spread = key_age(shared, &gate) >= shared.limits.ticket_delay();
    Ok(if is_spread { gate.ticket_keys.last() } else { gate.ticket_keys.first() }.cloned())
}

/// The ticket keys of a chunkserver, and the version of the roster.
pub(crate) fn for_server(
    shared: &Shared,
    server: ServerId,
) -> Result<(Vec<pb::TicketKey>, u64), Refusal> {
    let gate = gate(shared, &shared.raft.view())?.unwrap_or_default();
    Ok((
        gate.ticket_keys.iter().map(|key| key.of_server(server.get())).collect(),
        gate.roster_version,
    ))
}

/// Adds a ticket for each replica of these chunks.
pub(crate) fn add_tickets(
    key: &pb::TicketKey,
    holder: &[u8],
    chunks: &mut [pb::ChunkInfo],
    right: Right,
) {
    for pb::ChunkInfo { chunk, servers, lent } in chunks {
        let Some(chunk) = chunk else { continue };
        for server in servers {
            if let Some(replica) = chunk.stored().find(|replica| replica.server == server.server) {
                let replica = replicas::replica_id(chunk, replica);
                server.ticket =
                    key.of_server(server.server).issue_for(holder, &replica, right, lent);
            }
        }
    }
}

/// Adds what the server `target` needs to read the sources of a rebuild: their other addresses,
/// their keys, and a ticket for each.
pub(crate) fn add_source_tickets(
    shared: &Shared,
    target: ServerId,
    sources: &mut [pb::RebuildSource],
) -> Result<(), Refusal> {
    let view = shared.raft.view();
    let row_of = |server| {
        let row = view.get::<Servers>(&server).map_err(shared.stops());
        row.map(Option::unwrap_or_default)
    };
    let key = ticket_key(shared, &view)?;
    let holder = row_of(target)?.key;
    for source in sources {
        let row = row_of(ServerId(source.server))?;
        source.key = row.key;
        source.others = row.others;
        let Some(key) = &key else { continue };
        source.ticket = key.of_server(source.server).issue(
            &holder,
            &source.replica.unwrap_or_default(),
            Right::Read,
        );
    }
    Ok(())
}
