//! A whole cluster: masters, chunkservers and mounts, started as the daemons start them.

use super::roaming::Roaming;
use super::survivors::Survivors;
use super::{CLUSTER, MASTER_PORT, chunkserver_ip, master_ip};
use crate::disk::rated::{RatedDisk, Speed};
use crate::disk::{DISK_BYTES, SimDisk};
use crate::failure::{Oracle, stuck, violation};
use crate::oracles::liveness::{CONVERGED, within};
use crate::oracles::{Appliers, Applies};
use crate::stats;
use crate::trace;
use crate::world::absence::Why;
use crate::world::newcomers::Identified;
use crate::world::processor::on_own_thread;
use crate::world::{NodeContext, NodeSpec, Options, Power, Role, World};
use mooseng_core::erasure::Layout;
use mooseng_core::ids::{ChunkId, NodeId, ServerId};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, ServerState, admin_call::Call};
use mooseng_core::seam::{self, Mutex};
use mooseng_master::admin::Admin;
use mooseng_master::{Master, MasterConfig};
use mooseng_namespace::tables::{Chunks, Degraded, Deleting, ServerChunks, Servers};
use mooseng_raft::RaftNode;
use mooseng_tables::Read;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Port of chunkservers.
pub(super) const CHUNK_PORT: u16 = 9422;

/// A running master.
#[derive(Clone)]
struct Running {
    raft: Arc<RaftNode>,
    admin: Admin,
}

/// A simulated cluster. It gives the test access to its running masters. Clones share their state.
#[derive(Clone)]
pub struct Cluster {
    master_bytes: u64,
    masters: Arc<Mutex<BTreeMap<String, Running>>>,
    /// How many masters make a majority. The key is the log index from which on the number holds.
    majorities: Arc<Mutex<BTreeMap<u64, usize>>>,
    /// The chunkserver that is being drained.
    drained: Arc<Mutex<Option<ServerId>>>,
    /// The chunkserver whose drain was left unfinished, because its machine had registered with
    /// another disk.
    replaced: Arc<Mutex<Option<ServerId>>>,
    /// The test waits for a leader that can begin to drain a chunkserver.
    drain_asked: Arc<AtomicBool>,
    /// Machines on which another version of the master is installed, with the highest rules that
    /// this version knows.
    versions: Arc<Mutex<BTreeMap<String, u32>>>,
    /// The cluster has formed. Only before that does the first master format an empty disk: later
    /// an empty disk means that its contents were lost.
    founded: Arc<AtomicBool>,
    /// Whether masters run their movers. Most scenarios follow single chunks, which must not move.
    has_movers: Arc<AtomicBool>,
    /// Whether masters serve gRPC.
    has_grpc: Arc<AtomicBool>,
    /// Oracles that see every entry that the masters apply.
    pub appliers: Appliers,
    /// Masters that go on alone, and those that join them.
    pub survivors: Survivors,
    /// Shuts the daemons down in order.
    pub power: super::power::PowerButtons,
    /// How daemons find their addresses.
    pub roaming: Roaming,
    /// The size of each disk of these chunkservers, if they are added later. Others have
    /// [`DISK_BYTES`].
    pub server_bytes: Arc<Mutex<BTreeMap<u32, u64>>>,
    /// If this is set, chunkservers also open their disks by their mount points.
    pub server_settings: Arc<std::sync::OnceLock<super::servers::Settings>>,
    /// The disk of each machine in a measured run.
    pub rated: Arc<Mutex<BTreeMap<String, Arc<RatedDisk>>>>,
}

impl Default for Cluster {
    fn default() -> Cluster {
        Cluster::of_small_masters(DISK_BYTES)
    }
}

