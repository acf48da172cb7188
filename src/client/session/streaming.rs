//! The task that sends a session's operations to the masters.

use super::{Next, Session};
use mooseng_core::seam;
use std::pin::pin;
use std::sync::Arc;

impl Session {
    /// Starts the stream unless it is running. The stream begins on the caller's thread, so that a
    /// new operation is sent without waiting for another thread to wake.
    pub(super) fn start_stream(self: &Arc<Session>) {
        if !std::mem::replace(&mut self.state.lock().streaming, true) {
            self.runtime.spawn_eager(self.clone().stream());
        }
    }

    /// Sends batches until no caller waits for an operation in the queue.
    pub(super) async fn stream(self: Arc<Session>) {
        if let Err(panic) = seam::contain(pin!(self.send_batches())).await {
            tracing::error!(%panic, "this client can no longer make changes: restart it");
            Box::pin(self.abort()).await;
        }
    }

    async fn send_batches(self: &Arc<Session>) {
        loop {
            self.gather().await;
            if !self.state.lock().queue.is_empty() {
                self.await_verdict().await;
            }
            match self.next() {
                Next::Batch(batch) => self.send(batch).await,
                Next::Resume => _ = Box::pin(self.resume(None)).await,
                Next::Reopen if self.reopen().await => {}
                Next::Reopen | Next::End => break,
                Next::Rest => return,
            }
        }
        let rest = self.state.lock().shut();
        self.fail_unsent(rest);
    }

    /// Ends the session for good after a panic. The stream cannot start again, because it is unknown
    /// which operations were dropped with it.
    async fn abort(self: &Arc<Session>) {
        {
            let mut state = self.state.lock();
            state.streaming = true;
            // No operation counts as ended from now on, so no fsync reports a dropped one as durable.
            state.sending = Some(0);
        }
        self.expire(self.current().nth);
        self.close();
        let rest = self.state.lock().shut();
        self.fail_unsent(rest);

        // Other clients must not wait for the session's locks and leases.
        let _ = self.end(seam::now() + self.limits.retry_pause_max).await;
    }
}
