//! Keeps a mount within its part of the limits of load (invariant Q7).
//!
//! A call waits until the mount has earned all that earlier calls have taken. So only programs wait,
//! and only before their calls begin. What the mount does for other mounts counts, but never waits.

use mooseng_core::pb::Rates;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, mark};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// A mount that has paused may take what it has earned in this time at once.
const BURST: Duration = Duration::from_millis(250);
/// No call waits longer. The mount is forgiven what that call still lacks.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The use is measured over this time at least.
const MEASURED_OVER: Duration = Duration::from_millis(200);
/// Work for other mounts that takes longer may be waiting for a lock of the kernel, which a waiting
/// call holds.
const HINDERED_AFTER: Duration = Duration::from_millis(5);
/// One call or byte, in the unit of a part's thousandths for each second times nanoseconds.
const ONE: u128 = 1_000_000_000_000;

/// What a limit is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// Operations and queries.
    Calls,
    /// Bytes that programs read.
    Read,
    /// Bytes that programs write.
    Write,
}

#[derive(Default)]
struct Bucket {
    /// Thousandths for each second; 0 for no limit.
    part: u64,
    /// Both in the unit of [`ONE`].
    taken: u128,
    earned: u128,
    /// `taken` when the present measurement began, and the result of the last one, like `part`.
    measured_from: u128,
    used: u64,
    /// Whether a call has waited during the present measurement, and during the last one.
    has_waited: [bool; 2],
    waiting: usize,
}

impl Bucket {
    fn is_hungry(&self) -> bool {
        self.waiting > 0 || self.has_waited.contains(&true)
    }
}

#[derive(Default)]
struct State {
    buckets: [Bucket; 3],
    earned_until: Mono,
    measured_since: Mono,
    /// While this is above 0, no call waits.
    lifts: usize,
    /// Whether the leader was last told that the mount wants more, for each bucket.
    told_hunger: [bool; 3],
}

impl State {
    fn earn(&mut self) {
        let now = seam::now();
        let ns = now.since(std::mem::replace(&mut self.earned_until, now)).as_nanos();
        for Bucket { part, taken, earned, .. } in &mut self.buckets {
            let most = *taken + u128::from(*part) * BURST.as_nanos();
            *earned = if *part == 0 { *taken } else { most.min(*earned + u128::from(*part) * ns) };
        }
    }

    /// For how long a call must wait until the mount has earned so much; `None` if it need not.
    fn time_until(&mut self, what: Use, mark: u128) -> Option<Duration> {
        self.earn();
        let Bucket { part, earned, .. } = self.buckets[what as usize];
        let lacking =
            mark.checked_sub(earned).filter(|it| *it > 0 && self.lifts == 0 && part > 0)?;
        Some(Duration::from_nanos(lacking.div_ceil(part.into()).try_into().unwrap_or(u64::MAX)))
    }
}

/// The mount's part, and what its programs have taken of it.
#[derive(Default)]
pub struct Throttle {
    /// Without a limit no call takes the lock.
    is_limited: AtomicBool,
    state: Mutex<State>,
    /// Notified when waits may end sooner.
    eased: Notify,
    /// Notified when a call begins to wait.
    stirred: Notify,
}

/// No call waits while this exists.
pub struct Lift<'a>(&'a Throttle);

impl Drop for Lift<'_> {
    fn drop(&mut self) {
        self.0.state.lock().lifts -= 1;
    }
}

/// A call that waits. It holds a place of so much, so that the later ones come one by one.
struct Waiter<'a>(&'a Throttle, Use, u128);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let bucket = &mut self.0.state.lock().buckets[self.1 as usize];
        bucket.waiting -= 1;
        bucket.has_waited[0] = true;
        bucket.taken -= self.2;
    }
}

impl Throttle {
    /// Whether a limit binds the mount.
    pub fn is_limited(&self) -> bool {
        self.is_limited.load(Relaxed)
    }

    /// Takes the part that the leader has told; `None` stands for no limit.
    pub fn set_part(&self, part: Option<Rates>) {
        if self.is_limited.swap(part.is_some(), Relaxed) || part.is_some() {
            let mut state = self.state.lock();
            state.earn();
            let parts = part.unwrap_or_default().parts();
            state.buckets.iter_mut().zip(parts).for_each(|(bucket, part)| bucket.part = part);
            drop(state);
            self.eased.notify_waiters();
        }
    }

