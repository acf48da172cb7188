//! When a master stands for election (invariant L2), and the heartbeats that keep the others from
//! it. openraft's own timer is off, because it raises the term of a master that is cut off, which
//! then deposes the leader when it returns.
//!
//! On slow disks an election takes much longer than the silence after which masters stand. So the
//! candidate tells the others that it still waits for a disk (invariant L6).

use super::contact::is_majority;
use super::core::Core;
use super::pace::{HUNG_SYNC, is_much_slower};
use super::types::{LogId, Master, Members, Types, Vote, id_from_wal, id_to_pb, vote_to_pb};
use futures_util::stream::{FuturesUnordered, StreamExt};
use mooseng_core::limits::Limits;
use mooseng_core::{guard, mark, pb, seam};
use mooseng_wire::{CallError, RefusalCode, calls};
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::rt::WatchReceiver;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Regions from this place in the order on stand at the same time, so that a group has a leader
/// within two seconds.
const LAST_TURN: u32 = 2;

fn between(least: Duration, most: Duration) -> Duration {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(seam::rng::random_range(nanos(least), nanos(most)))
}

/// A silence after which a follower stands. It is longer than the promises of the others, which may
/// have heard the leader one heartbeat later.
fn patience(limits: &Limits) -> Duration {
    between(limits.election_min.max(limits.promise() * 3 / 2), limits.election_max)
}

/// How much longer this node waits than those of a region that is to lead: for each turn, as long
/// as an election takes. A master whose large packets vanish lets all others go first (invariant
/// L4), and so does one that knows of a fitter master (invariant L5).
fn deference(core: &Core) -> Duration {
    if core.peers.reach.is_unfit() {
        return super::reach::election_time(&core.limits);
    }
    // The leader is not waited for, because its silence is the reason to stand.
    let leader = core.leader().map(|(node, _)| node);
    let has_fitter = core.fitter_masters().iter().any(|(_, node)| Some(*node) != leader);
    let turn = if has_fitter { LAST_TURN } else { core.turn.load(Ordering::Relaxed) };
    core.limits.promise() * turn.min(LAST_TURN)
}

/// Runs for the life of the node.
pub async fn run(core: Arc<Core>) {
    tokio::join!(biased; watch_leader(core.clone()), campaign(&core));
}

async fn watch_leader(core: Arc<Core>) {
    let limits = &core.limits;
    let contact = &core.peers.contact;
    let mut waits = patience(limits);
    loop {
        let members = core.membership();
        let is_alone = members.voter_ids().eq([core.node.0]);
        let pause = if let Some((vote, members)) = core.leadership() {
            resign_if_removed(&core, vote, &members).await;
            beat(&core, vote, &members)
        } else if !may_stand(&core) || core.is_quarantined() {
            limits.heartbeat
        } else if core.log.vote_being_saved().is_some() {
            contact.hear();
            limits.heartbeat
        } else if is_alone {
            stand_alone(&core).await;
            limits.heartbeat
        } else if let Some(left) =
            (waits + deference(&core)).checked_sub(contact.silence()).filter(|left| !left.is_zero())
        {
            left
        } else {
            // A leader may have called during the pre-vote, and relies on the answer.
            if !guard!(ELECTION_WITHOUT_PREVOTE, !pre_vote(&core, &members).await)
                && contact.silence() >= waits
            {
                core.stand().await;
            }
            waits = patience(limits);
            between(limits.heartbeat / 2, limits.heartbeat)
        };
        let is_chosen = tokio::time::timeout(pause, contact.chosen.notified()).await.is_ok();
        if guard!(CHOSEN_MASTER_STANDS_ONCE, is_chosen) {
            stand_again(&core, &members).await;
        }
    }
}

/// Whether this master votes, or did until a change that it does not know to be committed. A leader
/// that has removed itself and then restarts may be the only master whose log can win an election.
fn may_stand(core: &Core) -> bool {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let votes_in = |members: &Members| members.voter_ids().any(|id| id == core.node.0);
    votes_in(&metrics.membership_config)
        || guard!(LEAVING_LEADER_NEVER_STANDS, votes_in(&metrics.committed_membership_config))
}

/// A leader that has removed itself leads on until that is committed. openraft checks this.
async fn resign_if_removed(core: &Core, vote: Vote, members: &Members) {
    if members.get_node(&core.node.0).is_none() {
        // An error means that openraft's core has ended, which `core::watch` reports.
        let _ = core.raft.trigger().refresh_server_state(Some(vote), *members.log_id()).await;
    }
}

