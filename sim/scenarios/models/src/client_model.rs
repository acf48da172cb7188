//! One mount carries out random operations, and so does the model filesystem. Meanwhile the only
//! master and the three chunkservers are restarted or lose power. In `client_model_chaos` there are
//! several masters; machines stay down for a while, frames are lost, doubled and late, connections
//! break and handlers are dropped.
//!
//! The operations are drawn before the first one runs. So a plan can leave out any of them, and the
//! others stay the same.
//!
//! Checked: the application does not notice that machines fail. The mount answers as the model
//! does, and the tree that another mount sees is that of the model, byte for byte (O1, O2 and O3 of
//! one client). Not checked: answers about an inode that has no name and is not open; other clients
//! at the same time (`namespace_chaos`); a mount that dies (`cluster_chaos`).

use mooseng_client::ClientConfig;
use mooseng_core::errno::Errno;
use mooseng_core::ids::ROOT;
use mooseng_core::limits::Limits;
use mooseng_core::seam;
use mooseng_proptests::{App, FsOp, FsOut, ModelFs, OpGen, SplitMix, Weights, kernel_answers};
use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_support::strikes::frequent_frame_faults;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::mounts::{connect, mount};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::{NodeContext, Options, Role};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "client_model",
    about: "one mount against the model filesystem, while machines restart",
    seeds: 12,
    limit: Duration::from_secs(900),
    must_count: &[
        stats::OPERATIONS,
        "machines restarted under the mount",
        "trees compared with the model",
        "mounts replaced",
    ],
    run: |seed| Box::pin(run(calm(seed))),
};

pub const CHAOS: Scenario = Scenario {
    name: "client_model_chaos",
    about: "one mount against the model filesystem, while masters, servers, frames and handlers fail",
    must_count: &[
        stats::OPERATIONS,
        "machines restarted under the mount",
        "trees compared with the model",
        "mounts replaced",
        "fault: request lost",
        "fault: reply lost",
        "fault: frame doubled",
        "fault: frame delayed",
        "fault: connection cut",
        "fault: handler dropped",
    ],
    run: |seed| Box::pin(run(chaos(seed))),
    ..SCENARIO
};

/// Operations of the application.
const STEPS: usize = 150;
/// One copy, two copies, and two data shards with one parity shard.
const LAYOUTS: [(u32, u32); 3] = [(1, 0), (1, 1), (2, 1)];
/// Longest time that a machine stays down if others can take its place, milliseconds.
const DOWN_MS_MAX: u64 = 3_000;
/// Longest time that all operations together may take.
const PROGRAM_MAX: Duration = Duration::from_secs(600);

fn calm(seed: u64) -> Options {
    let (data, parity) = LAYOUTS[seed as usize % LAYOUTS.len()];
    CalmDay::new(seed).layout(data, parity).options()
}

fn chaos(seed: u64) -> Options {
    let drawn = Options::draw(seed).with_points();
    let net = frequent_frame_faults(&mut Rng::new(seed).fork("frame options"), &drawn.net);
    let masters = drawn.masters.max(3);
    let points = drawn.points;
    Options { masters, points, net, ..calm(seed) }
}

async fn run(options: Options) {
    let seed = options.seed;
    let chaos = options.masters > 1;
    let (world, cluster) = Cluster::formed(options).await;
    if chaos {
        seam::spawn(world.clone().supervise());
    }
    let done = Arc::new(AtomicBool::new(false));
    let over = done.clone();
    mount(&world, 1, move |context, config| {
        let over = over.clone();
        // Attributes are not cached, so that a second mount sees every change of the first one at
        // once.
        let limits = Limits { attr_ttl: Duration::ZERO, ..(*config.limits).clone() };
        let config = ClientConfig { limits: Arc::new(limits), ..config };
        Box::pin(async move {
            if let Err(what) = program(&context, &config, seed).await {
                violation(Oracle::Linearizability, what);
            }
            over.store(true, Ordering::Relaxed);
            std::future::pending().await
        })
    });
    let ended = || {
        let ended = done.load(Ordering::Relaxed);
        ended.then_some(()).ok_or_else(|| "the application's operations do not end".to_owned())
    };
    within("ms of a program", PROGRAM_MAX, trace::now_ns(), ended).await;
    if chaos {
        _ = world.heal().await;
    }
    cluster.converge(&world).await;
}

/// Whether this run's files are erasure-coded.
fn striped(seed: u64) -> bool {
    LAYOUTS[seed as usize % LAYOUTS.len()].0 > 1
}

