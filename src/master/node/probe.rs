//! Finds out which process listens at an address, to tell a daemon that has moved from a copy of it
//! (invariant B6).

use crate::Shared;
use mooseng_wire::{Peer, Pool};
use std::time::Duration;

/// What a dial has found at an address.
pub(crate) enum Answer {
    /// A process that has proved its key, if the cluster asks for that.
    Process(Box<Peer>),
    /// The dial failed.
    Failed,
    /// The dial was not answered in time.
    Silence,
}

/// Finds out which process listens at `address` now. An open connection would not tell: its process
/// may be gone.
pub(crate) async fn who_is_at(
    pool: &std::sync::Arc<Pool>,
    address: &str,
    time: Duration,
) -> Answer {
    match tokio::time::timeout(time, pool.identify(address, time * 2)).await {
        Ok(Ok(peer)) => Answer::Process(Box::new(peer)),
        Ok(Err(_)) => Answer::Failed,
        Err(_) => Answer::Silence,
    }
}

/// A pool without connections, which shows this master's credential.
pub(crate) fn fresh_pool(shared: &Shared) -> std::sync::Arc<Pool> {
    Pool::with_trust(shared.pool.identity(), shared.limits.clone(), shared.pool.trust().clone())
}