    /// Counts so many calls or bytes without a wait.
    pub fn charge(&self, what: Use, amount: u64) {
        if self.is_limited() {
            let mut state = self.state.lock();
            state.earn();
            state.buckets[what as usize].taken += u128::from(amount) * ONE;
        }
    }

    /// Whether a call could begin at once.
    pub fn is_open(&self, what: Use) -> bool {
        !self.is_limited() || {
            let mut state = self.state.lock();
            let taken = state.buckets[what as usize].taken;
            state.time_until(what, taken).is_none()
        }
    }

    /// Counts so many bytes, and waits until the call may begin. Calls count when they are sent,
    /// because the caches may answer them, so their `bytes` are 0.
    pub async fn turn(&self, what: Use, bytes: u64) {
        if self.is_open(what) {
            return self.charge(what, bytes);
        }
        Box::pin(self.wait(what, bytes)).await;
    }

    async fn wait(&self, what: Use, bytes: u64) {
        let place = if what == Use::Calls { ONE } else { 0 };
        let mark = {
            let bucket = &mut self.state.lock().buckets[what as usize];
            let mark = bucket.taken;
            bucket.taken += place + u128::from(bytes) * ONE;
            bucket.waiting += 1;
            mark
        };
        mark!("call waits for a limit");
        let _waiter = Waiter(self, what, place);
        self.stirred.notify_waiters();
        let until = seam::now() + WAIT_MAX;
        while seam::now() < until {
            let eased = self.eased.notified();
            let Some(time) = self.state.lock().time_until(what, mark) else { return };
            let _ = tokio::time::timeout(time.min(seam::now().until(until)), eased).await;
        }
        let bucket = &mut self.state.lock().buckets[what as usize];
        bucket.earned = bucket.earned.max(mark);
    }

    /// Ends all waits until the result is dropped. What the calls take meanwhile still counts.
    pub fn lift(&self) -> Lift<'_> {
        self.state.lock().lifts += 1;
        self.eased.notify_waiters();
        Lift(self)
    }

    /// Runs work that other mounts wait for, and that may need a lock of the kernel.
    pub async fn unhindered(&self, work: impl Future<Output = ()>) {
        let mut work = std::pin::pin!(work);
        if !guard!(LIMIT_DELAYS_NOTICE, self.is_limited()) {
            return work.await;
        }
        if tokio::time::timeout(HINDERED_AFTER, &mut work).await.is_err() {
            let _lift = self.lift();
            work.await;
        }
    }

    /// What the mount would use, for the leader; `None` without a limit.
    pub fn wanted(&self) -> Option<Rates> {
        if !self.is_limited() {
            return None;
        }
        let state = &mut *self.state.lock();
        let time = seam::now().since(state.measured_since);
        if time >= MEASURED_OVER {
            state.measured_since = seam::now();
            for bucket in &mut state.buckets {
                let from = std::mem::replace(&mut bucket.measured_from, bucket.taken);
                let used = bucket.taken.saturating_sub(from) / time.as_nanos();
                // A program that pauses for a moment keeps some of its part.
                let kept = if bucket.used < 1000 { 0 } else { bucket.used / 2 };
                bucket.used = u64::try_from(used).unwrap_or(u64::MAX).max(kept);
                bucket.has_waited = [false, bucket.has_waited[0]];
            }
        }
        state.told_hunger = state.buckets.each_ref().map(Bucket::is_hungry);
        let wanted = |it: &Bucket| {
            if it.is_hungry() { u64::MAX } else { it.used.saturating_add(it.used / 8) }
        };
        Some(Rates::of(state.buckets.each_ref().map(wanted)))
    }

    /// Whether a call waits, and the leader was not told that the mount wants more.
    pub fn has_news(&self) -> bool {
        self.is_limited() && {
            let state = self.state.lock();
            state.buckets.iter().zip(state.told_hunger).any(|(it, told)| it.is_hungry() && !told)
        }
    }

    /// Returns when [`Throttle::has_news`] holds.
    pub async fn stirred(&self) {
        loop {
            let stirred = self.stirred.notified();
            if self.has_news() {
                return;
            }
            stirred.await;
        }
    }
}
