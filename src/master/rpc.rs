//! Dispatches the calls of clients, chunkservers and other masters; carries out batches of operations.

use super::Shared;
use super::{
    admin, gate, locked, opening, queries, recall, repair, servers, sessions, space, told, watch,
};
use crate::errno::Errno;
use crate::ids::{ChunkId, SessionId};
use crate::pb;
use crate::raft::ProposeError;
use crate::trust::Trust;
use crate::wire::{Call, Handler, Incoming, Outgoing, Peer, Refusal, RefusalCode, calls};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

/// Hands each call to its handler, once the master has started.
pub(super) struct Router {
    trust: Arc<Trust>,
    region: String,
    shared: OnceLock<Arc<Shared>>,
}

impl Router {
    pub(super) fn new(trust: Arc<Trust>, region: &str) -> Router {
        Router { trust, region: region.to_owned(), shared: OnceLock::new() }
    }

    /// Begins to answer calls.
    pub(super) fn open(&self, shared: Arc<Shared>) {
        let _ = self.shared.set(shared);
    }
}

pub(super) type Answer = Result<Outgoing, Refusal>;

impl Handler for Router {
    fn region(&self) -> &str {
        &self.region
    }

    fn trust(&self) -> Arc<Trust> {
        self.trust.clone()
    }

    fn arriving(&self, peer: &Peer) {
        if let Some(shared) = self.shared.get()
            && self.trust.is_master(peer.proof.as_ref(), None)
        {
            shared.raft.arriving(peer);
        }
    }

    fn handle(
        self: Arc<Self>,
        peer: Arc<Peer>,
        request: Incoming,
    ) -> Pin<Box<dyn Future<Output = Answer> + Send>> {
        Box::pin(async move {
            if request.method == calls::Vouch::METHOD {
                let roster = self.trust.credential().roster.clone();
                return Ok(Outgoing::new::<calls::Vouch>(&pb::VouchReply { roster }));
            }
            let Some(shared) = self.shared.get().cloned() else {
                // This master may take long to start. With this answer the caller asks the other masters meanwhile.
                return Err(Refusal::new(RefusalCode::NotLeader, ""));
            };
            route(shared, peer, request).await
        })
    }
}

async fn route(shared: Arc<Shared>, peer: Arc<Peer>, request: Incoming) -> Answer {
    match request.method {
        calls::OpenSession::METHOD..=calls::Recall::METHOD => {
            return of_mount(&shared, &peer, request).await;
        }
        calls::Register::METHOD..=calls::Report::METHOD => {
            return of_chunkserver(&shared, &peer, request).await;
        }
        calls::Admin::METHOD => return admin::forwarded(&shared, &peer, request).await,
        calls::Enrol::METHOD => return admin::enrol(&shared, &peer, request).await,
        calls::Leader::METHOD => {
            gate::known(&shared, &peer)?;
            let (region, steady) = (shared.region.clone(), shared.steady.masters(&shared.limits));
            let reply = pb::LeaderReply { region, steady, ..shared.raft.leader_reply() };
            return Ok(Outgoing::new::<calls::Leader>(&reply));
        }
        calls::Servers::METHOD => {
            gate::mount(&shared, &peer, 0).await?;
            return servers::sample(&shared);
        }
        calls::Meet::METHOD => {
            gate::raft(&shared, &peer)?;
            return super::moves::meet(&shared, &peer, request.decode::<calls::Meet>()?).await;
        }
        calls::Join::METHOD => gate::joining(&shared, &peer).await?,
        _ => gate::raft(&shared, &peer)?,
    }
    if request.method == calls::Committed::METHOD {
        shared.told.lose_track();
    }
    shared.raft.handle(peer, request).await
}

async fn of_mount(shared: &Arc<Shared>, peer: &Peer, incoming: Incoming) -> Answer {
    let pass = |session| gate::mount(shared, peer, session);
    match incoming.method {
        calls::SubmitBatch::METHOD => {
            let batch = incoming.decode::<calls::SubmitBatch>()?;
            pass(batch.session).await?;
            submit(shared, batch).await
        }
        calls::Query::METHOD => {
            queries::query(shared, peer, incoming.decode::<calls::Query>()?).await
        }
        calls::OpenSession::METHOD => {
            let request = incoming.decode::<calls::OpenSession>()?;
            sessions::open(shared, pass(0).await?, request, incoming.deadline).await
        }
        calls::Keepalive::METHOD => {
            let request = incoming.decode::<calls::Keepalive>()?;
            pass(request.session).await?;
            sessions::keepalive(shared, request).await
        }
        calls::Watch::METHOD => {
            let request = incoming.decode::<calls::Watch>()?;
            pass(request.session).await?;
            watch::watch(shared, request, incoming.deadline).await
        }
        calls::Recall::METHOD => {
            let request = incoming.decode::<calls::Recall>()?;
            recall::recall(shared, &pass(request.session).await?, request, incoming.deadline).await
        }
        calls::CloseSession::METHOD => {
            let request = incoming.decode::<calls::CloseSession>()?;
            pass(request.session).await?;
            sessions::close(shared, request).await
        }
        calls::OpenChunk::METHOD => {
            let request = incoming.decode::<calls::OpenChunk>()?;
            opening::open_chunk(shared, &pass(request.session).await?, request).await
        }
        calls::ReportChunk::METHOD => {
            let request = incoming.decode::<calls::ReportChunk>()?;
            servers::report_chunk(shared, &pass(request.session).await?, request).await
        }
        method => Err(Refusal::not_served(method)),
    }
}

