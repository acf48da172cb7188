//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    READ_WAITS_FOR_SLOW_SERVER in [slow_server 4]:
        "a read waits for a slow server although another one has the bytes";
    QUEUED_CALL_TIMES_OUT in [slow_mount_links 20]:
        "a mount takes live servers for dead while its pings wait behind its own bytes";
    DATA_SHARD_FETCHED_TWICE in [slow_mount_links 20]:
        "a read fetches its data shards once more to compute a lost one";
    WRITER_WAITS_FOR_SLOW_SERVER in [slow_server 4]:
        "a writer keeps a chunk whose server holds it up";
    BUSY_DISKS_HIDE_STOPPED_SERVER in [slow_server 8]:
        "a writer waits for a stopped server four times as long as for a busy disk";
    REPEAT_TAKES_SECOND_DISK in [doubled_frames 4, everything 100]:
        "a repeated first append or rebuild puts its replica on a second disk of the server";
    OLD_COPY_OF_LEADER_ACCEPTED in [cloned_leader 4]:
        "followers accept an old copy of the leader that they have just lost";
    SHARD_COMPUTED_FROM_SLOW_SERVER in [two_slow_servers 4]:
        "a read computes a slow server's shard even if that needs another slow server";
};
