//! Decides when a program that gets a lock must wait until the kernel has dropped the file's attributes and pages.
//!
//! The kernel drops outdated pages by itself when an answer shows a new size, or at an open. A lock cannot rely on
//! that: the kernel does it only when the thread of that request runs, and the lock's owner may read earlier.

use super::{KernelView, Shard};
use crate::ids::InodeId;
use crate::seam::MutexGuard;
use std::sync::atomic::Ordering;

/// The duty to make the kernel drop all that it has cached of a file. Other opens and locks of the file wait while this
/// value exists, because they rely on that drop.
pub struct DropForLock<'a> {
    view: &'a KernelView,
    ino: InodeId,
}

impl Drop for DropForLock<'_> {
    fn drop(&mut self) {
        if let Some(known) = self.view.shard(self.ino).records.get_mut(&self.ino) {
            known.is_dropping = false;
        }
        self.view.dropped.notify_waiters();
    }
}

impl KernelView {
    /// Records that a program has got a lock. Returns `None` if the kernel has nothing that is older than version
    /// `change`, and no bytes that were lost. For the other arguments see [`KernelView::open`].
    pub async fn lock(
        &self,
        ino: InodeId,
        change: Option<u64>,
        losses: u64,
        is_own_since: impl Fn(u64) -> bool,
    ) -> Option<DropForLock<'_>> {
        self.losses.fetch_max(losses, Ordering::Relaxed);
        let mut shard = self.shard_after_drop(ino).await;
        let known = shard.records.entry(ino).or_default();
        let lost = std::mem::replace(&mut known.losses, losses) != losses;
        let is_fit = |old: u64| Some(old) == change || is_own_since(old);
        let may_be_old = lost || change.is_none() || !known.fit_for_locks.is_some_and(is_fit);
        if !crate::guard!(LOCK_KEEPS_STALE_CACHE, may_be_old) {
            return None;
        }
        (known.fit_for_locks, known.pages) = (change, change);
        (known.opening, known.is_dropping) = (None, true);
        known.updated = self.next_moment();
        Some(DropForLock { view: self, ino })
    }

    /// Locks the inode's shard as soon as no [`DropForLock`] of the inode exists.
    pub(super) async fn shard_after_drop(&self, ino: InodeId) -> MutexGuard<'_, Shard> {
        loop {
            let dropped = self.dropped.notified();
            {
                let shard = self.shard(ino);
                if !shard.records.get(&ino).is_some_and(|known| known.is_dropping) {
                    return shard;
                }
            }
            dropped.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{FILE, open_sized, sends};
    use super::*;
    use crate::client::Handle;
    use futures_util::FutureExt;

    fn drops(view: &KernelView, change: u64, losses: u64) -> bool {
        view.lock(FILE, Some(change), losses, |_| false).now_or_never().unwrap().is_some()
    }

    /// `locks`, seed 88: the thread that had asked for the attributes ran after the owner of the lock.
    #[test]
    fn a_lock_relies_on_no_answer_that_the_kernel_may_not_have_applied() {
        let view = KernelView::default();
        assert!(drops(&view, 1, 0) && !drops(&view, 1, 0));
        sends(&view, 2);
        assert!(drops(&view, 2, 0) && !drops(&view, 2, 0));
        assert!(open_sized(&view, 3, 0, 0).stale_attrs);
        assert!(drops(&view, 3, 0), "the kernel may not have ended the open");
    }

    /// `locks`, seed 615: the owner of the lock read a number that was lost with the session.
    #[test]
    fn the_first_lock_after_a_loss_drops_the_pages() {
        let view = KernelView::default();
        assert!(drops(&view, 1, 0));
        assert!(drops(&view, 1, 1) && !drops(&view, 1, 1));
        open_sized(&view, 1, 100, 2);
        assert!(drops(&view, 1, 2), "the kernel may not have ended the open");
    }

    #[test]
    fn opens_and_locks_wait_for_a_drop_that_is_under_way() {
        let view = KernelView::default();
        let duty = view.lock(FILE, Some(1), 0, |_| false).now_or_never().unwrap();
        let mut lock = std::pin::pin!(view.lock(FILE, Some(1), 0, |_| false));
        let mut open = std::pin::pin!(view.open(FILE, Handle(1), None, 0, |_| false));
        assert!(lock.as_mut().now_or_never().is_none() && open.as_mut().now_or_never().is_none());
        drop(duty);
        assert!(lock.now_or_never().unwrap().is_none() && open.now_or_never().is_some());
    }
}
