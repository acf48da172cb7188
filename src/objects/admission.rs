//! Lets requests begin within the limits of their volume's load (invariant Q7).

use super::{Bucket, Error, Result, Store};
use mooseng_client::{Client, Turn, Use};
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

/// What a request asks of the limits.
#[derive(Clone, Copy)]
pub struct Demand {
    /// Whether it reads or writes an object.
    pub bytes: Option<Use>,
    /// Whether it lacks a signature.
    pub is_anonymous: bool,
    /// It is refused if it would wait longer.
    pub patience: Duration,
}

/// The right of a request to run. It must live until the request is answered.
#[derive(Default)]
#[must_use]
pub struct Admission {
    _bytes: Option<Turn>,
    _calls: Turn,
}

impl Store {
    /// Waits until a request may begin. A request that is refused has cost nothing.
    pub async fn admit(&self, demand: Demand) -> Result<Admission> {
        let client = self.client();
        if !client.is_limited() {
            return Ok(Admission::default());
        }

        let turns = async {
            // All anonymous requests share one place in the queue, so that visitors cannot lock the
            // owner out.
            let _place = if demand.is_anonymous { Some(self.visitors.lock().await) } else { None };
            let bytes = match demand.bytes {
                Some(what) => Some(client.turn(what).await),
                None => None,
            };
            Admission { _bytes: bytes, _calls: client.turn(Use::Calls).await }
        };
        tokio::time::timeout(demand.patience, turns).await.map_err(|_| Error::Limited)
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
        Admission { _bytes: None, _calls: client.turn(Use::Calls).await }
    }
}
