//! Which changes a call must see: all that returned before it began, with three exceptions.
//!
//! - The kernel drops a name under the lock of its directory. So it may show a name that another
//!   mount has removed until the calls have returned that were running on this mount at that time,
//!   and those that have queued behind them: the mount asks for the lock only when it is free, and
//!   the kernel grants it in turn.
//! - A kernel before Linux 6.2 keeps names for a second.
//! - The kernel answers from its caches while the mount's process is stopped, and until the process
//!   has emptied them.
//!
//! The first two do not hold for the last name of an open that reaches the mount, nor for absent
//! names.

use crate::trace;
use mooseng_core::seam::Mutex;
use std::sync::Arc;

const MS: u64 = 1_000_000;
/// The kernel drops a name within this time after the lock of its directory has become free.
const DROPPED_NS: u64 = 2 * MS;
/// How long an old kernel keeps a name: a second, from when a late thread has applied the answer.
const OLD_NAMES_NS: u64 = 1_100 * MS;
/// A process that continues has emptied the kernel's caches within this time.
const EMPTIED_NS: u64 = 300 * MS;

/// A call must see the changes that returned before these moments.
#[derive(Clone, Copy, Debug)]
pub struct Sight {
    /// For the removal of a name.
    pub(super) names_ns: u64,
    /// For all other changes.
    pub(super) all_ns: u64,
}

impl Sight {
    /// The sight of the last name of an open.
    pub(super) fn of_open(self) -> Sight {
        Sight { names_ns: self.all_ns, ..self }
    }
}

/// The beginning and the end of a time. The end is `u64::MAX` while it lasts.
type Span = (u64, u64);

/// The beginning of the first of these times that lasts at `at_ns`, or has ended less than
/// `after_ns` before. Otherwise `at_ns`.
fn first_begun(spans: &[Span], at_ns: u64, after_ns: u64) -> u64 {
    let lasting = spans.iter().filter(|(_, to)| at_ns < to.saturating_add(after_ns));
    lasting.map(|(from, _)| *from).fold(at_ns, u64::min)
}

/// Since when these calls may have kept the kernel from dropping a name.
fn locked_since(calls: &[Span], now_ns: u64) -> u64 {
    first_begun(calls, first_begun(calls, now_ns, DROPPED_NS), DROPPED_NS)
}

/// When the process of a machine was stopped. Clones share their state.
#[derive(Clone, Default)]
pub struct Stops(Arc<Mutex<Vec<Span>>>);

impl Stops {
    /// The process is stopped now, and continues after this time.
    pub fn add(&self, time_ms: u64) {
        let now_ns = trace::now_ns();
        self.0.lock().push((now_ns, now_ns + time_ms * MS));
    }
}

/// Knows the sight of each call on one mount.
pub struct Sights {
    /// The recent calls that may hold the lock of a directory.
    calls: Mutex<Vec<Span>>,
    stops: Stops,
    is_old_kernel: bool,
}

impl Sights {
    pub fn new(stops: Stops, is_old_kernel: bool) -> Sights {
        Sights { calls: Mutex::default(), stops, is_old_kernel }
    }

    /// The sight of a call that begins now.
    pub fn now(&self) -> Sight {
        let now_ns = trace::now_ns();
        let stops = self.stops.0.lock();
        let mut names_ns = locked_since(&self.calls.lock(), now_ns);
        if self.is_old_kernel {
            names_ns = names_ns.min(now_ns.saturating_sub(OLD_NAMES_NS));
        }
        let before_stop = |at_ns| first_begun(&stops, at_ns, EMPTIED_NS);
        Sight { names_ns: before_stop(names_ns), all_ns: before_stop(now_ns) }
    }

    /// Carries out a call that may hold the lock of a directory.
    pub async fn locking<T>(&self, call: impl Future<Output = T>) -> T {
        let running = (trace::now_ns(), u64::MAX);
        self.calls.lock().push(running);
        let outcome = call.await;
        let mut calls = self.calls.lock();
        let now_ns = trace::now_ns();
        let oldest_ns = first_begun(&calls, now_ns, DROPPED_NS);
        calls.retain(|(_, to)| oldest_ns < to.saturating_add(DROPPED_NS));
        let this = calls.iter_mut().find(|call| **call == running);
        this.expect("a running call stays in the list").1 = now_ns;
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_name_outlasts_the_running_calls_and_one_queue_behind_them() {
        let spans = |ms: &[Span]| Vec::from_iter(ms.iter().map(|(from, to)| (from * MS, to * MS)));
        let calls = spans(&[(500, 600), (587, 673), (633, 720)]);
        assert_eq!(locked_since(&calls, 676 * MS), 587 * MS);
        assert_eq!(locked_since(&calls, 723 * MS), 723 * MS);
    }
}
