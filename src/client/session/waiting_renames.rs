//! Renames in the stream that wait for the data of their files (invariant B5).

use super::{Batch, Lost, Session};
use mooseng_core::mark;
use mooseng_core::pb::OpResult;
use std::sync::Arc;

impl Session {
    /// Whether the rename at this place holds up the stream, because its data is missing.
    pub fn is_held_up_at(&self, place: u64) -> bool {
        self.state.lock().queue.front().is_some_and(|first| first.waits && first.place == place)
    }

    /// The data that the rename at this place waits for is committed.
    pub fn data_committed(self: &Arc<Session>, place: u64) {
        self.state.lock().let_go(place);
        self.go_on();
    }

    /// The data that the rename at this place waits for is lost. Drops the rename and the later
    /// operations that depend on it. The session, its locks and the data of other files stay.
    pub async fn data_lost(self: Arc<Session>, place: u64) {
        let dropped = loop {
            let progress = self.progress.notified();
            {
                let mut state = self.state.lock();
                if state.has_ended(place) {
                    return;
                }
                if let Some(dropped) = state.drop_from(place) {
                    break dropped;
                }
            }
            // The rename was sent together with the last commit, and returns to the queue if that
            // commit fails.
            progress.await;
        };
        let operations = dropped.len();
        tracing::error!(
            operations,
            "the data of a renamed file was lost, along with all later operations"
        );
        self.lose(dropped, Lost::GivenUp);
        self.state.lock().losing = None;
        self.progress.notify_waiters();
        self.kick();
    }

    /// If a commit that a rename needs has failed, the masters have refused the rest of the batch.
    /// Puts the refused operations back into the queue.
    pub(super) fn take_back_refused(&self, batch: &mut Batch, results: &[OpResult]) {
        let mut answered = batch.entries.iter().zip(results);
        let failed = answered.position(|(entry, result)| entry.needed && result.errno != 0);
        let Some(failed) = failed else { return };
        let refused = batch.entries.split_off(failed + 1);
        if refused.is_empty() {
            return;
        }
        mark!("operations refused with the data that a rename needs");
        let mut state = self.state.lock();
        if state.ended || state.current.nth != batch.nth {
            drop(state);
            return self.lose(refused, Lost::Expired);
        }
        refused.into_iter().rev().for_each(|entry| state.queue.push_front(entry));
        state.urgent = true;
    }
}
