//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    REPORT_RESTARTS_COMPARISON in [newest_chunk_lost 1]:
        "each full report is compared from the first chunk on";
    REPAIRS_BOUND_FOR_CLUSTER in [hundred_servers 1]:
        "the whole cluster runs as few repairs as one server may";
    HELD_LOG_IS_SHORT in [busy_group_catches_up 1]:
        "the leader keeps only 32 segments for a follower that gets a snapshot";
    DAEMON_STOPS_AT_ONCE in [power_off 6]:
        "the first two hosts of a power-off take the quorum away from the third";
    STOPPING_HOST_NOT_AWAITED in [power_off 6]:
        "servers stop after one flush, although a stopping host still has its mount";
    LATE_HOST_DECLARED_DEAD in [power_off 6]:
        "a host that boots late after a power-off is declared dead";
    DELETION_IGNORES_DELAY in [restored 4]:
        "a chunk without references is deleted before the delay is over";
    PUNCH_IGNORES_DELAY in [restored 4]:
        "holes are freed before the delay is over";
    RESTORE_DELETES_AT_ONCE in [restored 4]:
        "a restored cluster writes and deletes before the restore is finished";
    RESTORE_CUTS_OPEN_CHUNKS in [restored 8]:
        "a restored master seals replicas at the backup's length before the restore is finished";
    RESTORE_ENDS_WITHOUT_REPORTS in [restored 4]:
        "a restore can be finished although chunkservers have not reported";
    MOVED_REPLICA_NOT_INHERITED in [restored 8]:
        "a replica that has moved since the backup does not count";
    NEW_HOLES_PROLONG_DELAY in [delayed_freeing 1]:
        "new holes of a chunk begin the delay of the older ones anew";
    DELAY_FILLS_DISKS in [delayed_freeing 1]:
        "bytes wait for the delay although their disks are full";
    MOVES_IGNORE_LIMIT in [rebalanced 4]:
        "replicas move at full speed under any limit";
    BALANCE_CROWDS_RACK in [rebalanced 4]:
        "a replica moves into the rack of the other one";
    MOVE_FORGETS_OFFSET in [converted 2]:
        "each reference of a run is pointed at the run's first bytes";
    MOVE_BEFORE_COPIES in [compacted 3]:
        "references move to a chunk that has no copy in the other region yet";
    READ_FORGETS_ONE_CHUNK in [converted 2]:
        "a read asks for the extents anew once for each chunk that has gone";
    DONOR_ENDS_CONVERSION in [mover_thrift 4]:
        "a conversion counts as done although some of its bytes lie in a chunk that the mover has just filled";
    LATE_BYTES_STAY_UNCONVERTED in [mover_thrift 4]:
        "bytes that a mount commits long after the request for conversion stay in the old class";
    AGED_BYTES_GO_BACK in [converted 2]:
        "bytes that were converted for their age count as young, and are converted back";
    TRASH_FORGETS_CLOSED_PARENT in [trashed 1]:
        "a name in the trash does not record the closed directories above its own";
    HISTORY_IGNORES_WRITERS in [servers_full_then_freed 4]:
        "the trash stays although a writer finds the servers full";
    HISTORY_GOES_FOR_NOTHING in [history_gives_way 4]:
        "a name leaves the trash for room although a clone keeps its bytes";
    WRITE_IGNORES_QUOTA in [quotas 4]:
        "a write to a full volume succeeds, and only its close fails";
    MOVED_DIRECTORY_LEAVES_SUM in [quotas 4]:
        "a directory that moves leaves its sum in its old parent";
    WRITE_JOINS_PROMISED_BYTES in [allowances 4]:
        "a quota refuses the bytes of a closed file together with those of a later write";
    PROMISED_ROOM_IS_FREE in [quotas 8]:
        "a commit takes the room that another mount's allowance has";
    EARLY_ANSWER_WITHOUT_ALLOWANCE in [quotas 2]:
        "a mount answers creates and closes early although a quota may refuse them";
    NEW_QUOTA_BREAKS_PROMISES in [quotas 8]:
        "a new quota refuses what mounts have answered before they knew of it";
    DELETIONS_BOUND_FOR_CLUSTER in [hundred_servers 1]:
        "a hundred servers delete no more chunks in a second than eight";
    TIME_STAYS_AHEAD in [clock_jump 2]: "commands keep a time from which the clock was set back";
    CHANGED_FILE_STAYS_AHEAD in [clock_jump 2]: "an inode that was changed under a wrong clock keeps that time";
    JUMP_COUNTS_AS_TIME in [clock_jump 2]: "a jump of the clock ends the delay of freeing";
    NEXT_LEADER_TRUSTS_JUMP in [clock_jump 8]: "a new leader does not know that the clock has jumped just now";
    JUMP_THINS_SNAPSHOTS in [clock_jump 2]: "a snapshot under a wrong clock displaces a scheduled one";
    UNCOUNTED_INODE_IS_BOOKED in [owner_quotas 40]:
        "a file that changes while the leader counts for users counts twice";
    OWNERS_PROMISED_ROOM_IS_FREE in [owner_quotas 40]:
        "a user's write takes room that another mount has promised to the same user";
    CHOWN_LEAVES_USE in [owner_quotas 10]:
        "a file still counts for its former owner";
    CHOWN_OVERTAKES_PROMISED_BYTES in [owner_quotas 60]:
        "the quota of a file's new owner refuses bytes whose close has succeeded";
    OLD_PROMISE_TAKES_NEW_ALLOWANCE in [quota_lowered 20]:
        "bytes from before a quota use up an allowance that the mount then promises again";
};
