//! The locks of simulations and debug builds.
//!
//! They are counted, because a simulated thread must not pause while it holds one: the next task that
//! wants the lock would block the whole simulation. They also let a test's scheduler switch threads.

use parking_lot::lock_api::{self, RawMutex};
use std::cell::Cell;

/// As `parking_lot::Mutex`.
pub type Mutex<T> = lock_api::Mutex<Counted, T>;
/// As `parking_lot::MutexGuard`.
pub type MutexGuard<'a, T> = lock_api::MutexGuard<'a, Counted, T>;

thread_local! {
    static HELD: Cell<u32> = const { Cell::new(0) };
    static PREEMPT: Cell<Option<fn()>> = const { Cell::new(None) };
}

/// Runs a test whose threads are coroutines of the calling thread, as those of `shuttle` are. `preempt`
/// switches to any of them. It is called before each lock, while a lock is taken, and after each unlock.
pub fn with_preemption(preempt: fn(), test: impl FnOnce()) {
    PREEMPT.set(Some(preempt));
    test();
    PREEMPT.set(None);
}

#[cfg(feature = "sim")]
pub(super) fn is_any_held() -> bool {
    HELD.get() > 0
}

/// The lock of `parking_lot`, with a count for each real thread.
pub struct Counted(parking_lot::RawMutex);

// SAFETY: the inner lock gives the exclusion.
unsafe impl RawMutex for Counted {
    const INIT: Counted = Counted(parking_lot::RawMutex::INIT);
    type Guard = <parking_lot::RawMutex as RawMutex>::Guard;

    fn lock(&self) -> Self::Guard {
        let guard = match PREEMPT.get() {
            None => self.0.lock(),
            Some(preempt) => loop {
                preempt();
                if let Some(guard) = self.0.try_lock() {
                    break guard;
                }
            },
        };
        HELD.set(HELD.get() + 1);
        guard
    }

    fn try_lock(&self) -> Option<Self::Guard> {
        self.0.try_lock().inspect(|_| HELD.set(HELD.get() + 1))
    }

    fn is_locked(&self) -> bool {
        self.0.is_locked()
    }

    unsafe fn unlock(&self, guard: Self::Guard) {
        HELD.set(HELD.get() - 1);
        // SAFETY: the caller holds this lock, and so the inner one, whose guard this is.
        unsafe { self.0.unlock(guard) };
        if let Some(preempt) = PREEMPT.get().filter(|_| !std::thread::panicking()) {
            preempt();
        }
    }
}

/// As `parking_lot::Condvar`, which takes only that crate's own locks.
#[derive(Debug, Default)]
pub struct Condvar {
    /// Held from before a waiter unlocks until it sleeps, so that it misses no notification.
    entering: parking_lot::Mutex<()>,
    inner: parking_lot::Condvar,
}

impl Condvar {
    /// One without waiters.
    pub const fn new() -> Condvar {
        Condvar { entering: parking_lot::Mutex::new(()), inner: parking_lot::Condvar::new() }
    }

    /// Unlocks until a notification comes.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        let mut entering = self.entering.lock();
        MutexGuard::unlocked(guard, move || self.inner.wait(&mut entering));
    }

    /// Waits for as long as the condition holds.
    pub fn wait_while<T>(&self, guard: &mut MutexGuard<'_, T>, holds: impl Fn(&mut T) -> bool) {
        while holds(guard) {
            self.wait(guard);
        }
    }

    /// Wakes one waiter.
    pub fn notify_one(&self) {
        let _entering = self.entering.lock();
        self.inner.notify_one();
    }

    /// Wakes all waiters.
    pub fn notify_all(&self) {
        let _entering = self.entering.lock();
        self.inner.notify_all();
    }
}
