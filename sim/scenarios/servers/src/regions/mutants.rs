//! The planted bugs that are hunted first in a scenario of this folder.

use mooseng_sim_world::planted;
use mooseng_sim_world::scenario::Planted;

pub(super) const ALL: &[Planted] = planted! {
    READ_CONFIRMATION_TIMES_OUT in [far_masters 3]:
        "a majority must confirm each read within one heartbeat interval, as in openraft";
    TWO_IN_FLIGHT_TO_FAR_MAJORITY in [far_masters 2]:
        "two entries are in flight although the majority is far";
    ALL_SHARDS_IN_ONE_REGION in [region_burns 4]:
        "one region gets all shards of a class that is to survive it";
    SILENT_REGION_DECLARED_DEAD in [region_burns 6]:
        "the chunkservers of a silent region are declared dead";
    FOLLOWER_UNDERSTATES_AGE in [region_names 60]:
        "a follower takes its state for as new as an index that it has not applied";
    FOLLOWER_OLDER_THAN_MOUNT in [nearest_master 4]:
        "a follower answers from an older state than the mount has seen";
    DEPOSED_LEADER_CONFIRMS_INDEX in [nearest_master 4]:
        "a deposed leader confirms an index, and its follower trusts it";
    TTL_IGNORES_ANSWER_AGE in [nearest_master 4]:
        "the time to live of an answer ignores its age";
    FOLLOWER_LOOKUP_PROVES_ABSENCE in [nearest_master 4]:
        "a follower's word shows that a name is absent";
    FOLLOWER_LISTING_PROVES_ABSENCE in [nearest_master 4]:
        "a follower's listing shows that a name is absent";
    FOLLOWER_READERS_IGNORED in [nearest_master 4]:
        "the leader takes itself for the only master that tells names";
    STATUS_OMITS_OPEN_CHUNKS in [region_copies 8]:
        "status leaves open chunks out of what is behind";
    LATER_COPY_COUNTS_AS_SYNCED in [region_copies 24]:
        "a copy that is made later counts for a synced write that must survive a region";
    COPY_RESTARTS_ON_FIRST_SERVER in [slow_region_copy 8]:
        "a half-finished copy starts again on the server of its region that returns first";
    EPOCHS_EXCHANGE_ENTRIES in [master_goes_alone 8]:
        "masters of two epochs take entries from each other";
    NEW_EPOCH_REUSES_IDS in [master_goes_alone 8]:
        "a new epoch gives ids again";
    OLD_EPOCH_BYTES_KEPT in [master_goes_alone 8]:
        "a mount keeps bytes of the other history";
    CLAIMED_EPOCH_BELIEVED in [master_goes_alone 8]:
        "a process follows any single master that claims a new epoch";
};
