//! Tells the attempts of system calls apart for threads without a number. The kernel gives the
//! number 0 to all threads outside the mount's PID namespace, so a mount in a container cannot see
//! which request repeats a call.
//!
//! It need not. The second attempt differs from the first only in that its path was just looked up
//! anew. So for a moment after each ESTALE, the mount makes that true of all calls: it asks the
//! masters for each name, and does not let the kernel cache the answer. Every request about an
//! inode that was found in this way counts as a second attempt.

use super::{Call, Kind, SECOND_ATTEMPT_MAX, way};
use crate::{Attempt, Way};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::Attr;
use mooseng_core::seam::{Mono, Mutex, now};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The kernel has repeated a call within this time after ESTALE, unless a lookup was slow.
pub(super) const REPEATED_WITHIN: Duration = Duration::from_millis(500);
/// A lookup that takes longer is slow.
const LOOKED_UP_WITHIN: Duration = Duration::from_millis(50);
/// An open that waits for another thread's lookup checks this often whether it has come.
const LOOKUP_CHECKED: Duration = Duration::from_millis(10);
/// If ESTALE prolongs a period again and again, the period forgets its inodes when it has this
/// many.
const INODES_MAX: usize = 100_000;

/// A time in which the kernel may be repeating calls.
pub(super) struct Period {
    /// When the last request got ESTALE.
    since: Mono,
    until: Mono,
    /// Number of lookups so far.
    lookups: u64,
    /// Inodes that these lookups have found.
    found: BTreeSet<InodeId>,
    /// Inodes whose requests got ESTALE, with the number of lookups at that moment. The kernel
    /// reaches such an inode again without a lookup if it is the working directory, or the path is
    /// that of a descriptor in `/proc`.
    stale: BTreeMap<InodeId, u64>,
}

impl Period {
    /// The number of lookups, if there was none since a request about the inode got ESTALE.
    fn unchanged_since(&self, ino: InodeId) -> Option<u64> {
        self.stale.get(&ino).copied().filter(|lookups| *lookups == self.lookups)
    }
}

/// The calls that the kernel may be repeating for threads without a number.
#[derive(Default)]
pub struct Unnumbered {
    period: Mutex<Option<Period>>,
    /// Whether there is a period. Requests read this without taking the lock.
    any: AtomicBool,
}

impl Unnumbered {
    /// Calls `then` if a period is under way.
    pub(super) fn during<T>(&self, then: impl FnOnce(&mut Period) -> T) -> Option<T> {
        if !self.any.load(Relaxed) {
            return None;
        }
        let mut period = self.period.lock();
        period.take_if(|period| period.until <= now());
        self.any.store(period.is_some(), Relaxed);
        period.as_mut().map(then)
    }

    /// Prolongs the period, or begins one, for a call that got ESTALE at `since`.
    fn prolong(&self, since: Mono, then: impl FnOnce(&mut Period)) {
        let until = now() + REPEATED_WITHIN;
        let mut period = self.period.lock();
        let found = BTreeSet::new();
        let stale = BTreeMap::new();
        let period = period.get_or_insert(Period { since, until, lookups: 0, found, stale });
        period.since = period.since.max(since);
        period.until = until;
        if period.found.len() + period.stale.len() > INODES_MAX {
            period.found.clear();
            period.stale.clear();
        }
        then(period);
        self.any.store(true, Relaxed);
    }

    /// A request about this inode gets ESTALE.
    pub(super) fn expect_repeat(&self, ino: InodeId) {
        self.prolong(now(), |period| _ = period.stale.insert(ino, period.lookups));
    }

    /// The attempt that a new request about `ino` counts as.
    pub(super) fn attempt(&self, kind: Kind, ino: InodeId) -> Attempt {
        let is_second = self.during(|period| match way(kind) {
            _ if kind == Kind::Lookup => {
                period.lookups += 1;
                true
            }
            Way::Descriptor | Way::Directory => false,
            _ if period.found.contains(&ino) => true,
            Way::Name => period.stale.contains_key(&ino),
            Way::Inode => kind != Kind::Open && period.unchanged_since(ino).is_some(),
        });
        if is_second == Some(true) { Attempt::Second } else { Attempt::First }
    }

