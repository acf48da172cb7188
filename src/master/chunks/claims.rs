//! Claims let one task at a time work on a chunk, and bound the number of such tasks.

use crate::Shared;
use mooseng_core::debug_invariant;
use mooseng_core::ids::{ServerId, Term};
use mooseng_core::limits::Limits;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Most chunks that tasks claim at the same time. Tasks that build replicas leave a quarter of them
/// to the others.
const CLAIMS_MAX: usize = 1024;
/// A server is a source of at most this many times as many repairs as it may be the target of.
const READS_PER_REPAIR: usize = 4;

/// The chunks on which tasks work, and how many of these tasks build replicas.
#[derive(Default)]
pub(crate) struct Claims {
    chunks: BTreeSet<u64>,
    under_way: BTreeMap<Load, usize>,
}

impl Claims {
    /// Whether a task works on this chunk.
    pub(crate) fn has(&self, chunk: u64) -> bool {
        self.chunks.contains(&chunk)
    }
}

/// What a task that has a replica built takes up. Copies have room of their own, so that they
/// neither delay a repair nor one another's regions.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Load {
    /// The leader, which commits two commands for a repair.
    Repair,
    /// The server that builds a replica of the chunk's set.
    Target(ServerId),
    /// A server that it may read from.
    Source(ServerId),
    /// The way into the region that gets a copy.
    CopyInto(String),
}

impl Load {
    fn most(&self, limits: &Limits) -> usize {
        match self {
            Load::Repair => (CLAIMS_MAX * 3 / 4).min(limits.proposals_waiting_max / 2),
            Load::Target(_) => limits.repairs_at_once,
            Load::Source(_) => limits.repairs_at_once * READS_PER_REPAIR,
            Load::CopyInto(_) => limits.repairs_at_once * 2,
        }
    }
}

/// The claim of a task on a chunk: no other task works on the chunk meanwhile. The claim ends when
/// it is dropped, or with the term.
pub(crate) struct Claim {
    shared: Arc<Shared>,
    chunk: u64,
    term: Term,
    /// What the task counts for in [`Claims`].
    loads: Vec<Load>,
}

impl Claim {
    /// The term in which the chunk was claimed.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// Whether this master still leads in the term of the claim.
    pub(crate) fn holds(&self) -> bool {
        self.shared.raft.is_leader() && self.shared.raft.term() == self.term
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut leader = self.shared.leader_state();
        if leader.term == self.term {
            let was_claimed = leader.claims.chunks.remove(&self.chunk);
            debug_invariant!(was_claimed, "chunk {} was free while a task had it", self.chunk);
            for load in self.loads.drain(..) {
                leader.claims.under_way.entry(load).and_modify(|count| *count -= 1);
            }
        }
    }
}

/// Claims a chunk for one task; `None` while another task has it, or while too many chunks are
/// claimed.
pub(crate) fn claim_chunk(shared: &Arc<Shared>, chunk: u64) -> Option<Claim> {
    let mut leader = shared.leader_state();
    let term = leader.term;
    let free = leader.claims.chunks.len() < CLAIMS_MAX && leader.claims.chunks.insert(chunk);
    free.then(|| Claim { shared: shared.clone(), chunk, term, loads: Vec::new() })
}

/// [`claim_chunk`] for a task that has a replica built; also `None` while too many such tasks are
/// under way.
pub(crate) fn claim_to_build(shared: &Arc<Shared>, chunk: u64, loads: Vec<Load>) -> Option<Claim> {
    let is_full = |load: &Load| {
        let claims = &shared.leader_state().claims;
        claims.under_way.get(load).is_some_and(|count| *count >= load.most(&shared.limits))
    };
    if loads.iter().any(is_full) {
        return None;
    }
    let mut claim = claim_chunk(shared, chunk)?;
    for load in &loads {
        *shared.leader_state().claims.under_way.entry(load.clone()).or_default() += 1;
    }
    claim.loads = loads;
    Some(claim)
}
