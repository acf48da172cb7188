//! Who may make which call of the administration.

mod managers;
mod readers;

use super::failure::Failure;
use super::{ops, volumes};
use crate::Shared;
use crate::access::authority;
use crate::access::gate::{self, Pass, Standing};
use crate::admin;
use bytes::Bytes;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, access_request::Kind, admin_answer::Answer, admin_call::Call};
use mooseng_core::posix::rights::{Guarded, READ, WRITE};
use mooseng_namespace::tables::{Inodes, Parties};
use mooseng_tables::Read;
use mooseng_wire::{Peer, Refusal, RefusalCode};
use std::sync::Arc;
use tonic::Code;

/// The caller of the administration.
#[derive(Clone, Debug)]
pub(super) enum Caller {
    /// This process itself, a process that has read this master's key from its directory, or a
    /// caller that was judged before.
    Trusted,
    /// A process in clear whose connection comes from root or the master's user on this machine.
    /// That may be a port forwarder which works for a stranger, so the caller may only read the
    /// status and the classes.
    #[cfg_attr(feature = "sim", expect(dead_code, reason = "simulated machines have no users"))]
    Neighbour,
    /// A process with this key, which is empty if it talks in clear.
    Key(Bytes),
}

impl Caller {
    /// The key by which the leader must judge this call, empty for a stranger; `None` if the call
    /// is allowed.
    pub(super) fn key(&self, call: &Call) -> Option<Bytes> {
        match (self, call) {
            (Caller::Trusted, _) => None,
            (Caller::Neighbour, Call::Status(_) | Call::ListClasses(_)) => None,
            (Caller::Neighbour, _) => Some(Bytes::new()),
            (Caller::Key(key), _) => Some(key.clone()),
        }
    }

    /// The caller of a call that came as a frame. Only a master may say for whom it calls.
    pub(super) async fn of_frame(
        shared: &Shared,
        peer: &Peer,
        call: &Call,
        named: Option<Bytes>,
    ) -> Result<Caller, Refusal> {
        gate::judge(shared, peer, |_, standing| match standing {
            Standing::Master(1..) => {
                gate::still_master(shared, peer)?;
                Ok(named.clone().map_or(Caller::Trusted, Caller::Key))
            }
            _ if matches!(call, Call::Enrol(_)) => Err(Refusal::new(
                RefusalCode::Unproven,
                "only a master may forward an enrolment request",
            )),
            Standing::Anyone | Standing::Administrator | Standing::Reader => {
                Ok(Caller::Key(peer.key()))
            }
            Standing::Mount(export) if is_for_mounts(shared, &export, call)? => Ok(Caller::Trusted),
            Standing::Mount(export) if export.manages => Ok(Caller::Key(peer.key())),
            _ => Err(gate::denied("this request needs an administrator's credential")),
        })
        .await
    }

    /// Carries out a call on the leader, if this caller may make it. `user` is the name that the
    /// caller has given.
    pub(super) async fn carry_out(
        &self,
        shared: &Arc<Shared>,
        mut call: Call,
        user: &str,
    ) -> Result<Answer, Failure> {
        let change = ops::describe(shared, &call);
        let mut manager = None;
        if let Some(key) = self.key(&call) {
            admin::linearizable_view(shared).await?;
            manager = managers::Manager::of(shared, &key).map_err(shared.stops())?;
        }
        if let Some(manager) = manager {
            manager.confine(&mut call)?;
        } else if !self.may(shared, &call)? {
            return Err(not_an_administrator());
        }
        let key = self.key(&call).filter(|key| !key.is_empty());
        let by = match (pb::clip(user, 64), key.map(|key| mooseng_core::trust::short(&key))) {
            (user, None) if user.is_empty() => user,
            (user, None) => format!(" ({user})"),
            (user, Some(key)) if user.is_empty() => format!(" (key {key})"),
            (user, Some(key)) => format!(" ({user}, key {key})"),
        };
        let change = volumes::describe_claim(shared, &call).await.or(change);
        ops::carry_out(shared, call, change.map(|change| change + &by)).await
    }

    /// Lets the caller see what this master knows by itself, while no leader answers for the reason
    /// `why`.
    pub(super) fn vet_alone(&self, shared: &Shared, call: &Call, why: &str) -> Result<(), Failure> {
        if self.may(shared, call)? { Ok(()) } else { Err(Failure::new(Code::Unavailable, why)) }
    }

    /// Lets a master that does not lead carry out the call by itself.
    pub(super) fn vet_on_follower(&self, shared: &Shared, call: &Call) -> Result<(), Failure> {
        let raft = &shared.raft;
        // Such tables may lack the revocation of the key.
        let is_stale = raft.is_quarantined() || raft.is_unheard_for(shared.limits.server_suspect);
        if is_stale && self.key(call).is_some() {
            return Err(Failure::new(Code::Unavailable, "this master currently has no leader"));
        }
        if self.may(shared, call)? { Ok(()) } else { Err(not_an_administrator()) }
    }

