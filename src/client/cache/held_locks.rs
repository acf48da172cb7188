//! The locks on files that this mount has: those that the masters have given, and local ones
//! (invariant F6).
//!
//! This list lets the client close files without locks with no call to the masters, and tells
//! through which open file descriptions a program has locks. It may contain a lock that has just
//! ended, but never omits a lock that is held.

use crate::types::Handle;
use mooseng_core::guard;
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::pb::{Lock, LockFamily, LockKind, LockOp, OpResult, UnlockOp, op};
use mooseng_core::posix::locks::exclude_each_other;
use mooseng_core::seam::{self, Mono, Mutex};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// On a busy machine the thread that gets the kernel's RELEASE may run this long after the FLUSH of
/// the same close.
const RELEASED_WITHIN: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
struct Held {
    lock: Lock,
    /// The open file description through which the lock was taken is being closed, which releases
    /// the lock.
    closing: bool,
    /// A descriptor of that description was closed. If it was the last one, the kernel says so
    /// before this time.
    released_by: Mono,
    /// The masters may have less than this lock; see [`HeldLocks::granted`].
    doubtful: bool,
}

/// This mount's locks on one file.
#[derive(Debug, Default)]
pub struct FileLocks {
    locks: Vec<Held>,
    /// The session in which the client keeps these locks; `None` if the masters keep them.
    pub local: Option<NthSession>,
    /// Number of calls that ask the masters about the file's locks.
    pub asking: u32,
    /// Those of them whose requests wait for a lock.
    pub waiting: u32,
}

impl FileLocks {
    /// The locks.
    pub fn all(&self) -> impl Iterator<Item = Lock> {
        self.locks.iter().map(|held| held.lock)
    }

    /// Number of locks.
    pub fn count(&self) -> usize {
        self.locks.len()
    }

    /// Whether the masters have exactly these locks when they have answered all operations.
    pub fn is_certain(&self) -> bool {
        !self.locks.iter().any(|held| held.doubtful)
    }

    /// The first lock in the file that conflicts with `wanted`.
    pub fn in_the_way(&self, wanted: &Lock) -> Option<Lock> {
        self.all().filter(|lock| exclude_each_other(lock, wanted)).min_by_key(|lock| lock.start)
    }

    /// Adds a lock, which replaces what its owner had in its range.
    pub fn take(&mut self, lock: Lock) {
        self.end(&UnlockOp { handle: 0, ..unlock_of(&lock) });
        add(&mut self.locks, lock, false);
    }

    /// Removes the parts of locks that `op` ends.
    pub fn end(&mut self, op: &UnlockOp) {
        cut(&mut self.locks, op);
    }

    fn is_closing(&self, lock: &Lock) -> bool {
        let all = UnlockOp { owner: 0, handle: 0, ..unlock_of(lock) };
        self.locks.iter().any(|held| {
            let excluded = is_exclusive(lock) || is_exclusive(&held.lock);
            held.closing && excluded && is_named(&all, &held.lock)
        })
    }

    /// Until when a close may still end a flock that conflicts with `wanted`.
    fn released_by(&self, wanted: &Lock) -> Mono {
        let in_the_way = self.locks.iter().filter(|held| exclude_each_other(&held.lock, wanted));
        in_the_way.map(|held| held.released_by).max().unwrap_or_default()
    }

    fn is_unused(&self) -> bool {
        self.locks.is_empty() && self.asking == 0
    }
}

/// The locks by inode.
#[derive(Debug, Default)]
pub struct HeldLocks {
    files: Mutex<BTreeMap<InodeId, FileLocks>>,
    /// Number of files in the map. While it is 0, calls do not lock the map.
    count: AtomicUsize,
    /// Notified whenever the list has changed.
    changed: Notify,
}

impl HeldLocks {
    /// All locks that are doubtful, or all others.
    pub fn all(&self, doubtful: bool) -> Vec<Lock> {
        let files = self.files.lock();
        let all = files.values().flat_map(|file| &file.locks);
        all.filter(|held| held.doubtful == doubtful).map(|held| held.lock).collect()
    }

    /// Records a lock that the masters have given to a predecessor.
    pub fn inherit(&self, lock: Lock, doubtful: bool) {
        self.change(InodeId(lock.inode), |file| add(&mut file.locks, lock, doubtful));
    }

