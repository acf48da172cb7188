//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    CLONE_OPENS_WHOLE_CHUNK in [claims 40]:
        "the mounts of a clone can read the other files in the chunks of its source";
    TICKET_OPENS_FURTHER_RANGES in [claims 40]:
        "a chunkserver checks only the first range of a list against the ticket";
    HALF_CLONED_FILE_COUNTS in [claims 40]:
        "after an interruption the leader takes each file that a clone has for complete";
    VOLUME_RETURNS_WITH_OLDER_TRASH in [volume_removed_in_the_past 2, claims 60]:
        "a volume comes back from the trash with files that were removed before it";
    OLDER_VOLUME_RETURNS in [volume_removed_in_the_past 2]:
        "of two volumes that were removed at one path, the one with the later date comes back";
    VOLUME_MADE_IN_UNFINISHED_CLONE in [volume_in_clone 2]:
        "a volume can be made inside one that the leader still fills";
    SNAPSHOTS_GO_WITH_VOLUME in [claims 20]:
        "the removal of a volume deletes the snapshots that an administrator has taken";
    MANAGER_CLONES_ANY_VOLUME in [claims 20]:
        "a manager can clone a volume outside of its own";
    POD_GOES_BEFORE_ITS_FILES in [drained_nodes 20]:
        "a pod counts as gone while its closed files are only in its node's memory";
    EVICTED_MOUNT_GETS_PODS in [drained_nodes 20]:
        "a node that has lost a ReadWriteOnce claim gives new pods its useless mount";
};
