//! The administrator's calls about the cluster's identity: its root, tokens and admitted keys.

use super::failure::Failure;
use super::{access_keys, admission, exports, invitations, linearizable_view};
use crate::Shared;
use crate::access::authority::{self, Change};
use crate::chunkservers;
use bytes::Bytes;
use mooseng_core::ids::SessionId;
use mooseng_core::pb::{
    self, AccessReply, NodeRole, access_cmd::Kind as Command, access_request::Kind,
};
use mooseng_core::posix::Feature;
use mooseng_core::seam::{self, rng};
use mooseng_core::shrunk;
use mooseng_core::trust::{fingerprint, keys};
use mooseng_namespace::Covers;
use mooseng_namespace::tables::{Exports, Parties, Sessions, Volumes};
use mooseng_tables::{Key, Read, Table, TableError, View};
use std::sync::Arc;
use tonic::Code;

/// Length of a token's secret.
const TOKEN_BYTES: usize = 16;
/// A page of a list ends after so many rows of its table, or when it is longer than so many bytes.
const PAGE_ROWS: usize = 1000;
const PAGE_BYTES: usize = 512 << 10;

pub(super) async fn carry_out(
    shared: &Arc<Shared>,
    request: pb::AccessRequest,
) -> Result<AccessReply, Failure> {
    let kind = request.kind.ok_or_else(|| Failure::invalid("the request is empty"))?;
    let view = linearizable_view(shared).await?;
    let is_enforced = authority::is_enforced(shared, &view)?;
    match kind {
        Kind::CreateAuthority(public_key) => return create(shared, &public_key).await,
        Kind::AllowAcls(request) => return exports::allow_acls(shared, request).await,
        _ if authority::gate(shared, &view)?.is_none() => {
            return Err(Failure::not_now(
                "the cluster has no certificate authority yet: run `mooseng ca create`",
            ));
        }
        Kind::CreateVolume(_) | Kind::CreateExport(_) | Kind::SetExport(_) if !is_enforced => {
            return Err(Failure::not_now(
                "older clients ignore volumes and exports: run `mooseng ca enforce` first",
            ));
        }
        Kind::List(_) => return list(shared, &view),
        Kind::ListPage(page) => return list_page(shared, &view, &page),
        Kind::Token(request) => return token(shared, request).await,
        Kind::Invite(request) => return invitations::invite(shared, request).await,
        Kind::AddReader(request) => return admission::add_reader(shared, request).await,
        Kind::Admit(request) => return admission::admit_by_code(shared, request).await,
        Kind::CreateVolume(request) => return exports::create_volume(shared, request).await,
        Kind::CreateExport(request) => return exports::create(shared, request).await,
        Kind::RemoveVolume(request) => return exports::remove_volume(shared, request).await,
        Kind::AddCredential(request) => {
            return exports::add_credential(shared, &view, request).await;
        }
        Kind::SetExport(command) => return exports::set(shared, &view, command).await,
        Kind::RemoveExport(request) => return exports::remove(shared, &view, request).await,
        Kind::ListAccessKeys(_) => return access_keys::list(shared, &view),
        Kind::AddAccessKey(key) | Kind::AddLimitedKey(key) => access_keys::add(shared, key).await?,
        Kind::RevokeAccessKey(id) => access_keys::revoke(shared, id).await?,
        Kind::Enforce(_) if is_enforced => {}
        Kind::Enforce(_) => enforce(shared).await?,
        Kind::Rotate(_) => settle_roster(shared, Change::Rotate).await?,
        Kind::Revoke(key) => revoke(shared, &view, key).await?,
    }
    Ok(AccessReply::default())
}

/// Gives a running cluster its identity, and signs the key of its first administrator.
async fn create(shared: &Shared, public_key: &[u8]) -> Result<AccessReply, Failure> {
    if !shared.raft.has(Feature::Access) {
        return Err(Failure::not_now(
            "not all masters run this version: upgrade them, or remove any that are \
             permanently lost",
        ));
    }
    let root = keys::new_root();
    let administrator = fingerprint(public_key);
    let roster = pb::Roster {
        cluster: shared.cluster.bytes(),
        version: 1,
        root: root.certificate,
        masters: authority::members(shared)?,
        enforced: false,
    };
    let command = pb::CreateAuthorityCmd {
        roster: Some(roster),
        root_secret: root.secret,
        ticket_secret: authority::ticket_secret(),
        administrator: administrator.clone(),
    };
    authority::propose(shared, Command::Create(command)).await?;
    // The same call may have succeeded before.
    let party =
        shared.raft.view().get::<Parties>(&administrator.to_vec()).map_err(shared.stops())?;
    if party.is_none_or(|party| party.role() != NodeRole::Tool) {
        return Err(Failure::new(
            Code::AlreadyExists,
            "the cluster already has a certificate authority: to rotate it, run `mooseng \
             ca rotate`",
        ));
    }
    authority::round(shared).await?;
    // The administrator's credential should name the keys of all masters that run.
    let give_up = seam::now() + shared.limits.server_suspect;
    while keyless_master(shared)?.is_some() && seam::now() < give_up {
        tokio::time::sleep(shared.limits.heartbeat).await;
    }
    admission::signed(shared, public_key, NodeRole::Tool)
}

