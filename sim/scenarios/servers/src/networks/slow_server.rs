//! One of the chunkservers is stopped, or gets a narrow port, while a mount writes a stream and
//! reads an older one. In some runs with a stopped server all disks are busy.
//!
//! Checked: no call takes longer than half a second and three calls of a busy disk (invariant N3),
//! and all bytes are right (O3). Not checked: two servers that are stopped at once.

use mooseng_client::Client;
use mooseng_core::limits::CELL_BYTES;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create, noise, open};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::rows;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::ports::PortOptions;
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "slow_server",
    about: "one chunkserver stops or has a narrow port under a stream",
    seeds: 8,
    limit: Duration::from_secs(600),
    must_count: &[CALLS],
    run: |seed| Box::pin(run(seed)),
};

pub const NEW_SERVER: Scenario = Scenario {
    name: "stopped_new_server",
    about: "a chunkserver stops before the writer of a stream has connected to it",
    seeds: 1,
    run: |seed| Box::pin(stop_new_server(seed)),
    ..SCENARIO
};

pub const TWO_SERVERS: Scenario = Scenario {
    name: "two_slow_servers",
    about: "one server of a 2+1 stripe stops while the reader still takes another one for slow",
    seeds: 1,
    run: |seed| Box::pin(stop_servers_in_turn(seed)),
    ..SCENARIO
};

const CALLS: &str = "calls beside a slow server";
const CALL_MAX: Duration = Duration::from_millis(500);
/// Longest call of a busy disk.
const BUSY_DISK_MS: u64 = 100;
const PIECE: usize = 128 << 10;
const PIECES: usize = 24;

// Steps: the first stream is written; a server is slow; the mount is done.
const WRITTEN: u8 = 1;
const SLOW: u8 = 2;
const DONE: u8 = 3;

fn fast_network(seed: u64) -> CalmDay {
    CalmDay::new(seed).latency_us(100, 500).frames(|net| net.ports = Some(PortOptions::GIGABIT))
}

async fn run(seed: u64) {
    let plan = fast_network(seed).chunkservers(4);
    let day = plan.layout(1 + (seed as u32 / 2) % 2, 1).begin().await;
    let is_busy = seed.is_multiple_of(2) && seed % 8 >= 4;
    let call_max = CALL_MAX + Duration::from_millis(3 * BUSY_DISK_MS * u64::from(is_busy));
    let program = day.program(1, move |machine| streams(machine, call_max));
    day.steps.wait_for(WRITTEN).await;
    let server = day.world.rng("server").pick(&day.world.names(Role::Chunkserver)).clone();
    if seed.is_multiple_of(2) {
        day.world.pause(&server);
        let busy = day.world.names(Role::Chunkserver).into_iter().filter(|_| is_busy);
        for disk in busy.flat_map(|name| day.world.disks(&name)) {
            disk.set_faults(|it| (it.slow, it.slow_ms_max) = (Ratio::one_in(1), BUSY_DISK_MS));
        }
    } else {
        day.world.narrow(&server, Some(1));
    }
    day.steps.reach(SLOW);
    day.steps.wait_for(DONE).await;
    day.world.heal().await;
    program.ends(CALL_MAX, "the program does not end").await;
    day.cluster.converge(&day.world).await;
}

async fn stop_new_server(seed: u64) {
    let day = fast_network(seed).chunkservers(2).begin().await;
    day.program(1, |machine| streams(machine, CALL_MAX));
    day.steps.wait_for(WRITTEN).await;

    day.cluster.add_server(&day.world, 3);
    day.cluster.converge(&day.world).await;
    day.world.pause("s3");
    day.steps.reach(SLOW);
    day.steps.wait_for(DONE).await;
}

async fn stop_servers_in_turn(seed: u64) {
    let day = fast_network(seed).layout(2, 1).begin().await;
    let cluster = day.cluster.clone();
    let reader = day.program(1, move |machine| read_cells(machine, cluster.clone()));
    reader.ends(Duration::from_secs(60), "the reader does not end").await;
}

/// Writes one stripe, and reads from its two cells while their servers stop in turn.
async fn read_cells(machine: Machine, cluster: Cluster) {
    const BLOCK: usize = 4096;

    let world = machine.world();
    let stripe = noise(&mut machine.rng("stripe"), 2 * CELL_BYTES as u64);
    let writer = machine.mount().await;
    let (_, handle) = create(&writer, "stripe").await;
    calm(writer.write(handle, 0, stripe.clone()).await);
    calm(writer.fsync(handle, false).await);

    let view = cluster.calm_view(&world);
    let (_, servers) = rows::chunks_with_data(&view).pop_first().expect("the stripe has a chunk");
    let [first, second] = [0, 1].map(|shard| rows::machine(&world, &view, servers[shard]));
    drop(view);

    // The offsets are scattered, so that the mount neither reads ahead nor hits its cache.
    let reader = machine.mount().await;
    let handle = open(&reader, "stripe", READ_ONLY).await;
    let read = async |offset: usize| {
        let found = calm(reader.read(handle, offset as u64, BLOCK).await).concat();
        if found != stripe[offset..offset + BLOCK] {
            violation(Oracle::Durability, format!("the block at {offset} has wrong bytes"));
        }
    };
    world.pause(&first);
    quick("read of the first cell", CALL_MAX, read(8 * BLOCK)).await;
    world.resume(&first);
    world.pause(&second);
    quick("read of the second cell", CALL_MAX, read(CELL_BYTES + 12 * BLOCK)).await;

    // Both servers now count as slow, but the first one would answer.
    quick("read beside two slow servers", CALL_MAX, read(2 * BLOCK)).await;
}

async fn streams(machine: Machine, call_max: Duration) -> Arc<Client> {
    let client = machine.mount().await;
    let (_, handle) = create(&client, "stream").await;
    let piece = |nth: usize| Vec::from_iter((0..PIECE).map(|at| (nth + at / 251) as u8));
    let write = async |nth: usize| {
        calm(client.write(handle, (nth * PIECE) as u64, piece(nth).into()).await);
        calm(client.fsync(handle, false).await);
    };
    let read = async |nth: usize| {
        if calm(client.read(handle, (nth * PIECE) as u64, PIECE).await).concat() != piece(nth) {
            violation(Oracle::Durability, format!("piece {nth} has wrong bytes"));
        }
    };
    for nth in 0..PIECES {
        write(nth).await;
        read(nth).await;
    }
    machine.steps.reach(WRITTEN);
    machine.steps.wait_for(SLOW).await;
    for nth in 0..PIECES {
        tokio::join!(
            quick("write", call_max, write(PIECES + nth)),
            quick("read", call_max, read(nth))
        );
    }
    machine.steps.reach(DONE);
    client
}

/// O7: the call ends in time.
async fn quick(what: &str, call_max: Duration, call: impl Future<Output = ()>) {
    let began = trace::now_ns();
    call.await;
    let took = Duration::from_nanos(trace::now_ns() - began);
    if took > call_max {
        violation(Oracle::Availability, format!("a {what} took {took:?}"));
    }
    stats::count(CALLS);
}
