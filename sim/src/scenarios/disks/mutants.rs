//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    CACHED_BLOCK_NOT_CHECKED in [local_cache 4]:
        "a mount does not check the CRCs of blocks from the cache on its disk";
    MOUNT_POINT_BECOMES_SERVER in [unmounted_disks 2]:
        "a chunkserver that boots without its disk joins anew once the old one counts as dead";
    MOUNT_POINT_BECOMES_MASTER in [unmounted_disks 2]:
        "a master that boots without its disk takes over the vote";
};
