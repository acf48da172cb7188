//! A mount with a fast port writes and reads streams on eight chunkservers with slow ones. In other
//! runs six mounts sync on one slow disk. The limits are those of production.
//!
//! Checked (O24): the streams get most of what all servers carry, and their extents are long; syncs
//! do not wait for each other; the bytes are right (O3). Not checked: faults meanwhile
//! (`everything`); a slow port of the mount (`slow_mount_links`).

use super::{MBITS, MEASURED, at_least, measured, narrow};
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::marks;
use mooseng_namespace::tables::Extents;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create, open};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::trace;
use mooseng_tables::Read;
use std::sync::Arc;

pub const SCENARIO: Scenario = Scenario {
    name: "many_servers",
    about: "one mount keeps all chunkservers busy, and one disk serves many mounts at once",
    seeds: 4,
    limit: std::time::Duration::from_secs(600),
    must_count: &[MEASURED],
    run: |seed| Box::pin(run(seed)),
};

pub const STRIPED: Scenario = Scenario {
    name: "striped_reads",
    about: "reads of an erasure code keep the servers of parity shards busy too",
    seeds: 1,
    run: |seed| Box::pin(streams(seed, [4, 1, 4], (2, 2), [55, 75])),
    ..SCENARIO
};

pub const FAST: Scenario = Scenario {
    name: "fast_stream",
    about: "one stream to one chunkserver on a fast link takes two connections",
    seeds: 1,
    run: |seed| Box::pin(fast_stream(seed)),
    ..SCENARIO
};

pub const TWELVE: Scenario = Scenario {
    name: "twelve_servers",
    about: "the loads of benches/many_servers.sh; seeds 1 to 4 are twelve streams, one stream, 4+2, and four mounts",
    seeds: 0,
    run: |seed| {
        let loads = [(4, 12, (1, 1)), (1, 12, (1, 1)), (1, 1, (1, 1)), (1, 12, (4, 2))];
        let (mounts, count, layout) = loads[seed as usize % loads.len()];
        Box::pin(streams(seed, [12, mounts, count], layout, [50, 40]))
    },
    ..SCENARIO
};

/// The length of all streams together for each server, and of one call.
const SERVER_BYTES: u64 = 12 << 20;
const CALL_BYTES: u64 = 1 << 20;

async fn run(seed: u64) {
    match seed % 4 {
        1 => streams(seed, [8, 1, 8], (1, 1), [70, 55]).await,
        2 => streams(seed, [8, 1, 1], (1, 1), [66, 45]).await,
        3 => streams(seed, [8, 1, 8], (2, 1), [55, 40]).await,
        _ => syncs(CalmDay::new(seed).production_limits().latency_us(100, 300)).await,
    }
}

/// How long all this work takes at once, nanoseconds.
async fn timed(all: impl Iterator<Item: Future>) -> u64 {
    let began_ns = trace::now_ns();
    join_all(all).await;
    trace::now_ns() - began_ns
}

fn content(stream: u64, call: u64) -> Bytes {
    [stream as u8, call as u8].repeat(CALL_BYTES as usize / 2).into()
}

/// On so many servers and mounts, so many streams get these shares of the ports when written and
/// read, per cent.
async fn streams(
    seed: u64,
    [servers, mounts, count]: [u64; 3],
    (data, parity): (u64, u64),
    least: [u64; 2],
) {
    let plan = measured(seed, super::USUAL).masters(1).chunkservers(servers as u32);
    let day = plan.layout(data as u32, parity as u32).begin().await;
    let bytes = SERVER_BYTES * servers;
    narrow(&day);
    let calls = bytes / count / CALL_BYTES;
    let ideal_ns = SERVER_BYTES * 8_000 / MBITS;
    let program = day.program(1, move |machine: Machine| async move {
        let all = join_all((0..mounts * 2).map(|_| machine.mount())).await;
        let write = async |stream: u64| {
            let writer = &all[(stream % mounts) as usize];
            let (_, handle) = create(writer, &format!("f{stream}")).await;
            for call in 0..calls {
                calm(writer.write(handle, call * CALL_BYTES, content(stream, call)).await);
            }
            calm(writer.fsync(handle, false).await);
            writer.release(handle).await;
        };
        let share = 100 * ideal_ns * (data + parity) / data / timed((0..count).map(&write)).await;
        at_least("per cent of the ports for writing", share, least[0]);
        let read = async |stream: u64| {
            let reader = &all[(mounts + stream % mounts) as usize];
            let handle = open(reader, &format!("f{stream}"), READ_ONLY).await;
            for call in 0..calls {
                let found = calm(reader.read(handle, call * CALL_BYTES, CALL_BYTES as usize).await);
                if found.concat() != content(stream, call) {
                    violation(
                        Oracle::Durability,
                        format!("stream {stream} has other bytes in MiB {call}"),
                    );
                }
            }
        };
        let share = 100 * ideal_ns / timed((0..count).map(&read)).await;
        at_least("per cent of the ports for reading", share, least[1]);
    });
    program.ends(CONVERGED, "the streams do not end").await;
    let extents =
        day.cluster.calm_view(&day.world).range::<Extents>(&Default::default(), None).count();
    at_least(
        "KiB in an extent",
        (bytes >> 10) / extents as u64,
        if count / mounts == servers { 2_048 } else { 1_024 / mounts },
    );
}

async fn fast_stream(seed: u64) {
    const CALLS: u64 = 32;
    let day = measured(seed, super::USUAL).masters(1).chunkservers(1).copies(1).begin().await;
    let program = day.program(1, |machine: Machine| async move {
        let writer = machine.mount().await;
        let (_, handle) = create(&writer, "f").await;
        for call in 0..CALLS {
            calm(writer.write(handle, call * CALL_BYTES, content(0, call)).await);
        }
        calm(writer.fsync(handle, false).await);
        writer.release(handle).await;
        let spread = || marks::hits().get("call takes a spare connection").copied().unwrap_or(0);
        let before = spread();
        let reader = machine.mount().await;
        let handle = open(&reader, "f", READ_ONLY).await;
        for call in 0..CALLS {
            let found = calm(reader.read(handle, call * CALL_BYTES, CALL_BYTES as usize).await);
            if found.concat() != content(0, call) {
                violation(Oracle::Durability, format!("the stream has other bytes in MiB {call}"));
            }
        }
        let share = (spread() - before) * 100 / reader.stats().reads;
        at_least("per cent of the reads on the second connection", share, 25);
    });
    program.ends(CONVERGED, "the stream does not end").await;
}

async fn syncs(plan: CalmDay) {
    let day = plan.chunkservers(1).copies(1).begin().await;
    day.world.disks("s1")[0].set_faults(|faults| faults.hangs_ms = 20);
    let program = day.program(1, |machine: Machine| async move {
        let mounts = join_all((0..7).map(|_| machine.mount())).await;
        let write = async |(nth, client): (usize, &Arc<Client>)| {
            let (_, handle) = create(client, &format!("f{nth}")).await;
            for _ in 0..8 {
                calm(client.write(handle, 0, vec![1; 64 << 10].into()).await);
                calm(client.fsync(handle, false).await);
            }
        };
        let one = timed(mounts.iter().enumerate().take(1).map(&write)).await;
        let six = timed(mounts.iter().enumerate().skip(1).map(&write)).await;
        at_least("per cent of one writer's speed for each of six", 100 * one / six, 50);
    });
    program.ends(CONVERGED, "the syncs do not end").await;
}
