//! Hands each call of an administrator to the file that carries it out on the leader.

use super::failure::Failure;
use super::monitor::checks::with_host;
use super::{
    access, admission, chunkservers, classes, drains, feeds, files, linearizable_view, masters,
    monitor, mounts, orders, quotas, regions, scrubs, snapshots, status, unreadable, upkeep,
    volumes,
};
use crate::Shared;
use mooseng_core::ids::{NodeId, ServerId, SessionId, Uuid};
use mooseng_core::pb;
use mooseng_core::pb::admin_answer::Answer;
use mooseng_core::pb::admin_call::Call;
use mooseng_namespace::tables::{Masters, Servers};
use mooseng_tables::Read;
use std::sync::Arc;

/// Carries out a call on the leader. If it succeeds, `change` becomes an event.
pub(super) async fn carry_out(
    shared: &Arc<Shared>,
    call: Call,
    change: Option<String>,
) -> Result<Answer, Failure> {
    let answer = dispatch(shared, call).await?;
    if let Some(change) = change {
        shared.monitor.happened(
            "command",
            pb::Severity::Note,
            &format!("an administrator {change}"),
        );
    }
    Ok(answer)
}

fn server_name(shared: &Shared, id: ServerId) -> String {
    let row = shared.raft.view().get::<Servers>(&id).ok().flatten();
    with_host(id, &row.unwrap_or_default().host)
}

fn master_name(shared: &Shared, id: NodeId) -> String {
    let row = shared.raft.view().get::<Masters>(&id).ok().flatten();
    with_host(id, &row.unwrap_or_default().host)
}

/// What the call does to the cluster; `None` if it only reads, or is about one file.
pub(super) fn describe(shared: &Shared, call: &Call) -> Option<String> {
    use pb::access_request::Kind;
    let server = |id| server_name(shared, ServerId(id));
    let export = |row: &Option<pb::ExportRow>| row.clone().unwrap_or_default().name;
    Some(match call {
        Call::AddMaster(it) => format!("promoted the master at {} to voter", it.address),
        Call::RemoveMaster(it) => {
            format!("removed master {}", master_name(shared, NodeId(it.node)))
        }
        Call::DrainServer(it) if it.cancel => {
            format!("cancelled the drain of chunkserver {}", server(it.server))
        }
        Call::DrainServer(it) => format!("started draining chunkserver {}", server(it.server)),
        Call::RemoveServer(it) => format!("removed chunkserver {}", server(it.server)),
        Call::CreateClass(it) => format!("created or changed class {}", it.name),
        Call::RemoveClass(it) => format!("removed class {}", it.name),
        Call::LoseRegion(it) => format!("declared region {} lost", it.region),
        Call::OrderRegions(it) => format!("set the region order to {}", it.regions.join(", ")),
        Call::LimitRegion(it) => format!("changed the rate limit for region {}", it.region),
        Call::Evict(it) => format!("evicted client x{}", it.session),
        Call::Access(it) => match it.kind.as_ref()? {
            Kind::CreateAuthority(_) => "created the cluster's certificate authority".to_owned(),
            Kind::Enforce(_) => "disabled unauthenticated access".to_owned(),
            Kind::Rotate(_) => "rotated the cluster's root certificate".to_owned(),
            Kind::Invite(it) => format!("invited a {}", it.role().word()),
            Kind::AddReader(it) if it.administers => {
                "created an administrator's credential".to_owned()
            }
            Kind::AddReader(it) => format!("created the read-only credential {}", it.name),
            Kind::Revoke(_) => "revoked an identity key".to_owned(),
            Kind::Admit(it) => it.confirmed.then(|| "admitted a process".to_owned())?,
            Kind::CreateVolume(it) => {
                format!("created volume {}", String::from_utf8_lossy(&it.path))
            }
            Kind::RemoveVolume(it) => {
                format!("removed volume {}", String::from_utf8_lossy(&it.path))
            }
            Kind::AllowAcls(it) => format!("enabled ACLs in {}", String::from_utf8_lossy(&it.path)),
            Kind::CreateExport(it) => format!("created export {}", export(&it.export)),
            Kind::AddCredential(it) => {
                format!("created a credential for export {}", export(&it.export))
            }
            Kind::SetExport(it) => format!("changed export {}", export(&it.export)),
            Kind::RemoveExport(it) => format!("removed export {}", it.name),
            Kind::AddAccessKey(it) | Kind::AddLimitedKey(it) => {
                format!("created the S3 access key {} for export {}", it.id, it.export)
            }
            Kind::RevokeAccessKey(id) => format!("revoked the S3 access key {id}"),
            Kind::List(_) | Kind::ListPage(_) | Kind::Token(_) | Kind::ListAccessKeys(_) => {
                return None;
            }
        },
        Call::DrainDisk(it) => {
            let verb = if it.cancel { "cancelled" } else { "started" };
            let disk = Uuid::from_bytes(&it.disk)?;
            format!("{verb} the drain of disk {disk} on chunkserver {}", server(it.server))
        }
        Call::Maintain(it) => {
            let verb = if it.for_ms == 0 { "ended" } else { "started" };
            let servers: Vec<_> = it.servers.iter().map(|id| server(*id)).collect();
            format!("{verb} maintenance on {}", servers.join(", "))
        }
        Call::SetUpkeep(it) => upkeep::describe(it)?,
        Call::FinishRestore(it) => it.confirmed.then(|| "finished the restore".to_owned())?,
        Call::Snapshot(it) => snapshots::describe(it)?,
        Call::Volume(it) => volumes::describe(it)?,
        Call::Quota(it) => quotas::describe(it)?,
        Call::Feed(it) => feeds::describe(it)?,
        Call::ChangeDisk(it) => drains::describe(it, &server(it.server))?,
        Call::Masters(it) => orders::describe(it)?,
        Call::SetClass(_) | Call::Enrol(_) | Call::Backup(_) | Call::Scrub(_) => return None,
        Call::Status(_) | Call::ListClasses(_) | Call::FileInfo(_) | Call::ListLocks(_) => {
            return None;
        }
        Call::Verdict(_)
        | Call::ListUnreadable(_)
        | Call::ListAtRisk(_)
        | Call::ListEvents(_)
        | Call::ListServerSamples(_)
        | Call::ListSamples(_) => return None,
    })
}

