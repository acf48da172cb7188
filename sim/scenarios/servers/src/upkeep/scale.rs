//! Three limits that only large or busy clusters reach. Small limits and tiny chunks bring them
//! near.
//!
//! Checked: a missing replica is found although reports come faster than the leader compares them
//! (O6); repair and deletion use all servers; a master catches up under a load that fills many
//! segments during its snapshot (O7). Not checked: faults meanwhile.

use mooseng_client::ClientConfig;
use mooseng_core::ids::{ChunkId, ROOT, ServerId};
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::pb::ServerState;
use mooseng_namespace::tables::{Chunks, ServerChunks};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, make_long};
use mooseng_sim_world::cluster::full::set_state;
use mooseng_sim_world::cluster::mounts::connect;
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::oracles::{chunks, garbage};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const PATIENCE: Duration = Duration::from_secs(120);

pub const NEWEST_CHUNK_LOST: Scenario = Scenario {
    name: "newest_chunk_lost",
    about: "a server loses its newest replica, and has more than the leader compares between two reports",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &["O6 chunks checked"],
    run: |seed| Box::pin(newest_chunk_lost(seed)),
};

pub const HUNDRED_SERVERS: Scenario = Scenario {
    name: "hundred_servers",
    about: "one of 100 servers is lost, and all others repair at once",
    seeds: 1,
    must_count: &[REPAIRED],
    run: |seed| Box::pin(hundred_servers(seed)),
    ..NEWEST_CHUNK_LOST
};

pub const BUSY_GROUP_CATCHES_UP: Scenario = Scenario {
    name: "busy_group_catches_up",
    about: "a master gets a snapshot while the others write many segments of the log",
    seeds: 1,
    must_count: &[CAUGHT_UP],
    run: |seed| Box::pin(busy_group_catches_up(seed)),
    ..NEWEST_CHUNK_LOST
};

const REPAIRED: &str = "chunks repaired in a second";
const CAUGHT_UP: &str = "ms until a master caught up under load";

/// Makes a file whose blocks lie in a chunk each.
async fn make_chunks(day: &Day, count: usize) {
    let program = move |machine: Machine| async move {
        let chunk_bytes = BLOCK_BYTES;
        let append_bytes_max = BLOCK_BYTES;
        let limits = Limits { chunk_bytes, append_bytes_max, ..(*machine.config.limits).clone() };
        let config = ClientConfig { limits: Arc::new(limits), ..machine.config };
        let client = connect(&machine.context, &config).await;
        for file in 0..count / 10 {
            make_long(&client, &format!("f{file}"), 10 * BLOCK_BYTES).await;
        }
        calm(client.shutdown().await);
    };
    day.program(1, program).ends(PATIENCE, "the chunks are not made").await;
}

async fn newest_chunk_lost(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(2).begin().await;
    if seed % 2 == 1 {
        // The reports list all replicas, as they do during an upgrade.
        mooseng_sim_world::plan::choose_point(
            "master: no digests",
            mooseng_sim_world::rng::Ratio::ALWAYS,
        );
    }
    let Day { world, cluster, .. } = &day;
    make_chunks(&day, 400).await;
    let view = cluster.calm_view(world);
    // A chunk that the mount has opened ahead has no files.
    let all = view.range::<Chunks>(&ChunkId(0), None).flatten();
    let (_, chunk) =
        all.filter(|(_, chunk)| chunk.committed_len > 0).last().expect("there are chunks");
    let name = machine(world, &view, ServerId(chunk.replicas[0].server));
    drop(view);
    // The server does not miss a replica that goes while it is off.
    world.kill(&name);
    let disk = world.disks(&name)[0].handle(world.incarnation(&name) + 1);
    disk.remove(&garbage::path(&chunk, &chunk.replicas[0])).expect("the replica's file");
    world.restart(&name).await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

async fn hundred_servers(seed: u64) {
    /// Four repairs in each round of 200 ms make 20 in a second.
    const WANTED: u64 = 10 * 20;
    const CHUNKS: usize = 400;
    let day = CalmDay::new(seed).chunkservers(100).production_limits().prepare();
    let Day { world, cluster, .. } = &day;
    // Nearly each chunk gets a replica on the large server.
    cluster.server_bytes.lock().insert(1, 1 << 44);
    day.form().await;
    make_chunks(&day, CHUNKS).await;
    let held = |server: ServerId| {
        let from = (server, ChunkId(0));
        let to = (ServerId(server.0 + 1), ChunkId(0));
        cluster.calm_view(world).range::<ServerChunks>(&from, Some(&to)).count() as u64
    };
    let lost = (0..=100).map(ServerId).max_by_key(|server| held(*server)).expect("servers");
    let before = held(lost);
    world.kill("s1");
    set_state(&cluster.leader(world).expect("a leader"), lost, ServerState::Dead).await;
    let began = trace::now_ns();
    cluster.repaired(world, lost).await;
    let rate = before * 1_000_000_000 / (trace::now_ns() - began);
    stats::add(REPAIRED, rate);
    if rate < WANTED {
        violation(Oracle::Availability, format!("{before} chunks are repaired at {rate} a second"));
    }
    day.program(2, async |machine: Machine| {
        let client = machine.mount().await;
        for file in 0..CHUNKS / 10 {
            calm(client.unlink(ROOT, format!("f{file}").as_bytes()).await);
        }
        client
    });
    let fewer_than = |count| {
        move || match cluster.calm_view(world).range::<Chunks>(&ChunkId(0), None).count() {
            left if left < count => Ok(()),
            left => Err(format!("{left} chunks are left")),
        }
    };
    within("ms until deletion began", PATIENCE, trace::now_ns(), fewer_than(CHUNKS * 9 / 10)).await;
    within(
        "ms until it ended",
        Duration::from_millis(700),
        trace::now_ns(),
        fewer_than(CHUNKS / 10),
    )
    .await;
    cluster.check_tables(world);
}

async fn busy_group_catches_up(seed: u64) {
    const FILLED: u8 = 1;
    const ENOUGH: u8 = 2;
    // A piece of a snapshot has 1 KiB, and takes 20 to 40 ms.
    let plan = CalmDay::new(seed).masters(3).latency_us(10_000, 20_000).patience(PATIENCE);
    let day = plan.begin().await;
    mooseng_sim_world::plan::choose_point(
        "raft: snapshot pieces go one by one",
        mooseng_sim_world::rng::Ratio::ALWAYS,
    );
    let Day { world, cluster, steps } = &day;
    let follower = day.followers().remove(0);
    world.kill(&follower);
    day.program(1, async |machine: Machine| {
        let client = machine.mount().await;
        for number in 0..250 {
            let name = format!("user.{number}");
            calm(client.setxattr(ROOT, name.as_bytes(), &[1; 1_100], 0).await);
        }
        machine.steps.reach(FILLED);
        while !machine.steps.is_reached(ENOUGH) {
            calm(client.setxattr(ROOT, b"user.load", &vec![2; 40_000], 0).await);
            sleep(Duration::from_millis(50)).await;
        }
    });
    steps.wait_for(FILLED).await;
    world.restart(&follower).await;
    let is_close = || {
        let own = cluster.get(&follower).map_or(0, |node| node.applied().0);
        let leaders = cluster.leader(world).ok_or("no master leads")?.applied().0;
        if own + 5 >= leaders {
            Ok(())
        } else {
            Err(format!("{follower} is at {own} of {leaders}"))
        }
    };
    within(CAUGHT_UP, Duration::from_secs(40), trace::now_ns(), is_close).await;
    steps.reach(ENOUGH);
    cluster.converge(world).await;
}
