//! The simulated world of one run: machines with disks and clocks, the network between them, and
//! the faults that strike them. Everything is drawn from the seed; one process runs one world.

pub mod absence;
mod addresses;
mod clocks;
pub mod damage;
pub mod frames;
pub mod inject;
mod mounts;
mod net;
pub mod newcomers;
mod node;
pub mod options;
pub mod ports;
pub mod processor;
pub mod regions;
mod stalls;

pub use frames::Frames;
pub use node::{NodeContext, NodeSpec, Power, Role, StartFn, here};
pub use options::{FaultKind, NetOptions, Options};

use crate::disk::Outcome;
use crate::failure::{Oracle, violation};
use crate::oracles::liveness::Healed;
use crate::rng::Rng;
use crate::trace::Kind;
use crate::{plan, stats, trace};
use absence::{Absences, Why};
use madsim::net::NetSim;
use madsim::runtime::Handle;
use mooseng_core::seam::{self, Mutex, MutexGuard};
use mooseng_wire::{Call, calls};
use mounts::Mounts;
use node::Node;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Pause between the end of a machine's old tasks and the next start of its process.
const SETTLE: Duration = Duration::from_millis(2);

/// Installs the simulated clocks, for scenarios without machines.
pub fn install_clocks() {
    clocks::install();
}

/// The machines of one run.
pub struct World {
    /// Processes that want a credential.
    pub newcomers: newcomers::Newcomers,
    /// The options of the run.
    pub options: Options,
    /// Observes and disturbs frames.
    pub frames: Arc<Frames>,
    /// When each chunkserver was unavailable to the masters.
    pub absences: Absences,
    /// What mounts leave for their successors.
    pub mounts: Mounts,
    handle: Handle,
    rng: Rng,
    nodes: Mutex<BTreeMap<String, Arc<Node>>>,
}

impl World {
    /// An empty world. Call once, on the simulation's first task.
    pub fn new(options: Options) -> Arc<World> {
        clocks::install();
        let options = plan::options(options);
        plan::begin_points(options.seed, options.points);
        let rng = Rng::new(options.seed);
        let text = serde_json::to_string(&options).expect("options print");
        trace::say(Kind::Phase, "world", &format!("options {text}"));
        let frames = Frames::install(rng.fork("frames"), options.net.clone(), &options.limits());
        let nodes = Mutex::new(BTreeMap::new());
        let handle = Handle::current();
        let absences = Absences::default();
        let mounts = Mounts::default();
        let world = Arc::new(World {
            newcomers: newcomers::Newcomers::default(),
            handle,
            frames,
            absences,
            mounts,
            rng,
            nodes,
            options,
        });
        world.usual_latency();
        stalls::begin(&world);
        if world.options.measured.is_some() {
            processor::begin(&world);
        }
        if world.options.net.ports.is_some_and(|ports| ports.fail) {
            seam::spawn(ports::disturb(world.clone()));
        }
        world
    }

    /// A random generator whose numbers depend only on the seed and on `name`.
    pub fn rng(&self, name: &str) -> Rng {
        self.rng.fork(name)
    }

