//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    REBUILD_COPIES_DAMAGE in [rotten_source 8]:
        "a rebuild copies damaged blocks";
    NEEDED_SERVER_REMOVED in [remove_lost_server 4]:
        "a chunkserver that chunks still need can be removed";
    SERVER_IDENTIFIED_BY_ADDRESS in [repair_target_replaced 8]:
        "the chunkserver at an address is taken for the one that was there before";
};
