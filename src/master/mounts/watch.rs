//! The call Watch. It keeps a session alive like Keepalive, and waits at the leader until there is
//! news for the client: granted lock requests, recalls of inodes that the client holds, and notices
//! about those that it shares.
//!
//! [`Watches`] remembers each grant since the session's first Watch, until the client acknowledges
//! it. The leader may drop this state at any time. Each answer names the log index after which
//! grants are remembered; when that index changes, the client asks about its earlier lock requests
//! (invariant F5). Dropped recalls come back, because clients that want an inode keep asking for it
//! (see `recall`).

use super::flush_turns::{Flushes, Progress, Ticket};
use super::recall::{self, Recalled, TELL_AGAIN};
use super::terms::{self, Terms};
use super::{sessions, settle, space};
use crate::Shared;
use crate::leadership::{RESTORING_WATCH, clock, is_restoring, must_lead};
use mooseng_core::ids::{InodeId, LogIndex, SessionId, Term};
use mooseng_core::limits::WATCH_ANSWER_TIME;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{maybe, pb, shrunk};
use mooseng_raft::{Applied, Taken};
use mooseng_wire::{Outgoing, Refusal, calls};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::oneshot;

/// Most grants in one reply. The client's next call acknowledges them, and gets more.
const GRANTS_IN_REPLY: usize = 1024;
/// Waits without news end at so many common times in their length, because waking up costs the
/// leader more than an answer.
const TICKS_IN_WAIT: u64 = 10;
/// Most unacknowledged grants of a session. Beyond that the leader forgets them all, and the client
/// has to ask.
const UNHEARD_MAX: usize = 64 << 10;

/// News for the sessions that watch.
///
/// No other lock may be taken while this one is held, because Raft reports each entry while it is
/// being applied.
#[derive(Default)]
pub(crate) struct Watches(Mutex<State>);

#[derive(Default)]
struct State {
    /// Term of the last applied entry.
    term: Term,
    /// Its index.
    index: LogIndex,
    sessions: BTreeMap<SessionId, News>,
    /// Number of the latest call.
    calls: u64,
    /// The latest ticket of a wait for flushes.
    tickets: Ticket,
    /// One sender for each call that waits for held inodes. Dropping a sender wakes its call.
    askers: Vec<oneshot::Sender<()>>,
    /// This master is stopping, so no call waits any more.
    stopping: bool,
}

/// News for one session.
#[derive(Default)]
struct News {
    /// Granted lock requests that the client has not acknowledged.
    unheard: BTreeSet<u64>,
    /// The last applied entry when the session began to watch; 0 before. `unheard` has all later
    /// grants.
    since: LogIndex,
    /// Inodes that the session holds and others want.
    recalled: Recalled,
    flushes: Flushes,
    /// The session's latest call.
    call: u64,
    /// Dropping this sender wakes the session's latest call.
    waiting: Option<oneshot::Sender<()>>,
}

/// A call that may wait.
struct Begun {
    session: SessionId,
    call: u64,
    /// See [`News::since`].
    since: LogIndex,
    /// Ends when there is news, when the session has a newer call or is over, and when this master
    /// stops leading.
    news: oneshot::Receiver<()>,
}

impl Watches {
    /// Records the releases and grants of an entry. A new term or a Raft snapshot first drops all
    /// news and wakes all calls, because this master no longer leads in the term in which they were
    /// collected.
    pub(crate) fn applied(&self, applied: &Applied<'_>) {
        let (proposals, outcomes): (&[pb::Proposal], &[pb::Outcome]) = match applied.what {
            Taken::Command(command, outcomes) => (&command.proposals[..], outcomes),
            Taken::Other | Taken::Snapshot => (&[], &[]),
        };
        let mut state = self.0.lock();
        if state.term != applied.term || matches!(applied.what, Taken::Snapshot) {
            state.term = applied.term;
            state.sessions.clear();
            state.askers.clear();
        }
        for (session, inodes) in released(proposals) {
            state.given_back(session, inodes);
        }
        state.index = applied.index;
        for grant in outcomes.iter().flat_map(|outcome| &outcome.granted) {
            state.grant(SessionId(grant.session), grant.request);
        }
    }

