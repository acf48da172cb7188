//! Answers the calls of other masters.
//!
//! **A snapshot on a full disk.** This master writes the rows of a snapshot to a file of their own,
//! and passes the snapshot to openraft only when all rows are durable. If the disk has no room for
//! them, this master refuses the snapshot and keeps its state, and the leader sends a newer
//! snapshot later. If that goes on, the module `discard` makes room.

use super::core::Core;
use super::machine::{Shared, SnapshotBody, checkpoint_meta, describe};
use super::pace::{HUNG_SYNC, SLOW_SYNC};
use super::types::{
    Entry, LogId, Members, Raft, Snapshot, Types, Vote, entry_from_bytes, id_to_pb,
    membership_from_pb, opt_id_from_pb, vote_from_pb, vote_to_pb,
};
use super::{ProposeError, clocks, members, rules};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::ids::Uuid;
use mooseng_core::pb::raft_append_reply::Result as Appended;
use mooseng_core::seam::Mutex;
use mooseng_core::{guard, mark, maybe, pb, seam, shrunk};
use mooseng_tables::{Install, TableError};
use mooseng_wire::{Call, Incoming, Outgoing, Peer, Refusal, RefusalCode, calls};
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft::rt::WatchReceiver;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{MutexGuard, oneshot};
use tokio::task::JoinHandle;

/// The rows of a snapshot are made durable after so many of the longest pieces, so that a restart
/// loses no more.
const PIECES_UNSAVED_MAX: u64 = 32;

/// The snapshot that is being received, or the last one that was.
#[derive(Default)]
pub struct Receiving {
    /// Names the leader's attempt to send a snapshot. Empty after a failure, so that its first
    /// piece begins anew.
    id: String,
    /// Bytes received so far.
    offset: u64,
    /// The rows received so far, until the last piece has come.
    install: Option<Box<Install>>,
    /// Installs the snapshot after its last piece. This may take longer than a call: if the sender
    /// repeats the last piece, that call waits for the same task.
    finishing: Option<JoinHandle<Result<Vote, Refusal>>>,
    /// Dropping these wakes the calls whose pieces have come before their turn.
    early: Vec<oneshot::Sender<()>>,
}

impl Receiving {
    /// Waits until a complete snapshot is installed, and returns this node's vote. `None` if no
    /// snapshot is being installed.
    async fn finish(&mut self) -> Result<Option<Vote>, Refusal> {
        let Some(finishing) = &mut self.finishing else { return Ok(None) };
        let finished = finishing.await;
        self.finishing = None;
        let finished = finished.unwrap_or_else(|_| Err(stopping()));
        finished.map(Some).inspect_err(|_| self.id.clear())
    }
}

fn bad(why: String) -> Refusal {
    Refusal::new(RefusalCode::BadRequest, why)
}

pub(super) fn fatal(error: impl std::error::Error) -> Refusal {
    Refusal::new(RefusalCode::ShuttingDown, error.to_string())
}

fn stopping() -> Refusal {
    Refusal::new(RefusalCode::ShuttingDown, "this master is shutting down")
}

/// The refusal for a snapshot that cannot be received. The leader sends a newer one later.
fn snapshot_refusal(error: &TableError) -> Refusal {
    let code = match error {
        TableError::Snapshot(_) | TableError::Unreleased(_) => RefusalCode::BadRequest,
        error if error.is_full() => {
            mark!("raft: snapshot given up for want of space");
            RefusalCode::NoSpace
        }
        _ => RefusalCode::DiskFailed,
    };
    if code != RefusalCode::NoSpace {
        tracing::warn!("cannot receive a snapshot; the leader will send a newer one: {error}");
    }
    Refusal::new(code, error.to_string())
}

fn refusal(error: ProposeError) -> Refusal {
    match error {
        ProposeError::NotLeader(leader) => {
            Refusal::new(RefusalCode::NotLeader, leader.unwrap_or_default())
        }
        ProposeError::Busy => Refusal::new(RefusalCode::Busy, ""),
        other => Refusal::new(RefusalCode::Internal, other.to_string()),
    }
}

/// The two masters between which a call goes, as the call names them. The sender's id is in the
/// handshake.
struct Envelope<'a> {
    from_incarnation: &'a [u8],
    to: u64,
    to_incarnation: &'a [u8],
    epoch: u64,
}

