//! Notices that the kernel has just looked a path up anew, when the request that got ESTALE was not
//! the one that the system call is for.
//!
//! A permission check is the same request as stat(2). So after one has got ESTALE, the mount cannot tell
//! whether the thread's next open belongs to the second attempt or to a new call. It need not know: if
//! the open concerns what that attempt has passed, its path is fresh either way.

use super::unnumbered::REPEATED_WITHIN;
use super::{ENTRIES_BEFORE_CLEANUP, SECOND_ATTEMPT_MAX};
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{Mono, Mutex, now};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// Only the end of a path matters, but a rename has two.
const PASSED_MAX: usize = 64;

/// The second walk of a thread.
pub(super) struct Walk {
    /// The inodes of its requests.
    pub passed: VecDeque<InodeId>,
    /// The inode that its latest lookup has found.
    pub found: Option<InodeId>,
    /// When its latest request began or ended.
    at: Mono,
}

/// The walks that follow an ESTALE during a walk.
#[derive(Default)]
pub(super) struct FreshPaths {
    walks: Mutex<BTreeMap<u32, Walk>>,
    /// Whether there are any. Requests read this without taking the lock.
    any: AtomicBool,
}

impl FreshPaths {
    pub fn begin(&self, thread: u32) {
        let mut walks = self.walks.lock();
        if walks.len() >= mooseng_core::shrunk!(ENTRIES_BEFORE_CLEANUP) {
            walks.retain(|_, walk| now().since(walk.at) < SECOND_ATTEMPT_MAX);
        }
        walks.insert(thread, Walk { passed: VecDeque::new(), found: None, at: now() });
        self.any.store(true, Relaxed);
    }

    /// A request that resolves or checks a path begins.
    pub fn passes(&self, thread: u32, ino: InodeId) {
        let Some(mut walk) = self.take(thread) else { return };
        if walk.passed.len() == PASSED_MAX {
            walk.passed.pop_front();
        }
        walk.passed.push_back(ino);
        self.walks.lock().insert(thread, walk);
        self.any.store(true, Relaxed);
    }

    /// Such a request ends. The time for which it has waited does not count.
    pub fn goes_on(&self, thread: u32) {
        if self.any.load(Relaxed)
            && let Some(walk) = self.walks.lock().get_mut(&thread)
        {
            walk.at = now();
        }
    }

    /// A lookup finds this inode.
    pub fn finds(&self, thread: u32, ino: InodeId) {
        if self.any.load(Relaxed)
            && let Some(walk) = self.walks.lock().get_mut(&thread)
        {
            walk.found = Some(ino);
        }
    }

    /// Any other request begins. Returns the second walk that the thread has just made.
    pub fn take(&self, thread: u32) -> Option<Walk> {
        if !self.any.load(Relaxed) {
            return None;
        }
        let mut walks = self.walks.lock();
        let walk = walks.remove(&thread);
        self.any.store(!walks.is_empty(), Relaxed);
        walk.filter(|walk| now().since(walk.at) < REPEATED_WITHIN)
    }
}
