//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    BATCH_REPLY_WAITS_FOR_NOTICES in [pin_after_election 8]:
        "the reply to a batch waits for other mounts, and holds up the pin of an open file";
    LONG_ROUND_HIDES_OUTAGE in [outage_during_job 8]:
        "sessions expire after an outage of the majority through which a job has waited for a commit";
    COMMIT_SENT_IN_NEXT_SESSION in [expired_session_writes 4]:
        "a commit that waited is sent in the client's next session";
    DAMAGED_FILE_REPLACES_GOOD in [frozen_close 8]:
        "a file whose bytes were lost replaces a good one by rename";
    WRITE_JOINS_EXPIRED_SESSION in [write_after_sleep 4]:
        "a mount that wakes gives new bytes to the session that has expired meanwhile";
    OUTAGE_COUNTS_AS_SILENCE in [sessions_without_majority 8]:
        "a leader counts its time without a majority against the sessions";
    RESUMED_OVER_CHANGES in [network_gaps 20]:
        "a mount stores its old changes in a directory that another mount has changed meanwhile";
    EVICTED_SESSION_RESUMED in [network_gaps 20]:
        "an evicted mount stores its unsaved files under their names";
    RESUMED_AFTER_LOST_LOCK in [network_gaps 20]:
        "a mount stores what it wrote under a lock that it has lost";
    UNSAVED_FILE_DISCARDED in [network_gaps 20]:
        "a mount discards the closed files that it cannot store under their names";
    LOST_FILE_TAKES_WRITES in [network_gaps 20]:
        "writes to an open file whose creation is lost succeed, and are discarded";
    ONE_FSYNC_TAKES_LOSS in [network_gaps 20]:
        "of several programs that sync a directory, only the first learns that its rename is lost";
    SYNCED_FILE_RENAMED_EARLY in [network_gaps 20]:
        "write, fsync, rename and fsync of the directory succeed, although the rename is lost";
};
