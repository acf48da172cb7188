//! Claims let one task at a time work on a chunk, and bound the number of such tasks.

use crate::ids::Term;
use crate::master::Shared;
use std::sync::Arc;

/// Most chunks that tasks claim at the same time.
const CLAIMS_MAX: usize = 256;

/// The claim of a task on a chunk: no other task works on the chunk meanwhile. The claim ends when it is dropped, or
/// with the term, because claims are soft state.
pub(crate) struct Claim {
    shared: Arc<Shared>,
    chunk: u64,
    pub(crate) term: Term,
    /// Whether the task is a rebuild, which counts in `Soft::repairs`.
    pub(crate) rebuilds: bool,
    /// The region into which the task makes a copy, which counts in that region's link.
    pub(crate) copies_into: Option<String>,
}

impl Claim {
    /// Whether this master still leads in the term of the claim.
    pub(crate) fn holds(&self) -> bool {
        self.shared.raft.is_leader() && self.shared.raft.term() == self.term
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut soft = self.shared.soft();
        if soft.term == self.term {
            soft.claimed.remove(&self.chunk);
            soft.repairs -= usize::from(self.rebuilds);
            self.copies_into.iter().for_each(|region| soft.link(region).copies -= 1);
        }
    }
}

/// Claims a chunk for one task; `None` while another task has it, or while too many chunks are claimed.
pub(crate) fn claim_chunk(shared: &Arc<Shared>, chunk: u64) -> Option<Claim> {
    let mut soft = shared.soft();
    let term = soft.term;
    let free = soft.claimed.len() < CLAIMS_MAX && soft.claimed.insert(chunk);
    free.then(|| Claim { shared: shared.clone(), chunk, term, rebuilds: false, copies_into: None })
}
