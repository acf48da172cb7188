//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    MUM in [servers_fail 20]:
        "a chunk whose sync failed is not reported to the masters";
    CHILDCLOSE in [error_reporting 8]:
        "fsync succeeds after a failed write-back that only a close has reported";
    M36 in [error_reporting 8]:
        "the client drops dirty bytes after a failed write-back";
    M37 in [error_reporting 8]:
        "fsync succeeds after a failed write-back";
    M38 in [fsync_errors 4, cluster_chaos 60]:
        "fsync returns before the extents are committed";
    REBOOT in [servers_fail 10]:
        "a restarted chunkserver confirms appends of its earlier start";
    AFTERMATH in [late_truncate 4]:
        "bytes that a truncation removed are committed after it";
    OVERREACH in [synced_log 20]:
        "an inline piece is moved to a chunk over newer content";
    PUTBACK in [rewrite_failed_bytes 4]:
        "bytes of a failed write-back replace newer ones";
    SHORTSEAL in [sealed_short 4]:
        "a replica that the seal finds too short is not replaced";
};
