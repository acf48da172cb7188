//! The client's long poll, Watch: how it handles lock grants, a master of an old version, and a new
//! leader.

use super::cluster::Cluster;
use super::*;
use crate::cache::Cache;
use crate::masters::Masters;
use crate::masters::query::Queries;
use crate::ops::locks;
use crate::session::watch;
use crate::session::{Operation, Session};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, op::Op, query::Query};
use mooseng_core::seam::{self, Mutex};
use mooseng_wire::{
    Call, Handler, Identity, Incoming, Outgoing, Peer, Pool, Refusal, Role, Server, calls,
};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::Duration;

const LONG: Duration = Duration::from_secs(10);

/// A fake master. Its answer to the first Watch reports that lock requests 1 and 2 were granted.
#[derive(Default)]
struct Master {
    watches: Mutex<Vec<pb::WatchRequest>>,
    keepalives: Mutex<usize>,
    /// The master reports all grants made after this log index.
    since: Mutex<u64>,
    /// Requests that wait for their lock.
    waiting: Mutex<BTreeSet<u64>>,
    /// Requests that the client has asked about.
    asked: Mutex<Vec<u64>>,
}

impl Master {
    async fn answer(&self, request: Incoming) -> Result<Outgoing, Refusal> {
        match request.method {
            calls::OpenSession::METHOD => {
                let reply = pb::OpenSessionReply { session: 7, ..Default::default() };
                Ok(Outgoing::new::<calls::OpenSession>(&reply))
            }
            calls::Keepalive::METHOD => {
                *self.keepalives.lock() += 1;
                Ok(Outgoing::new::<calls::Keepalive>(&pb::KeepaliveReply::default()))
            }
            calls::Watch::METHOD => {
                let watch = request.decode::<calls::Watch>()?;
                let wait = Duration::from_millis(watch.wait_ms.into());
                let is_first = watch.heard.is_empty() && self.watches.lock().is_empty();
                self.watches.lock().push(watch);
                let granted = if is_first { vec![1, 2] } else { Vec::new() };
                if !is_first {
                    tokio::time::sleep(wait).await;
                }
                let since = *self.since.lock();
                let reply = pb::WatchReply { granted, since, ..Default::default() };
                Ok(Outgoing::new::<calls::Watch>(&reply))
            }
            calls::Query::METHOD => {
                let asked = request.decode::<calls::Query>()?.queries;
                let results = asked.iter().map(|query| self.find(query)).collect();
                let reply = pb::QueryReply { results, ..Default::default() };
                Ok(Outgoing::new::<calls::Query>(&reply))
            }
            method => Err(Refusal::not_served(method)),
        }
    }

    /// Whether a request waits for its lock.
    fn find(&self, query: &pb::Query) -> pb::QueryResult {
        let Some(Query::Lock(query)) = &query.query else { panic!("{query:?}") };
        self.asked.lock().push(query.request);
        let waits = self.waiting.lock().contains(&query.request);
        let errno = if waits { libc::EINPROGRESS } else { 0 };
        pb::QueryResult { errno, ..Default::default() }
    }
}

