//! The locks on files that the masters have given to this mount.
//!
//! This list lets the client close files without locks with no call to the masters, and tells through which open file
//! descriptions a program has locks. It may contain a lock that has just ended, but never omits a lock that is held.

use crate::client::types::Handle;
use crate::ids::InodeId;
use crate::pb::{Lock, LockKind, LockOp, OpResult, UnlockOp, op};
use crate::seam::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;

#[derive(Clone, Copy, Debug)]
struct Held {
    lock: Lock,
    /// The open file description through which the lock was taken is being closed, which releases the lock.
    closing: bool,
}

/// The locks by inode.
#[derive(Debug, Default)]
pub struct HeldLocks {
    files: Mutex<BTreeMap<InodeId, Vec<Held>>>,
    /// Number of files in the map. While it is 0, calls do not lock the map.
    count: AtomicUsize,
    /// Notified whenever the list has changed.
    ended: Notify,
}

impl HeldLocks {
    /// Records the masters' answer to an operation. Must be called in the order of the operations: if a lock and an
    /// unlock of one owner were recorded in the wrong order, the lock would never end.
    pub fn applied(&self, op: &op::Op, result: &OpResult) {
        match op {
            _ if result.errno != 0 => {}
            op::Op::Lock(LockOp { lock: Some(lock), .. }) => self.change(lock.inode, |locks| {
                cut(locks, &UnlockOp { handle: 0, ..unlock_of(lock) });
                add(locks, *lock);
            }),
            op::Op::Unlock(op) if op.request == 0 => self.end(op),
            _ => {}
        }
    }

    /// Records a lock that was granted after a wait. Its owner may have changed the lock since, so nothing is replaced.
    pub fn granted(&self, lock: Lock) {
        self.change(lock.inode, |locks| add(locks, lock));
    }

    /// Records that the locks which `op` names have ended.
    pub fn end(&self, op: &UnlockOp) {
        self.change(op.inode, |locks| cut(locks, op));
    }

    /// Records that all locks have ended with their session.
    pub fn clear(&self) {
        let mut files = self.files.lock();
        files.clear();
        self.count.store(0, Ordering::Release);
        drop(files);
        self.ended.notify_waiters();
    }

    fn change(&self, inode: u64, change: impl FnOnce(&mut Vec<Held>)) {
        let mut files = self.files.lock();
        let locks = files.entry(InodeId(inode)).or_default();
        change(locks);
        if locks.is_empty() {
            files.remove(&InodeId(inode));
        }
        self.count.store(files.len(), Ordering::Release);
        drop(files);
        // Wake the waiting requests even if a lock was added: it may have replaced the lock that they wait for.
        self.ended.notify_waiters();
    }

    fn any(&self, inode: u64, is_meant: impl Fn(&Held) -> bool) -> bool {
        self.count.load(Ordering::Acquire) > 0
            && self.files.lock().get(&InodeId(inode)).is_some_and(|all| all.iter().any(is_meant))
    }

    /// Whether `op` would end a lock.
    pub fn has(&self, op: &UnlockOp) -> bool {
        self.any(op.inode, |held| is_named(op, &held.lock))
    }

    /// Finds the locks that `op` would end, and returns the open file descriptions through which they were taken.
    pub fn handles(&self, op: &UnlockOp) -> BTreeSet<Handle> {
        let mut handles = BTreeSet::new();
        if self.count.load(Ordering::Acquire) > 0
            && let Some(locks) = self.files.lock().get(&InodeId(op.inode))
        {
            let named = locks.iter().filter(|held| is_named(op, &held.lock));
            handles.extend(named.map(|held| Handle(held.lock.handle)));
        }
        handles
    }

    /// Whether the owner of `lock` has an exclusive lock in its range.
    pub fn has_exclusive(&self, lock: &Lock) -> bool {
        let op = UnlockOp { handle: 0, ..unlock_of(lock) };
        self.any(lock.inode, |held| is_exclusive(&held.lock) && is_named(&op, &held.lock))
    }

