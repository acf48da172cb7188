//! Machines behind ports of 50, 10 or 2 Mbit/s, with the limits of production.
//!
//! In `slow_mount_links` one mount writes 20 MiB, as copies or as k+m, and another one opens the
//! file as soon as it is closed and reads it. Then the chunkservers stop under the writer. In
//! `slow_server_links` the ports of masters and chunkservers are slow: a burst of small files is
//! logged, a follower needs a snapshot, and a chunk is repaired.
//!
//! Checked: no call fails, no master is deposed, and no live server is given up (O7); the bytes are
//! right (O3); they cross once, at the speed of the link (O18); a transfer that stands still is
//! given up after its deadline (O7). Not checked: other faults meanwhile (`cluster_chaos`).

use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::ids::ChunkId;
use mooseng_namespace::tables::Chunks;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create, make_long, open, read_long};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::oracles::traffic::{CHECKED, Transfer};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::ports::{PortOptions, SLOW_MBITS};
use mooseng_sim_world::world::{Role, World};
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use mooseng_wire::Direction;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const MOUNTS: Scenario = Scenario {
    name: "slow_mount_links",
    about: "mounts behind links of 50, 10 and 2 Mbit/s write and read at the speed of their links",
    seeds: 3,
    limit: Duration::from_secs(1800),
    must_count: &[CHECKED, "ms until a stopped server was given up"],
    run: |seed| Box::pin(mounts(seed)),
};

pub const SERVERS: Scenario = Scenario {
    name: "slow_server_links",
    about: "log, snapshots and repair cross links of 2 and 10 Mbit/s without an election",
    seeds: 1,
    must_count: &[CHECKED, "ms until a follower caught up"],
    run: |seed| Box::pin(servers(seed)),
    ..MOUNTS
};

const PATIENCE: Duration = Duration::from_secs(900);
const FILE_BYTES: usize = 20 << 20;
/// Bytes of a write and of a read, as the kernel cuts them.
const CALL_BYTES: usize = 128 << 10;
// Steps of `slow_mount_links`.
const CLOSED: u8 = 1;
const READ: u8 = 2;

/// A day on which only the scenario makes ports slow. Half of the runs have a round trip of 30 ms.
fn calm_day(seed: u64) -> CalmDay {
    let calm = CalmDay::new(seed).production_limits().clocks_off_ms(0).patience(PATIENCE);
    let calm = calm.frames(|net| net.ports = Some(PortOptions::GIGABIT));
    if seed % 4 >= 2 { calm.latency_us(14_000, 16_000) } else { calm }
}

/// The bytes of the file from this offset on, for one call.
fn content(off: usize) -> Vec<u8> {
    let block: Vec<u8> = (0..251).map(|at| (at + off / CALL_BYTES) as u8).collect();
    block.repeat(CALL_BYTES / block.len() + 1)[..CALL_BYTES].to_vec()
}

async fn mounts(seed: u64) {
    let mbits = SLOW_MBITS[seed as usize % SLOW_MBITS.len()];
    let calm = calm_day(seed);
    let (data, parity) = [(1, 1), (4, 2), (1, 1), (1, 1), (3, 2)][seed as usize % 5];
    let day = calm.chunkservers(data + parity + 1).layout(data, parity).begin().await;
    let writer = day.program(1, move |machine| writes(machine, mbits));
    day.program(2, move |machine| reads(machine, mbits));
    writer.ends(PATIENCE, "the writer does not end").await;
}

