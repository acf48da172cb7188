//! The beginning that many scenarios share. A *calm day* is a small cluster in which no fault
//! strikes except those that the scenario causes itself. Programs on client machines use the
//! cluster. The scenario and its programs wait for each other's steps.

use mooseng_client::{Client, ClientConfig};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::mounts::{Errand, connect, errand, upgrade};
use mooseng_sim_world::failure::{Oracle, stuck};
use mooseng_sim_world::kernel::Kernel;
use mooseng_sim_world::oracles::liveness::{CONVERGED, reaches, within};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::trace;
use mooseng_sim_world::world::regions::Distances;
use mooseng_sim_world::world::{NetOptions, NodeContext, Options, Role, World};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// The options of a calm day.
pub struct CalmDay {
    options: Options,
    patience: Duration,
}

/// What a variant of a scenario changes of its day.
pub type Twist = fn(CalmDay) -> CalmDay;

impl CalmDay {
    /// One master, three chunkservers and one client; files have two copies, and limits are small.
    pub fn new(seed: u64) -> CalmDay {
        let calm = Options::draw(seed).calm();
        let masters = 1;
        let chunkservers = 3;
        let clients = 1;
        let data = 1;
        let parity = 1;
        let tiny = true;
        let options = Options { masters, chunkservers, clients, data, parity, tiny, ..calm };
        CalmDay { options, patience: CONVERGED }
    }

    /// A day with these options, whose faults the scenario starts itself.
    pub fn of(options: Options) -> CalmDay {
        CalmDay { options, patience: CONVERGED * 4 }
    }

    pub fn masters(mut self, masters: u32) -> CalmDay {
        self.options.masters = masters;
        self
    }

    /// Whether mounts get shares. Otherwise the seed decides.
    pub fn shares(mut self, granted: bool) -> CalmDay {
        self.options.no_shares = !granted;
        self
    }

    pub fn chunkservers(mut self, chunkservers: u32) -> CalmDay {
        self.options.chunkservers = chunkservers;
        self
    }

    /// Sets the number of disks of each chunkserver.
    pub fn server_disks(mut self, disks: u32) -> CalmDay {
        self.options.server_disks = disks;
        self
    }

    pub fn clients(mut self, clients: u32) -> CalmDay {
        self.options.clients = clients;
        self
    }

    /// As many clients as the seed draws.
    pub fn drawn_clients(self) -> CalmDay {
        let drawn = Options::draw(self.options.seed).clients;
        self.clients(drawn)
    }

    /// Sets the number of copies of each file.
    pub fn copies(self, copies: u32) -> CalmDay {
        self.layout(1, copies - 1)
    }

    /// Sets the number of data and parity shards of each file.
    pub fn layout(mut self, data: u32, parity: u32) -> CalmDay {
        self.options.data = data;
        self.options.parity = parity;
        self
    }

    /// The cluster has a trash that keeps names for so many seconds.
    pub fn trash_s(mut self, trash_s: u64) -> CalmDay {
        self.options.trash_s = trash_s;
        self
    }

    /// Limits are those of production.
    pub fn production_limits(mut self) -> CalmDay {
        self.options.tiny = false;
        self
    }

    /// Limits are small or those of production, as the seed draws.
    pub fn drawn_limits(mut self) -> CalmDay {
        self.options.tiny = Options::draw(self.options.seed).tiny;
        self
    }

    /// Sets how long a client tries one operation before it fails, seconds.
    pub fn deadline_s(mut self, deadline_s: u64) -> CalmDay {
        self.options.deadline_s = deadline_s;
        self
    }

    /// Limits how far wall clocks are off at the beginning, milliseconds.
    pub fn clocks_off_ms(mut self, most: u64) -> CalmDay {
        let clock = &mut self.options.clock;
        clock.offset_ms_max = clock.offset_ms_max.min(most);
        self
    }

    /// Sets how long messages take, microseconds.
    pub fn latency_us(mut self, min: u64, max: u64) -> CalmDay {
        let net = &mut self.options.net;
        net.latency_us_min = min;
        net.latency_us_max = max;
        self
    }

