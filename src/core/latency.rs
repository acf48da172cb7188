//! Counts how long calls take, for the metrics of the daemons.

use crate::seam::{self, Mono};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Upper ends of the buckets, microseconds. One more bucket takes all longer calls.
pub const BOUNDS_US: [u64; 11] =
    [100, 300, 1_000, 3_000, 10_000, 30_000, 100_000, 300_000, 1_000_000, 3_000_000, 10_000_000];

/// A histogram that threads share.
#[derive(Debug, Default)]
pub struct Latency {
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

/// A [`Latency`] at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// Calls in each bucket alone.
    pub buckets: [u64; BOUNDS_US.len() + 1],
    /// The time of all calls, microseconds.
    pub sum_us: u64,
}

impl Latency {
    /// Counts a call that began at this time and has just ended.
    pub fn ended(&self, began: Mono) {
        let us = seam::now().since(began).as_micros() as u64;
        self.buckets[BOUNDS_US.partition_point(|bound| *bound < us)].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(us, Relaxed);
    }

    /// The counts so far.
    pub fn histogram(&self) -> Histogram {
        let buckets = self.buckets.each_ref().map(|bucket| bucket.load(Relaxed));
        Histogram { buckets, sum_us: self.sum_us.load(Relaxed) }
    }
}