impl Cluster {
    /// A cluster whose masters have disks of this size, bytes.
    pub fn of_small_masters(master_bytes: u64) -> Cluster {
        let (masters, majorities, appliers) = Default::default();
        let (drained, replaced, drain_asked, founded, versions) = Default::default();
        Cluster {
            master_bytes,
            masters,
            majorities,
            drained,
            replaced,
            drain_asked,
            versions,
            founded,
            has_grpc: Arc::default(),
            has_movers: Arc::default(),
            appliers,
            survivors: Survivors::default(),
            power: Default::default(),
            roaming: Roaming::default(),
            server_bytes: Arc::default(),
            server_settings: Arc::default(),
            rated: Arc::default(),
        }
    }

    /// Adds a server's machine. In a measured run its process gets a rated disk of at least so many
    /// bytes.
    pub(super) fn add_machine(
        &self,
        world: &Arc<World>,
        mut spec: NodeSpec,
        speed: Speed,
        bytes: u64,
    ) {
        if world.options.measured.is_some() {
            let disk = RatedDisk::new(speed, bytes.max(1 << 44));
            let start = spec.start;
            self.rated.lock().insert(spec.name.clone(), disk.clone());
            spec.start = Arc::new(move |it| start(NodeContext { disks: vec![disk.clone()], ..it }));
        }
        world.add_node(spec);
    }

    /// Adds the machines of masters and chunkservers.
    pub fn add(&self, world: &Arc<World>) {
        (1..=world.options.masters).for_each(|number| self.add_master(world, number));
        (1..=world.options.chunkservers).for_each(|number| self.add_server(world, number));
    }

    /// Masters that start from now on run their movers.
    pub fn start_movers(&self) {
        self.has_movers.store(true, Ordering::Relaxed);
    }

    /// From its next start on, this master runs a version that knows the rules up to `rules`.
    pub fn install(&self, name: &str, rules: u32) {
        let mut versions = self.versions.lock();
        versions.insert(name.to_owned(), rules);
    }

    /// The limits of the version that is installed on a master's machine.
    fn limits(&self, name: &str, options: &Options) -> Arc<Limits> {
        let versions = self.versions.lock();
        match versions.get(name) {
            Some(rules) => Arc::new(Limits { rules_known: *rules, ..(*options.limits()).clone() }),
            None => options.limits(),
        }
    }

    /// Adds a master's machine.
    pub fn add_master(&self, world: &Arc<World>, number: u32) {
        let name = format!("m{number}");
        let disk = SimDisk::new(&name, self.master_bytes, world.options.seed);
        let cluster = self.clone();
        let options = world.options.clone();
        let start = move |context: NodeContext| {
            // The machine counts as up before `main` runs, and the Raft node of its previous
            // process may seem to lead.
            cluster.masters.lock().remove(&context.name);
            let cluster = cluster.clone();
            let options = options.clone();
            let main = async move {
                if let Err(error) = cluster.master(&context, number, &options).await {
                    context.say(&format!("does not run: {error}"));
                }
            };
            Box::pin(main) as Pin<Box<dyn Future<Output = ()>>>
        };
        let role = Role::Master;
        let ip = master_ip(number);
        let spec = NodeSpec { name, role, ip, disks: vec![disk], start: Arc::new(start) };
        self.add_machine(world, spec, Speed::MASTER, 0);
    }

