//! One to five masters replicate the namespace while machines crash or lose power, also all at
//! once, and the network splits and loses frames. Each client creates and unlinks files with names
//! that no other client uses, and repeats each batch until it is answered.
//!
//! Checked: O4, O5, O12, O13. Every operation takes effect exactly once, so a repeated create does
//! not fail because of its own file. After healing there is a leader, every client is served, and
//! all masters have the same state (O7). The invariants of the namespace hold (O10), and every
//! acknowledged operation is in it (O3). Not checked: reads; membership changes after the first
//! joins.

use mooseng_core::ids::ROOT;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, op, query};
use mooseng_core::seam;
use mooseng_core::seam::Mutex;
use mooseng_sim_world::cluster::raft_only::Masters;
use mooseng_sim_world::cluster::{CLUSTER, client_ip, master_addresses};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, Liveness};
use mooseng_sim_world::oracles::persist::Persist;
use mooseng_sim_world::oracles::raft::Raft;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::inject::{Budget, chaos};
use mooseng_sim_world::world::{NodeContext, NodeSpec, Options, Role, World};
use mooseng_sim_world::{stats, trace};
use mooseng_wire::calls::{OpenSession, SubmitBatch};
use mooseng_wire::{CallError, Identity, Pool, RefusalCode, Role as WireRole};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "raft_chaos",
    about: "masters replicate the namespace through kills, power losses and partitions",
    seeds: 20,
    limit: Duration::from_secs(300),
    must_count: &[
        stats::OPERATIONS,
        "states compared",
        "O5 entries checked",
        "O5 entries applied",
        "O5 votes checked",
        "O13 votes checked",
        "O13 appends checked",
        "O13 commits checked",
        "fault: kill",
        "fault: power loss",
        "fault: blackout",
        "fault: pause",
        "fault: partition",
        "fault: one-way cut",
        "fault: isolation",
        "fault: lag",
        "fault: clock step",
        "fault: slow disk",
        "fault: lost sectors",
        "fault: request lost",
        "fault: reply lost",
        "fault: frame doubled",
        "fault: frame delayed",
        "fault: connection cut",
        "fault: handler dropped",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// Whether each name must exist; `None` while an operation on it has no answer yet.
type Ledger = Arc<Mutex<BTreeMap<String, Option<bool>>>>;

async fn run(seed: u64) {
    let world = World::new(Options { parity: 1, ..Options::draw(seed).with_points() });
    let masters = Masters::default();
    let watching = masters.clone();
    world.frames.watch(Persist::new(&world, move |leader, _| watching.majority(leader)));
    let raft = Raft::new(&world);
    world.frames.watch(raft.clone());
    masters.appliers.add(Arc::new(raft));
    masters.add(&world);
    masters.form(&world).await;
    let ledger = Ledger::default();
    let liveness = Liveness::default();
    for number in 1..=world.options.clients {
        add_client(&world, number, &ledger, &liveness);
    }
    seam::spawn(world.clone().supervise());
    let time = Duration::from_millis(world.options.chaos_ms);
    chaos(world.clone(), Budget::of(&world), time).await;
    let healed = world.heal().await;
    let is_led = || {
        let nodes = world.names(Role::Master).into_iter().filter_map(|name| masters.get(&name));
        nodes.into_iter().any(|node| node.is_leader_ready())
    };
    healed.is_led(is_led).await;
    let clients = world.names(Role::Client);
    liveness.all_served_again(&clients, healed, Duration::ZERO).await;
    clients.iter().for_each(|name| world.kill(name));
    converges(&world, &masters, healed.at_ns).await;
    check(&world, &masters, &ledger);
    world.count_disk_faults();
}

fn add_client(world: &Arc<World>, number: u32, ledger: &Ledger, liveness: &Liveness) {
    let ledger = ledger.clone();
    let liveness = liveness.clone();
    let options = world.options.clone();
    world.add_node(NodeSpec {
        name: format!("c{number}"),
        role: Role::Client,
        ip: client_ip(number),
        disks: vec![],
        start: Arc::new(move |context| {
            let client = Client::new(context, &options, (ledger.clone(), liveness.clone()));
            Box::pin(client.run())
        }),
    });
}

/// O7: waits until all masters vote and have applied the same log.
async fn converges(world: &World, masters: &Masters, healed: u64) {
    let names = world.names(Role::Master);
    let mut seen = Vec::new();
    while Duration::from_nanos(trace::now_ns() - healed) < CONVERGED {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let nodes: Vec<_> = names.iter().filter_map(|name| masters.get(name)).collect();
        seen = nodes.iter().map(|node| (node.applied(), node.quorum())).collect();
        let all = seen.len() == names.len() && seen.iter().all(|one| *one == seen[0]);
        if all && seen[0].1 == names.len() / 2 + 1 {
            return;
        }
    }
    stuck(
        Oracle::Availability,
        format!("the masters have not converged after 60 s; (applied, majority) of each: {seen:?}"),
    );
}

/// O3, O10: compares the namespace of each master with the ledger, and checks its invariants.
fn check(world: &World, masters: &Masters, ledger: &Ledger) {
    for name in world.names(Role::Master) {
        let view = masters.get(&name).expect("converged").view();
        if let Err(broken) = mooseng_namespace::check(&view) {
            violation(Oracle::NamespaceInvariants, format!("{name}: {broken}"));
        }
        for (file, exists) in ledger.lock().iter() {
            let lookup = pb::LookupQuery { parent: ROOT.0, name: file.clone().into() };
            let query =
                pb::Query { query: Some(query::Query::Lookup(lookup)), ..Default::default() };
            let found = mooseng_namespace::query(&view, &query).expect("tables");
            let found = found.errno == 0;
            if exists.is_some_and(|exists| exists != found) {
                let (done, state) =
                    if found { ("removed", "still exists") } else { ("created", "does not exist") };
                violation(Oracle::Durability, format!("{name}: {file} was {done}, but {state}"));
            }
        }
    }
}

/// A client process. It speaks to the masters without the library's client.
struct Client {
    context: NodeContext,
    masters: Vec<String>,
    limits: Arc<Limits>,
    ledger: Ledger,
    liveness: Liveness,
    rng: Rng,
    /// The address of the master that the client takes for the leader.
    leader: String,
    pool: Arc<Pool>,
}

/// The client's state of its session.
struct Session {
    id: u64,
    next_seq: u64,
    /// Inode ids that the client may still use.
    inodes: std::ops::Range<u64>,
    /// The files that it has created and not unlinked.
    files: Vec<String>,
    /// Number of names that it has used.
    names: u64,
}

impl Client {
    fn new(
        context: NodeContext,
        options: &Options,
        (ledger, liveness): (Ledger, Liveness),
    ) -> Client {
        let masters = master_addresses(options.masters);
        let limits = options.limits();
        let rng = Rng::new(options.seed).fork(&format!("{} {}", context.name, context.incarnation));
        let identity = Identity {
            cluster: Some(CLUSTER),
            role: WireRole::Client,
            node: 0,
            incarnation: context.incarnation,
        };
        let pool = Pool::new(identity, limits.clone());
        Client { leader: masters[0].clone(), masters, limits, ledger, liveness, rng, pool, context }
    }

    async fn run(mut self) {
        let mut session = self.open().await;
        self.context.say(&format!("session {}", session.id));
        loop {
            self.work(&mut session).await;
        }
    }

    /// Calls the leader until it answers.
    async fn call<C: mooseng_wire::Call>(&mut self, request: &C::Request) -> C::Reply {
        loop {
            let call =
                self.pool.call::<C>(&self.leader, request, vec![], Duration::from_millis(800));
            match call.await {
                Ok((reply, _)) => return reply,
                Err(CallError::Refused(refusal))
                    if refusal.code == RefusalCode::NotLeader && !refusal.message.is_empty() =>
                {
                    self.leader = refusal.message;
                }
                Err(_) => self.leader = self.rng.pick(&self.masters).clone(),
            }
            let pause = Duration::from_millis(self.rng.range(1, 60));
            tokio::time::sleep(pause).await;
        }
    }

    async fn open(&mut self) -> Session {
        let client_nonce = seam::rng::random_u64();
        let host = "sim".into();
        let request = pb::OpenSessionRequest {
            client_nonce,
            host,
            leases: true,
            acls: true,
            ..Default::default()
        };
        let reply = self.call::<OpenSession>(&request).await;
        let inodes = reply.first_inode..reply.first_inode + u64::from(reply.inode_count);
        Session { id: reply.session, next_seq: 1, inodes, files: vec![], names: 0 }
    }

    /// Sends one batch until it is answered, and checks the results.
    async fn work(&mut self, session: &mut Session) {
        if self.context.skips() {
            tokio::time::sleep(Duration::from_millis(self.rng.range(1, 60))).await;
            return;
        }
        let since = trace::now_ns();
        let ops = self.draw(session);
        let timeless = |op: &op::Op| pb::Op { op: Some(op.clone()), ..pb::Op::default() };
        let batch = pb::Batch {
            session: session.id,
            first_seq: session.next_seq,
            acked_seq: session.next_seq - 1,
            ops: ops.iter().map(timeless).collect(),
            settles: false,
        };
        let reply = self.call::<SubmitBatch>(&batch).await;
        if reply.errno != 0 {
            violation(
                Oracle::Linearizability,
                format!("session {}: a batch is refused: {reply:?}", session.id),
            );
        }
        self.context.did(since, "batch", &format!("{} operations", ops.len()));
        session.next_seq += ops.len() as u64;
        self.liveness.served(&self.context.name, since);
        for (op, result) in ops.iter().zip(&reply.results) {
            self.learn(session, op, result);
            stats::count(stats::OPERATIONS);
            // An answered operation on the namespace is durable, so it counts as a synced one.
            stats::count(stats::FSYNCS);
        }
    }

    /// Writes into the ledger whether a name must exist.
    fn note(&self, name: &[u8], exists: Option<bool>) {
        let name = String::from_utf8_lossy(name).into_owned();
        self.ledger.lock().insert(name, exists);
    }

    /// Draws the operations of a batch.
    fn draw(&mut self, session: &mut Session) -> Vec<op::Op> {
        let count = self.rng.range(1, self.limits.batch_ops_max.min(16) as u64 + 1);
        let mut ops = Vec::new();
        for _ in 0..count {
            let unlink = !session.files.is_empty() && self.rng.chance(1, 3);
            let op = if unlink {
                let at = self.rng.index(session.files.len());
                let name = session.files.swap_remove(at).into_bytes();
                self.note(&name, None);
                op::Op::Unlink(pb::UnlinkOp {
                    parent: ROOT.0,
                    name: name.into(),
                    pin: false,
                    writer: 0,
                })
            } else if let Some(inode) = session.inodes.next() {
                session.names += 1;
                let name = format!("{}-{}-{}", self.context.name, session.id, session.names);
                self.note(name.as_bytes(), None);
                op::Op::Create(pb::CreateOp {
                    parent: ROOT.0,
                    name: name.into(),
                    inode,
                    kind: pb::FileKind::Regular.into(),
                    mode: 0o644,
                    ..pb::CreateOp::default()
                })
            } else {
                ops.push(op::Op::AllocInodes(pb::AllocInodesOp { count: 16 }));
                break;
            };
            ops.push(op);
        }
        ops
    }

    /// O1: checks the result of an operation, and notes its effect.
    fn learn(&self, session: &mut Session, op: &op::Op, result: &pb::OpResult) {
        let must_succeed = |what: &str, name: &[u8]| {
            if result.errno != 0 {
                let name = String::from_utf8_lossy(name);
                let errno = result.errno;
                let why = "although no other client interferes";
                violation(
                    Oracle::Linearizability,
                    format!("{what} {name} fails with errno {errno}, {why}"),
                );
            }
        };
        match op {
            op::Op::Create(create) => {
                must_succeed("create", &create.name);
                session.files.push(String::from_utf8_lossy(&create.name).into_owned());
                self.note(&create.name, Some(true));
            }
            op::Op::Unlink(unlink) => {
                must_succeed("unlink", &unlink.name);
                self.note(&unlink.name, Some(false));
            }
            _ => {
                must_succeed("alloc", b"inodes");
                session.inodes =
                    result.first_inode..result.first_inode + u64::from(result.inode_count);
            }
        }
    }
}
