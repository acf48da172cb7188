//! The write-ahead log is crashed at every change of its disk. In `wal_faults` it runs on disks
//! that fail, and each of many bytes rots in turn (O8). [`crate::components::wal`] says what is
//! checked, and what is not.

use crate::components::wal::{self, crash_everywhere, failing_disk, rot_everywhere};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "wal_model",
    about: "the log crashed at every change of its disk",
    seeds: 4,
    limit: Duration::from_secs(60),
    must_count: &["crashes"],
    run: |seed| Box::pin(run(seed)),
};

pub const FAULTS: Scenario = Scenario {
    name: "wal_faults",
    about: "the log on disks that fail, and with one byte rotten, at many places in turn",
    must_count: &["errors", "refused"],
    run: |seed| Box::pin(faults(seed)),
    ..SCENARIO
};

fn or_fail<T>(report: Result<T, String>) -> T {
    report.unwrap_or_else(|error| violation(Oracle::ComponentModel, error))
}

async fn run(seed: u64) {
    let crashed = or_fail(crash_everywhere(seed, 60));
    stats::add("crashes", crashed.crashes);
    or_fail(wal::read_everywhere(seed, 300));
}

async fn faults(seed: u64) {
    for number in 0..5 {
        stats::add("errors", or_fail(failing_disk(seed * 1000 + number, 120)).errors);
    }
    stats::add("refused", or_fail(rot_everywhere(seed, 50, 13)).refused);
    for steps in [0, 3, 20, 50] {
        stats::add("refused", or_fail(wal::damage_after_stop(seed, steps)).refused);
    }
    or_fail(wal::fill_disk(seed));
    or_fail(wal::keep_files(seed));
}
