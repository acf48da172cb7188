//! The threads whose latest answer had a name that the kernel may not have applied yet (invariant
//! S4). A thread has applied its answers when it sends the next request, and in any case after
//! [`APPLIED_AFTER`].

use super::Request;
use crate::cache::truncated_tail::APPLIED_AFTER;
use mooseng_core::seam::{Mono, Mutex};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Threads share a slot if their numbers differ by a multiple of this.
const SLOTS: usize = 32;

/// The answers with names that were given a moment ago.
#[derive(Default)]
pub(super) struct Unapplied {
    /// A thread, and the time of its answer; the number 0 marks a free slot.
    slots: [Mutex<(u32, Mono)>; SLOTS],
    /// When the latest answer was given that has no slot, nanoseconds.
    others: AtomicU64,
}

impl Unapplied {
    /// A thread gets a name. Its number is 0 if the kernel does not tell it.
    pub fn answers(&self, thread: u32, now: Mono) {
        let mut slot = self.slot(thread).lock();
        let (old, at) = *slot;
        // The first name of a listing stands for the whole answer.
        if old != thread {
            *slot = (thread, now);
        }
        if thread == 0 {
            self.others.fetch_max(now.0, Relaxed);
        }
        if old != 0 && old != thread {
            self.others.fetch_max(at.0, Relaxed);
        }
    }

    /// A request of this thread has arrived. One that the kernel may send in the background may be
    /// older than the answer.
    pub fn sees(&self, thread: u32, kind: Request) {
        if matches!(kind, Request::Read | Request::Write | Request::Release | Request::Releasedir) {
            return;
        }
        let mut slot = self.slot(thread).lock();
        if slot.0 == thread {
            slot.0 = 0;
        }
    }

    /// Whether the kernel may still apply a name that it got until `until`.
    pub fn any(&self, until: Mono, now: Mono) -> bool {
        let is_recent = |at: Mono| at > Mono(0) && now < at + APPLIED_AFTER;
        let is_open = |(thread, at): (u32, Mono)| thread != 0 && at <= until && is_recent(at);
        self.slots.iter().any(|slot| is_open(*slot.lock()))
            || is_recent(Mono(self.others.load(Relaxed)))
    }

    fn slot(&self, thread: u32) -> &Mutex<(u32, Mono)> {
        &self.slots[thread as usize % SLOTS]
    }
}
