//! Asks the other masters about themselves, and remembers which of them have answered without a gap
//! (invariant R5).

use crate::Shared;
use futures_util::future::join_all;
use mooseng_core::ids::NodeId;
use mooseng_core::limits::{Limits, VERSION};
use mooseng_core::pb;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_namespace::tables::Counters;
use mooseng_raft::Member;
use mooseng_tables::Read;
use mooseng_wire::{Pool, Role, calls};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Since when each other master has answered this one in every survey.
#[derive(Default)]
pub(crate) struct Steady(Mutex<BTreeMap<NodeId, Mono>>);

impl Steady {
    /// Those that have done so for `server_dead`.
    pub(crate) fn masters(&self, limits: &Limits) -> Vec<u64> {
        let now = seam::now();
        let all = self.0.lock();
        let steady = all.iter().filter(|(_, since)| now.since(**since) >= limits.server_dead);
        steady.map(|(node, _)| node.get()).collect()
    }

    pub(crate) fn note<'a>(&self, answered: impl Iterator<Item = &'a NodeId>) {
        let mut all = self.0.lock();
        *all = answered
            .map(|node| (*node, all.get(node).copied().unwrap_or_else(seam::now)))
            .collect();
    }
}

/// What this master says about itself and its leader, to a caller of this role.
pub(crate) fn describe(shared: &Shared, caller: Role) -> pb::LeaderReply {
    pb::LeaderReply {
        report: (caller == Role::Master).then(|| shared.raft.report()),
        region: shared.region.clone(),
        steady: shared.steady.masters(&shared.limits),
        version: VERSION.to_owned(),
        host: seam::host_name(),
        clock_ms: seam::wall_ns() / 1_000_000,
        leaderless_ms: shared.monitor.unrecorded_outage(|| shared.raft.view()).as_millis() as u64,
        encryption: shared.encryption.into(),
        disk_full: shared.raft.own_space_is_low(),
        ..shared.raft.leader_reply()
    }
}

/// Whether this master has been given its id, but its copy of the metadata does not show that yet.
pub(crate) fn is_joining(shared: &Shared) -> bool {
    let me = shared.raft.node();
    let is_unknown =
        |counters: Option<pb::CountersRow>| counters.unwrap_or_default().next_node <= me.get();
    shared.raft.members().iter().all(|member| member.node != me)
        && shared.raft.view().get::<Counters>(&0).is_ok_and(is_unknown)
}

/// Whether this master was a member of its group, and is none any more. It may not have got the
/// entry that says so; then the others deny its calls, or name a leader's roster without it.
pub(crate) async fn is_removed(shared: &Shared) -> bool {
    let me = shared.raft.node();
    let members = shared.raft.members();
    let credential = shared.pool.trust().credential();
    let roster = credential.roster();
    let is_listed = roster.masters.is_empty() || roster.has_key(&credential.key());
    !members.is_empty() && (!is_listed || members.iter().all(|member| member.node != me))
}

/// What these masters say about themselves. Those that do not answer within `deadline` are left
/// out.
pub(crate) async fn survey(
    pool: &Arc<Pool>,
    members: &[Member],
    deadline: Duration,
) -> BTreeMap<NodeId, pb::LeaderReply> {
    let ask = members.iter().map(|member| async move {
        let call = pool.call::<calls::Leader>(
            &member.address,
            &pb::LeaderRequest {},
            Vec::new(),
            deadline,
        );
        Some((member.node, call.await.ok()?.0))
    });
    join_all(ask.collect::<Vec<_>>()).await.into_iter().flatten().collect()
}
