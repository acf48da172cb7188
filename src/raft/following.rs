//! A follower knows the age of its state, because it keeps asking the leader what is committed
//! (invariant L3). When it has applied the index of an answer, it has everything that was committed
//! before it asked. No clocks are compared.

use super::ProposeError;
use super::core::Core;
use futures_util::stream::{FuturesUnordered, StreamExt};
use mooseng_core::ids::LogIndex;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, pb};
use mooseng_wire::calls;
use openraft::rt::WatchReceiver;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// No follower answers from an older state, whatever a query accepts.
pub const AGE_MAX: Duration = Duration::from_secs(1);
/// A follower goes on asking for this long after a query. An idle mount sends one twice in this
/// time.
const ASKS_FOR: Duration = Duration::from_secs(60);
/// Answers that a follower remembers. It needs older ones while it has not applied the index of the
/// newest.
const ANSWERS_KEPT: usize = 16;

/// The leader's answers to a follower.
#[derive(Default)]
pub struct Following {
    state: Mutex<State>,
    /// Notified at a query that finds the follower idle.
    wanted: Notify,
    answered: Notify,
}

#[derive(Default)]
struct State {
    /// Each committed index with the time at which the follower asked for it.
    answers: VecDeque<(LogIndex, Mono)>,
    asks_until: Mono,
}

impl Following {
    fn want(&self) {
        let now = seam::now();
        if std::mem::replace(&mut self.state.lock().asks_until, now + ASKS_FOR) <= now {
            self.wanted.notify_one();
        }
    }

    fn note(&self, index: LogIndex, asked: Mono) {
        let answers = &mut self.state.lock().answers;
        answers.push_front((index, asked));
        answers.truncate(ANSWERS_KEPT);
        self.answered.notify_waiters();
    }

    /// How long before `moment` a state with this index was complete. A quarter is added for a slow
    /// clock.
    fn age(&self, applied: LogIndex, moment: Mono) -> Option<Duration> {
        let state = self.state.lock();
        let reached = state
            .answers
            .iter()
            .filter(|(index, _)| !guard!(FOLLOWER_UNDERSTATES_AGE, *index > applied));
        reached.map(|(_, asked)| moment.since(*asked) * 5 / 4).min()
    }
}

impl Core {
    /// Waits until this node has applied `at_least`, and everything that was committed `age_max`
    /// before this call (invariant L3). Returns the age of a view that is taken afterwards: at most
    /// `age_max`, and at most 1 s. Names the leader if that takes longer than a round trip to it
    /// may.
    pub async fn follow(
        &self,
        at_least: LogIndex,
        age_max: Duration,
    ) -> Result<Duration, ProposeError> {
        let arrived = seam::now();
        let mut metrics = self.raft.metrics();
        // The setting says that this machine's clock may stand still.
        let age_max = if self.limits.leader_lease { age_max.min(AGE_MAX) } else { Duration::ZERO };
        self.following.want();
        let fresh = async {
            loop {
                let answered = self.following.answered.notified();
                let applied = self.applied();
                let age = self.following.age(applied, arrived);
                if let Some(age) = age.filter(|age| *age <= age_max)
                    && !guard!(FOLLOWER_OLDER_THAN_MOUNT, applied < at_least)
                {
                    return Some(age);
                }
                tokio::select! {
                    biased;
                    () = answered => {}
                    changed = metrics.changed() => changed.ok()?,
                }
            }
        };
        let fresh = tokio::time::timeout(self.limits.election_max, fresh).await;
        fresh.ok().flatten().ok_or_else(|| self.not_leader())
    }
}

/// Asks the leader once in each heartbeat interval, while queries come. The calls overlap where the
/// leader is far.
pub async fn run(core: Arc<Core>) {
    let mut calls = FuturesUnordered::new();
    loop {
        if seam::now() >= core.following.state.lock().asks_until {
            calls.clear();
            core.following.wanted.notified().await;
        }
        calls.push(ask(&core));
        let drive = async {
            while calls.next().await.is_some() {}
            std::future::pending::<()>().await;
        };
        let _ = tokio::time::timeout(core.limits.heartbeat, drive).await;
    }
}

async fn ask(core: &Core) -> Option<()> {
    let (leader, _) = core.leader().filter(|(leader, _)| *leader != core.node)?;
    let member = core.members().into_iter().find(|member| member.node == leader)?;
    let request = pb::CommittedRequest {
        from_incarnation: core.incarnation.bytes(),
        to: leader.0,
        to_incarnation: member.incarnation.bytes(),
        epoch: core.peers.epoch.own,
    };
    let asked = seam::now();
    let call = core.pool.call::<calls::Committed>(&member.address, &request, Vec::new(), AGE_MAX);
    let (reply, _) = call.await.inspect_err(|error| core.peers.epoch.note(error)).ok()?;
    core.following.note(LogIndex(reply.index), asked);
    Some(())
}
