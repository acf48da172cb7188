//! Asks the other masters about themselves, and remembers which of them have answered without a gap (rule R5).

use crate::ids::NodeId;
use crate::limits::Limits;
use crate::pb;
use crate::raft::Member;
use crate::seam::{self, Mono, Mutex};
use crate::wire::{Pool, calls};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Since when each other master has answered this one in every survey.
#[derive(Default)]
pub(crate) struct Steady(Mutex<BTreeMap<NodeId, Mono>>);

impl Steady {
    /// Those that have done so for `server_dead`.
    pub(crate) fn masters(&self, limits: &Limits) -> Vec<u64> {
        let (now, all) = (seam::now(), self.0.lock());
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

/// What these masters say about themselves. Those that do not answer within `deadline` are left out.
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
