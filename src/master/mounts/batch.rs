//! The call SubmitBatch: proposes a session's operations, and does what their results ask of the
//! leader.

use super::{directory_readers, lock_waits, logged, recall, sessions, settle, space};
use crate::Shared;
use crate::chunks::seals;
use crate::leadership::{Answer, is_restoring, refusal};
use crate::node::succession;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, SessionId};
use mooseng_core::pb;
use mooseng_core::posix::{Accepted, Description, describe};
use mooseng_wire::{Outgoing, Refusal, RefusalCode, calls};
use std::sync::Arc;

/// Proposes a batch of a session's operations.
pub(crate) async fn submit(shared: &Arc<Shared>, mut batch: pb::Batch) -> Answer {
    if batch.ops.len() > shared.limits.batch_ops_max {
        return Err(Refusal::new(
            RefusalCode::BadRequest,
            format!(
                "the batch has {} operations, but the limit is {}",
                batch.ops.len(),
                shared.limits.batch_ops_max
            ),
        ));
    }
    succession::hold(shared)?;
    space::refuse_growth(shared, &mut batch)?;
    refuse_unknown(shared, &mut batch);
    refuse_changes(shared, &mut batch);
    logged::refuse_surplus(shared, &mut batch);
    let session = SessionId(batch.session);
    let settles = std::mem::take(&mut batch.settles);
    let sealing: Vec<ChunkId> = batch.ops.iter().filter_map(sealed_by).collect();
    seals::expect_seals(shared, &sealing);
    let wanted = directory_readers::wanted(&batch.ops);
    let locks = lock_waits::wanted(&batch.ops);
    let began = mooseng_core::seam::now();
    shared.neighbours.lock().add(session, batch.ops.len(), began);
    let (term, index, outcome) =
        shared.propose(pb::proposal::Kind::Batch(batch)).await.map_err(refusal)?;
    shared.latencies.batches.ended(began);
    let Some(pb::outcome::Kind::Batch(mut reply)) = outcome.kind else {
        return Err(Refusal::new(
            RefusalCode::Internal,
            "a batch returned an unexpected result type",
        ));
    };
    if reply.index == 0 {
        reply.term = term.get();
        reply.index = index.get();
    }
    if reply.errno == 0 {
        sessions::renew(shared, session);
        seals::send_seals(shared, &sealing);
    } else if reply.errno == Errno::ESTALE.get() {
        // Perhaps an operation of this batch has ended the session (invariant G4), and so sealed
        // its chunks.
        sessions::ended(shared, session);
        let sealed: Vec<ChunkId> = outcome.sealed.into_iter().map(ChunkId).collect();
        seals::send_seals(shared, &sealed);
    }
    if reply.results.iter().any(|result| result.holds) {
        space::set_reader(shared, session, false);
        reply.lacks_room = !space::has_space(shared, session)?;
    }
    reply.has_neighbours = shared.neighbours.lock().any_beside(session, began);
    reply.unseen = directory_readers::unknown_to_others(shared, session, wanted);
    lock_waits::note(shared, &locks, &reply.results);
    for (place, _) in locks {
        if let Some(result) = reply.results.get_mut(place) {
            result.informed_in = settle::informed_in(shared, session)?;
        }
    }
    let held = reply.results.iter().map(|result| result.held).filter(|inode| *inode != 0);
    recall::begin(shared, session, &held.collect::<Vec<_>>())?;
    settle::finish(shared, (session, settles), index, &mut reply).await?;
    Ok(Outgoing::new::<calls::SubmitBatch>(&reply))
}

/// Refuses operations that older masters in the group do not know: those would remember another
/// errno in their tables than this master (invariant V1). Also refuses to make or clone a volume,
/// which only the administration may.
fn refuse_unknown(shared: &Shared, batch: &mut pb::Batch) {
    use pb::op::Op;
    let is_known = |op: &Op| {
        let Description { accepted, needs, .. } = describe(op);
        accepted != Accepted::Never && needs.is_none_or(|feature| shared.raft.has(feature))
    };
    let is_unknown = |op: &&mut pb::Op| op.op.as_ref().is_some_and(|op| !is_known(op));
    for op in batch.ops.iter_mut().filter(is_unknown) {
        op.op = Some(Op::Refused(pb::RefusedOp { errno: Errno::EOPNOTSUPP.get() }));
    }
}

/// Refuses all changes while the cluster is being restored. Without a lease no client answers one
/// early.
fn refuse_changes(shared: &Shared, batch: &mut pb::Batch) {
    use pb::op::Op;
    if !is_restoring(shared) {
        return;
    }
    let changes = |op: &Op| describe(op).accepted != Accepted::Anytime;
    for op in batch.ops.iter_mut().filter(|op| op.op.as_ref().is_some_and(changes)) {
        op.op = Some(Op::Refused(pb::RefusedOp { errno: Errno::EROFS.get() }));
    }
}

/// The chunk that its writer seals by this operation.
fn sealed_by(op: &pb::Op) -> Option<ChunkId> {
    match &op.op {
        Some(pb::op::Op::SealOwn(op)) => Some(ChunkId(op.chunk)),
        _ => None,
    }
}
