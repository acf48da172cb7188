//! Dispatches the calls of clients, chunkservers and other masters.

use crate::Shared;
use crate::access::{authority, gate, reach};
use crate::admin;
use crate::chunkservers::{self, digests, reports};
use crate::leadership::Answer;
use crate::mounts::batch::submit;
use crate::mounts::{departures, open_chunk, queries, recall, sessions, settle, watch};
use crate::node::{moves, succession};
use mooseng_core::errno::Errno;
use mooseng_core::pb;
use mooseng_core::seam::{self, Spawner, Threads};
use mooseng_core::trust::Trust;
use mooseng_wire::is_of_mount;
use mooseng_wire::{Call, Handler, Incoming, Outgoing, Peer, Refusal, RefusalCode, calls};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

/// Hands each call to its handler, once the master has started.
pub(super) struct Router {
    trust: Arc<Trust>,
    region: String,
    shared: OnceLock<Arc<Shared>>,
    /// The thread that runs Raft, and all handlers but that of queries.
    main: Spawner,
    /// The threads of the connections of mounts.
    network: Option<Threads>,
}

impl Router {
    pub(super) fn new(trust: Arc<Trust>, region: &str, threads: usize) -> io::Result<Router> {
        let network = (threads > 0).then(|| Threads::start("network", threads)).transpose()?;
        let main = Spawner::current();
        Ok(Router { trust, region: region.to_owned(), shared: OnceLock::new(), main, network })
    }

    /// Begins to answer calls.
    pub(super) fn open(&self, shared: Arc<Shared>) {
        let _ = self.shared.set(shared);
    }
}

impl Handler for Router {
    fn region(&self) -> &str {
        &self.region
    }

    fn trust(&self) -> Arc<Trust> {
        self.trust.clone()
    }

    fn threads_of_mounts(&self) -> Option<&Spawner> {
        self.network.as_ref().map(|threads| &threads.spawner)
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
            if let Some(shared) = self.shared.get() {
                reach::note(shared, &peer, request.method);
            }
            if request.method == calls::Vouch::METHOD {
                let roster = self.trust.credential().roster.clone();
                return Ok(Outgoing::new::<calls::Vouch>(&pb::VouchReply { roster }));
            }
            let Some(shared) = self.shared.get().cloned() else {
                // This master may take long to start. With this answer the caller asks the other
                // masters meanwhile.
                return Err(Refusal::new(RefusalCode::NotLeader, ""));
            };
            let is_on_main = self.network.is_none() || !is_of_mount(peer.proof.as_ref());
            let stays = is_on_main || request.method == calls::Query::METHOD;
            let answer = Box::pin(route(shared, peer, request));
            if stays {
                return answer.await;
            }
            let answer = self.main.run(Box::pin(seam::contain(answer))).await.and_then(Result::ok);
            answer.unwrap_or_else(|| {
                Err(Refusal::new(RefusalCode::Internal, "the request handler exited"))
            })
        })
    }
}

/// The calls that a quarantined master answers, because they do not need its tables.
const WITHOUT_TABLES: [u16; 8] = [
    calls::RaftVote::METHOD,
    calls::RaftPreVote::METHOD,
    calls::RaftAppend::METHOD,
    calls::RaftSnapshot::METHOD,
    calls::StandForElection::METHOD,
    calls::Inspect::METHOD,
    calls::Meet::METHOD,
    calls::Leader::METHOD,
];

