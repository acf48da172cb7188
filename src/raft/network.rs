//! openraft's network over [`mooseng_wire`], and the sending of snapshots.

use super::RaftConfig;
use super::clocks::Clocks;
use super::contact::Contact;
use super::epoch::Epoch;
use super::fitness::Fitnesses;
use super::log::Log;
use super::machine::{Shared, SnapshotBody};
use super::pace::HUNG_SYNC;
use super::purge::Held;
use super::reach::Reach;
use super::types::{
    Entry, Master, Raft, Snapshot, SnapshotMeta, Types, Vote, entry_bytes, id_from_pb, id_to_pb,
    members_to_pb, opt_id_from_pb, vote_from_pb, vote_to_pb,
};
use bytes::Bytes;
use futures_util::stream::{FuturesOrdered, StreamExt};
use mooseng_core::backoff::Backoff;
use mooseng_core::ids::{NodeId, Term, Uuid};
use mooseng_core::limits::Limits;
use mooseng_core::pb::raft_append_reply::Result as Appended;
use mooseng_core::{fault, guard, mark, pb, seam};
use mooseng_tables::View;
use mooseng_wire::{CallError, Direction, FIRST_PIECE_BYTES, Pool, calls};
use openraft::OptionalSend;
use openraft::entry::EntryPayload;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::rt::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How often one piece is sent again before the whole snapshot is given up.
const SNAPSHOT_RETRIES: u32 = 8;

/// Most pieces of a snapshot under way. Together they are at most as long as one piece of the link
/// (invariant N2).
const SNAPSHOT_PIECES_MAX: usize = 16;

/// Longest wait for a vote, which may wait behind several syncs. The election
/// does not depend on it: it begins anew as soon as no disk is at work for it.
const VOTE_DEADLINE: Duration = Duration::from_secs(20);

/// An append may wait for so many syncs of the follower.
const APPEND_SYNCS: u32 = 4;

/// What all connections to other masters share.
pub struct Peers {
    pub contact: Contact,
    pub reach: Reach,
    pub fitnesses: Fitnesses,
    /// Calls for votes that are under way.
    pub votes_asked: AtomicU32,
    pub epoch: Epoch,
    pub pool: Arc<Pool>,
    pub limits: Arc<Limits>,
    pub incarnation: Uuid,
    pub log: Log,
    pub held: Held,
    pub clocks: Arc<Clocks>,
    /// This node's openraft; empty until it has started.
    pub raft: OnceLock<Raft>,
    /// Tells by which rules this node applies commands.
    pub shared: Arc<Shared>,
}

impl Peers {
    /// For a node that starts in this term.
    pub fn new(
        config: &RaftConfig,
        term: Term,
        pool: Arc<Pool>,
        log: Log,
        shared: Arc<Shared>,
    ) -> Arc<Peers> {
        Arc::new(Peers {
            contact: Contact::new(term.0),
            reach: Reach::default(),
            fitnesses: Fitnesses::default(),
            votes_asked: AtomicU32::new(0),
            epoch: Epoch::new(config.epoch),
            pool,
            limits: config.limits.clone(),
            incarnation: config.incarnation,
            log,
            held: Held::default(),
            clocks: Arc::new(Clocks::new(config.limits.clock_off_max)),
            raft: OnceLock::new(),
            shared,
        })
    }

    /// The rules that a peer must know, or this node sends it no entries and no snapshots.
    fn rules(&self) -> u32 {
        self.shared.rules()
    }

    /// Whether the leader `own` waits so long for its disk that the others would do better without
    /// it. It then sends no heartbeats, so that they elect one of them.
    fn is_stalled(&self, own: u64) -> bool {
        let waited = self.log.pace.busy_for().filter(|time| *time > self.limits.heartbeat);
        let (Some(waited), Some(raft)) = (waited, self.raft.get()) else { return false };
        let members = raft.metrics().borrow_watched().membership_config.clone();
        let others = self.fitnesses.stall_time_without(own, &members);
        waited > others.map_or(HUNG_SYNC, |time| time.min(HUNG_SYNC))
    }

