//! New processes take the mounts over again and again, while the programs of four other scenarios
//! work through their faults. The seed chooses which.
//!
//! Checked: all that those scenarios check, for a takeover excuses nothing. Not checked: the crash
//! of a mount, which a test with real mounts has; faults of disks (`everything`).

use super::{descriptors, exact_caches, leases, locks};
use crate::harness::Scenario;
use crate::scenarios::support::calm_day::CalmDay;
use crate::stats;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "takeovers",
    about: "new processes take mounts over while programs write, map and lock their files",
    seeds: 16,
    limit: Duration::from_secs(900),
    must_count: &[stats::TAKEOVERS, "locks taken over", "waits for a lock sent again"],
    run: |seed| match seed % 4 {
        0 => Box::pin(descriptors::run(seed, CalmDay::takeovers)),
        1 => Box::pin(locks::run(seed, CalmDay::takeovers)),
        2 => Box::pin(leases::run(seed, CalmDay::takeovers)),
        _ => Box::pin(exact_caches::run(seed, CalmDay::takeovers)),
    },
};
