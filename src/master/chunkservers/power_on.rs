//! After a power-on the hosts boot at different speeds, so the leader waits longer for chunkservers that it
//! has not heard yet. A repair of their chunks would be needless (invariant B10).

use crate::Shared;
use mooseng_core::guard;
use mooseng_core::ids::{LogIndex, ServerId};
use mooseng_core::seam::{self, Mono};

/// The wait is so many times `server_dead`.
const WAIT_FACTOR: u32 = 10;

/// How far this master is from the boot of its host.
#[derive(Clone, Copy, Default)]
pub(crate) enum PowerOn {
    /// The host has not booted lately.
    #[default]
    Past,
    /// It has, and the master has known no leader since. It had applied this entry.
    Leaderless(LogIndex),
    /// The cluster has worked again since this time.
    Since(Mono),
}

/// Starts the wait once the masters have a leader.
pub(crate) fn note_leader(shared: &Shared) {
    let mut state = shared.power_on.lock();
    // A master remembers its last leader, and that one may still be off.
    if let PowerOn::Leaderless(applied_at_start) = *state
        && (shared.raft.is_leader_ready() || shared.raft.applied() > applied_at_start)
    {
        *state = PowerOn::Since(seam::now());
    }
}

/// Whether the host of this silent server may still be booting.
pub(super) fn may_be_booting(shared: &Shared, server: ServerId) -> bool {
    let is_early = match *shared.power_on.lock() {
        PowerOn::Past => false,
        PowerOn::Leaderless(_) => true,
        PowerOn::Since(led) => seam::now().since(led) < shared.limits.server_dead * WAIT_FACTOR,
    };
    guard!(LATE_HOST_DECLARED_DEAD, is_early) && shared.leader_state().beats.get(server).is_none()
}
