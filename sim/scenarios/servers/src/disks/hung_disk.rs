//! One of a chunkserver's three disks hangs. Clients append more bytes to it than the server takes
//! into its queue and its memory. There are no masters: the clients talk to the chunkserver
//! directly.
//!
//! Checked (O7): appends to the other disks meet their deadline, also those that begin a replica.
//! If all calls on a connection hang, the connection stays open, and each call ends at its own
//! deadline. Not checked: the bytes on the disks (`store_model`, `cluster_chaos`).

use bytes::Bytes;
use mooseng_chunkserver::{Chunkserver, ChunkserverConfig};
use mooseng_core::checksum::block_crcs;
use mooseng_core::ids::{ChunkId, Generation};
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::{pb, seam};
use mooseng_sim_world::cluster::mounts::errand;
use mooseng_sim_world::cluster::{CLUSTER, chunkserver_ip};
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::{NodeContext, NodeSpec, Options, Role, World};
use mooseng_store::ReplicaId;
use mooseng_wire::{CallError, Identity, Pool, RefusalCode, Role as WireRole, calls};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "hung_disk",
    about: "one of a chunkserver's disks hangs under appends: the others go on, connections live",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &[
        "appends that hang",
        "appends refused by a full queue",
        "appends beside a disk that hangs",
        "replicas begun beside a disk that hangs",
    ],
    run: |seed| Box::pin(run(seed)),
};

const PORT: u16 = 9422;
const DISKS: usize = 3;
/// Replicas, which the server spreads over its disks.
const REPLICAS: u64 = 24;
/// Longest time that a call of the disk that hangs takes, milliseconds.
const HANGS_MS: u64 = 600_000;
/// Short appends at the same time on one connection: more than the server handles before it stops
/// reading from it.
const HELD_BACK: usize = 80;
/// Their deadline. A client gives up a silent server earlier.
const HELD_BACK_DEADLINE: Duration = Duration::from_secs(6);
/// Appends of the greatest length to the disk that hangs: more bytes than its queue takes.
const LONG: usize = 20;
const LONG_BYTES: usize = 4 << 20;
/// Appends to the other disks at the same time, one after the other.
const BESIDE: usize = 16;
const BESIDE_BYTES: usize = 1 << 20;

async fn run(seed: u64) {
    let drawn = Options { masters: 1, chunkservers: 1, clients: 1, ..Options::draw(seed) };
    let world = World::new(Options { tiny: false, ..drawn.calm() });
    add_server(&world);
    let appends = errand(&world, 1, move |context, _| async move {
        use_disks(&context, &mut Rng::new(seed).fork("appends")).await;
    });
    appends.ends(Duration::from_secs(250), "the appends do not end").await;
}

/// Adds a chunkserver with three disks that knows no masters.
fn add_server(world: &Arc<World>) {
    let limits = world.limits();
    let disk = |number| SimDisk::new(&format!("s1-{number}"), DISK_BYTES, world.options.seed);
    let start = move |context: NodeContext| {
        let config = ChunkserverConfig {
            listen: format!("{}:{PORT}", context.ip),
            masters: vec![],
            limits: limits.clone(),
            cluster: Some(CLUSTER),
            ..ChunkserverConfig::default()
        };
        Box::pin(async move {
            match Chunkserver::start(config, context.disks.clone()).await {
                Ok(_running) => pending().await,
                Err(error) => context.say(&format!("does not run: {error}")),
            }
        }) as std::pin::Pin<Box<dyn Future<Output = ()>>>
    };
    let name = "s1".to_owned();
    let role = Role::Chunkserver;
    let ip = chunkserver_ip(1);
    let disks = (0..DISKS).map(disk).collect();
    world.add_node(NodeSpec { name, role, ip, disks, start: Arc::new(start) });
}

/// Places replicas on all disks, lets one disk hang, and appends to replicas on all disks.
async fn use_disks(context: &NodeContext, rng: &mut Rng) {
    let world = context.world.upgrade().expect("the world outlives its machines");
    let limits = world.limits();
    place(&connect(context, &limits)).await;
    let disk = world.disks("s1")[rng.index(DISKS)].clone();
    let is_on_disk = |chunk: &u64| {
        let name = format!("/{chunk:016x}-");
        disk.paths().iter().any(|path| path.contains(&name))
    };
    let (on_disk, elsewhere): (Vec<u64>, Vec<u64>) = (1..=REPLICAS).partition(is_on_disk);
    let hung = plan::strikes(FaultClass::SlowDisk);
    if hung {
        disk.set_faults(|faults| {
            faults.slow = Ratio::one_in(1);
            faults.slow_ms_max = HANGS_MS;
        });
    }
    held_back(&connect(context, &limits), *rng.pick(&on_disk), hung).await;
    let long = connect(context, &limits);
    let beside = connect(context, &limits);
    let pause = Duration::from_millis(rng.range(1, 100));
    let deadline = limits.chunk_write_deadline;
    let begins = connect(context, &limits);
    tokio::join!(
        begins_beside(&begins, deadline),
        appends_that_hang(&long, &on_disk, pause, deadline),
        appends_beside(&beside, &elsewhere, deadline),
    );
}

