//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    M31 in [rotten_source 8]:
        "a rebuild copies damaged blocks";
    FORSAKEN in [remove_lost_server 4]:
        "a chunkserver that chunks still need can be removed";
    STANDIN in [repair_target_replaced 8]:
        "the chunkserver at an address is taken for the one that was there before";
};
