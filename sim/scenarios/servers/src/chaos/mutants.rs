//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    LOG_ACKED_BEFORE_FSYNC in [raft_chaos 20, wal_model 20]:
        "a master acknowledges log entries before their fsync";
    VOTE_GRANTED_BEFORE_FSYNC in [raft_chaos 20, wal_model 20]:
        "a master grants a vote before the vote is synced";
    VOTE_WRITTEN_AFTER_ENTRIES in [raft_chaos 20]:
        "a master writes its vote after log entries that wait for their turn";
    UNCOMMITTED_LOG_APPLIED in [raft_chaos 60, deposed_leader 20]:
        "a restarted master applies its whole log, committed or not";
    SNAPSHOT_INDEX_TOO_HIGH in [raft_chaos 20]:
        "a snapshot says that it holds one entry more than it does";
    SNAPSHOT_MEMBERSHIP_IGNORED in [damage_chaos 20, members_chaos 10]:
        "a master keeps its old membership after a snapshot";
    LOG_PURGED_BEYOND_CHECKPOINT in [raft_chaos 20]:
        "the log is purged beyond the durable checkpoint";
    DEPOSED_LEADER_ANSWERS_READS in [namespace_chaos 60, deposed_leader 20]:
        "a deposed leader answers reads without asking a majority";
    APPLY_READS_LOCAL_CLOCK in [raft_chaos 20, namespace_model 20]:
        "apply reads the machine's clock";
    WIPED_MASTER_KEEPS_NUMBER in [damage_chaos 50, members_chaos 10]:
        "a master whose directory was wiped comes back under its old number";
    CHUNK_ACKED_WITHOUT_FSYNC in [cluster_chaos 10]:
        "a chunkserver acknowledges a sync without fsync";
    BLOCK_CRC_NOT_CHECKED in [damage_chaos 60]:
        "a client uses blocks without checking their CRC";
    SCRUB_DAMAGE_NOT_REPORTED in [damage_chaos 60]:
        "a scrub finds damage and does not report it";
    OPERATION_APPLIED_TWICE in [raft_chaos 20, namespace_model 20, namespace_chaos 20]:
        "a repeated operation is applied twice";
    SNAPSHOT_OMITS_REPLIES in [raft_chaos 20]:
        "a snapshot leaves out the replies to earlier operations";
    APPEND_ERROR_SHOWN_AS_FULL in [damage_chaos 60]:
        "a chunkserver answers a failed append as if its disk were full";
    SILENCE_BY_WALL_CLOCK in [frame_chaos 60]:
        "a leader measures silence by the wall clock";
    UNANSWERED_DELETE_COUNTED in [members_chaos 60]:
        "a replica counts as deleted although its chunkserver did not answer";
    DELETED_ROW_REAPPEARS in [raft_chaos 20]:
        "a deleted row is read from the level below";
};
