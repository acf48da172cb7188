//! Lets requests begin within the limits of their volume's load (invariant Q7).

use super::{Bucket, Error, Result, Store};
use mooseng_client::{Client, Turn, Use, as_visitor};
use std::time::Duration;

/// A new transfer looks so many times, with this pause, whether earlier ones have made room.
const LOOKS_MAX: u32 = 20;
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// Refuses a download or upload that begins with so many bytes, if earlier ones use the limit up.
/// Only now is its size known. Once it has begun, it is slowed down instead.
pub(super) async fn begin_transfer(client: &Client, what: Use, bytes: usize) -> Result<()> {
    for _ in 0..LOOKS_MAX {
        if client.has_room_for(what, bytes as u64) {
            return Ok(());
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
    Err(Error::Limited)
}

/// A request that would wait longer for its turn is refused.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// So many requests of one export may wait while the gateway's connections are scarce.
pub(super) const WAITING_MAX: usize = 32;

/// What decides how a request waits.
#[derive(Clone, Copy, Default)]
pub struct Demand {
    /// Whether it lacks a signature.
    pub is_anonymous: bool,
    /// Whether other tenants may need the connection that it keeps while it waits.
    pub is_crowded: bool,
}

/// The right of a request to run. It must live until the request is answered.
#[derive(Default)]
#[must_use]
pub struct Admission {
    _turn: Turn,
}

impl Store {
    /// Waits until a request may begin. A request that is refused has cost nothing.
    pub async fn admit(&self, demand: Demand) -> Result<Admission> {
        let client = self.client();
        if !client.is_limited() {
            return Ok(Admission::default());
        }

        let seat = self.seats[usize::from(demand.is_anonymous)].try_acquire();
        if seat.is_err() && demand.is_crowded {
            return Err(Error::Limited);
        }
        let turn = tokio::time::timeout(WAIT_MAX, client.turn());
        let turn = if demand.is_anonymous { as_visitor(turn).await } else { turn.await };
        Ok(Admission { _turn: turn.map_err(|_| Error::Limited)? })
    }
}

impl Bucket {
    /// Waits until long work may take its next step, such as the deletion of one of many keys. The
    /// steps share one place in the queue, so other requests pass between them.
    pub async fn pace(&self) -> Admission {
        let client = self.store.client();
        if !mooseng_core::guard!(BULK_WORK_SKIPS_LIMIT, client.is_limited()) {
            return Admission::default();
        }

        let _place = self.steps.lock().await;
        Admission { _turn: client.turn().await }
    }
}
