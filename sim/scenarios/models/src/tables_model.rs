//! The table file is crashed at every change of its disk. It also runs on disks that fail, fill up,
//! misdirect writes and rot (O8). [`crate::components::tables`] says what is checked, and what is not.

use crate::components::tables::{
    bad_disk, crash_everywhere, full_everywhere, full_for_long, full_with_unused_pages,
    read_for_long,
};
use mooseng_core::marks;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "tables_model",
    about: "the table file crashed at every change of its disk, and on disks that fail and rot",
    seeds: 2,
    limit: Duration::from_secs(60),
    must_count: &[
        "crashes",
        "recovered forward",
        "refused",
        "refused for space",
        "readers in the way",
        "table file spoiled by a full disk",
        "table file left to older readers",
        "table file not written anew, the disk is full",
        "table file written anew",
        "table slots differ at open",
        "table block refused",
    ],
    run: |seed| Box::pin(run(seed)),
};

pub const UNUSED_PAGES: Scenario = Scenario {
    name: "tables_unused_pages",
    about: "checkpoints on a full disk need the unused pages of the table file",
    seeds: 8,
    must_count: &[RECLAIMED],
    run: |seed| Box::pin(run_with_unused_pages(seed)),
    ..SCENARIO
};

const RECLAIMED: &str = "unused table pages returned to the disk";

async fn run_with_unused_pages(seed: u64) {
    full_with_unused_pages(seed).unwrap_or_else(|error| violation(Oracle::ComponentModel, error));
    stats::add(RECLAIMED, marks::hits().get(RECLAIMED).copied().unwrap_or(0));
}

async fn run(seed: u64) {
    let report =
        crash_everywhere(seed, 70).unwrap_or_else(|error| violation(Oracle::ComponentModel, error));
    stats::add("crashes", report.crashes);
    stats::add("recovered forward", report.went_forward);
    let refused =
        full_everywhere(seed, 70).unwrap_or_else(|error| violation(Oracle::ComponentModel, error));
    stats::add("refused for space", refused);
    full_for_long(seed).unwrap_or_else(|error| violation(Oracle::ComponentModel, error));
    let in_the_way =
        read_for_long(seed).unwrap_or_else(|error| violation(Oracle::ComponentModel, error));
    stats::add("readers in the way", in_the_way);
    for number in 0..15 {
        let report = bad_disk(seed * 1000 + number, 150);
        stats::add(
            "refused",
            report.unwrap_or_else(|error| violation(Oracle::ComponentModel, error)).refusals,
        );
    }
    for (mark, hits) in marks::hits() {
        if mark.starts_with("table") {
            stats::add(mark, hits);
        }
    }
}
