//! Counts long requests against the memory that a server has for them.

use mooseng_core::seam::Mutex;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// A request's share of [`Limits::receive_bytes_max`], the memory for long requests. Short requests
/// have none.
///
/// The share is free again when the last clone is dropped, that is when the request has been
/// answered or its handler was dropped. The request's deadline or a cancel does not free it,
/// because the handler still has the bytes then, and a peer could exceed the limit by short
/// deadlines. A handler that passes the bytes on to a queue with a limit of its own calls
/// [`Memory::pass_on`].
///
/// [`Limits::receive_bytes_max`]: mooseng_core::limits::Limits::receive_bytes_max
#[derive(Clone, Debug, Default)]
pub struct Memory(Option<Arc<Mutex<Option<OwnedSemaphorePermit>>>>);

impl Memory {
    pub(super) fn of(share: OwnedSemaphorePermit) -> Memory {
        Memory(Some(Arc::new(Mutex::new(Some(share)))))
    }

    /// Frees the share at once, because another limit now counts the request's bytes.
    pub fn pass_on(&self) {
        if let Some(share) = &self.0 {
            drop(share.lock().take());
        }
    }
}
