//! One mount for every three chunkservers writes three streams, and another one reads them.
//!
//! Checked (O24): while all streams run, they fill most of the servers' ports, and no byte is
//! written twice. Not checked: the bytes, which are zeros; how long the last stream takes.

use super::{MBITS, MEASURED, PATIENCE, judge, measured, narrow, size};
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_sim_support::calm_day::{Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create, open};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use std::time::Duration;
use tokio::time::sleep;

pub const SMALL: Scenario = Scenario {
    name: "many_writers",
    about: "four mounts together keep twelve chunkservers busy",
    seeds: 1,
    limit: PATIENCE,
    must_count: &[MEASURED],
    run: |seed| Box::pin(run(seed, 12)),
};

pub const SCALED: Scenario = Scenario {
    name: "scaled_streams",
    about: "the same with 3, 12, 48 and 200 chunkservers, for the seeds 1 to 4",
    seeds: 0,
    run: |seed| Box::pin(run(seed, size(seed))),
    ..SMALL
};

const STREAMS: u32 = 3;
const STREAM_MIB: u64 = 24;
const WRITTEN: &str = "streams written";
/// The step after which the readers begin.
const READING: u8 = 1;

async fn run(seed: u64, servers: u32) {
    let day = measured(seed, super::USUAL).chunkservers(servers).begin().await;
    narrow(&day);
    let mounts = servers.div_ceil(STREAMS);
    (1..=mounts).for_each(|number| _ = day.program(number, streams));
    let writing = share(&day, 1, 8).await;
    let all = u64::from(mounts * STREAMS);
    // One connection after another waits as if it had lost packets.
    let names = day.world.names(Role::Chunkserver);
    for name in names.iter().cycle().take_while(|_| stats::get(WRITTEN) < all) {
        day.world.slow_link("c1", name, 400);
        sleep(Duration::from_millis(600)).await;
        day.world.slow_link("c1", name, 0);
    }
    let sent = carried(&day, 1) * 100 / ((all * STREAM_MIB * 2) << 20);
    day.steps.reach(READING);
    judge([
        ("per cent of the ports for writing", writing, 75..105),
        ("per cent of the ports for reading", share(&day, 0, 4).await, 70..105),
        ("per cent of the stored bytes sent", sent, 100..107),
    ]);
}

/// The bytes that all servers have sent (0) or received (1).
fn carried(day: &Day, way: usize) -> u64 {
    day.world.names(Role::Chunkserver).iter().map(|name| day.world.carried(name)[way]).sum()
}

/// How full the ports are for so many seconds after the first two, per cent.
async fn share(day: &Day, way: usize, seconds: u64) -> u64 {
    sleep(Duration::from_secs(2)).await;
    let before = carried(day, way);
    let servers = u64::from(day.world.options.chunkservers);
    sleep(Duration::from_secs(seconds)).await;
    (carried(day, way) - before) * 100 / (MBITS * 125_000 * seconds * servers)
}

async fn streams(machine: Machine) {
    let writer = machine.mount().await;
    let reader = machine.mount().await;
    let zeros = Bytes::from(vec![0; 1 << 20]);
    let stream = async |nth| {
        let name = format!("{}-{nth}", machine.context.name);
        let (_, handle) = create(&writer, &name).await;
        for mib in 0..STREAM_MIB {
            calm(writer.write(handle, mib << 20, zeros.clone()).await);
        }
        calm(writer.fsync(handle, false).await);
        writer.release(handle).await;
        stats::count(WRITTEN);
        machine.steps.wait_for(READING).await;
        let handle = open(&reader, &name, READ_ONLY).await;
        for mib in 0..STREAM_MIB {
            calm(reader.read(handle, mib << 20, zeros.len()).await);
        }
    };
    join_all((0..STREAMS).map(&stream)).await;
}
