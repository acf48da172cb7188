//! A session that the masters have not confirmed for a while may be over without the client
//! knowing, for example after the machine has slept. What the client gave to that session would be
//! lost with it. So new bytes and operations wait until the masters have said whether the session
//! lives.

use super::Session;
use crate::cause::{Cause, Wait};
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

    /// Whether the answer to a Watch is overdue, and the client has not given the session up.
    pub fn is_in_doubt(&self) -> bool {
        let silence = seam::now().since(Mono(self.confirmed.at.load(Ordering::Relaxed)));
        if guard!(WRITE_JOINS_EXPIRED_SESSION, silence > self.limits.keepalive + WATCH_ANSWER_TIME)
        {
            let state = self.state.lock();
            return !(state.ended || state.closed);
        }
        false
    }

    /// Waits until the masters have said whether the session lives. Has no deadline of its own.
    pub(super) async fn await_verdict(self: &Arc<Session>) {
        let is_open = || self.is_in_doubt() && !self.state.lock().has_lapsed;
        if !is_open() {
            return;
        }
        mark!("waited for a session in doubt");
        let _asking = self.confirmed.asking.lock().await;
        let mut backoff = Backoff::constant(self.limits.retry_pause);
        while is_open() {
            self.keepalive().await;
            if is_open() {
                backoff.wait().await;
            }
        }
    }

    /// Waits until the session is not in doubt, which includes the attempt to resume it.
    async fn end_doubt(self: &Arc<Session>) {
        self.await_verdict().await;
        loop {
            let progress = self.progress.notified();
            if !(self.is_in_doubt() && self.state.lock().has_lapsed) {
                return;
            }
            progress.await;
        }
    }

    /// [`Session::writing`] as soon as the session is not in doubt. Fails with EIO at the operation
    /// deadline.
    pub async fn for_writing(self: &Arc<Session>) -> Result<NthSession, Errno> {
        if self.is_in_doubt() {
            let deadline = self.limits.operation_deadline;
            tokio::time::timeout(deadline, self.end_doubt())
                .await
                .map_err(|_| Cause::Timeout(Wait::Session))?;
        }
        Ok(self.writing())
    }
}