    /// The main function of a master's machine. Returns only if the master cannot start.
    async fn master(
        &self,
        context: &NodeContext,
        number: u32,
        options: &Options,
    ) -> Result<(), String> {
        let disk = context.disks[0].clone();
        let limits = self.limits(&context.name, options);
        let text = |error: &dyn std::fmt::Display| error.to_string();
        self.survivors.obey_restore(&context.name, &disk, &limits);
        let fresh = !disk.exists("superblock").map_err(|e| text(&e))?;
        if number == 1 && fresh && !self.founded.load(Ordering::Relaxed) {
            let layout = Layout::new(options.data, options.parity).map_err(|e| text(&e))?;
            let identified =
                context.world.upgrade().and_then(|world| world.newcomers.identified.get().copied());
            if identified == Some(Identified::FromTheStart) {
                mooseng_master::found(&disk, CLUSTER, layout, &limits).map_err(|e| text(&e))?;
            } else {
                mooseng_master::format(&disk, CLUSTER, layout, &limits).map_err(|e| text(&e))?;
            }
        }
        let name = context.name.clone();
        let appliers = self.appliers.clone();
        let survivors = self.survivors.clone();
        let aborts = context.aborts();
        let mut config = MasterConfig {
            listen: self.roaming.listen(context, MASTER_PORT),
            labels: options.labels(&context.name),
            observer: options.is_observer(&context.name),
            advertise: self.roaming.advertise(context),
            admission: context.admission(),
            cluster: Some(CLUSTER),
            join: self.roaming.masters(options.masters),
            limits,
            fatal: Arc::new(move |why: &str| aborts(why.to_owned())),
            observe: Some(Arc::new(move |applied| {
                survivors.appliers(&name).as_ref().unwrap_or(&appliers).applied(&name, applied)
            })),
        };
        // A measured run may put rows into the tables past the log.
        config.observe.take_if(|_| options.measured.is_some());
        self.survivors.obey(&context.name, &config, &disk).await;
        let master = Master::start(config, disk).await.map_err(|e| text(&e))?;
        let raft = master.raft().clone();
        if self.has_movers.load(Ordering::Relaxed) {
            seam::spawn(on_own_thread(mooseng_mover::run(master.mover_link())));
        }
        if self.has_grpc.load(Ordering::Relaxed) {
            let listen = (std::net::Ipv4Addr::UNSPECIFIED, super::GRPC_PORT).into();
            let serving = mooseng_master::admin::serve(master.admin(), listen);
            seam::spawn(async { serving.await.expect("the port is free") });
        }
        let running = Running { raft: raft.clone(), admin: master.admin() };
        self.masters.lock().insert(context.name.clone(), running);
        context.say(&format!("runs as {}", master.node()));
        context.runs();
        if self.power.has_booted() {
            master.note_power_on();
        }

        let stopping = self.power.obey(&context.name, || master.departure());
        tokio::join!(biased; stopping, super::roles::trace_changes(context, &raft));
        Ok(())
    }

    /// Makes the masters serve gRPC from their next start on.
    pub fn serve_grpc(&self) {
        self.has_grpc.store(true, Ordering::Relaxed);
    }

    /// The Raft node of this machine; `None` until it has started.
    pub fn get(&self, name: &str) -> Option<Arc<RaftNode>> {
        self.running(name).map(|running| running.raft)
    }

    fn running(&self, name: &str) -> Option<Running> {
        self.masters.lock().get(name).cloned()
    }

    /// How many masters must hold the entry at `index`, as the machine `name` sees it: the smallest
    /// majority since the entry was committed, as far as the test has seen. A majority that has
    /// grown since does not count, because the members that joined later did not have to hold the
    /// entry.
    pub fn majority_at(&self, name: &str, index: u64) -> usize {
        let known = |node: Arc<RaftNode>| (node.members_since().get(), node.quorum());
        let (since, majority) = self.get(name).map_or((0, 1), known);
        let mut seen = self.majorities.lock();
        seen.insert(since, majority);
        let first = seen.range(..=index).next_back().map_or(0, |(from, _)| *from);
        seen.range(first..).map(|(_, majority)| *majority).min().unwrap_or(1)
    }

    /// The Raft node of the master that leads and is ready to serve.
    pub fn leader(&self, world: &World) -> Option<Arc<RaftNode>> {
        let names = world.names(Role::Master);
        let up = names.iter().filter(|name| world.power(name) == Power::Up);
        up.filter_map(|name| self.get(name)).find(|node| node.is_leader_ready())
    }

    /// The name of the machine whose master leads.
    pub fn leader_name(&self, world: &World) -> Option<String> {
        let leads = |name: &String| {
            world.power(name) == Power::Up
                && self.get(name).is_some_and(|node| node.is_leader_ready())
        };
        world.names(Role::Master).into_iter().find(leads)
    }