    fn may(&self, shared: &Shared, call: &Call) -> Result<bool, Failure> {
        let Some(key) = self.key(call) else { return Ok(true) };
        let view = shared.raft.view();
        let party = view.get::<Parties>(&key.to_vec()).map_err(shared.stops())?.unwrap_or_default();
        if gate::is_administrator(&party)
            || (readers::may_read(&party) && readers::only_reads(call))
            || readers::concerns_only_itself(&party, call)
        {
            return Ok(true);
        }
        if !party.reader.is_empty() {
            let text = "this credential is read-only: specify an administrator's credential with \
                        --credential";
            return Err(Failure::new(Code::PermissionDenied, text));
        }
        // Until `mooseng ca enforce` strangers may do what they could before, but get nothing that
        // outlasts it.
        Ok(!(authority::is_enforced(shared, &view)?
            || outlasts_enforcement(call) && authority::gate(shared, &view)?.is_some()))
    }
}

fn not_an_administrator() -> Failure {
    let text = "this request needs an administrator's credential: specify one with --credential, \
                or run `mooseng` on a master's host as root or as the master's user; with \
                `[limits] trust_local_users = 1` (MOOSENG_LIMITS__TRUST_LOCAL_USERS=1), a master \
                trusts every local connection from root or its own user, including connections \
                through a port forwarder";
    Failure::new(Code::Unauthenticated, text)
}

/// Whether the call gives its caller access that `mooseng ca enforce` would not end. The match has
/// no `_` arm, so a new call does not compile until this is decided for it.
fn outlasts_enforcement(call: &Call) -> bool {
    match call {
        Call::Access(request) => !matches!(request.kind, Some(Kind::CreateAuthority(_))),
        // A backup has the root's key.
        Call::Backup(_) => true,
        Call::AddMaster(_)
        | Call::ChangeDisk(_)
        | Call::CreateClass(_)
        | Call::DrainDisk(_)
        | Call::DrainServer(_)
        | Call::Enrol(_)
        | Call::Evict(_)
        | Call::Feed(_)
        | Call::FileInfo(_)
        | Call::FinishRestore(_)
        | Call::LimitRegion(_)
        | Call::ListAtRisk(_)
        | Call::ListClasses(_)
        | Call::ListEvents(_)
        | Call::ListLocks(_)
        | Call::ListSamples(_)
        | Call::ListServerSamples(_)
        | Call::ListUnreadable(_)
        | Call::LoseRegion(_)
        | Call::Maintain(_)
        | Call::Masters(_)
        | Call::OrderRegions(_)
        | Call::Quota(_)
        | Call::RemoveClass(_)
        | Call::RemoveMaster(_)
        | Call::RemoveServer(_)
        | Call::Scrub(_)
        | Call::SetClass(_)
        | Call::SetUpkeep(_)
        | Call::Snapshot(_)
        | Call::Status(_)
        | Call::Verdict(_)
        | Call::Volume(_) => false,
    }
}

/// Whether the call takes a snapshot of the export's volume for a store, asks for the volume's settings, or
/// reports about the store.
fn is_for_senders(grant: pb::Grant, request: &pb::SnapshotRequest) -> bool {
    use pb::snapshot_cmd::Kind::{Report, Sent, Take};
    let kind = request.command.as_ref().and_then(|command| command.kind.as_ref());
    request.path.is_empty()
        && InodeId(request.base) == InodeId(grant.volume).max(ROOT)
        && matches!(
            kind,
            None | Some(Take(pb::SnapshotRow { send: Some(_), .. }) | Sent(_) | Report(_))
        )
}

/// Whether this is a command on an inode that the export's mounts may use in this way.
fn is_for_mounts(shared: &Shared, export: &pb::ExportRow, call: &Call) -> Result<bool, Refusal> {
    let pass = Pass { grant: export.grant.unwrap_or_default(), ..Pass::default() };
    let (inode, wanted) = match call {
        Call::ListClasses(_) | Call::Verdict(_) => return Ok(true),
        // A feed has the names of all users. Its reader shows only those within the export.
        Call::Feed(pb::FeedRequest {
            base,
            path,
            kind: Some(pb::feed_request::Kind::Read(it)),
        }) => {
            let row = shared.raft.view().contains::<Inodes>(&InodeId(*base).max(ROOT));
            let is_seen = !row.map_err(shared.stops())? || pass.sees(shared, *base)?;
            let is_confined = path.is_empty() && it.within == pass.grant.volume;
            return Ok(is_seen && is_confined && pass.grant.caller(false).is_none());
        }
        Call::FileInfo(request) if request.path.is_empty() => (request.base, READ),
        // Questions about the inode's volume need no permission, like statfs(2).
        Call::Quota(it) if it.path.is_empty() && !it.is_change() => (it.base, 0),
        Call::Snapshot(it)
            if it.path.is_empty() && it.command.is_none() && it.settings_after.is_none() =>
        {
            (it.base, 0)
        }
        Call::Snapshot(it) if export.sends => return Ok(is_for_senders(pass.grant, it)),
        Call::SetClass(request) if request.path.is_empty() && !pass.grant.read_only => {
            (request.base, WRITE)
        }
        _ => return Ok(false),
    };
    // Base 0 stands for the root of the filesystem.
    let row = shared.raft.view().get::<Inodes>(&InodeId(inode).max(ROOT));
    let attr = row
        .map_err(shared.stops())?
        .and_then(|row| Some(Guarded { attr: row.attr?, acl: row.acl }));
    let is_refused = pass
        .grant
        .caller(false)
        .zip(attr)
        .is_some_and(|(user, attr)| user.may(&attr, wanted).is_err());
    Ok(!is_refused && pass.sees(shared, inode)?)
}
