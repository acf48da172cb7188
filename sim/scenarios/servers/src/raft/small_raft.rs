//! The small world of Raft: three masters on a network without faults, and all programs of one and
//! of two steps (a proposal, or the death of the leader). In each case one machine loses power at
//! the n-th change of its disk after the program began. Its un-synced data has one of these fates:
//! nothing survives, everything survives, only one or two units survive, or only half of one unit.
//! A unit is a sector or a changed name.
//!
//! The seed is the number of the case, so that seeds 1 to [`CASES`] are the whole world. It also
//! draws the latencies. Most programs have fewer changes and fates than the table has room for; the
//! cases beyond their last one are only counted. If a program has more than the table has room for,
//! the run fails.
//!
//! Checked: O4, O5, O7, O10, O13; every answered operation is on every master. Not checked: longer
//! programs, other faults (`raft_chaos`).

use mooseng_core::ids::ROOT;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, op, query};
use mooseng_core::seam;
use mooseng_core::seam::Mutex;
use mooseng_sim_world::cluster::raft_only::Masters;
use mooseng_sim_world::cluster::{CLUSTER, client_ip, master_addresses};
use mooseng_sim_world::disk::{Chosen, Outcome};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::persist::Persist;
use mooseng_sim_world::oracles::raft::Raft;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::{NodeContext, NodeSpec, Options, Power, Role, World};
use mooseng_wire::calls::{OpenSession, SubmitBatch};
use mooseng_wire::{Call, CallError, Identity, Pool, RefusalCode, Role as WireRole};
use std::sync::Arc;
use std::time::Duration;

/// The dimensions of the table of cases: programs, machines, changes of the disk and fates.
const PROGRAMS: [&[Step]; 6] = [
    &[Step::Propose],
    &[Step::LeaderDies],
    &[Step::Propose, Step::Propose],
    &[Step::Propose, Step::LeaderDies],
    &[Step::LeaderDies, Step::Propose],
    &[Step::LeaderDies, Step::LeaderDies],
];
const MACHINES: u64 = 3;
const CHANGES: u64 = 40;
const FATES: u64 = 30;
/// Number of cases.
pub const CASES: u64 = PROGRAMS.len() as u64 * MACHINES * CHANGES * FATES;

pub const SCENARIO: Scenario = Scenario {
    name: "small_raft",
    about: "three masters, small programs, a power loss at each change of a disk with each fate",
    seeds: 240,
    limit: Duration::from_secs(200),
    must_count: &[
        "cases crashed",
        "cases beyond the last change",
        "cases beyond the last fate",
        "O5 votes checked",
        "states compared",
    ],
    run: |seed| Box::pin(run(seed)),
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Propose,
    LeaderDies,
}

/// One case of the table.
#[derive(Debug)]
struct Case {
    program: &'static [Step],
    /// Which machine loses power. 0 is the one that leads when the program begins.
    machine: usize,
    /// After how many changes of its disk.
    change: u64,
    /// Index of the fate of its un-synced data.
    fate: usize,
}

impl Case {
    /// The case of a seed. Neighbouring seeds are spread over the table, so that a few seeds cover
    /// all of its dimensions.
    fn of(seed: u64) -> Case {
        // A step that has no common divisor with the number of cases visits all of them. Steps near
        // the golden section of that number spread the seeds best.
        let number = (seed.wrapping_sub(1) % CASES) * 13_349 % CASES;
        let rest = number / FATES;
        let fate = (number % FATES) as usize;
        let change = rest % CHANGES;
        let rest = rest / CHANGES;
        let program = rest / MACHINES;
        let machine = (rest % MACHINES) as usize;
        Case { program: PROGRAMS[program as usize], machine, change, fate }
    }
}

async fn run(seed: u64) {
    let case = Case::of(seed);
    let calm = Options { masters: 3, clients: 1, tiny: true, ..Options::draw(1) }.calm();
    let world = World::new(Options { seed, ..calm });
    let masters = Masters::default();
    let watching = masters.clone();
    world.frames.watch(Persist::new(&world, move |leader, _| watching.majority(leader)));
    let raft = Raft::new(&world);
    world.frames.watch(raft.clone());
    masters.appliers.add(Arc::new(raft));
    masters.add(&world);
    masters.form(&world).await;
    let done = Arc::new(Mutex::new(Progress::default()));
    let victim = victim(&world, &masters, &case);
    let disk = world.disks(&victim)[0].clone();
    disk.die_after(case.change);
    start(&world, &masters, case.program, &done);
    stats::count(crash(&world, &victim, &case, &done).await);
    disk.revive();
    finish(&world, &done).await;
    converge(&world, &masters).await;
    check(&world, &masters, &done);
}