/// A pool of new connections.
fn connect(context: &NodeContext, limits: &Arc<Limits>) -> Arc<Pool> {
    let cluster = Some(CLUSTER);
    let incarnation = context.incarnation;
    let me = Identity { cluster, role: WireRole::Client, node: 0, incarnation };
    Pool::new(me, limits.clone())
}

/// Appends behind the first `blocks` blocks of a replica, and syncs.
async fn append(
    pool: &Arc<Pool>,
    (chunk, blocks): (u64, usize),
    bytes: usize,
    deadline: Duration,
) -> Result<(), CallError> {
    let chunk = ChunkId(chunk);
    let generation = Generation(1);
    let id = ReplicaId { chunk, generation, shard: 0, data_shards: 1 };
    let data = Bytes::from(vec![7; bytes]);
    let request = pb::AppendRequest {
        replica: Some(id.to_pb()),
        offset: (blocks * BLOCK_BYTES) as u64,
        crcs: block_crcs(id.chunk, id.crc_shard(), blocks as u32, &data),
        create: blocks == 0,
        sync: true,
        server: 0,
        incarnation: 0,
        ..Default::default()
    };
    let address = format!("{}:{PORT}", chunkserver_ip(1));
    pool.call::<calls::Append>(&address, &request, vec![data], deadline).await.map(drop)
}

/// Writes the first block of each replica, as soon as the server runs.
async fn place(pool: &Arc<Pool>) {
    for chunk in 1..=REPLICAS {
        for attempt in 0.. {
            match append(pool, (chunk, 0), BLOCK_BYTES, Duration::from_secs(1)).await {
                Ok(()) => break,
                Err(error) if attempt == 100 => violation(
                    Oracle::Availability,
                    format!("a chunkserver without faults refuses an append: {error}"),
                ),
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }
}

/// Sends so many short appends on one connection that the server stops reading from it. While the
/// disk hangs each append must end at its deadline, and not because the client takes the connection
/// for dead.
async fn held_back(pool: &Arc<Pool>, chunk: u64, hung: bool) {
    let calls = (0..HELD_BACK).map(|_| {
        let pool = pool.clone();
        seam::spawn(async move { append(&pool, (chunk, 1), BLOCK_BYTES, HELD_BACK_DEADLINE).await })
    });
    for call in calls.collect::<Vec<_>>() {
        match call.await.expect("not cancelled") {
            Err(CallError::Deadline) if hung => stats::count("appends that hang"),
            Ok(()) if !hung => {}
            other => violation(
                Oracle::Availability,
                format!("an append among {HELD_BACK} ends in {other:?}"),
            ),
        }
    }
}

/// Sends more bytes to the disk that hangs than its queue takes.
async fn appends_that_hang(
    pool: &Arc<Pool>,
    replicas: &[u64],
    pause: Duration,
    deadline: Duration,
) {
    let mut calls = Vec::new();
    for number in 0..LONG {
        let pool = pool.clone();
        let chunk = replicas[number % replicas.len()];
        calls.push(seam::spawn(async move {
            match append(&pool, (chunk, 2), LONG_BYTES, deadline).await {
                Err(CallError::Refused(why)) if why.code == RefusalCode::Busy => {
                    stats::count("appends refused by a full queue");
                }
                _ => stats::count("long appends to one disk"),
            }
        }));
        tokio::time::sleep(pause).await;
    }
    for call in calls {
        call.await.expect("not cancelled");
    }
}

/// Begins new replicas, which the server puts on the disks that answer.
async fn begins_beside(pool: &Arc<Pool>, deadline: Duration) {
    for chunk in REPLICAS + 1..=2 * REPLICAS {
        match append(pool, (chunk, 0), BLOCK_BYTES, deadline).await {
            Ok(()) => stats::count("replicas begun beside a disk that hangs"),
            Err(error) => {
                violation(Oracle::Availability, format!("the first append of a replica: {error}"))
            }
        }
    }
}

/// Appends to replicas on the other disks.
async fn appends_beside(pool: &Arc<Pool>, replicas: &[u64], deadline: Duration) {
    for number in 0..BESIDE {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let chunk = replicas[number % replicas.len()];
        let round = number / replicas.len();
        let blocks = 1 + round * (BESIDE_BYTES / BLOCK_BYTES);
        match append(pool, (chunk, blocks), BESIDE_BYTES, deadline).await {
            Ok(()) => stats::count("appends beside a disk that hangs"),
            Err(error) => {
                violation(Oracle::Availability, format!("an append to a disk that works: {error}"))
            }
        }
    }
}
