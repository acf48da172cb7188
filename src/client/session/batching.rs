//! The batching delay: operations wait briefly, so that one batch carries many of them.

use super::Session;
use super::queue::Stream;
use std::sync::Arc;
use std::time::Duration;

/// How long the client gathers operations that no program waits for into one batch. Programs make
/// many small changes in a row, and the masters apply them in half the time if they come in large
/// batches.
const GATHERED_FOR: Duration = Duration::from_millis(3);

impl Session {
    /// Sends all queued operations at once.
    pub fn kick(self: &Arc<Session>) {
        self.hurry_on();
        self.go_on();
    }

    /// Sends all queued operations, perhaps together with others that come soon.
    pub fn go_on(self: &Arc<Session>) {
        let mut state = self.state.lock();
        if !state.queue.is_empty() {
            state.urgent = true;
            drop(state);
            self.start_stream();
        }
    }

    /// Ends the batching delay, because a program waits for an operation in the queue.
    pub fn hurry_on(&self) {
        self.hurry(&mut self.state.lock());
    }

    pub(super) fn hurry(&self, state: &mut Stream) {
        if !std::mem::replace(&mut state.hurried, true) {
            self.hurried.notify_waiters();
        }
    }

    /// Whether so many operations wait that there is no use in gathering more.
    pub(super) fn fills_batch(&self, state: &Stream) -> bool {
        state.queue.len() >= self.limits.batch_ops_max / 2
    }

    /// Waits a moment for more operations, unless a program waits for one that is queued.
    pub(super) async fn gather(&self) {
        if self.state.lock().is_patient() {
            self.pause_unless_hurried(GATHERED_FOR).await;
        }
    }

    /// Waits for this time, or until a program waits for an operation or a batch is full.
    pub async fn pause_unless_hurried(&self, time: Duration) {
        let hurried = self.hurried.notified();
        if !self.state.lock().hurried {
            _ = tokio::time::timeout(time, hurried).await;
        }
    }
}
