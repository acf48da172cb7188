//! Bounds the bytes that synced writes send through the log (invariant A12). Each master writes
//! them, and names wait behind them.

use crate::Shared;
use mooseng_core::errno::Errno;
use mooseng_core::mark;
use mooseng_core::pb::{self, op::Op};
use mooseng_core::seam::{self, Mono};
use std::time::Duration;

/// In each such period, logged writes may fill so many entries of the log: 32 MiB a second in
/// production.
const PERIOD: Duration = Duration::from_millis(125);
const ENTRIES_MAX: u64 = 4;

/// The logged bytes of the present period.
#[derive(Default)]
pub(crate) struct Logged {
    since: Mono,
    bytes: u64,
}

/// Refuses logged writes beyond the bound with EBUSY. Their client stores them in a chunk.
pub(super) fn refuse_surplus(shared: &Shared, batch: &mut pb::Batch) {
    for op in &mut batch.ops {
        let Some(Op::Commit(commit @ pb::CommitOp { logged: true, .. })) = &op.op else { continue };
        let logged = &mut shared.leader_state().logged;
        let now = seam::now();
        if now.since(logged.since) >= PERIOD {
            *logged = Logged { since: now, bytes: 0 };
        }
        let lengths = commit.extents.iter().map(|extent| extent.len);
        logged.bytes = lengths.fold(logged.bytes, u64::saturating_add);
        if logged.bytes > shared.limits.entry_bytes_max as u64 * ENTRIES_MAX {
            mark!("logged write sent back to the chunkservers");
            op.op = Some(Op::Refused(pb::RefusedOp { errno: Errno::EBUSY.get() }));
        }
    }
}
