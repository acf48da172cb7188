//! Queries of the namespace. They are linearizable, and are sent again if the leader fails. A few calls are under way
//! at once; queries that come meanwhile wait, and share the next call.
//!
//! Queries do not travel in the session's stream. So [`Client::ask`] first waits for the operations on the inode that
//! were answered early: their effects must be in the answer.

use super::Client;
use super::masters::{MasterError, Masters};
use crate::errno::Errno;
use crate::namespace::rights::subject;
use crate::pb::{self, query::Query as Kind};
use crate::seam::{self, Mono};
use crate::seam::{Mutex, MutexGuard};
use crate::wire::calls;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Most calls under way at once. Further queries wait, and share the next call.
const CALLS_MAX: usize = 4;
/// Most queries in one call.
const QUERIES_MAX: usize = 64;
/// Most queries that are under way or queued. Further callers wait for a place and get no error, because a blocking
/// system call must not fail with EAGAIN. The kernel limits how many callers there are.
const WAITING_MAX: usize = 4096;

type Done = oneshot::Sender<Result<Answer, Errno>>;

/// An answer of the masters.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The result; its errno is 0 unless it comes from [`Queries::ask_raw`].
    pub result: pb::QueryResult,
    /// When the query was about to be sent. The time to live of everything cached from the answer begins then.
    pub asked: Mono,
}

struct Waiting {
    query: pb::Query,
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
    masters: Arc<Masters>,
    state: Mutex<State>,
    places: Arc<Semaphore>,
    sent: AtomicU64,
}

impl Queries {
    /// An empty queue.
    pub fn new(masters: Arc<Masters>) -> Arc<Queries> {
        Arc::new(Queries {
            masters,
            state: Mutex::default(),
            places: Arc::new(Semaphore::new(WAITING_MAX)),
            sent: AtomicU64::new(0),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Requests sent.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Sends a query and waits for the answer. An errno in it is returned as the error.
    pub async fn ask(self: &Arc<Queries>, query: Kind) -> Result<Answer, Errno> {
        let answer = self.ask_raw(query).await?;
        Errno::check(answer.result.errno)?;
        Ok(answer)
    }

    /// As [`Queries::ask`], but an answer that holds an errno is returned too: it may hold attributes as well.
    pub async fn ask_raw(self: &Arc<Queries>, query: Kind) -> Result<Answer, Errno> {
        // The deadline includes the wait in the queue: while no master answers, each call before this one takes its
        // full time.
        let deadline = self.masters.limits.operation_deadline;
        match tokio::time::timeout(deadline, self.ask_holders(query)).await {
            Ok(answer) => answer,
            Err(_) => {
                crate::mark!("query gave up at its deadline");
                Err(Errno::EIO)
            }
        }
    }

    /// Asks again while other mounts hold an inode that the answer needs.
    async fn ask_holders(self: &Arc<Queries>, query: Kind) -> Result<Answer, Errno> {
        loop {
            let answer = self.queue(query.clone()).await?;
            if answer.result.held == 0 {
                return Ok(answer);
            }
            crate::mark!("question repeated after a recall");
            let mut held = answer.result.also_held;
            held.insert(0, answer.result.held);
            self.masters.recall(held).await;
        }
    }

    /// Waits for a place among the queries, and then for the answer.
    async fn queue(self: &Arc<Queries>, query: Kind) -> Result<Answer, Errno> {
        crate::maybe!(self.places.available_permits() == 0, "query waited for a place");
        let place = self.places.clone().acquire_owned().await.map_err(|_| Errno::EIO)?;
        let (done, answer) = oneshot::channel();
        let query = pb::Query { query: Some(query), by_root: self.masters.is_squashed_root() };
        let begin = {
            let mut state = self.state();
            state.waiting.push_back(Waiting { query, done, _place: place });
            let begin = state.calls < CALLS_MAX;
            state.calls += usize::from(begin);
            begin
        };
        if begin {
            seam::spawn_eager(self.clone().work());
        }
        answer.await.unwrap_or(Err(Errno::EIO))
    }

    /// Sends queued queries until none is left.
    async fn work(self: Arc<Queries>) {
        loop {
            let batch: Vec<Waiting> = {
                let mut state = self.state();
                // Drop the queries of callers that have given up.
                state.waiting.retain(|waiting| !waiting.done.is_closed());
                let count = state.waiting.len().min(QUERIES_MAX);
                if count == 0 {
                    state.calls -= 1;
                    return;
                }
                state.waiting.drain(..count).collect()
            };
            self.send(batch).await;
        }
    }

    async fn send(&self, batch: Vec<Waiting>) {
        let queries = batch.iter().map(|w| w.query.clone()).collect::<Vec<_>>();
        crate::maybe!(queries.len() > 1, "queries shared a call");
        let count = queries.len();
        let request = pb::QueryRequest { session: self.masters.session().get(), queries };
        let asked = seam::now();
        let until = asked + self.masters.limits.operation_deadline;
        self.sent.fetch_add(1, Ordering::Relaxed);
        match self.masters.call::<calls::Query>(&request, until).await {
            // If all results together are too long, the leader answers only the first queries. The others go back to
            // the front of the queue.
            Ok(reply) if (1..=count).contains(&reply.results.len()) => {
                self.masters.clock.heard(reply.time_ns, asked);
                let mut batch = batch.into_iter();
                for (result, waiting) in reply.results.into_iter().zip(batch.by_ref()) {
                    let _ = waiting.done.send(Ok(Answer { result, asked }));
                }
                let mut state = self.state();
                batch.rev().for_each(|waiting| state.waiting.push_front(waiting));
            }
            Ok(_) => fail(batch, Errno::EPROTO),
            Err(denied @ MasterError::Denied(_)) => fail(batch, denied.into()),
            Err(error) => {
                tracing::warn!(%error, "queries got no answer and fail with EIO");
                fail(batch, Errno::EIO);
            }
        }
    }
}

impl Client {
    /// Like [`Queries::ask`], but only after the masters have applied what was answered early about the inode.
    pub(super) async fn ask(&self, query: Kind) -> Result<Answer, Errno> {
        let answer = self.ask_raw(query).await?;
        Errno::check(answer.result.errno)?;
        Ok(answer)
    }

    /// Like [`Client::ask`], but an answer that holds an errno is returned too.
    pub(super) async fn ask_raw(&self, query: Kind) -> Result<Answer, Errno> {
        let ahead = subject(&query).and_then(|id| self.meta.table.get(id));
        let ahead = ahead.map(|inode| inode.lock().ahead).unwrap_or_default();
        if crate::guard!(OVERTAKE, ahead.early > 0) {
            self.session.passed(ahead.place).await?;
        }
        self.queries.ask_raw(query).await
    }
}

fn fail(batch: Vec<Waiting>, errno: Errno) {
    for waiting in batch {
        let _ = waiting.done.send(Err(errno));
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;
    use crate::limits::Limits;
    use crate::wire::{Identity, Pool, Role};
    use std::time::Duration;

    /// There are more callers than places, and no master answers: each caller waits until its deadline.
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
            tokio::spawn(async move {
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