/// A model with the rules that the masters follow.
pub fn empty_model() -> ModelFs {
    let mut model = ModelFs::new(0);
    model.rules = mooseng_core::limits::RULES;
    model.frugal = true;
    model
}

/// All operations of the application, also those that the plan leaves out.
fn operations(seed: u64) -> Vec<FsOp> {
    let mut draw = SplitMix(seed);
    let mut model = empty_model();
    let weights = Weights::swarm(&mut draw);
    let mut generator = OpGen { weights, clients: 1, ..OpGen::default() };
    if striped(seed) {
        // Files of several stripes, which are overwritten and truncated in the middle of a stripe.
        generator.file_bytes_max = 400_000;
        generator.write_bytes_max = 200_000;
    }
    let step = |_| {
        let op = generator.next(&model, &mut draw);
        let _ = model.apply(&op);
        op
    };
    (0..STEPS).map(step).collect()
}

/// Whether an operation makes an inode or a handle whose number is taken in the model. That happens
/// where the plan leaves out earlier operations.
fn takes_a_used_number(model: &ModelFs, op: &FsOp) -> bool {
    match op {
        FsOp::Create { ino, .. } => model.nodes().contains_key(ino),
        FsOp::Open { handle, .. } => model.handles().contains_key(handle),
        _ => false,
    }
}

/// Carries out the operations on the mount and on the model, and compares the answers. Now and then
/// restarts a machine, replaces the mount, or compares the whole tree.
async fn program(context: &NodeContext, config: &ClientConfig, seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed).fork("around the program");
    let mut model = empty_model();
    let mut app = App::new(connect(context, config).await);
    let said = |what: &'static str| move |errno: Errno| format!("{what}: {errno:?}");
    for (step, op) in operations(seed).into_iter().enumerate() {
        let skipped = plan::skips(&context.name) || takes_a_used_number(&model, &op);
        if !skipped && !kernel_answers(&model, &op) {
            let asked = trace::now_ns();
            let expected = model.apply(&op).map(FsOut::timeless);
            let found = app.run(&op).await;
            trace::operation(&context.name, asked, &format!("{step}: {op:?}: {found:?}"));
            stats::count(stats::OPERATIONS);
            // The model has freed this inode. The masters keep it until the mount has told them
            // that the file is closed, and so may answer. A kernel would not ask for it.
            let freed = expected == Err(Errno::ESTALE);
            if found != expected && !freed {
                return Err(format!("step {step}: {op:?}: {found:?}, the model says {expected:?}"));
            }
        }
        match rng.below(40) {
            0 | 1 => restart(context, &mut rng).await,
            2 => {
                app.client.shutdown().await.map_err(said("write-back at an unmount"))?;
                model.end_client(0);
                app.remount(connect(context, config).await);
                stats::count("mounts replaced");
                compare(&mut app, &model).await.map_err(|what| format!("step {step}: {what}"))?;
            }
            3 => {
                app.sync().await.map_err(said("fsync"))?;
                // The other mount finds inodes by their numbers, and so may overtake changes of
                // their names.
                app.client.fsync_dir(ROOT).await.map_err(said("fsync of the root"))?;
                let mut other = app.through(connect(context, config).await);
                compare(&mut other, &model).await.map_err(|what| format!("step {step}: {what}"))?;
                other.client.shutdown().await.map_err(said("unmount of a mount that only read"))?;
            }
            _ => {}
        }
    }
    app.client.shutdown().await.map_err(said("write-back at the last unmount"))?;
    model.end_client(0);
    app.remount(connect(context, config).await);
    compare(&mut app, &model).await
}

async fn compare(app: &mut App, model: &ModelFs) -> Result<(), String> {
    stats::count("trees compared with the model");
    app.compare(model).await
}

/// Kills a master or a chunkserver, or takes its power, and starts it again.
async fn restart(context: &NodeContext, rng: &mut Rng) {
    let world = context.world.upgrade().expect("the world outlives its machines");
    let names = [world.names(Role::Master), world.names(Role::Chunkserver)].concat();
    let name = rng.pick(&names).clone();
    let power = rng.chance(1, 2);
    let class = if power { FaultClass::PowerLoss } else { FaultClass::Kill };
    if plan::strikes(class) {
        if power {
            world.power_loss(&name);
        } else {
            world.kill(&name);
        }
        if world.options.masters > 1 {
            // Meanwhile another master leads, and the mount writes to other chunkservers.
            tokio::time::sleep(Duration::from_millis(rng.below(DOWN_MS_MAX))).await;
        }
        world.restart(&name).await;
        stats::count("machines restarted under the mount");
    }
}