/// After a handover (invariant B3), the other followers keep their promise to the old leader. Among
/// more than three voters the chosen master needs their votes. So it stands again when the promises
/// end, which is before their patience does.
async fn stand_again(core: &Core, members: &Members) {
    let limits = &core.limits;
    let contact = &core.peers.contact;
    let until = seam::now() + limits.election_max;
    while seam::now() < until && !core.is_leader() {
        let is_free = || contact.silence() > limits.promise();
        if is_free() && pre_vote(core, members).await && is_free() && !core.is_leader() {
            return core.stand().await;
        }
        tokio::time::sleep(limits.heartbeat / 10).await;
    }
}

/// While this master's election waits for disks, keeps all masters from beginning another one.
async fn campaign(core: &Core) {
    let contact = &core.peers.contact;
    let mut calls = FuturesUnordered::new();
    loop {
        calls.clear();
        core.log.voting.notified().await;

        // When a voter last said that it was saving its vote for this master.
        let mut awaited = None;
        loop {
            let listen = async {
                while let Some(saving) = calls.next().await {
                    if saving == core.log.vote().as_ref().map(vote_to_pb) {
                        awaited = Some(seam::now());
                    }
                }
                std::future::pending::<()>().await;
            };
            let _ = tokio::time::timeout(core.limits.heartbeat, listen).await;

            let own = core.log.vote().filter(|vote| vote.leader_id.node_id == core.node.0);
            let Some(vote) = own.filter(|_| core.leadership().is_none()) else { break };
            let is_waiting = core.log.pace.busy_for().is_some_and(|time| time < HUNG_SYNC)
                || awaited.is_some_and(|at| seam::now().since(at) < core.limits.promise());
            let is_waiting = guard!(SLOW_ELECTION_BEGINS_ANEW, is_waiting);
            if is_waiting {
                mark!("raft: an election waits for disks");
                contact.hear();
            } else if core.peers.votes_asked.load(Ordering::Relaxed) == 0 {
                break;
            }

            let members = core.membership();
            for (id, master) in members.nodes().filter(|(id, _)| **id != core.node.0) {
                let (id, master) = (*id, master.clone());
                calls.push(async move {
                    call(core, id, &master, is_waiting.then_some(vote)).await.ok()?.saving
                });
            }
        }
    }
}

/// The only voter needs no other vote. It stands unless it is still writing its own, or owes a promise
/// to a leader that has just removed itself (invariant L1).
async fn stand_alone(core: &Core) {
    let has_followed = core.log.vote().is_some_and(|vote| vote.leader_id.node_id != core.node.0);
    let is_bound = has_followed && core.peers.contact.silence() <= core.limits.promise();
    let is_follower = core.raft.metrics().borrow_watched().state == openraft::ServerState::Follower;

    if is_follower && !guard!(LAST_VOTER_BREAKS_PROMISE, is_bound) {
        core.stand().await;
    }
}

/// Sends a heartbeat to each member that openraft's own do not reach: it sends none while it waits
/// for the disk. Returns the time until the next one is due.
fn beat(core: &Core, vote: Vote, members: &Members) -> Duration {
    let every = core.limits.heartbeat * 11 / 10;
    let others = members.nodes().filter(|(id, _)| **id != core.node.0);
    let next = others.map(|(id, master)| {
        let left = every.saturating_sub(core.peers.contact.since_sent(*id));
        if !left.is_zero() {
            return left;
        }
        core.peers.beat(vote, *id, master);
        every
    });
    next.min().unwrap_or(every)
}

/// Whether a majority would vote for this node. The question changes nothing on the other masters.
async fn pre_vote(core: &Core, members: &Members) -> bool {
    let voters = core.other_voters();
    let others = members.nodes().filter(|(id, _)| voters.contains(id));
    let mut asked: FuturesUnordered<_> =
        others.map(|(id, master)| ask(core, *id, master)).collect();
    let mut answers = BTreeMap::from([(core.node.0, true)]);
    while let Some(answer) = asked.next().await {
        answers.extend([answer]);
        if is_majority(members, |id| answers.get(&id) == Some(&true)) {
            return true;
        }
    }
    mark!("raft: a pre-vote keeps a master from standing");
    false
}

/// Whether master `to` would vote for this node.
async fn ask(core: &Core, to: u64, master: &Master) -> (u64, bool) {
    let would = match call(core, to, master, None).await {
        Ok(reply) => reply.granted,
        // An older version does not know the call. Only the election shows how that master votes.
        Err(error) => error.code() == Some(RefusalCode::BadRequest),
    };
    (to, would)
}