    /// Sends one append call to the master `target` and notes its answer. Sends nothing if the peer
    /// does not know `rules`.
    async fn append(
        &self,
        (target, master, rules): (NodeId, &Master, u32),
        request: &pb::RaftAppendRequest,
        payload: Vec<Bytes>,
        ttl: Duration,
    ) -> Result<pb::RaftAppendReply, CallError> {
        let sent = seam::now();
        let vote = vote_from_pb(&request.vote).map_err(CallError::NotSent)?;
        let is_stalled = || request.heads.is_empty() && self.is_stalled(vote.leader_id.node_id);
        if self.reach.is_silent(vote.leader_id.term) || is_stalled() {
            return Err(CallError::NotSent("this master is giving up leadership".to_owned()));
        }
        self.contact.note_sent(vote, target.0, request.commit.map_or(0, |commit| commit.index));
        let rules = rules.max(self.rules());
        let address = self.pool.trust().routes().for_raft(target.0, &master.address);
        let address = address.map_err(CallError::NotSent)?;
        let call =
            self.pool.call_knowing::<calls::RaftAppend>(&address, rules, request, payload, ttl);
        let answer = call.await.inspect_err(|error| self.epoch.note(error));
        if !request.heads.is_empty() {
            let is_unanswered = answer.as_ref().is_err_and(CallError::outcome_unknown);
            self.reach.note_entries(target.0, is_unanswered);
        }
        // A full follower refuses entries, but accepts the heartbeats between them.
        let is_telling = answer.is_err() || !request.heads.is_empty();
        match (is_telling && self.contact.note_failure(target.0, answer.is_err()), &answer) {
            (true, Err(error)) => tracing::warn!(
                %target,
                %error,
                "a master is not accepting log entries"
            ),
            (true, Ok(_)) => tracing::info!(%target, "a master is accepting log entries again"),
            (false, _) => {}
        }
        let (reply, _) = answer?;
        self.clocks.note_answer(target.0, reply.clock_ms, sent);
        self.fitnesses.note(target.0, reply.fitness);
        match reply.result() {
            Appended::HigherVote => {
                self.contact.note_vote(vote_from_pb(&reply.vote).map_err(CallError::Lost)?)
            }
            Appended::Unspecified => {}
            _ => self.contact.note_answer(
                vote,
                target.0,
                sent,
                Duration::from_millis(reply.promise_ms.into()),
            ),
        }
        if reply.result() == Appended::Success {
            let last = request.heads.last().map_or(request.prev, |head| head.log_id);
            let last = opt_id_from_pb(&last).map_err(CallError::Lost)?;
            self.contact.note_matched(vote, target.0, last);
        }
        if request.heads.is_empty() {
            self.contact.note_round_trip(target.0, seam::now().since(sent));
            // The follower waits for its disk, so it is not the network that delays the entries.
            if reply.result() == Appended::Partial {
                self.reach.note_entries(target.0, false);
            }
        }
        Ok(reply)
    }

    /// Most bytes that one call should carry to the master `node`, whose address in the membership
    /// is `listed` (invariant N2).
    pub fn piece(&self, node: NodeId, listed: &str) -> usize {
        let address = self.pool.trust().routes().for_raft(node.0, listed);
        address.map_or(FIRST_PIECE_BYTES, |address| self.pool.piece(&address, Direction::Out))
    }

    /// An append without entries and positions.
    fn empty_append(&self, vote: Vote, to: u64, master: &Master) -> pb::RaftAppendRequest {
        pb::RaftAppendRequest {
            vote: Some(vote_to_pb(&vote)),
            from_incarnation: self.incarnation.bytes(),
            to,
            to_incarnation: master.incarnation.bytes(),
            median_ms: self.clocks.median_ms(),
            process: self.contact.process,
            epoch: self.epoch.own,
            ..Default::default()
        }
    }

    /// Sends a heartbeat in a task. Its answer goes to [`Contact`].
    pub fn beat(self: &Arc<Peers>, vote: Vote, to: u64, master: &Master) {
        self.send_empty(master.clone(), self.empty_append(vote, to, master));
    }

    /// Sends an append without entries in a task.
    fn send_empty(self: &Arc<Peers>, master: Master, request: pb::RaftAppendRequest) {
        let peers = self.clone();
        seam::spawn(async move {
            let to = (NodeId(request.to), &master, 0);
            let reply = peers.append(to, &request, Vec::new(), peers.limits.election_max).await;
            let is_deposed = reply.is_ok_and(|reply| reply.result() == Appended::HigherVote);
            if is_deposed && let Some(raft) = peers.raft.get() {
                // openraft learns of the vote from its next call.
                let _ = raft.trigger().heartbeat().await;
            }
        });
    }
}

impl RaftNetworkFactory<Types> for Arc<Peers> {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &Master) -> Link {
        Link { peers: self.clone(), target: NodeId(target), master: node.clone() }
    }
}