    /// O7: within `bound` a majority confirms a master as leader.
    pub async fn has_quorum(&self, world: &World, bound: Duration) {
        let confirmed = async {
            loop {
                // The lease is measured by the clock of the leader's machine.
                if let Some(name) = self.leader_name(world)
                    && let Some(leader) = self.get(&name)
                    && let Some(Ok(_)) =
                        world.run_on(&name, async move { leader.read_index().await }).await
                {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        if tokio::time::timeout(bound, confirmed).await.is_err() {
            stuck(Oracle::Availability, format!("no majority confirms a leader within {bound:?}"));
        }
    }

    /// A new world with a cluster that has formed.
    pub async fn formed(options: Options) -> (Arc<World>, Cluster) {
        let world = World::new(options);
        let cluster = Cluster::default();
        cluster.add(&world);
        cluster.form(&world).await;
        (world, cluster)
    }

    /// Waits until all masters vote and all chunkservers are registered.
    pub async fn form(&self, world: &World) {
        let servers = world.options.chunkservers as usize;
        let mut found = "no master leads".to_owned();
        for _ in 0..900 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let Some(leader) = self.leader(world) else { continue };
            let known = leader.view().range::<Servers>(&ServerId(0), None).count();
            let grown = is_settled(&leader) && self.is_complete(world, &leader);
            if grown && known == servers && self.is_announced(world, &leader).await {
                self.founded.store(true, Ordering::Relaxed);
                trace::line("-", &format!("{} masters, {known} chunkservers", voters(&leader)));
                return;
            }
            found = format!(
                "{} masters vote, {known} of {servers} chunkservers are registered",
                voters(&leader)
            );
        }
        stuck(Oracle::Availability, format!("the cluster has not formed after 90 s: {found}"));
    }

    /// Whether the group has a leader and all its members, and no change of them is under way.
    pub fn has_all_masters(&self, world: &World) -> bool {
        let Some(leader) = self.leader(world) else { return false };
        let is_member = |name: &String| {
            let members = leader.members();
            self.get(name).is_some_and(|own| members.iter().any(|it| it.node == own.node()))
        };
        is_settled(&leader)
            && self.is_complete(world, &leader)
            && world.names(Role::Master).iter().all(is_member)
    }

    /// Whether every machine's master is a member, and votes unless it is an observer. One that has
    /// gone on alone votes.
    fn is_complete(&self, world: &World, leader: &RaftNode) -> bool {
        let names = world.names(Role::Master);
        let votes = |node: Arc<RaftNode>| {
            leader.members().iter().any(|it| it.node == node.node() && it.voter)
        };
        let observes = |name: &&String| {
            let is_alone =
                self.survivors.appliers(name).is_some() && self.get(name).is_some_and(votes);
            world.options.is_observer(name) && !is_alone
        };
        voters(leader) == names.len() - names.iter().filter(observes).count()
            && leader.members().len() >= names.len()
    }

    /// Begins to drain a chunkserver.
    pub async fn drain(&self, world: &World, number: u32) {
        let address = format!("{}:{CHUNK_PORT}", chunkserver_ip(number));
        // A drained chunkserver takes no new data, so clients may get ENOSPC (`oracles::errors`).
        // This absence need not end: once everything is fully redundant again, that oracle accepts
        // no absence as a cause.
        world.absences.begin(&format!("s{number}"), Why::Drained);
        self.drain_asked.store(true, Ordering::Relaxed);
        self.begin_to_drain(world, number, &address).await;
        self.drain_asked.store(false, Ordering::Relaxed);
    }

    /// Waits for a leader and sets the chunkserver's state to draining. Returns when the leader has
    /// applied that, or if the chunkserver is dead.
    async fn begin_to_drain(&self, world: &World, number: u32, address: &str) {
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let Some(leader) = self.leader(world) else { continue };
            let view = leader.view();
            let rows = view.range::<Servers>(&ServerId(0), None);
            let rows = rows.map(|row| row.expect("tables").1);
            let found = rows
                .filter(|row| row.address == address)
                .find(|row| matches!(row.state(), ServerState::Active | ServerState::Draining));
            let Some(row) = found else { return };
            *self.drained.lock() = Some(ServerId(row.id));
            if row.state() == ServerState::Draining {
                trace::line("world", &format!("s{number} is being drained"));
                return;
            }
            set_state(&leader, ServerId(row.id), ServerState::Draining).await;
        }
    }

    /// O7: after healing, the chunkserver that is being drained becomes empty. Then this function
    /// puts it back into use and returns the time. Returns `None` if no chunkserver is being
    /// drained.
    pub async fn empties(&self, world: &World) -> Option<u64> {
        // The test may have asked for the drain while no master led.
        let begun = || {
            let waits = self.drain_asked.load(Ordering::Relaxed);
            if waits { Err("the drain of a chunkserver has not begun".to_owned()) } else { Ok(()) }
        };
        within("ms until a drain began", CONVERGED, trace::now_ns(), begun).await;
        let drained = self.drained.lock().take();
        let server = drained?;
        let healed = trace::now_ns();
        let mut left = Vec::new();
        for _ in 0..600 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let Some(leader) = self.leader(world) else { continue };
            let view = leader.view();
            let row = view.get::<Servers>(&server).expect("tables");
            if row.as_ref().is_none_or(|row| !row.draining || is_replaced(&view, row)) {
                *self.replaced.lock() = row.filter(|row| row.draining).map(|_| server);
                stats::add("ms until emptied", (trace::now_ns() - healed) / 1_000_000);
                return Some(trace::now_ns());
            }
            let from = (server, ChunkId(0));
            let to = (ServerId(server.0 + 1), ChunkId(0));
            // Replicas of deleted chunks do not count: a chunkserver cannot delete them while its
            // disk fails.
            left = view
                .range::<ServerChunks>(&from, Some(&to))
                .map(|row| row.expect("tables").0.1)
                .filter(|chunk| view.get::<Deleting>(chunk).expect("tables").is_none())
                .filter_map(|chunk| view.get::<Chunks>(&chunk).expect("tables"))
                .collect();
            if left.is_empty() {
                stats::count("chunkservers emptied");
                set_state(&leader, server, ServerState::Active).await;
            }
        }
        stuck(
            Oracle::Availability,
            format!("{server} is being drained and after 60 s still holds {left:?}"),
        );
    }