    /// Delays half of the frames of this call by up to 400 ms.
    pub fn late_frames(mut self, call: &str) -> CalmDay {
        let net = &mut self.options.net;
        net.delay = Ratio::one_in(2);
        net.delay_ms_max = 400;
        net.only = vec![call.to_owned()];
        self
    }

    /// Changes the options of the network, for instance how often single frames are lost.
    pub fn frames(mut self, change: impl FnOnce(&mut NetOptions)) -> CalmDay {
        change(&mut self.options.net);
        self
    }

    /// If `is_spread`, three masters stand in three regions, 10 ms apart.
    pub fn spread(self, is_spread: bool) -> CalmDay {
        if is_spread {
            self.masters(3).frames(|net| net.regions = Some(Distances::of([10; 3])))
        } else {
            self
        }
    }

    /// Lets [`Machine::upgrade_often`] take effect.
    pub fn takeovers(mut self) -> CalmDay {
        self.options.takeovers = true;
        self
    }

    /// [`CalmDay::takeovers`], in half of which the successor ends after the handover.
    pub fn failed_takeovers(mut self) -> CalmDay {
        self.options.successors_fail = true;
        self.takeovers()
    }

    /// Sets how long the scenario waits for each step of its programs. The default is
    /// [`CONVERGED`].
    pub fn patience(mut self, patience: Duration) -> CalmDay {
        self.patience = patience;
        self
    }

    pub fn small_overlay(mut self, is_small: bool) -> CalmDay {
        self.options.small_overlay = is_small;
        self
    }

    /// Whether a master's checkpoint can be larger than its reserve.
    pub fn large_checkpoints(mut self, are_large: bool) -> CalmDay {
        self.options.large_checkpoints = are_large;
        self
    }

    /// The options, for a scenario that changes others of them or begins by itself.
    pub fn options(self) -> Options {
        self.options
    }

    /// Starts the cluster, and waits until it has formed.
    pub async fn begin(self) -> Day {
        let day = self.prepare();
        day.form().await;
        day
    }

    /// A world without machines, for a scenario that has something to do before the first machine
    /// starts.
    pub fn prepare(self) -> Day {
        let world = World::new(self.options);
        let cluster = Cluster::default();
        let steps = Steps { reached: Arc::default(), patience: self.patience };
        Day { world, cluster, steps }
    }
}

/// A calm day that has begun, or was only prepared.
pub struct Day {
    pub world: Arc<World>,
    pub cluster: Cluster,
    pub steps: Steps,
}

impl Day {
    /// Starts the cluster of a day that was only prepared, and waits until it has formed.
    pub async fn form(&self) {
        self.cluster.add(&self.world);
        self.cluster.form(&self.world).await;
    }

