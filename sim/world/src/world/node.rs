//! One machine: its name and address, disks that outlive its process, and how the process starts
//! and ends.

use super::World;
use crate::disk::{Counters, Event, SimDisk};
use crate::plan;
use crate::trace::{self, Kind};
use madsim::runtime::Handle;
use madsim::task::NodeId;
use mooseng_core::checksum::crc32c;
use mooseng_core::seam::Disk;
use mooseng_core::seam::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};

/// What a machine is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A master.
    Master,
    /// A chunkserver.
    Chunkserver,
    /// A client.
    Client,
}

/// The state of a machine's power and process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Power {
    /// The process runs.
    Up,
    /// The process was killed, or ended by itself.
    Down,
    /// The machine has no power.
    Off,
    /// The process is stopped, as by SIGSTOP.
    Paused,
}

/// The process's main function, called at each start. The process ends when it returns.
pub type StartFn = Arc<dyn Fn(NodeContext) -> Pin<Box<dyn Future<Output = ()>>> + Send + Sync>;

/// Everything that is needed to build a machine.
#[derive(Clone)]
pub struct NodeSpec {
    /// A short name, unique.
    pub name: String,
    /// What the machine is for.
    pub role: Role,
    /// Its first address, unique.
    pub ip: Ipv4Addr,
    /// Its disks.
    pub disks: Vec<Arc<SimDisk>>,
    /// The main function of its process.
    pub start: StartFn,
}

/// What a process is given at its start.
#[derive(Clone)]
pub struct NodeContext {
    /// The machine's name.
    pub name: String,
    /// Its address.
    pub ip: Ipv4Addr,
    /// The number of this start, from 1.
    pub incarnation: u64,
    /// Handles of its disks. They fail when this process has ended.
    pub disks: Vec<Arc<dyn Disk>>,
    /// The world, for processes that are part of the test.
    pub world: Weak<World>,
}

impl NodeContext {
    /// How this process gets into its cluster; `None` in runs without identities.
    pub fn admission(&self) -> Option<mooseng_admission::Admission> {
        self.world.upgrade()?.newcomers.admission(&self.name)
    }

    /// Writes a line into the timeline. If the process then ends by itself, its last line counts as
    /// the reason.
    pub fn say(&self, text: &str) {
        trace::line(&self.name, text);
        if let Some(world) = self.world.upgrade() {
            text.clone_into(&mut world.node(&self.name).shared.state().said);
        }
    }

    /// Whether the run's plan leaves out the next operation. A client asks before each operation of
    /// its program.
    pub fn skips(&self) -> bool {
        plan::skips(&self.name)
    }

    /// The process reports that its start has succeeded.
    pub fn runs(&self) {
        if let Some(world) = self.world.upgrade()
            && world.incarnation(&self.name) == self.incarnation
        {
            world.node(&self.name).runs();
        }
    }

    /// The process reports an operation that began at `since_ns` (of [`trace::now_ns`]) and has
    /// ended.
    pub fn did(&self, since_ns: u64, what: &str, outcome: &str) {
        trace::operation(&self.name, since_ns, &format!("{what}: {outcome}"));
    }

    /// A callback that ends this process, as abort(3) does.
    pub fn aborts(&self) -> Arc<dyn Fn(String) + Send + Sync> {
        let name = self.name.clone();
        let world = self.world.clone();
        let incarnation = self.incarnation;
        Arc::new(move |reason| {
            trace::line(&name, &format!("aborts: {reason}"));
            if let Some(world) = world.upgrade()
                && world.incarnation(&name) == incarnation
            {
                world.kill(&name);
                world.node(&name).shared.ended(reason);
            }
        })
    }
}

/// Whether a process ended by itself, as its supervisor sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exit {
    /// The process runs or was killed.
    No,
    /// The process ended by itself. The supervisor does not know that yet.
    Fresh,
    /// The process ended by itself. The supervisor will start it again.
    Noticed,
}

struct State {
    ip: Ipv4Addr,
    power: Power,
    incarnation: u64,
    exit: Exit,
    /// The reason that the process gave when it ended by itself.
    why: String,
    /// The last line that the process wrote.
    said: String,
    /// The process may end by itself until it has started successfully: its disk lost its contents,
    /// or an earlier process met disk faults from which this one has to recover.
    may_fail_to_start: bool,
    /// The disks' counters when the process began.
    before: Vec<Counters>,
    /// The process has reported that its start succeeded.
    runs: bool,
    /// The process stands still while it waits for its disk.
    stalled: bool,
}

