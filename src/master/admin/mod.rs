//! Administration: the public gRPC service (docs/PROTOCOL.md, "gRPC").
//!
//! Any master accepts a call. A follower forwards it to the leader, which carries it out. Reads are linearizable.
//! Writes are idempotent, so the administrator may repeat a write whose outcome is unknown.

mod access;
mod admission;
mod callers;
mod exports;
#[cfg(not(feature = "sim"))]
mod grpc;
mod ops;
mod regions;
mod removal;
mod status;
#[cfg(all(test, not(feature = "sim")))]
mod tests;
mod unreadable;

#[cfg(not(feature = "sim"))]
pub use grpc::AdminServer;

pub(super) use admission::{Waiting, enrol};

use crate::errno::Errno;
use crate::ids::ServerId;
use crate::master::Shared;
use crate::master::leadership::must_lead;
use crate::pb::{self, admin_answer::Answer, admin_call::Call};
use crate::raft::ProposeError;
use crate::tables::TableError;
use crate::wire::{CallError, Incoming, Outgoing, Peer, Refusal, RefusalCode, calls};
use callers::Caller;
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

/// The header of the reply to Health in which a master names its directory to root and its own user on its machine.
pub const DIRECTORY_HEADER: &str = "mooseng-directory-bin";
/// How long a follower waits for the leader's reply: longer than the leader itself waits in any call.
const FORWARD_DEADLINE: Duration = Duration::from_secs(25);
/// How long `status` waits for the leader. After that the master that was asked answers from its own state.
const STATUS_DEADLINE: Duration = Duration::from_secs(3);

/// Why a call was not carried out: a gRPC code and one line for the administrator.
#[derive(Clone, Debug)]
struct Failure {
    code: Code,
    message: String,
}

impl Failure {
    fn new(code: Code, message: impl Into<String>) -> Failure {
        Failure { code, message: message.into() }
    }

    /// The namespace has refused an operation on `what`, for example a path.
    fn errno(what: &str, errno: Errno) -> Failure {
        let code = match errno {
            Errno::ENOENT | Errno::ENOTDIR => Code::NotFound,
            Errno::EINVAL | Errno::ENAMETOOLONG | Errno::EISDIR => Code::InvalidArgument,
            Errno::EEXIST => Code::AlreadyExists,
            Errno::ENOSPC => Code::ResourceExhausted,
            _ => Code::FailedPrecondition,
        };
        Failure::new(code, format!("{what}: {errno}"))
    }

    /// A table could not be read, which ends this master.
    fn broken(shared: &Shared, error: &TableError) -> Failure {
        shared.broken(error).into()
    }
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Failure {
        let code = match error {
            // The call was certainly not carried out. The administrator may repeat it.
            ProposeError::NotLeader(_) | ProposeError::Busy => Code::Unavailable,
            ProposeError::Refused(_) => Code::FailedPrecondition,
            ProposeError::Unknown(_) | ProposeError::Deadline => Code::Unknown,
        };
        Failure::new(code, error.to_string())
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        let code = match refusal.code {
            RefusalCode::BadRequest => Code::FailedPrecondition,
            RefusalCode::Internal => Code::Unknown,
            RefusalCode::Denied => Code::PermissionDenied,
            _ => Code::Unavailable,
        };
        Failure::new(code, refusal.to_string())
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Status {
        Status::new(failure.code, failure.message)
    }
}

/// The service of one master.
#[derive(Clone)]
pub struct Admin {
    shared: Arc<Shared>,
    caller: Caller,
}

impl Admin {
    pub(super) fn new(shared: Arc<Shared>) -> Admin {
        Admin { shared, caller: Caller::Trusted }
    }

    /// The service for the caller of a gRPC request.
    fn of<T>(&self, request: &Request<T>) -> Admin {
        let caller = request.extensions().get::<Caller>().unwrap_or(&self.caller).clone();
        Admin { shared: self.shared.clone(), caller }
    }

    /// Active chunkservers whose full report this master has not yet received and compared, if it leads. It does not
    /// know which replicas they lack.
    pub fn unreported(&self) -> Vec<ServerId> {
        status::unreported(&self.shared)
    }

    /// Carries out a call on the leader, which may be this master.
    async fn call(&self, call: Call) -> Result<Answer, Failure> {
        if must_lead(&self.shared).is_ok() {
            return self.caller.carry_out(&self.shared, call).await;
        }
        let Some((node, address)) = self.shared.raft.leader() else {
            return Err(Failure::new(Code::Unavailable, "no leader is known: is a majority up?"));
        };
        if node == self.shared.raft.node() {
            let text = "the leader has just been elected: ask again";
            return Err(Failure::new(Code::Unavailable, text));
        }
        crate::mark!("administration passed on to the leader");
        self.forward(&address, call).await
    }