    /// Ends the wait of the session's earlier call and begins another. From now on all grants of
    /// the session are remembered.
    fn begin(&self, session: SessionId) -> Begun {
        let (waiting, news) = oneshot::channel();
        let mut state = self.0.lock();
        state.calls += 1;
        let call = state.calls;
        let index = state.index;
        let mut begun = Begun { session, call, since: index, news };
        if !state.stopping {
            let entry = state.sessions.entry(session).or_default();
            maybe!(
                entry.waiting.as_ref().is_some_and(|waiting| !waiting.is_closed()),
                "watch ended by a newer one"
            );
            entry.call = call;
            entry.waiting = Some(waiting);
            if entry.since == LogIndex(0) {
                entry.since = index;
            }
            begun.since = entry.since;
        }
        begun
    }

    /// Forgets the requests that the client has heard of. Returns whether the call should wait:
    /// there is no news, and this still is the session's latest call.
    fn update(&self, begun: &Begun, heard: &[u64]) -> bool {
        let mut state = self.0.lock();
        let entry = state.sessions.get_mut(&begun.session);
        let Some(entry) = entry.filter(|entry| entry.call == begun.call) else { return false };
        for request in heard {
            entry.unheard.remove(request);
        }
        entry.unheard.is_empty() && !entry.recalled.is_news()
    }

    /// For how long the session's call may wait. The wait is short while a recall is pending,
    /// because the answer that carried the recall may have been lost.
    fn longest_wait(&self, session: SessionId) -> Duration {
        let state = self.0.lock();
        let recalled = state.sessions.get(&session).is_some_and(|entry| !entry.recalled.is_empty());
        if recalled { TELL_AGAIN } else { Duration::MAX }
    }

    /// The first requests that have got their lock, and of which the client has not said that it
    /// knows.
    fn unheard(&self, session: SessionId) -> Vec<u64> {
        let state = self.0.lock();
        let unheard = state.sessions.get(&session).map(|entry| &entry.unheard);
        unheard.into_iter().flatten().take(shrunk!(GRANTS_IN_REPLY)).copied().collect()
    }

    /// The session is over.
    pub(crate) fn end(&self, session: SessionId) {
        let mut state = self.0.lock();
        state.sessions.remove(&session);
        state.askers.clear();
    }

    // ---- flushes ----

    /// Begins a wait for flushes (invariant X4).
    pub(super) fn flush_ticket(&self) -> Ticket {
        let mut state = self.0.lock();
        state.tickets.0 += 1;
        state.tickets
    }

    /// How far the session's client has come with the flush for this ticket.
    pub(super) fn flush_progress(&self, session: SessionId, ticket: Ticket) -> Progress {
        let state = self.0.lock();
        state.sessions.get(&session).map_or(Progress::Unasked, |it| it.flushes.progress(ticket))
    }

    /// Asks the session's client to commit all its changes, for all tickets so far.
    pub(super) fn ask_flush(&self, session: SessionId) {
        let mut state = self.0.lock();
        let latest = state.tickets;
        let entry = state.sessions.entry(session).or_default();
        entry.flushes.ask(latest);
        entry.waiting = None;
    }

    /// The number of the flush that the session's client has not carried out yet; 0 if there is
    /// none.
    fn flush(&self, session: SessionId) -> u64 {
        self.0.lock().sessions.get(&session).map_or(0, |entry| entry.flushes.number())
    }

    /// Records the flush that a client has carried out. Returns whether the client has yet to hear
    /// of one.
    fn flushed(&self, request: &pb::WatchRequest) -> bool {
        let mut state = self.0.lock();
        let Some(entry) = state.sessions.get_mut(&SessionId(request.session)) else { return false };
        entry.flushes.confirm(request.flushed);
        ![0, request.flush_heard].contains(&entry.flushes.number())
    }

    // ---- recalls ----

