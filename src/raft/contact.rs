//! When this master last heard a leader, and what the others have answered while it leads. Its
//! lease (invariant L1) and its elections (invariant L2) follow from that.

use super::types::{LogId, Members, Vote};
use mooseng_core::guard;
use mooseng_core::seam::{self, Mono, Mutex};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;

/// The part of a follower's promise that the leader relies on, per cent. The rest covers clocks of
/// different speeds.
const LEASE_PERCENT: u32 = 80;

/// What the leader knows about one other master.
#[derive(Clone, Copy, Default)]
struct Follower {
    /// When the leader last sent it an append.
    sent: Option<Mono>,
    /// When the leader sent the latest append that it has answered.
    confirmed: Option<Mono>,
    /// Until when it certainly votes for no other master.
    loyal_until: Option<Mono>,
    /// The last entry that it has confirmed to have.
    matched: Option<LogId>,
    /// Usual time of an empty append.
    round_trip: Option<Duration>,
    /// The last append has failed.
    fails: bool,
}

struct State {
    /// The highest vote that this master has sent, received or given. `followers` belongs to it.
    vote: Vote,
    followers: BTreeMap<u64, Follower>,
    /// This master uses no lease in this term or an earlier one.
    renounced: u64,
    /// When this master last heard a leader, or took part in an election.
    heard: Option<Mono>,
    /// The process that sent the last append, and since when no other one has.
    caller: (u64, Mono),
    /// The highest index that this master has named to a follower as committed.
    announced: u64,
    /// Elections and requests for a vote that openraft may not have handled yet.
    open_ballots: u32,
    /// Until when this master has promised a leader, without openraft, to vote for no other one.
    promised_until: Mono,
}

impl State {
    /// Whether `vote` is the highest one. What was answered under a lower one is forgotten.
    fn note_vote(&mut self, vote: Vote) -> bool {
        if vote > self.vote {
            self.vote = vote;
            self.followers.clear();
        }
        vote == self.vote
    }

    /// Whether the leader of `vote` and the followers that pass `test` are a majority.
    fn has_majority(
        &self,
        vote: Vote,
        members: &Members,
        test: impl Fn(&Follower) -> bool,
    ) -> bool {
        let passes = |id| vote == self.vote && self.followers.get(&id).is_some_and(&test);
        vote >= self.vote && is_majority(members, |id| id == vote.leader_id.node_id || passes(id))
    }
}

/// Whether the voters that pass `test` are a majority; between two memberships, one of both.
pub fn is_majority(members: &Members, test: impl Fn(u64) -> bool) -> bool {
    let mut sets = members.membership().get_joint_config().iter();
    sets.all(|voters| voters.iter().filter(|id| test(**id)).count() * 2 > voters.len())
}

/// The contact of one master with the others.
pub struct Contact {
    state: Mutex<State>,
    /// Notified at each answer of a follower, and at each higher vote.
    pub changed: Notify,
    /// Notified when this master has stood for election at the leader's request.
    pub chosen: Notify,
    /// Names this start of the master in its calls.
    pub process: u64,
}

impl Contact {
    /// For a master that starts in this term. Its last process may have made a promise.
    pub fn new(term: u64) -> Contact {
        let heard = guard!(ELECTION_RIGHT_AFTER_RESTART, term > 0).then(seam::now);
        let state = State {
            vote: Vote::new(0, 0),
            followers: BTreeMap::new(),
            renounced: 0,
            heard,
            caller: (0, seam::now()),
            announced: 0,
            open_ballots: 0,
            promised_until: Mono::default(),
        };
        Contact {
            state: Mutex::new(state),
            changed: Notify::new(),
            chosen: Notify::new(),
            process: seam::rng::random_u64(),
        }
    }

    /// The highest vote that this master knows of.
    pub fn highest_vote(&self) -> Vote {
        self.state.lock().vote
    }

    /// Another master has this vote.
    pub fn note_vote(&self, vote: Vote) {
        self.state.lock().note_vote(vote);
        self.changed.notify_waiters();
    }

    /// This master hears a leader, or takes part in an election.
    pub fn hear(&self) {
        self.state.lock().heard = Some(seam::now());
    }

    /// This master answers an append of this process.
    pub fn note_caller(&self, process: u64) {
        let mut state = self.state.lock();
        if state.caller.0 != process {
            state.caller = (process, seam::now());
        }
    }

    /// Whether this master has answered no other process within `promise`. Only then can this one
    /// release it from all its promises: a leader that restarts does not remember that it has given
    /// up its lease.
    pub fn owes_only(&self, process: u64, promise: Duration) -> bool {
        let (caller, since) = self.state.lock().caller;
        caller == process && seam::now().since(since) > promise
    }