impl State {
    /// How many faults of this kind the disks have injected since the process began.
    fn met(&self, now: &[Counters], kind: impl Fn(&Counters) -> u64) -> u64 {
        let pairs = now.iter().zip(&self.before);
        pairs.map(|(now, before)| kind(now).saturating_sub(kind(before))).sum()
    }
}

struct Shared {
    spec: NodeSpec,
    /// The disks that are in the machine now.
    disks: Mutex<Vec<Arc<SimDisk>>>,
    state: Mutex<State>,
    world: Weak<World>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn disks(&self) -> Vec<Arc<SimDisk>> {
        self.disks.lock().clone()
    }

    fn counters(&self) -> Vec<Counters> {
        self.disks().iter().map(|disk| disk.counters()).collect()
    }

    /// Begins a new incarnation of the process. Older incarnations can no longer change the disks.
    fn begin(&self) -> NodeContext {
        let incarnation = {
            let mut state = self.state();
            state.power = Power::Up;
            state.exit = Exit::No;
            state.incarnation += 1;
            self.begin_counting(&mut state);
            state.incarnation
        };
        let name = &self.spec.name;
        let ip = self.state().ip;
        let disks = self.disks();
        disks.iter().for_each(|disk| disk.fence(incarnation));
        let disks = disks.iter().map(|disk| disk.handle(incarnation)).collect();
        trace::say(Kind::Starts, name, &format!("starts, incarnation {incarnation}"));
        let world = self.world.clone();
        NodeContext { name: name.clone(), ip, incarnation, disks, world }
    }

    /// Starts to count disk faults for the new process. If the previous one met any, the new one
    /// may have to recover from them.
    fn begin_counting(&self, state: &mut State) {
        let now = self.counters();
        state.may_fail_to_start |= state.met(&now, Counters::failures) > 0;
        state.before = now;
        state.runs = false;
    }

    /// The process ended by itself for this reason.
    fn ended(&self, why: String) {
        let mut state = self.state();
        state.exit = Exit::Fresh;
        state.why = why;
    }

    /// The main function returned. As with a real process, its other tasks and its sockets end with
    /// it.
    fn end(&self, incarnation: u64) {
        trace::say(Kind::Ends, &self.spec.name, "process ends");
        if let Some(world) = self.world.upgrade()
            && self.state().incarnation == incarnation
        {
            world.end_process(&self.spec.name);
            let said = self.state().said.clone();
            self.ended(said);
        }
    }
}

pub(super) struct Node {
    id: OnceLock<NodeId>,
    shared: Arc<Shared>,
}

static NAMES: Mutex<BTreeMap<NodeId, String>> = Mutex::new(BTreeMap::new());

/// The name of the machine whose task is running; "-" for tasks of the test itself.
pub fn here() -> String {
    let names = NAMES.lock();
    names.get(&madsim::plugin::node()).cloned().unwrap_or_else(|| "-".to_owned())
}

impl Node {
    /// Builds the machine. Its process begins when the simulation next runs other tasks.
    pub(super) fn build(handle: &Handle, spec: NodeSpec, world: Weak<World>) -> Arc<Node> {
        let name = spec.name.clone();
        let ip = IpAddr::V4(spec.ip);
        for (index, disk) in spec.disks.iter().enumerate() {
            watch(disk, format!("{name}/{index}"));
        }
        let exit = Exit::No;
        let why = String::new();
        let said = String::new();
        let before = spec.disks.iter().map(|disk| disk.counters()).collect();
        let power = Power::Down;
        let incarnation = 0;
        let state = State {
            ip: spec.ip,
            power,
            incarnation,
            exit,
            why,
            said,
            may_fail_to_start: false,
            before,
            runs: false,
            stalled: false,
        };
        let disks = Mutex::new(spec.disks.clone());
        let shared = Arc::new(Shared { spec, disks, state: Mutex::new(state), world });
        let process = shared.clone();
        let built = handle.create_node().name(&name).ip(ip).init(move || {
            let shared = process.clone();
            let context = process.begin();
            let incarnation = context.incarnation;
            let main = (shared.spec.start)(context);
            async move {
                main.await;
                shared.end(incarnation);
            }
        });
        let node = Arc::new(Node { id: OnceLock::new(), shared });
        let id = built.build().id();
        _ = node.id.set(id);
        NAMES.lock().insert(id, name);
        super::addresses::show(id, node.ip());
        node
    }

    pub(super) fn id(&self) -> NodeId {
        *self.id.get().expect("set when built")
    }

    pub(super) fn name(&self) -> &str {
        &self.shared.spec.name
    }

    pub(super) fn ip(&self) -> Ipv4Addr {
        self.shared.state().ip
    }

    pub(super) fn set_ip(&self, ip: Ipv4Addr) {
        self.shared.state().ip = ip;
    }

