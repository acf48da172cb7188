//! A leader hands over to a fitter master (invariant L5).
//!
//! If its disk is nearly full, it does so at once. Until that has failed, mounts wait instead of
//! getting ENOSPC, and history does not give way. Any other difference must last for a moment, and a
//! master that has handed over for one rests: meanwhile it does not do so again for the same reason, and
//! the order of the regions does not make it the leader.

use super::survey::survey;
use crate::Shared;
use mooseng_core::ids::NodeId;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark};
use mooseng_raft::Aspect;
use mooseng_wire::{Refusal, RefusalCode};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// From the beginning of one attempt to the next. Each makes proposals wait.
const ATTEMPT_EVERY: Duration = Duration::from_secs(5);
/// After so many failures history gives way although other masters have room.
const FAILURES_MAX: u32 = 12;

/// For so long another master must have been fitter.
const OUTDONE_FOR: Duration = Duration::from_millis(1500);
/// The rest after a master's first handover. It doubles with each further one.
const REST: Duration = Duration::from_secs(60);
const REST_DOUBLINGS_MAX: u32 = 6;
/// For at most so long the silence of processes does not count, because they reach another master.
const SILENCE_EXCUSED_FOR: Duration = Duration::from_secs(30);

/// Since when this leader has had a fitter successor.
#[derive(Default)]
pub(crate) struct Outdone {
    since: Option<Mono>,
    /// Since when more processes reach another master, even if this one rests.
    in_reach_since: Option<Mono>,
    next_attempt: Mono,
}

/// Keeps the leadership from going back and forth, if each master is unwell only while it leads.
#[derive(Default)]
pub(crate) struct Rest {
    until: Mono,
    handovers: u32,
    /// Why the master has handed over during this rest, or to begin it.
    reasons: BTreeSet<Aspect>,
}

impl Rest {
    /// Returns when the rest ends.
    fn begin(&mut self, reason: Aspect) -> Mono {
        let now = seam::now();
        if now >= self.until {
            self.reasons.clear();
        }
        self.reasons.insert(reason);

        let longest = REST * (1 << REST_DOUBLINGS_MAX);
        if now.since(self.until) > longest {
            self.handovers = 0;
        }
        self.until = now + REST * (1 << self.handovers.min(REST_DOUBLINGS_MAX));
        self.handovers += 1;
        self.until
    }

    /// Whether the master rests from handovers for this reason.
    fn covers(&self, reason: Aspect) -> bool {
        let is_new = guard!(REST_HIDES_NEW_FAULT, !self.reasons.contains(&reason));
        seam::now() < self.until && !is_new
    }
}

/// The attempts since the leader's disk has become full.
#[derive(Default)]
pub(crate) struct Succession {
    failures: u32,
    next_attempt: Mono,
}

/// Begins an attempt if one is due. Call this regularly, and not in a round, which may wait for the
/// full disk.
pub(crate) fn watch(shared: &Arc<Shared>) {
    watch_space(shared);
    watch_fitness(shared);
}

fn watch_fitness(shared: &Arc<Shared>) {
    let mut fitter = shared.raft.fitter_masters();
    let leads = guard!(UNFIT_LEADER_KEEPS_LEADING, shared.raft.is_leader_ready());
    fitter.retain(|(aspect, _)| leads && *aspect != Aspect::Room);
    let now = seam::now();
    let is_resting = |(aspect, node): &(Aspect, NodeId)| {
        let rests = guard!(LEADERSHIP_FLAPS, shared.rest.lock().covers(*aspect));
        rests && !is_far_ahead(shared, *node)
    };
    let successors = Vec::from_iter(fitter.iter().copied().filter(|it| !is_resting(it)));

    let outdone = &mut shared.leader_state().outdone;
    let is_outreached = fitter.iter().any(|(aspect, _)| *aspect == Aspect::Reach);
    outdone.in_reach_since = is_outreached.then(|| outdone.in_reach_since.unwrap_or(now));
    outdone.since = (!successors.is_empty()).then(|| outdone.since.unwrap_or(now));
    let has_lasted = outdone.since.is_some_and(|since| now.since(since) >= OUTDONE_FOR);
    if has_lasted && now >= outdone.next_attempt {
        outdone.next_attempt = now + ATTEMPT_EVERY;
        seam::spawn(hand_over(shared.clone(), successors));
    }
}