impl Handler for Master {
    fn handle(
        self: Arc<Self>,
        _peer: Arc<Peer>,
        request: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Outgoing, Refusal>> + Send>> {
        Box::pin(async move { self.answer(request).await })
    }
}

/// Opens a session with a fake master that knows these apply rules.
async fn session(rules_known: u32) -> (Arc<Master>, Server, Arc<Masters>, Arc<Session>) {
    let keepalive = Duration::from_millis(200);
    let limits = Arc::new(Limits { rules_known, keepalive, ..Limits::production() });
    let master = Arc::new(Master::default());
    let identity = |role, node| Identity { cluster: None, role, node, incarnation: 1 };
    let serving =
        Server::start("127.0.0.1:0", identity(Role::Master, 1), limits.clone(), master.clone());
    let server = serving.await.unwrap();
    let pool = Pool::new(identity(Role::Client, 0), limits.clone());
    let address = server.local_addr().to_string();
    let masters = Arc::new(Masters::new(pool, limits.clone(), vec![address]));
    let cache = Arc::new(Cache::new(limits));
    let opening = Session::open(masters.clone(), cache, ("test".into(), None), seam::now() + LONG);
    let session = opening.await.unwrap();
    (master, server, masters, session)
}

#[tokio::test]
async fn a_client_tells_the_leader_what_it_has_heard() {
    let (master, _server, masters, session) = session(mooseng_core::posix::RULES_0_2).await;
    let (_, first) = session.grants.draw();
    let (_, second) = session.grants.draw();
    assert_eq!((first, second), (1, 2));
    let expected = session.grants.expect(first);
    let watching =
        tokio::spawn(watch::run(masters, session.clone(), || None, || Box::pin(async { true })));
    assert_eq!(tokio::time::timeout(LONG, expected).await, Ok(Ok(())));
    let expected_late = session.grants.expect(second);
    assert_eq!(tokio::time::timeout(LONG, expected_late).await, Ok(Ok(())));
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    watching.abort();
    let heard: Vec<Vec<u64>> = master.watches.lock().iter().map(|w| w.heard.clone()).collect();
    let expected: [Vec<u64>; 3] = [vec![], vec![1, 2], vec![]];
    assert_eq!(heard[..3], expected);
    assert!(heard.len() <= 8, "one call after the other, each with its whole wait: {heard:?}");
    assert_eq!(*master.keepalives.lock(), 0);
}

/// Two programs share a lock owner, and so one lock. The leader that granted the lock died before
/// it told the client.
#[tokio::test]
async fn a_client_asks_about_requests_that_the_next_leader_does_not_name() {
    let (master, _server, masters, session) = session(mooseng_core::posix::RULES_0_2).await;
    let queries = Queries::new(masters.clone());
    let requests = [(); 4].map(|()| session.grants.draw().1);
    // The fake master reports requests 1 and 2 as granted without being asked.
    let [_, _, one, two] = requests;
    master.waiting.lock().extend(requests);
    let wait = |request| {
        let session = session.clone();
        let queries = queries.clone();
        let op = pb::LockOp { lock: Some(pb::Lock::default()), request };
        tokio::spawn(async move { locks::granted(&session, &queries, op).await.map(drop) })
    };
    let waits = [wait(one), wait(two)];
    let watching =
        tokio::spawn(watch::run(masters, session.clone(), || None, || Box::pin(async { true })));
    let pause = || tokio::time::sleep(Duration::from_millis(1_000));
    pause().await;
    assert!(master.asked.lock().is_empty(), "the leader names all grants");
    *master.since.lock() = 5;
    pause().await;
    assert!(waits.iter().all(|wait| !wait.is_finished()));
    let asked = std::mem::take(&mut *master.asked.lock());
    assert_eq!(BTreeSet::from_iter(asked.iter().copied()), BTreeSet::from([one, two]));
    assert_eq!(asked.len(), 2, "the client asks once for each leader");
    master.waiting.lock().clear();
    *master.since.lock() = 9;
    for wait in waits {
        assert_eq!(tokio::time::timeout(LONG, wait).await.unwrap().unwrap(), Ok(()));
    }
    watching.abort();
}

#[tokio::test]
async fn an_old_master_gets_keepalives() {
    let (master, _server, masters, session) = session(0).await;
    let watching = tokio::spawn(watch::run(masters, session, || None, || Box::pin(async { true })));
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    watching.abort();
    assert!(master.watches.lock().is_empty());
    let keepalives = *master.keepalives.lock();
    assert!((2..=6).contains(&keepalives), "{keepalives} keepalives in five intervals");
}

/// Executes a lock operation and returns its errno. Retries at first, because a new cluster refuses
/// lock operations until all masters have announced support for them.
async fn run(client: &Arc<Client>, op: Op) -> i32 {
    let until = seam::now() + LONG;
    loop {
        let session = client.session.current().nth;
        let result = client.session.execute(Operation::of(session, op.clone())).await.unwrap();
        if result.errno != libc::EOPNOTSUPP || seam::now() > until {
            return result.errno;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn whole(request: u64) -> pb::LockOp {
    let inode = ROOT.get();
    let kind = pb::LockKind::Exclusive as i32;
    let last = u64::MAX;
    let lock = pb::Lock { inode, owner: 1, handle: 1, pid: 1, kind, start: 0, last, family: 0 };
    pb::LockOp { lock: Some(lock), request }
}

async fn lock(client: &Arc<Client>, request: u64) -> i32 {
    run(client, Op::Lock(whole(request))).await
}

async fn unlock(client: &Arc<Client>) -> i32 {
    let inode = ROOT.get();
    let last = u64::MAX;
    run(client, Op::Unlock(pb::UnlockOp { inode, owner: 1, last, ..Default::default() })).await
}

/// Two programs of the waiting client have one owner, and so get one lock.
#[test]
fn a_waiting_client_gets_its_lock_also_after_a_change_of_leader() {
    let mut cluster = Cluster::start("watch-failover", 3, 0, (1, 1));
    let a = cluster.mount();
    let b = cluster.mount();
    for leader_dies in [false, true] {
        let requests = [(); 2].map(|()| b.session.grants.draw().1);
        cluster.block_on(async {
            assert_eq!(lock(&a, 0).await, 0);
            for request in requests {
                assert_eq!(lock(&b, request).await, libc::EINPROGRESS);
            }
        });
        if leader_dies {
            cluster.kill_leader();
        }
        cluster.block_on(async {
            assert_eq!(unlock(&a).await, 0);
            for request in requests {
                let granted = locks::granted(&b.session, &b.queries, whole(request));
                let granted = tokio::time::timeout(LONG, granted).await;
                assert!(matches!(granted, Ok(Ok(_))), "{granted:?}; leader died: {leader_dies}");
            }
            assert_eq!(unlock(&b).await, 0);
        });
    }
    assert_eq!((a.stats().sessions, b.stats().sessions), (1, 1));
}