async fn of_chunkserver(shared: &Arc<Shared>, peer: &Peer, incoming: Incoming) -> Answer {
    // The server registers again after this answer.
    let errno = Errno::ESTALE.get();
    match incoming.method {
        calls::Register::METHOD => {
            let request = incoming.decode::<calls::Register>()?;
            let key = gate::registering(shared, peer, &request.uuid).await?;
            servers::register(shared, key, request).await
        }
        calls::Heartbeat::METHOD => {
            let request = incoming.decode::<calls::Heartbeat>()?;
            if !gate::server(shared, peer, request.server).await? {
                return Ok(Outgoing::new::<calls::Heartbeat>(&pb::HeartbeatReply {
                    errno,
                    ..Default::default()
                }));
            }
            servers::heartbeat(shared, request)
        }
        calls::Report::METHOD => {
            let request = incoming.decode::<calls::Report>()?;
            if !gate::server(shared, peer, request.server).await? {
                return Ok(Outgoing::new::<calls::Report>(&pb::ReportReply { errno }));
            }
            servers::report(shared, request).await
        }
        method => Err(Refusal::not_served(method)),
    }
}

/// The refusal that tells the caller why a proposal or a read failed.
pub(super) fn refusal(error: ProposeError) -> Refusal {
    match error {
        ProposeError::NotLeader(hint) => {
            Refusal::new(RefusalCode::NotLeader, hint.unwrap_or_default())
        }
        ProposeError::Busy => Refusal::new(RefusalCode::Busy, "too many proposals wait"),
        other => Refusal::new(RefusalCode::Internal, other.to_string()),
    }
}

/// Refuses unless this master leads and has applied an entry of its own term.
pub(super) fn must_lead(shared: &Shared) -> Result<(), Refusal> {
    if shared.raft.is_leader_ready() {
        return Ok(());
    }
    let hint = shared.raft.leader().map(|(_, address)| address).unwrap_or_default();
    Err(Refusal::new(RefusalCode::NotLeader, hint))
}

/// Proposes a batch of a session's operations.
async fn submit(shared: &Arc<Shared>, mut batch: pb::Batch) -> Answer {
    if batch.ops.len() > shared.limits.batch_ops_max {
        return Err(Refusal::new(
            RefusalCode::BadRequest,
            format!(
                "{} operations in a batch, at most {}",
                batch.ops.len(),
                shared.limits.batch_ops_max
            ),
        ));
    }
    space::refuse_growth(shared, &mut batch);
    refuse_unknown(shared, &mut batch);
    let session = SessionId(batch.session);
    let sealing: Vec<ChunkId> = batch.ops.iter().filter_map(sealed_by).collect();
    repair::expect_seals(shared, &sealing);
    let (wanted, locks) = (told::wanted(&batch.ops), locked::wanted(&batch.ops));
    let proposal = pb::Proposal { kind: Some(pb::proposal::Kind::Batch(batch)) };
    let (term, index, outcome) = shared.raft.propose(proposal).await.map_err(refusal)?;
    let Some(pb::outcome::Kind::Batch(mut reply)) = outcome.kind else {
        return Err(Refusal::new(RefusalCode::Internal, "the outcome of a batch is not a batch"));
    };
    if reply.index == 0 {
        (reply.term, reply.index) = (term.get(), index.get());
    }
    if reply.errno == 0 {
        sessions::renew(shared, session);
        repair::send_seals(shared, &sealing);
    } else if reply.errno == Errno::ESTALE.get() {
        // Perhaps an operation of this batch has ended the session (rule G4), and so sealed its chunks.
        sessions::ended(shared, session);
        let sealed: Vec<ChunkId> = outcome.sealed.into_iter().map(ChunkId).collect();
        repair::send_seals(shared, &sealed);
    }
    reply.unseen = told::unknown_to_others(shared, session, wanted);
    locked::note(shared, &locks, &reply.results);
    let held = reply.results.iter().map(|result| result.held).filter(|inode| *inode != 0);
    recall::begin(shared, session, &held.collect::<Vec<_>>())?;
    Ok(Outgoing::new::<calls::SubmitBatch>(&reply))
}

/// Refuses operations on locks and leases while masters of version 0.1.0 may be in the group. Those do not know such
/// operations, and would remember another errno in their tables than this master (rule V1).
fn refuse_unknown(shared: &Shared, batch: &mut pb::Batch) {
    use pb::op::Op;
    let rules = shared.raft.rules();
    let is_known = |op: &Op| crate::posix::describe(op).rules.is_some_and(|since| rules >= since);
    let is_unknown = |op: &&mut pb::Op| op.op.as_ref().is_some_and(|op| !is_known(op));
    for op in batch.ops.iter_mut().filter(is_unknown) {
        op.op = Some(Op::Refused(pb::RefusedOp { errno: Errno::EOPNOTSUPP.get() }));
    }
}

/// The chunk that its writer seals by this operation.
fn sealed_by(op: &pb::Op) -> Option<ChunkId> {
    match &op.op {
        Some(pb::op::Op::SealOwn(op)) => Some(ChunkId(op.chunk)),
        _ => None,
    }
}