    pub(super) fn role(&self) -> Role {
        self.shared.spec.role
    }

    pub(super) fn disks(&self) -> Vec<Arc<SimDisk>> {
        self.shared.disks()
    }

    /// Replaces a disk and returns the old one.
    pub(super) fn replace_disk(&self, index: usize, new: Arc<SimDisk>) -> Arc<SimDisk> {
        new.fence(self.incarnation());
        watch(&new, format!("{}/{index}", self.name()));
        let counters = new.counters();
        let mut disks = self.shared.disks.lock();
        let old = std::mem::replace(&mut disks[index], new);
        drop(disks);
        self.shared.state().before[index] = counters;
        old
    }

    pub(super) fn power(&self) -> Power {
        self.shared.state().power
    }

    pub(super) fn set_power(&self, power: Power) {
        self.shared.state().power = power;
    }

    /// Sets whether the process stands still for its disk; returns whether it did before.
    pub(super) fn set_stalled(&self, stalled: bool) -> bool {
        std::mem::replace(&mut self.shared.state().stalled, stalled)
    }

    pub(super) fn incarnation(&self) -> u64 {
        self.shared.state().incarnation
    }

    /// Disk calls of the running process fail from now on.
    pub(super) fn fence(&self) {
        let next = self.incarnation() + 1;
        self.disks().iter().for_each(|disk| disk.fence(next));
    }

    /// The reason for which the process ended by itself; `None` if it has not done so since the
    /// last call.
    pub(super) fn take_exit(&self) -> Option<String> {
        let mut state = self.shared.state();
        let fresh = state.exit == Exit::Fresh;
        fresh.then(|| {
            state.exit = Exit::Noticed;
            std::mem::take(&mut state.why)
        })
    }

    /// Whether the disks gave the process a cause to end by itself. These are causes:
    /// - since the process began, a disk failed, was full or returned wrong data;
    /// - bytes on a disk are not those that were written;
    /// - the process has to recover from the loss of a disk's contents, or from faults that an
    ///   earlier process met.
    ///
    /// But a chunkserver that has started must survive failed reads, full disks and a lack of
    /// descriptors, and a master the last two.
    pub(super) fn may_end(&self) -> bool {
        let disks = self.disks();
        let now = self.shared.counters();
        let state = self.shared.state();
        let failures = |counters: &Counters| {
            let survivable = match self.role() {
                Role::Chunkserver if state.runs => counters.survivable(),
                Role::Master if state.runs => counters.enospc + counters.emfile,
                _ => 0,
            };
            counters.failures() - survivable
        };
        let damaged = now.iter().any(|counters| counters.silent_changes() > 0);
        let dead = disks.iter().any(|disk| disk.is_dead());
        state.may_fail_to_start || damaged || dead || state.met(&now, failures) > 0
    }

    /// Whether a write or an fsync of a disk has failed since the process began. A chunkserver
    /// stops using such a disk until its next start.
    pub(super) fn has_failing_disk(&self) -> bool {
        let now = self.shared.counters();
        self.shared.state().met(&now, |counters| counters.write_eio + counters.sync_eio) > 0
    }

    /// The machine's disk lost its contents.
    pub(super) fn disk_was_lost(&self) {
        self.shared.state().may_fail_to_start = true;
    }

    /// The start of the process has succeeded: it has recovered from everything that was wrong with
    /// its disk.
    pub(super) fn runs(&self) {
        let mut state = self.shared.state();
        state.runs = true;
        state.may_fail_to_start = false;
    }

    /// Whether the start of the running process has succeeded.
    pub(super) fn has_started(&self) -> bool {
        self.shared.state().runs
    }

    /// Whether the process ended by itself, and was neither started nor killed since
    /// [`Node::take_exit`] reported it.
    pub(super) fn has_ended(&self) -> bool {
        self.shared.state().exit == Exit::Noticed
    }

    /// The process was killed: the supervisor does not restart it.
    pub(super) fn forget_exit(&self) {
        self.shared.state().exit = Exit::No;
    }
}

/// Adds every change of a disk to the trace.
fn watch(disk: &SimDisk, name: String) {
    disk.observe(move |event: &Event<'_>| {
        let mut payload = Vec::with_capacity(64);
        payload.extend_from_slice(event.path.as_bytes());
        payload.extend_from_slice(&event.file.to_le_bytes());
        payload.extend_from_slice(&event.offset.to_le_bytes());
        payload.extend_from_slice(&(event.bytes.len() as u64).to_le_bytes());
        payload.extend_from_slice(&crc32c(event.bytes).to_le_bytes());
        payload.push(u8::from(event.ok));
        trace::event(event.kind, &name, &payload);
    });
}