/// The machine that loses power.
fn victim(world: &World, masters: &Masters, case: &Case) -> String {
    let mut names = world.names(Role::Master);
    let leads = |name: &String| masters.get(name).is_some_and(|node| node.is_leader());
    names.sort_by_key(|name| !leads(name));
    names[case.machine].clone()
}

/// The progress of the program.
#[derive(Default)]
struct Progress {
    answered: Vec<String>,
    over: bool,
}

type Done = Arc<Mutex<Progress>>;

fn progress<T>(done: &Done, look: impl FnOnce(&mut Progress) -> T) -> T {
    look(&mut done.lock())
}

/// Waits until the victim's disk has stopped at the change of the case, and takes the machine's
/// power away. Returns the counter of the result.
async fn crash(world: &World, victim: &str, case: &Case, done: &Done) -> &'static str {
    let disk = world.disks(victim)[0].clone();
    let mut over_ms = 0;
    while !disk.is_dead() {
        tokio::time::sleep(Duration::from_millis(1)).await;
        // The masters go on changing their disks for a while after the program.
        over_ms += u64::from(progress(done, |progress| progress.over));
        if over_ms > 300 {
            return "cases beyond the last change";
        }
    }
    let (sectors, names) = disk.unsynced();
    let mut fates = vec![Outcome::DropAll, Outcome::KeepAll];
    fates.extend(Chosen::all(sectors + names).into_iter().map(Outcome::Only));
    if case.change + 1 == CHANGES {
        violation(
            Oracle::CaseCoverage,
            format!("{case:?}: the program reaches {CHANGES} changes; raise `CHANGES`"),
        );
    }
    if fates.len() as u64 > FATES {
        let count = fates.len();
        violation(
            Oracle::CaseCoverage,
            format!("{case:?}: {count} fates; raise `FATES` from {FATES}"),
        );
    }
    let Some(fate) = fates.get(case.fate) else { return "cases beyond the last fate" };
    world.power_loss_as(victim, *fate);
    disk.revive();
    tokio::time::sleep(Duration::from_millis(40)).await;
    world.restart(victim).await;
    "cases crashed"
}

/// O7: the program ends.
async fn finish(world: &World, done: &Done) {
    for name in world.names(Role::Master) {
        world.restart(&name).await;
    }
    for _ in 0..600 {
        if progress(done, |progress| progress.over) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    stuck(Oracle::Availability, "the program has not ended after 30 s");
}

/// O7: all masters run and have applied the same part of the log.
async fn converge(world: &World, masters: &Masters) {
    let names = world.names(Role::Master);
    let mut applied = Vec::new();
    for _ in 0..600 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        for name in &names {
            world.restart(name).await;
        }
        let nodes = names.iter().filter_map(|name| masters.get(name));
        applied = nodes.map(|node| node.applied()).collect();
        let leads = names.iter().filter_map(|n| masters.get(n)).any(|node| node.is_leader_ready());
        if leads && applied.len() == names.len() && applied.iter().all(|at| *at == applied[0]) {
            return;
        }
    }
    stuck(
        Oracle::Availability,
        format!("the masters have not converged after 30 s: they applied {applied:?}"),
    );
}

fn check(world: &World, masters: &Masters, done: &Done) {
    let answered = progress(done, |progress| progress.answered.clone());
    for master in world.names(Role::Master) {
        let view = masters.get(&master).expect("converged").view();
        if let Err(broken) = mooseng_namespace::check(&view) {
            violation(Oracle::NamespaceInvariants, format!("{master}: {broken}"));
        }
        for name in &answered {
            let lookup = pb::LookupQuery { parent: ROOT.0, name: name.clone().into() };
            let query =
                pb::Query { query: Some(query::Query::Lookup(lookup)), ..Default::default() };
            let found = mooseng_namespace::query(&view, &query).expect("tables");
            if found.errno != 0 {
                violation(
                    Oracle::Durability,
                    format!("{master}: {name} was created, but does not exist"),
                );
            }
        }
    }
}