fn keyless_master(shared: &Shared) -> Result<Option<u64>, Failure> {
    let masters = authority::read(shared)?.roster.unwrap_or_default().masters;
    Ok(masters.iter().find(|master| master.key.is_empty()).map(|master| master.node))
}

async fn enforce(shared: &Shared) -> Result<(), Failure> {
    if let Some(node) = keyless_master(shared)? {
        return Err(Failure::not_now(format!(
            "master m{node} has no credential yet: start it, or remove it from the cluster"
        )));
    }
    // The new root must not travel over a connection from before the peer had its credential.
    shared.raft.members().iter().for_each(|member| shared.pool.renew(&member.address));
    settle_roster(shared, Change::Enforce).await
}

/// Changes the roster, and waits until the chunkservers have it.
pub(super) async fn settle_roster(shared: &Shared, why: Change) -> Result<(), Failure> {
    if !authority::change_roster(shared, why).await? {
        return Err(Failure::new(
            Code::Unavailable,
            "a membership change is in progress: try again",
        ));
    }
    Ok(chunkservers::await_servers(shared).await?)
}

async fn token(shared: &Shared, request: pb::TokenRequest) -> Result<AccessReply, Failure> {
    if !matches!(request.role(), NodeRole::Master | NodeRole::Chunkserver) {
        return Err(Failure::invalid("a join token must be for masters or for chunkservers"));
    }
    authority::round(shared).await?;
    let role = request.role;
    let secret = token_secret();
    let token = Some(pb::TokenRow { role, hash: fingerprint(&secret) });
    authority::commit(shared, Command::Token(pb::TokenCmd { token, rotate: request.rotate }))
        .await?;
    Ok(AccessReply { token: token_with(shared, role, secret)?.to_word(), ..Default::default() })
}

pub(super) fn token_secret() -> Bytes {
    rng::random_bytes(TOKEN_BYTES)
}

/// The token that leads to the present masters.
pub(super) fn token_with(
    shared: &Shared,
    role: i32,
    secret: Bytes,
) -> Result<pb::JoinToken, Failure> {
    let roster = authority::read(shared)?.roster.unwrap_or_default();
    Ok(pb::JoinToken {
        role,
        root: fingerprint(&roster.root),
        secret,
        masters: roster.addresses(),
        version: roster.version,
        invitation: None,
    })
}

async fn revoke(shared: &Shared, view: &View, key: Bytes) -> Result<(), Failure> {
    let party = view.get::<Parties>(&key.to_vec()).map_err(shared.stops())?.unwrap_or_default();
    let in_roster = authority::read(shared)?.roster.is_some_and(|roster| roster.has_key(&key));
    let export = view.get::<Exports>(&party.export.clone().into_bytes());
    let export = export.map_err(shared.stops())?;
    match party.role() {
        NodeRole::Client if export.is_some_and(|export| export.key == key) => {
            Err(Failure::not_now(format!(
                "this identity key belongs to an export: run `mooseng export remove {}`",
                party.export
            )))
        }
        _ if in_roster => Err(Failure::not_now(format!(
            "this identity key belongs to a master: run `mooseng master remove m{}`",
            party.node
        ))),
        _ => Ok(authority::commit(shared, Command::Revoke(key)).await?),
    }
}

/// All rows of a table from a key on.
pub(super) fn rows<T: Table>(
    shared: &Shared,
    view: &View,
    from: &T::Key,
) -> Result<Vec<T::Row>, Failure> {
    let rows = view.range::<T>(from, None).map(|row| row.map(|(_, row)| row));
    Ok(rows.collect::<Result<_, _>>().map_err(shared.stops())?)
}

