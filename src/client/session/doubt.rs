//! A session that the masters have not confirmed for a while may be over without the client
//! knowing, for example after the machine has slept. What the client gave to that session would be
//! lost with it. So new bytes and operations wait until the masters have said whether the session
//! lives.

use super::Session;
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::Errno;
use mooseng_core::ids::NthSession;
use mooseng_core::limits::WATCH_ANSWER_TIME;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// When the session was last known to live.
#[derive(Default)]
pub(super) struct Confirmed {
    /// Nanoseconds of the monotonic clock.
    at: AtomicU64,
    /// Held by the one task that asks the masters.
    asking: tokio::sync::Mutex<()>,
}

impl Session {
    /// An answer of the leader shows that the session was alive at this time. That is not the time
    /// when the answer is read: an answer may have waited in its socket while the process was
    /// stopped.
    pub fn was_alive(&self, at: Mono) {
        self.confirmed.at.fetch_max(at.0, Ordering::Relaxed);
    }

    /// Whether the answer to a Watch is overdue, and the client does not know that the session is
    /// over.
    pub fn is_in_doubt(&self) -> bool {
        let silence = seam::now().since(Mono(self.confirmed.at.load(Ordering::Relaxed)));
        if guard!(WRITE_JOINS_EXPIRED_SESSION, silence > self.limits.keepalive + WATCH_ANSWER_TIME)
        {
            let state = self.state.lock();
            return !(state.ended || state.closed);
        }
        false
    }

    /// Waits until the session is not in doubt. Has no deadline of its own.
    pub(super) async fn end_doubt(self: &Arc<Session>) {
        if !self.is_in_doubt() {
            return;
        }
        mark!("waited for a session in doubt");
        let _asking = self.confirmed.asking.lock().await;
        let mut backoff = Backoff::constant(self.limits.retry_pause);
        while self.is_in_doubt() {
            self.keepalive().await;
            if self.is_in_doubt() {
                backoff.wait().await;
            }
        }
    }

    /// [`Session::writing`] as soon as the session is not in doubt. Fails with EIO at the operation
    /// deadline.
    pub async fn for_writing(self: &Arc<Session>) -> Result<NthSession, Errno> {
        if self.is_in_doubt() {
            let deadline = self.limits.operation_deadline;
            tokio::time::timeout(deadline, self.end_doubt()).await.map_err(|_| Errno::EIO)?;
        }
        Ok(self.writing())
    }
}
