//! The threads of a simulation. Each is a coroutine on the simulation's only real thread, so the seed
//! decides how they interleave. Other work can overtake one before each of its system calls, unless
//! it holds a lock.

use super::{cost, locks, rng, work};
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use std::cell::{Cell, RefCell};
use std::ptr::NonNull;
use std::time::Duration;

/// A thread pauses at most so often, so that work with thousands of calls keeps its deadline.
const PAUSES_MAX: u32 = 4;

thread_local! {
    /// Set only while a thread runs on its own stack.
    static RUNNING: Cell<Option<NonNull<Yielder<(), ()>>>> = const { Cell::new(None) };
    /// The stacks of threads that have ended. Mapping a new one costs more than most work.
    static STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
}

/// Clears [`RUNNING`] when a thread ends, also by a panic.
struct Ending;

impl Drop for Ending {
    fn drop(&mut self) {
        RUNNING.set(None);
    }
}

/// A simulated disk calls this before each system call. It has no effect outside of a thread.
pub fn before_system_call() {
    if locks::is_any_held() {
        return;
    }
    if let Some(yielder) = RUNNING.take() {
        // SAFETY: `RUNNING` was set, so this code runs inside the coroutine that owns the yielder.
        unsafe { yielder.as_ref() }.suspend(());
        RUNNING.set(Some(yielder));
    }
}

/// Runs the work as a thread. Returns its result, and the time that its disk calls took.
pub(super) async fn run<T: 'static>(work: impl FnOnce() -> T + 'static) -> (T, Duration) {
    let stack = STACKS.with_borrow_mut(Vec::pop).unwrap_or_default();
    let mut thread = Coroutine::with_stack(stack, |yielder: &Yielder<(), ()>, ()| {
        RUNNING.set(Some(NonNull::from(yielder)));
        let _ending = Ending;
        work()
    });
    let mut pauses = 0;
    loop {
        if let CoroutineResult::Return(done) = cost::aside(|| thread.resume(())) {
            STACKS.with_borrow_mut(|stacks| stacks.push(thread.into_stack()));
            return (done, work::take_owed());
        }
        if pauses < PAUSES_MAX && rng::random_u64().is_multiple_of(4) {
            crate::mark!("seam: thread overtaken");
            pauses += 1;
            // The tasks that run meanwhile must not wait for this thread's disk calls.
            let owed = work::take_owed();
            let longest_ms = if rng::random_u64().is_multiple_of(16) { 50 } else { 2 };
            tokio::time::sleep(Duration::from_millis(1 + rng::random_u64() % longest_ms)).await;
            work::owe(owed);
        }
    }
}