    async fn forward(&self, leader: &str, call: Call) -> Result<Answer, Failure> {
        let request = pb::AdminCall { caller: self.caller.key(&call), call: Some(call) };
        let pool = &self.shared.pool;
        let answer = pool.call::<calls::Admin>(leader, &request, vec![], FORWARD_DEADLINE).await;
        let answer = match answer {
            Ok((answer, _)) => answer,
            // The leader denies this master, not its caller, who may ask another one.
            Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::Denied => {
                return Err(Failure::new(
                    Code::Unavailable,
                    "this master was removed from its group",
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
            (Code::Ok, None) => Err(Failure::new(Code::Internal, "the leader's answer is empty")),
            (code, _) => Err(Failure::new(code, answer.message)),
        }
    }

    /// The answer to the call Status, for callers in this process.
    pub async fn report(&self) -> Result<pb::StatusReply, Status> {
        pb::admin_server::Admin::status(self, Request::new(pb::StatusRequest {}))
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
        return Err(Refusal::new(RefusalCode::BadRequest, "the administration call is empty"));
    };
    let caller = Caller::of_frame(shared, peer, &call, request.caller).await?;
    let answer = match caller.carry_out(shared, call).await {
        Ok(answer) => pb::AdminAnswer { answer: Some(answer), ..Default::default() },
        Err(Failure { code, message }) => {
            pb::AdminAnswer { code: code as i32, message, answer: None }
        }
    };
    Ok(Outgoing::new::<calls::Admin>(&answer))
}

fn unexpected(answer: &Answer) -> Status {
    Status::internal(format!("the leader's answer does not fit the call: {answer:?}"))
}

#[tonic::async_trait]
impl pb::admin_server::Admin for Admin {
    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusReply>, Status> {
        let admin = self.of(&request);
        let asked = admin.call(Call::Status(request.into_inner()));
        let why = match tokio::time::timeout(STATUS_DEADLINE, asked).await {
            Ok(Ok(Answer::Status(status))) => return Ok(Response::new(status)),
            Ok(Ok(other)) => return Err(unexpected(&other)),
            Ok(Err(failure)) if failure.code == Code::Unauthenticated => return Err(failure.into()),
            Ok(Err(failure)) => failure.message,
            Err(_) => "the leader is silent".to_owned(),
        };
        admin.caller.vet_alone(&self.shared, &why)?;
        Ok(Response::new(status::own(&self.shared, &why).await?))
    }

    async fn health(
        &self,
        request: Request<pb::HealthRequest>,
    ) -> Result<Response<pb::HealthReply>, Status> {
        let reason = match self.shared.raft.leader() {
            Some(_) => String::new(),
            None => "no leader is known".to_owned(),
        };
        let mut reply = Response::new(pb::HealthReply { serving: reason.is_empty(), reason });
        if matches!(self.of(&request).caller, Caller::Neighbour) {
            let directory = MetadataValue::from_bytes(&self.shared.superblock.directory);
            reply.metadata_mut().insert_bin(DIRECTORY_HEADER, directory);
        }
        Ok(reply)
    }

    async fn add_master(
        &self,
        request: Request<pb::AddMasterRequest>,
    ) -> Result<Response<pb::AdminReply>, Status> {
        self.of(&request).change(Call::AddMaster(request.into_inner())).await
    }

    async fn remove_master(
        &self,
        request: Request<pb::RemoveMasterRequest>,
    ) -> Result<Response<pb::AdminReply>, Status> {
        self.of(&request).change(Call::RemoveMaster(request.into_inner())).await
    }

    async fn drain_server(
        &self,
        request: Request<pb::DrainServerRequest>,
    ) -> Result<Response<pb::AdminReply>, Status> {
        self.of(&request).change(Call::DrainServer(request.into_inner())).await
    }

    async fn remove_server(
        &self,
        request: Request<pb::RemoveServerRequest>,
    ) -> Result<Response<pb::AdminReply>, Status> {
        self.of(&request).change(Call::RemoveServer(request.into_inner())).await
    }

    async fn create_class(
        &self,
        request: Request<pb::CreateClassRequest>,
    ) -> Result<Response<pb::AdminReply>, Status> {
        self.of(&request).change(Call::CreateClass(request.into_inner())).await
    }

    async fn list_classes(
        &self,
        request: Request<pb::ListClassesRequest>,
    ) -> Result<Response<pb::ListClassesReply>, Status> {
        match self.of(&request).call(Call::ListClasses(request.into_inner())).await? {
            Answer::Classes(reply) => Ok(Response::new(reply)),
            other => Err(unexpected(&other)),
        }
    }

    async fn file_info(
        &self,
        request: Request<pb::FileInfoRequest>,
    ) -> Result<Response<pb::FileInfoReply>, Status> {
        match self.of(&request).call(Call::FileInfo(request.into_inner())).await? {
            Answer::File(reply) => Ok(Response::new(reply)),
            other => Err(unexpected(&other)),
        }
    }

    async fn access(
        &self,
        request: Request<pb::AccessRequest>,
    ) -> Result<Response<pb::AccessReply>, Status> {
        let admin = self.of(&request);
        let kind = request
            .into_inner()
            .kind
            .ok_or_else(|| Status::invalid_argument("the request is empty"))?;
        admin.manage(kind).await.map(Response::new)
    }

    async fn lose_region(
        &self,
        request: Request<pb::LoseRegionRequest>,
    ) -> Result<Response<pb::LoseRegionReply>, Status> {
        self.of(&request).losses(Call::LoseRegion(request.into_inner())).await.map(Response::new)
    }

    async fn list_unreadable(
        &self,
        request: Request<pb::EmptyRow>,
    ) -> Result<Response<pb::LoseRegionReply>, Status> {
        self.of(&request)
            .losses(Call::ListUnreadable(request.into_inner()))
            .await
            .map(Response::new)
    }

    async fn order_regions(
        &self,
        request: Request<pb::RegionOrder>,
    ) -> Result<Response<pb::AdminReply>, Status> {
        self.of(&request).change(Call::OrderRegions(request.into_inner())).await
    }

    async fn limit_region(
        &self,
        request: Request<pb::RegionLimit>,
    ) -> Result<Response<pb::AdminReply>, Status> {
        self.of(&request).change(Call::LimitRegion(request.into_inner())).await
    }

    async fn set_class(
        &self,
        request: Request<pb::SetClassRequest>,
    ) -> Result<Response<pb::AdminReply>, Status> {
        self.of(&request).change(Call::SetClass(request.into_inner())).await
    }
}
