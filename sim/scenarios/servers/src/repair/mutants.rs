//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    LAST_COPY_NOT_SALVAGED in [last_copy 6]:
        "after one failed read of a last copy, repair waits for a check at a random time";
    LOSS_IN_SNAPSHOT_NOT_LISTED in [last_copy 2]:
        "the list of unreadable files misses a snapshot's file that is removed but not yet purged";
    NEEDED_SERVER_REMOVED in [remove_lost_server 4]:
        "a chunkserver that chunks still need can be removed";
    SERVER_IDENTIFIED_BY_ADDRESS in [repair_target_replaced 8]:
        "the chunkserver at an address is taken for the one that was there before";
    SILENT_MASTER_NOT_NAMED in [honest_status 6]:
        "a master that does not answer is shown as a plain voter";
    SLOW_SERVER_NOT_NAMED in [honest_status 6]:
        "no check names a chunkserver that delays all writes";
    UNKNOWN_COUNTS_SHOWN_AS_FINE in [honest_status 6]:
        "a new leader shows its counts of chunks as known before it has heard the chunkservers";
    UNHEARD_SERVER_SHOWN_AS_EMPTY in [honest_status 6]:
        "a draining server that the leader has not heard yet is shown without replicas";
    SILENT_SERVER_COUNTS_AS_READABLE in [honest_status 6]:
        "files on silent servers are not listed as unreadable";
    SECOND_OUTAGE_IN_TERM_UNTOLD in [outage_events 4]:
        "no event records the second outage in one term";
    OUTAGE_WAITS_FOR_SURVEY in [outage_events 4]:
        "no event records an outage if its only witness dies while it waits for a silent master";
    OUTAGE_WAITS_FOR_CHECK in [outage_events 8]:
        "no event records an outage if its only witness leads for less than the time between checks";
    LONE_MASTER_REPORTS_OUTAGE in [outage_events 4]:
        "a critical event records an outage when only one follower was cut off";
    MAINTAINED_SERVER_DECLARED_DEAD in [honest_status 6]:
        "a server in maintenance is declared dead";
};
