//! Macros that tie the code to its simulations. Without the feature `sim` only `invariant!` has an
//! effect, except in the unit tests of the crate that uses them.
//!
//! - `mark!("torn tail cut")` counts how often a rare branch was reached,
//!   `maybe!(condition, "name")` how often a condition held.
//! - `guard!(ENDED_SESSION_ACCEPTED, session.ended)` has the value of its condition. In a
//!   simulation with the planted bug ENDED_SESSION_ACCEPTED it is always false; the simulator's
//!   tables of planted bugs (each `mutants.rs` in `sim/scenarios`) say what that breaks.
//! - `fault!("queue full")` is sometimes true in simulations with fault points. The code then
//!   behaves as if a rare but legal event had happened, such as a full queue.
//! - `shrunk!(PAGE)` is the constant `PAGE`. In some simulations it is 3 for the whole run, and
//!   `shrunk!(PIECE_BYTES, 4096)` is 4096, so that small workloads cross the size.
//! - `invariant!(condition, "why")` panics in all builds if the condition does not hold.
//!   Simulations can switch it off.

mod active {
    use parking_lot::{Mutex, MutexGuard};
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[derive(Default)]
    struct State {
        hits: BTreeMap<&'static str, u64>,
        bug: Option<String>,
        bug_reached: u64,
        sites: BTreeSet<&'static str>,
    }

    static STATE: Mutex<State> = Mutex::new(State {
        hits: BTreeMap::new(),
        bug: None,
        bug_reached: 0,
        sites: BTreeSet::new(),
    });
    static ASSERTING: AtomicBool = AtomicBool::new(true);
    /// Decides whether the fault point of a name fires.
    static FIRES: OnceLock<fn(&'static str) -> bool> = OnceLock::new();

    fn state() -> MutexGuard<'static, State> {
        STATE.lock()
    }

    /// Counts that the mark of this name was reached.
    pub fn hit(name: &'static str) {
        *state().hits.entry(name).or_default() += 1;
    }

    /// How often each mark was reached in this process.
    pub fn hits() -> BTreeMap<&'static str, u64> {
        state().hits.clone()
    }

    /// Switches one planted bug on (`Some("LOG_ACKED_BEFORE_FSYNC")`) and all others off.
    pub fn plant(bug: Option<&str>) {
        state().bug = bug.map(str::to_owned);
    }

    /// Whether the planted bug of this name is switched on. Records that its site was reached.
    pub fn planted(name: &'static str) -> bool {
        let mut state = state();
        state.sites.insert(name);
        let on = state.bug.as_deref() == Some(name);
        state.bug_reached += u64::from(on);
        on
    }

    /// How often the code reached the site of a planted bug that was switched on.
    pub fn bug_reached() -> u64 {
        state().bug_reached
    }

    /// The planted bugs whose sites the code reached, switched on or not. In a run that did not
    /// reach a bug's site the bug changes nothing.
    pub fn sites() -> BTreeSet<&'static str> {
        state().sites.clone()
    }

    /// Lets `fires` decide from now on which fault points fire. Later calls have no effect.
    pub fn watch_faults(fires: fn(&'static str) -> bool) {
        let _ = FIRES.set(fires);
    }

    /// Whether the fault point of this name fires. None does before [`watch_faults`] was called.
    pub fn fault(name: &'static str) -> bool {
        FIRES.get().is_some_and(|fires| fires(name))
    }

    /// Sets whether `invariant!` panics. Simulations switch it off to learn whether their oracles
    /// notice a violation by themselves.
    pub fn assert_invariants(on: bool) {
        ASSERTING.store(on, Ordering::Relaxed);
    }

    /// Whether `invariant!` panics.
    pub fn asserting() -> bool {
        ASSERTING.load(Ordering::Relaxed)
    }
}

pub use active::*;

/// Counts that this branch was reached.
#[macro_export]
macro_rules! mark {
    ($name:literal) => {
        #[cfg(any(feature = "sim", test))]
        $crate::marks::hit($name)
    };
}

/// Counts that the condition was true.
#[macro_export]
macro_rules! maybe {
    ($cond:expr, $name:literal) => {
        #[cfg(any(feature = "sim", test))]
        if $cond {
            $crate::marks::hit($name)
        }
    };
}

/// Panics if the condition does not hold, also in release builds. Simulations can switch it off.
#[macro_export]
macro_rules! invariant {
    ($cond:expr, $($why:tt)+) => {
        if !$cond && $crate::marks::asserting() {
            panic!("invariant: {}", format_args!($($why)+))
        }
    };
}

/// An [`invariant!`] that release builds do not check. Simulations and tests do.
#[macro_export]
macro_rules! debug_invariant {
    ($cond:expr, $($why:tt)+) => {
        if cfg!(debug_assertions) {
            $crate::invariant!($cond, $($why)+);
        }
    };
}

/// The value of the condition `$holds`; false in a simulation with the planted bug `$bug`.
#[macro_export]
macro_rules! guard {
    ($bug:ident, $holds:expr) => {
        $holds && !$crate::planted!($bug)
    };
}

/// Whether this planted bug is switched on; constant false without the feature `sim`. Only
/// `guard!`, the patches in `sim/planted` and the changes that `mooseng-sim changes` draws use it.
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {{
        #[cfg(any(feature = "sim", test))]
        {
            $crate::marks::planted(stringify!($bug))
        }
        #[cfg(not(any(feature = "sim", test)))]
        {
            false
        }
    }};
}

/// Whether the fault point of this name fires now: the code then behaves as if a rare but legal
/// event had happened. Constant false without the feature `sim`.
#[macro_export]
macro_rules! fault {
    ($name:literal) => {{
        #[cfg(any(feature = "sim", test))]
        {
            $crate::marks::fault($name)
        }
        #[cfg(not(any(feature = "sim", test)))]
        {
            false
        }
    }};
}

/// The constant `$size`, at which the code changes its way; `$small` or 3 for the whole of some
/// simulations.
#[macro_export]
macro_rules! shrunk {
    ($size:ident) => {
        $crate::shrunk!($size, 3)
    };
    ($size:ident, $small:expr) => {{
        #[cfg(feature = "sim")]
        let is_small =
            $crate::marks::fault(concat!("size: ", module_path!(), "::", stringify!($size)));
        #[cfg(not(feature = "sim"))]
        let is_small = false;
        if is_small { $small } else { $size }
    }};
}
