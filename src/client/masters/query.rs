//! Queries of the namespace. They are linearizable, and are sent again if the leader fails. A few
//! calls are under way at once; queries that come meanwhile wait, and share the next call. Those
//! for the nearest master have a queue of their own, so that they do not wait for a far leader.

use super::meter::Actor;
use super::throttle::{Use, is_uncharged};
use super::views::Views;
use super::{MasterError, Masters};
use crate::cause::{Cause, Wait};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, LogIndex};
use mooseng_core::pb::query::Query as Kind;
use mooseng_core::posix::{rights::subject, trash};
use mooseng_core::seam::{self, Mono, Mutex, MutexGuard};
use mooseng_core::{guard, mark, maybe, pb, shrunk};
use mooseng_wire::{Direction, calls};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Most calls under way at once. Further queries wait, and share the next call.
const CALLS_MAX: usize = 4;
/// Most queries in one call.
const QUERIES_MAX: usize = 64;
/// A guess at the length of one result, bytes.
const RESULT_BYTES: usize = 2 << 10;
/// Most queries that are under way or queued. Further callers wait for a place and get no error,
/// because a blocking system call must not fail with EAGAIN. The kernel limits how many callers
/// there are.
const WAITING_MAX: usize = 4096;
/// After an open so many lookups ask for extents, which a program that only calls stat(2) would not use.
const EXPECTED_READS: u32 = 64;

type Done = oneshot::Sender<Result<Answer, Errno>>;

/// What decides how long the facts in an answer of the masters stay valid.
#[derive(Clone, Copy, Debug)]
pub struct Basis {
    /// When the call was about to be sent, less the age of the state that answered. A time to live
    /// begins then.
    pub asked: Mono,
    /// The answer shows all changes up to this entry of the log.
    pub index: LogIndex,
    /// The generation in which the leader has granted shares of its inodes; 0 if it has a time to
    /// live instead.
    pub shares: u64,
    /// Of this directory it has granted only the permissions; 0 if there is none.
    pub busy: InodeId,
}

impl Basis {
    /// The basis of an answer with a time to live.
    #[cfg(test)]
    pub fn timed(asked: Mono) -> Basis {
        Basis { asked, index: LogIndex(0), shares: 0, busy: InodeId(0) }
    }

    /// The basis for those inodes of the answer that the leader has granted no share of.
    pub fn unshared(self) -> Basis {
        Basis { shares: if self.shares == 0 { 0 } else { u64::MAX }, ..self }
    }
}

/// An answer of the masters.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The result; its errno is 0 unless it comes from [`Queries::ask_raw`].
    pub result: pb::QueryResult,
    /// For how long the result may be cached.
    pub basis: Basis,
    /// How much older the state may have been; zero if the answer is linearizable.
    pub age: Duration,
}

impl Answer {
    /// The answer, or its errno.
    pub fn checked(self) -> Result<Answer, Errno> {
        Errno::check(self.result.errno).map(|()| self)
    }
}

/// The two queues.
#[derive(Clone, Copy, PartialEq, Eq)]
enum To {
    Leader,
    Nearest,
}

struct Waiting {
    query: pb::Query,
    /// How old the state may be that answers.
    age: Duration,
    done: Done,
    /// One of `WAITING_MAX` places, held until the query is answered.
    _place: OwnedSemaphorePermit,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Waiting>,
    /// Calls under way.
    calls: usize,
}

/// The queue of queries to the masters.
pub struct Queries {
    /// The numbers that this mount gives to the inodes of snapshots.
    pub views: Views,
    masters: Arc<Masters>,
    states: [Mutex<State>; 2],
    places: Arc<Semaphore>,
    sent: AtomicU64,
    /// So many further lookups ask for the extents of their file too.
    expected_reads: AtomicU32,
}

impl Queries {
    /// An empty queue.
    pub fn new(masters: Arc<Masters>) -> Arc<Queries> {
        Arc::new(Queries {
            views: Views::default(),
            masters,
            states: Default::default(),
            places: Arc::new(Semaphore::new(WAITING_MAX)),
            sent: AtomicU64::new(0),
            expected_reads: AtomicU32::new(0),
        })
    }

