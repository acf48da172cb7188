//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    M18 in [deposed_leader 20]:
        "a restarted leader answers reads before it has applied its log";
    DREAMER in [wrong_clock 0]:
        "a leader whose clock is wrong continues to lead";
    M54 in [upgrade 4]:
        "the leader raises the apply rules before every master knows them";
    NOMARGIN in [leader_lease 20]:
        "a leader's lease leaves no margin for clocks of different speeds";
    CLINGING in [leader_lease 20]:
        "a leader keeps its lease while it hands over";
    REBORN in [leader_lease 6]:
        "a master stands for election right after its restart";
    NOPREVOTE in [leader_lease 2]:
        "a master stands for election without asking the others first";
};