    /// openraft is about to be asked for a vote, for this master or another one.
    pub fn open_ballot(&self) {
        self.state.lock().open_ballots += 1;
    }

    /// openraft has handled that request, and now has this vote.
    pub fn close_ballot(&self, vote: Vote) {
        self.note_vote(vote);
        self.state.lock().open_ballots -= 1;
    }

    /// Promises the leader of `vote` to vote for no other master for this time (invariant L1).
    /// Returns `false` if this master may have done so already.
    pub fn promise(&self, vote: Vote, time: Duration) -> bool {
        let mut state = self.state.lock();
        let is_free = state.open_ballots == 0 && state.vote == vote;
        if is_free {
            state.promised_until = seam::now() + time;
        }
        is_free
    }

    /// Whether such a promise binds this master now.
    pub fn is_promised(&self) -> bool {
        seam::now() < self.state.lock().promised_until
    }

    /// The time since the last [`Contact::hear`].
    pub fn silence(&self) -> Duration {
        self.state.lock().heard.map_or(Duration::MAX, |heard| seam::now().since(heard))
    }

    /// The highest index that a follower may have applied by this master's word.
    pub fn announced(&self) -> u64 {
        self.state.lock().announced
    }

    /// The leader sends an append to `node` now, which names the index `committed`.
    pub fn note_sent(&self, vote: Vote, node: u64, committed: u64) {
        let mut state = self.state.lock();
        state.announced = state.announced.max(committed);
        if state.note_vote(vote) {
            state.followers.entry(node).or_default().sent = Some(seam::now());
        }
    }

    /// The time since the leader last sent an append to `node`.
    pub fn since_sent(&self, node: u64) -> Duration {
        let sent = self.state.lock().followers.get(&node).and_then(|follower| follower.sent);
        sent.map_or(Duration::MAX, |sent| seam::now().since(sent))
    }

    /// `node` has accepted `vote` in an append that left at `sent`, and has promised to vote for no
    /// other master for this time.
    pub fn note_answer(&self, vote: Vote, node: u64, sent: Mono, promise: Duration) {
        let lease = promise * LEASE_PERCENT / 100;
        let mut state = self.state.lock();
        if state.note_vote(vote) {
            let follower = state.followers.entry(node).or_default();
            follower.confirmed = follower.confirmed.max(Some(sent));
            follower.loyal_until = follower.loyal_until.max(Some(sent + lease));
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// `node` has confirmed to the leader of `vote` that it has the log up to `last`.
    pub fn note_matched(&self, vote: Vote, node: u64, last: Option<LogId>) {
        let mut state = self.state.lock();
        if state.note_vote(vote) {
            let follower = state.followers.entry(node).or_default();
            follower.matched = follower.matched.max(last);
        }
    }

    /// The last entry that `node` has confirmed to the leader of `vote`.
    pub fn matched(&self, vote: Vote, node: u64) -> Option<LogId> {
        let state = self.state.lock();
        state.followers.get(&node).filter(|_| state.vote == vote)?.matched
    }

    /// Notes whether an append to `node` has failed. Returns whether that is news.
    pub fn note_failure(&self, node: u64, fails: bool) -> bool {
        let mut state = self.state.lock();
        state
            .followers
            .get_mut(&node)
            .is_some_and(|follower| std::mem::replace(&mut follower.fails, fails) != fails)
    }

    /// An empty append has taken this time. The estimate falls at once and rises slowly, because a
    /// busy master answers late although it is near.
    pub fn note_round_trip(&self, node: u64, took: Duration) {
        if let Some(follower) = self.state.lock().followers.get_mut(&node) {
            let risen = follower.round_trip.map_or(took, |known| (known * 7 + took) / 8);
            follower.round_trip = Some(risen.min(took));
        }
    }

    /// The usual time of an empty append to `node`.
    pub fn round_trip(&self, node: u64) -> Option<Duration> {
        self.state.lock().followers.get(&node)?.round_trip
    }

    /// Whether a majority has answered appends that the leader of `vote` sent after `time`.
    pub fn is_confirmed(&self, vote: Vote, members: &Members, time: Mono) -> bool {
        self.state.lock().has_majority(vote, members, |follower| follower.confirmed >= Some(time))
    }

    /// Whether no other master than the leader of `vote` can have been elected by now.
    pub fn has_lease(&self, vote: Vote, members: &Members) -> bool {
        let state = self.state.lock();
        let now = Some(seam::now());
        vote.leader_id.term > state.renounced
            && state.has_majority(vote, members, |follower| now < follower.loyal_until)
    }

    /// The leader uses no lease for the rest of this term.
    pub fn renounce(&self, term: u64) {
        let mut state = self.state.lock();
        state.renounced = state.renounced.max(term);
    }
}