    /// Runs a program on client machine `number`. The machine keeps the program's return value
    /// until the run ends. So mounts that the program returns stay connected.
    pub fn program<F: Future + 'static>(
        &self,
        number: u32,
        main: impl Fn(Machine) -> F + Send + Sync + 'static,
    ) -> Errand {
        let steps = self.steps.of_a_program();
        errand(&self.world, number, move |context, config| {
            main(Machine { context, config, steps: steps.clone() })
        })
    }

    /// The machine whose master leads. For a moment there may be none, because a leader whose clock
    /// is wrong hands over to another master.
    pub async fn leader(&self) -> String {
        for _ in 0..100 {
            if let Some(leader) = self.cluster.leader_name(&self.world) {
                return leader;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        stuck(Oracle::Availability, "no master leads within 2 s")
    }

    /// The masters that do not lead.
    pub fn followers(&self) -> Vec<String> {
        let leader = self.cluster.leader_name(&self.world);
        let mut others = self.world.names(Role::Master);
        others.retain(|name| Some(name) != leader.as_ref());
        others
    }

    /// O7: makes `successor` the leader. The clocks must agree, and the network must be fast.
    pub async fn hand_over(&self, successor: &str) {
        let Day { world, cluster, .. } = self;
        // The leader hands over only to a follower whose clock and log it knows.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let leader = self.leader().await;
        if leader == successor {
            return;
        }

        let from = cluster.get(&leader).expect("the leader runs");
        let to = cluster.get(successor).expect("the successor runs");
        let node = to.node();
        let began = trace::now_ns();
        world.run_on(&leader, async move { from.hand_over(node).await }).await;

        let leads = || to.is_leader().then_some(()).ok_or(format!("{successor} does not lead"));
        within("ms until the chosen master led", world.limits().election_max, began, leads).await;
    }

    /// Kills the processes of these machines, unless the run leaves kills out.
    pub fn kill(&self, machines: &[String]) {
        if plan::strikes(FaultClass::Kill) {
            machines.iter().for_each(|name| self.world.kill(name));
        }
    }

    /// Starts the processes of these machines, except those that run.
    pub async fn restart(&self, machines: &[String]) {
        for name in machines {
            self.world.restart(name).await;
        }
    }
}

/// The client machine that a program runs on.
pub struct Machine {
    pub context: NodeContext,
    pub config: ClientConfig,
    pub steps: Steps,
}

impl Machine {
    /// One more mount, with a session and caches of its own.
    pub async fn mount(&self) -> Arc<Client> {
        connect(&self.context, &self.config).await
    }

    /// On a day with takeovers: new processes with this configuration take the kernel's mount over,
    /// until the world has healed.
    pub fn upgrade_often(&self, kernel: &Arc<Kernel>, config: &ClientConfig, sync_close: bool) {
        let context = self.context.clone();
        let config = config.clone();
        let kernel = kernel.clone();
        let world = self.world();
        let upgrades = async move {
            let mut rng = world.rng(&format!("takeovers {}", kernel.client().session_nonce()));
            let most_ms = *rng.pick(&[300, 1_500, 4_000]);
            loop {
                tokio::time::sleep(Duration::from_millis(rng.range(50, most_ms))).await;
                if world.frames.is_quiet() {
                    return;
                }
                let fails = world.options.successors_fail && rng.chance(1, 2);
                let prepare = |new: &Client| new.set_sync_close(sync_close);
                upgrade((&context, &config, ""), &kernel, prepare, fails.then_some(Duration::ZERO))
                    .await;
            }
        };
        self.world().options.takeovers.then(|| mooseng_core::seam::spawn(upgrades));
    }

    pub fn world(&self) -> Arc<World> {
        self.context.world.upgrade().expect("the world outlives its machines")
    }

    /// Random numbers that depend on the run's seed and on `name` only.
    pub fn rng(&self, name: &str) -> Rng {
        self.world().rng(name)
    }
}

/// The step that a scenario and its programs have reached. Steps are numbered from 1 in their
/// order.
#[derive(Clone)]
pub struct Steps {
    reached: Arc<AtomicU8>,
    patience: Duration,
}

impl Steps {
    /// The same steps for a program, which waits for them without a bound. The waits of the
    /// scenario have one.
    fn of_a_program(&self) -> Steps {
        Steps { patience: Duration::MAX, ..self.clone() }
    }

    /// Reaches this step, and with it all steps before it.
    pub fn reach(&self, step: u8) {
        self.reached.fetch_max(step, Ordering::Relaxed);
    }

    pub fn is_reached(&self, step: u8) -> bool {
        self.reached.load(Ordering::Relaxed) >= step
    }

    /// O7: waits for a step. Fails the run if the step is not reached in time.
    pub async fn wait_for(&self, step: u8) {
        reaches(&self.reached, step, self.patience).await;
    }
}

/// From now on all frames between client machine 1 and the other machines vanish. The connections
/// stay open.
pub fn silence_client(world: &World) {
    silence(world, "c1");
}

/// The same for any machine.
pub fn silence(world: &World, name: &str) {
    let mut others = world.all_names();
    let one = vec![name.to_owned()];
    others.retain(|other| other != name);
    world.hole(&others, &one);
    world.hole(&one, &others);
}