    /// Records that other sessions want these inodes, and wakes the Watch of each holder that has a
    /// new recall.
    pub(crate) fn recall(&self, held: &[(SessionId, InodeId)]) {
        let now = clock();
        let mut state = self.0.lock();
        for (holder, inode) in held {
            let entry = state.sessions.entry(*holder).or_default();
            entry.recalled.want(*inode, now);
            if entry.recalled.is_news() {
                entry.waiting = None;
            }
        }
    }

    /// The inodes that others want from this session, for an answer to it.
    pub(super) fn recalled(&self, session: SessionId) -> Vec<InodeId> {
        let mut state = self.0.lock();
        let entry = state.sessions.get_mut(&session);
        entry.map_or_else(Vec::new, |entry| entry.recalled.tell())
    }

    /// The session does not hold these inodes any more.
    pub(super) fn given_back(&self, session: SessionId, inodes: &[u64]) {
        self.0.lock().given_back(session, inodes);
    }

    /// Returns a receiver that completes when any session next gives inodes back or ends.
    pub(super) fn next_given_back(&self) -> oneshot::Receiver<()> {
        let (asker, given_back) = oneshot::channel();
        let mut state = self.0.lock();
        state.askers.retain(|asker| !asker.is_closed());
        state.askers.push(asker);
        given_back
    }

    /// For how long another session has been waiting for something that this one holds; `None` if
    /// none waits.
    pub(super) fn wanted_for(&self, session: SessionId) -> Option<Duration> {
        let now = clock();
        self.0.lock().sessions.get(&session)?.recalled.wanted_for(now)
    }

    /// Restarts the waiting time of all pending recalls (invariant B2).
    pub(crate) fn restart_clocks(&self) {
        let now = clock();
        for entry in self.0.lock().sessions.values_mut() {
            entry.recalled.restart_clocks(now);
        }
    }

    /// This master is stopping: all calls are answered at once.
    pub(crate) fn stop(&self) {
        let mut state = self.0.lock();
        state.stopping = true;
        state.sessions.clear();
        state.askers.clear();
    }
}

/// The session and the inodes of each Release in these proposals.
fn released(proposals: &[pb::Proposal]) -> impl Iterator<Item = (SessionId, &[u64])> {
    let batches = proposals.iter().filter_map(|proposal| match &proposal.kind {
        Some(pb::proposal::Kind::Batch(batch)) => Some(batch),
        _ => None,
    });
    batches.flat_map(|batch| {
        let session = SessionId(batch.session);
        batch.ops.iter().filter_map(move |op| match &op.op {
            Some(pb::op::Op::Release(release)) => Some((session, &*release.inodes)),
            _ => None,
        })
    })
}

impl State {
    fn given_back(&mut self, session: SessionId, inodes: &[u64]) {
        if let Some(entry) = self.sessions.get_mut(&session) {
            inodes.iter().for_each(|inode| entry.recalled.given_back(InodeId(*inode)));
        }
        self.askers.clear();
    }

    fn grant(&mut self, session: SessionId, request: u64) {
        let Some(entry) = self.sessions.get_mut(&session) else { return };
        entry.unheard.insert(request);
        entry.waiting = None;
        if entry.unheard.len() > shrunk!(UNHEARD_MAX) {
            self.sessions.remove(&session);
        }
    }
}

/// A live mount begins a Watch at least once in this time.
pub(super) fn period_max(limits: &mooseng_core::limits::Limits) -> Duration {
    limits.keepalive + WATCH_ANSWER_TIME
}

