//! Pauses the kernel's requests for a takeover.
//!
//! A thread of fuser cannot be stopped while it waits for a request. So each one stops after its
//! next request, and the mount makes requests of its own until all have stopped.

use crate::shared::Shared;
use fuser::InitFlags;
use mooseng_client::kernel::Requests;
use rustix::fs::{AtFlags, StatxFlags, statx};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

#[derive(Default)]
pub(crate) struct Gate {
    is_closed: AtomicBool,
    /// The number of threads that have not stopped.
    reading: Mutex<usize>,
    opened: Condvar,
    /// Each request that goes on as a task has a reference.
    pub(crate) waiting: Arc<()>,
}

impl Gate {
    pub(crate) fn new(threads: usize) -> Gate {
        Gate { reading: threads.into(), ..Gate::default() }
    }

    fn reading(&self) -> MutexGuard<'_, usize> {
        self.reading.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Stops its thread when it is dropped, for as long as the gate is closed.
pub(crate) struct Turn<'a>(pub(crate) &'a Gate);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if self.0.is_closed.load(SeqCst) {
            let mut reading = self.0.reading();
            *reading -= 1;
            let opened = self.0.opened.wait_while(reading, |_| self.0.is_closed.load(SeqCst));
            *opened.unwrap_or_else(PoisonError::into_inner) += 1;
        }
    }
}

/// A mount, and its open root.
#[derive(Clone)]
pub(crate) struct Pausing(pub(crate) Arc<Shared>, pub(crate) Arc<OwnedFd>);

impl Requests for Pausing {
    fn set_paused(&self, is_paused: bool) {
        let Pausing(shared, root) = self.clone();
        let _no_turn = self.0.gate.reading();
        shared.gate.is_closed.store(is_paused, SeqCst);
        shared.gate.opened.notify_all();
        std::thread::spawn(move || {
            while shared.gate.is_closed.load(SeqCst) && *shared.gate.reading() > 0 {
                let _ = statx(
                    &root,
                    "",
                    AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC,
                    StatxFlags::SIZE,
                );
            }
        });
    }

    fn under_way(&self) -> Option<usize> {
        (*self.0.gate.reading() == 0).then(|| Arc::strong_count(&self.0.gate.waiting) - 1)
    }

    fn are_resent(&self) -> bool {
        self.0
            .granted
            .get()
            .is_some_and(|it| it.greeting.kernel_flags & InitFlags::FUSE_HAS_RESEND.bits() != 0)
    }
}