    /// Records the masters' answer to an operation. Must be called in the order of the operations:
    /// if a lock and an unlock of one owner were recorded in the wrong order, the lock would never
    /// end.
    pub fn applied(&self, op: &op::Op, result: &OpResult) {
        match op {
            _ if result.errno != 0 => {}
            op::Op::Lock(LockOp { lock: Some(lock), .. }) => {
                self.change(InodeId(lock.inode), |file| file.take(*lock));
            }
            op::Op::Unlock(op) if op.request == 0 => self.end(op),
            _ => {}
        }
    }

    /// Records a lock that was granted after a wait. Its owner may have changed the lock since, so
    /// nothing is replaced, and the list may show more in this range than the owner has.
    pub fn granted(&self, lock: Lock) {
        let own = UnlockOp { handle: 0, ..unlock_of(&lock) };
        self.change(InodeId(lock.inode), |file| {
            let before = file.locks.iter_mut().filter(|held| is_named(&own, &held.lock));
            before.for_each(|held| held.doubtful = true);
            add(&mut file.locks, lock, true);
        });
    }

    /// Records that the locks which `op` names have ended.
    pub fn end(&self, op: &UnlockOp) {
        self.change(InodeId(op.inode), |file| file.end(op));
    }

    /// Records that all locks have ended with their session.
    pub fn clear(&self) {
        let mut files = self.files.lock();
        files.retain(|_, file| {
            file.locks = Vec::new();
            file.local = None;
            !file.is_unused()
        });
        self.count.store(files.len(), Ordering::Release);
        drop(files);
        self.changed.notify_waiters();
    }

    /// Calls `change` while the list is locked.
    pub fn change<T>(&self, inode: InodeId, change: impl FnOnce(&mut FileLocks) -> T) -> T {
        let mut files = self.files.lock();
        let file = files.entry(inode).or_default();
        let outcome = change(file);
        if file.is_unused() {
            files.remove(&inode);
        }
        self.count.store(files.len(), Ordering::Release);
        drop(files);
        // Wake the waiting requests even if a lock was added: it may have replaced the lock that
        // they wait for.
        self.changed.notify_waiters();
        outcome
    }

