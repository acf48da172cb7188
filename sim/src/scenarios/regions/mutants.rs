//! The planted bugs that are hunted first in a scenario of this folder.

use crate::harness::Planted;

pub(super) const ALL: &[Planted] = planted! {
    HURRIED in [far_masters 3]:
        "a majority must confirm each read within one heartbeat interval, as in openraft";
    TWOFAR in [far_masters 2]:
        "two entries are in flight although the majority is far";
    HUDDLE in [region_burns 4]:
        "one region gets all shards of a class that is to survive it";
    MASSGRAVE in [region_burns 6]:
        "the chunkservers of a silent region are declared dead";
    AGELESS in [region_names 60]:
        "a follower takes its state for as new as an index that it has not applied";
    AMNESIA in [nearest_master 4]:
        "a follower answers from an older state than the mount has seen";
    HEARSAY in [nearest_master 4]:
        "a deposed leader confirms an index, and its follower trusts it";
    YOUTH in [nearest_master 4]:
        "the time to live of an answer ignores its age";
    NOTYET in [nearest_master 4]:
        "a follower's word shows that a name is absent";
    UNLISTED in [nearest_master 4]:
        "a follower's listing shows that a name is absent";
    UNTOLD in [nearest_master 4]:
        "the leader takes itself for the only master that tells names";
    UNSHOWN in [region_copies 8]:
        "status leaves open chunks out of what is behind";
    LATECOPY in [region_copies 24]:
        "a copy that is made later counts for a synced write that must survive a region";
    MERGER in [master_goes_alone 8]:
        "masters of two epochs take entries from each other";
    SAMEIDS in [master_goes_alone 8]:
        "a new epoch gives ids again";
    NOSTALGIA in [master_goes_alone 8]:
        "a mount keeps bytes of the other history";
    PRETENDER in [master_goes_alone 8]:
        "a process follows any single master that claims a new epoch";
};