    /// A machine may have its first disk back although the leader has not missed the second one
    /// yet. That chunkserver then registers as draining, and must be put back into use.
    async fn end_drain_of_returned(&self, world: &World) {
        let replaced = *self.replaced.lock();
        let Some((server, leader)) = replaced.zip(self.leader(world)) else { return };
        let row = leader.view().get::<Servers>(&server).expect("tables");
        if row.is_some_and(|row| row.state() == ServerState::Draining) {
            set_state(&leader, server, ServerState::Active).await;
        }
    }

    /// Removes a chunkserver as an administrator does. If the masters refuse, the error is their
    /// reason.
    pub async fn remove(&self, world: &World, server: ServerId) -> Result<(), String> {
        let call = Call::RemoveServer(pb::RemoveServerRequest { server: server.get() });
        self.administer(world, call).await
    }

    /// Removes a master as an administrator does. If the leader refuses, the error is its reason.
    pub async fn remove_master(&self, world: &World, node: NodeId) -> Result<(), String> {
        let call = Call::RemoveMaster(pb::RemoveMasterRequest { node: node.get() });
        self.administer(world, call).await
    }

    /// Gives the default class this policy. If the leader refuses, the error is its reason.
    pub async fn set_policy(
        &self,
        world: &World,
        home: &str,
        survive_region: bool,
        copies: &[&str],
    ) -> Result<(), String> {
        let copies = copies.iter().map(|region| (*region).to_owned()).collect();
        let request = pb::CreateClassRequest {
            name: mooseng_namespace::DEFAULT_CLASS.to_owned(),
            layout: Some(pb::Layout { data: world.options.data, parity: world.options.parity }),
            policy: Some(pb::Policy { home: home.to_owned(), survive_region, copies }),
            ..Default::default()
        };
        self.administer(world, Call::CreateClass(request)).await
    }

