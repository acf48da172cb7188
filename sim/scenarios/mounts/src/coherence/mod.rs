//! What programs see of each other's changes, through caches, leases and locks.

mod append_turns;
mod appends;
mod attribute_age;
pub mod conformance;
mod cut_then_removed;
mod descriptors;
mod exact_caches;
mod holder_cut_off;
mod leases;
mod linked_after_unlink;
mod listed_while_renamed;
mod locks;
mod mutants;
mod names_made_anew;
mod programs;
mod removed_elsewhere;
mod replaced_under_open;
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
        appends::PARTS,
        removed_elsewhere::SCENARIO,
        replaced_under_open::SCENARIO,
        attribute_age::SCENARIO,
        truncate_under_reader::SCENARIO,
        listed_while_renamed::SCENARIO,
        names_made_anew::SCENARIO,
        programs::SCENARIO,
        programs::GROWING,
        conformance::SCENARIO,
        locks::SCENARIO,
        locks::closes::SCENARIO,
        leases::SCENARIO,
        holder_cut_off::SCENARIO,
        descriptors::SCENARIO,
        exact_caches::SCENARIO,
        share_races::SCENARIO,
        share_races::EMPTIED_LOG,
        locks::SPREAD,
        leases::SPREAD,
        takeovers::SCENARIO,
        takeovers::FAILED,
        cut_then_removed::SCENARIO,
        linked_after_unlink::SCENARIO,
    ],
    planted: mutants::ALL,
    shares: &[],
};
