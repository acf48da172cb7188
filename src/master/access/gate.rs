//! Who may make which call to a master (invariant H1). docs/internals/protocol.md has the list.

use super::authority;
use crate::Shared;
use crate::leadership::refusal;
use bytes::Bytes;
use mooseng_core::guard;
use mooseng_core::ids::{InodeId, ServerId, SessionId};
use mooseng_core::pb::{self, NodeRole};
use mooseng_core::trust::{self, Stage};
use mooseng_namespace::Covers;
use mooseng_namespace::tables::{
    Counters, Exports, Inodes, Parties, ServerUuids, Servers, Sessions,
};
use mooseng_tables::{Read, Table, View};
use mooseng_wire::{Peer, Refusal, RefusalCode, Role, address};
use std::collections::BTreeSet;

/// Sessions whose mounts have shown a certificate, while calls in clear are allowed too.
#[derive(Clone, Default)]
pub(crate) struct Signed(BTreeSet<SessionId>);

impl Signed {
    /// Whether the session's mount has shown this leader a certificate.
    pub(crate) fn contains(&self, session: SessionId) -> bool {
        self.0.contains(&session)
    }

    fn note(&mut self, session: SessionId, is_live: impl Fn(SessionId) -> bool) {
        if is_live(session) && self.0.insert(session) {
            self.0.retain(|session| is_live(*session));
        }
    }
}

/// What the tables say about a caller.
pub(crate) enum Standing {
    /// The caller is unknown, but the cluster does not refuse strangers yet.
    Anyone,
    Administrator,
    /// A key that may read the state of the cluster, but no file.
    Reader,
    Mount(pb::ExportRow),
    /// A chunkserver with its number; 0 until it has registered with this key.
    Server(u64),
    /// A master with its number; 0 until it has joined.
    Master(u64),
}

/// The rights of a mount for one call.
#[derive(Default)]
pub(crate) struct Pass {
    /// The mount's key, for its tickets.
    pub key: Bytes,
    /// Empty for an administrator, and while strangers are not refused.
    pub export: String,
    pub grant: pb::Grant,
}

pub(crate) fn denied(why: impl Into<String>) -> Refusal {
    Refusal::new(RefusalCode::Denied, why)
}

fn wrong_role() -> Refusal {
    denied("this credential's role does not permit the request")
}

fn row<T: Table>(shared: &Shared, view: &View, key: &T::Key) -> Result<Option<T::Row>, Refusal> {
    view.get::<T>(key).map_err(shared.stops())
}

/// Judges a caller by the present tables. A denial is final for the caller, so only a confirmed
/// leader gives one: the tables of another master may not have the caller's key yet.
pub(crate) async fn judge<T>(
    shared: &Shared,
    peer: &Peer,
    verdict: impl Fn(&View, Standing) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let attempt = || {
        let view = shared.raft.view();
        verdict(&view, standing(shared, &view, peer)?)
    };
    match attempt() {
        Err(first) if first.code == RefusalCode::Denied => {
            shared.raft.read_index().await.map_err(refusal)?;
            attempt()
        }
        verdict => verdict,
    }
}

/// Whether the key may do everything.
pub(crate) fn is_administrator(party: &pb::PartyRow) -> bool {
    party.role() == NodeRole::Tool && !guard!(READER_ADMINISTERS, !party.reader.is_empty())
}

fn standing(shared: &Shared, view: &View, peer: &Peer) -> Result<Standing, Refusal> {
    if let Some(proof) = &peer.proof
        && let Some(party) = row::<Parties>(shared, view, &proof.key.to_vec())?
    {
        return match party.role() {
            role if role != proof.role => Err(wrong_role()),
            NodeRole::Tool if is_administrator(&party) => Ok(Standing::Administrator),
            NodeRole::Tool => Ok(Standing::Reader),
            NodeRole::Master => Ok(Standing::Master(party.node)),
            NodeRole::Chunkserver => Ok(Standing::Server(party.node)),
            _ => exported(row::<Exports>(shared, view, &party.export.into_bytes())?, peer),
        };
    }
    if !guard!(UNKNOWN_KEY_ANSWERED, authority::is_enforced(shared, view)?) {
        return Ok(Standing::Anyone);
    }
    if peer.proof.is_none() {
        return Err(Refusal::new(
            RefusalCode::Unproven,
            "the cluster no longer accepts plaintext requests",
        ));
    }
    if peer.identity.role == Role::Chunkserver {
        return Err(unknown_server(shared, view, peer)?);
    }
    let named = row::<Exports>(shared, view, &peer.export.clone().into_bytes())?;
    exported(named.filter(|export| !guard!(EXPORT_KEY_NOT_CHECKED, !export.key.is_empty())), peer)
}