async fn writes(machine: Machine, mbits: u64) -> Arc<Client> {
    let client = machine.mount().await;
    let world = machine.world();
    world.narrow("c1", Some(mbits));
    let (_, handle) = create(&client, "large").await;
    let transfer = Transfer::begin(&world, "c1", Direction::Out);
    let offsets = (0..FILE_BYTES).step_by(CALL_BYTES);
    if world.options.seed % 7 == 5 {
        // One call makes more bytes dirty than the link carries within the deadline of an
        // operation.
        calm(client.write(handle, 0, offsets.flat_map(content).collect()).await);
        calm(client.fsync(handle, false).await);
    } else {
        for off in offsets {
            calm(client.write(handle, off as u64, content(off).into()).await);
        }
    }
    calm(client.flush(handle).await);
    client.release(handle).await;
    machine.steps.reach(CLOSED);
    while client.stats().dirty_bytes > 0 {
        sleep(Duration::from_millis(10)).await;
    }
    let data = u64::from(world.options.data);
    let parity = u64::from(world.options.parity);
    transfer.check(&world, FILE_BYTES as u64 * (data + parity) / data, mbits);
    if let Some(count) = mooseng_core::marks::hits().get("silent peer given up") {
        violation(
            Oracle::Availability,
            format!("{count} connections to live servers were given up"),
        );
    }
    machine.steps.wait_for(READ).await;
    notices_a_stop(&client, &world).await;
    client
}

async fn reads(machine: Machine, mbits: u64) -> Arc<Client> {
    let client = machine.mount().await;
    let world = machine.world();
    world.narrow("c2", Some(mbits));
    machine.steps.wait_for(CLOSED).await;
    let handle = open(&client, "large", READ_ONLY).await;
    let transfer = Transfer::begin(&world, "c2", Direction::In);
    let read_all = async || {
        for off in (0..FILE_BYTES).step_by(CALL_BYTES) {
            if calm(client.read(handle, off as u64, CALL_BYTES).await).concat() != content(off) {
                violation(Oracle::Durability, format!("the file has other bytes at offset {off}"));
            }
        }
        world.carried("c2")[Direction::In as usize]
    };
    let before = read_all().await;
    transfer.check(&world, FILE_BYTES as u64, mbits);
    if world.options.data == 4 {
        // A lost shard costs further bytes only where a read covers a part of a stripe.
        world.cut(&["c2".to_owned()], &["s1".to_owned()]);
        client.drop_caches();
        let percent = (read_all().await - before) * 100 / FILE_BYTES as u64;
        if percent > 150 {
            violation(
                Oracle::TransferEfficiency,
                format!("without one server, reading takes {percent} % of the file's bytes"),
            );
        }
    }
    machine.steps.reach(READ);
    client
}

/// O7: the chunkservers stop in the middle of an append. The client gives its chunk up after the
/// deadline of an append.
async fn notices_a_stop(client: &Arc<Client>, world: &World) {
    let (_, handle) = create(client, "stopped").await;
    calm(client.write(handle, 0, Bytes::from(vec![1; 2 << 20])).await);
    sleep(Duration::from_millis(200)).await;
    let servers = world.names(Role::Chunkserver);
    servers.iter().for_each(|name| world.pause(name));
    // A server's last word may still wait at the port.
    let bound = world.limits().chunk_write_deadline + Duration::from_millis(100);
    let given_up = || match client.stats().chunks_lost {
        0 => Err("the client still waits for a stopped server".to_owned()),
        _ => Ok(()),
    };
    within("ms until a stopped server was given up", bound, trace::now_ns(), given_up).await;
    servers.iter().for_each(|name| world.resume(name));
    calm(client.fsync(handle, false).await);
}

/// Files that are made at once, and files that are made one by one while a follower is down. Each
/// is an inline piece.
const BURST_FILES: usize = 600;
const LATER_FILES: usize = 1_100;
/// At 2 Mbit/s a chunk of this length takes longer than one command Rebuild may.
const CHUNK_BYTES: usize = 12 << 20;