    fn state(&self, to: To) -> MutexGuard<'_, State> {
        self.states[to as usize].lock()
    }

    /// Requests sent.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// A program opens a file, so it will most likely open the next ones that it looks up.
    pub fn expect_reads(&self) {
        self.expected_reads.store(EXPECTED_READS, Ordering::Relaxed);
    }

    fn take_expected_read(&self) -> bool {
        let less = |count: u32| count.checked_sub(1);
        self.expected_reads.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    /// Sends a query and waits for the answer. An errno in it is returned as the error.
    pub async fn ask(self: &Arc<Queries>, query: Kind) -> Result<Answer, Errno> {
        self.ask_raw(query).await?.checked()
    }

    /// The answer of the nearest master, from a state that is at most `age` old. `None` if only the
    /// leader can answer.
    pub async fn ask_near(self: &Arc<Queries>, query: &Kind, age: Duration) -> Option<Answer> {
        self.masters.near().filter(|_| !age.is_zero())?;
        // A snapshot that was just taken must show.
        if subject(query).is_some_and(|id| self.views.lists_snapshots(id)) {
            return None;
        }
        let asked = self.queue(To::Nearest, query.clone(), age);
        tokio::time::timeout(self.masters.limits.connect_deadline, asked).await.ok()?.ok()
    }

    /// As [`Queries::ask`], but an answer that holds an errno is returned too: it may hold
    /// attributes as well.
    pub async fn ask_raw(self: &Arc<Queries>, query: Kind) -> Result<Answer, Errno> {
        // The deadline includes the wait in the queue: while no master answers, each call before
        // this one takes its full time.
        let deadline = self.masters.limits.operation_deadline;
        match self.masters.pool.clock().timeout(deadline, self.ask_holders(query)).await {
            Some(answer) => answer,
            None => {
                mark!("query gave up at its deadline");
                Err(Cause::Timeout(Wait::Masters).into())
            }
        }
    }

    /// Asks again while other mounts hold an inode that the answer needs.
    async fn ask_holders(self: &Arc<Queries>, query: Kind) -> Result<Answer, Errno> {
        loop {
            let answer = self.queue(To::Leader, query.clone(), Duration::ZERO).await?;
            if answer.result.held == 0 {
                return Ok(answer);
            }
            mark!("question repeated after a recall");
            let mut held = answer.result.also_held;
            held.insert(0, answer.result.held);
            self.masters.recall(held).await;
        }
    }

    /// Waits for a place among the queries, and then for the answer.
    async fn queue(
        self: &Arc<Queries>,
        to: To,
        mut query: Kind,
        age: Duration,
    ) -> Result<Answer, Errno> {
        let past = self.views.translate(&mut query)?;
        maybe!(self.places.available_permits() == 0, "query waited for a place");
        let place = self.places.clone().acquire_owned().await.map_err(|_| Cause::Closed)?;
        let (done, answer) = oneshot::channel();
        let by_root = self.masters.is_squashed_root();
        let snapshot = past.map(|past| past.snapshot);
        let viewer = past.and_then(|past| self.views.viewer(past));
        let demanded = viewer.as_ref().and_then(demanded_group);
        // A gateway checks the key of each request, also of one that it then refuses for a limit.
        let is_free = matches!(query, Kind::AccessKey(_) | Kind::SigningKey(_)) || is_uncharged();
        let by_time = past.is_some_and(|past| past.door == mooseng_core::posix::BY_TIME_DIR);
        let query = pb::Query {
            with_content: guard!(COLD_OPEN_ASKS_TWICE, matches!(query, Kind::Lookup(_)))
                && self.take_expected_read(),
            query: Some(query),
            by_root,
            snapshot,
            by_time,
            viewer: viewer.map(Box::new),
            names_viewers: snapshot == Some(trash::SNAPSHOT),
        };
        let begin = {
            let mut state = self.state(to);
            state.waiting.push_back(Waiting { query, age, done, _place: place });
            let begin = state.calls < CALLS_MAX;
            state.calls += usize::from(begin);
            begin
        };
        if begin {
            seam::spawn_eager(self.clone().work(to));
        }
        self.masters.throttle.charge(Use::Calls, u64::from(!is_free));
        let mut answer = answer
            .await
            .map_err(|_| Cause::Closed)?
            .map_err(|errno| Cause::Timeout(Wait::Masters).explains(errno))?;
        if !is_free {
            self.count(&answer.result);
        }
        if let Some(past) = past {
            demanded.inspect(|demanded| close_top(&mut answer.result, *demanded));
            self.views.renumber(past, &mut answer.result)?;
            // No notice tells of new names in `.snapshots`.
            let listing = answer.result.dir.filter(|_| past.snapshot == 0);
            answer.basis.busy = InodeId(listing.map_or(0, |dir| dir.inode));
        }
        Ok(answer)
    }

    /// Counts a query for the present task, in the volume that its result names.
    fn count(&self, result: &pb::QueryResult) {
        use pb::query_result::Result as Found;
        let attr = match &result.result {
            Some(Found::Attr(attr)) => Some(*attr),
            Some(Found::Extents(found)) => found.attr,
            Some(Found::Object(found)) => found.dir,
            _ => None,
        };
        let volume =
            result.dir.or(attr).map_or_else(|| self.masters.grant().volume, |it| it.volume);
        let load = pb::Load { queries: 1, ..Default::default() };
        self.masters.meter.count([(Actor::current(), volume, load)]);
    }

    /// Sends queued queries until none is left.
    async fn work(self: Arc<Queries>, to: To) {
        loop {
            let batch: Vec<Waiting> = {
                let mut state = self.state(to);
                // Drop the queries of callers that have given up.
                state.waiting.retain(|waiting| !waiting.done.is_closed());
                let mut count = state.waiting.len().min(shrunk!(QUERIES_MAX));
                // The answer to the client's Watch waits behind a long reply.
                while !self.masters.carries(Direction::In, count * RESULT_BYTES) {
                    count /= 2;
                }
                if count == 0 {
                    state.calls -= 1;
                    return;
                }
                state.waiting.drain(..count).collect()
            };
            self.send(to, batch).await;
        }
    }

    async fn call(&self, to: To, request: &pb::QueryRequest) -> Result<pb::QueryReply, Errno> {
        if to == To::Nearest {
            let master = self.masters.near().ok_or(Errno::EAGAIN)?;
            return self.masters.ask_near(&master, request).await.ok_or(Errno::EAGAIN);
        }
        let until = seam::now() + self.masters.limits.operation_deadline;
        self.masters.call::<calls::Query>(request, until).await.map_err(|error| {
            if !matches!(error, MasterError::Denied(_)) {
                tracing::warn!(%error, "metadata queries got no response and failed with EIO");
            }
            error.into()
        })
    }

    async fn send(&self, to: To, batch: Vec<Waiting>) {
        let queries = batch.iter().map(|w| w.query.clone()).collect::<Vec<_>>();
        maybe!(queries.len() > 1, "queries shared a call");
        let count = queries.len();
        let age_max = batch.iter().map(|waiting| waiting.age).min().filter(|_| to == To::Nearest);
        let request = self.masters.query_request(queries, age_max);
        let sent = seam::now();
        self.sent.fetch_add(1, Ordering::Relaxed);
        match self.call(to, &request).await {
            // If all results together are too long, the leader answers only the first queries. The
            // others go back to the front of the queue.
            Ok(reply) if (1..=count).contains(&reply.results.len()) => {
                self.masters.clock.heard(reply.time_ns, sent);
                self.masters.nearest.heard(request.session, reply.term, reply.index);
                let age = Duration::from_millis(reply.age_ms.into());
                let asked = sent - age;
                let index = LogIndex(reply.index);
                let mut batch = batch.into_iter();
                for (result, waiting) in reply.results.into_iter().zip(batch.by_ref()) {
                    let is_shared = result.snapshot.is_none_or(|id| {
                        reply.shares_snapshots && ![0, trash::SNAPSHOT].contains(&id)
                    });
                    let shares = if is_shared { reply.shares } else { 0 };
                    let basis = Basis { asked, index, shares, busy: InodeId(reply.busy) };
                    let _ = waiting.done.send(Ok(Answer { result, basis, age }));
                }
                let mut state = self.state(to);
                batch.rev().for_each(|waiting| state.waiting.push_front(waiting));
            }
            Ok(_) => fail(batch, Errno::EPROTO),
            Err(errno) => fail(batch, errno),
        }
    }
}

