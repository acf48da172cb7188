//! The limit of speed that rebalancing and the mover share.

use crate::master::Shared;
use crate::master::leadership::upkeep;
use crate::seam::{self, Mono};

/// The present limit, bytes per second.
pub(super) fn limit(shared: &Shared) -> u64 {
    let settings = upkeep(shared);
    settings.move_limit(shared.leader_state().beats.count(&shared.limits))
}

/// A chunk moves at full speed, and the next one waits until the limit has made up for it.
#[derive(Default)]
pub(crate) struct Pace {
    /// Bytes that have moved ahead of the limit. Below 0 it is what the limit allowed since the last round.
    debt: i128,
    at: Mono,
}

impl Pace {
    /// Whether the next move may begin under this limit.
    pub(crate) fn is_open(&mut self, bytes_per_second: u64) -> bool {
        let earned = |time: std::time::Duration| {
            (u128::from(bytes_per_second) * time.as_micros() / 1_000_000).cast_signed()
        };
        let now = seam::now();
        let passed = now.since(std::mem::replace(&mut self.at, now));
        self.debt = (self.debt - earned(passed)).max(-earned(super::ROUND * 2));
        bytes_per_second > 0 && !crate::guard!(MOVES_IGNORE_LIMIT, self.debt > 0)
    }

    /// A move of so many bytes begins.
    pub(crate) fn charge(&mut self, bytes: u64) {
        self.debt += i128::from(bytes);
    }
}
