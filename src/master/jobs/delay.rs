//! The delay before chunkservers free bytes, so that a recent backup finds all of its own
//! (invariant U1).

use crate::Shared;
use crate::leadership::{refusal, upkeep};
use crate::mounts::space;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, upkeep_cmd::Kind};
use mooseng_core::{guard, mark};
use mooseng_wire::Refusal;
use std::collections::BTreeSet;

/// The delay in one step of a job.
pub(super) struct Delay {
    /// Bytes that were given up after this time wait.
    waits_after_ns: u64,
    /// The servers that are nearly full.
    full: BTreeSet<ServerId>,
    /// When the newest bytes were given up that this step frees early.
    early_ns: u64,
}

impl Delay {
    pub(super) fn now(shared: &Shared) -> Delay {
        let waits_after_ns = match upkeep(shared).keep_ms() {
            0 => u64::MAX,
            ms => shared.raft.steady_ns().saturating_sub(ms.saturating_mul(1_000_000)),
        };
        Delay { waits_after_ns, full: space::full_servers(shared), early_ns: 0 }
    }

    /// Whether an administrator has set a delay.
    pub(super) fn is_on(&self) -> bool {
        self.waits_after_ns < u64::MAX
    }

    /// Whether the bytes of these replicas must wait. The delay gives way if one of their servers
    /// is nearly full.
    pub(super) fn waits<'a>(
        &mut self,
        since_ns: u64,
        replicas: impl IntoIterator<Item = &'a pb::Replica>,
    ) -> bool {
        if since_ns <= self.waits_after_ns {
            return false;
        }
        let is_full = replicas.into_iter().any(|it| self.full.contains(&ServerId(it.server)));
        if guard!(DELAY_FILLS_DISKS, is_full) {
            mark!("delay of freeing gave way");
            self.early_ns = self.early_ns.max(since_ns);
            return false;
        }
        true
    }

    /// Must be called before the bytes are freed. Commits which backups lose some of theirs.
    pub(super) async fn end(self, shared: &Shared) -> Result<(), Refusal> {
        if self.early_ns > upkeep(shared).freed_early_ns {
            let command = pb::UpkeepCmd { kind: Some(Kind::FreedEarlyNs(self.early_ns)) };
            shared.propose(pb::proposal::Kind::Upkeep(command)).await.map_err(refusal)?;
        }
        Ok(())
    }
}
