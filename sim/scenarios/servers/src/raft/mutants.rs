//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    READ_BEFORE_LOG_APPLIED in [only_master_restarts 20]:
        "a restarted leader answers reads before it has applied its log";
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
    RESTARTED_LEADER_KEEPS_TERM in [rotten_last_entry 4]:
        "a restarted leader resumes its term, although it may have lost its last entry";
    CHOSEN_MASTER_STANDS_ONCE in [handovers 4]:
        "the target of a handover does not stand again when the followers' promises end";
};