/// Answers when there is news for the session, and at the latest after `wait_ms`,
/// [`Limits::keepalive`], or shortly before `deadline`.
///
/// The call renews the session twice (invariant B2). When it arrives, the leader only notes that it
/// has heard from the client. That is safe even if another master leads by now, because the client
/// is told nothing yet. After the wait a majority confirms the leadership, and only then the leader
/// checks that the session is alive, renews it and answers. A confirmation from before the wait
/// would not do: if the leader was deposed meanwhile, the next leader may have ended the session,
/// and the client would still believe it alive.
///
/// If the client dies during the wait, its session expires later by at most the length of the wait.
///
/// [`Limits::keepalive`]: mooseng_core::limits::Limits::keepalive
pub(crate) async fn watch(
    shared: &Shared,
    mut request: pb::WatchRequest,
    deadline: Mono,
) -> Result<Outgoing, Refusal> {
    must_lead(shared)?;
    let session = SessionId(request.session);
    let arrived = seam::now();
    let mut since = LogIndex(0);
    if sessions::is_live(shared, session)? {
        sessions::renew(shared, session);
        space::set_reader(shared, session, request.holds_nothing);
        shared.leader_state().departures.note(session, request.is_host_stopping);
        if let Some(report) = request.report.take() {
            shared.leader_state().loads.take(session, report, arrived);
        }
        let known = terms::known(shared, &shared.raft.view(), session);
        let restoring = known.map_or_else(|| is_restoring(shared), |terms| terms.restoring);
        let longest = if restoring { RESTORING_WATCH } else { shared.limits.keepalive };
        let wait = Duration::from_millis(request.wait_ms.into()).min(longest);
        let Mono(end) = seam::now() + wait;
        let tick = wait.as_nanos() as u64 / TICKS_IN_WAIT;
        let until = Mono(end - end % tick.max(1)).min(deadline - WATCH_ANSWER_TIME / 2);
        since = wait_for_news(shared, &request, until).await?;
    }
    let (term, errno) = sessions::confirm(shared, session).await?;
    if errno != 0 {
        shared.watches.end(session);
    }
    // The grants are read before the notices, so the reply has those of all earlier changes
    // (invariant F8).
    let granted = shared.watches.unheard(session);
    maybe!(!granted.is_empty(), "client told of a granted lock");
    // The flush is read first: a client that has carried it out must know the quota for which it
    // was asked.
    let flush = shared.watches.flush(session);
    let Terms { limited, by_owner, trash, has_feed, bounds, restoring } =
        terms::of(shared, session).map_err(shared.stops())?;
    let time = (seam::now(), shared.limits.keepalive * 2 + WATCH_ANSWER_TIME);
    let tell = || shared.leader_state().parts.tell(session, bounds, request.wanted, time);
    let part = (errno == 0).then(tell).flatten();
    let reply = pb::WatchReply {
        errno,
        ttl_ms: sessions::ttl_ms(shared),
        term: term.get(),
        since: since.get(),
        granted,
        recalled: recall::to_tell(shared, session)?,
        roomy: space::has_space(shared, session)? && (request.reserves || !limited),
        limited,
        by_owner,
        trash,
        has_feed,
        rules: shared.raft.rules(),
        part,
        restoring,
        flush,
        roster_version: shared.pool.trust().credential().roster().version,
        shares: if errno == 0 { settle::news(shared, &request, arrived)? } else { None },
    };
    Ok(Outgoing::new::<calls::Watch>(&reply))
}

