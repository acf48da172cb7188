//! New processes take the mounts over again and again, while the programs of four other scenarios
//! work through their faults. The seed chooses which.
//!
//! Checked: all that those scenarios check, for a takeover excuses nothing. Not checked: the crash
//! of a mount, which a test with real mounts has; faults of disks (`everything`).

use super::{descriptors, exact_caches, leases, locks};
use mooseng_sim_support::calm_day::{CalmDay, Twist};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "takeovers",
    about: "new processes take mounts over while programs write, map and lock their files",
    seeds: 16,
    limit: Duration::from_secs(900),
    must_count: &[stats::TAKEOVERS, "locks taken over", "waits for a lock sent again"],
    run: |seed| Box::pin(run(seed, CalmDay::takeovers)),
};

pub const FAILED: Scenario = Scenario {
    name: "failed_takeovers",
    about: "the same, and half of the successors end after the handover",
    seeds: 4,
    must_count: &[stats::TAKEN_BACK],
    run: |seed| Box::pin(run(seed, CalmDay::failed_takeovers)),
    ..SCENARIO
};

async fn run(seed: u64, takeovers: Twist) {
    match seed % 4 {
        0 => descriptors::run(seed, takeovers).await,
        1 => locks::run(seed, takeovers).await,
        2 => leases::run(seed, takeovers).await,
        _ => exact_caches::run(seed, takeovers).await,
    }
}