/// The envelope of a request. All requests between masters have these fields.
macro_rules! envelope {
    ($request:ident) => {
        Envelope {
            from_incarnation: &$request.from_incarnation,
            to: $request.to,
            to_incarnation: &$request.to_incarnation,
            epoch: $request.epoch,
        }
    };
}

impl Core {
    /// Answers a call of [`calls::RaftPreVote`], [`calls::RaftVote`], [`calls::RaftAppend`],
    /// [`calls::RaftSnapshot`], [`calls::StandForElection`], [`calls::Committed`], [`calls::Join`],
    /// [`calls::Inspect`], [`calls::CopyTables`] or [`calls::Leader`].
    pub(super) async fn handle(&self, peer: &Peer, request: Incoming) -> Result<Outgoing, Refusal> {
        match request.method {
            calls::RaftVote::METHOD | calls::RaftPreVote::METHOD => {
                self.handle_vote(peer, &request).await
            }
            calls::RaftAppend::METHOD => self.handle_append(peer, &request).await,
            calls::RaftSnapshot::METHOD => {
                self.handle_snapshot(peer, &request).await.inspect_err(|refusal| {
                    let is_full = refusal.code == RefusalCode::NoSpace;
                    self.shared.copy_lacks_space.fetch_or(is_full, Ordering::Relaxed);
                })
            }
            calls::StandForElection::METHOD => self.handle_stand(peer, &request).await,
            calls::Committed::METHOD => self.handle_committed(peer, &request).await,
            calls::Join::METHOD => self.handle_join(peer, &request).await,
            calls::Inspect::METHOD => self.handle_inspect(peer, &request).await,
            calls::CopyTables::METHOD => self.handle_copy(peer, &request).await,
            calls::Leader::METHOD => Ok(Outgoing::new::<calls::Leader>(&self.leader_reply())),
            method => Err(Refusal::not_served(method)),
        }
    }

    /// Invariant B4: a master is its id together with the incarnation of its data directory.
    /// Refuses a call that is meant for another master. Refuses a caller whose id joined the group
    /// with another incarnation, because that caller has lost votes and entries that it
    /// acknowledged. Also refuses a caller that does not know the rules (V3), or is of another
    /// epoch (R4).
    fn check(&self, peer: &Peer, envelope: &Envelope<'_>) -> Result<(), Refusal> {
        self.peers.epoch.check(envelope.epoch)?;
        rules::check(peer, self.shared.rules())?;
        let mine = envelope.to == self.node.0 && envelope.to_incarnation == self.incarnation.0;
        if guard!(EPOCHS_EXCHANGE_ENTRIES, !mine) {
            let why = format!(
                "the request is for master {}, but this is master {}",
                envelope.to, self.node.0
            );
            return Err(Refusal::new(RefusalCode::WrongNode, why));
        }
        let members = self.membership();
        let from = peer.identity.node;
        let known = members.membership().get_node(&from).map(|member| member.incarnation);
        let same_directory =
            known.is_none_or(|known| Uuid::from_bytes(envelope.from_incarnation) == Some(known));
        if !same_directory {
            let why =
                format!("master {from} has a different data directory from the one it joined with");
            return Err(Refusal::new(RefusalCode::WrongIncarnation, why));
        }
        Ok(())
    }

    async fn handle_vote(&self, peer: &Peer, request: &Incoming) -> Result<Outgoing, Refusal> {
        let is_pre_vote = request.method == calls::RaftPreVote::METHOD;
        let request = if is_pre_vote {
            request.decode::<calls::RaftPreVote>()?
        } else {
            request.decode::<calls::RaftVote>()?
        };
        self.check(peer, &envelope!(request))?;
        let last_log_id = opt_id_from_pb(&request.last_log).map_err(bad)?;
        if is_pre_vote {
            if let Ok(vote) = vote_from_pb(&request.vote) {
                self.note_campaign(vote, Duration::from_micros(request.sync_us));
            }
            let works = self.log.pace.busy_for().is_none_or(|time| time < HUNG_SYNC);
            let reply = pb::RaftVoteReply {
                granted: self.would_vote(last_log_id),
                saving: self.log.vote_being_saved().filter(|_| works).as_ref().map(vote_to_pb),
                ..Default::default()
            };
            return Ok(Outgoing::new::<calls::RaftPreVote>(&reply));
        }
        let vote = vote_from_pb(&request.vote).map_err(bad)?;
        if !self.may_vote() {
            return Err(Refusal::new(RefusalCode::Busy, "a quorum follows the current leader"));
        }
        let reply = self.vote(vote, last_log_id).await.map_err(fatal)?;
        if reply.vote_granted {
            self.peers.contact.note_vote(vote);
            self.peers.contact.hear();
        }
        Ok(Outgoing::new::<calls::RaftVote>(&pb::RaftVoteReply {
            vote: Some(vote_to_pb(&reply.vote)),
            granted: reply.vote_granted,
            last_log: reply.last_log_id.as_ref().map(id_to_pb),
            saving: None,
        }))
    }