    /// Whether `mooseng master add` has returned for the last master, so that the chunkservers know
    /// all voters.
    async fn is_announced(&self, world: &World, leader: &RaftNode) -> bool {
        let last = leader.members().into_iter().rfind(|member| member.voter);
        let address = last.map(|member| member.address).unwrap_or_default();
        world.newcomers.identified.get().is_none()
            || self
                .administer(world, Call::AddMaster(pb::AddMasterRequest { address }))
                .await
                .is_ok()
    }

    /// The machine of the leader, and its administration.
    pub fn admin(&self, world: &World) -> Option<(String, Admin)> {
        // A deposed leader may not know it yet.
        let names =
            world.names(Role::Master).into_iter().filter(|name| world.power(name) == Power::Up);
        let leaders = names
            .filter_map(|name| Some((self.running(&name)?, name)))
            .filter(|(one, _)| one.raft.is_leader_ready());
        leaders.max_by_key(|(one, _)| one.raft.term()).map(|(one, name)| (name, one.admin))
    }

    /// The same for the leader, or if there is none for any master that runs.
    pub fn any_admin(&self, world: &World) -> Option<(String, Admin)> {
        let mut names =
            world.names(Role::Master).into_iter().filter(|name| world.power(name) == Power::Up);
        self.admin(world)
            .or_else(|| names.find_map(|name| Some((name.clone(), self.running(&name)?.admin))))
    }

    /// Has the leader carry out an administrator's call. If it refuses, the error is its reason.
    pub async fn administer(&self, world: &World, call: Call) -> Result<(), String> {
        self.ask(world, call).await.map(drop)
    }

    /// The same for a call whose answer matters.
    pub async fn ask(&self, world: &World, call: Call) -> Result<pb::admin_answer::Answer, String> {
        let name = self.leader_name(world).ok_or("no master leads")?;
        let admin = self.running(&name).ok_or("no master leads")?.admin;
        let asked = world.run_on(&name, async move { admin.answer(call).await });
        let answer = asked.await.ok_or("the leader ended before it answered")?;
        answer.map_err(|status| status.message().to_owned())
    }

    /// Asks the leader for a piece of a backup.
    pub async fn backup_piece(
        &self,
        world: &World,
        request: pb::BackupRequest,
    ) -> Result<pb::BackupPiece, String> {
        match self.ask(world, pb::admin_call::Call::Backup(request)).await? {
            pb::admin_answer::Answer::Piece(piece) => Ok(piece),
            other => unreachable!("{other:?}"),
        }
    }

    /// Number of active chunkservers that have not yet given the leader a full report of their
    /// replicas.
    fn unreported(&self, world: &World) -> usize {
        let leader = self.leader_name(world).and_then(|name| self.running(&name));
        leader.map_or(0, |running| running.admin.unreported().len())
    }

    /// O7: after healing, all masters have applied the same entries, every chunk is fully
    /// redundant, and the leader has a full report of every chunkserver. O10: the invariants of the
    /// namespace hold on every master.
    pub async fn converge(&self, world: &World) {
        self.converge_since(world, trace::now_ns()).await;
    }

