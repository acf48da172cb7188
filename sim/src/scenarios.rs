//! The list of all scenarios. The crates in `sim/scenarios` have them in folders by subject, and the
//! `mod.rs` of a folder lists its own.
//!
//! The `mutants.rs` of a folder lists planted bugs: what each wrong version does, and which
//! scenarios must catch it within how many seeds. A bug is in the sources as
//! `guard!(LABEL, condition)`, or as a patch in `sim/planted` if it needs code of its own. The test
//! suite looks for each guard in the first scenario that is listed for it. `mooseng-sim bank` looks
//! for all bugs.

pub use coherence::conformance;
pub use everything::{SCENARIO as EVERYTHING, settings as settings_of_everything};

use mooseng_sim_features::{buckets, claims, everything, imports, objects, sharing};
use mooseng_sim_harness::former_names;
use mooseng_sim_mounts::{coherence, sessions, writeback};
use mooseng_sim_servers::{
    access, chaos, disks, full_disks, networks, raft, regions, repair, scale, upkeep,
};
use mooseng_sim_world::scenario::{Mutant, Planted, Scenario, Share, Subject};
use std::sync::LazyLock;

static SUBJECTS: &[&Subject] = &[
    &everything::SUBJECT,
    &everything::COINCIDENCES,
    &chaos::SUBJECT,
    &mooseng_sim_models::SUBJECT,
    &raft::SUBJECT,
    &sessions::SUBJECT,
    &writeback::SUBJECT,
    &coherence::SUBJECT,
    &repair::SUBJECT,
    &disks::SUBJECT,
    &full_disks::SUBJECT,
    &networks::SUBJECT,
    &access::SUBJECT,
    &regions::SUBJECT,
    &upkeep::SUBJECT,
    &scale::SUBJECT,
    &buckets::SUBJECT,
    &objects::SUBJECT,
    &claims::SUBJECT,
    &imports::SUBJECT,
    &sharing::SUBJECT,
];

/// Every scenario.
pub static ALL: LazyLock<Vec<Scenario>> = LazyLock::new(|| joined(|subject| subject.scenarios));
/// Every planted bug.
pub static PLANTED: LazyLock<Vec<Planted>> = LazyLock::new(|| joined(|subject| subject.planted));
/// Conditions on the counters of all runs of a sweep together.
pub static SHARES: LazyLock<Vec<Share>> = LazyLock::new(|| joined(|subject| subject.shares));

fn joined<T: Copy>(list: fn(&Subject) -> &[T]) -> Vec<T> {
    SUBJECTS.iter().flat_map(|subject| list(subject)).copied().collect()
}

/// Every planted bug in every scenario that must catch it.
pub fn mutants() -> Vec<Mutant> {
    PLANTED.iter().flat_map(Planted::mutants).collect()
}

/// The scenario that has this name, or had it before it was renamed.
pub fn find(name: &str) -> Option<&'static Scenario> {
    let name = former_names::current(name);
    ALL.iter().find(|scenario| scenario.name == name)
}
