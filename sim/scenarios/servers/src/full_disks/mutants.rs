//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    FULL_OVERLAY_WAITS_FOR_SPACE in [master_full_overlay 8]:
        "on a full disk, removals wait for a checkpoint that waits for free space";
    BLOCKED_CHECKPOINT_IS_NEVER_TRIED in [master_full_backlog 4]:
        "an idle master refuses new files while a checkpoint that would fit waits for more space";
    BRIEF_SHORTAGE_ENDS_SESSION in [master_full_backlog 8]:
        "a mount loses its early answers while a master waits for one checkpoint";
    PHANTOM_SPACE_COUNTS_AS_FREE in [master_full_early 8]:
        "a master keeps trusting a disk that reports more free space than it can allocate";
    MASTER_HOLDS_NO_HEADROOM in [master_quota 8]:
        "a master hits its disk quota with more pending changes than its reserve can hold";
    RAISED_QUOTA_GOES_UNNOTICED in [master_quota 8]:
        "a master does not notice that its disk quota was raised";
    SERVER_QUOTA_GOES_UNREPORTED in [servers_quota 8]:
        "a chunkserver at its quota reports free space, so the trash is not emptied";
    SERVER_QUOTA_STAYS_FULL in [servers_quota 4]:
        "a chunkserver at its quota does not notice that files were removed";
    QUOTA_FAILS_SERVER_DISK in [servers_quota 4]:
        "a disk counts as failed because its quota refuses to cut off a failed append";
    SERVER_KEEPS_NO_BALLAST in [quota_neighbour 2]:
        "a chunkserver cannot punch holes after another program has used up its quota";
    TRASH_EMPTIED_IN_VAIN in [quota_neighbour 2]:
        "the trash is emptied for chunkservers that cannot free any of it";
    FULL_DISK_MAKES_REPLICA_DAMAGED in [quota_neighbour 2]:
        "a chunkserver that starts without free space reports intact replicas as damaged";
    MASTER_KEEPS_NO_BALLAST in [follower_full 8]:
        "a master's checkpoints use up its quota, so that it cannot start again";
    FULL_FOLLOWER_KEEPS_ITS_TABLES in [follower_full 4]:
        "a full follower never catches up, because no snapshot fits beside its outdated tables";
    TABLES_DISCARDED_WITHOUT_MAJORITY in [follower_full 4]:
        "a full follower deletes its tables although only one other master has any";
    DISCARD_IS_TAKEN_FOR_DAMAGE in [follower_full 4]:
        "a follower that restarts after deleting its tables gives up its vote, or does not start";
    ENTRIES_ADMITTED_WITHOUT_ROOM in [full_follower_votes 12]:
        "a follower takes entries for which its log has no segment, and cannot vote while it waits for one";
    FULL_LEADER_KEEPS_LEADING in [leader_full 2]:
        "a leader with a full disk does not hand over to a master that has room";
    FULL_LEADER_REFUSES_AT_ONCE in [leader_full 6]:
        "a leader with a full disk refuses new files before it has tried to hand over";
    IDLENESS_WASTES_ROOM in [uneven_servers 4]:
        "new chunks go to idle servers although only the busy one has room for all of them";
};
