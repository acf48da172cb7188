//! Claims let one task at a time work on a chunk, and bound the number of such tasks.

use crate::ids::Term;
use crate::master::Shared;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Most chunks that tasks claim at the same time.
const CLAIMS_MAX: usize = 256;

/// The chunks on which tasks work, and how many of these tasks build replicas.
#[derive(Default)]
pub(crate) struct Claims {
    chunks: BTreeSet<u64>,
    /// Repairs under way.
    repairs: usize,
    /// Copies under way into each region.
    copies: BTreeMap<String, usize>,
}

impl Claims {
    fn under_way(&mut self, build: &Build) -> &mut usize {
        match build {
            Build::Repair => &mut self.repairs,
            Build::CopyInto(region) => self.copies.entry(region.clone()).or_default(),
        }
    }
}

/// Why a task has a replica built. Copies have room of their own, so that they neither delay a repair nor one
/// another's regions.
pub(crate) enum Build {
    /// The replica belongs to the chunk's set.
    Repair,
    /// The replica is a copy in this region.
    CopyInto(String),
}

/// The claim of a task on a chunk: no other task works on the chunk meanwhile. The claim ends when it is dropped, or
/// with the term.
pub(crate) struct Claim {
    shared: Arc<Shared>,
    chunk: u64,
    term: Term,
    /// What the task has built, if anything. That counts in [`Claims`].
    build: Option<Build>,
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
            leader.claims.chunks.remove(&self.chunk);
            self.build.iter().for_each(|build| *leader.claims.under_way(build) -= 1);
        }
    }
}

/// Claims a chunk for one task; `None` while another task has it, or while too many chunks are claimed.
pub(crate) fn claim_chunk(shared: &Arc<Shared>, chunk: u64) -> Option<Claim> {
    let mut leader = shared.leader_state();
    let term = leader.term;
    let free = leader.claims.chunks.len() < CLAIMS_MAX && leader.claims.chunks.insert(chunk);
    free.then(|| Claim { shared: shared.clone(), chunk, term, build: None })
}

/// [`claim_chunk`] for a task that has a replica built; also `None` while too many such tasks are under way.
pub(crate) fn claim_to_build(shared: &Arc<Shared>, chunk: u64, build: Build) -> Option<Claim> {
    let most = match build {
        Build::Repair => shared.limits.repairs_at_once,
        Build::CopyInto(_) => shared.limits.repairs_at_once * 2,
    };
    if *shared.leader_state().claims.under_way(&build) >= most {
        return None;
    }
    let mut claim = claim_chunk(shared, chunk)?;
    *shared.leader_state().claims.under_way(&build) += 1;
    claim.build = Some(build);
    Some(claim)
}
