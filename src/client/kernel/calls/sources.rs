//! What a thread may hold as the source of a rename, if it has got ESTALE before (invariant S13).
//!
//! A thread that gets ESTALE holds no source afterwards, whether or not the kernel repeats its call.
//! So these records stay true at any age, and guess nothing about the thread's calls.

use super::{ENTRIES_BEFORE_CLEANUP, Name, SECOND_ATTEMPT_MAX};
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{Mono, Mutex, now};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// A rename looks up two names, and each at most twice.
const RENAME_LOOKUPS: usize = 4;

/// What is known of the source that a thread may hold.
#[derive(Clone)]
pub struct PossibleSources {
    /// The thread has got its source since this time.
    pub since: Mono,
    /// The source is one of these names, unless the kernel has taken it from its cache.
    pub looked_up: VecDeque<Name>,
}

/// The records by thread.
#[derive(Default)]
pub struct RenameSources {
    threads: Mutex<BTreeMap<u32, PossibleSources>>,
    /// Whether there has been a record. Requests read this without taking the lock.
    any: AtomicBool,
}

impl RenameSources {
    /// The thread gets ESTALE now.
    pub fn begin(&self, thread: u32) {
        let mut threads = self.threads.lock();
        if threads.len() >= mooseng_core::shrunk!(ENTRIES_BEFORE_CLEANUP) {
            threads.retain(|_, sources| now().since(sources.since) < SECOND_ATTEMPT_MAX);
        }
        threads.insert(thread, PossibleSources { since: now(), looked_up: VecDeque::new() });
        self.any.store(true, Relaxed);
    }

    /// A lookup of the thread finds this name.
    pub fn finds(&self, thread: u32, dir: InodeId, name: &[u8]) {
        if self.any.load(Relaxed)
            && let Some(sources) = self.threads.lock().get_mut(&thread)
        {
            sources.looked_up.truncate(RENAME_LOOKUPS - 1);
            sources.looked_up.push_front((dir, Bytes::copy_from_slice(name)));
        }
    }

    /// `None` if the thread may hold any name.
    pub fn of(&self, thread: u32) -> Option<PossibleSources> {
        self.threads.lock().get(&thread).cloned()
    }
}
