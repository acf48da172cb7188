//! Lets a fork wait until no thread is inside the library.
//!
//! A child has only the thread that has forked. A lock that another thread held at that moment stays
//! locked in the child, and a value that it was initialising stays half done. The client's own locks do
//! not matter, because the child connects anew, but the TLS library, parking_lot and tracing have
//! locks for the whole process.
#![expect(
    clippy::disallowed_types,
    reason = "the locks of parking_lot are what this file protects"
)]

use mooseng_core::seam;
use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;

/// A fork goes on after this time, because a thread may wait for a name server or a disk.
const QUIET_WITHIN: Duration = Duration::from_secs(2);

struct State {
    /// Threads that are inside the library.
    inside: usize,
    /// Forks that wait. No thread enters meanwhile.
    forks: usize,
}

static STATE: Mutex<State> = Mutex::new(State { inside: 0, forks: 0 });
static CHANGED: Condvar = Condvar::new();
static GENERATION: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// The forking thread holds the lock across the fork, so that the child finds a whole state.
    static HELD: Cell<Option<MutexGuard<'static, State>>> = const { Cell::new(None) };
}

fn state() -> MutexGuard<'static, State> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes all later forks of this process and of its children wait.
pub fn watch() -> io::Result<()> {
    static ONCE: Once = Once::new();
    let mut outcome = Ok(());
    ONCE.call_once(|| outcome = seam::real::at_fork(before, in_parent, in_child));
    outcome
}

/// A number that is larger in each child than in its parent. A process id can be used again.
pub fn generation() -> u64 {
    GENERATION.load(Relaxed)
}

/// This thread begins to run code of the library. It must not need the interpreter's lock before it
/// leaves, because the forking thread holds that.
pub fn enter() {
    let waited = CHANGED.wait_while(state(), |state| state.forks > 0);
    waited.unwrap_or_else(PoisonError::into_inner).inside += 1;
}

/// This thread holds no lock of the library any more.
pub fn leave() {
    let mut state = state();
    state.inside -= 1;
    if state.forks > 0 {
        CHANGED.notify_all();
    }
}

/// Runs code of the library.
pub fn inside<T>(work: impl FnOnce() -> T) -> T {
    struct Leaves;
    impl Drop for Leaves {
        fn drop(&mut self) {
            leave();
        }
    }
    enter();
    let _leaves = Leaves;
    work()
}

extern "C" fn before() {
    let mut state = state();
    state.forks += 1;
    let waited = CHANGED.wait_timeout_while(state, QUIET_WITHIN, |state| state.inside > 0);
    HELD.set(Some(waited.unwrap_or_else(PoisonError::into_inner).0));
}

extern "C" fn in_parent() {
    if let Some(mut state) = HELD.take() {
        state.forks -= 1;
        CHANGED.notify_all();
    }
}

extern "C" fn in_child() {
    GENERATION.fetch_add(1, Relaxed);
    if let Some(mut state) = HELD.take() {
        *state = State { inside: 0, forks: 0 };
    }
}