/// Whether more than twice as many chunkservers or mounts reach that master. No rest is worth an
/// outage.
fn is_far_ahead(shared: &Shared, node: NodeId) -> bool {
    let own = shared.raft.fitness().callers.unwrap_or_default();
    let other = shared.raft.fitness_of(node).and_then(|it| it.callers).unwrap_or_default();
    own.is_complete && (other.servers > own.servers * 2 || other.lasting_mounts > own.mounts * 2)
}

async fn hand_over(shared: Arc<Shared>, fitter: Vec<(Aspect, NodeId)>) {
    // Those with a right clock are asked first.
    let rounds = [false, true].into_iter().flat_map(|any| fitter.iter().map(move |it| (any, *it)));
    for (takes_any_clock, (aspect, node)) in Vec::from_iter(rounds) {
        // An earlier attempt may have taken seconds.
        if !shared.raft.is_fitter(node) {
            continue;
        }
        let asked = match guard!(WRONG_CLOCKS_KEEP_UNFIT_LEADER, takes_any_clock) {
            true => shared.raft.hand_over_at_any_clock(node).await,
            false => shared.raft.hand_over(node).await,
        };
        let Some(done) = asked else { continue };
        tracing::warn!(%node, ?aspect, done, "transferring leadership to a healthier master");
        if done {
            mark!("master: an unfit leader hands over");
            shared.raft.rest_until(shared.rest.lock().begin(aspect));
            return;
        }
    }
}

/// Whether processes that are silent here may only be cut off from this leader, which is about to
/// hand over. They must then be neither declared dead nor expired.
pub(crate) fn excuses_silence(shared: &Shared) -> bool {
    let since = shared.leader_state().outdone.in_reach_since;
    since.is_some_and(|since| seam::now().since(since) < SILENCE_EXCUSED_FOR)
}

fn watch_space(shared: &Arc<Shared>) {
    let is_needed = shared.raft.own_space_is_low() && shared.raft.is_leader();
    let succession = &mut shared.leader_state().succession;
    let now = seam::now();
    if !is_needed {
        *succession = Succession::default();
    } else if now >= succession.next_attempt && can_do_without_leader(shared) {
        succession.next_attempt = now + ATTEMPT_EVERY;
        let shared = shared.clone();
        seam::spawn(async move {
            let failures = attempt(&shared).await;
            let succession = &mut shared.leader_state().succession;
            succession.failures = succession.failures.saturating_add(failures);
        });
    }
}

/// Whether the other voters are a majority. A follower with a full disk may stop taking entries.
fn can_do_without_leader(shared: &Shared) -> bool {
    let voters = shared.raft.members().iter().filter(|member| member.voter).count();
    guard!(FULL_LEADER_KEEPS_LEADING, voters > 2)
}

/// Returns for how many failures the attempt counts.
async fn attempt(shared: &Shared) -> u32 {
    let raft = &shared.raft;
    let mut others = shared.raft.members();
    others.retain(|member| member.voter && member.node != raft.node());
    let answers = survey(&shared.pool, &others, shared.limits.connect_deadline).await;
    let mut roomy = Vec::from_iter(answers.into_iter().filter(|(_, answer)| !answer.disk_full));
    if roomy.len() < raft.quorum() {
        return FAILURES_MAX;
    }
    roomy.sort_by_key(|(_, answer)| answer.region != shared.region);
    for (node, _) in roomy {
        let Some(done) = raft.hand_over(node).await else { continue };
        tracing::warn!(%node, done, "this leader's disk is nearly full; transferring leadership to \
                                     a master with free space");
        return u32::from(!done);
    }
    1
}

/// Whether the leader's disk is nearly full, and it has failed to hand over less often than this.
fn is_trying(shared: &Shared, failures: u32) -> bool {
    shared.raft.own_space_is_low()
        && can_do_without_leader(shared)
        && shared.leader_state().succession.failures < failures
}

/// Whether a master with room may soon lead.
pub(crate) fn is_expected(shared: &Shared) -> bool {
    is_trying(shared, FAILURES_MAX)
}

/// Refuses a mount's call during the first attempt. The mount repeats it.
pub(crate) fn hold(shared: &Shared) -> Result<(), Refusal> {
    if guard!(FULL_LEADER_REFUSES_AT_ONCE, is_trying(shared, 1) && shared.raft.is_leader()) {
        return Err(Refusal::new(
            RefusalCode::Busy,
            "the leader's disk is full, so it is transferring leadership",
        ));
    }
    Ok(())
}