async fn servers(seed: u64) {
    let mbits = if seed.is_multiple_of(3) { 10 } else { 2 };
    let day = calm_day(seed).masters(3).begin().await;
    let Day { world, cluster, .. } = &day;
    let leader = day.leader().await;
    let masters = world.names(Role::Master);
    let term = || cluster.get(&leader).map(|node| node.term());
    let before = term();
    masters.iter().for_each(|name| world.narrow(name, Some(mbits)));
    let burst = day.program(1, |machine| async move {
        let client = machine.mount().await;
        let names: Vec<_> = (0..BURST_FILES).map(|nth| format!("burst{nth}")).collect();
        join_all(names.iter().map(|name| make_long(&client, name, 4_000))).await;
        let reader = machine.mount().await;
        join_all(names.iter().map(|name| read_long(&reader, name, 4_000))).await;
        client
    });
    burst.ends(PATIENCE, "the burst of files does not end").await;
    catches_up(&day, &leader, mbits).await;
    if term() != before {
        violation(Oracle::Availability, "a slow link has caused an election");
    }
    masters.iter().for_each(|name| world.narrow(name, None));
    repairs(&day, mbits).await;
}

/// O7: a follower gets a snapshot of several megabytes.
async fn catches_up(day: &Day, leader: &str, mbits: u64) {
    let world = &day.world;
    let follower = day.followers().remove(0);
    world.kill(&follower);
    world.narrow(leader, None);
    let later = day.program(2, |machine| async move {
        let client = machine.mount().await;
        for nth in 0..LATER_FILES {
            make_long(&client, &format!("later{nth}"), 1_000).await;
        }
        client
    });
    later.ends(PATIENCE, "the later files are not made").await;
    world.narrow(leader, Some(mbits));
    let applied = |name: &str| day.cluster.get(name).map_or(0, |node| node.applied().0);
    let wanted = applied(leader);
    let before = world.carried(&follower)[Direction::In as usize];
    world.restart(&follower).await;
    let has_all = || (applied(&follower) >= wanted).then_some(()).ok_or(format!("{follower} lags"));
    within("ms until a follower caught up", PATIENCE / 10, trace::now_ns(), has_all).await;
    let bytes = world.carried(&follower)[Direction::In as usize] - before;
    stats::add("bytes for a follower to catch up", bytes);
    // The files and the masters' memory of replies; rows and frames add to both.
    if bytes > (BURST_FILES * 4_000 + LATER_FILES * 1_000) as u64 * 3 / 2 {
        violation(
            Oracle::TransferEfficiency,
            format!("{follower} has received {bytes} bytes to catch up"),
        );
    }
}

/// O18: a server of a long chunk dies, and the third server builds the replica over its slow link.
async fn repairs(day: &Day, mbits: u64) {
    let Day { world, cluster, .. } = day;
    let writer = day.program(3, |machine| async move {
        let client = machine.mount().await;
        let (_, handle) = create(&client, "long").await;
        for off in (0..CHUNK_BYTES).step_by(1 << 20) {
            calm(client.write(handle, off as u64, vec![1; 1 << 20].into()).await);
            calm(client.fsync(handle, false).await);
        }
        client
    });
    writer.ends(PATIENCE, "the long file is not written").await;
    let mut servers = world.names(Role::Chunkserver);
    servers.sort_by_key(|name| world.carried(name)[Direction::In as usize]);
    let longest = || {
        let view = cluster.calm_view(world);
        let chunks = view.range::<Chunks>(&ChunkId(0), None).flatten();
        chunks.map(|(_, chunk)| chunk).max_by_key(|chunk| chunk.committed_len).expect("a chunk")
    };
    let target = &servers[0];
    let before = longest().replicas;
    world.narrow(target, Some(mbits));
    world.kill(&servers[2]);
    sleep(world.limits().server_dead).await;
    let transfer = Transfer::begin(world, target, Direction::In);
    let is_new = |replica| !before.contains(&replica);
    let built =
        || longest().replicas.into_iter().any(is_new).then_some(()).ok_or("no repair".into());
    within("ms until a chunk was repaired", PATIENCE / 10, trace::now_ns(), built).await;
    transfer.check(world, CHUNK_BYTES as u64, mbits);
}