    async fn handle_append(&self, peer: &Peer, incoming: &Incoming) -> Result<Outgoing, Refusal> {
        let request = incoming.decode::<calls::RaftAppend>()?;
        self.check(peer, &envelope!(request))?;
        let prev_log_id = opt_id_from_pb(&request.prev).map_err(bad)?;
        let rpc = AppendEntriesRequest {
            vote: vote_from_pb(&request.vote).map_err(bad)?,
            prev_log_id,
            leader_commit: opt_id_from_pb(&request.commit).map_err(bad)?,
            entries: entries(&request, prev_log_id, &incoming.payload).map_err(bad)?,
        };
        // Also before openraft answers: this node must not decide to stand while its promise is on
        // the way (invariant L2).
        let contact = &self.peers.contact;
        contact.note_vote(rpc.vote);
        if rpc.vote >= self.raft.metrics().borrow_watched().vote {
            contact.hear();
            contact.note_caller(request.process);
        }
        let (result, vote) = if self.confirms_while_busy(&rpc, request.process) {
            (Appended::Partial, None)
        } else {
            match self.append(rpc).await? {
                Ok(_) => (Appended::Success, None),
                Err(AppendError::Conflict { .. }) => (Appended::Conflict, None),
                Err(AppendError::HigherVote(vote)) => (Appended::HigherVote, Some(vote)),
            }
        };
        if result != Appended::HigherVote {
            contact.hear();
            self.clocks.note_median(request.median_ms);
        }
        Ok(Outgoing::new::<calls::RaftAppend>(&pb::RaftAppendReply {
            result: result.into(),
            matched: None,
            vote: vote.as_ref().map(vote_to_pb),
            clock_ms: clocks::wall_ms(),
            promise_ms: u32::try_from(self.limits.promise().as_millis()).unwrap_or(0),
            fitness: Some(self.fitness()),
        }))
    }

    /// Whether this follower answers a heartbeat without openraft, which waits for a slow disk. The
    /// leader would otherwise lose its lease during each sync, and answer no reads.
    fn confirms_while_busy(&self, rpc: &AppendEntriesRequest<Types>, process: u64) -> bool {
        // Leaders that name no process take such an answer for one about entries.
        if !rpc.entries.is_empty() || process == 0 {
            return false;
        }
        let pace = &self.log.pace;
        let is_busy = pace.busy_for().is_some_and(|time| time < HUNG_SYNC);
        let confirms = guard!(BUSY_FOLLOWER_SEEMS_DEAD, is_busy && pace.expected() > SLOW_SYNC)
            && self.log.vote() == Some(rpc.vote)
            && self.log.vote_being_saved().is_none()
            && self.peers.contact.promise(rpc.vote, self.limits.promise());
        maybe!(confirms, "raft: a busy follower confirms its leader");
        confirms
    }

    async fn handle_inspect(&self, peer: &Peer, request: &Incoming) -> Result<Outgoing, Refusal> {
        let request = request.decode::<calls::Inspect>()?;
        self.check(peer, &envelope!(request))?;
        Ok(Outgoing::new::<calls::Inspect>(&self.inspect(request.index, request.order()).await?))
    }

