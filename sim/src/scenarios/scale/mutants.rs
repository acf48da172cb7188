//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    MOUNT_KEEPS_TWO_LANES in [many_servers 8]:
        "a mount writes two chunks at a time, however many servers there are";
    STREAM_CHANGES_LANES in [many_servers 8]:
        "each flight of a stream takes any lane";
    STREAM_LEAVES_SERVERS_IDLE in [many_servers 8]:
        "no lane helps a stream although servers are idle";
    LANES_SHARE_SERVERS in [many_servers 8]:
        "the leader ignores which servers a writer keeps busy";
    READER_KEEPS_ONE_WINDOW in [many_servers 8]:
        "a stream is read ahead as little from many servers as from three";
    READS_USE_ONE_COPY in [many_servers 8]:
        "all reads of a chunk wait for the same server";
    DISK_SYNCS_IN_TURN in [many_servers 8]:
        "a disk changes one replica at a time";
    WATCH_TELLS_OLD_TERMS in [quotas 8]:
        "the leader tells a mount the quota, the trash and the life of its session as they were at its first call";
    REPORTS_LIST_ALL_REPLICAS in [many_replicas 1]:
        "a new leader has each server list all its replicas";
    CENSUS_SKIPS_SILENT_SERVERS in [many_replicas 1]:
        "a large cluster counts the chunks of a silent server as whole";
    CROWDED_LINK_TAKEN_FOR_SLOW in [many_writers 2]:
        "a writer gives its chunk up when a crowded link delays one call";
    MOVES_WAIT_FOR_ALL_SERVERS in [many_movers 1]:
        "one silent server stops the moves of a cluster of any size";
    MOVER_RUNS_ONE_JOB in [many_movers 1]:
        "one chunkserver at a time copies for the mover";
    PREFETCH_READS_ANY_PAGES in [cold_tables 1]:
        "the third lookup in a directory reads a page of the tables for each subdirectory";
    APPLY_READS_COLD_PAGES in [cold_tables 1]:
        "the master's thread waits for the disk while it applies a command";
    SNAPSHOT_BEGINS_ANEW in [interrupted_snapshot 3]:
        "a follower that restarts during a snapshot needs all of it again";
    DIGEST_HIDES_DAMAGE in [shortcuts 3]:
        "a damaged replica has the digest of a good one";
    DIGEST_HIDES_RECOVERED_REPLICA in [shortcuts 6]:
        "no report lists a replica that counts as bad and is good again";
    PACKED_NAME_OUTLIVES_REMOVAL in [shortcuts 6]:
        "a mount's own changes miss the names of a packed listing";
    COOKIE_KEEPS_OLD_INODE in [shortcuts 3]:
        "a name that a rename has replaced is listed with its former inode";
    COPY_NOT_SYNCED in [shortcuts 3]:
        "the mover commits bytes that their chunkservers have not synced";
};
