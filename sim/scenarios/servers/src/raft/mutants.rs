//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    READ_BEFORE_LOG_APPLIED in [only_master_restarts 20]:
        "a restarted leader answers reads before it has applied its log";
    REMOVAL_CHECKED_TOO_EARLY in [rival_removals 2]:
        "two removals of masters at once leave a group without a majority";
    WRONG_CLOCK_KEEPS_LEADING in [wrong_clock 0]:
        "a leader whose clock is wrong continues to lead";
    RULES_RAISED_TOO_EARLY in [upgrade 4]:
        "the leader raises the apply rules before every master knows them";
    LEADER_LEASE_WITHOUT_MARGIN in [leader_lease 20]:
        "a leader's lease leaves no margin for clocks of different speeds";
    LEADER_LEASE_KEPT_IN_HANDOVER in [leader_lease 20]:
        "a leader keeps its lease while it hands over";
    ELECTION_RIGHT_AFTER_RESTART in [leader_lease 6]:
        "a master stands for election right after its restart";
    ELECTION_WITHOUT_PREVOTE in [leader_lease 2]:
        "a master stands for election without asking the others first";
    CHUNK_COUNTED_TWICE in [upgrade 3]:
        "a chunk that changes before the leader has had it counted counts twice";
    LEAVING_LEADER_NEVER_STANDS in [leaving_leader_restarts 2]:
        "a leader that restarts during its own removal does not stand, although no other master can win";
    LAST_VOTER_BREAKS_PROMISE in [last_voter 20]:
        "the last voter leads while the leader that has removed itself still has its lease";
    REFUSED_ENTRY_LOSES_SET_BACK in [paused_leader 2]:
        "times stay in the future if the clock is set back while the leader is stopped";
    PAUSED_LEADER_FAILS_PROPOSALS in [paused_leader 2]:
        "a leader fails the proposals that arrive before its first heartbeat after a pause";
    CHOSEN_MASTER_STANDS_ONCE in [handovers 4]:
        "the target of a handover does not stand again when the followers' promises end";
    UNFIT_LEADER_KEEPS_LEADING in [grey_masters 2]:
        "a leader that is slow or cut off from its clients continues to lead";
    LEADERSHIP_FLAPS in [grey_masters 14]:
        "a master that has handed over does so again without a rest";
    UNEVEN_SYNCS_DEPOSE_LEADER in [grey_masters 14]:
        "a leader gives way at each slow sync, although the other disks stall as often";
    LEADER_YIELDS_TO_SLOWING_DISK in [disks_slow_in_turn 2]:
        "a slow leader hands over to a master whose disk has just become as slow";
    HANDOVER_BY_OLD_FITNESS in [disks_slow_in_turn 2]:
        "a leader completes a handover although its successor has meanwhile turned out no fitter";
    REST_HIDES_NEW_FAULT in [fault_during_rest 2]:
        "a master that has handed over for one fault keeps leading with another";
    WRONG_CLOCKS_KEEP_UNFIT_LEADER in [grey_masters 16]:
        "an unfit leader stays, because the clocks of the other masters are wrong";
    COMMAND_DEPOSES_LEADER in [grey_masters 14]:
        "a command that ends before it has reached a far leader makes that one hand over";
    SHORTAGE_FENCES_LOG in [grey_masters 3]:
        "a master ends if it has no space or descriptor for a log segment";
    REFUSED_WRITE_FENCES_LOG in [grey_masters 14]:
        "a master exits because its quota refuses to overwrite the log";
    WAITING_MASTER_DENIES_LEADER in [grey_masters 84]:
        "a master whose log waits for space answers the status alone, and reports no leader";
    FULL_LOG_BLOCKS_HANDOVER in [grey_masters 14]:
        "a leader whose log has no segment cannot hand over, because a proposal waits for one";
    FULL_FOLLOWERS_IGNORED in [grey_masters 14]:
        "the leader admits growth although no quorum has room";
    SNAPSHOT_BLOCKS_REMOVALS in [grey_masters 14]:
        "a full leader refuses all removals while a user's snapshot exists";
    VOTE_DEADLINE_TOO_SHORT in [grey_masters 14]:
        "a candidate waits for a vote for less time than slow disks need";
    SLOW_ELECTION_BEGINS_ANEW in [grey_masters 84]:
        "masters stand again while an election waits for their disks";
    SLOW_SYNC_BLOCKS_MASTER in [grey_masters 42]:
        "a master stands still during each sync of a slow disk";
    BUSY_FOLLOWER_SEEMS_DEAD in [disks_slow_in_turn 2]:
        "a follower answers no heartbeat during a slow sync";
    REPEAT_WAITS_FOR_COMMIT in [grey_masters 42]:
        "a repeated call waits for a commit that outlasts the caller's deadline";
    STATES_NOT_COMPARED in [grey_masters 5]:
        "a master does not compare its state hash with the others";
    TABLES_NOT_SCRUBBED in [cold_rot 4]:
        "a master does not scrub its tables";
    CORRUPT_MASTER_KEEPS_LEADING in [grey_masters 42]:
        "a quarantined master stays the leader";
    HELD_RULES_RAISED in [upgrade 2]:
        "the leader raises the rules although the upgrade is held";
};
