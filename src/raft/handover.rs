//! Invariant B3: a leader whose wall clock is far from the masters' median hands the leadership
//! over to a master whose clock is near the median. The order of the regions and a fitter master are
//! other reasons to hand over. No reason makes a master the leader that is worse off (invariant L5).
//!
//! A group without a leader is worse than a leader with a wrong clock. So the leader continues
//! until it finds a suitable master. After the handover it may stand for election again, like any
//! other master.

use super::core::Core;
use super::propose::IN_FLIGHT_MAX;
use super::types::{LogId, id_to_pb};
use mooseng_core::ids::{NodeId, Term};
use mooseng_core::{guard, mark, maybe, pb, seam};
use mooseng_wire::{CallError, calls};
use openraft::rt::WatchReceiver;
use std::sync::Arc;

/// Heartbeat intervals in a round. Each round compares the leader's clock with the median once.
const HEARTBEATS_PER_ROUND: u64 = 10;
/// The leader acts when this many rounds in a row have found its clock wrong.
const WRONG_ROUNDS: u32 = 2;
/// Rounds from one attempt to hand over to the next, because each attempt makes proposals wait.
const REST_ROUNDS: u32 = 30;
/// The leader begins to hand over only if a follower with a correct clock lacks at most this many
/// entries.
const BEHIND_MAX: u64 = 64;

/// While this node leads: updates the median of the clocks, and hands over if its own clock is
/// wrong. Runs for the life of the node.
pub async fn run(core: Arc<Core>) {
    let limits = &core.limits;
    let mut rounds = Rounds::default();
    for beat in 1u64..=u64::MAX {
        tokio::time::sleep(limits.heartbeat).await;
        if core.is_leader() {
            core.clocks.update_median(core.node.0, &core.voter_ids());
        }
        if beat % HEARTBEATS_PER_ROUND == 0 {
            rounds.next(&core).await;
        }
    }
}

/// What earlier rounds found and did.
#[derive(Default)]
struct Rounds {
    /// Rounds in a row that found this leader's clock wrong.
    wrong: u32,
    /// Rounds until the next attempt to hand over is allowed.
    rest: u32,
    /// Whether the log has a warning about the wrong clock.
    warned: bool,
}

impl Rounds {
    /// Does one round.
    async fn next(&mut self, core: &Core) {
        self.rest = self.rest.saturating_sub(1);
        let Some(off_ms) = core.clocks.off_by().filter(|_| core.is_leader()) else {
            self.wrong = 0;
            self.warned = false;
            return;
        };
        self.wrong += 1;
        let is_due =
            guard!(WRONG_CLOCK_KEEPS_LEADING, self.wrong >= WRONG_ROUNDS && self.rest == 0);
        if !is_due {
            return;
        }
        let mut near = core.clocks.near(&core.other_voters());
        // A master that rests has just given the lead up for a worse fault than a wrong clock.
        near.retain(|id| core.peers.fitnesses.of(*id).is_none_or(|fitness| !fitness.is_resting));
        if !std::mem::replace(&mut self.warned, true) {
            tracing::warn!(
                off_ms,
                masters_near = ?near,
                "this master's wall clock is far from the median of the masters' clocks; \
                 timestamping commands with the median and asking a master with a correct clock to \
                 take over as leader"
            );
        }
        let Some(_done) = attempt(core, &near).await else {
            mark!("raft: a wrong clock leads on");
            return;
        };
        maybe!(_done, "raft: a wrong clock hands over");
        // Also after a successful attempt: if many clocks disagree, the leadership must not change
        // all the time.
        self.rest = REST_ROUNDS;
    }
}

/// Tries to make one of these followers the leader. Returns whether this node's term has ended;
/// `None` if all of them are less fit than this node, or lag too far behind to try.
pub async fn attempt(core: &Core, followers: &[u64]) -> Option<bool> {
    let near = &Vec::from_iter(followers.iter().copied().filter(|id| !core.is_less_fit(*id)));
    near.iter().find_map(|id| matched(core, *id, BEHIND_MAX))?;
    let term = core.term();
    hand_over(core, near).await;
    Some(core.term() != term)
}

/// The last entry that follower `node` is known to have; `None` if it lacks more than `behind_max`
/// entries.
fn matched(core: &Core, node: u64, behind_max: u64) -> Option<LogId> {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let matched = metrics.replication.as_ref()?.get(&node).copied().flatten()?;
    (matched.index + behind_max >= metrics.last_log_index?).then_some(matched)
}

/// Asks one of the masters `near` the median, which must have the whole log, to stand for election.
/// Until that master leads or the attempt fails, this node adds no entries to the log.
async fn hand_over(core: &Core, near: &[u64]) {
    // The entries in flight wait for the disk, and so does the vote for the successor.
    let syncs = core.log.pace.usual() * 2;
    let pause = core.limits.election_min + syncs;
    let poll = core.limits.heartbeat / 10;
    let term = core.term();
    let is_fitter = |id: u64| core.is_fitter(NodeId(id));
    let were_fitter = Vec::from_iter(near.iter().copied().filter(|id| is_fitter(*id)));
    // With all slots taken no entry is in flight, and proposals wait.
    let slots = tokio::time::timeout(pause, core.slots.acquire_many(IN_FLIGHT_MAX)).await;
    let Ok(Ok(_slots)) = slots else { return };
    let give_up = seam::now() + pause;
    let (node, last) = loop {
        let complete = near.iter().find_map(|id| Some((*id, matched(core, *id, 0)?)));
        match complete {
            Some(complete) => break complete,
            None if seam::now() >= give_up || !core.is_leader() => return,
            None => tokio::time::sleep(poll).await,
        }
    };
    // Only now has the follower synced the last entry, and shown how fast its disk is.
    let has_declined = core.is_less_fit(node) || (were_fitter.contains(&node) && !is_fitter(node));
    if guard!(HANDOVER_BY_OLD_FITNESS, has_declined) {
        return;
    }

    // The follower stands in spite of its promise, and the call may reach it at any later time
    // (invariant L1).
    core.peers.contact.renounce(term.0);
    // After any other error the follower may have received the call, so its election may come.
    if let Err(CallError::Refused(refusal)) = ask_to_stand(core, term, node, last).await {
        tracing::info!(node, %refusal, "a follower refused to stand for election");
        return;
    }
    let give_up = seam::now() + core.limits.election_max + syncs;
    while core.is_leader() && core.term() == term {
        if seam::now() >= give_up {
            return;
        }
        tokio::time::sleep(poll).await;
    }
}

/// Asks follower `node` to stand for election. The call names the present term, which the election
/// ends. So a repeated call has no effect.
async fn ask_to_stand(core: &Core, term: Term, node: u64, last: LogId) -> Result<(), CallError> {
    let member = core.members().into_iter().find(|member| member.node.0 == node);
    let Some(member) = member else {
        return Err(CallError::NotSent("the master has left the Raft group".to_owned()));
    };
    let request = pb::StandRequest {
        term: term.0,
        process: core.peers.contact.process,
        last_log: Some(id_to_pb(&last)),
        from_incarnation: core.incarnation.bytes(),
        to: node,
        to_incarnation: member.incarnation.bytes(),
        epoch: core.peers.epoch.own,
    };
    let deadline = core.limits.election_min;
    let call =
        core.pool.call::<calls::StandForElection>(&member.address, &request, Vec::new(), deadline);
    call.await.map(drop)
}