/// The connection to one peer.
pub struct Link {
    peers: Arc<Peers>,
    target: NodeId,
    master: Master,
}

/// The rules that an entry must be applied by; 0 if it names none.
fn rules_of(entry: &Entry) -> u32 {
    match &entry.payload {
        EntryPayload::Normal(command) => command.command.rules,
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

/// Drops the entries that do not fit into `piece` bytes (invariant N2), but not the first one.
fn shorten(entries: &mut Vec<Entry>, piece: usize) {
    let mut bytes = 0;
    let fitting = entries.iter().take_while(|entry| {
        bytes += entry_bytes(&entry.payload).len();
        bytes <= piece
    });
    entries.truncate(fitting.count().max(1));
}

/// The error that makes openraft pause before it tries again.
fn unreachable(error: &CallError) -> Unreachable<Types> {
    Unreachable::new(error)
}

fn malformed(why: String) -> NetworkError<Types> {
    NetworkError::new(&CallError::Lost(format!("malformed reply: {why}")))
}

impl Link {
    fn append_request(
        &self,
        rpc: &AppendEntriesRequest<Types>,
    ) -> (pb::RaftAppendRequest, Vec<Bytes>) {
        let payload: Vec<Bytes> = rpc.entries.iter().map(|e| entry_bytes(&e.payload)).collect();
        let heads = rpc.entries.iter().zip(&payload).map(|(entry, bytes)| pb::RaftEntryHead {
            log_id: Some(id_to_pb(&entry.log_id)),
            len: u32::try_from(bytes.len()).expect("an entry is bounded"),
        });
        let request = pb::RaftAppendRequest {
            prev: rpc.prev_log_id.as_ref().map(id_to_pb),
            commit: rpc.leader_commit.as_ref().map(id_to_pb),
            heads: heads.collect(),
            ..self.peers.empty_append(rpc.vote, self.target.0, &self.master)
        };
        (request, payload)
    }

    /// Sends an append without entries, and answers at once from what the peer has confirmed
    /// before. openraft sends one after each commit, and the next entry would wait a round trip for
    /// it.
    ///
    /// Heartbeats are such appends too. openraft accepts no entries while its own lease has run out,
    /// which with a far majority would be after each heartbeat. No read relies on that lease.
    fn append_nothing(
        &self,
        rpc: &AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let (request, _) = self.append_request(rpc);
        self.peers.send_empty(self.master.clone(), request);

        if rpc.prev_log_id > self.peers.contact.matched(rpc.vote, self.target.0) {
            return Err(NetworkError::new(&CallError::Deadline).into());
        }
        Ok(Ok(rpc.prev_log_id))
    }

    /// Sends as many of the entries as one call should carry. openraft sends the others again.
    async fn append(
        &self,
        mut rpc: AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let Link { peers, target, master } = self;
        shorten(&mut rpc.entries, peers.piece(*target, &master.address));
        let (request, payload) = self.append_request(&rpc);
        let rules = rpc.entries.iter().map(rules_of).max().unwrap_or(0);

        let sync_time = peers.fitnesses.sync_time_of(target.0).min(HUNG_SYNC);
        let deadline = peers.limits.append_deadline + sync_time * APPEND_SYNCS;
        let reply = peers.append((*target, master, rules), &request, payload, deadline).await;
        let reply = reply.map_err(|error| unreachable(&error))?;

        match (reply.result(), rpc.prev_log_id) {
            (Appended::Success, _) => Ok(Ok(rpc.last_log_id())),
            (Appended::Conflict, Some(log_id)) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (Appended::HigherVote, _) => {
                Ok(Err(AppendError::HigherVote(vote_from_pb(&reply.vote).map_err(malformed)?)))
            }
            (result @ (Appended::Conflict | Appended::Partial | Appended::Unspecified), _) => {
                Err(malformed(format!("unexpected result {result:?}")).into())
            }
        }
    }

    /// Sends one piece of a snapshot, several times if necessary, and beyond that while the
    /// snapshot `is_worth` it. `confirmed` has the bytes that the follower has, and a receiver for
    /// each piece that is being repeated.
    async fn send_piece(
        &self,
        request: &pb::RaftSnapshotRequest,
        piece: &Bytes,
        confirmed: &tokio::sync::watch::Sender<u64>,
        is_worth: impl Fn() -> bool,
    ) -> Result<pb::RaftSnapshotReply, CallError> {
        let mut retries = 0;
        let mut repeating = None;
        let mut backoff = Backoff::constant(self.peers.limits.heartbeat);
        loop {
            let payload = if piece.is_empty() { Vec::new() } else { vec![piece.clone()] };
            // The majority may need this follower, so a lost piece is soon sent again. Its disk may
            // be slow, though.
            let limits = &self.peers.limits;
            let doubled = limits.election_max * (1 << retries);
            let longest = limits.append_deadline * 10;
            let deadline =
                if guard!(LOST_PIECE_REPEATED_LATE, doubled < longest) { doubled } else { longest };
            let address =
                self.peers.pool.trust().routes().for_raft(self.target.0, &self.master.address);
            let address = address.map_err(CallError::NotSent)?;
            let call = self.peers.pool.call_knowing::<calls::RaftSnapshot>(
                &address,
                self.peers.rules(),
                request,
                payload,
                deadline,
            );
            match call.await {
                // The piece has overtaken an earlier one.
                Ok((reply, _))
                    if (1..request.offset).contains(&reply.next_offset)
                        && retries < SNAPSHOT_RETRIES =>
                {
                    retries += 1
                }
                Ok((reply, _)) => return Ok(reply),
                Err(error) if retries == SNAPSHOT_RETRIES && !is_worth() => return Err(error),
                Err(_) => retries = SNAPSHOT_RETRIES.min(retries + 1),
            }
            let confirmed = repeating.insert(confirmed.subscribe());
            backoff.wait().await;
            // At the follower this piece would wait in the memory that the missing one needs.
            let has_gap = |bytes| guard!(PIECES_REPEATED_TOGETHER, bytes < request.offset);
            let _ = confirmed.wait_for(|bytes| !has_gap(*bytes)).await;
        }
    }

    /// Sends a snapshot in pieces. Returns the follower's vote.
    async fn send_snapshot(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        view: View,
    ) -> Result<Vote, StreamingError<Types>> {
        let mut request = pb::RaftSnapshotRequest {
            vote: Some(vote_to_pb(&vote)),
            meta: Some(pb::RaftSnapshotMeta {
                last_log: meta.last_log_id.as_ref().map(id_to_pb),
                membership: Some(members_to_pb(&meta.last_membership)),
                // Each attempt has an id of its own, so that the follower does not mix the pieces
                // of two attempts.
                id: seam::rng::random_uuid().to_string(),
                state_hash: view.hash(),
            }),
            offset: 0,
            done: false,
            from_incarnation: self.peers.incarnation.bytes(),
            to: self.target.0,
            to_incarnation: self.master.incarnation.bytes(),
            epoch: self.peers.epoch.own,
        };
        let confirmed = &tokio::sync::watch::Sender::new(0);
        let mut after = Some(Vec::new());
        let mut received = 0;
        let mut sent = FuturesOrdered::new();
        let began = seam::now();
        let view = &view;
        let mut resumed = 0;
        loop {
            confirmed.send_replace(received);
            let link = self.peers.piece(self.target, &self.master.address);
            let bytes = self.peers.limits.snapshot_piece_bytes.min(link);
            // Pieces that wait for a lost one must leave it a call.
            let most = SNAPSHOT_PIECES_MAX.min(self.peers.limits.requests_in_flight_max - 1);
            let most = if fault!("raft: snapshot pieces go one by one") { 1 } else { most };
            let fits = (sent.is_empty()
                || (received > 0
                    && guard!(PIECES_SENT_ONE_BY_ONE, sent.len() < most)
                    && confirmed.is_closed()))
                && (request.offset - received) as usize + bytes <= link;
            if let Some(from) = after.take_if(|_| fits) {
                let (piece, last) = cut(&self.peers.shared, view.clone(), from, bytes).await?;
                let this = pb::RaftSnapshotRequest { done: last.is_none(), ..request.clone() };
                after = last;
                request.offset += piece.len() as u64;
                // The leader waits for the follower as long as a new snapshot would take to come
                // this far.
                let until = seam::now() + seam::now().since(began);
                let is_worth = move || seam::now() < until && !view.is_in_the_way();
                sent.push_back(async move {
                    (self.send_piece(&this, &piece, confirmed, is_worth).await, this, piece)
                });
                continue;
            }
            let Some((reply, this, piece)) = sent.next().await else {
                return Err(malformed("the snapshot was not installed".to_owned()).into());
            };
            let reply = reply.map_err(|error| unreachable(&error))?;
            let theirs = vote_from_pb(&reply.vote).map_err(malformed)?;
            if theirs > vote || this.done && reply.installed {
                return Ok(theirs);
            }
            received += piece.len() as u64;
            if (resumed + 1..received).contains(&reply.next_offset) && !reply.last_key.is_empty() {
                mark!("raft: snapshot goes on where its follower is");
                [request.offset, received, resumed] = [reply.next_offset; 3];
                after = Some(reply.last_key.to_vec());
                sent = FuturesOrdered::new();
            } else if reply.next_offset < received {
                return Err(malformed(format!("expected offset {}", reply.next_offset)).into());
            }
        }
    }
}

/// The rows after the key `from`, about so many bytes of them, and the key of the last one unless
/// they end the snapshot.
async fn cut(
    shared: &Shared,
    view: View,
    from: Vec<u8>,
    bytes: usize,
) -> Result<(Bytes, Option<Vec<u8>>), StreamingError<Types>> {
    // On a full disk a checkpoint may have to wait until this view is dropped. Without the
    // checkpoint the log is not purged, and the disk stays full. The next attempt sends a newer
    // state.
    if view.is_in_the_way() {
        mark!("raft: snapshot given up for a checkpoint");
        let why = "a checkpoint needs the disk space of this snapshot".to_owned();
        return Err(unreachable(&CallError::NotSent(why)).into());
    }
    let in_doubt = || unreachable(&CallError::NotSent("the metadata is corrupt".to_owned()));
    if shared.integrity.is_quarantined() {
        return Err(in_doubt().into());
    }
    let bytes = if fault!("raft: snapshot piece cut short") { 1 } else { bytes };
    seam::blocking(move || view.piece(&from, bytes)).await.map_err(|error| {
        if shared.quarantine_for(&error) {
            return in_doubt().into();
        }
        openraft::StorageError::read_snapshot(None, Types::err_from_error(&error)).into()
    })
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = SnapshotBody;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let highest = self.peers.contact.highest_vote();
        if highest > rpc.vote {
            return Ok(Err(AppendError::HigherVote(highest)));
        }
        if rpc.entries.is_empty() { self.append_nothing(&rpc) } else { self.append(rpc).await }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = pb::RaftVoteRequest {
            vote: Some(vote_to_pb(&rpc.vote)),
            last_log: rpc.last_log_id.as_ref().map(id_to_pb),
            from_incarnation: self.peers.incarnation.bytes(),
            to: self.target.0,
            to_incarnation: self.master.incarnation.bytes(),
            epoch: self.peers.epoch.own,
            sync_us: 0,
        };
        let pool = &self.peers.pool;
        let is_patient = guard!(VOTE_DEADLINE_TOO_SHORT, true);
        let ttl = if is_patient { VOTE_DEADLINE } else { self.peers.limits.promise() };
        let address = pool.trust().routes().for_raft(self.target.0, &self.master.address);
        let address = address.map_err(|why| unreachable(&CallError::NotSent(why)))?;
        let call = pool.call::<calls::RaftVote>(&address, &request, Vec::new(), ttl);
        self.peers.votes_asked.fetch_add(1, Ordering::Relaxed);
        let answer = call.await;
        self.peers.votes_asked.fetch_sub(1, Ordering::Relaxed);
        let (reply, _) = answer.map_err(|error| RPCError::Unreachable(unreachable(&error)))?;
        Ok(VoteResponse {
            vote: vote_from_pb(&reply.vote).map_err(malformed)?,
            vote_granted: reply.granted,
            last_log_id: reply.last_log.as_ref().map(id_from_pb).transpose().map_err(malformed)?,
        })
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotBody::Outgoing(view) = snapshot.snapshot else {
            return Err(malformed("the snapshot has no rows".to_owned()).into());
        };
        let last = snapshot.meta.last_log_id;
        self.peers.held.begin(self.target.0, last.as_ref());

        let mut cancel = pin!(cancel);
        let mut sending = pin!(self.send_snapshot(vote, snapshot.meta, view));
        let theirs = tokio::select! {
            biased;
            closed = &mut cancel => return Err(closed.into()),
            sent = &mut sending => sent?,
        };

        if theirs <= vote {
            self.peers.contact.note_matched(vote, self.target.0, last);
        }
        Ok(SnapshotResponse::new(theirs))
    }

    fn backoff(&self) -> Option<openraft::network::Backoff> {
        Some(openraft::network::Backoff::new(std::iter::repeat(self.peers.limits.heartbeat * 2)))
    }
}
