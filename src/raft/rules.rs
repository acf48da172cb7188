//! The number of the *rules* that commands are applied by (V1 to V3 in
//! docs/internals/invariants.md).
//!
//! Programs of two versions might apply the same command in two ways, and the tables of their
//! masters would differ. So each command carries the number of its rules. The leader raises the
//! number only when every member has said that it knows the higher one. The tables store the
//! number, which never falls. Masters that do not know the number in use get no entries and no
//! snapshots, and their votes and entries are refused.

use super::core::Core;
use super::inspect::Answer;
use mooseng_core::posix::vet_released;
use mooseng_core::{guard, mark, pb};
use mooseng_wire::{Peer, Refusal, RefusalCode};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Heartbeat intervals from one check of the group by its leader to the next.
const HEARTBEATS_PER_CHECK: u32 = 10;

/// While this node leads, raises the number as soon as all members allow it, and none holds the
/// upgrade. Ends when the group follows the highest rules that this program knows.
pub async fn raise(core: Arc<Core>) {
    loop {
        let wanted = if core.is_leader() { known_by_all(&core).await } else { 0 };
        let raises = wanted > core.shared.rules() && !is_held(&core).await;
        core.shared.raising.store(if raises { wanted } else { 0 }, Ordering::Relaxed);
        if raises {
            // An empty command, which only brings the number into the log. Another command may do
            // that first.
            if core.propose(pb::Proposal { kind: None }).await.is_ok() {
                tracing::info!("all masters support feature level {wanted}; it is now in use");
            }
        }
        if core.shared.rules() == core.limits.rules_known && core.limits.rules_known > 0 {
            return;
        }
        // A new leader checks soon, because a new cluster is founded only when it follows the
        // newest rules.
        let pause = if core.is_leader() && !raises { HEARTBEATS_PER_CHECK } else { 1 };
        tokio::time::sleep(core.limits.heartbeat * pause).await;
    }
}

/// Whether a member holds the upgrade, or may do so because it does not answer (invariant V5). A new
/// cluster has no older version to go back to.
async fn is_held(core: &Core) -> bool {
    let view = core.shared.lock().machine.db().view();
    if matches!(mooseng_namespace::cluster(&view), Ok(None)) {
        return false;
    }

    let answers = core.inspect_all(0, pb::MasterOrder::Report).await;
    let holds = |answer: &Answer| match answer.report() {
        Some(report) => report.holds_rules,
        None => matches!(answer, Answer::Silent),
    };
    let is_held = core.is_upgrade_held() || answers.iter().any(|(_, answer)| holds(answer));
    guard!(HELD_RULES_RAISED, is_held)
}

/// The highest number that every member knows. A member that does not answer, or is of no release,
/// knows none.
async fn known_by_all(core: &Core) -> u32 {
    let mut known = core.limits.rules_known;
    for member in core.members() {
        if member.node == core.node || known == 0 {
            continue;
        }
        let peer = core.pool.identify(&member.address, core.limits.connect_deadline).await;
        // The connection is from before the master joined the group, when it had no number yet.
        if peer.as_ref().is_ok_and(|peer| peer.identity.node == 0) {
            mark!("raft: a member introduces itself anew");
            core.pool.renew(&member.address);
        }
        // Another master may answer at the member's address.
        let is_member = |peer: &Peer| peer.identity.node == member.node.get();
        let rules = peer.ok().filter(is_member).map(|peer| peer.rules);
        known = known.min(rules.filter(|rules| vet_released(*rules).is_ok()).unwrap_or(0));
    }
    known
}

/// Refuses the calls of a master that does not know the rules in use: it must neither get votes nor
/// send entries.
pub fn check(peer: &Peer, rules: u32) -> Result<(), Refusal> {
    if vet_released(peer.rules).is_err() {
        let why = format!(
            "master {} runs an unreleased build: run a released version on it",
            peer.identity.node
        );
        return Err(Refusal::new(RefusalCode::BadRequest, why));
    }
    if peer.rules >= rules {
        return Ok(());
    }
    mark!("raft: a master that does not know the rules is refused");
    let why = format!(
        "master {} supports feature levels up to {}, but the cluster uses {rules}: upgrade that \
         master",
        peer.identity.node, peer.rules
    );
    Err(Refusal::new(RefusalCode::BadRequest, why))
}