fn list(shared: &Shared, view: &View) -> Result<AccessReply, Failure> {
    Ok(AccessReply {
        roster: authority::read(shared)?.roster,
        parties: rows::<Parties>(shared, view, &Vec::new())?,
        exports: rows::<Exports>(shared, view, &Vec::new())?,
        volumes: rows::<Volumes>(shared, view, &Default::default())?
            .into_iter()
            .map(|row| exports::located(shared, view, row))
            .collect(),
        ..Default::default()
    })
}

/// What `shown` makes of a page of a table, and where the next one begins: the table's id and a
/// key.
pub(super) fn page<T: Table<Key: Default>, M: prost::Message>(
    shared: &Shared,
    view: &View,
    page: &pb::Page,
    shown: impl Fn(T::Row) -> Result<Option<M>, TableError>,
) -> Result<(Vec<M>, Bytes), Failure> {
    let from = match &page.from[..] {
        [] | [_] => Some(T::Key::default()),
        [id, key @ ..] => T::Key::decode(key).filter(|_| *id == T::ID),
    };
    let from = from.ok_or_else(|| {
        Failure::invalid("invalid page token: pass the `next` value from the previous reply")
    })?;
    let mut all = Vec::new();
    let mut bytes = 0;
    for (nth, row) in view.range::<T>(&from, None).enumerate() {
        let (key, row) = row.map_err(shared.stops())?;
        if nth == shrunk!(PAGE_ROWS)
            || bytes > shrunk!(PAGE_BYTES, 16)
            || (page.limit > 0 && all.len() == page.limit as usize)
        {
            let mut next = vec![T::ID];
            key.encode(&mut next);
            return Ok((all, next.into()));
        }
        all.extend(shown(row).map_err(shared.stops())?.inspect(|it| bytes += it.encoded_len()));
    }
    Ok((all, Bytes::new()))
}

/// The keys, then the exports, then the volumes.
fn list_page(shared: &Shared, view: &View, asked: &pb::Page) -> Result<AccessReply, Failure> {
    let whole = pb::Grant { volume: asked.within, ..Default::default() };
    let mut reply = AccessReply::default();
    let next_table: &[u8] = match asked.from.first().copied().unwrap_or(Parties::ID) {
        Parties::ID => {
            (reply.parties, reply.next) = page::<Parties, _>(shared, view, asked, |row| {
                Ok((asked.within == 0).then_some(row))
            })?;
            &[Exports::ID]
        }
        Exports::ID => {
            let shown = |row: pb::ExportRow| {
                Ok(whole.covers(view, row.grant.unwrap_or_default().volume)?.then_some(row))
            };
            (reply.exports, reply.next) = page::<Exports, _>(shared, view, asked, shown)?;
            &[Volumes::ID]
        }
        _ => {
            let shown = |row: pb::VolumeRow| {
                Ok(whole.covers(view, row.volume)?.then(|| exports::located(shared, view, row)))
            };
            (reply.volumes, reply.next) = page::<Volumes, _>(shared, view, asked, shown)?;
            &[]
        }
    };
    let next = if reply.next.is_empty() { Bytes::from_static(next_table) } else { reply.next };
    Ok(AccessReply { roster: authority::read(shared)?.roster, next, ..reply })
}

/// Adds to a status whether the cluster has an identity, and which processes have none.
pub(super) fn describe(
    shared: &Shared,
    view: &View,
    status: &mut pb::StatusReply,
) -> Result<(), Failure> {
    let gate = authority::gate(shared, view)?;
    status.enforced =
        shared.pool.trust().is_enforced() || gate.as_ref().is_some_and(|gate| gate.enforced);
    status.has_identity = status.enforced || gate.is_some();
    if status.enforced {
        return Ok(());
    }
    let masters = authority::members(shared)?.into_iter().filter(|master| master.key.is_empty());
    status
        .in_clear
        .extend(masters.map(|master| format!("master m{} at {}", master.node, master.address)));
    let servers = chunkservers::rows(shared).map_err(shared.stops())?;
    let servers = servers.into_iter().filter(|server| server.key.is_empty());
    status.in_clear.extend(
        servers.map(|server| {
            format!("chunkserver s{} at {}", server.id, server.address.escape_debug())
        }),
    );
    let signed = shared.leader_state().signed.clone();
    let sessions = rows::<Sessions>(shared, view, &SessionId(0))?.into_iter();
    let sessions = sessions.filter(|row| !row.ended && !signed.contains(SessionId(row.id)));
    status
        .in_clear
        .extend(sessions.map(|row| format!("client x{} on {}", row.id, row.host.escape_debug())));
    Ok(())
}
