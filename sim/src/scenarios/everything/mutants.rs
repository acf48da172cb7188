//! The planted bugs that are hunted first in the scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    DONOR_COUNTS_IN_QUOTA in [everything 4]:
        "the mover's copy of some bytes counts in the quota of their volume";
    RUNNING_LOG_SYNC_COUNTS in [everything 10]:
        "a master counts its log as synced while another thread still syncs it";
    TRASH_EXPIRES_NEW_NAMES in [everything 4]:
        "once the trash has been in use for its time, each mark lets all its names expire";
    SNAPSHOT_SHOWS_LATER_ROWS in [everything 12]:
        "a snapshot shows rows that were written before the next one";
    PAST_EXTENT_HAS_NO_REFERENCE in [everything 12]:
        "bytes that only a snapshot shows count as garbage";
    PURGE_NEVER_HANDS_ON in [everything 12]:
        "deleting a snapshot drops rows that an older one shows";
    SNAPSHOT_WAITS_FOR_NO_MOUNT in [everything 12]:
        "a snapshot is taken before the mounts have committed their changes";
    MOVE_HIDES_EXTENT_FROM_SNAPSHOTS in [everything 12]:
        "a moved extent counts as written after all snapshots";
};