    /// Calls `then` if no lock was taken through this open file description. No lock is added before `then` returns.
    pub fn if_none(&self, inode: InodeId, handle: Handle, then: impl FnOnce()) {
        let files = self.files.lock();
        let taken = |held: &Held| held.lock.handle == handle.0;
        if !files.get(&inode).is_some_and(|locks| locks.iter().any(taken)) {
            then();
        }
    }

    // ---- closing ----

    /// An open file description is being closed. If a lock was taken through it, the caller must call
    /// [`HeldLocks::end`] when the lock has ended.
    pub fn closing(&self, inode: InodeId, handle: Handle) {
        if self.count.load(Ordering::Acquire) > 0
            && let Some(locks) = self.files.lock().get_mut(&inode)
        {
            let taken = locks.iter_mut().filter(|held| held.lock.handle == handle.0);
            taken.for_each(|held| held.closing = true);
        }
    }

    /// Whether `lock` conflicts with a lock whose open file description is being closed.
    pub fn is_closing(&self, lock: &Lock) -> bool {
        let all = UnlockOp { owner: 0, handle: 0, ..unlock_of(lock) };
        self.any(lock.inode, |held| {
            let excluded = is_exclusive(lock) || is_exclusive(&held.lock);
            held.closing && excluded && is_named(&all, &held.lock)
        })
    }

    /// Waits until [`HeldLocks::is_closing`] is false.
    pub async fn closed(&self, lock: &Lock) {
        loop {
            let ended = self.ended.notified();
            let mut ended = std::pin::pin!(ended);
            ended.as_mut().enable();
            if !self.is_closing(lock) {
                return;
            }
            ended.await;
        }
    }
}

/// The operation that ends this lock.
pub fn unlock_of(lock: &Lock) -> UnlockOp {
    let Lock { inode, owner, handle, start, last, .. } = *lock;
    UnlockOp { inode, owner, handle, start, last, request: 0 }
}

fn is_exclusive(lock: &Lock) -> bool {
    lock.kind() == LockKind::Exclusive
}

/// Whether the operation ends this lock or a part of it.
fn is_named(op: &UnlockOp, lock: &Lock) -> bool {
    let named = |asked: u64, has: u64| asked == 0 || asked == has;
    let overlaps = lock.start <= op.last && op.start <= lock.last;
    overlaps && named(op.owner, lock.owner) && named(op.handle, lock.handle)
}

/// Adds a lock, and merges it with adjacent or overlapping locks that differ from it only in their ranges.
fn add(locks: &mut Vec<Held>, mut new: Lock) {
    locks.retain(|Held { lock: old, .. }| {
        let touches =
            old.start <= new.last.saturating_add(1) && new.start <= old.last.saturating_add(1);
        let joins = touches && Lock { start: new.start, last: new.last, ..*old } == new;
        if joins {
            (new.start, new.last) = (new.start.min(old.start), new.last.max(old.last));
        }
        !joins
    });
    locks.push(Held { lock: new, closing: false });
}