async fn route(shared: Arc<Shared>, peer: Arc<Peer>, request: Incoming) -> Answer {
    if shared.raft.is_quarantined() && !WITHOUT_TABLES.contains(&request.method) {
        let other = shared.raft.leader().filter(|(node, _)| *node != shared.raft.node());
        return Err(Refusal::new(RefusalCode::NotLeader, other.unwrap_or_default().1));
    }
    match request.method {
        calls::OpenSession::METHOD..=calls::Settled::METHOD => {
            return of_mount(&shared, &peer, request).await;
        }
        calls::Register::METHOD..=calls::Digests::METHOD => {
            return of_chunkserver(&shared, &peer, request).await;
        }
        calls::Admin::METHOD => return admin::forwarded(&shared, &peer, request).await,
        calls::Enrol::METHOD => return admin::enrol(&shared, &peer, request).await,
        calls::Leader::METHOD => {
            gate::known(&shared, &peer)?;
            let reply = super::node::survey::describe(&shared, peer.identity.role);
            return Ok(Outgoing::new::<calls::Leader>(&reply));
        }
        calls::Servers::METHOD => {
            gate::mount(&shared, &peer, 0).await?;
            return chunkservers::sample(&shared);
        }
        calls::Depart::METHOD => {
            gate::daemon(&shared, &peer).await?;
            return departures::depart(&shared, request.decode::<calls::Depart>()?);
        }
        calls::Meet::METHOD => {
            gate::raft(&shared, &peer)?;
            return moves::meet(&shared, &peer, request.decode::<calls::Meet>()?).await;
        }
        calls::Join::METHOD => gate::joining(&shared, &peer).await?,
        // The tables of a cluster with an identity have its root key.
        calls::CopyTables::METHOD
            if peer.proof.is_none() && authority::gate(&shared, &shared.raft.view())?.is_some() =>
        {
            return Err(Refusal::new(
                RefusalCode::Unproven,
                "metadata is never sent over a plaintext connection",
            ));
        }
        _ => gate::raft(&shared, &peer)?,
    }
    if request.method == calls::Committed::METHOD {
        shared.readers.lose_track();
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
            let began = mooseng_core::seam::now();
            let request = incoming.decode::<calls::Query>()?;
            queries::query(shared, peer, request)
                .await
                .inspect(|_| shared.latencies.queries.ended(began))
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
        calls::Settled::METHOD => {
            let request = incoming.decode::<calls::Settled>()?;
            let pass = pass(request.session).await?;
            match request.refused.filter(|lock| pass.sees(shared, lock.inode) == Ok(true)) {
                Some(lock) => {
                    settle::closed(shared, mooseng_core::ids::SessionId(request.session), lock)
                        .await
                }
                None => settle::settled(shared, request).await,
            }
        }
        calls::CloseSession::METHOD => {
            let request = incoming.decode::<calls::CloseSession>()?;
            pass(request.session).await?;
            sessions::close(shared, request).await
        }
        calls::OpenChunk::METHOD => {
            let request = incoming.decode::<calls::OpenChunk>()?;
            succession::hold(shared)?;
            open_chunk::open_chunk(shared, &pass(request.session).await?, request).await
        }
        calls::ReportChunk::METHOD => {
            let request = incoming.decode::<calls::ReportChunk>()?;
            chunkservers::report_chunk(shared, &pass(request.session).await?, request).await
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
            chunkservers::register(shared, key, request).await
        }
        calls::Heartbeat::METHOD => {
            let request = incoming.decode::<calls::Heartbeat>()?;
            if !gate::server(shared, peer, request.server).await? {
                return Ok(Outgoing::new::<calls::Heartbeat>(&pb::HeartbeatReply {
                    errno,
                    ..Default::default()
                }));
            }
            chunkservers::heartbeat(shared, request)
        }
        calls::Digests::METHOD => {
            let request = incoming.decode::<calls::Digests>()?;
            if !gate::server(shared, peer, request.server).await? {
                return Ok(Outgoing::new::<calls::Digests>(&pb::DigestsReply::default()));
            }
            digests::answer(shared, request).await
        }
        calls::Report::METHOD => {
            let request = incoming.decode::<calls::Report>()?;
            if !gate::server(shared, peer, request.server).await? {
                return Ok(Outgoing::new::<calls::Report>(&pb::ReportReply { errno }));
            }
            reports::report(shared, request).await
        }
        method => Err(Refusal::not_served(method)),
    }
}
