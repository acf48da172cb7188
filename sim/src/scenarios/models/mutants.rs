//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    NOSYNC in [toy_journal 20]:
        "a server acknowledges a record before its fsync";
    M09 in [wal_model 20]:
        "recovery accepts a torn record at the end of the log";
    M10 in [wal_faults 20]:
        "recovery cuts a damaged log as if its tail were torn";
    M11 in [wal_model 20]:
        "a new log segment's name is not synced";
    M12 in [tables_model 6]:
        "a checkpoint is published before its fsync";
    M22 in [store_model 20, damage_chaos 60]:
        "a chunkserver takes a failed fsync for a success";
    M24 in [store_model 20]:
        "a block's CRC does not cover which chunk and block it is";
    M25 in [store_model 20, damage_chaos 20]:
        "a replica is sealed at its own length instead of the committed one";
    M26 in [namespace_model 20, expired_session_writes 10]:
        "operations and extents of an ended session are accepted";
    M27 in [erasure_model 20, erasure_chaos 20]:
        "parity is computed from a stale buffer";
    M29 in [namespace_model 20]:
        "a chunk that files still refer to is deleted";
    M30 in [placement_model 20, damage_chaos 50]:
        "repair counts replicas on dead chunkservers";
    M33 in [store_model 20, cluster_chaos 20]:
        "a punched hole is one block too long";
    M34 in [store_model 20]:
        "an append that met a full disk leaves half of its bytes";
    M35 in [placement_model 20]:
        "two shards are placed in one failure domain";
    M43 in [namespace_model 20, namespace_chaos 20]:
        "a rename adds the new name and leaves the old one";
    M44 in [namespace_model 20, namespace_chaos 20]:
        "a directory can be moved into its own subtree";
    M45 in [namespace_model 20, namespace_chaos 20]:
        "two pages of a listing overlap by one entry";
    M47 in [namespace_model 20, namespace_chaos 20]:
        "a removed file's data is freed while a mount has it open";
    LOGEIO in [wal_faults 20, damage_chaos 60]:
        "a master takes a failed fsync of its log for a success";
    TABLE in [store_model 20]:
        "an unreadable CRC table counts as an empty one";
    ONCE in [wal_faults 20]:
        "the vote is stored once instead of twice";
    UNMAPPED in [store_model 20]:
        "a hole is punched before the map of holes is durable";
    UNPROVEN in [store_model 20]:
        "a rebuilt replica is not read back before its commit";
    TWINS in [namespace_model 20]:
        "two changes of a file's content in the same instant get the same mtime";
    GAP in [namespace_model 20]:
        "a batch of a session is applied before an earlier one";
    TOUCHY in [namespace_model 20]:
        "a session ends because another mount has removed a file that was being changed";
};
