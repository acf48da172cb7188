//! The client always has one long poll open at the leader, [`calls::Watch`]. The call keeps the
//! session alive. Its answer lists the lock requests that were granted, and [`Grants`] wakes the
//! programs that made them. The answer also lists the inodes that the leader recalls from this
//! mount ([`Leases`]), and those that other mounts have changed ([`Notices`]).
//!
//! [`Leases`]: crate::cache::leases::Leases
//!
//! A master of version 0.1.0 does not know the call. The client sends keepalives to it.

use super::notices::Notices;
use super::{Lost, Session};
use crate::masters::Masters;
use futures_util::future::{BoxFuture, OptionFuture};
use mooseng_core::ids::NthSession;
use mooseng_core::limits::{Limits, WATCH_ANSWER_TIME};
use mooseng_core::seam::{self, Mutex};
use mooseng_core::{fault, mark, pb};
use mooseng_wire::calls;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a call waits at the leader while this mount holds inodes. The answers keep its leases
/// usable, and tell whether there is room for early answers.
const WAIT_HOLDING: Duration = Duration::from_millis(250);
/// How long a call waits at the leader while this mount has shares. The answers keep them usable.
const WAIT_SHARING: Duration = Duration::from_millis(500);
/// How long a call waits at the leader while this mount uses its part of a limit.
const WAIT_LIMITED: Duration = Duration::from_millis(250);
/// Shortest time between two reports.
const REPORTED_EVERY: Duration = Duration::from_secs(1);
/// A grant can arrive before [`Grants::expect`] is called, because the answer to the request comes
/// by another call. The client keeps such a grant until it has numbered this many newer requests,
/// far more than can be under way at once.
const EARLY_KEPT: u64 = 1 << 16;

/// The requests of this client that wait for a lock.
pub struct Grants(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The session in which the next request is made.
    session: NthSession,
    /// Number of the next request.
    next: u64,
    /// The session's first number. Requests with lower numbers ended with their sessions.
    first: u64,
    /// Requests that are expected to get their lock.
    waiting: BTreeMap<u64, oneshot::Sender<()>>,
    /// Requests that were granted before [`Grants::expect`] was called. Also some that no task
    /// waits for any more, because the client has learnt of the grant by a query, or has cancelled
    /// the request.
    early: BTreeSet<u64>,
    /// Number of the latest [`Grants::begin_anew`].
    anew: tokio::sync::watch::Sender<u64>,
}

/// A request that waits for its lock. It ends when the request has got the lock, or with an error
/// when the session is over. The request counts as given up when this future is dropped.
pub struct Waiting {
    request: u64,
    granted: oneshot::Receiver<()>,
    grants: Arc<Mutex<State>>,
}

impl Default for Grants {
    fn default() -> Grants {
        let state = State { session: NthSession(1), next: 1, first: 1, ..State::default() };
        Grants(Arc::new(Mutex::new(state)))
    }
}

impl Grants {
    /// A number for a request, above 0, and the session in which the request must be made
    /// (`Operation::of`). The client uses no number twice, not even in another session.
    pub fn draw(&self) -> (NthSession, u64) {
        let mut state = self.0.lock();
        state.next += 1;
        (state.session, state.next - 1)
    }

    /// A predecessor has used the numbers below this one.
    pub fn begin_at(&self, number: u64) {
        let mut state = self.0.lock();
        state.first = number;
        state.next = number;
    }

    /// Waits until the leader reports that this request was granted. Call this once for each
    /// number, before or after the request is sent.
    pub fn expect(&self, request: u64) -> Waiting {
        let (grant, granted) = oneshot::channel();
        let mut state = self.0.lock();
        if state.early.remove(&request) {
            mark!("lock granted before it was expected");
            let _ = grant.send(());
        } else if request >= state.first {
            state.waiting.insert(request, grant);
        }
        Waiting { request, granted, grants: self.0.clone() }
    }

    /// Records that these requests were granted. The leader repeats a grant until the client
    /// acknowledges it.
    pub fn heard(&self, granted: &[u64]) {
        let mut state = self.0.lock();
        granted.iter().for_each(|request| state.grant(*request));
    }

    /// Records that the leader reports only grants made from now on, so the client may have missed
    /// grants of older requests. This event takes the next request number, so older requests have
    /// lower numbers.
    pub fn begin_anew(&self) {
        let mut state = self.0.lock();
        state.anew.send_replace(state.next);
        state.next += 1;
    }