    /// Whether an open that counts as a first attempt repeats one without a lookup. It may instead
    /// come from another thread by the same outdated name, and must not get the replaced file. Then
    /// the first thread is about to look the name up, so this waits for as long as a repetition may
    /// take: on a busy machine that thread may stall.
    pub async fn reopens(&self, ino: InodeId) -> bool {
        let lookups = || self.during(|period| period.unchanged_since(ino)).flatten();
        let Some(before) = lookups() else { return false };
        let since = self.during(|period| period.since);
        let until = now() + REPEATED_WITHIN;
        while now() < until {
            self.prolong(since.unwrap_or_default(), |_| {});
            tokio::time::sleep(LOOKUP_CHECKED).await;
            if lookups() != Some(before) {
                return false;
            }
        }
        true
    }

    /// Runs a lookup that counts as a second attempt, and records the inode that it finds.
    pub async fn look_up(
        &self,
        lookup: impl Future<Output = Result<Attr, Errno>>,
    ) -> Result<Attr, Errno> {
        let asked = now();
        let since = self.during(|period| period.since);
        let outcome = lookup.await;
        if let Some(since) = since
            && now().since(asked) > LOOKED_UP_WITHIN
            && asked.since(since) < SECOND_ATTEMPT_MAX
        {
            self.prolong(since, |_| {});
        }
        if let Ok(attr) = &outcome {
            self.during(|period| period.found.insert(InodeId(attr.inode)));
        }
        outcome
    }

    /// Whether a call that counts as a first attempt may be a second one without a lookup, such as
    /// that of a program which lists its working directory.
    pub fn may_repeat(&self, call: Call) -> bool {
        let has_failed = |period: &mut Period| period.stale.contains_key(&call.ino);
        call.caller.thread == 0
            && call.kind == Kind::Opendir
            && self.during(has_failed) == Some(true)
    }

    /// Whether the kernel must not cache a name of this inode.
    pub fn is_uncacheable(&self, ino: InodeId) -> bool {
        self.during(|period| period.found.contains(&ino)) == Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn other_threads_do_not_disturb_a_repeated_open() {
        let dir = InodeId(1);
        let old = InodeId(7);
        let new = InodeId(8);
        let calls = Unnumbered::default();
        calls.expect_repeat(old);
        calls.period.lock().as_mut().unwrap().until = Mono(u64::MAX);
        assert_eq!(calls.attempt(Kind::Open, old), Attempt::First, "by the outdated name");
        assert_eq!(calls.attempt(Kind::Lookup, dir), Attempt::Second);
        let found = Attr { inode: new.get(), ..Attr::default() };
        calls.look_up(async { Ok(found) }).now_or_never().unwrap().unwrap();
        assert!(calls.is_uncacheable(new) && !calls.is_uncacheable(dir));
        for _thread in 0..2 {
            assert_eq!(calls.attempt(Kind::Open, new), Attempt::Second);
        }
        assert_eq!(calls.reopens(old).now_or_never(), Some(false));
        calls.during(|period| period.until = Mono(0));
        assert_eq!(calls.attempt(Kind::Open, new), Attempt::First);
    }

    #[tokio::test]
    async fn an_open_by_an_outdated_name_waits_for_a_stalled_thread() {
        let calls = Unnumbered::default();
        let old = InodeId(7);
        calls.expect_repeat(old);
        let stalled = async {
            tokio::time::sleep(LOOKED_UP_WITHIN * 2).await;
            calls.attempt(Kind::Lookup, InodeId(1));
        };
        assert!(!tokio::join!(biased; stalled, calls.reopens(old)).1);
        calls.expect_repeat(old);
        assert!(calls.reopens(old).await, "without a lookup the path leads through /proc");
    }
}
