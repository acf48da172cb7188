//! What calls and jobs check before they act as the leader: that this master leads, and that it has
//! not stood still.

use crate::Shared;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark, pb};
use mooseng_namespace::tables::Upkeep;
use mooseng_raft::ProposeError;
use mooseng_tables::Read;
use mooseng_wire::{Outgoing, Refusal, RefusalCode};

/// When this leader last knew that it runs, and that a majority follows it. After a gap in either,
/// the silence of servers and sessions proves nothing.
#[derive(Clone, Copy, Default)]
pub(super) struct Stalls {
    /// When a background round last began or ended with a majority behind this leader.
    last_round: Mono,
    /// When this process last checked whether it had stood still.
    watched: Mono,
}

impl Stalls {
    /// Records that a majority follows this leader at `now`. Returns the time that was recorded
    /// before.
    pub(super) fn confirmed(&mut self, now: Mono) -> Mono {
        std::mem::replace(&mut self.last_round, now)
    }
}

pub(super) type Answer = Result<Outgoing, Refusal>;

/// The refusal that tells the caller why a proposal or a read failed.
pub(super) fn refusal(error: ProposeError) -> Refusal {
    match error {
        ProposeError::NotLeader(hint) => {
            Refusal::new(RefusalCode::NotLeader, hint.unwrap_or_default())
        }
        ProposeError::Busy => Refusal::new(RefusalCode::Busy, "too many pending proposals"),
        other => Refusal::new(RefusalCode::Internal, other.to_string()),
    }
}

/// Refuses unless this master leads and has applied an entry of its own term.
pub(super) fn must_lead(shared: &Shared) -> Result<(), Refusal> {
    if shared.raft.is_leader_ready() {
        return Ok(());
    }
    let hint = shared.raft.leader().map(|(_, address)| address).unwrap_or_default();
    Err(Refusal::new(RefusalCode::NotLeader, hint))
}

/// The settings of backups and moves. Tables that cannot be read end this master, which deletes
/// nothing meanwhile.
pub(super) fn upkeep(shared: &Shared) -> pb::UpkeepRow {
    let row = shared.raft.view().get::<Upkeep>(&0).map_err(shared.stops());
    row.map_or(pb::UpkeepRow { restoring: true, ..Default::default() }, Option::unwrap_or_default)
}

/// Longest wait of a Watch while the cluster is being restored, so that mounts soon hear of the
/// end.
pub(crate) const RESTORING_WATCH: std::time::Duration = std::time::Duration::from_millis(250);

/// Whether the cluster is being restored. Then no byte on a chunkserver may change, because the
/// administrator may yet choose another backup (invariant U2).
pub(super) fn is_restoring(shared: &Shared) -> bool {
    guard!(RESTORE_DELETES_AT_ONCE, upkeep(shared).restoring)
}

/// Confirms that a majority follows this leader.
pub(super) async fn confirm_lead(shared: &Shared) -> Result<(), Refusal> {
    shared.raft.read_index().await.map_err(refusal)?;
    Ok(())
}

/// Whether this process has stood still since the last call. Servers and sessions then only seemed
/// to be silent, and their times to live start anew (invariant B2).
///
/// Call this before each server is declared dead and each session is expired: the process may have
/// stood still while it waited for the last of these commands to be committed.
pub(super) fn noticed_stall(shared: &Shared) -> bool {
    let now = seam::now();
    let last = std::mem::replace(&mut shared.leader_state().stalls.watched, now);
    let stalled = now.since(last) > shared.limits.server_suspect;
    if stalled {
        mark!("leader noticed its own stall");
        restart_clocks(shared);
    }
    stalled
}

/// Measures all silences anew (invariant B2).
pub(super) fn restart_clocks(shared: &Shared) {
    shared.leader_state().restart_clocks(clock());
    shared.watches.restart_clocks();
}

/// The clock that measures silence and times to live (invariant B2).
pub(super) fn clock() -> Mono {
    seam::now()
}
