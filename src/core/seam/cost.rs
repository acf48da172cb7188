//! Tells a simulation what takes the time of a processor. A real program pays by itself, so these
//! calls are empty there.

use std::time::Duration;
#[cfg(feature = "sim")]
use std::{cell::Cell, sync::OnceLock};

/// A unit of work on the tables.
#[derive(Clone, Copy, Debug)]
pub enum Cost {
    /// The search for a key.
    Search,
    /// The next row of a scan.
    Step,
    /// A row that is written or deleted.
    Change,
}

/// Set by a simulation whose machines have processors.
#[cfg(feature = "sim")]
pub static PROCESSOR: OnceLock<fn(Cost)> = OnceLock::new();

#[cfg(feature = "sim")]
thread_local! {
    /// Whether the running code stands for another thread than the one that polls its machine's
    /// tasks.
    pub static IS_ASIDE: Cell<bool> = const { Cell::new(false) };
}

/// The calling thread does this work.
#[inline(always)]
pub fn charge(_cost: Cost) {
    #[cfg(feature = "sim")]
    PROCESSOR.get().inspect(|charge| charge(_cost));
}

/// Runs `work`, and also returns how long it took. Simulated clocks stand still meanwhile, so the
/// time that is owed counts.
pub fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    #[cfg(feature = "sim")]
    let now = || super::Mono(0) + super::owed();
    #[cfg(not(feature = "sim"))]
    let now = super::now;
    let began = now();
    (work(), now().since(began))
}

/// Runs `work` as another thread would.
#[cfg(feature = "sim")]
pub fn aside<T>(work: impl FnOnce() -> T) -> T {
    let before = IS_ASIDE.replace(true);
    let done = work();
    IS_ASIDE.set(before);
    done
}