/// Makes the call RaftPreVote. With a vote it says that the election for that vote waits for disks.
async fn call(
    core: &Core,
    to: u64,
    master: &Master,
    waiting: Option<Vote>,
) -> Result<pb::RaftVoteReply, CallError> {
    let request = pb::RaftVoteRequest {
        vote: waiting.as_ref().map(vote_to_pb),
        last_log: core.last_log().as_ref().map(id_to_pb),
        from_incarnation: core.incarnation.bytes(),
        to,
        to_incarnation: master.incarnation.bytes(),
        epoch: core.peers.epoch.own,
        sync_us: core.log.pace.expected().as_micros() as u64,
    };
    let deadline = core.limits.promise();
    let address = core.pool.trust().routes().for_raft(to, &master.address);
    let address = address.map_err(CallError::NotSent)?;
    let call = core.pool.call::<calls::RaftPreVote>(&address, &request, Vec::new(), deadline);
    Ok(call.await.inspect_err(|error| core.peers.epoch.note(error))?.0)
}

impl Core {
    pub(super) fn last_log(&self) -> Option<LogId> {
        self.log.with_wal(|wal| wal.last()).map(id_from_wal)
    }

    /// Runs a `request` that may change openraft's vote. Until openraft has handled it, this master
    /// makes no promise without openraft, even if the caller is dropped.
    async fn ballot<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, Fatal<Types>>> + Send + 'static,
    ) -> Result<T, Fatal<Types>> {
        let (raft, peers) = (self.raft.clone(), self.peers.clone());
        peers.contact.open_ballot();
        let task = seam::spawn(async move {
            let answer = request.await?;
            // openraft handles its requests in order.
            raft.external_request(move |state| peers.contact.close_ballot(*state.vote_ref()))
                .await?;
            Ok(answer)
        });
        task.await.unwrap_or(Err(Fatal::Stopped))
    }

    /// Begins an election of this master.
    pub(super) async fn stand(&self) {
        self.peers.contact.hear();
        let raft = self.raft.clone();
        let with_pre_vote = false;
        // An error means that openraft's core has ended, which `core::watch` reports.
        let _ = self.ballot(async move { raft.trigger().elect(with_pre_vote).await }).await;
    }

    /// Asks openraft for its vote for a candidate whose log ends at `last_log_id`.
    ///
    /// A leader counts itself in the majority of its lease, so it first gives that up. openraft keeps
    /// a lease of its own, and sets it aside only for a transfer of the leadership.
    pub(super) async fn vote(
        &self,
        candidate: Vote,
        last_log_id: Option<LogId>,
    ) -> Result<VoteResponse<Types>, Fatal<Types>> {
        let given_up = self.leadership().map(|(own, _)| own).filter(|own| candidate > *own);
        if let Some(own) = given_up {
            self.peers.contact.renounce(own.leader_id.term);
        }

        let request =
            VoteRequest { vote: candidate, last_log_id, leadership_transfer_from: given_up };
        let raft = self.raft.clone();
        self.ballot(async move { raft.vote(request).await.map_err(RaftError::unwrap_fatal) }).await
    }

    /// A candidate says that its election waits for disks. This master waits too, unless its own
    /// disk is much faster.
    pub(super) fn note_campaign(&self, vote: Vote, sync_time: Duration) {
        let contact = &self.peers.contact;
        if vote >= contact.highest_vote() && !is_much_slower(sync_time, self.log.pace.expected()) {
            contact.hear();
        }
    }

    /// The answer to the pre-vote of a master whose log ends at `last`.
    pub(super) fn would_vote(&self, last: Option<LogId>) -> bool {
        let contact = &self.peers.contact;
        let lately = seam::now() - self.limits.election_max;
        let is_followed = self
            .leadership()
            .is_some_and(|(vote, members)| contact.is_confirmed(vote, &members, lately));
        let is_free =
            contact.silence() > self.limits.promise() && self.log.vote_being_saved().is_none();
        !is_followed && is_free && last >= self.last_log()
    }

    /// Whether a request for a vote may go to openraft, which knows neither this master's lease nor
    /// the promises that it has made during a slow sync.
    pub(super) fn may_vote(&self) -> bool {
        if self.lease().is_some() {
            mark!("raft: a leader with a lease refuses a vote");
            return false;
        }
        !self.peers.contact.is_promised()
    }
}