    /// The options' limits.
    pub fn limits(&self) -> Arc<mooseng_core::limits::Limits> {
        self.options.limits()
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Node>>> {
        self.nodes.lock()
    }

    /// Builds a machine and starts its process.
    pub fn add_node(self: &Arc<World>, spec: NodeSpec) {
        let name = spec.name.clone();
        let mut rng = self.rng(&name);
        let node = Node::build(&self.handle, spec, Arc::downgrade(self));
        let clock = &self.options.clock;
        let signed = |draw: u64, most: u64| draw as i64 - most as i64;
        let offset = clock.offset_ms_max;
        let ppm = clock.drift_ppm_max;
        clocks::step_wall(node.id(), signed(rng.below(2 * offset + 1), offset));
        clocks::drift(node.id(), signed(rng.below(2 * ppm + 1), ppm));
        clocks::reboot(node.id(), rng.below(1 << 50));
        processor::install(node.id(), node.role());
        self.nodes().insert(name, node);
    }

    fn node(&self, name: &str) -> Arc<Node> {
        self.nodes().get(name).unwrap_or_else(|| panic!("no machine is called {name}")).clone()
    }

    /// Names of the machines of a role, sorted.
    pub fn names(&self, role: Role) -> Vec<String> {
        let nodes = self.nodes();
        let found = nodes.values().filter(|node| node.role() == role);
        found.map(|node| node.name().to_owned()).collect()
    }

    /// Names of all machines, sorted.
    pub fn all_names(&self) -> Vec<String> {
        self.nodes().keys().cloned().collect()
    }

    /// The state of the machine's power and process.
    pub fn power(&self, name: &str) -> Power {
        self.node(name).power()
    }

    /// The machine's disks.
    pub fn disks(&self, name: &str) -> Vec<Arc<crate::disk::SimDisk>> {
        self.node(name).disks()
    }

    /// Whether a write or an fsync of one of the machine's disks has failed since its process
    /// began.
    pub fn has_failing_disk(&self, name: &str) -> bool {
        self.node(name).has_failing_disk()
    }

    /// Puts another disk into a machine whose process does not run, and returns the old disk.
    pub fn replace_disk(
        &self,
        name: &str,
        index: usize,
        new: Arc<crate::disk::SimDisk>,
    ) -> Arc<crate::disk::SimDisk> {
        let node = self.node(name);
        let runs = !matches!(node.power(), Power::Down | Power::Off);
        assert!(!runs, "the disk of {name} is replaced while its process runs");
        self.swap_disk(name, index, new)
    }

    /// Mounts another disk in the place of one, and returns the old disk. A running process keeps
    /// its open files.
    pub fn swap_disk(
        &self,
        name: &str,
        index: usize,
        new: Arc<crate::disk::SimDisk>,
    ) -> Arc<crate::disk::SimDisk> {
        trace::line(name, &format!("disk {index} is now {}", new.name()));
        self.node(name).replace_disk(index, new)
    }

    /// Puts an empty disk in place of the first one of a machine whose process does not run, and
    /// returns the old disk.
    pub fn empty_disk(&self, name: &str, seed: u64) -> Arc<crate::disk::SimDisk> {
        let new = crate::disk::SimDisk::new(&format!("{name} new"), crate::disk::DISK_BYTES, seed);
        self.replace_disk(name, 0, new)
    }

    /// Runs `work` as a task of this machine, with the machine's clocks; `None` if the machine went
    /// down before the end.
    pub async fn run_on<F>(&self, name: &str, work: F) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let machine = self.handle.get_node(self.node(name).id())?;
        machine
            .spawn(Box::pin(work) as mooseng_core::seam::BoxFuture<'static, F::Output>)
            .await
            .ok()
    }

    /// How often the machine's process has started.
    pub fn incarnation(&self, name: &str) -> u64 {
        self.node(name).incarnation()
    }

    /// Whether the machine's running process has started successfully.
    pub fn runs(&self, name: &str) -> bool {
        self.node(name).has_started()
    }

    /// Kills the process (kill -9). Its page cache survives and its sockets close. Its destructors
    /// run, but can no longer change the disks.
    pub fn kill(&self, name: &str) {
        let node = self.node(name);
        // The caller decides when the process starts again. So the supervisor must not restart it,
        // even if it has just ended by itself.
        node.forget_exit();
        if matches!(node.power(), Power::Down | Power::Off) {
            return;
        }
        trace::say(Kind::Killed, name, "killed");
        self.end_process(name);
    }

    /// Ends the process with all its tasks and sockets. Its disks keep their contents.
    fn end_process(&self, name: &str) {
        let node = self.node(name);
        node.fence();
        node.disks().iter().for_each(|disk| disk.crash());
        self.handle.resume(node.id());
        self.handle.kill(node.id());
        self.set_power(&node, Power::Down);
    }

    fn set_power(&self, node: &Node, power: Power) {
        node.set_power(power);
        match power {
            _ if node.role() != Role::Chunkserver => {}
            Power::Up => self.absences.end(node.name(), &Why::Down),
            _ => self.absences.begin(node.name(), Why::Down),
        }
    }

    /// The machine loses power: unsynced bytes and names are kept, dropped or torn. Its peers get
    /// no notice, as its connections stay open.
    pub fn power_loss(&self, name: &str) {
        self.power_loss_as(name, Outcome::Mixed);
    }

    /// A power loss with a chosen outcome.
    pub fn power_loss_as(&self, name: &str, outcome: Outcome) {
        let node = self.node(name);
        node.forget_exit();
        if node.power() == Power::Off {
            return;
        }
        let disks = node.disks();
        let unsynced = disks.iter().map(|disk| disk.unsynced());
        let (sectors, names) = unsynced.fold((0, 0), |all, disk| (all.0 + disk.0, all.1 + disk.1));
        trace::say(
            Kind::PowerLoss,
            name,
            &format!("loses power, un-synced: {sectors} sectors, {names} names"),
        );
        node.fence();
        disks.iter().for_each(|disk| disk.power_loss_as(outcome));
        // Paused tasks keep their sockets open without answering; the restart drops them.
        self.handle.pause(node.id());
        NetSim::current().clog_node(node.id());
        self.frames.set_dark(node.ip().to_string(), true);
        self.set_power(&node, Power::Off);
    }

    /// Starts the machine's process again. Does nothing if the process runs or is stopped.
    pub async fn restart(&self, name: &str) {
        let node = self.node(name);
        loop {
            let power = node.power();
            if matches!(power, Power::Up | Power::Paused) {
                return;
            }
            if power == Power::Off {
                self.handle.resume(node.id());
            }
            // Ends the tasks that the old process may have left behind.
            self.handle.kill(node.id());
            tokio::time::sleep(SETTLE).await;
            if node.power() != power {
                // Meanwhile the machine lost power, or another task has started its process.
                continue;
            }
            if power == Power::Off {
                NetSim::current().unclog_node(node.id());
                self.frames.set_dark(node.ip().to_string(), false);
                clocks::reboot(node.id(), self.rng(&format!("{name} boots")).below(1 << 50));
            }
            self.handle.restart(node.id());
            self.absences.end(name, &Why::Down);
            return;
        }
    }

    /// Stops the process as SIGSTOP does.
    pub fn pause(&self, name: &str) {
        let node = self.node(name);
        if node.power() == Power::Up {
            trace::say(Kind::Stopped, name, "stopped");
            self.handle.pause(node.id());
            self.set_power(&node, Power::Paused);
        }
    }

    /// Lets a stopped process continue.
    pub fn resume(&self, name: &str) {
        let node = self.node(name);
        if node.power() == Power::Paused {
            trace::say(Kind::Continues, name, "continues");
            self.handle.resume(node.id());
            self.set_power(&node, Power::Up);
        }
    }

    /// The machine's wall clock jumps.
    pub fn step_clock(&self, name: &str, by_ms: i64) {
        trace::say(Kind::Clock, name, &format!("wall clock jumps by {by_ms} ms"));
        clocks::step_wall(self.node(name).id(), by_ms);
    }

    /// A bound on how far the time of the leaders has gone back or stood still, milliseconds.
    pub fn masters_clocks_differ_ms(&self) -> u64 {
        self.names(Role::Master).iter().map(|name| clocks::stepped_ms(self.node(name).id())).sum()
    }

    /// From now on the machine's clocks are too fast by this many parts per million.
    pub fn drift_clock(&self, name: &str, ppm: i64) {
        clocks::drift(self.node(name).id(), ppm);
    }

    /// What the machine's wall clock shows, milliseconds since 1970.
    pub fn wall_ms(&self, name: &str) -> i64 {
        clocks::wall_ms(self.node(name).id())
    }

    /// Ends every fault: no faults strike frames, links are whole, every process runs and no disk
    /// fails or is slow. The injectors must have ended before.
    pub async fn heal(&self) -> Healed {
        trace::say(Kind::Phase, "world", "heals");
        plan::healed();
        self.frames.quiet();
        self.no_holes();
        self.join_all();
        self.usual_latency();
        for name in self.all_names() {
            for disk in self.disks(&name) {
                disk.set_faults(|faults| *faults = Default::default());
            }
            self.resume(&name);
            self.restart(&name).await;
        }
        let at_ns = trace::now_ns();
        let slow = |names: Vec<String>| {
            let disks = names.iter().flat_map(|name| self.disks(name));
            let until_ns = disks.map(|disk| disk.slow_until_ns()).max().unwrap_or(0);
            Duration::from_nanos(until_ns.saturating_sub(at_ns))
        };
        let since_deaf = at_ns - self.frames.last_deaf_ns(calls::RaftAppend::METHOD);
        let unanswered =
            self.limits().append_deadline.saturating_sub(Duration::from_nanos(since_deaf));
        let slow_masters = slow(self.names(Role::Master)).max(unanswered);
        Healed { at_ns, slow: slow(self.all_names()), slow_masters }
    }

    /// Restarts processes that ended by themselves, as a service manager does, until the world
    /// ends. Fails the run if a server ended without a cause in its disk.
    pub async fn supervise(self: Arc<World>) {
        let mut rng = self.rng("supervisor");
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            for name in self.all_names() {
                if let Some(why) = self.node(&name).take_exit() {
                    self.check_exit(&name, &why);
                    let world = self.clone();
                    let pause = rng.range(100, 1500);
                    seam::spawn(async move {
                        tokio::time::sleep(Duration::from_millis(pause)).await;
                        if world.node(&name).has_ended() {
                            world.restart(&name).await;
                        }
                    });
                }
            }
        }
    }

