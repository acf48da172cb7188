//! Who may make which call of the administration.

use super::super::gate::{self, Pass, Standing};
use super::super::{Shared, authority};
use super::{Failure, ops};
use crate::ids::{InodeId, ROOT};
use crate::namespace::rights::{READ, WRITE};
use crate::namespace::tables::{Inodes, Parties};
use crate::pb::{self, access_request::Kind, admin_answer::Answer, admin_call::Call};
use crate::tables::Read;
use crate::wire::{Peer, Refusal, RefusalCode};
use bytes::Bytes;
use std::sync::Arc;
use tonic::Code;

/// The caller of the administration.
#[derive(Clone, Debug)]
pub(super) enum Caller {
    /// This process itself, root or the master's user on its machine, or a caller that was judged before.
    Trusted,
    /// A process with this key, which is empty if it talks in clear.
    Key(Bytes),
}

impl Caller {
    /// The caller as a follower names it to the leader.
    pub(super) fn key(&self) -> Option<Bytes> {
        if let Caller::Key(key) = self { Some(key.clone()) } else { None }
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
            _ if matches!(call, Call::Enrol(_)) => {
                Err(Refusal::new(RefusalCode::Unproven, "only a master passes an enrolment on"))
            }
            Standing::Anyone | Standing::Administrator => Ok(Caller::Key(peer.key())),
            Standing::Mount(export) if is_for_mounts(shared, &export, call)? => Ok(Caller::Trusted),
            _ => Err(gate::denied("this call needs an administrator's credential")),
        })
        .await
    }

    /// Carries out a call on the leader, if this caller may make it.
    pub(super) async fn carry_out(
        &self,
        shared: &Arc<Shared>,
        call: Call,
    ) -> Result<Answer, Failure> {
        if let Caller::Key(_) = self {
            ops::linearizable_view(shared).await?;
        }
        if !self.may(shared, &call)? {
            let text = "this call needs an administrator's credential: name it with \
             --credential, or call as root on a master's machine";
            return Err(Failure::new(Code::Unauthenticated, text));
        }
        ops::carry_out(shared, call).await
    }

    /// Lets the caller see what this master knows by itself, while no leader answers for the reason `why`.
    pub(super) fn vet_alone(&self, shared: &Shared, why: &str) -> Result<(), Failure> {
        if self.may(shared, &Call::Status(pb::StatusRequest {}))? {
            Ok(())
        } else {
            Err(Failure::new(Code::Unavailable, why))
        }
    }

    fn may(&self, shared: &Shared, call: &Call) -> Result<bool, Failure> {
        let Caller::Key(key) = self else { return Ok(true) };
        let view = shared.raft.view();
        let party =
            view.get::<Parties>(&key.to_vec()).map_err(|error| Failure::broken(shared, &error))?;
        if party.is_some_and(|party| party.role() == pb::NodeRole::Tool) {
            return Ok(true);
        }
        // Until `mooseng ca enforce` strangers may do what they could before, but get nothing that outlasts it.
        let lasts = match call {
            Call::Access(request) => !matches!(request.kind, Some(Kind::CreateAuthority(_))),
            _ => false,
        };
        Ok(!(authority::is_enforced(shared, &view)?
            || lasts && authority::gate(shared, &view)?.is_some()))
    }
}

/// Whether this is a command on an inode that the export's mounts may use in this way.
fn is_for_mounts(shared: &Shared, export: &pb::ExportRow, call: &Call) -> Result<bool, Refusal> {
    let pass = Pass { grant: export.grant.unwrap_or_default(), ..Pass::default() };
    let (inode, wanted) = match call {
        Call::ListClasses(_) => return Ok(true),
        Call::FileInfo(request) if request.path.is_empty() => (request.base, READ),
        Call::SetClass(request) if request.path.is_empty() && !pass.grant.read_only => {
            (request.base, WRITE)
        }
        _ => return Ok(false),
    };
    // Base 0 stands for the root of the filesystem.
    let row = shared.raft.view().get::<Inodes>(&InodeId(inode).max(ROOT));
    let attr = row.map_err(|error| shared.broken(&error))?.and_then(|row| row.attr);
    let is_refused = pass
        .grant
        .caller(false)
        .zip(attr)
        .is_some_and(|(user, attr)| user.may(&attr, wanted).is_err());
    Ok(!is_refused && pass.sees(shared, inode)?)
}