    /// Waits for a [`Grants::begin_anew`] after this number, and returns its number.
    pub async fn anew_after(&self, number: u64) -> u64 {
        let mut anew = self.0.lock().anew.subscribe();
        anew.wait_for(|latest| *latest > number).await.map_or(u64::MAX, |latest| *latest)
    }

    /// The current session is over, and with it all its requests.
    pub fn end_session(&self) {
        let mut state = self.0.lock();
        state.session = NthSession(state.session.get() + 1);
        let next = state.next;
        state.forget_below(next);
    }

    /// The client is closed. Requests that are expected from now on end at once.
    pub fn close(&self) {
        self.0.lock().forget_below(u64::MAX);
    }
}

impl State {
    fn grant(&mut self, request: u64) {
        if let Some(waiting) = self.waiting.remove(&request) {
            let _ = waiting.send(());
            return;
        }
        let oldest = self.first.max(self.next.saturating_sub(EARLY_KEPT));
        if request >= oldest && request < self.next {
            self.early.insert(request);
        }
        while self.early.first().is_some_and(|request| *request < oldest) {
            self.early.pop_first();
        }
    }

    /// Ends all requests that were made so far, and those with numbers below `first`.
    fn forget_below(&mut self, first: u64) {
        self.first = self.first.max(first);
        self.waiting.clear();
        self.early.clear();
    }
}

impl Future for Waiting {
    type Output = Result<(), Lost>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Lost>> {
        Pin::new(&mut self.granted).poll(cx).map_err(|_| Lost::Expired)
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.grants.lock().waiting.remove(&self.request);
    }
}

/// How a call ended.
enum Ended {
    /// The answer had grants or recalls, or the call waited as long as it should.
    InOrder,
    /// The call was answered or abandoned too soon, without grants or recalls.
    Early,
    /// The master does not know the call.
    Unknown,
    /// The master did not answer, or refused.
    Failed,
}

/// Makes one call after the other.
struct Watcher {
    masters: Arc<Masters>,
    session: Arc<Session>,
    /// The granted requests in the last answer. The next call acknowledges them to the leader.
    heard: Vec<u64>,
    /// According to its last answer, the leader reports all grants made after this log index.
    since: u64,
    notices: Notices,
    /// Makes a report about this mount for the leader, and when the last one was sent.
    report: Box<dyn Fn() -> Option<pb::MountReport> + Send + Sync>,
    reported: Option<seam::Mono>,
    /// Commits all changes of this mount, and tells whether it has succeeded.
    flush: Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>,
    /// The numbers of the leader's latest request for that, and of the latest one that is done.
    flush_heard: u64,
    flushed: u64,
    flushing: Option<tokio::task::JoinHandle<bool>>,
}

/// Keeps the client's sessions alive and receives grants and recalls from the leader, until the
/// client is closed.
pub async fn run(
    masters: Arc<Masters>,
    session: Arc<Session>,
    report: impl Fn() -> Option<pb::MountReport> + Send + Sync + 'static,
    flush: impl Fn() -> BoxFuture<'static, bool> + Send + Sync + 'static,
) {
    let limits = masters.limits.clone();
    let report = Box::new(report);
    let mut watcher = Watcher {
        masters,
        session,
        heard: Vec::new(),
        since: 0,
        notices: Notices::default(),
        report,
        reported: None,
        flush: Box::new(flush),
        flush_heard: 0,
        flushed: 0,
        flushing: None,
    };
    let mut backoff = limits.backoff().with_jitter();
    loop {
        if fault!("client: keepalive late") {
            tokio::time::sleep(limits.keepalive / 2).await;
        }
        let master = watcher.masters.target();
        match watcher.watch(&master, &limits).await {
            Ended::InOrder => {
                backoff.reset();
                continue;
            }
            Ended::Early => {}
            // This call also searches for the leader.
            Ended::Failed => watcher.session.keepalive().await,
            Ended::Unknown => {
                mark!("keepalive for a master that does not know Watch");
                watcher.session.keepalive().await;
                let _ =
                    tokio::time::timeout(limits.keepalive, left(&watcher.masters, &master)).await;
                continue;
            }
        }
        backoff.wait().await;
    }
}