    async fn handle_snapshot(&self, peer: &Peer, incoming: &Incoming) -> Result<Outgoing, Refusal> {
        let request = incoming.decode::<calls::RaftSnapshot>()?;
        self.check(peer, &envelope!(request))?;
        let vote = vote_from_pb(&request.vote).map_err(bad)?;
        let reply = |vote: Vote, (next_offset, last_key), installed| {
            let vote = Some(vote_to_pb(&vote));
            Outgoing::new::<calls::RaftSnapshot>(&pb::RaftSnapshotReply {
                vote,
                next_offset,
                installed,
                last_key,
            })
        };
        let own_vote = self.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(fatal)?;
        if vote < own_vote {
            return Ok(reply(own_vote, Default::default(), false));
        }
        let meta = request
            .meta
            .as_ref()
            .ok_or_else(|| bad("the snapshot has no description".to_owned()))?;
        let last = opt_id_from_pb(&meta.last_log).map_err(bad)?;
        let last = last.ok_or_else(|| bad("the snapshot covers no log entry".to_owned()))?;
        // A leader that was deposed may have got its tables from a later one. openraft would panic.
        if last.leader_id > vote.leader_id {
            return Err(bad("the snapshot is of a later term than its sender".to_owned()));
        }
        let members = meta.membership.as_ref().map(membership_from_pb).transpose();
        let members = members.map_err(bad)?.unwrap_or_default();
        let mut receiving = self.turn(&meta.id, request.offset).await;
        if request.offset == 0 && receiving.id != meta.id {
            self.begin_receiving(&mut receiving, &meta.id).await?;
        } else if guard!(SNAPSHOT_BEGINS_ANEW, receiving.id.is_empty()) {
            self.resume_receiving(&mut receiving, &meta.id).await;
        }
        // The sender repeats a piece if the answer was lost. Its rows are here already.
        let is_next = receiving.id == meta.id && receiving.offset == request.offset;
        if is_next && let Some(install) = receiving.install.take() {
            let payload = incoming.payload.clone();
            let id = meta.id.clone();
            let unsaved = self.limits.snapshot_piece_bytes as u64 * shrunk!(PIECES_UNSAVED_MAX, 1);
            let pushed =
                self.shared.work.run(move || push_rows(install, &payload, &id, unsaved)).await;
            let install =
                pushed.unwrap_or_else(|| Err(stopping())).inspect_err(|_| receiving.id.clear())?;
            receiving.offset += incoming.payload.len() as u64;
            receiving.early.clear();
            if request.done {
                let raft = self.raft.clone();
                let shared = self.shared.clone();
                let finishing =
                    install_received(raft, shared, vote, (last, members), install, meta.state_hash);
                receiving.finishing = Some(seam::spawn(finishing));
            } else {
                receiving.install = Some(install);
            }
        }
        let mut vote_now = vote;
        if request.done && receiving.id == meta.id {
            vote_now = receiving.finish().await?.unwrap_or(vote);
        }
        let key =
            receiving.install.as_ref().map_or(Bytes::new(), |it| it.last_key().to_vec().into());
        let next =
            if receiving.id == meta.id { (receiving.offset, key) } else { Default::default() };
        Ok(reply(vote_now, next, self.has_applied(last)))
    }