fn fail(batch: Vec<Waiting>, errno: Errno) {
    for waiting in batch {
        let _ = waiting.done.send(Err(errno));
    }
}

/// The top of a trash, and the group that the kernel must demand there because the mount has only
/// assumed it (invariant X11).
fn demanded_group(viewer: &pb::Viewer) -> Option<(u64, u32)> {
    match viewer.groups[..] {
        [.., mooseng_core::posix::rights::UNSEEN_GROUPS, gid] => Some((viewer.top, gid)),
        _ => None,
    }
}

/// Shows the directory `top` with permissions by which only members of the group pass.
fn close_top(result: &mut pb::QueryResult, (top, gid): (u64, u32)) {
    let found = match &mut result.result {
        Some(pb::query_result::Result::Attr(attr)) => Some(attr),
        _ => None,
    };
    for attr in found.into_iter().chain(&mut result.dir).filter(|attr| attr.inode == top) {
        (attr.gid, attr.mode, attr.has_acl) = (gid, attr.mode & !0o007, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::limits::Limits;
    use mooseng_wire::{Identity, Pool, Role};
    use std::time::Duration;

    /// There are more callers than places, and no master answers: each caller waits until its
    /// deadline.
    #[tokio::test]
    async fn a_query_is_never_told_to_come_back_later() {
        let deadline = Duration::from_millis(1500);
        let limits = Arc::new(Limits { operation_deadline: deadline, ..Limits::production() });
        let identity = Identity { cluster: None, role: Role::Client, node: 0, incarnation: 1 };
        let pool = Pool::new(identity, limits.clone());
        // This listener takes connections and answers nothing.
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let masters = Arc::new(Masters::new(pool, limits, vec![address]));
        let queries = Queries::new(masters);
        let asked = seam::now();
        let callers = (0..WAITING_MAX as u64 + 500).map(|inode| {
            let queries = queries.clone();
            seam::spawn(async move {
                let query = Kind::Getattr(pb::GetattrQuery { inode });
                (queries.ask(query).await.err(), seam::now().since(asked))
            })
        });
        for caller in callers.collect::<Vec<_>>() {
            let (errno, waited) = caller.await.unwrap();
            assert_eq!(errno, Some(Errno::EIO));
            assert!(waited >= deadline, "failed after {waited:?}");
        }
    }
}
