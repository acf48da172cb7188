//! Keeps a storm of early answers from delaying other programs.
//!
//! A program that waits for the masters waits behind this mount's whole queue, or on another mount
//! behind one of its batches. So while such programs exist, the queue takes only as many early
//! answers as the masters apply well within a round trip. Further operations wait for their results,
//! which slows the storm down. A storm that runs alone fills the whole queue.

use mooseng_core::pb::BatchReply;
use mooseng_core::seam::Mono;
use mooseng_core::{fault, guard, mark, shrunk};
use std::time::Duration;

/// The queue stays short for this long after another program has waited.
const YIELDS_FOR: Duration = Duration::from_secs(1);
/// Each part of a round trip of this length allows one early answer.
const TIME_PER_OPERATION: Duration = Duration::from_micros(100);
/// The queue takes so many early answers in any case, and no more while the round trip is unknown.
const OPERATIONS_MIN: usize = 8;
/// The time of a batch of at most so many operations counts as the round trip, for [`YIELDS_FOR`].
const SHORT_BATCH_OPS: usize = 32;

/// What a stream knows of the programs that it may delay.
#[derive(Debug, Default)]
pub struct Fairness {
    yields_until: Mono,
    /// The time that the last short batch took, and when it ended.
    round_trip: Option<(Duration, Mono)>,
    /// The user of the latest early answer, and when it was given.
    latest: Option<(u32, Mono)>,
}

impl Fairness {
    /// Records the answer to a batch, which may say that other mounts wait too.
    pub fn answered(&mut self, reply: &BatchReply, asked: Mono, now: Mono) {
        if reply.results.len() <= shrunk!(SHORT_BATCH_OPS) {
            self.round_trip = Some((now.since(asked), now));
        }
        if guard!(STORM_IGNORES_OTHER_MOUNTS, reply.has_neighbours) {
            self.yields_until = now + YIELDS_FOR;
        }
    }

    /// Records an operation of this user, whether it `is_early` or waits.
    pub fn submitted(&mut self, user: Option<u32>, is_early: bool, now: Mono) {
        let Some(user) = user else { return };
        let is_other = |(latest, at): (u32, Mono)| latest != user && now.since(at) < YIELDS_FOR;
        if guard!(STORM_IGNORES_OTHER_USERS, self.latest.is_some_and(is_other)) {
            self.yields_until = now + YIELDS_FOR;
        }
        if is_early {
            self.latest = Some((user, now));
        }
    }

    /// Whether a queue of this length has room for another early answer.
    pub fn allows_early(&self, queued: usize, now: Mono) -> bool {
        let recent = self.round_trip.filter(|(_, at)| now.since(*at) < YIELDS_FOR);
        let most = recent.map_or(0, |(time, _)| time.as_micros() / TIME_PER_OPERATION.as_micros())
            as usize;
        let is_storm = || queued >= most.max(OPERATIONS_MIN) || fault!("client: taken for a storm");
        let yields = now < self.yields_until && is_storm();
        if yields {
            mark!("storm yields to other programs");
        }
        !yields
    }
}