// ---- the program ----

fn start(world: &Arc<World>, masters: &Masters, program: &'static [Step], done: &Done) {
    let weak = Arc::downgrade(world);
    let masters = masters.clone();
    let done = done.clone();
    let limits = world.limits();
    world.add_node(NodeSpec {
        name: "c1".to_owned(),
        role: Role::Client,
        ip: client_ip(1),
        disks: vec![],
        start: Arc::new(move |context| {
            let weak = weak.clone();
            let masters = masters.clone();
            let done = done.clone();
            let mut client = Client::new(&context, limits.clone());
            Box::pin(async move {
                client.open().await;
                for step in program {
                    match step {
                        Step::Propose => {
                            let name = client.create().await;
                            progress(&done, |progress| progress.answered.push(name));
                        }
                        Step::LeaderDies => {
                            let world = weak.upgrade().expect("the world outlives its machines");
                            leader_dies(&world, &masters).await;
                        }
                    }
                }
                progress(&done, |progress| progress.over = true);
                std::future::pending().await
            })
        }),
    });
}

/// Kills the leader, and restarts it when another master has had time to take over.
async fn leader_dies(world: &Arc<World>, masters: &Masters) {
    let leads = |name: &String| {
        world.power(name) == Power::Up && masters.get(name).is_some_and(|node| node.is_leader())
    };
    let Some(leader) = world.names(Role::Master).into_iter().find(leads) else { return };
    world.kill(&leader);
    tokio::time::sleep(Duration::from_millis(900)).await;
    world.restart(&leader).await;
}

/// A client that sends its calls one by one, without the caches of a mount.
struct Client {
    pool: Arc<Pool>,
    masters: Vec<String>,
    turn: usize,
    session: pb::OpenSessionReply,
    seq: u64,
}

impl Client {
    fn new(context: &NodeContext, limits: Arc<Limits>) -> Client {
        let identity = Identity {
            cluster: Some(CLUSTER),
            role: WireRole::Client,
            node: 0,
            incarnation: context.incarnation,
        };
        let pool = Pool::new(identity, limits);
        let masters = master_addresses(3);
        Client { pool, masters, turn: 0, session: pb::OpenSessionReply::default(), seq: 0 }
    }

    async fn call<C: Call>(&mut self, request: &C::Request) -> C::Reply {
        let mut target = self.masters[0].clone();
        loop {
            let deadline = Duration::from_millis(600);
            match self.pool.call::<C>(&target, request, vec![], deadline).await {
                Ok((reply, _)) => return reply,
                Err(CallError::Refused(refusal))
                    if refusal.code == RefusalCode::NotLeader && !refusal.message.is_empty() =>
                {
                    target = refusal.message;
                }
                Err(_) => {
                    self.turn += 1;
                    target = self.masters[self.turn % self.masters.len()].clone();
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn open(&mut self) {
        let client_nonce = seam::rng::random_u64();
        let host = "sim".into();
        let request = pb::OpenSessionRequest {
            client_nonce,
            host,
            leases: true,
            acls: true,
            ..Default::default()
        };
        self.session = self.call::<OpenSession>(&request).await;
    }

    async fn create(&mut self) -> String {
        self.seq += 1;
        let name = format!("f{}", self.seq);
        let create = op::Op::Create(pb::CreateOp {
            parent: ROOT.0,
            name: name.clone().into(),
            inode: self.session.first_inode + self.seq,
            kind: pb::FileKind::Regular.into(),
            mode: 0o644,
            ..pb::CreateOp::default()
        });
        let batch = pb::Batch {
            session: self.session.session,
            first_seq: self.seq,
            acked_seq: self.seq - 1,
            ops: vec![pb::Op { op: Some(create), ..pb::Op::default() }],
            settles: false,
        };
        let reply = self.call::<SubmitBatch>(&batch).await;
        if reply.errno != 0 || reply.results.iter().any(|result| result.errno != 0) {
            violation(Oracle::Linearizability, format!("creating {name} fails: {reply:?}"));
        }
        name
    }
}