impl Watcher {
    /// Makes one call to the master at this address.
    ///
    /// Does not use [`Masters::call`], which would mistake the long poll for a hung leader and keep
    /// trying the other masters.
    async fn watch(&mut self, master: &str, limits: &Limits) -> Ended {
        let session = self.session.current();
        if self.session.is_over(session.nth) {
            return Ended::Early;
        }
        let pool = self.masters.pool.clone();
        match pool.identify(master, limits.connect_deadline).await {
            // A master that knows leases also knows the call.
            Ok(peer) if !mooseng_core::posix::Feature::Leases.is_in(peer.rules) => {
                return Ended::Unknown;
            }
            Ok(_) => {}
            Err(_) => return Ended::Failed,
        }
        let lease = self.session.leases.current();
        let holding = self.session.leases.any();
        let heard = self.notices.heard();
        let shares = self.session.cache.wants_shares().then_some(heard);
        let wait = match shares {
            _ if holding => WAIT_HOLDING.min(limits.keepalive),
            Some(heard) if heard.generation != 0 => WAIT_SHARING.min(limits.keepalive),
            _ => limits.keepalive,
        };
        let masters = self.masters.clone();
        let is_urgent = masters.throttle.has_news();
        let wanted = masters.throttle.wanted();
        let wait = match wanted {
            _ if is_urgent => Duration::ZERO,
            Some(wanted) if wanted != pb::Rates::default() => wait.min(WAIT_LIMITED),
            _ if wait > REPORTED_EVERY && masters.meter.is_busy() => REPORTED_EVERY / 2,
            _ => wait,
        };
        let request = pb::WatchRequest { wanted, ..self.request(session.id.get(), wait, shares) };
        let began = seam::now();
        let deadline = wait + WATCH_ANSWER_TIME;
        let answer = tokio::select! {
            biased;
            answer = pool.call::<calls::Watch>(master, &request, Vec::new(), deadline) => answer,
            () = left(&self.masters, master) => return Ended::Early,
            () = self.notices.dropped() => return Ended::InOrder,
            Some(done) = OptionFuture::from(self.flushing.as_mut()) => {
                self.flushed = if done.unwrap_or(false) { self.flush_heard } else { self.flushed };
                self.flushing = None;
                return Ended::InOrder;
            }
            () = self.session.leases.began(), if !holding => return Ended::InOrder,
            () = masters.throttle.stirred(), if !is_urgent => return Ended::InOrder,
            () = masters.meter.stirred(), if wait > REPORTED_EVERY => return Ended::InOrder,
        };
        match answer {
            Ok((reply, _)) if reply.errno != 0 => {
                self.session.found_over(session);
                Ended::Early
            }
            Ok((reply, _)) => {
                self.session.was_alive(seam::now().min(began + wait));
                if lease.session == session.nth {
                    lease.renewed(began);
                    lease.allowances.set_needed(reply.limited, reply.by_owner);
                    lease.has_trash.store(reply.trash, std::sync::atomic::Ordering::Relaxed);
                    lease.set_has_space(reply.roomy);
                }
                *self.masters.restoring.lock() = reply.restoring;
                masters.has_feed.store(reply.has_feed, std::sync::atomic::Ordering::Relaxed);
                let is_guarded = mooseng_core::posix::Feature::GuardedSettings.is_in(reply.rules);
                masters.guards_settings.store(is_guarded, std::sync::atomic::Ordering::Relaxed);
                masters.throttle.set_part(reply.part);
                if reply.roster_version > 0 {
                    pool.trust().hint(vec![master.to_owned()]);
                    pool.trust().heard(reply.roster_version);
                }
                let news = self.take(reply, began);
                let waited = seam::now().since(began) >= wait / 2;
                if waited || news { Ended::InOrder } else { Ended::Early }
            }
            Err(error) => {
                tracing::debug!(%master, %error, "the leader does not answer a Watch");
                Ended::Failed
            }
        }
    }

    /// The next call's request, which has a report about the mount now and then.
    fn request(
        &mut self,
        session: u64,
        wait: Duration,
        shares: Option<pb::SharesHeard>,
    ) -> pb::WatchRequest {
        let is_due = self.reported.is_none_or(|at| seam::now().since(at) >= REPORTED_EVERY);
        if is_due {
            self.reported = Some(seam::now());
        }
        pb::WatchRequest {
            report: is_due.then(&self.report).flatten(),
            session,
            wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
            heard: self.heard.clone(),
            since: self.since,
            shares,
            flush_heard: self.flush_heard,
            flushed: self.flushed,
            reserves: true,
            holds_nothing: !self.session.leases.any(),
            wanted: None,
            is_host_stopping: self.masters.is_host_stopping.get().is_some_and(|ask| ask()),
        }
    }

