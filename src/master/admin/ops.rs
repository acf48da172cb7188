//! Hands each call of an administrator to the file that carries it out on the leader.

use super::failure::Failure;
use super::{
    access, admission, chunkservers, classes, files, linearizable_view, masters, regions, status,
    unreadable,
};
use crate::ids::{NodeId, ServerId};
use crate::master::Shared;
use crate::pb;
use crate::pb::admin_answer::Answer;
use crate::pb::admin_call::Call;
use std::sync::Arc;

/// Carries out a call on the leader.
pub(super) async fn carry_out(shared: &Arc<Shared>, call: Call) -> Result<Answer, Failure> {
    let done = |id: u64| Answer::Done(pb::AdminReply { id });
    Ok(match call {
        Call::Status(_) => Answer::Status(status::of_cluster(shared).await?),
        Call::AddMaster(request) => done(masters::add_master(shared, &request.address).await?),
        Call::RemoveMaster(request) => {
            done(masters::remove_master(shared, NodeId(request.node)).await?)
        }
        Call::DrainServer(request) => done(chunkservers::drain(shared, request).await?),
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
        Call::ListUnreadable(_) => Answer::Lost(Box::pin(unreadable::list(shared)).await?),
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
