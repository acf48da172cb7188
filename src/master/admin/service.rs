//! The methods of the gRPC service. Most of them only have the leader carry out their call.

use super::callers::Caller;
use super::{Admin, monitor, status, unexpected};
use mooseng_core::pb;
use mooseng_core::pb::admin_answer::Answer;
use mooseng_core::pb::admin_call::Call;
use std::time::Duration;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

/// How long `status` waits for the leader. After that the master that was asked answers from its
/// own state.
const STATUS_DEADLINE: Duration = Duration::from_secs(3);

type Reply<T> = Result<Response<T>, Status>;

/// Implements the service. Each line names a method, its `Call` with the request, and its `Answer`
/// with the reply.
///
/// The macro writes the whole `impl`, because `async_trait` does not see methods that a macro
/// inside it would write.
macro_rules! service {
    ($($method:ident: $call:ident($request:ident) -> $answer:ident($reply:ident);)*) => {
        #[tonic::async_trait]
        impl super::generated::admin_server::Admin for Admin {
            $(async fn $method(&self, request: Request<pb::$request>) -> Reply<pb::$reply> {
                match self.of(&request).call(Call::$call(request.into_inner())).await? {
                    Answer::$answer(reply) => Ok(Response::new(reply)),
                    other => Err(unexpected(&other)),
                }
            })*

            async fn status(&self, request: Request<pb::StatusRequest>) -> Reply<pb::StatusReply> {
                self.answer_status(request).await
            }

            async fn list_events(&self, request: Request<pb::EmptyRow>) -> Reply<pb::EventsReply> {
                match self.of(&request).ask(Call::ListEvents(pb::EmptyRow {})).await? {
                    Ok(Answer::Events(reply)) => Ok(Response::new(reply)),
                    Ok(other) => Err(unexpected(&other)),
                    Err(_) => Ok(Response::new(monitor::events(&self.shared, &self.shared.raft.view())?)),
                }
            }

            async fn list_samples(&self, request: Request<pb::EmptyRow>) -> Reply<pb::SamplesReply> {
                match self.of(&request).ask(Call::ListSamples(pb::EmptyRow {})).await? {
                    Ok(Answer::Samples(reply)) => Ok(Response::new(reply)),
                    Ok(other) => Err(unexpected(&other)),
                    Err(_) => Ok(Response::new(monitor::samples(&self.shared, &self.shared.raft.view())?)),
                }
            }

            async fn health(&self, request: Request<pb::HealthRequest>) -> Reply<pb::HealthReply> {
                Ok(self.answer_health(&request))
            }

            async fn access(&self, request: Request<pb::AccessRequest>) -> Reply<pb::AccessReply> {
                self.answer_access(request).await
            }
        }
    };
}

service! {
    add_master: AddMaster(AddMasterRequest) -> Done(AdminReply);
    remove_master: RemoveMaster(RemoveMasterRequest) -> Done(AdminReply);
    drain_server: DrainServer(DrainServerRequest) -> Done(AdminReply);
    remove_server: RemoveServer(RemoveServerRequest) -> Done(AdminReply);
    create_class: CreateClass(CreateClassRequest) -> Done(AdminReply);
    list_classes: ListClasses(ListClassesRequest) -> Classes(ListClassesReply);
    set_class: SetClass(SetClassRequest) -> Done(AdminReply);
    file_info: FileInfo(FileInfoRequest) -> File(FileInfoReply);
    lose_region: LoseRegion(LoseRegionRequest) -> Lost(LoseRegionReply);
    list_unreadable: ListUnreadable(EmptyRow) -> Lost(LoseRegionReply);
    order_regions: OrderRegions(RegionOrder) -> Done(AdminReply);
    limit_region: LimitRegion(RegionLimit) -> Done(AdminReply);
    list_at_risk: ListAtRisk(AtRiskRequest) -> Lost(LoseRegionReply);
    list_locks: ListLocks(FileInfoRequest) -> Locks(LocksReply);
    evict: Evict(EvictRequest) -> Done(AdminReply);
    maintain: Maintain(MaintainCmd) -> Done(AdminReply);
    drain_disk: DrainDisk(DrainDiskCmd) -> Done(AdminReply);
    remove_class: RemoveClass(RemoveClassRequest) -> Done(AdminReply);
    backup: Backup(BackupRequest) -> Piece(BackupPiece);
    set_upkeep: SetUpkeep(UpkeepCmd) -> Done(AdminReply);
    finish_restore: FinishRestore(FinishRestoreRequest) -> Finished(FinishRestoreReply);
    snapshot: Snapshot(SnapshotRequest) -> Snapshots(SnapshotReply);
    quota: Quota(QuotaRequest) -> Quota(QuotaStatus);
    change_disk: ChangeDisk(ChangeDiskRequest) -> Done(AdminReply);
    volume: Volume(VolumeRequest) -> Volumes(VolumeReply);
    feed: Feed(FeedRequest) -> Feed(FeedReply);
    list_server_samples: ListServerSamples(ServerSamplesRequest) -> Samples(SamplesReply);
    scrub: Scrub(ScrubRequest) -> Scrubbed(ScrubReply);
    masters: Masters(MastersRequest) -> Masters(MastersReply);
}

/// The methods that do more than forward their call.
impl Admin {
    async fn answer_status(&self, request: Request<pb::StatusRequest>) -> Reply<pb::StatusReply> {
        match self.of(&request).ask(Call::Status(request.into_inner())).await? {
            Ok(Answer::Status(status)) => Ok(Response::new(status)),
            Ok(other) => Err(unexpected(&other)),
            Err(why) => Ok(Response::new(status::own(&self.shared, &why).await?)),
        }
    }

    /// The leader's answer to a call that only reads. Otherwise why there is none, if the caller
    /// may see what this master knows.
    async fn ask(&self, call: Call) -> Result<Result<Answer, String>, Status> {
        let why = match tokio::time::timeout(STATUS_DEADLINE, self.call(call.clone())).await {
            Ok(Ok(answer)) => return Ok(Ok(answer)),
            Ok(Err(failure))
                if matches!(failure.code, Code::Unauthenticated | Code::PermissionDenied) =>
            {
                return Err(failure.into());
            }
            Ok(Err(failure)) => failure.message,
            Err(_) => "the leader is not responding".to_owned(),
        };
        self.caller.vet_alone(&self.shared, &call, &why)?;
        Ok(Err(why))
    }

    fn answer_health(&self, request: &Request<pb::HealthRequest>) -> Response<pb::HealthReply> {
        let reason = match self.shared.raft.leader() {
            _ if self.shared.raft.is_quarantined() => {
                "this master is rebuilding its metadata".to_owned()
            }
            Some(_) => String::new(),
            None => "no leader is known".to_owned(),
        };
        let mut reply = Response::new(pb::HealthReply { serving: reason.is_empty(), reason });
        if matches!(self.of(request).caller, Caller::Neighbour) {
            let directory = MetadataValue::from_bytes(&self.shared.superblock.directory);
            reply.metadata_mut().insert_bin(pb::DIRECTORY_HEADER, directory);
        }
        reply
    }

    async fn answer_access(&self, request: Request<pb::AccessRequest>) -> Reply<pb::AccessReply> {
        let admin = self.of(&request);
        let kind = request
            .into_inner()
            .kind
            .ok_or_else(|| Status::invalid_argument("the request is empty"))?;
        admin.manage(kind).await.map(Response::new)
    }
}
