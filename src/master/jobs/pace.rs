//! The limit of speed that rebalancing and the mover share, and how fast bytes really move.

use crate::Shared;
use crate::leadership::upkeep;
use mooseng_core::guard;
use mooseng_core::seam::{self, Mono};
use std::collections::VecDeque;
use std::time::Duration;

/// A rate is that of this time.
const WINDOW: Duration = Duration::from_secs(30);

/// The present limit, bytes per second.
pub(super) fn limit(shared: &Shared) -> u64 {
    let settings = upkeep(shared);
    settings.move_limit(shared.leader_state().beats.count(&shared.limits))
}

/// A chunk moves at full speed, and the next one waits until the limit has made up for it.
#[derive(Default)]
pub(crate) struct Pace {
    /// Bytes that have moved ahead of the limit. Below 0 it is what the limit allowed since the
    /// last round.
    debt: i128,
    at: Mono,
    pub meter: Meter,
}

/// The bytes of each of the last seconds.
#[derive(Default)]
pub(crate) struct Meter(VecDeque<(Mono, u64)>);

impl Meter {
    pub(crate) fn add(&mut self, bytes: u64) {
        let now = seam::now();
        self.0.retain(|(at, _)| now.since(*at) < WINDOW);
        match self.0.back_mut().filter(|(at, _)| now.since(*at).as_secs() == 0) {
            Some((_, sum)) => *sum += bytes,
            None => self.0.push_back((now, bytes)),
        }
    }

    pub(crate) fn bytes_per_second(&self) -> u64 {
        let now = seam::now();
        let recent = || self.0.iter().filter(|(at, _)| now.since(*at) < WINDOW);
        let ms = recent().next().map_or(0, |(at, _)| now.since(*at).as_millis() as u64);
        recent().map(|(_, bytes)| bytes).sum::<u64>().saturating_mul(1000) / ms.max(1000)
    }
}

impl Pace {
    /// Whether the next move may begin under this limit.
    pub(crate) fn is_open(&mut self, bytes_per_second: u64) -> bool {
        let earned = |time: Duration| {
            (u128::from(bytes_per_second) * time.as_micros() / 1_000_000).cast_signed()
        };
        let now = seam::now();
        let passed = now.since(std::mem::replace(&mut self.at, now));
        self.debt = (self.debt - earned(passed)).max(-earned(super::ROUND * 2));
        bytes_per_second > 0 && !guard!(MOVES_IGNORE_LIMIT, self.debt > 0)
    }

    /// A move of so many bytes begins.
    pub(crate) fn charge(&mut self, bytes: u64) {
        self.debt += i128::from(bytes);
        self.meter.add(bytes);
    }
}
