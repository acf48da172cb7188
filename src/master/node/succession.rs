//! A leader whose disk is nearly full hands over to a master that has room. Until that has failed,
//! mounts wait instead of getting ENOSPC, and history does not give way.

use super::survey::survey;
use crate::Shared;
use mooseng_core::guard;
use mooseng_core::seam::{self, Mono};
use mooseng_wire::{Refusal, RefusalCode};
use std::sync::Arc;
use std::time::Duration;

/// From the beginning of one attempt to the next. Each makes proposals wait.
const ATTEMPT_EVERY: Duration = Duration::from_secs(5);
/// After so many failures history gives way although other masters have room.
const FAILURES_MAX: u32 = 12;

/// The attempts since the leader's disk has become full.
#[derive(Default)]
pub(crate) struct Succession {
    failures: u32,
    next_attempt: Mono,
}

/// Begins an attempt if one is due. Call this regularly, and not in a round, which may wait for the
/// full disk.
pub(crate) fn watch(shared: &Arc<Shared>) {
    let is_needed = shared.raft.space_is_low() && shared.raft.is_leader();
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
        tracing::warn!(%node, done, "this leader's disk is nearly full, so a master with room is asked to lead");
        return u32::from(!done);
    }
    1
}

/// Whether the leader's disk is nearly full, and it has failed to hand over less often than this.
fn is_trying(shared: &Shared, failures: u32) -> bool {
    shared.raft.space_is_low()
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
        return Err(Refusal::new(RefusalCode::Busy, "the leader's disk is full: it hands over"));
    }
    Ok(())
}