async fn dispatch(shared: &Arc<Shared>, call: Call) -> Result<Answer, Failure> {
    let done = |id: u64| Answer::Done(pb::AdminReply { id });
    Ok(match call {
        Call::Status(_) => Answer::Status(status::of_cluster(shared).await?),
        Call::Verdict(_) => Answer::Status(status::verdict(shared).await?),
        Call::AddMaster(request) => done(masters::add_master(shared, &request.address).await?),
        Call::RemoveMaster(request) => {
            done(masters::remove_master(shared, NodeId(request.node)).await?)
        }
        Call::DrainServer(request) => done(drains::drain(shared, request).await?),
        Call::RemoveServer(request) => {
            done(chunkservers::remove(shared, ServerId(request.server)).await?)
        }
        Call::CreateClass(request) => done(classes::create_class(shared, request).await?),
        Call::ListClasses(_) => {
            Answer::Classes(classes::list_classes(&linearizable_view(shared).await?, shared)?)
        }
        Call::FileInfo(request) => Answer::File(files::file_info(shared, &request).await?),
        Call::SetClass(request) => done(classes::set_class(shared, request).await?),
        Call::LoseRegion(request) => Answer::Lost(Box::pin(regions::lose(shared, request)).await?),
        Call::ListUnreadable(_) => {
            Answer::Lost(Box::pin(unreadable::list(shared, &Default::default())).await?)
        }
        Call::ListAtRisk(request) => {
            Answer::Lost(Box::pin(unreadable::list(shared, &request)).await?)
        }
        Call::ListEvents(_) => {
            Answer::Events(monitor::events(shared, &linearizable_view(shared).await?)?)
        }
        Call::ListSamples(_) => {
            Answer::Samples(monitor::samples(shared, &linearizable_view(shared).await?)?)
        }
        Call::ListServerSamples(pb::ServerSamplesRequest { server }) => {
            Answer::Samples(Box::pin(monitor::server_samples(shared, ServerId(server))).await?)
        }
        Call::Feed(request) => Answer::Feed(Box::pin(feeds::carry_out(shared, request)).await?),
        Call::ListLocks(request) => Answer::Locks(mounts::locks(shared, &request).await?),
        Call::Evict(request) => done(mounts::evict(shared, SessionId(request.session)).await?),
        Call::Maintain(request) => done(chunkservers::maintain(shared, request).await?),
        Call::DrainDisk(request) => done(drains::drain_disk(shared, request).await?),
        Call::ChangeDisk(request) => done(drains::change_disk(shared, request).await?),
        Call::Scrub(request) => {
            Answer::Scrubbed(Box::pin(scrubs::carry_out(shared, request)).await?)
        }
        Call::Masters(request) => Answer::Masters(orders::carry_out(shared, request).await?),
        Call::RemoveClass(request) => done(classes::remove_class(shared, request.name).await?),
        Call::Backup(request) => Answer::Piece(upkeep::backup(shared, request).await?),
        Call::SetUpkeep(request) => done(upkeep::set(shared, request).await?),
        Call::FinishRestore(request) => {
            Answer::Finished(Box::pin(upkeep::finish_restore(shared, request)).await?)
        }
        Call::Snapshot(request) => {
            Answer::Snapshots(Box::pin(snapshots::carry_out(shared, request)).await?)
        }
        Call::Quota(request) => Answer::Quota(Box::pin(quotas::carry_out(shared, request)).await?),
        Call::Volume(request) => {
            Answer::Volumes(Box::pin(volumes::carry_out(shared, request)).await?)
        }
        Call::OrderRegions(request) => done(regions::order(shared, request).await?),
        Call::LimitRegion(request) => done(regions::limit(shared, request).await?),
        Call::Access(request) => {
            Answer::Access(Box::pin(access::carry_out(shared, request)).await?)
        }
        Call::Enrol(enrolment) => {
            Answer::Enrolled(Box::pin(admission::decide(shared, enrolment)).await?)
        }
    })
}
