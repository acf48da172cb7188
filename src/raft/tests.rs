//! Nodes with real disks that talk over loopback. The simulator tests everything else.

use super::*;
use mooseng_core::pb::proposal::Kind;
use mooseng_core::seam::real::RealDisk;
use mooseng_core::seam::testing::eventually;
use mooseng_wire::{Handler, Identity, Role, Server};
use openraft::EntryPayload;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

const CLUSTER: Uuid = Uuid([9; 16]);

/// Passes calls to the node. Refuses them until the node has started.
#[derive(Default)]
struct NodeHandler(OnceLock<Arc<RaftNode>>);

impl Handler for NodeHandler {
    fn handle(
        self: Arc<Self>,
        peer: Arc<Peer>,
        request: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Outgoing, Refusal>> + Send>> {
        Box::pin(async move {
            match self.0.get() {
                Some(node) => node.handle(peer, request).await,
                None => Err(Refusal::new(mooseng_wire::RefusalCode::Busy, "starting")),
            }
        })
    }
}

struct Running {
    node: Arc<RaftNode>,
    server: Server,
    pool: Arc<Pool>,
    address: String,
}

/// What a master keeps when it restarts.
#[derive(Clone)]
struct Place {
    dir: PathBuf,
    node: u64,
    incarnation: Uuid,
    /// Empty before the first start: then any free port will do.
    address: String,
    limits: Arc<Limits>,
}

impl Place {
    fn disk(&self) -> Arc<dyn Disk> {
        RealDisk::create(&self.dir).expect("a directory")
    }

    fn identity(&self) -> Identity {
        Identity { cluster: Some(CLUSTER), role: Role::Master, node: self.node, incarnation: 1 }
    }

    fn config(&self) -> RaftConfig {
        RaftConfig {
            node: NodeId(self.node),
            cluster: CLUSTER,
            incarnation: self.incarnation,
            address: self.address.clone(),
            peers: Vec::new(),
            limits: self.limits.clone(),
            disk: self.disk(),
            bootstrap: false,
            epoch: 0,
            began_epoch: false,
            restore: Vec::new(),
            fatal: Arc::new(|line| panic!("{line}")),
            observe: None,
        }
    }

    async fn start(&self, bootstrap: bool) -> Result<Running, StartError> {
        self.start_on(self.disk(), bootstrap).await
    }

