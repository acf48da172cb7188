//! Invariant L4: a leader whose large packets vanish gives way. With a wrong MTU on its port its
//! heartbeats pass, but log entries, clients' batches and long replies do not. The leader may never
//! see a request that it cannot commit, so it sends large pings to find out.

use super::contact::is_majority;
use super::core::Core;
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_core::limits::Limits;
use mooseng_core::mark;
use mooseng_core::seam::{self, Mono, Mutex};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Payload of a large ping, bytes. It fills a jumbo frame.
const PING_BYTES: usize = 10 << 10;
/// Pause between two rounds of pings while all pass, and otherwise.
const PAUSE: Duration = Duration::from_secs(3);
const PAUSE_IN_DOUBT: Duration = Duration::from_millis(500);
/// For so long only small packets must have reached a master. A connection that a cut has broken is
/// replaced sooner.
const DOUBT_TIME: Duration = Duration::from_secs(5);
/// A master gives way at most once in this time, because the others may be no better.
const REST: Duration = Duration::from_secs(30);

/// Long enough for the other masters to elect one of them, whatever their regions are.
pub fn election_time(limits: &Limits) -> Duration {
    limits.election_max * 4
}

/// What the appends and the elections of a master need to know about its large packets.
#[derive(Default)]
pub struct Reach(Mutex<State>);

#[derive(Default)]
struct State {
    /// By master: when the last append with entries ended, if it got no answer.
    unanswered: BTreeMap<u64, Mono>,
    /// This master sends no appends in this term until this time.
    silent: (u64, Mono),
    /// Large packets do not reach a majority.
    is_unfit: bool,
}

impl Reach {
    /// An append with entries to `node` has ended.
    pub fn note_entries(&self, node: u64, is_unanswered: bool) {
        let unanswered = &mut self.0.lock().unanswered;
        _ = if is_unanswered {
            unanswered.insert(node, seam::now())
        } else {
            unanswered.remove(&node)
        };
    }

    /// Whether the leader of this term keeps silent, so that the others elect a new one.
    pub fn is_silent(&self, term: u64) -> bool {
        let (silent, until) = self.0.lock().silent;
        silent == term && seam::now() < until
    }

    /// Whether this master should let the others lead.
    pub fn is_unfit(&self) -> bool {
        self.0.lock().is_unfit
    }
}

/// Which packets pass between this master and another one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Passing {
    All,
    Small,
    Nothing,
}

/// Runs for the life of the node. Pings the other voters while this node leads, and after it has
/// given way until large packets pass again.
pub async fn run(core: Arc<Core>) {
    let reach = &core.peers.reach;
    // By master: since when only small packets pass, and whether the log says so.
    let mut doubts: BTreeMap<u64, (Mono, bool)> = BTreeMap::new();
    let mut rested_at = Mono(0);
    loop {
        let is_hurried = !doubts.is_empty() && core.is_leader();
        tokio::time::sleep(if is_hurried { PAUSE_IN_DOUBT } else { PAUSE }).await;
        if !core.is_leader() && !reach.is_unfit() {
            doubts.clear();
            continue;
        }
        let began = seam::now();
        let term = core.term();
        let found = survey(&core).await;
        let now = seam::now();
        let own = core.node.0;
        doubts.retain(|node, _| found.get(node) == Some(&Passing::Small));
        for (node, _) in found.iter().filter(|(_, passing)| **passing == Passing::Small) {
            let (since, is_logged) = doubts.entry(*node).or_insert((began, false));
            if now.since(*since) >= DOUBT_TIME && !std::mem::replace(is_logged, true) {
                tracing::warn!(
                    master = node,
                    "small packets reach a master but large ones do not; check the MTU of both \
                     machines and of the switch ports between them"
                );
            }
        }
        let members = core.membership();
        if is_majority(&members, |id| id == own || found.get(&id) == Some(&Passing::All)) {
            reach.0.lock().is_unfit = false;
            continue;
        }
        let answers = |id| found.get(&id).is_some_and(|passing| *passing != Passing::Nothing);
        let is_blocked = |id| doubts.get(&id).is_some_and(|(_, is_sure)| *is_sure);
        let may_commit = is_majority(&members, |id| id == own || answers(id) && !is_blocked(id));
        // Without a majority of the others, no other leader could commit either.
        if may_commit || !is_majority(&members, answers) {
            continue;
        }
        reach.0.lock().is_unfit = true;
        if core.is_leader() && now >= rested_at {
            mark!("raft: a leader whose large packets vanish gives way");
            tracing::warn!(
                "large packets do not reach a quorum; this master is giving up leadership"
            );
            // A handover would need a follower with the whole log, and the last entries may not
            // reach any.
            reach.0.lock().silent = (term.0, now + election_time(&core.limits));
            rested_at = now + REST;
        }
    }
}

/// Pings all other voters.
async fn survey(core: &Core) -> BTreeMap<u64, Passing> {
    let deadline = core.limits.append_deadline;
    let mut others = core.members();
    others.retain(|member| member.voter && member.node != core.node);
    let pings = others.into_iter().map(|member| async move {
        let node = member.node.0;
        let Ok(address) = core.pool.trust().routes().for_raft(node, &member.address) else {
            return (node, Passing::Nothing);
        };
        let ping = |payload| core.pool.ping(&address, payload, deadline);
        let large = ping(vec![Bytes::from_static(&[0; PING_BYTES])]).await;
        // Entries are often larger than the ping.
        let unanswered = core.peers.reach.0.lock().unanswered.get(&node).copied();
        if large.is_ok() && unanswered.is_none_or(|at| seam::now().since(at) > deadline * 2) {
            return (node, Passing::All);
        }
        // An overloaded machine answers late, whatever the size of the packet.
        let began = seam::now();
        let is_answered = ping(Vec::new()).await.is_ok();
        let is_late = seam::now().since(began) > core.limits.promise();
        (node, if is_answered && !is_late { Passing::Small } else { Passing::Nothing })
    });

    let mut has_stood_still = false;
    let mut found: BTreeMap<u64, Passing> = tokio::select! {
        biased;
        () = watch_own_pace(&core.limits, &mut has_stood_still) => BTreeMap::new(),
        found = join_all(pings.collect::<Vec<_>>()) => found.into_iter().collect(),
    };
    if has_stood_still {
        found.retain(|_, passing| *passing == Passing::All);
    }
    found
}

/// Never returns. Notes if this process gets no processor for so long that it misses deadlines by
/// itself.
async fn watch_own_pace(limits: &Limits, has_stood_still: &mut bool) {
    loop {
        let due = seam::now() + limits.heartbeat;
        tokio::time::sleep(limits.heartbeat).await;
        *has_stood_still |= seam::now().since(due) > limits.promise();
    }
}