/// The refusal of a chunkserver whose key is not admitted. Only a removed one is known to hold
/// nothing that is needed.
fn unknown_server(shared: &Shared, view: &View, peer: &Peer) -> Result<Refusal, Refusal> {
    let server = ServerId(peer.identity.node);
    let key = trust::short(&peer.key());
    let state = row::<Servers>(shared, view, &server)?.map(|row| row.state());
    // The uuid of a removed server stays. Its number proves nothing, because a new epoch skips
    // numbers.
    let uuids: Result<Vec<_>, _> = view.range::<ServerUuids>(&Vec::new(), None).collect();
    let was_known = uuids.map_err(shared.stops())?.iter().any(|(_, it)| it.id == server.get());
    Ok(denied(match state {
        None | Some(pb::ServerState::Removed) if was_known => was_removed(server),
        None if server.get() > 0 => never_known(server),
        _ => keep_disks(&format!(
            "the identity key {key} of chunkserver {server} was replaced or revoked"
        )),
    }))
}

/// The refusal of a chunkserver that has its number from another history (invariant R4).
pub(crate) fn never_known(server: ServerId) -> String {
    keep_disks(&format!(
        "chunkserver {server} is newer than the backup or log that the masters were recovered from"
    ))
}

fn exported(export: Option<pb::ExportRow>, peer: &Peer) -> Result<Standing, Refusal> {
    let key = || trust::short(&peer.key());
    match export {
        Some(export) if allows(&export, &peer.address) => Ok(Standing::Mount(export)),
        Some(export) => Err(denied(not_for(&export, &peer.address))),
        None => Err(denied(format!(
            "the cluster does not know the identity key {}, or its export was removed: get a new \
             credential",
            key()
        ))),
    }
}

/// The refusal of a mount whose address the export does not allow.
pub(crate) fn not_for(export: &pb::ExportRow, address: &str) -> String {
    let name = &export.name;
    format!(
        "export {name} does not allow the address {address}: see `mooseng export set {name} --from`"
    )
}

/// Whether an export is for a mount that has connected from this address.
pub(crate) fn allows(export: &pb::ExportRow, from: &str) -> bool {
    let contains = |net: &String| {
        net.parse::<ipnet::IpNet>()
            .ok()
            .zip(address::ip_of(from))
            .is_some_and(|(net, ip)| net.contains(&ip))
    };
    !guard!(EXPORT_NETWORKS_NOT_CHECKED, !export.from.is_empty())
        || export.from.iter().any(contains)
}

/// Lets any process of the cluster pass. Followers answer such a call too, so the refusal is not
/// final.
pub(crate) fn known(shared: &Shared, peer: &Peer) -> Result<(), Refusal> {
    // A new master has no rows until its copy of the tables is complete.
    if peer.proof.is_some() && shared.pool.trust().credential().roster().has_key(&peer.key()) {
        return Ok(());
    }
    let found = standing(shared, &shared.raft.view(), peer).map(drop);
    found.map_err(|refusal| Refusal::new(RefusalCode::Unproven, refusal.message))
}

/// Lets a mount pass, if the session that it names is one of its export. Session 0 stands for none.
pub(crate) async fn mount(shared: &Shared, peer: &Peer, session: u64) -> Result<Pass, Refusal> {
    let pass = judge(shared, peer, |view, standing| match standing {
        Standing::Anyone | Standing::Administrator => {
            Ok(Pass { key: peer.key(), ..Pass::default() })
        }
        Standing::Mount(export) => {
            let pass = Pass {
                key: peer.key(),
                export: export.name,
                grant: export.grant.unwrap_or_default(),
            };
            if guard!(OTHER_EXPORT_SESSION_USED, !owns(shared, view, &pass, session)?) {
                return Err(denied("the session belongs to another export"));
            }
            Ok(pass)
        }
        // The mover of a master.
        Standing::Master(1..) if peer.identity.role == Role::Client => {
            still_master(shared, peer).map(|()| Pass { key: peer.key(), ..Pass::default() })
        }
        Standing::Reader | Standing::Server(_) | Standing::Master(_) => Err(wrong_role()),
    })
    .await?;
    if peer.proof.is_some() && !shared.pool.trust().is_enforced() {
        let leader = &mut *shared.leader_state();
        leader.signed.note(SessionId(session), |session| leader.sessions.contains(session));
    }
    Ok(pass)
}

fn owns(shared: &Shared, view: &View, pass: &Pass, session: u64) -> Result<bool, Refusal> {
    Ok(match row::<Sessions>(shared, view, &SessionId(session))? {
        // A mount keeps the session that it had before the cluster got its identity.
        Some(row) => {
            row.ended
                || row.export == pass.export
                || (row.export.is_empty() && pass.grant.is_full())
        }
        // A number that is not given yet could be another export's when the call is applied.
        None => session < row::<Counters>(shared, view, &0)?.unwrap_or_default().next_id,
    })
}

