//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    FAILED_SYNC_NOT_REPORTED in [servers_fail 20]:
        "a chunk whose sync failed is not reported to the masters";
    CLOSE_HIDES_ERROR_FROM_FSYNC in [error_reporting 8]:
        "fsync succeeds after a failed write-back that only a close has reported";
    FAILED_WRITEBACK_DROPS_BYTES in [error_reporting 8]:
        "the client drops dirty bytes after a failed write-back";
    FSYNC_HIDES_FAILED_WRITEBACK in [error_reporting 8]:
        "fsync succeeds after a failed write-back";
    FSYNC_RETURNS_BEFORE_COMMIT in [cluster_chaos 60]:
        "fsync returns before the extents are committed";
    APPENDS_CONFIRMED_AFTER_RESTART in [servers_fail 10]:
        "a restarted chunkserver confirms appends of its earlier start";
    TRUNCATED_BYTES_COMMITTED in [late_truncate 4]:
        "bytes that a truncation removed are committed after it";
    INLINE_MOVED_OVER_NEWER_DATA in [synced_log 20]:
        "an inline piece is moved to a chunk over newer content";
    APPEND_MOVES_OUTDATED_PIECES in [appended_log 20]:
        "an append moves inline pieces to a chunk over newer content";
    REWRITE_REPLACES_NEWER_DATA in [overwritten 4]:
        "a rewrite puts its copy in the place of bytes that were written since";
    LOGGED_BYTES_STOP_WRITERS in [overwritten 4]:
        "a file with logged pieces refuses bytes in chunks with EFBIG";
    FAILED_BYTES_REPLACE_NEWER in [rewrite_failed_bytes 4]:
        "bytes of a failed write-back replace newer ones";
    SHORT_REPLICA_NOT_REPLACED in [sealed_short 4]:
        "a replica that the seal finds too short is not replaced";
    CODED_WRITES_NEED_ALL_SERVERS in [missing_servers 2]:
        "writes to a k+m class fail while one of exactly k+m chunkservers is down";
};
