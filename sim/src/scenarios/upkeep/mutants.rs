//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    REPORT_RESTARTS_COMPARISON in [newest_chunk_lost 1]:
        "each full report is compared from the first chunk on";
    REPAIRS_BOUND_FOR_CLUSTER in [hundred_servers 1]:
        "the whole cluster runs as few repairs as one server may";
    HELD_LOG_IS_SHORT in [busy_group_catches_up 1]:
        "the leader keeps only 32 segments for a follower that gets a snapshot";
};
