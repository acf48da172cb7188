//! What calls and jobs check before they act as the leader: that this master leads, and that it has not stood still.

use crate::master::Shared;
use crate::raft::ProposeError;
use crate::seam::{self, Mono};
use crate::wire::{Outgoing, Refusal, RefusalCode};

pub(super) type Answer = Result<Outgoing, Refusal>;

/// The refusal that tells the caller why a proposal or a read failed.
pub(super) fn refusal(error: ProposeError) -> Refusal {
    match error {
        ProposeError::NotLeader(hint) => {
            Refusal::new(RefusalCode::NotLeader, hint.unwrap_or_default())
        }
        ProposeError::Busy => Refusal::new(RefusalCode::Busy, "too many proposals wait"),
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

/// Confirms that a majority follows this leader.
pub(super) async fn confirm_lead(shared: &Shared) -> Result<(), Refusal> {
    shared.raft.read_index().await.map_err(refusal)?;
    Ok(())
}

/// Whether this process has stood still since the last call. Servers and sessions then only seemed to be silent, and
/// their times to live start anew (rule B2).
///
/// Call this before each server is declared dead and each session is expired: the process may have stood still while
/// it waited for the last of these commands to be committed.
pub(super) fn noticed_stall(shared: &Shared) -> bool {
    let now = seam::now();
    let last = std::mem::replace(&mut shared.soft().watched, now);
    let stalled = now.since(last) > shared.limits.server_suspect;
    if stalled {
        crate::mark!("leader noticed its own stall");
        restart_clocks(shared);
    }
    stalled
}

/// Measures all silences anew (rule B2).
pub(super) fn restart_clocks(shared: &Shared) {
    shared.soft().restart_clocks();
    shared.watches.restart_clocks();
}

/// The clock that measures silence and times to live (rule B2).
pub(super) fn clock() -> Mono {
    seam::now()
}