    /// Waits until the pieces before this offset are here, or none has come for a while.
    async fn turn(&self, id: &str, offset: u64) -> MutexGuard<'_, Receiving> {
        let mut is_moving = true;
        loop {
            let mut receiving = self.receiving.lock().await;
            if !is_moving || receiving.id != id || offset <= receiving.offset {
                return receiving;
            }
            mark!("raft: snapshot piece waits for its turn");
            let (early, moved) = oneshot::channel();
            receiving.early.retain(|call| !call.is_closed());
            receiving.early.push(early);
            drop(receiving);
            // The call holds memory that the missing piece may need.
            is_moving = tokio::time::timeout(self.limits.election_min, moved).await.is_ok();
        }
    }

    /// Begins to receive the snapshot `id`. If the one before it is complete, waits until that is
    /// installed; otherwise drops it.
    async fn begin_receiving(&self, receiving: &mut Receiving, id: &str) -> Result<(), Refusal> {
        let _ = receiving.finish().await;
        let before = std::mem::take(receiving).install;
        let shared = self.shared.clone();
        let begin = move || {
            drop(before);
            shared.lock().machine.db().begin_install()
        };
        let install = self.shared.work.run(begin).await.ok_or_else(stopping)?;
        let install = install.map_err(|error| snapshot_refusal(&error))?;
        if !self.shared.copy_lacks_space.load(Ordering::Relaxed) {
            tracing::info!("receiving a metadata snapshot from the leader");
        }
        *receiving = Receiving {
            id: id.to_owned(),
            install: Some(Box::new(install)),
            ..Receiving::default()
        };
        Ok(())
    }

    /// Goes on with the snapshot `id`, if this master was receiving it before its restart.
    async fn resume_receiving(&self, receiving: &mut Receiving, id: &str) {
        let resume = self.shared.lock().machine.db().resume_install(id.to_owned());
        if let Some(install) = self.shared.work.run(resume).await.flatten() {
            tracing::info!(
                bytes = install.offset(),
                "resuming the interrupted metadata snapshot transfer"
            );
            receiving.id = id.to_owned();
            receiving.offset = install.offset();
            receiving.install = Some(Box::new(install));
        }
    }

    /// Drops an unfinished snapshot, whose sender may have given it up, so that its file is free. No
    /// other one begins while the result is held.
    pub(super) async fn abandon_receiving(&self) -> MutexGuard<'_, Receiving> {
        let mut receiving = self.receiving.lock().await;
        let _ = receiving.finish().await;
        let unfinished = std::mem::take(&mut *receiving).install;
        self.shared.work.run(move || drop(unfinished)).await;
        receiving
    }

    /// Called while the node stops. Afterwards no received snapshot writes or removes files.
    pub(super) async fn stop_receiving(&self) {
        let mut receiving = self.receiving.lock().await;
        let _ = receiving.finish().await;
        std::mem::take(&mut *receiving).install.inspect(|install| install.leave());
    }

    /// Whether openraft has passed on the entry `id` for applying. If so, everything up to that entry is durable
    /// here.
    fn has_applied(&self, id: LogId) -> bool {
        self.shared.lock().committed.is_some_and(|last| last.index >= id.index)
    }

    /// The leader asks this node to take over the leadership (invariant B3).
    async fn handle_stand(&self, peer: &Peer, request: &Incoming) -> Result<Outgoing, Refusal> {
        let request = request.decode::<calls::StandForElection>()?;
        self.check(peer, &envelope!(request))?;
        let last = opt_id_from_pb(&request.last_log).map_err(bad)?.map(|id| id.index);
        self.check_candidacy(peer.identity.node, request.term, last)?;
        if self.peers.reach.is_unfit() {
            return Err(Refusal::new(RefusalCode::Busy, "this master's large packets get dropped"));
        }
        if self.is_quarantined() {
            return Err(Refusal::new(RefusalCode::Busy, "this master's metadata is corrupt"));
        }
        if !self.peers.contact.owes_only(request.process, self.limits.promise()) {
            return Err(Refusal::new(RefusalCode::Busy, "another leader may rely on this master"));
        }
        self.stand().await;
        self.peers.contact.chosen.notify_one();
        Ok(Outgoing::new::<calls::StandForElection>(&pb::StandReply {}))
    }

    /// Refuses unless the caller leads in this term and this node has the log up to `last`: a node
    /// with a shorter log would not be elected, and its election would only depose the leader.
    fn check_candidacy(&self, caller: u64, term: u64, last: Option<u64>) -> Result<(), Refusal> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.current_term != term || metrics.current_leader != Some(caller) {
            return Err(Refusal::new(RefusalCode::StaleTerm, "the caller is not the leader"));
        }
        if metrics.last_log_index < last {
            return Err(Refusal::new(RefusalCode::Busy, "this master's log has not caught up yet"));
        }
        Ok(())
    }

    /// Tells a follower an index up to which everything is committed that was before the call
    /// (invariant L3).
    async fn handle_committed(&self, peer: &Peer, request: &Incoming) -> Result<Outgoing, Refusal> {
        let request = request.decode::<calls::Committed>()?;
        self.check(peer, &envelope!(request))?;
        self.read_index().await.map_err(refusal)?;
        Ok(Outgoing::new::<calls::Committed>(&pb::CommittedReply { index: self.applied().0 }))
    }

    async fn handle_join(&self, peer: &Peer, request: &Incoming) -> Result<Outgoing, Refusal> {
        let request = request.decode::<calls::Join>()?;
        // A new master may not know the cluster's id yet. It learns the id from the answer.
        if !request.cluster.is_empty() && request.cluster[..] != self.cluster.0 {
            let why = format!("this is cluster {}", self.cluster);
            return Err(Refusal::new(RefusalCode::WrongCluster, why));
        }
        let incarnation = Uuid::from_bytes(&request.incarnation)
            .ok_or_else(|| bad("an incarnation must be 16 bytes long".to_owned()))?;
        let is_replaced = |member: &members::Member| {
            member.listed == request.address && member.incarnation != incarnation
        };
        if let Some(members::Member { node, .. }) = self.members().into_iter().find(is_replaced)
            && guard!(MOUNT_POINT_BECOMES_MASTER, request.is_unattended && self.is_leader())
        {
            let error = format!("{} is the address of master {node}", request.address);
            let reply = pb::JoinReply { errno: Errno::EPERM.get(), error, ..Default::default() };
            return Ok(Outgoing::new::<calls::Join>(&reply));
        }
        let added = members::add(self, request.address, incarnation, peer.key(), request.observer);
        let Some(added) = added.await.map_err(refusal)? else {
            let errno = Errno::EEXIST.get();
            let error = "its master id belongs to a different identity key".into();
            let reply = pb::JoinReply { errno, error, ..Default::default() };
            return Ok(Outgoing::new::<calls::Join>(&reply));
        };
        let reply = pb::JoinReply {
            errno: 0,
            node: added.0,
            error: String::new(),
            cluster: self.cluster.bytes(),
            epoch: self.peers.epoch.own,
        };
        Ok(Outgoing::new::<calls::Join>(&reply))
    }

    /// The answer to the call Leader, without a region.
    pub fn leader_reply(&self) -> pb::LeaderReply {
        let (leader, address) = self.leader().unzip();
        let masters = self.members().into_iter().map(|member| pb::RaftNode {
            id: member.node.0,
            address: member.address,
            incarnation: member.incarnation.bytes(),
        });
        pb::LeaderReply {
            leader: leader.map_or(0, |node| node.0),
            address: address.unwrap_or_default(),
            term: self.term().0,
            masters: masters.collect(),
            last_index: self.last_log().map_or(0, |id| id.index + 1),
            epoch: self.peers.epoch.own,
            ..Default::default()
        }
    }
}