/// Waits until there is news for the session besides what the client knows, and at the latest until
/// `until`. Returns the index after which all grants are remembered.
async fn wait_for_news(
    shared: &Shared,
    request: &pb::WatchRequest,
    until: Mono,
) -> Result<LogIndex, Refusal> {
    let session = SessionId(request.session);
    let begun = shared.watches.begin(session);
    let waits = shared.watches.update(&begun, &request.heard);
    let notices = settle::watch(shared, request)?;
    if !shared.watches.flushed(request) && waits && begun.since.get() == request.since {
        let longest = shared.watches.longest_wait(session).min(seam::now().until(until));
        let news = futures_util::future::select_all([begun.news].into_iter().chain(notices));
        let _ = tokio::time::timeout(longest, news).await;
    }
    Ok(begun.since)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::ids::NodeId;
    use tokio::sync::oneshot::error::TryRecvError;

    const SESSION: SessionId = SessionId(7);

    /// Passes `watches` an applied entry of this term that grants these lock requests.
    fn apply(watches: &Watches, term: u64, granted: &[(SessionId, u64)]) {
        let grant = |(session, request): &(SessionId, u64)| pb::LockGrant {
            session: session.get(),
            request: *request,
        };
        let granted = granted.iter().map(grant).collect();
        let outcomes = [pb::Outcome { granted, ..Default::default() }];
        show(watches, term, Taken::Command(&pb::Command::default(), &outcomes));
    }

    fn show(watches: &Watches, term: u64, what: Taken<'_>) {
        watches.applied(&Applied {
            term: Term(term),
            leader: NodeId(1),
            index: next_index(watches),
            hash: 0,
            tables: &mooseng_tables::Db::memory().view(),
            members_since: LogIndex(0),
            what,
        });
    }

    fn next_index(watches: &Watches) -> LogIndex {
        LogIndex(watches.0.lock().index.get() + 1)
    }

    /// Passes `watches` an applied entry of term 1 in which the session gives this inode back.
    fn release(watches: &Watches, inode: u64) {
        let op = pb::op::Op::Release(pb::ReleaseOp { inodes: vec![inode] });
        let ops = vec![pb::Op { op: Some(op), ..Default::default() }];
        let batch = pb::Batch { session: SESSION.get(), ops, ..Default::default() };
        let proposals = vec![pb::Proposal { kind: Some(pb::proposal::Kind::Batch(batch)) }];
        let command = pb::Command { proposals, ..Default::default() };
        show(watches, 1, Taken::Command(&command, &[]));
    }

    /// Watches in term 1, and the first call of the session, at index 1.
    fn watching() -> (Watches, Begun) {
        let watches = Watches::default();
        apply(&watches, 1, &[]);
        let call = watches.begin(SESSION);
        assert!(watches.update(&call, &[]));
        (watches, call)
    }

    /// A network thread serves the call while the main thread applies entries.
    #[test]
    #[cfg(debug_assertions)]
    fn a_call_never_sleeps_through_news_from_another_thread() {
        fn race(bring_news: fn(&Watches)) {
            let (watches, _) = watching();
            let (waits, mut call) = shuttle::thread::scope(|scope| {
                scope.spawn(|| bring_news(&watches));
                let call = watches.begin(SESSION);
                (watches.update(&call, &[]), call)
            });
            assert!(!waits || call.news.try_recv() == Err(TryRecvError::Closed));
        }

        let schedules = shuttle::scheduler::RandomScheduler::new_from_seed(1, 500);
        seam::with_preemption(shuttle::thread::yield_now, || {
            shuttle::Runner::new(schedules, <_>::default()).run(|| {
                race(|watches| apply(watches, 1, &[(SESSION, 3)]));
                race(|watches| watches.recall(&[(SESSION, InodeId(5))]));
                race(Watches::stop);
            });
        });
    }

    #[test]
    fn a_grant_ends_the_wait_and_is_named_until_the_client_has_heard_of_it() {
        let (watches, mut call) = watching();
        apply(&watches, 1, &[(SessionId(8), 1)]);
        assert_eq!(call.news.try_recv(), Err(TryRecvError::Empty), "no news for this session");
        apply(&watches, 1, &[(SESSION, 3)]);
        assert_eq!(call.news.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(watches.unheard(SESSION), [3]);

        apply(&watches, 1, &[(SESSION, 5)]);
        let again = watches.begin(SESSION);
        assert!(!watches.update(&again, &[]), "the reply was lost");
        assert_eq!(watches.unheard(SESSION), [3, 5]);
        let heard = watches.begin(SESSION);
        assert!(watches.update(&heard, &[3, 5]));
        assert!(watches.unheard(SESSION).is_empty());
        assert_eq!([call.since, again.since, heard.since], [LogIndex(1); 3]);
    }

    #[test]
    fn a_session_has_one_waiting_call() {
        let (watches, mut older) = watching();
        let mut newer = watches.begin(SESSION);
        assert_eq!(older.news.try_recv(), Err(TryRecvError::Closed));
        assert!(!watches.update(&older, &[]), "the older call does not wait again");
        assert!(watches.update(&newer, &[]));
        watches.end(SESSION);
        assert_eq!(newer.news.try_recv(), Err(TryRecvError::Closed));
    }

    #[test]
    fn calls_end_with_the_term_and_with_the_master() {
        let (watches, mut call) = watching();
        apply(&watches, 2, &[(SESSION, 3)]);
        assert_eq!(call.news.try_recv(), Err(TryRecvError::Closed));
        assert!(!watches.update(&call, &[]));
        let mut call = watches.begin(SESSION);
        assert_eq!(call.since, LogIndex(2), "the client asks about the lock granted in between");
        assert!(watches.update(&call, &[]));
        watches.stop();
        assert_eq!(call.news.try_recv(), Err(TryRecvError::Closed));
        let call = watches.begin(SESSION);
        assert!(!watches.update(&call, &[]), "no call waits any more");
    }

    #[test]
    fn a_recall_ends_the_wait_of_the_holder_and_a_release_that_of_the_asker() {
        let (watches, mut call) = watching();
        let mut asker = watches.next_given_back();
        let held = [(SESSION, InodeId(5))];
        watches.recall(&held);
        assert_eq!(call.news.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(watches.recalled(SESSION), [InodeId(5)]);

        let mut next = watches.begin(SESSION);
        assert!(watches.update(&next, &[]), "an answer has named it");
        assert_eq!(watches.longest_wait(SESSION), TELL_AGAIN, "the answer may be lost");
        watches.recall(&held);
        assert_eq!(next.news.try_recv(), Err(TryRecvError::Empty));

        assert_eq!(asker.try_recv(), Err(TryRecvError::Empty));
        release(&watches, 5);
        assert_eq!(asker.try_recv(), Err(TryRecvError::Closed));
        assert!(watches.recalled(SESSION).is_empty());
        assert_eq!(watches.longest_wait(SESSION), Duration::MAX);
    }

    #[test]
    fn too_many_unheard_requests_are_forgotten() {
        let (watches, _call) = watching();
        let granted: Vec<_> = (1..=UNHEARD_MAX as u64).map(|request| (SESSION, request)).collect();
        apply(&watches, 1, &granted);
        assert_eq!(watches.unheard(SESSION).len(), GRANTS_IN_REPLY);
        apply(&watches, 1, &[(SESSION, u64::MAX)]);
        let call = watches.begin(SESSION);
        assert_eq!(call.since, LogIndex(3), "the client asks about all of them");
        apply(&watches, 1, &[(SESSION, 7)]);
        assert_eq!(watches.unheard(SESSION), [7], "later grants are named again");
    }
}

/// Tests with a real master, whose tables say who has locks and who holds inodes.
#[cfg(test)]
mod lock_tests {
    use super::*;
    use crate::Master;
    use crate::testing::{self, ANY, Dir};
    use mooseng_core::ids::ROOT;
    use mooseng_core::limits::{Limits, RULES};
    use mooseng_core::pb::op::Op;
    use mooseng_core::seam::Disk;
    use mooseng_wire::{Call, Identity, Pool, Role};
    use std::sync::Arc;

    /// Deadline of a call, and longer than any wait of these tests should take.
    const LONG: Duration = Duration::from_secs(8);
    /// How long the tests let a call wait before there is news for it.
    const SOON: Duration = Duration::from_millis(300);

    /// A session that locks the whole root directory.
    struct Mount {
        pool: Arc<Pool>,
        master: String,
        session: u64,
        next_seq: u64,
    }

    impl Mount {
        async fn open(master: &str, nonce: u64) -> Mount {
            let me = Identity { cluster: None, role: Role::Client, node: 0, incarnation: nonce };
            let pool = Pool::new(me, Arc::new(Limits::production()));
            let mut mount = Mount { pool, master: master.to_owned(), session: 0, next_seq: 1 };
            let host = "test".to_owned();
            let request = pb::OpenSessionRequest {
                client_nonce: nonce,
                host,
                leases: true,
                acls: true,
                ..Default::default()
            };
            mount.session = mount.call::<calls::OpenSession>(&request).await.session;
            mount
        }

        /// Repeats a call until the master leads.
        async fn call<C: Call>(&self, request: &C::Request) -> C::Reply {
            for _ in 0..200 {
                let answer = self.pool.call::<C>(&self.master, request, Vec::new(), LONG).await;
                if let Ok((reply, _)) = answer {
                    return reply;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            panic!("the master does not answer {}", C::NAME);
        }

        /// Carries out an operation and returns its errno.
        async fn run(&mut self, op: Op) -> i32 {
            let first_seq = self.next_seq;
            self.next_seq += 1;
            let ops = vec![pb::Op { op: Some(op), ..Default::default() }];
            let batch = pb::Batch {
                session: self.session,
                first_seq,
                acked_seq: first_seq - 1,
                ops,
                settles: false,
            };
            self.call::<calls::SubmitBatch>(&batch).await.results[0].errno
        }

        async fn lock(&mut self, request: u64) -> i32 {
            let inode = ROOT.get();
            let kind = pb::LockKind::Exclusive as i32;
            let last = u64::MAX;
            let lock =
                pb::Lock { inode, owner: 1, handle: 1, pid: 1, kind, start: 0, last, family: 0 };
            self.run(Op::Lock(pb::LockOp { lock: Some(lock), request })).await
        }

        async fn unlock(&mut self) -> i32 {
            let inode = ROOT.get();
            let last = u64::MAX;
            self.run(Op::Unlock(pb::UnlockOp { inode, owner: 1, last, ..Default::default() })).await
        }

        /// Calls Watch twice: first to learn the leader's `since`, then to wait for news.
        async fn watch(&self, wait_ms: u32, heard: &[u64]) -> pb::WatchReply {
            let session = self.session;
            let heard = heard.to_vec();
            let request = pb::WatchRequest { session, heard, ..Default::default() };
            let since = self.call::<calls::Watch>(&request).await.since;
            self.call::<calls::Watch>(&pb::WatchRequest { wait_ms, since, ..request }).await
        }

        /// Whether a request has got its lock: 0, or EINPROGRESS while it waits.
        async fn has_got(&self, request: u64) -> i32 {
            let session = self.session;
            let inode = ROOT.get();
            let lock = Some(pb::Lock { inode, owner: 1, ..Default::default() });
            let query = pb::query::Query::Lock(pb::LockQuery { lock, session, request });
            let queries = vec![pb::Query { query: Some(query), ..Default::default() }];
            let request = pb::QueryRequest { session, queries, ..Default::default() };
            self.call::<calls::Query>(&request).await.results[0].errno
        }
    }

    /// Starts the first master of a cluster, and waits until the cluster knows locks.
    async fn start(disk: &Arc<dyn Disk>, listen: &str) -> Master {
        let config = testing::config(listen, vec![], Limits::production());
        let master = Master::start(config, disk.clone()).await.unwrap();
        let raised = async {
            while master.raft().rules() < RULES {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(LONG, raised).await.expect("the newest rules are in use");
        master
    }

    /// Two programs with one owner wait for the same lock.
    #[tokio::test]
    async fn a_client_hears_of_its_lock_also_from_the_next_leader() {
        let dir = Dir::new("watch");
        let disk: Arc<dyn Disk> = dir.disk("first");
        testing::format_first(&disk);
        let master = start(&disk, ANY).await;
        let address = master.address();
        let mut holder = Mount::open(&address, 1).await;
        let mut waiter = Mount::open(&address, 2).await;
        assert_eq!(holder.lock(0).await, 0);
        for request in [1, 2] {
            assert_eq!(waiter.lock(request).await, libc::EINPROGRESS);
        }
        let began = seam::now();
        let (reply, ()) = tokio::join!(waiter.watch(4_000, &[]), async {
            tokio::time::sleep(SOON).await;
            assert_eq!(holder.unlock().await, 0);
        });
        assert_eq!((reply.errno, reply.granted), (0, vec![1, 2]));
        let waited = seam::now().since(began);
        assert!(waited >= SOON && waited < SOON * 10, "the grant ends the wait, not {waited:?}");
        assert_eq!(waiter.watch(4_000, &[1]).await.granted, [2], "the client has not heard yet");
        let reply = waiter.watch(0, &[1, 2]).await;
        assert!(reply.granted.is_empty());
        assert_eq!(holder.lock(3).await, libc::EINPROGRESS);

        master.stop().await;
        let master = start(&disk, &address).await;
        let session = waiter.session;
        let since = reply.since;
        let watch = pb::WatchRequest { session, wait_ms: 4_000, since, ..Default::default() };
        let began = seam::now();
        let reply = waiter.call::<calls::Watch>(&watch).await;
        assert!(reply.since > since, "the next leader remembers only later grants");
        assert!(seam::now().since(began) < SOON * 10, "the client must hear that at once");
        let got = [waiter.has_got(1).await, waiter.has_got(2).await, holder.has_got(3).await];
        assert_eq!(got, [0, 0, libc::EINPROGRESS]);
        master.stop().await;
    }

    #[tokio::test]
    async fn a_holder_hears_that_its_inode_is_wanted() {
        let dir = Dir::new("recall");
        let disk: Arc<dyn Disk> = dir.disk("first");
        testing::format_first(&disk);
        let master = start(&disk, ANY).await;
        let mut holder = Mount::open(&master.address(), 1).await;
        let mut other = Mount::open(&master.address(), 2).await;
        let inode = ROOT.get();
        let release = Op::Release(pb::ReleaseOp { inodes: vec![inode] });
        let chmod = Op::Setattr(pb::SetattrOp { inode, mode: Some(0o700), ..Default::default() });
        assert_eq!(holder.run(Op::Hold(pb::HoldOp { inode })).await, 0);
        assert_eq!(other.run(chmod.clone()).await, libc::EAGAIN);
        for _ in 0..2 {
            assert_eq!(holder.watch(4_000, &[]).await.recalled, [inode], "the answer may be lost");
        }
        let recall = pb::RecallRequest { session: other.session, inodes: vec![inode] };
        let (reply, released) =
            tokio::join!(other.call::<calls::Recall>(&recall), holder.run(release.clone()));
        assert_eq!((reply.errno, released), (0, 0));
        assert_eq!(other.run(chmod).await, 0);
        assert!(holder.watch(0, &[]).await.recalled.is_empty());

        // A mount that knows no leases waits until nothing is held.
        assert_eq!(holder.run(Op::Hold(pb::HoldOp { inode })).await, 0);
        let old = pb::OpenSessionRequest { client_nonce: 3, ..Default::default() };
        let (opened, ()) = tokio::join!(other.call::<calls::OpenSession>(&old), async {
            while holder.watch(1_000, &[]).await.recalled.is_empty() {}
            assert_eq!(holder.run(release).await, 0);
        });
        assert!(opened.session > other.session);
        assert_eq!(holder.run(Op::Hold(pb::HoldOp { inode })).await, libc::EBUSY);
        master.stop().await;
    }

    #[tokio::test]
    async fn the_first_session_of_a_cluster_has_locks_and_leases() {
        let dir = Dir::new("first-session");
        let disk: Arc<dyn Disk> = dir.disk("first");
        testing::format_first(&disk);
        let config = testing::config(ANY, vec![], Limits::production());
        let master = Master::start(config, disk).await.unwrap();
        let mut mount = Mount::open(&master.address(), 1).await;
        assert_eq!(mount.lock(0).await, 0);
        assert_eq!(mount.run(Op::Hold(pb::HoldOp { inode: ROOT.get() })).await, 0);
        master.stop().await;
    }

    #[tokio::test]
    async fn a_call_ends_with_its_session() {
        let dir = Dir::new("watch-end");
        let disk: Arc<dyn Disk> = dir.disk("first");
        testing::format_first(&disk);
        let master = start(&disk, ANY).await;
        let mount = Mount::open(&master.address(), 1).await;
        let began = seam::now();
        let (reply, ()) = tokio::join!(mount.watch(4_000, &[]), async {
            tokio::time::sleep(SOON).await;
            let request = pb::CloseSessionRequest { session: mount.session };
            assert_eq!(mount.call::<calls::CloseSession>(&request).await.errno, 0);
        });
        assert_eq!(reply.errno, libc::ESTALE);
        assert!(seam::now().since(began) < SOON * 10);
        master.stop().await;
    }
}
