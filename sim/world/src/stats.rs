//! Counters of this run: operations completed, fsyncs acknowledged, faults injected. A sweep adds
//! them up over its seeds and fails if a counter that the scenario requires is zero.

use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;

static COUNTS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// Adds to a counter. Counters of faults are named "fault: ...".
pub fn add(name: &str, count: u64) {
    let mut counts = COUNTS.lock();
    match counts.get_mut(name) {
        Some(total) => *total += count,
        None => _ = counts.insert(name.to_owned(), count),
    }
}

/// Adds one to a counter.
pub fn count(name: &str) {
    add(name, 1);
}

/// The value of a counter.
pub fn get(name: &str) -> u64 {
    COUNTS.lock().get(name).copied().unwrap_or(0)
}

/// All counters.
pub fn all() -> BTreeMap<String, u64> {
    COUNTS.lock().clone()
}

/// Acknowledged operations of clients.
pub const OPERATIONS: &str = "operations";
/// Acknowledged fsyncs.
pub const FSYNCS: &str = "fsyncs acked";
/// The counter of mounts that a new process has taken over.
pub const TAKEOVERS: &str = "takeovers";
/// Mounts that the old process has taken back from a successor that failed.
pub const TAKEN_BACK: &str = "mounts taken back";