    /// O7: a server ends by itself only because of its disk. Clients may end, because their main
    /// function is part of the test.
    fn check_exit(&self, name: &str, why: &str) {
        let node = self.node(name);
        stats::count("processes that ended by themselves");
        if node.role() != Role::Client && !node.may_end() {
            violation(
                Oracle::Availability,
                format!("{name}: the server ended by itself, but its disk gave no cause: {why}"),
            );
        }
    }

    /// The machine's disk lost its contents. Until its process has started successfully again, it
    /// may end by itself.
    pub fn disk_was_lost(&self, name: &str) {
        self.node(name).disk_was_lost();
    }

    /// Adds the disks' counters of syncs and injected faults to the run's counters.
    pub fn count_disk_faults(&self) {
        for name in self.all_names() {
            for disk in self.disks(&name) {
                let counters = disk.counters();
                stats::add("disk syncs", counters.syncs + counters.dir_syncs);
                stats::add("fault: lost sectors", counters.sectors_lost);
                stats::add("fault: lost names", counters.names_lost);
                stats::add("fault: slow disk calls", counters.slow);
                stats::add("fault: EIO on read", counters.read_eio);
                stats::add("fault: EIO on write", counters.write_eio);
                stats::add("fault: EIO on fsync", counters.sync_eio);
                stats::add("fault: no space", counters.enospc);
                stats::add("fault: misdirected write", counters.misdirected);
                stats::add("fault: misdirected read", counters.misread);
                stats::add("fault: bytes rotted", counters.rotten);
            }
        }
    }
}
