//! Two mounts play short stories, each of a race in which a cache could stay out of date. Chance
//! brings these races about only rarely. The seed chooses the kernels, the latencies, and which
//! threads run late.
//!
//! Checked: the look at the end of a story shows the change that has returned before (O20).

pub mod directories;
pub mod locks;
mod names;
mod pages;
pub mod sizes;
pub mod successors;

use futures_util::future::LocalBoxFuture;
use mooseng_client::{Client, ClientConfig};
use mooseng_core::limits::Limits;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::mounts::connect;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Fd, Kernel, O_CREAT, O_RDWR, O_WRONLY, Process};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::{Role, World};
use mooseng_sim_world::{stats, trace};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Barrier;

pub const SCENARIO: Scenario = Scenario {
    name: "share_races",
    about: "two mounts play each race in which a share, a name or a page could stay out of date",
    seeds: 6,
    limit: Duration::from_secs(600),
    must_count: &["O20 stories played"],
    run: |seed| Box::pin(run(two_mounts(seed), |stage| Box::pin(short_stories(stage)))),
};

/// One of these stories, whose race is so rare that it is played for much longer.
pub const EMPTIED_LOG: Scenario = Scenario {
    name: "emptied_log",
    about: "one mount keeps emptying a log that another one appends to and reads",
    seeds: 2,
    run: |seed| {
        Box::pin(run(two_mounts(seed), |stage| Box::pin(pages::emptied_beside_appends(stage))))
    },
    ..SCENARIO
};

/// The machines of the two mounts, and that of the master.
const A: &str = "c1";
const B: &str = "c2";
const MASTER: &str = "m1";

/// What both machines run. Each does its own part of it.
type Script = for<'a> fn(&'a mut Stage) -> LocalBoxFuture<'a, ()>;

fn two_mounts(seed: u64) -> CalmDay {
    CalmDay::new(seed).clients(2).shares(true).production_limits()
}

/// [`two_mounts`] for a story that must fit several calls into a short time.
fn two_near_mounts(seed: u64) -> CalmDay {
    two_mounts(seed).latency_us(100, 1_000)
}

async fn run(day: CalmDay, script: Script) {
    let day = day.begin().await;
    masters_know_rules(&day).await;

    let turns = Arc::new(Barrier::new(2));
    let programs = [1, 2].map(|number| {
        let turns = turns.clone();
        day.program(number, move |machine| plays(machine, turns.clone(), script))
    });
    for program in programs {
        program.ends(Duration::from_secs(400), "the stories do not end").await;
    }
    day.cluster.check_tables(&day.world);
}

async fn plays(machine: Machine, turns: Arc<Barrier>, script: Script) -> Arc<Client> {
    let limits = Limits { inodes_held_max: 1_000, ..(*machine.config.limits).clone() };
    let config = ClientConfig { limits: Arc::new(limits), ..machine.config.clone() };
    let client = connect(&machine.context, &config).await;
    let rng = machine.rng(&format!("share races {}", machine.context.name));
    let kernel = Kernel::new(client, config.limits.attr_ttl, rng.fork("kernel"));

    let p = kernel.process();
    let q = kernel.process();
    let world = machine.world();
    let is_a = machine.context.name == A;
    let mount = Mount { p, q, kernel, machine: Arc::new(machine), world, rng, story: "" };
    let mut stage = Stage { is_a, turns, mount };
    script(&mut stage).await;
    stage.mount.kernel.client()
}

async fn short_stories(stage: &mut Stage) {
    let machine = stage.mount.machine.clone();
    Box::pin(pages::play(stage)).await;
    Box::pin(names::play(stage, &machine)).await;
    Box::pin(pages::written_before_watch(stage)).await;
}

/// One mount with two programs.
struct Mount {
    p: Process,
    q: Process,
    kernel: Arc<Kernel>,
    machine: Arc<Machine>,
    world: Arc<World>,
    rng: Rng,
    story: &'static str,
}

impl Mount {
    /// O20: a look has shown what it must.
    fn sees<T: PartialEq + Debug>(&self, found: T, right: T) {
        if found != right {
            violation(
                Oracle::CacheCoherence,
                format!("{}: a look shows {found:?}, not {right:?}", self.story),
            );
        }
    }

    /// Creates a file of `len` bytes with the value 1.
    async fn put(&mut self, path: &str, len: usize) {
        let fd = calm(self.p.open(path, O_WRONLY | O_CREAT).await);
        self.syncs(fd, 0, &vec![1; len]).await;
        calm(self.p.close(fd).await);
    }

    async fn syncs(&self, fd: Fd, off: u64, data: &[u8]) {
        calm(self.p.pwrite(fd, off, data).await);
        calm(self.p.fsync(fd).await);
    }

    /// Makes frames between B and the chunkservers this late.
    fn slow_servers(&self, late_ms: u64) {
        let servers = self.world.names(Role::Chunkserver);
        servers.iter().for_each(|server| self.world.slow_link(B, server, late_ms));
    }

    async fn mode(&self, path: &str) -> u32 {
        calm(self.p.stat(path).await).mode & 0o777
    }
}

async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// One machine's view of the stories. Each step begins when the one before has ended on both
/// machines.
struct Stage {
    is_a: bool,
    turns: Arc<Barrier>,
    mount: Mount,
}

impl Stage {
    /// Begins a story in a new directory, which A has made and no mount holds.
    async fn begin(&mut self, story: &'static str) {
        self.mount.story = story;
        self.a(async |a| {
            trace::operation(A, trace::now_ns(), &format!("story: {story}"));
            stats::count("O20 stories played");
            calm(a.p.mkdir(&format!("/{story}")).await);
        })
        .await;
        self.b(async |b| _ = calm(b.p.stat(&format!("/{story}/.")).await)).await;
        calm(self.mount.p.chdir(&format!("/{story}")).await);
        calm(self.mount.q.chdir(&format!("/{story}")).await);
    }

    /// Begins a story about the file `f` of `len` bytes. Returns the descriptors of `p` and of `q`
    /// on each machine.
    async fn begin_with_file(&mut self, story: &'static str, len: usize) -> (Fd, Fd) {
        self.begin(story).await;
        self.a(async |a| a.put("f", len).await).await;
        let Mount { p, q, .. } = &mut self.mount;
        let opened = (calm(p.open("f", O_RDWR).await), calm(q.open("f", O_RDWR).await));
        self.turns.wait().await;
        opened
    }

    async fn both(&mut self, a: impl AsyncFnOnce(&mut Mount), b: impl AsyncFnOnce(&mut Mount)) {
        if self.is_a {
            Box::pin(a(&mut self.mount)).await;
        } else {
            Box::pin(b(&mut self.mount)).await;
        }
        self.turns.wait().await;
    }

    async fn a(&mut self, a: impl AsyncFnOnce(&mut Mount)) {
        self.both(a, async |_| {}).await;
    }

    async fn b(&mut self, b: impl AsyncFnOnce(&mut Mount)) {
        self.both(async |_| {}, b).await;
    }
}
