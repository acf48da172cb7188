//! Keeps `apply` from waiting for the disk. While the tables are cold, other threads first apply
//! each proposal to a scratch copy. That brings its rows into the cache, and needs no list of what
//! each operation reads.

use super::machine::Shared;
use super::types::{Entry, LogId};
use mooseng_core::ids::{LogIndex, Term};
use mooseng_core::{fault, guard, pb, seam};
use mooseng_tables::Read;
use openraft::entry::EntryPayload;

/// So many calls of `apply` are rehearsed after a slow read. With warm tables a rehearsal would
/// only double the work.
const AFTER_SLOW_READ: u32 = 16;
/// A smaller cache loses the pages before `apply` reads them, bytes.
const CACHE_BYTES_MIN: usize = 1 << 20;
/// Most threads that read at once.
const THREADS_MAX: usize = 8;

/// Whether the tables are cold.
#[derive(Default)]
pub struct Rehearsal {
    slow_reads: u64,
    left: u32,
}

impl Rehearsal {
    /// Must be called before these entries are applied. `apply` meets any error or panic again, and
    /// deals with it.
    pub async fn run(&mut self, shared: &Shared, entries: &[Entry]) {
        if shared.integrity.is_quarantined() {
            return;
        }
        let slow = shared.lock().machine.db().levels().disk_reads();
        let is_cold = std::mem::replace(&mut self.slow_reads, slow) < slow;
        self.left = if is_cold { AFTER_SLOW_READ } else { self.left.saturating_sub(1) };
        let pays = self.left > 0 && shared.cache_bytes >= CACHE_BYTES_MIN;
        if !guard!(APPLY_READS_COLD_PAGES, pays || fault!("raft: needless rehearsal")) {
            return;
        }
        let machine = shared.lock().machine.scratch();
        let mut parts = Vec::new();
        for entry in entries {
            let EntryPayload::Normal(logged) = &entry.payload else { continue };
            let all = &logged.command.proposals;
            for some in all.chunks(all.len().div_ceil(THREADS_MAX).max(1)) {
                parts.push((
                    entry.log_id,
                    pb::Command { proposals: some.to_vec(), ..*logged.command },
                ));
            }
        }
        let apply = move |(id, command): (LogId, pb::Command)| {
            let (term, index) = (Term(id.leader_id.term), LogIndex(id.index + 1));
            drop(seam::catch_panic(|| machine.scratch().apply(term, index, &command)));
        };
        shared.work.run(|| seam::concurrently(THREADS_MAX, parts, apply)).await;
    }
}
