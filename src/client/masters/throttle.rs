//! Keeps a mount within its part of the limits of load (invariant Q7).
//!
//! Each limit is a token bucket with a queue. Only programs wait, and only before their calls begin.
//! What the mount does for other mounts counts, but never waits.

use mooseng_core::pb::Rates;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, mark};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;

/// A mount that has paused may take what it has earned in this time at once.
const BURST: Duration = Duration::from_millis(250);
/// A mount owes no more than it earns in this time, so service resumes soon after work that could
/// not wait. The rest is forgiven.
const DEBT_MAX: Duration = Duration::from_secs(2);
/// It may owe so many calls anyway, because one request makes several however small the part is.
const CALLS_OWED_MIN: i128 = 8;
/// A long read or write pays for its bytes in slices of this time, and queues again for each. So it
/// delays a short one only briefly.
const SLICE: Duration = Duration::from_millis(50);
/// No call waits longer. The mount is forgiven what that call still lacks.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Transfers that wait together should all be paid within this time.
const BACKLOG_MAX: Duration = Duration::from_secs(10);
/// The use is measured over this time at least.
const MEASURED_OVER: Duration = Duration::from_millis(200);
/// Work for other mounts that takes longer may be waiting for a lock of the kernel, which a waiting
/// call holds.
const HINDERED_AFTER: Duration = Duration::from_millis(5);
/// One call or byte, in the unit of a part's thousandths for each second times nanoseconds.
const ONE: i128 = 1_000_000_000_000;

tokio::task_local! {
    static UNCHARGED: ();
    static VISITOR: ();
}

/// Runs calls that count for no limit and no user. A gateway makes these while it does not know yet
/// which export a request belongs to, and for bytes that it has paid for already.
pub fn uncharged<F: Future>(calls: F) -> impl Future<Output = F::Output> {
    UNCHARGED.scope((), calls)
}

/// Runs calls for an anonymous client. All of these share one place in each queue, so that visitors
/// cannot lock a bucket's owner out.
pub fn as_visitor<F: Future>(calls: F) -> impl Future<Output = F::Output> {
    VISITOR.scope((), calls)
}

fn is_visitor() -> bool {
    guard!(VISITORS_CROWD_OWNER_OUT, VISITOR.try_with(|()| ()).is_ok())
}

/// Whether the present task is within [`uncharged`].
pub(crate) fn is_uncharged() -> bool {
    guard!(NEIGHBOUR_PAYS_FOR_LOOKUP, UNCHARGED.try_with(|()| ()).is_ok())
}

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

impl Use {
    const ALL: [Use; 3] = [Use::Calls, Use::Read, Use::Write];
}

#[derive(Default)]
struct Bucket {
    /// Thousandths for each second; 0 for no limit.
    part: u64,
    /// In the unit of [`ONE`]; below 0 while the mount is in debt.
    balance: i128,
    /// What programs have taken in the present measurement, in the same unit.
    taken: i128,
    /// The result of the last measurement, like `part`.
    used: u64,
    /// Whether a call has waited during the present measurement, and during the last one.
    has_waited: [bool; 2],
    waiting: usize,
    /// The bytes of the reads or writes that wait, in the unit of [`ONE`].
    backlog: i128,
    /// The part of that which visitors have.
    visitors_backlog: i128,
}

impl Bucket {
    fn is_hungry(&self) -> bool {
        self.waiting > 0 || self.has_waited.contains(&true)
    }

    fn earned_in(&self, time: Duration) -> i128 {
        i128::from(self.part).saturating_mul(time.as_nanos().cast_signed())
    }

    /// The most that one call takes at the head of the queue.
    fn slice(&self, what: Use) -> i128 {
        if what == Use::Calls { ONE } else { self.earned_in(SLICE) }
    }

    /// Changes the balance, within its bounds.
    fn add(&mut self, what: Use, amount: i128) {
        let least_owed = if what == Use::Calls { CALLS_OWED_MIN * ONE } else { 0 };
        let floor = -self.earned_in(DEBT_MAX).max(least_owed);
        self.balance = self.balance.saturating_add(amount).min(self.earned_in(BURST));
        if guard!(DEBT_GROWS_WITHOUT_BOUND, self.balance < floor) {
            self.balance = floor;
        }
        if self.part == 0 {
            self.balance = 0;
        }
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
        let time = now.since(std::mem::replace(&mut self.earned_until, now));
        for (what, bucket) in Use::ALL.into_iter().zip(&mut self.buckets) {
            bucket.add(what, bucket.earned_in(time));
        }
    }

    /// Whether no call of this kind waits at present, whatever it takes.
    fn is_free(&self, what: Use) -> bool {
        self.lifts > 0 || self.buckets[what as usize].part == 0
    }

    /// Whether a call may take so much without joining the queue.
    fn affords(&mut self, what: Use, amount: i128) -> bool {
        self.earn();
        let bucket = &self.buckets[what as usize];
        let lacking = (amount - bucket.slice(what)).max(0);
        self.is_free(what) || (bucket.waiting == 0 && bucket.balance >= lacking)
    }

    /// Takes a slice of `most`, and returns its size. The error is the time until the debt is paid.
    fn take_slice(&mut self, what: Use, most: i128) -> Result<i128, Duration> {
        self.earn();
        let is_free = self.is_free(what);
        let bucket = &mut self.buckets[what as usize];
        if bucket.balance < 0 && !is_free {
            let ns = bucket.balance.unsigned_abs().div_ceil(bucket.part.into());
            return Err(Duration::from_nanos(ns.try_into().unwrap_or(u64::MAX)));
        }

        let amount = if is_free { most } else { most.min(bucket.slice(what)) };
        bucket.add(what, -amount);
        Ok(amount)
    }
}

