//! The scenarios, in folders by subject. Each scenario simulates one situation. The `mod.rs` of a
//! folder lists its scenarios, and `support` has the parts that they share.
//!
//! The `mutants.rs` of a folder lists planted bugs: what each wrong version does, and which
//! scenarios must catch it within how many seeds. A bug is in the sources as
//! `guard!(LABEL, condition)`, or as a patch in `sim/planted` if it needs code of its own. The test
//! suite looks for each guard in the first scenario that is listed for it. `mooseng-sim bank` looks
//! for all bugs.

/// Makes a list of planted bugs from rows of the form `LABEL in [scenario seeds, ...]: "what the
/// wrong version does";`.
macro_rules! planted {
    ($($bug:ident in [$($scenario:ident $seeds:literal),*]: $about:literal;)*) => {
        &[$(Planted {
            bug: stringify!($bug),
            about: $about,
            hunted_in: &[$((stringify!($scenario), $seeds)),*],
        }),*]
    };
}

mod access;
mod chaos;
mod claims;
mod coherence;
mod disks;
mod everything;
mod full_disks;
mod imports;
mod models;
mod networks;
mod objects;
mod raft;
mod regions;
mod repair;
mod scale;
mod sessions;
mod sharing;
mod support;
mod upkeep;
mod writeback;

pub use coherence::conformance;
pub use everything::{SCENARIO as EVERYTHING, settings as settings_of_everything};

use crate::harness::{Mutant, Planted, Scenario, Share, former_names};
use std::sync::LazyLock;

/// The contents of one folder. Each is a static: a constant would be compiled again wherever it is
/// used, with the code of its scenarios.
struct Subject {
    scenarios: &'static [Scenario],
    planted: &'static [Planted],
    shares: &'static [Share],
}

static SUBJECTS: &[&Subject] = &[
    &everything::SUBJECT,
    &chaos::SUBJECT,
    &models::SUBJECT,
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