    async fn start_on(&self, disk: Arc<dyn Disk>, bootstrap: bool) -> Result<Running, StartError> {
        let handler = Arc::new(NodeHandler::default());
        let pool = Pool::new(self.identity(), self.limits.clone());
        let listen = if self.address.is_empty() { "127.0.0.1:0" } else { &self.address };
        let server =
            Server::start(listen, self.identity(), self.limits.clone(), handler.clone()).await;
        let server = server.expect("listens");
        let address = server.local_addr().to_string();
        let config = RaftConfig { address: address.clone(), disk, bootstrap, ..self.config() };
        let node = match RaftNode::start(config, pool.clone()).await {
            Ok(node) => node,
            Err(error) => {
                server.stop().await;
                return Err(error);
            }
        };
        assert!(handler.0.set(node.clone()).is_ok());
        Ok(Running { node, server, pool, address })
    }
}

impl Running {
    async fn stop(self) {
        self.node.shutdown().await;
        self.pool.close();
        self.server.stop().await;
    }
}

fn scratch(name: &str) -> PathBuf {
    let dir = std::env::temp_dir().join(format!("mooseng-raft-{name}-{}", std::process::id()));
    let _ = remove(&dir);
    dir
}

#[allow(clippy::disallowed_methods)]
fn remove(dir: &Path) -> std::io::Result<()> {
    std::fs::remove_dir_all(dir)
}

fn place(name: &str, node: u64, limits: Limits) -> Place {
    Place {
        dir: scratch(&format!("{name}-{node}")),
        node,
        incarnation: Uuid([node as u8; 16]),
        address: String::new(),
        limits: Arc::new(limits),
    }
}

/// A proposal that adds a row of more than 200 bytes.
fn session(nonce: u64) -> pb::Proposal {
    let host = "x".repeat(200);
    let open = pb::OpenSessionCmd { client_nonce: nonce, host, leases: true, ..Default::default() };
    pb::Proposal { kind: Some(Kind::OpenSession(open)) }
}

fn init_cluster() -> pb::Proposal {
    pb::Proposal {
        kind: Some(Kind::InitCluster(pb::InitClusterCmd {
            cluster: CLUSTER.bytes(),
            default_layout: Some(pb::Layout { data: 1, parity: 1 }),
            ..Default::default()
        })),
    }
}

fn register(place: &Place) -> pb::Proposal {
    pb::Proposal {
        kind: Some(Kind::RegisterMaster(pb::RegisterMasterCmd {
            incarnation: place.incarnation.bytes(),
            address: place.address.clone(),
            node: place.node,
            ..Default::default()
        })),
    }
}

/// Waits until `holds`, which `what` describes.
async fn wait_until_leading(running: &Running) {
    eventually("the node leads and is ready", || running.node.is_leader_ready()).await;
}

/// Starts the first master of a new cluster.
async fn found(place: &Place) -> Running {
    prepare(&place.disk(), &place.limits).expect("an empty log");
    let running = place.start(true).await.expect("starts");
    wait_until_leading(&running).await;
    // The entry that raises the rules would otherwise come at any time during a test.
    let shared = &running.node.core.shared;
    eventually("the rules are raised", || shared.rules() == place.limits.rules_known).await;
    running.node.propose(init_cluster()).await.expect("initialised");
    running
}

#[tokio::test]
async fn a_single_master_keeps_its_state_and_does_not_start_without_its_log() {
    let place = place("one", 1, Limits::tiny());
    let running = found(&place).await;
    for nonce in 1..400 {
        let (_, index, outcome) = running.node.propose(session(nonce)).await.expect("proposed");
        assert_eq!(outcome.errno, 0);
        assert!(running.node.applied() >= index);
    }
    let (_, read) = running.node.read_index().await.expect("reads");
    assert_eq!(read, running.node.applied());
    let hash = running.node.with_namespace(|namespace| namespace.db().hash());
    running.stop().await;
    // So many entries cause checkpoints, after which the log is purged.
    assert!(mooseng_wal::inspect(&*place.disk()).expect("readable").purged.is_some());

    let again = place.start(true).await.expect("starts again");
    wait_until_leading(&again).await;
    assert_eq!(again.node.with_namespace(|namespace| namespace.db().hash()), hash);
    again.stop().await;

    // Invariant B4: the master does not start if its log is missing or older than its tables, or if
    // all files are missing.
    remove(&place.dir.join("wal")).expect("removed");
    let refused = place.start(true).await.err().expect("refused");
    assert!(matches!(refused, StartError::Lost(_)), "{refused}");
    prepare(&place.disk(), &place.limits).expect("an empty log");
    let refused = place.start(false).await.err().expect("refused");
    assert!(refused.to_string().contains("before the checkpoint"), "{refused}");
    remove(&place.dir).expect("removed");
    let refused = place.start(true).await.err().expect("an empty directory is refused");
    assert!(matches!(refused, StartError::Lost(_)), "{refused}");
    remove(&place.dir).expect("removed");
}

#[tokio::test]
async fn a_master_that_began_an_epoch_starts_without_the_tables_that_it_discarded_in_it() {
    let place = place("discarded", 1, Limits::tiny());
    let last = pb::RaftLogId { term: (1 << mooseng_core::ids::EPOCH_SHIFT) + 5, node: 1, index: 9 };
    prepare_after(&place.disk(), &place.limits, last).expect("a log");
    let (mut db, _) = mooseng_tables::Db::open(place.disk(), TABLES, &place.limits).expect("opens");
    let note = pb::CheckpointMeta { last_applied: Some(last), ..Default::default() };
    db.begin_discard().expect("has a file").remove_file(&note).expect("discarded");

    let pool = Pool::new(place.identity(), place.limits.clone());
    let mut wal = Wal::open(place.disk(), &place.limits).expect("opens");
    let config = RaftConfig { epoch: 1, began_epoch: true, ..place.config() };
    let opened = start::open_tables(&config, &pool, &mut wal).await.expect("opens");
    assert!(opened.machine.db().is_discarded());
    let exported = state_before(&place.disk(), &place.limits, None);
    assert!(matches!(exported, Err(ExportError::Discarded)));

    // It would be alone in a later epoch, without a source for a copy.
    let config = RaftConfig { epoch: 2, ..config };
    let refused = start::open_tables(&config, &pool, &mut wal).await.err().expect("refused");
    assert!(matches!(refused, StartError::Lost(_)), "{refused}");
    remove(&place.dir).expect("removed");
}

#[tokio::test]
async fn many_proposals_share_an_entry() {
    let place = place("many", 1, Limits::production());
    let running = found(&place).await;
    let before = running.node.metrics();
    let clients: Vec<_> = (0..64u64)
        .map(|client| {
            let node = running.node.clone();
            seam::spawn(async move {
                for nonce in 0..50 {
                    node.propose(session(1 + client * 1000 + nonce)).await.expect("proposed");
                }
            })
        })
        .collect();
    for client in clients {
        client.await.expect("done");
    }
    let after = running.node.metrics();
    let operations = after.operations - before.operations;
    let fsyncs = after.fsyncs - before.fsyncs;
    assert_eq!(operations, 64 * 50);
    assert!(operations > 8 * fsyncs, "{operations} operations, {fsyncs} fsyncs");
    running.stop().await;
    remove(&place.dir).expect("removed");
}

/// Network threads pass calls to the main thread in this way.
#[tokio::test]
async fn calls_that_other_threads_have_passed_on_share_an_entry() {
    let place = place("passed", 1, Limits::production());
    let running = found(&place).await;
    let before = running.node.metrics().fsyncs;

    let main = seam::Spawner::current();
    let pass_on = |nonce| {
        let node = running.node.clone();
        main.spawn(async move { node.propose(session(nonce)).await.expect("proposed") })
    };
    #[allow(clippy::disallowed_methods)]
    let calls = std::thread::scope(|scope| {
        scope.spawn(|| Vec::from_iter((1..=12).map(pass_on))).join().expect("passed on")
    });
    for call in calls {
        call.await.expect("done");
    }

    let fsyncs = running.node.metrics().fsyncs - before;
    assert!(fsyncs <= 2, "12 calls take {fsyncs} fsyncs");
    running.stop().await;
    remove(&place.dir).expect("removed");
}

/// Starts a new master that joins the group of `first`.
async fn join_group(first: &Running, place: &mut Place) -> Running {
    prepare(&place.disk(), &place.limits).expect("an empty log");
    // The new master must name its address before it starts, so find a free port first.
    let probe = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    place.address = probe.local_addr().expect("an address").to_string();
    drop(probe);
    let masters = [first.address.clone()];
    let mut request = pb::JoinRequest {
        cluster: CLUSTER.bytes(),
        incarnation: place.incarnation.bytes(),
        address: place.address.clone(),
        ..Default::default()
    };
    let Joined { node, cluster, .. } = join(
        &Pool::new(Identity { node: 0, ..place.identity() }, place.limits.clone()),
        &masters,
        &mut request,
        &place.limits,
    )
    .await
    .expect("joins");
    assert_eq!(cluster, CLUSTER);
    place.node = node.0;
    place.start(false).await.expect("starts")
}

/// A leader of version 0.5.0 adds a voter in two steps, and may end between them.
#[tokio::test]
async fn the_leader_completes_a_change_between_two_sets_of_voters() {
    let first_home = place("joint", 1, Limits::tiny());
    let first = found(&first_home).await;
    first.node.propose(register(&first_home)).await.expect("registered");
    let second = join_group(&first, &mut place("joint", 2, Limits::tiny())).await;
    let core = &first.node.core;
    let is_settled = || core.voters() == 2 && core.applied() >= core.members_since();
    eventually("there are two voters", is_settled).await;

    let nodes = core.membership().nodes().map(|(id, master)| (*id, master.clone())).collect();
    let voters = vec![BTreeSet::from([1]), BTreeSet::from([1, 2])];
    let joint = types::Membership::new::<BTreeMap<_, _>>(voters, nodes).expect("both are members");
    let appended = core.raft.append_membership(joint, EntryPayload::Blank, []).await;
    let index = appended.expect("appended").log_id.index + 1;

    eventually("the change is complete", || core.members_since().0 > index).await;
    assert!(!core.is_between_memberships());
    assert_eq!(core.voters(), 2);
    second.stop().await;
    first.stop().await;
}

#[tokio::test]
async fn masters_join_fail_over_and_leave() {
    let mut places = [2, 3].map(|node| place("group", node, Limits::tiny()));
    let mut first_home = place("group", 1, Limits::tiny());
    let first = found(&first_home).await;
    first_home.address = first.address.clone();
    first.node.propose(register(&first_home)).await.expect("registered");
    // So many entries are purged from the log, and the others need a snapshot.
    for nonce in 1..300 {
        first.node.propose(session(nonce)).await.expect("proposed");
    }
    let mut others = Vec::new();
    for place in &mut places {
        others.push(join_group(&first, place).await);
    }
    eventually("there are three voters", || {
        first.node.members().iter().filter(|member| member.voter).count() == 3
    })
    .await;
    let (_, index, _) = first.node.propose(session(1000)).await.expect("proposed");
    eventually("all have applied the entry", || others.iter().all(|o| o.node.applied() >= index))
        .await;
    let hashes = |nodes: &[Running]| -> Vec<u64> {
        nodes.iter().map(|o| o.node.with_namespace(|namespace| namespace.db().hash())).collect()
    };
    let hash = first.node.with_namespace(|namespace| namespace.db().hash());
    assert_eq!(hashes(&others), vec![hash, hash]);

    // The leader stops; one of the others takes over.
    first.stop().await;
    eventually("there is a new leader", || others.iter().any(|o| o.node.is_leader_ready())).await;
    let leader = others.iter().find(|o| o.node.is_leader_ready()).expect("a leader");
    leader.node.propose(session(2000)).await.expect("proposed");
    let follower = others.iter().find(|o| !o.node.is_leader()).expect("a follower");
    let refused = follower.node.propose(session(2001)).await.expect_err("refused");
    assert_eq!(refused, ProposeError::NotLeader(Some(leader.address.clone())));

    // Invariant B4: the first master does not start with the identity of another directory, and
    // leaves nothing running.
    let other = Place { incarnation: Uuid([66; 16]), ..first_home.clone() };
    let disk = other.disk();
    let refused = other.start_on(disk.clone(), false).await.err().expect("refused");
    assert!(matches!(refused, StartError::Identity(_)), "{refused}");
    eventually("openraft has ended", || Arc::strong_count(&disk) == 1).await;

    // The first master returns, catches up, and is removed.
    let first = first_home.start(true).await.expect("starts again");
    let (_, index, _) = leader.node.propose(session(2002)).await.expect("proposed");
    eventually("the first master has caught up", || first.node.applied() >= index).await;
    leader.node.remove_master(NodeId(1)).await.expect("removed");
    assert_eq!(leader.node.members().len(), 2);
    leader.node.propose(session(2003)).await.expect("proposed");

    // A master that lost its directory is refused under its old id.
    let wiped = Place { incarnation: Uuid([77; 16]), ..places[0].clone() };
    let refused = leader.node.handle(
        Arc::new(Peer {
            identity: wiped.identity(),
            rules: mooseng_core::limits::RULES,
            packs: false,
            address: String::new(),
            proof: None,
            is_own_user: false,
            export: String::new(),
        }),
        vote_request(&wiped, leader),
    );
    let refused = refused.await.expect_err("refused");
    assert_eq!(refused.code, mooseng_wire::RefusalCode::WrongIncarnation);
    for running in others.into_iter().chain([first]) {
        running.stop().await;
    }
    for place in places.iter().chain([&first_home]) {
        remove(&place.dir).expect("removed");
    }
}

/// Jobs that keep a node from doing other disk work.
#[derive(Default)]
struct Blockade {
    /// Jobs that have begun.
    running: AtomicU32,
    ended: AtomicBool,
}

/// Queues as many jobs as may run at once. They take turns with the node's own jobs, in the order
/// of the queue, and end when `ended` is set, or after 20 s.
#[allow(clippy::disallowed_methods)]
fn block(work: &DiskWork) -> Arc<Blockade> {
    let blockade = Arc::new(Blockade::default());
    for _ in 0..work::JOBS_MAX {
        let work = work.clone();
        let blockade = blockade.clone();
        let wait = move || {
            blockade.running.fetch_add(1, Ordering::Relaxed);
            let waits = |_: &u32| !blockade.ended.load(Ordering::Relaxed);
            (0..20_000)
                .take_while(waits)
                .for_each(|_| std::thread::sleep(Duration::from_millis(1)));
        };
        seam::spawn(async move { work.run(wait).await });
    }
    blockade
}

/// The handler of the last piece is dropped while the snapshot is being installed. The first piece
/// of another snapshot must wait until that is done.
#[tokio::test]
async fn a_complete_snapshot_is_installed_even_if_its_handler_is_dropped() {
    let places = [1, 2].map(|node| place("dropped", node, Limits::tiny()));
    let first = found(&places[0]).await;
    prepare(&places[1].disk(), &places[1].limits).expect("an empty log");
    let second = places[1].start(false).await.expect("starts");
    let send = |id: &str, done: bool| {
        let request = snapshot_request(&first, &second, id, done);
        let peer = Arc::new(Peer {
            identity: places[0].identity(),
            rules: mooseng_core::limits::RULES,
            packs: false,
            address: String::new(),
            proof: None,
            is_own_user: false,
            export: String::new(),
        });
        let node = second.node.clone();
        seam::spawn(async move { node.handle(peer, request).await })
    };
    let core = &second.node.core;
    // The answer to the first piece is lost, so the leader sends the piece again.
    for _ in 0..2 {
        send("one", false).await.expect("the handler ends").expect("the rows are accepted");
    }

    // The last piece waits behind the first blockade, and the installation after it behind the
    // second.
    let before_last_piece = block(&core.shared.work);
    tokio::task::yield_now().await;
    let handler = send("one", true);
    eventually("the last piece waits", || core.receiving.try_lock().is_err()).await;
    let before_installation = block(&core.shared.work);
    before_last_piece.ended.store(true, Ordering::Relaxed);
    let is_blocked = || before_installation.running.load(Ordering::Relaxed) == work::JOBS_MAX;
    eventually("the installation waits", is_blocked).await;
    tokio::time::sleep(Duration::from_millis(10)).await;

    handler.abort();
    assert!(handler.await.is_err(), "the handler is dropped before the installation ends");
    let another = send("another", false);
    eventually("the other snapshot waits", || core.receiving.try_lock().is_err()).await;
    before_installation.ended.store(true, Ordering::Relaxed);
    another.await.expect("the handler ends").expect("the rows are accepted");
    assert_eq!(second.node.applied(), first.node.applied());
    let hash = first.node.with_namespace(|namespace| namespace.db().hash());
    second.stop().await;
    assert!(!places[1].disk().exists("tables.redb.install").expect("a directory"));

    let again = places[1].start(false).await.expect("starts again");
    assert_eq!(again.node.with_namespace(|namespace| namespace.db().hash()), hash);
    again.stop().await;
    first.stop().await;
    places.iter().for_each(|place| remove(&place.dir).expect("removed"));
}

/// A snapshot of all rows of `from` in two pieces: the first has the rows, the last one (`done`) is
/// empty.
fn snapshot_request(from: &Running, to: &Running, id: &str, done: bool) -> Incoming {
    use mooseng_wire::{Call, calls};
    use prost::Message;
    let (last, members, view) = {
        let inner = from.node.core.shared.lock();
        (inner.last, inner.members.clone(), inner.machine.db().view())
    };
    let (rows, _) = view.piece(&[], usize::MAX).expect("rows");
    let (offset, payload) = if done { (rows.len() as u64, bytes::Bytes::new()) } else { (0, rows) };
    let meta = pb::RaftSnapshotMeta {
        last_log: last.as_ref().map(types::id_to_pb),
        membership: Some(types::members_to_pb(&members)),
        id: id.to_owned(),
        state_hash: view.hash(),
    };
    let request = pb::RaftSnapshotRequest {
        vote: Some(pb::RaftVote { term: 1000, node: 1, committed: true }),
        meta: Some(meta),
        offset,
        done,
        from_incarnation: from.node.core.incarnation.bytes(),
        to: to.node.core.node.0,
        to_incarnation: to.node.core.incarnation.bytes(),
        epoch: 0,
    };
    Incoming {
        method: calls::RaftSnapshot::METHOD,
        body: request.encode_to_vec().into(),
        payload,
        deadline: seam::now() + Duration::from_secs(1),
        memory: Default::default(),
    }
}

fn vote_request(from: &Place, to: &Running) -> Incoming {
    use mooseng_wire::{Call, calls};
    use prost::Message;
    let request = pb::RaftVoteRequest {
        sync_us: 0,
        vote: Some(pb::RaftVote { term: 1000, node: from.node, committed: false }),
        last_log: None,
        from_incarnation: from.incarnation.bytes(),
        to: to.node.core.node.0,
        to_incarnation: to.node.core.incarnation.bytes(),
        epoch: 0,
    };
    Incoming {
        method: calls::RaftVote::METHOD,
        body: request.encode_to_vec().into(),
        payload: bytes::Bytes::new(),
        deadline: seam::now() + Duration::from_secs(1),
        memory: Default::default(),
    }
}