    /// What `ask` says about a file; `None` if the list does not have the file.
    fn ask<T>(&self, inode: InodeId, ask: impl FnOnce(&FileLocks) -> T) -> Option<T> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        self.files.lock().get(&inode).map(ask)
    }

    /// Waits until `is_ready` is true, or the list does not have the file.
    pub async fn until(&self, inode: InodeId, is_ready: impl Fn(&FileLocks) -> bool) {
        loop {
            let changed = self.changed.notified();
            if self.ask(inode, &is_ready) != Some(false) {
                return;
            }
            changed.await;
        }
    }

    fn any(&self, inode: u64, is_meant: impl Fn(&Held) -> bool) -> bool {
        self.ask(InodeId(inode), |file| file.locks.iter().any(is_meant)) == Some(true)
    }

    /// Whether the file has locks that only the client knows.
    pub fn are_local(&self, inode: InodeId) -> bool {
        self.ask(inode, |file| file.local.is_some()) == Some(true)
    }

    /// Whether a lock of this mount conflicts with `wanted`.
    pub fn is_in_the_way(&self, wanted: &Lock) -> bool {
        self.any(wanted.inode, |held| exclude_each_other(&held.lock, wanted))
    }

    /// Whether `op` would end a lock.
    pub fn has(&self, op: &UnlockOp) -> bool {
        self.any(op.inode, |held| is_named(op, &held.lock))
    }

    /// Finds the locks that `op` would end, and returns the open file descriptions through which
    /// they were taken.
    pub fn handles(&self, op: &UnlockOp) -> BTreeSet<Handle> {
        let handles = |file: &FileLocks| {
            file.all().filter(|lock| is_named(op, lock)).map(|lock| Handle(lock.handle)).collect()
        };
        self.ask(InodeId(op.inode), handles).unwrap_or_default()
    }

    /// Whether the owner of `lock` has an exclusive lock in its range.
    pub fn has_exclusive(&self, lock: &Lock) -> bool {
        let op = UnlockOp { handle: 0, ..unlock_of(lock) };
        self.any(lock.inode, |held| is_exclusive(&held.lock) && is_named(&op, &held.lock))
    }

    /// Calls `then` if no lock was taken through this open file description. No lock is added
    /// before `then` returns.
    pub fn if_none(&self, inode: InodeId, handle: Handle, then: impl FnOnce()) {
        let files = self.files.lock();
        if !files.get(&inode).is_some_and(|file| file.all().any(|lock| lock.handle == handle.0)) {
            then();
        }
    }

    // ---- closing ----

    /// A descriptor is closed, which may be the last one of this open file description.
    pub fn flushed(&self, inode: InodeId, handle: Handle) {
        if self.count.load(Ordering::Acquire) > 0
            && let Some(file) = self.files.lock().get_mut(&inode)
        {
            let is_meant =
                |lock: &Lock| lock.handle == handle.0 && lock.family() != LockFamily::Fcntl;
            let taken = file.locks.iter_mut().filter(|held| is_meant(&held.lock));
            taken.for_each(|held| held.released_by = seam::now() + RELEASED_WITHIN);
        }
    }

    /// If a close may be about to end a lock that conflicts with `lock`, returns the wait for that
    /// (invariant F7).
    pub fn closed_soon(&self, lock: Lock) -> Option<impl Future<Output = ()> + use<'_>> {
        let inode = InodeId(lock.inode);
        let until = self.ask(inode, |file| file.released_by(&lock))?;
        let is_expected = guard!(LATE_RELEASE_REFUSES_OTHERS, seam::now() < until);
        (is_expected || self.is_closing(&lock)).then_some(async move {
            let released = self.until(inode, |file| file.released_by(&lock) <= seam::now());
            _ = tokio::time::timeout(seam::now().until(until), released).await;
            self.closed(&lock).await;
        })
    }

    /// An open file description is being closed. If a lock was taken through it, the caller must
    /// call [`HeldLocks::end`] when the lock has ended.
    pub fn closing(&self, inode: InodeId, handle: Handle) {
        if self.count.load(Ordering::Acquire) > 0
            && let Some(file) = self.files.lock().get_mut(&inode)
        {
            let taken = file.locks.iter_mut().filter(|held| held.lock.handle == handle.0);
            taken.for_each(|held| held.closing = true);
        }
    }

    /// Whether `lock` conflicts with a lock whose open file description is being closed.
    pub fn is_closing(&self, lock: &Lock) -> bool {
        self.ask(InodeId(lock.inode), |file| file.is_closing(lock)) == Some(true)
    }

    /// Waits until [`HeldLocks::is_closing`] is false.
    pub async fn closed(&self, lock: &Lock) {
        self.until(InodeId(lock.inode), |file| !file.is_closing(lock)).await;
    }
}

/// A lock that overlaps all others on the file, and is exclusive.
pub fn whole(inode: InodeId) -> Lock {
    let kind = LockKind::Exclusive.into();
    Lock { inode: inode.get(), kind, last: u64::MAX, ..Lock::default() }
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

/// Adds a lock, and merges it with adjacent or overlapping locks that differ from it only in their
/// ranges.
fn add(locks: &mut Vec<Held>, mut new: Lock, mut doubtful: bool) {
    locks.retain(|Held { lock: old, doubtful: was_doubtful, .. }| {
        let touches =
            old.start <= new.last.saturating_add(1) && new.start <= old.last.saturating_add(1);
        let joins = touches && Lock { start: new.start, last: new.last, ..*old } == new;
        if joins {
            new.start = new.start.min(old.start);
            new.last = new.last.max(old.last);
            doubtful |= was_doubtful;
        }
        !joins
    });
    locks.push(Held { lock: new, closing: false, released_by: Mono(0), doubtful });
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
        let held = files.get(&FILE).into_iter().flat_map(FileLocks::all);
        let mut all: Vec<_> = held.map(|lock| (lock.owner, lock.start, lock.last)).collect();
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

    /// The grant has replaced the shared lock at the masters, so the close has ended all that the
    /// owner had.
    #[test]
    fn the_list_is_not_certain_after_a_wait() {
        let locks = HeldLocks::default();
        let is_certain = || locks.change(FILE, |file| file.is_certain());
        take(&locks, lock(1, 5, LockKind::Shared, (0, 9)));
        assert!(is_certain());
        locks.granted(lock(1, 6, LockKind::Exclusive, (0, 9)));
        release(&locks, 0, 6, (0, u64::MAX));
        assert!(!is_certain());
        take(&locks, lock(1, 5, LockKind::Shared, (0, 9)));
        assert!(is_certain());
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

    /// The kernel reuses the lock owner id of a closed open file description for the next one. So a
    /// lock of the new description may replace the old lock before the close has ended that lock.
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
