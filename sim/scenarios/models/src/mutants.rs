//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    RECORD_ACKED_BEFORE_FSYNC in [toy_journal 20]:
        "a server acknowledges a record before its fsync";
    TORN_RECORD_ACCEPTED in [wal_model 20]:
        "recovery accepts a torn record at the end of the log";
    DAMAGED_LOG_CUT_AS_TORN in [wal_faults 20]:
        "recovery cuts a damaged log as if its tail were torn";
    SEGMENT_NAME_NOT_SYNCED in [wal_model 20]:
        "a new log segment's name is not synced";
    UNUSED_PAGES_KEEP_THEIR_BLOCKS in [tables_unused_pages 8]:
        "on a full disk a checkpoint fails for ever, although most of the table file is unused";
    CHECKPOINT_BEFORE_FSYNC in [tables_model 6]:
        "a checkpoint is published before its fsync";
    CHUNK_FSYNC_ERROR_IGNORED in [store_model 20, damage_chaos 60]:
        "a chunkserver takes a failed fsync for a success";
    BLOCK_CRC_OMITS_POSITION in [store_model 20]:
        "a block's CRC does not cover which chunk and block it is";
    SEALED_AT_OWN_LENGTH in [store_model 20, damage_chaos 20]:
        "a replica is sealed at its own length instead of the committed one";
    ENDED_SESSION_ACCEPTED in [namespace_model 20, expired_session_writes 10]:
        "operations and extents of an ended session are accepted";
    PARITY_FROM_STALE_BUFFER in [erasure_model 20, everything 20]:
        "parity is computed from a stale buffer";
    REFERENCED_CHUNK_DELETED in [namespace_model 20]:
        "a chunk that files still refer to is deleted";
    DEAD_REPLICAS_COUNTED in [placement_model 20, damage_chaos 50]:
        "repair counts replicas on dead chunkservers";
    HOLE_ONE_BLOCK_TOO_LONG in [store_model 20, cluster_chaos 20]:
        "a punched hole is one block too long";
    FULL_DISK_LEAVES_HALF_APPEND in [store_model 20]:
        "an append that met a full disk leaves half of its bytes";
    SHARDS_SHARE_FAILURE_DOMAIN in [placement_model 20]:
        "two shards are placed in one failure domain";
    RENAME_KEEPS_OLD_NAME in [namespace_model 20, namespace_chaos 20]:
        "a rename adds the new name and leaves the old one";
    DIR_MOVED_INTO_OWN_SUBTREE in [namespace_model 20, namespace_chaos 20]:
        "a directory can be moved into its own subtree";
    LISTING_PAGES_OVERLAP in [namespace_model 20, namespace_chaos 20]:
        "two pages of a listing overlap by one entry";
    OPEN_FILE_PURGED in [namespace_model 20, namespace_chaos 20]:
        "a removed file's data is freed while a mount has it open";
    LOG_FSYNC_ERROR_IGNORED in [wal_faults 20, damage_chaos 60]:
        "a master takes a failed fsync of its log for a success";
    UNREADABLE_CRC_TABLE_EMPTY in [store_model 20]:
        "an unreadable CRC table counts as an empty one";
    VOTE_STORED_ONCE in [wal_faults 20]:
        "the vote is stored once instead of twice";
    HOLE_PUNCHED_BEFORE_MAP in [store_model 20]:
        "a hole is punched before the map of holes is durable";
    REBUILT_REPLICA_NOT_VERIFIED in [store_model 20]:
        "a rebuilt replica is not read back before its commit";
    TWO_CHANGES_SAME_MTIME in [namespace_model 20]:
        "two changes of a file's content in the same instant get the same mtime";
    BATCH_APPLIED_OUT_OF_ORDER in [namespace_model 20]:
        "a batch of a session is applied before an earlier one";
    REMOVED_FILE_ENDS_SESSION in [namespace_model 20]:
        "a session ends because another mount has removed a file that was being changed";
    SETCAP_BEFORE_COMMIT in [mounts_in_turns 200]:
        "the late commit of earlier writes removes new file capabilities";
    REMOVECAP_BEFORE_COMMIT in [capabilities 4]:
        "removexattr finds file capabilities that an earlier write has removed";
    EXCHANGE_IGNORES_HOLDER in [mounts_in_turns 200]:
        "an exchange renames a file that another mount holds";
};
