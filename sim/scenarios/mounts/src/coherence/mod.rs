//! What programs see of each other's changes, through caches, leases and locks.

mod append_turns;
mod appends;
mod attribute_age;
pub mod conformance;
mod cut_then_removed;
mod descriptors;
mod exact_caches;
mod holder_cut_off;
mod inherited_names;
mod leases;
mod linked_after_unlink;
mod listed_while_renamed;
mod locks;
mod mutants;
mod names_made_anew;
mod programs;
mod racing_programs;
mod removed_elsewhere;
mod repeated_renames;
mod replaced_under_open;
mod replaced_unseen;
mod share_races;
mod takeovers;
mod truncate_under_reader;

use mooseng_sim_world::scenario::Subject;

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        append_turns::SCENARIO,
        appends::SCENARIO,
        appends::MEETING,
        appends::PAGED,
        appends::PARTS,
        removed_elsewhere::SCENARIO,
        replaced_under_open::SCENARIO,
        replaced_unseen::SCENARIO,
        replaced_unseen::LINK_REMOVED,
        replaced_unseen::TWICE,
        replaced_unseen::DIRECTORY,
        replaced_unseen::DEPLOYMENT,
        replaced_unseen::ENDED_REPEAT,
        replaced_unseen::SLOW_REPEAT,
        replaced_unseen::BETWEEN_LOOKUPS,
        repeated_renames::AFTER_FAILED_OPEN,
        repeated_renames::AFTER_LATE_ANSWER,
        repeated_renames::BESIDE_LINKS,
        repeated_renames::AFTER_PRUNING,
        inherited_names::AFTER_NEW_PROCESS,
        inherited_names::AFTER_OLD_VERSION,
        inherited_names::KEPT_THROUGH_CRASH,
        attribute_age::SCENARIO,
        truncate_under_reader::SCENARIO,
        listed_while_renamed::SCENARIO,
        names_made_anew::SCENARIO,
        programs::SCENARIO,
        programs::GROWING,
        conformance::SCENARIO,
        locks::SCENARIO,
        locks::before_notice::SCENARIO,
        locks::closes::SCENARIO,
        leases::SCENARIO,
        holder_cut_off::SCENARIO,
        descriptors::SCENARIO,
        exact_caches::SCENARIO,
        exact_caches::LARGE,
        share_races::SCENARIO,
        share_races::EMPTIED_LOG,
        share_races::directories::BUSY_LISTING,
        share_races::directories::XATTRS_BEFORE_LEASE,
        share_races::locks::LEASE_DURING_CLOSE,
        share_races::sizes::GROWN_BELOW_WRITE,
        share_races::sizes::CUT_TWICE,
        share_races::sizes::MAPPED_HOLE,
        share_races::successors::CUT_AFTER_TAKEOVER,
        share_races::successors::PAGES_AFTER_TAKEOVER,
        locks::SPREAD,
        leases::SPREAD,
        leases::WITHOUT_SPACE,
        takeovers::SCENARIO,
        takeovers::FAILED,
        cut_then_removed::SCENARIO,
        linked_after_unlink::SCENARIO,
        linked_after_unlink::SLOW_REMOVAL,
        racing_programs::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
