//! Answers a repeated call without a commit, while commits are slow (invariant L6).
//!
//! A client gives up a call after two seconds, and repeats it. If each commit takes longer, it would
//! never learn the outcome of the first one.

use super::core::Core;
use super::propose::Done;
use mooseng_core::ids::LogIndex;
use mooseng_core::pb::{self, proposal::Kind};
use mooseng_core::{fault, guard, mark, seam};
use std::sync::atomic::Ordering;

/// A commit that takes longer is slow, ms.
const SLOW_COMMIT_MS: u64 = 500;

/// Whether the proposal is for a caller that repeats it.
fn is_of_caller(proposal: &pb::Proposal) -> bool {
    matches!(
        proposal.kind,
        Some(Kind::Batch(_) | Kind::OpenSession(_) | Kind::OpenChunk(_) | Kind::RegisterServer(_))
    )
}

impl Core {
    /// Whether [`Core::outcome_of_repeat`] is worth its cost for this proposal.
    pub(super) fn may_be_repeat(&self, proposal: &pb::Proposal) -> bool {
        let is_slow = || self.last_commit_ms.load(Ordering::Relaxed) > SLOW_COMMIT_MS;
        is_of_caller(proposal)
            && (guard!(REPEAT_WAITS_FOR_COMMIT, is_slow()) || fault!("raft: commits seem slow"))
    }

    /// The outcome of a proposal that would succeed and change nothing, which makes it a read.
    pub(super) async fn outcome_of_repeat(&self, proposal: &pb::Proposal) -> Option<Done> {
        if !is_of_caller(proposal) {
            return None;
        }
        let (term, _) = self.read_index().await.ok()?;
        let time = self.time();
        let empty = pb::Command {
            time_ns: time.wall_ns,
            skew_ns: time.skew_ns,
            rules: self.shared.rules(),
            frugal: self.space_is_low(),
            ..Default::default()
        };
        let command = pb::Command { proposals: vec![proposal.clone()], ..empty.clone() };
        let (machine, index) = {
            let inner = self.shared.lock();
            (inner.machine.scratch(), LogIndex(inner.last?.index + 1))
        };

        // Even an empty command stores its time, so the two results are compared.
        let rehearse = move || {
            let (mut without, mut with) = (machine.scratch(), machine);
            without.apply(term, index, &empty).ok()?;
            let outcome = with.apply(term, index, &command).ok()?.pop()?;
            (with.db().hash() == without.db().hash() && outcome.errno == 0).then_some(outcome)
        };
        let outcome = self.shared.work.run(|| seam::catch_panic(rehearse)).await?.ok()??;
        mark!("raft: repeated call answered without a commit");
        Some((term, index, outcome))
    }
}
