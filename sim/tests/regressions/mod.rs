//! Faults that sweeps have found, each with the scenario that brings it about again. No row names a
//! seed, because a seed belongs to one build.

use mooseng_sim_harness::suite::Evidence;

/// A fault that must not return.
pub struct Regression {
    /// The correct behaviour.
    pub name: &'static str,
    /// The scenario that sets the fault up.
    pub scenario: &'static str,
    /// How a run shows that it would fail without the fix.
    pub evidence: Evidence,
}

/// Makes a list of regressions from rows of the form `name in scenario: Bug("LABEL");`.
macro_rules! regressions {
    ($($name:ident in $scenario:ident: $kind:ident $(($label:literal))?;)*) => {
        &[$(Regression {
            name: stringify!($name),
            scenario: stringify!($scenario),
            evidence: super::Evidence::$kind $(($label))?,
        }),*]
    };
}

mod features;
mod mounts;
mod servers;

/// Every regression.
pub fn all() -> impl Iterator<Item = &'static Regression> {
    [features::ALL, mounts::ALL, servers::ALL].into_iter().flatten()
}
