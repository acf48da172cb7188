//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    M01 in [raft_chaos 20, wal_model 20]:
        "a master acknowledges log entries before their fsync";
    M02 in [raft_chaos 20, wal_model 20]:
        "a master grants a vote before the vote is synced";
    M03 in [raft_chaos 20]:
        "a master writes its vote after log entries that wait for their turn";
    M08 in [raft_chaos 60, deposed_leader 20]:
        "a restarted master applies its whole log, committed or not";
    M13 in [raft_chaos 20]:
        "a snapshot says that it holds one entry more than it does";
    M14 in [damage_chaos 20, members_chaos 10]:
        "a master keeps its old membership after a snapshot";
    M15 in [raft_chaos 20]:
        "the log is purged beyond the durable checkpoint";
    M16 in [namespace_chaos 60, deposed_leader 20]:
        "a deposed leader answers reads without asking a majority";
    M19 in [raft_chaos 20, namespace_model 20]:
        "apply reads the machine's clock";
    M20 in [damage_chaos 50, members_chaos 10]:
        "a master whose directory was wiped comes back under its old number";
    M21 in [cluster_chaos 10]:
        "a chunkserver acknowledges a sync without fsync";
    M23 in [damage_chaos 60]:
        "a client uses blocks without checking their CRC";
    M28 in [erasure_chaos 30]:
        "a client takes one shard of a chunk for another";
    M32 in [damage_chaos 60]:
        "a scrub finds damage and does not report it";
    M39 in [raft_chaos 20, namespace_model 20, namespace_chaos 20]:
        "a repeated operation is applied twice";
    M40 in [raft_chaos 20]:
        "a snapshot leaves out the replies to earlier operations";
    HALF in [damage_chaos 60]:
        "a chunkserver answers a failed append as if its disk were full";
    WALL in [frame_chaos 60]:
        "a leader measures silence by the wall clock";
    STRAY in [members_chaos 60]:
        "a replica counts as deleted although its chunkserver did not answer";
    UNDEAD in [raft_chaos 20]:
        "a deleted row is read from the level below";
};