    /// Passes on the recalls, grants and notices of an answer. Returns whether there were any.
    fn take(&mut self, reply: pb::WatchReply, asked: seam::Mono) -> bool {
        // A follower must not answer from the state before a change that the client knows of.
        let changed = reply.shares.iter().flat_map(|news| &news.notices).map(|notice| notice.index);
        changed.max().inspect(|index| self.masters.nearest.heard(0, reply.term, *index));
        // The notices come before the grants (invariant F8).
        let noticed = self.notices.take(&self.session, reply.shares, asked);
        self.session.leases.recall(&reply.recalled);
        self.session.grants.heard(&reply.granted);
        if std::mem::replace(&mut self.since, reply.since) != reply.since {
            self.session.grants.begin_anew();
        }
        self.heard = reply.granted;
        let must_flush = reply.flush != 0 && reply.flush != self.flush_heard;
        if must_flush {
            self.flush_heard = reply.flush;
            self.flushing = Some(seam::spawn((self.flush)()));
        }
        noticed || must_flush || !(self.heard.is_empty() && reply.recalled.is_empty())
    }
}

/// Returns when the client's other calls go to another master, because that one leads now.
async fn left(masters: &Masters, master: &str) {
    while masters.target() == master {
        tokio::time::sleep(masters.limits.retry_pause_max).await;
    }
    mark!("watch moved to another master");
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    type Outcome = Option<Result<(), Lost>>;
    const WAITS: Outcome = None;
    const GRANTED: Outcome = Some(Ok(()));
    const OVER: Outcome = Some(Err(Lost::Expired));

    #[test]
    fn a_grant_reaches_its_request_once_before_or_after_it_is_expected() {
        let grants = Grants::default();
        let [early, late, given_up, other] = [(); 4].map(|()| grants.draw().1);
        let mut waiting = grants.expect(late);
        let mut others = grants.expect(other);
        drop(grants.expect(given_up));
        assert_eq!((&mut waiting).now_or_never(), WAITS);
        for _ in 0..2 {
            grants.heard(&[early, late, given_up]);
        }
        assert_eq!((&mut waiting).now_or_never(), GRANTED);
        assert_eq!(grants.expect(early).now_or_never(), GRANTED);
        assert_eq!((&mut others).now_or_never(), WAITS);
    }

    #[test]
    fn requests_end_with_their_session() {
        let grants = Grants::default();
        let (session, request) = grants.draw();
        let (_, not_expected) = grants.draw();
        let waiting = grants.expect(request);
        grants.end_session();
        assert_eq!(waiting.now_or_never(), OVER);
        grants.heard(&[not_expected]);
        assert_eq!(grants.expect(not_expected).now_or_never(), OVER);

        let (next_session, next) = grants.draw();
        assert!(next_session > session && next > not_expected, "no number is used twice");
        let waiting = grants.expect(next);
        grants.close();
        assert_eq!(waiting.now_or_never(), OVER);
        assert_eq!(grants.expect(grants.draw().1).now_or_never(), OVER);
    }

    #[test]
    fn requests_are_older_than_what_begins_after_them() {
        let grants = Grants::default();
        grants.begin_anew();
        let (_, request) = grants.draw();
        assert_eq!(grants.anew_after(request).now_or_never(), None);
        grants.begin_anew();
        let first = grants.anew_after(request).now_or_never().expect("it is later");
        assert_eq!(grants.anew_after(first).now_or_never(), None);
        grants.begin_anew();
        assert!(grants.anew_after(first).now_or_never().is_some(), "no request was made between");
        assert_eq!(grants.anew_after(grants.draw().1).now_or_never(), None);
    }

    /// No program waits for these grants any more.
    #[test]
    fn old_grants_are_not_kept_for_ever() {
        let grants = Grants::default();
        let count = EARLY_KEPT + 100;
        let all: Vec<u64> = (0..count).map(|_| grants.draw().1).collect();
        grants.heard(&all);
        assert_eq!(grants.0.lock().early.len() as u64, EARLY_KEPT);
        assert_eq!(grants.expect(count).now_or_never(), GRANTED);
    }
}
