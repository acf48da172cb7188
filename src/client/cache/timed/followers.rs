//! Which answers of a follower the client believes (invariant L3).
//!
//! Names and attributes may be a second old in any case. But an open must find a file that another
//! mount has just closed, so only an answer without an age shows that a name is absent.

use mooseng_core::ids::InodeId;
use mooseng_core::seam::{Mono, Mutex};
use mooseng_core::shrunk;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Most inodes that wait for a share. The others get theirs after the follower's next answer.
const UNSHARED_MAX: usize = 16 << 10;

/// What the caches must know about followers' answers.
#[derive(Debug, Default)]
pub struct Followers {
    /// The mount option `open_age`, nanoseconds.
    open_age_ns: AtomicU64,
    /// Until when the caches may hold what a follower has said, as [`Mono`].
    cached_until: AtomicU64,
    /// Inodes that a follower has described, and that the client may ask the leader to share.
    unshared: Mutex<BTreeSet<InodeId>>,
    /// Notified when `unshared` has grown.
    added: Notify,
}

impl Followers {
    pub fn set_open_age(&self, age: Duration) {
        self.open_age_ns.store((Mono(0) + age).0, Ordering::Relaxed);
    }

    /// How old the answers may be that an open relies on.
    pub fn open_age(&self) -> Duration {
        Duration::from_nanos(self.open_age_ns.load(Ordering::Relaxed))
    }

    /// Whether a name that the caches lack counts as absent, even if the leader has not lately
    /// shown its directory.
    pub fn trusts_absence(&self, now: Mono) -> bool {
        now.0 >= self.cached_until.load(Ordering::Relaxed) || !self.open_age().is_zero()
    }

    /// Records that a follower has described the inode.
    pub fn add_unshared(&self, inode: InodeId) {
        let mut unshared = self.unshared.lock();
        if unshared.len() < shrunk!(UNSHARED_MAX) && unshared.insert(inode) {
            self.added.notify_one();
        }
    }

    /// Returns when [`Followers::take_unshared`] may have inodes.
    pub async fn any_unshared(&self) {
        self.added.notified().await;
    }

    /// The inodes that followers have described since the last call.
    pub fn take_unshared(&self) -> Vec<InodeId> {
        std::mem::take(&mut *self.unshared.lock()).into_iter().collect()
    }

    /// Records that the caches may hold a follower's answer until this time.
    pub fn cached(&self, until: Mono) {
        self.cached_until.fetch_max(until.0, Ordering::Relaxed);
    }
}
