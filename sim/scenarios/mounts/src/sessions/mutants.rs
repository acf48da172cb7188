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
};