    /// Like [`Cluster::converge`], with the time limit counted from `healed`, when the last fault
    /// ended.
    pub async fn converge_since(&self, world: &World, healed: u64) {
        let mut why = "the time was over before the first check".to_owned();
        while Duration::from_nanos(trace::now_ns() - healed) < CONVERGED {
            tokio::time::sleep(Duration::from_millis(100)).await;
            self.end_drain_of_returned(world).await;
            match self.diverges(world) {
                None => {
                    stats::add("ms until converged", (trace::now_ns() - healed) / 1_000_000);
                    return self.check_tables(world);
                }
                Some(what) => why = what,
            }
        }
        stuck(
            Oracle::Availability,
            format!("the cluster has not converged {CONVERGED:?} after healing: {why}"),
        );
    }

    /// O10 on every master that runs.
    pub fn check_tables(&self, world: &World) {
        for name in world.names(Role::Master) {
            // The disk of a process that has just ended answers no read.
            let Some(master) = self.get(&name).filter(|_| world.runs(&name)) else {
                continue;
            };
            if let Err(broken) = mooseng_namespace::check(&master.view()) {
                violation(Oracle::NamespaceInvariants, format!("{name}: {broken}"));
            }
        }
    }

    /// What has not converged yet; `None` if everything has.
    fn diverges(&self, world: &World) -> Option<String> {
        let names = world.names(Role::Master);
        let servers = world.names(Role::Chunkserver).len();
        let nodes: Vec<_> = names.iter().filter_map(|name| self.get(name)).collect();
        let Some(leader) = self.leader(world) else { return Some("no master leads".to_owned()) };
        let applied: Vec<_> = nodes.iter().map(|node| node.applied()).collect();
        let view = leader.view();
        let degraded = view.range::<Degraded>(&Default::default(), None).count();
        // A server whose disk was lost stays in the table as dead. Its machine registers as another
        // server.
        let rows = view.range::<Servers>(&ServerId(0), None);
        let active =
            rows.filter(|row| row.as_ref().is_ok_and(|(_, r)| r.state() == ServerState::Active));
        let active = active.count();
        let voters = voters(&leader);
        // A master that is still starting has not converged.
        let all = applied.len() == names.len();
        let same = all && applied.iter().all(|index| *index == applied[0]);
        let settled = is_settled(&leader);
        let whole =
            degraded == 0 && active == servers && self.is_complete(world, &leader) && settled;
        let unreported = self.unreported(world);
        (!same || !whole || unreported > 0).then(|| {
            format!(
                "masters applied {applied:?}; {degraded} chunks are degraded; {active} of \
                 {servers} chunkservers are active, {unreported} of them without a full report; \
                 {voters} masters vote; the membership is settled: {settled}"
            )
        })
    }
}

/// Commits the state of a chunkserver.
pub async fn set_state(leader: &RaftNode, server: ServerId, state: ServerState) {
    let command = pb::ServerStateCmd { server: server.0, state: state as i32 };
    let proposal = pb::Proposal { kind: Some(pb::proposal::Kind::ServerState(command)) };
    if let Err(error) = leader.propose(proposal).await {
        trace::line("world", &format!("{server} is not {state:?}: {error}"));
    }
}

/// Whether a server is dead for good, because its machine has registered as another server with
/// another disk. If a server only went down, its drain continues when it comes back.
fn is_replaced(view: &impl Read, row: &pb::ServerRow) -> bool {
    let rows = view.range::<Servers>(&ServerId(0), None);
    let others = rows.map(|row| row.expect("tables").1).filter(|other| other.id != row.id);
    let mut active = others.filter(|other| other.state() == ServerState::Active);
    row.state() == ServerState::Dead && active.any(|other| other.address == row.address)
}

/// Whether the leader's membership is committed and not about to change. Until then a majority of
/// the previous, smaller group may be needed as well, for instance two of two masters.
fn is_settled(leader: &RaftNode) -> bool {
    !leader.is_between_memberships() && leader.applied() >= leader.members_since()
}

fn voters(node: &RaftNode) -> usize {
    node.members().iter().filter(|member| member.voter).count()
}