/// The entries of an append call. Each index must be the one after the entry before, beginning
/// after `prev`.
fn entries(
    request: &pb::RaftAppendRequest,
    prev: Option<LogId>,
    payload: &Bytes,
) -> Result<Vec<Entry>, String> {
    let mut at = 0;
    let first = prev.map_or(0, |id| id.index + 1);
    let mut out = Vec::new();
    for (next, head) in (first..).zip(&request.heads) {
        let id = opt_id_from_pb(&head.log_id)?.ok_or("an entry has no log id")?;
        if id.index != next {
            return Err(format!("got entry {}, expected entry {}", id.index + 1, next + 1));
        }
        let end = at + head.len as usize;
        if end > payload.len() {
            return Err("entries extend past the payload".to_owned());
        }
        // Copied: the log keeps recent entries in memory, and each would keep the whole frame.
        out.push(entry_from_bytes(id, Bytes::copy_from_slice(&payload[at..end]))?);
        at = end;
    }
    Ok(out)
}

/// Makes a complete snapshot durable, and only then passes it to openraft. After an error during
/// the installation openraft would end the node, even if the disk was full only for a moment.
async fn install_received(
    raft: Raft,
    shared: Arc<Shared>,
    vote: Vote,
    (last, members): (LogId, Members),
    install: Box<Install>,
    state_hash: u64,
) -> Result<Vote, Refusal> {
    let meta = checkpoint_meta(&last, &members, state_hash);
    let written = shared.work.run(move || install.write(meta)).await.ok_or_else(stopping)?;
    let received = Arc::new(Mutex::new(Some(written.map_err(|error| snapshot_refusal(&error))?)));
    let snapshot = SnapshotBody::Received(received.clone());
    let snapshot = Snapshot { meta: describe(last, members), snapshot };
    let installed = raft.install_full_snapshot(vote, snapshot).await;
    // Still there if openraft has rejected the snapshot. Dropping it removes a file.
    let rejected = received.lock().take();
    if rejected.is_some() {
        shared.work.run(move || drop(rejected)).await;
    }
    Ok(installed.map_err(fatal)?.vote)
}

/// Adds the rows of one piece of the snapshot `id`, and saves them after each `unsaved` bytes.
fn push_rows(
    mut install: Box<Install>,
    rows: &[u8],
    id: &str,
    unsaved: u64,
) -> Result<Box<Install>, Refusal> {
    let is_due = install.offset() % unsaved + rows.len() as u64 >= unsaved;
    let pushed = mooseng_namespace::vet_piece(rows).and_then(|()| install.push_piece(rows));
    let pushed = pushed.and_then(|()| if is_due { install.save(id) } else { Ok(()) });
    pushed.map_err(|error| snapshot_refusal(&error))?;
    Ok(install)
}
