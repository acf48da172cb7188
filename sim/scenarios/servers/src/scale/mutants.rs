//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    BUSY_DIR_COUNTS_AS_SHARED in [busy_directory 4]:
        "a mount caches the names and times of a directory of which it shares only the permissions";
    BUSY_DIR_KEEPS_OLD_MODE in [busy_directory 4]:
        "the mounts that change a busy directory do not hear of its chmod";
    BUSY_SHARE_OF_OLD_MODE in [busy_directory 4]:
        "the leader shares the permissions of a busy directory that have changed while it answered";
    BUSY_LISTING_STAYS_CACHED in [busy_listing 4, exact_caches 200]:
        "the kernel keeps the listing of an open directory of which the mount shares only the permissions";
    SWEEP_COVERS_LATER_NAMES in [busy_directory 4]:
        "a mount that has once dropped a busy directory's names hears of no later removal";
    JUMPS_ARE_READ_AHEAD in [costs 9]:
        "short jumps forward count as a stream, and all between them is fetched";
    EACH_EXTENT_TAKES_A_CALL in [costs 9]:
        "the scan of an overwritten file makes a call for each extent";
    EACH_LOCK_TAKES_A_QUERY in [costs 9]:
        "each lock asks for the attributes of a file that has not changed";
    EACH_RECORD_TAKES_CALLS in [costs 9]:
        "records at a constant distance are not read ahead";
    OLD_FILES_CHANGE_ONE_BY_ONE in [costs 9]:
        "each change of an old file waits for a commit";
    BUSY_DIR_RECALLS_EACH_FILE in [costs 9]:
        "a mount keeps the leases of the files that it has made in a busy directory";
    STORM_IGNORES_OTHER_MOUNTS in [costs 9]:
        "a storm sends full batches while another mount waits behind them";
    STORM_IGNORES_OTHER_USERS in [costs 9]:
        "a storm fills the queue while another user of its mount waits behind it";
    SLOW_PORT_TAKEN_FOR_OWN in [costs 9]:
        "a writer stays with a server whose port is slow, although the others are fast";
    REMOVABLE_FILE_LINKED_EARLY in [raced_links 6]:
        "a link is answered early while another mount can remove the file";
    SYNCED_FILE_LINKED_EARLY in [tree_walks 6]:
        "the link of a synced file is answered early";
    LISTED_BLOCKS_NOT_CHECKED in [costs 9]:
        "blocks that were read as a list of ranges are used without a check of their CRCs";
    HALF_FILTER_PROVES_ABSENCE in [data_sets 20]:
        "a name counts as absent before the mount has read all names of its directory";
    FILTER_LACKS_OWN_NAMES in [data_sets 4]:
        "a name that a mount has made counts as absent once it is evicted";
    DELETED_SNAPSHOT_STAYS_SHARED in [data_sets 4]:
        "a mount does not hear that a snapshot which it has cached is deleted";
    COLD_OPEN_ASKS_TWICE in [data_sets 4]:
        "the lookup of a small file brings no extents, so its open asks the masters again";
    STREAM_KEEPS_ONE_CONNECTION in [fast_stream 1]:
        "one connection carries all bytes of a stream on a fast link";
    READERS_RESERVE_ROOM in [data_sets 4]:
        "mounts that only read use up the room for early answers";
    PARITY_SERVERS_REST in [striped_reads 4]:
        "reads wait for busy data shards while the servers of parity shards rest";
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
