//! Administration: the public gRPC service (docs/internals/protocol.md, "gRPC").
//!
//! Any master accepts a call. A follower forwards it to the leader, which carries it out. Reads are
//! linearizable. Writes are idempotent, so the administrator may repeat a write whose outcome is
//! unknown.

mod access;
mod access_keys;
mod admission;
mod callers;
mod chunkservers;
mod classes;
mod drains;
mod exports;
mod failure;
mod feeds;
mod files;
#[cfg(not(feature = "sim"))]
mod grpc;
#[cfg(feature = "sim")]
mod grpc_sim;
mod invitations;
mod masters;
pub(super) mod monitor;
mod mounts;
mod ops;
mod orders;
mod quotas;
mod regions;
mod scrubs;
mod service;
mod settings;
mod snapshots;
#[cfg(test)]
mod tests;
mod unreadable;
mod upkeep;
mod volumes;

#[cfg(not(feature = "sim"))]
pub use grpc::AdminServer;
#[cfg(feature = "sim")]
pub use grpc_sim::serve;

/// The client and the server of the gRPC service in `proto/admin.proto`.
#[allow(missing_docs, clippy::all, clippy::pedantic, clippy::disallowed_types)]
mod generated {
    #[cfg(not(feature = "sim"))]
    include!("generated/admin.rs");
    #[cfg(feature = "sim")]
    include!("generated/admin_simulated.rs");
}

pub use generated::admin_client::AdminClient;
pub use monitor::checks::{CHECKS, Check, span};

pub(super) use admission::{Waiting, enrol};
pub(super) use upkeep::Backups;

use crate::Shared;
use crate::leadership::must_lead;
use callers::Caller;
use failure::Failure;
use monitor::status;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call};
use mooseng_core::{mark, seam};
use mooseng_tables::View;
use mooseng_wire::{CallError, Incoming, Outgoing, Peer, Refusal, RefusalCode, calls};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Request, Response, Status};

/// How long a follower waits for the leader's reply: longer than the leader itself waits in any
/// call.
const FORWARD_DEADLINE: Duration = Duration::from_secs(25);

/// The service of one master.
#[derive(Clone)]
pub struct Admin {
    shared: Arc<Shared>,
    caller: Caller,
    user: String,
}

impl Admin {
    pub(super) fn new(shared: Arc<Shared>) -> Admin {
        Admin { shared, caller: Caller::Trusted, user: String::new() }
    }

    /// The service for the caller of a gRPC request.
    fn of<T>(&self, request: &Request<T>) -> Admin {
        let caller = request.extensions().get::<Caller>().unwrap_or(&self.caller).clone();
        let user = request.metadata().get_bin(pb::USER_HEADER).and_then(|it| it.to_bytes().ok());
        let user = pb::clip(&String::from_utf8_lossy(&user.unwrap_or_default()), 64);
        Admin { shared: self.shared.clone(), caller, user }
    }

    /// Active chunkservers whose full report this master has not yet received and compared, if it
    /// leads. It does not know which replicas they lack.
    pub fn unreported(&self) -> Vec<ServerId> {
        status::unreported(&self.shared)
    }

    /// The status at this master's last check; `None` while another master leads.
    pub fn checked(&self) -> Option<Arc<pb::StatusReply>> {
        self.shared.monitor.latest()
    }

    /// Carries out a call on the leader, which may be this master.
    async fn call(&self, call: Call) -> Result<Answer, Failure> {
        let leader = self.shared.raft.latest_leader();
        let is_deposed = leader.as_ref().is_some_and(|(node, _)| *node != self.shared.raft.node());
        if must_lead(&self.shared).is_ok() && !is_deposed {
            // The box keeps the futures of all callers small, and their types shallow.
            let carry_out = Box::pin(self.caller.carry_out(&self.shared, call, &self.user));
            let panicked = |panic| {
                Failure::new(Code::Internal, format!("internal error in the leader: {panic}"))
            };
            return seam::contain(carry_out).await.map_err(panicked)?;
        }
        if let Call::Masters(request) = call {
            self.caller.vet_on_follower(&self.shared, &call)?;
            return Ok(Answer::Masters(orders::carry_out(&self.shared, request).await?));
        }
        let Some((node, address)) = leader else {
            return Err(Failure::new(
                Code::Unavailable,
                "no leader is known: check that a quorum of masters is running",
            ));
        };
        if node == self.shared.raft.node() {
            let text = "the leader was only just elected: try again";
            return Err(Failure::new(Code::Unavailable, text));
        }
        mark!("administration passed on to the leader");
        self.forward(&address, call).await
    }

