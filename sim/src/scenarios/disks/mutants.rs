//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    CACHED_BLOCK_NOT_CHECKED in [local_cache 4]:
        "a mount does not check the CRCs of blocks from the cache on its disk";
};
