//! Checks the tests of the state machine themselves. With a bug planted in the state machine, the
//! comparison with the model or an invariant must fail. Without one, the random operations must
//! reach the rare branches.
//!
//! All of this is one test, because a planted bug affects the whole process.

use mooseng_core::limits::Limits;
use mooseng_core::marks;
use mooseng_core::seam::clock::{ClockSource, install};
use mooseng_proptests::machine::run_seed;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};

/// Each bug must be found with one of this many seeds.
const SEEDS_MAX: u64 = 20;

/// A clock for this process: each reading is 1 ns later than the one before. With the feature `sim`
/// and no simulation, the default clock stands still.
struct Ticks(AtomicU64);

impl ClockSource for Ticks {
    fn mono_ns(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }

    fn wall_ns(&self) -> u64 {
        self.mono_ns()
    }
}

#[test]
fn planted_bugs_are_caught() {
    install(Box::new(Ticks(AtomicU64::new(1 << 40))));
    for seed in 0..SEEDS_MAX {
        run_seed(seed, 300, Limits::tiny());
    }
    let hits = marks::hits();
    for mark in [
        "commit refused by invariant A3",
        "truncation left to the purge",
        "inode left to the purge",
        "chunk opened again by request",
        "session opened again by nonce",
        "session expired",
        "retry answered from the reply table",
        "reply forgotten",
        "deletion of a referenced chunk refused",
        "replacement refused by epoch",
        "rename onto another name of the same inode",
        "held inode refused to another session",
        "session ended by an operation that was answered early",
    ] {
        assert!(hits.contains_key(mark), "never reached: {mark}; reached: {hits:?}");
    }
    // The panics below are expected, so they print nothing.
    std::panic::set_hook(Box::new(|_| ()));
    let mut survivors = Vec::new();
    for bug in [
        "ENDED_SESSION_ACCEPTED",
        "REFERENCED_CHUNK_DELETED",
        "OPERATION_APPLIED_TWICE",
        "DIR_MOVED_INTO_OWN_SUBTREE",
        "ENDED_SESSION_KEEPS_LEASES",
        "APPLIED_AFTER_FAILED_EARLY_OP",
    ] {
        let before = marks::bug_reached();
        marks::plant(Some(bug));
        let caught = (0..SEEDS_MAX)
            .find(|seed| catch_unwind(|| drop(run_seed(*seed, 300, Limits::tiny()))).is_err());
        marks::plant(None);
        let reached = marks::bug_reached() - before;
        println!("{bug}: reached {reached} times, caught by seed {caught:?}");
        if caught.is_none() || reached == 0 {
            survivors.push(bug);
        }
    }
    let _ = std::panic::take_hook();
    assert!(survivors.is_empty(), "not caught: {survivors:?}");
}