impl Pass {
    /// Whether the inode exists within the grant; always `true` if that is the whole filesystem.
    pub(crate) fn sees(&self, shared: &Shared, inode: u64) -> Result<bool, Refusal> {
        if self.grant.volume == 0 {
            return Ok(true);
        }
        let attr =
            row::<Inodes>(shared, &shared.raft.view(), &InodeId(inode))?.and_then(|row| row.attr);
        self.covers(shared, attr.map_or(0, |attr| attr.volume))
    }

    /// Whether the volume lies within the grant.
    pub(crate) fn covers(&self, shared: &Shared, volume: u64) -> Result<bool, Refusal> {
        self.grant.covers(&shared.raft.view(), volume).map_err(shared.stops())
    }
}

/// Lets a chunkserver register. A key that has a number cannot register as another server. Returns
/// the key.
pub(crate) async fn registering(
    shared: &Shared,
    peer: &Peer,
    uuid: &[u8],
) -> Result<Bytes, Refusal> {
    judge(shared, peer, |view, standing| match standing {
        Standing::Anyone => Ok(Bytes::new()),
        Standing::Server(0) => Ok(peer.key()),
        Standing::Server(own) => match row::<Servers>(shared, view, &ServerId(own))? {
            Some(row) if row.uuid == uuid => Ok(peer.key()),
            _ => Err(denied(format!(
                "this credential belongs to chunkserver {own}, but the disks do not: remove the \
                 credential file"
            ))),
        },
        _ => Err(wrong_role()),
    })
    .await
}

/// Lets a chunkserver speak for this number. `false` if it must register with its key first.
pub(crate) async fn server(shared: &Shared, peer: &Peer, server: u64) -> Result<bool, Refusal> {
    judge(shared, peer, |_, standing| match standing {
        Standing::Anyone => Ok(true),
        Standing::Server(0) => Ok(false),
        Standing::Server(own) if own == server && own == peer.identity.node => Ok(true),
        _ => Err(wrong_role()),
    })
    .await
}

/// Lets a master or a chunkserver pass.
pub(crate) async fn daemon(shared: &Shared, peer: &Peer) -> Result<(), Refusal> {
    judge(shared, peer, |_, standing| match standing {
        Standing::Anyone | Standing::Server(_) | Standing::Master(_) => Ok(()),
        Standing::Administrator | Standing::Reader | Standing::Mount(_) => Err(wrong_role()),
    })
    .await
}

/// Lets a master join. A cluster with an identity takes no new master in clear, because that would
/// get the root key.
pub(crate) async fn joining(shared: &Shared, peer: &Peer) -> Result<(), Refusal> {
    judge(shared, peer, |view, standing| match standing {
        Standing::Anyone if authority::gate(shared, view)?.is_none() => Ok(()),
        Standing::Master(_) => still_master(shared, peer),
        _ => Err(denied(
            "only an admitted master may join: use a join token from `mooseng invite master` \
                 or `mooseng token master`",
        )),
    })
    .await
}

/// Refuses a master that has left the group, in the moment before the leader has taken its key out
/// of the roster.
pub(crate) fn still_master(shared: &Shared, peer: &Peer) -> Result<(), Refusal> {
    let own = shared.pool.trust().credential();
    let key = peer.key();
    let members = shared.raft.members();
    let mut listed = own.roster().masters.iter().filter(|master| master.key == key).peekable();
    if listed.peek().is_none()
        || listed.any(|master| members.iter().any(|member| member.node.get() == master.node))
    {
        return Ok(());
    }
    Err(Refusal::new(RefusalCode::Unproven, "the caller is not a member of the Raft group"))
}

/// Lets a call of Raft pass. The roster decides, because a master that catches up has no current
/// tables.
pub(crate) fn raft(shared: &Shared, peer: &Peer) -> Result<(), Refusal> {
    let trust = shared.pool.trust();
    if trust.stage() == Stage::Off || trust.is_master(peer.proof.as_ref(), Some(peer.identity.node))
    {
        return Ok(());
    }
    Err(Refusal::new(RefusalCode::Unproven, "the caller is not a master of this cluster"))
}

/// The refusal of a chunkserver that cannot be what it was for the reason `why`, and whose disks
/// may be needed.
pub(crate) fn keep_disks(why: &str) -> String {
    format!(
        "{why}, but these disks may hold the only replicas of some chunks: to keep them, start as \
         a new chunkserver with --join TOKEN and {}",
        mooseng_wire::ADOPT_FLAG
    )
}

/// The refusal of a removed server. A removal succeeds only when no chunk has a replica on the
/// server.
pub(crate) fn was_removed(server: ServerId) -> String {
    format!(
        "chunkserver {server} was removed from the cluster, and its replicas are no longer needed: \
         to join again, start it with empty data directories"
    )
}