    async fn forward(&self, leader: &str, call: Call) -> Result<Answer, Failure> {
        let request = pb::AdminCall {
            caller: self.caller.key(&call),
            call: Some(call),
            user: self.user.clone(),
        };
        let pool = &self.shared.pool;
        let answer = pool.call::<calls::Admin>(leader, &request, vec![], FORWARD_DEADLINE).await;
        let answer = match answer {
            Ok((answer, _)) => answer,
            // The leader denies this master, not its caller, who may ask another one.
            Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::Denied => {
                return Err(Failure::new(
                    Code::Unavailable,
                    "this master was removed from the cluster",
                ));
            }
            Err(CallError::Refused(refusal)) => return Err(refusal.into()),
            Err(error) => {
                let unknown = error.outcome_unknown();
                let code = if unknown { Code::Unknown } else { Code::Unavailable };
                return Err(Failure::new(code, format!("leader {leader}: {error}")));
            }
        };
        match (Code::from_i32(answer.code), answer.answer) {
            (Code::Ok, Some(answer)) => Ok(answer),
            (Code::Ok, None) => Err(Failure::new(Code::Internal, "the leader's reply is empty")),
            (code, _) => Err(Failure::new(code, answer.message)),
        }
    }

    /// Has the leader carry out any call, for callers in this process.
    pub async fn answer(&self, call: Call) -> Result<Answer, Status> {
        Ok(self.call(call).await?)
    }

    /// The answer to the call Status, for callers in this process.
    pub async fn report(&self) -> Result<pb::StatusReply, Status> {
        generated::admin_server::Admin::status(self, Request::new(pb::StatusRequest {}))
            .await
            .map(Response::into_inner)
    }

    /// Has the leader carry out a call about identity, volumes or exports.
    pub async fn manage(&self, kind: pb::access_request::Kind) -> Result<pb::AccessReply, Status> {
        match self.call(Call::Access(pb::AccessRequest { kind: Some(kind) })).await? {
            Answer::Access(reply) => Ok(reply),
            other => Err(unexpected(&other)),
        }
    }

    /// Has the leader carry out a call that lists unreadable files.
    pub async fn losses(&self, call: Call) -> Result<pb::LoseRegionReply, Status> {
        match self.call(call).await? {
            Answer::Lost(reply) => Ok(reply),
            other => Err(unexpected(&other)),
        }
    }

    /// Has the leader carry out a write.
    pub async fn change(&self, call: Call) -> Result<Response<pb::AdminReply>, Status> {
        match self.call(call).await? {
            Answer::Done(reply) => Ok(Response::new(reply)),
            other => Err(unexpected(&other)),
        }
    }
}

/// Carries out a call that a follower has forwarded, or that a mount makes for a command on a path.
pub(super) async fn forwarded(
    shared: &Arc<Shared>,
    peer: &Peer,
    request: Incoming,
) -> Result<Outgoing, Refusal> {
    let request = request.decode::<calls::Admin>()?;
    must_lead(shared)?;
    let Some(call) = request.call else {
        return Err(Refusal::new(RefusalCode::BadRequest, "the admin request is empty"));
    };
    let caller = Caller::of_frame(shared, peer, &call, request.caller).await?;
    let answer = match caller.carry_out(shared, call, &request.user).await {
        Ok(answer) => pb::AdminAnswer { answer: Some(answer), ..Default::default() },
        Err(Failure { code, message }) => {
            pb::AdminAnswer { code: code as i32, message, answer: None }
        }
    };
    Ok(Outgoing::new::<calls::Admin>(&answer))
}

fn unexpected(answer: &Answer) -> Status {
    Status::internal(format!("the leader's reply does not match the request: {answer:?}"))
}

/// Refuses a call that needs rules which the masters do not use yet.
fn vet_rules(shared: &Shared, needed: mooseng_core::posix::Feature) -> Result<(), Failure> {
    if !shared.raft.has(needed) {
        return Err(Failure::not_now(why_old_rules(shared, "upgrade them")));
    }
    Ok(())
}

/// Why the masters do not use the newest rules. `remedy` is for masters of an older version.
fn why_old_rules(shared: &Shared, remedy: &str) -> String {
    if shared.raft.is_upgrade_held() {
        return "the upgrade is on hold, so new features are disabled: see `mooseng upgrade status`"
            .to_owned();
    }
    format!("not all masters run this version: {remedy}")
}

/// A view of the state that includes every write acknowledged before this call.
async fn linearizable_view(shared: &Shared) -> Result<View, Failure> {
    shared.raft.read_index().await?;
    Ok(shared.raft.view())
}