/// Removes the parts of locks that `op` ends.
fn cut(locks: &mut Vec<Held>, op: &UnlockOp) {
    let mut rest = Vec::new();
    locks.retain(|held| {
        let lock = held.lock;
        if !is_named(op, &lock) {
            return true;
        }
        if lock.start < op.start {
            rest.push(Held { lock: Lock { last: op.start - 1, ..lock }, ..*held });
        }
        if lock.last > op.last {
            rest.push(Held { lock: Lock { start: op.last + 1, ..lock }, ..*held });
        }
        false
    });
    locks.extend(rest);
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const FILE: InodeId = InodeId(9);

    fn lock(owner: u64, handle: u64, kind: LockKind, (start, last): (u64, u64)) -> Lock {
        Lock { inode: FILE.get(), owner, handle, pid: 1, kind: kind.into(), start, last, family: 0 }
    }

    fn take(locks: &HeldLocks, lock: Lock) {
        let op = op::Op::Lock(LockOp { lock: Some(lock), request: 0 });
        locks.applied(&op, &OpResult::default());
    }

    fn release(locks: &HeldLocks, owner: u64, handle: u64, (start, last): (u64, u64)) {
        let op = UnlockOp { inode: FILE.get(), owner, handle, start, last, request: 0 };
        locks.applied(&op::Op::Unlock(op), &OpResult::default());
    }

    /// Owner, start and last byte of each lock, in this order.
    fn all(locks: &HeldLocks) -> Vec<(u64, u64, u64)> {
        let files = locks.files.lock();
        let held = files.get(&FILE).into_iter().flatten();
        let mut all: Vec<_> =
            held.map(|held| (held.lock.owner, held.lock.start, held.lock.last)).collect();
        all.sort_unstable();
        all
    }

    #[test]
    fn locks_are_joined_and_cut_as_the_masters_do() {
        use LockKind::{Exclusive, Shared};
        let locks = HeldLocks::default();
        take(&locks, lock(1, 5, Exclusive, (0, 9)));
        take(&locks, lock(1, 5, Exclusive, (20, 29)));
        take(&locks, lock(2, 6, Shared, (0, u64::MAX)));
        take(&locks, lock(1, 5, Exclusive, (10, 19)));
        assert_eq!(all(&locks), [(1, 0, 29), (2, 0, u64::MAX)]);
        take(&locks, lock(1, 5, Shared, (10, 11)));
        assert_eq!(all(&locks), [(1, 0, 9), (1, 10, 11), (1, 12, 29), (2, 0, u64::MAX)]);
        assert!(locks.has_exclusive(&lock(1, 5, Shared, (11, 12))));
        assert!(!locks.has_exclusive(&lock(1, 5, Shared, (10, 11))));
        release(&locks, 1, 0, (5, 11));
        assert_eq!(all(&locks), [(1, 0, 4), (1, 12, 29), (2, 0, u64::MAX)]);
        release(&locks, 0, 6, (0, u64::MAX));
        release(&locks, 1, 0, (0, u64::MAX));
        assert_eq!(locks.count.load(Ordering::Acquire), 0);
    }

    #[test]
    fn only_success_changes_the_list() {
        let locks = HeldLocks::default();
        let mine = lock(1, 5, LockKind::Exclusive, (0, 9));
        let waits = OpResult { errno: libc::EINPROGRESS, ..OpResult::default() };
        locks.applied(&op::Op::Lock(LockOp { lock: Some(mine), request: 3 }), &waits);
        assert!(!locks.has(&unlock_of(&mine)));
        locks.granted(mine);
        assert!(locks.has(&unlock_of(&mine)));
        let taken_back = UnlockOp { request: 3, ..unlock_of(&mine) };
        locks.applied(&op::Op::Unlock(taken_back), &OpResult::default());
        assert!(locks.has(&unlock_of(&mine)), "this operation ends only a request");
    }

    #[test]
    fn a_lock_is_in_the_way_until_its_description_is_closed() {
        let locks = HeldLocks::default();
        take(&locks, lock(1, 5, LockKind::Shared, (0, 9)));
        let next = lock(2, 6, LockKind::Exclusive, (9, 9));
        assert!(!locks.is_closing(&next));
        locks.closing(FILE, Handle(5));
        assert!(locks.is_closing(&next));
        assert!(!locks.is_closing(&lock(2, 6, LockKind::Shared, (9, 9))));
        assert!(!locks.is_closing(&lock(2, 6, LockKind::Exclusive, (10, 10))));
        release(&locks, 0, 5, (0, u64::MAX));
        assert!(!locks.is_closing(&next));
    }

    /// The kernel reuses the lock owner id of a closed open file description for the next one. So a lock of the new
    /// description may replace the old lock before the close has ended that lock.
    #[test]
    fn a_request_no_longer_waits_for_a_closed_lock_that_was_replaced() {
        let locks = HeldLocks::default();
        take(&locks, lock(1, 5, LockKind::Exclusive, (0, 9)));
        locks.closing(FILE, Handle(5));
        let other = lock(2, 7, LockKind::Exclusive, (0, 9));
        let mut waiting = std::pin::pin!(locks.closed(&other));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        take(&locks, lock(1, 6, LockKind::Exclusive, (0, 9)));
        assert_eq!(waiting.as_mut().now_or_never(), Some(()));
    }
}
