//! The leader makes sure that it still leads before it answers a read: by its lease, or else by one
//! round of empty appends for all reads that wait (invariant L1). openraft cannot confirm that,
//! because the module `network` answers its heartbeats without waiting for the follower.
//!
//! It suffices that the master leads at one moment after the read has arrived, and has applied all
//! that it has named to followers as committed. Every change that a client knew of before is then
//! part of any view that is taken later.

use super::ProposeError;
use super::core::Core;
use super::following::AGE_MAX;
use super::types::{Members, Vote};
use futures_util::stream::{FuturesUnordered, StreamExt};
use mooseng_core::ids::{LogIndex, Term};
use mooseng_core::{guard, mark, maybe, seam};
use openraft::ServerState;
use openraft::rt::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Most rounds under way. Where the majority is far, a read need not wait for the end of an earlier
/// round.
const ROUNDS_MAX: usize = 4;
/// The age of a leader's state is rounded up to such a part of what a query accepts.
const AGE_STEPS: u32 = 10;

/// A read that waits for a round, as the place where its answer goes.
pub type Reader = oneshot::Sender<Result<Term, ProposeError>>;

impl Core {
    /// The vote and the members, while this node leads as far as it knows.
    pub(super) fn leadership(&self) -> Option<(Vote, Arc<Members>)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_own = metrics.vote.committed && metrics.vote.leader_id.node_id == self.node.0;
        (metrics.state == ServerState::Leader && is_own)
            .then(|| (metrics.vote, metrics.membership_config.clone()))
    }

    /// The term in which this node has a lease now, and answers reads without asking the others.
    pub fn lease(&self) -> Option<Term> {
        let (vote, members) = self
            .leadership()
            .filter(|_| guard!(READ_CONFIRMATION_TIMES_OUT, self.limits.leader_lease))
            .filter(|_| !self.is_quarantined())?;
        self.peers.contact.has_lease(vote, &members).then_some(Term(vote.leader_id.term))
    }

    /// The last entry applied, if that includes all that was committed before this node led in
    /// `term`.
    fn applied_in(&self, term: Term) -> Option<LogIndex> {
        let last = self.shared.lock().last?;
        let is_own = (last.leader_id.term, last.leader_id.node_id) == (term.0, self.node.0);
        (is_own && !self.is_quarantined()).then_some(LogIndex(last.index + 1))
    }

    /// Makes sure that this node still leads after this call began (invariant L1), and waits until
    /// it has applied everything that was acknowledged before the call. A view taken afterwards
    /// answers linearizable reads. Returns the term, and the last entry applied.
    pub async fn read_index(&self) -> Result<(Term, LogIndex), ProposeError> {
        // A follower may apply an entry before the leader does, and show it to a client.
        let announced = LogIndex(self.peers.contact.announced());
        let term = match self.lease() {
            Some(term) => term,
            None => self.confirmed().await?,
        };
        let caught_up = || self.applied_in(term).filter(|applied| *applied >= announced);
        if let Some(applied) = caught_up() {
            return Ok((term, applied));
        }
        let mut metrics = self.raft.metrics();
        let waited = async {
            loop {
                if let Some(applied) = caught_up() {
                    return Ok((term, applied));
                }
                mark!("raft: a read waits for entries that are not applied yet");
                if self.term() != term || metrics.changed().await.is_err() {
                    return Err(self.not_leader());
                }
            }
        };
        let waited = tokio::time::timeout(self.limits.append_deadline, waited).await;
        waited.unwrap_or(Err(ProposeError::Deadline))
    }

    /// The term and the age of the state of a leader whose majority is so far that it has no lease
    /// just now (invariant L3). `None` if it has one, or if [`Core::read_index`] is needed: the
    /// leader has not applied `at_least`, or no majority has followed it within `age_max`.
    pub fn without_lease(&self, at_least: LogIndex, age_max: Duration) -> Option<(Term, Duration)> {
        let (vote, members) =
            self.leadership().filter(|_| self.limits.leader_lease && self.lease().is_none())?;
        let term = Term(vote.leader_id.term);
        let contact = &self.peers.contact;
        let now = seam::now();
        self.applied_in(term)
            .filter(|applied| *applied >= at_least.max(LogIndex(contact.announced())))?;
        // As at a follower, the age has a margin for a slow clock.
        let mut ages = (1..=AGE_STEPS).map(|step| age_max.min(AGE_MAX) * step / AGE_STEPS);
        Some((term, ages.find(|age| contact.is_confirmed(vote, &members, now - *age * 4 / 5))?))
    }

    /// The term in which a majority has followed this node after this call began.
    async fn confirmed(&self) -> Result<Term, ProposeError> {
        let (answer, done) = oneshot::channel();
        self.reads.try_send(answer).map_err(|_| ProposeError::Busy)?;
        match tokio::time::timeout(self.limits.append_deadline * 2, done).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(self.not_leader()),
            Err(_) => Err(ProposeError::Deadline),
        }
    }
}

/// Answers reads until the queue is closed. A round counts only for the reads that were waiting
/// when it began.
pub async fn run(core: Arc<Core>, mut queue: mpsc::Receiver<Reader>) {
    let mut rounds = FuturesUnordered::new();
    loop {
        let mut readers = Vec::new();
        tokio::select! {
            biased;
            Some(()) = rounds.next() => continue,
            _ = queue.recv_many(&mut readers, usize::MAX), if rounds.len() < ROUNDS_MAX => {}
        }
        if readers.is_empty() {
            return;
        }
        maybe!(readers.len() > 1, "raft: reads confirmed together");
        let core = &core;
        rounds.push(async move {
            // A far majority needs longer than a heartbeat interval.
            let limits = &core.limits;
            let deadline = if guard!(READ_CONFIRMATION_TIMES_OUT, true) {
                limits.promise()
            } else {
                limits.heartbeat
            };
            let round = tokio::time::timeout(deadline, round(core)).await;
            // A read changes nothing, so a failed confirmation means that nothing was done.
            let confirmed = round.ok().flatten().ok_or_else(|| core.not_leader());
            readers.into_iter().for_each(|reader| _ = reader.send(confirmed.clone()));
        });
    }
}

/// Waits until a majority has answered appends that were sent from now on; `None` if this node does
/// not lead.
async fn round(core: &Core) -> Option<Term> {
    let began = seam::now();
    let (vote, members) = core.leadership()?;
    for id in members.voter_ids().filter(|id| *id != core.node.0) {
        core.peers.beat(vote, id, members.membership().get_node(&id)?);
    }
    let contact = &core.peers.contact;
    loop {
        let changed = contact.changed.notified();
        if contact.is_confirmed(vote, &core.leadership()?.1, began) {
            return Some(Term(vote.leader_id.term));
        }
        if contact.highest_vote() > vote {
            return None;
        }
        changed.await;
    }
}
