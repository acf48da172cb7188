//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    CACHED_BLOCK_NOT_CHECKED in [local_cache 4]:
        "a mount does not check the CRCs of blocks from the cache on its disk";
    MOUNT_POINT_BECOMES_SERVER in [unmounted_disks 2]:
        "a chunkserver that boots without its disk joins anew once the old one counts as dead";
    MOUNT_POINT_BECOMES_MASTER in [unmounted_disks 2]:
        "a master that boots without its disk takes over the vote";
    MOUNT_POINT_BECOMES_DISK in [bad_disks 7]: "the empty mount point of a missing disk becomes a new disk";
    MISSING_DISK_KEEPS_DELETED in [bad_disks 7]: "a server confirms the deletion of replicas on a missing disk";
    WIPED_DISK_LOOKS_FINE in [bad_disks 7]: "a probe does not look for the disk's files";
    IDLE_DISK_NOT_WRITTEN in [bad_disks 7]: "a probe writes nothing";
    FAILED_DISK_IS_NO_SOURCE in [bad_disks 7]: "the replicas of a read-only disk count as unreadable";
    DISK_REMOVED_WITH_REPLICAS in [bad_disks 7]: "a disk that has replicas is removed without force";
    NEW_DISK_STAYS_EMPTY in [bad_disks 7]: "replicas never move to an emptier disk of their server";
    FULL_SERVER_NOT_NAMED in [bad_disks 7]: "the status does not name a server without room";
    AILING_DISK_LOOKS_FINE in [ailing_disks 4]: "a disk that damages one replica after the other is not named";
    DAMAGED_COPIES_NOT_JOINED in [ailing_disks 4]: "a chunk whose replicas each have another bad block is never repaired";
    MACHINE_IS_NO_DOMAIN in [disk_duties 5]: "two servers of one machine get both copies of a chunk";
    SCRUB_STARTS_OVER in [disk_duties 5]: "a scrub begins anew at each start";
    DRAIN_BEGINS_WITHOUT_ROOM in [disk_duties 5]: "a drain that cannot fit begins without a word";
    DRAIN_TAKES_LAST_ROOM in [disk_duties 5]: "a drain fills the other servers to the brim";
    REPAIR_IGNORES_LIMIT in [disk_duties 5]: "repair is faster than its limit";
    DEATH_ENDS_SILENCE in [disk_duties 5]: "the events call a server's silence over when it is declared dead";
    REPLICA_ON_ANY_KIND in [tiers 2]: "a server puts a new replica on a disk of any kind";
    AGED_BYTES_KEEP_KIND in [tiers 2]: "bytes that are not converted stay on their first kind";
    READ_OUTRUNS_DISK_REPORT in [unreported_disks 4]:
        "a read uses up its attempts before the new server of a moved disk has reported it";
    SCARCE_KIND_KEEPS_SHARDS_TOGETHER in [moved_fast_disks 4]:
        "two shards stay on one server if no other server has their kind of disk";
};