/// The mount's part, and what its programs have taken of it.
#[derive(Default)]
pub struct Throttle {
    /// Without a limit no call takes the lock.
    is_limited: AtomicBool,
    state: Mutex<State>,
    /// For each bucket, the call at the head of the queue holds this. A call that gives up its wait
    /// has taken nothing, so it delays no other.
    queues: [tokio::sync::Mutex<()>; 3],
    /// The visitor that is in the queue holds this.
    visitors: [tokio::sync::Mutex<()>; 3],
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

/// The right of a request to begin. Its calls count only when they are sent, because the caches may
/// answer them. Until it ends it reserves one call, or all waiting requests would begin at once.
#[derive(Default)]
#[must_use = "keep it until the request has ended"]
pub struct Turn {
    _reservation: Option<Reservation>,
}

struct Reservation(Arc<Throttle>);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.state.lock().buckets[Use::Calls as usize].add(Use::Calls, ONE);
        self.0.eased.notify_waiters();
    }
}

/// Counts a call as waiting.
struct Waiter<'a> {
    throttle: &'a Throttle,
    what: Use,
    /// What it adds to the backlog.
    amount: i128,
    /// The same amount for a visitor, and otherwise 0.
    visitors_amount: i128,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let bucket = &mut self.throttle.state.lock().buckets[self.what as usize];
        bucket.waiting -= 1;
        bucket.backlog -= self.amount;
        bucket.visitors_backlog -= self.visitors_amount;
        bucket.has_waited[0] = true;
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
        if self.is_limited() && !is_uncharged() {
            let amount = i128::from(amount) * ONE;
            let mut state = self.state.lock();
            state.earn();
            let bucket = &mut state.buckets[what as usize];
            bucket.taken += amount;
            bucket.add(what, -amount);
        }
    }

    /// Whether a call that takes so many bytes or calls could begin at once.
    pub fn affords(&self, what: Use, amount: u64) -> bool {
        !self.is_limited() || self.state.lock().affords(what, i128::from(amount) * ONE)
    }

    /// Waits until a request may begin.
    pub async fn turn(self: &Arc<Throttle>) -> Turn {
        if !self.is_limited() {
            return Turn::default();
        }

        let what = Use::Calls;
        let at_once = {
            let mut state = self.state.lock();
            state.affords(what, 0) && state.take_slice(what, ONE).is_ok()
        };
        let is_taken =
            at_once || Box::pin(self.wait(what, 0, self.take_slice(what, ONE))).await.is_some();
        Turn { _reservation: is_taken.then(|| Reservation(self.clone())) }
    }

    /// Waits until the mount has earned so many bytes, and counts them.
    pub async fn pay(&self, what: Use, bytes: u64) {
        if self.affords(what, bytes) || is_uncharged() {
            return self.charge(what, bytes);
        }

        let amount = i128::from(bytes) * ONE;
        let slices = async {
            let mut left = amount;
            while left > 0 {
                let paid = self.take_slice(what, left).await;
                self.state.lock().buckets[what as usize].taken += paid;
                left -= paid;
            }
        };
        Box::pin(self.wait(what, amount, slices)).await;
    }

    /// Whether a transfer that begins with so many bytes would be paid in good time. If too many
    /// share the limit, none ends before its client gives up.
    pub fn has_room_for(&self, what: Use, bytes: u64) -> bool {
        !self.is_limited() || {
            let bucket = &self.state.lock().buckets[what as usize];
            let ahead = bucket.backlog - if is_visitor() { 0 } else { bucket.visitors_backlog };
            let is_crowded =
                ahead > 0 && ahead + i128::from(bytes) * ONE > bucket.earned_in(BACKLOG_MAX);
            !guard!(TRANSFERS_PILE_UP, is_crowded)
        }
    }

    /// Runs steps in the queue; `None` if they take longer than [`WAIT_MAX`].
    async fn wait<T>(&self, what: Use, amount: i128, steps: impl Future<Output = T>) -> Option<T> {
        mark!("call waits for a limit");
        let visitors_amount = if is_visitor() { amount } else { 0 };
        {
            let bucket = &mut self.state.lock().buckets[what as usize];
            bucket.waiting += 1;
            bucket.backlog += amount;
            bucket.visitors_backlog += visitors_amount;
        }
        let _waiter = Waiter { throttle: self, what, amount, visitors_amount };
        self.stirred.notify_waiters();
        tokio::time::timeout(WAIT_MAX, steps).await.ok()
    }

    /// [`State::take_slice`] after all calls that have come earlier.
    async fn take_slice(&self, what: Use, most: i128) -> i128 {
        let visitors = &self.visitors[what as usize];
        let _place = if is_visitor() { Some(visitors.lock().await) } else { None };
        let _head = self.queues[what as usize].lock().await;
        loop {
            let eased = self.eased.notified();
            let taken = self.state.lock().take_slice(what, most);
            match taken {
                Ok(amount) => return amount,
                Err(time) => _ = tokio::time::timeout(time.min(WAIT_MAX), eased).await,
            }
        }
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
                let used = std::mem::take(&mut bucket.taken) / time.as_nanos().cast_signed();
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
