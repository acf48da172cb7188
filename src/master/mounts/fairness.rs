//! Tells a mount when others wait for short batches. It then keeps its own batches short, so that a
//! storm of changes delays no other program much, and keeps its speed while it runs alone.

use mooseng_core::ids::SessionId;
use mooseng_core::seam::Mono;
use std::time::Duration;

/// A program probably waits for a batch of at most so many operations.
const SHORT_OPS: usize = 4;
/// A session counts as a neighbour for this long after such a batch.
const NEIGHBOUR_FOR: Duration = Duration::from_secs(1);

/// The last two sessions that have sent a short batch, newest first.
#[derive(Debug, Default)]
pub(crate) struct Neighbours([Option<ShortBatch>; 2]);

#[derive(Clone, Copy, Debug)]
struct ShortBatch {
    session: SessionId,
    at: Mono,
}

impl Neighbours {
    /// Records a batch with this number of operations.
    pub(super) fn add(&mut self, session: SessionId, ops: usize, now: Mono) {
        if ops > SHORT_OPS {
            return;
        }

        let before = self.0[0].replace(ShortBatch { session, at: now });
        if before.is_some_and(|it| it.session != session) {
            self.0[1] = before;
        }
    }

    /// Forgets a session that has ended, because it waits for nothing any more.
    pub(super) fn forget(&mut self, session: SessionId) {
        for batch in &mut self.0 {
            batch.take_if(|it| it.session == session);
        }
    }

    /// Whether another session than this one has lately sent a short batch.
    pub(super) fn any_beside(&self, session: SessionId, now: Mono) -> bool {
        self.0.iter().flatten().any(|it| it.session != session && now.since(it.at) < NEIGHBOUR_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ended_session_is_no_neighbour() {
        let [ended, staying, storming] = [1, 2, 3].map(SessionId);
        let now = Mono(1);
        let mut neighbours = Neighbours::default();
        neighbours.add(staying, 1, now);
        neighbours.add(ended, 1, now);

        neighbours.forget(ended);

        assert!(!neighbours.any_beside(staying, now));
        assert!(neighbours.any_beside(storming, now));
    }
}
