//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    FULL_OVERLAY_WAITS_FOR_SPACE in [master_full 9]:
        "on a full disk, removals wait for a checkpoint that waits for free space";
};
