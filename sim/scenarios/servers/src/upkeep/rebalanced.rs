//! Servers that are well filled get one more, of thrice their size. In some runs leaders fail
//! meanwhile, in some the servers stand in two racks.
//!
//! Checked: all servers come within five points, in about the time that the limit needs; no replica
//! moves twice; no rack gets both copies (O6); the files hold what was written (O3).

use super::load::{self, Files, PATIENCE, bytes, with_mount};
use super::set;
use mooseng_core::ids::ChunkId;
use mooseng_core::pb::{self, upkeep_cmd::Kind};
use mooseng_namespace::tables::Chunks;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::strikes::{masters_know_rules, strike_leaders};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::{Options, Role};
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "rebalanced",
    about: "a large empty server joins three that are well filled",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &["files read again", MOVED],
    run: |seed| Box::pin(run(seed)),
};

const MOVED: &str = "replicas moved to a new server";
const SERVER_BYTES: u64 = 16 << 20;
const FILE_BYTES: usize = 1 << 20;
const FILES: usize = 8;

async fn run(seed: u64) {
    let is_slow = seed.is_multiple_of(4);
    let has_racks = seed % 4 == 2;
    let is_struck = seed % 4 == 3;
    let (data, parity) = if is_struck && seed % 8 > 3 { (2, 1) } else { (1, 1) };
    let servers = if has_racks { 4 } else { 3 };
    let options =
        CalmDay::new(seed).masters(3).chunkservers(servers).layout(data, parity).options();
    let day = CalmDay::of(Options { racks: if has_racks { 2 } else { 0 }, ..options }).prepare();
    let Day { world, cluster, .. } = &day;
    let size = |number| (number, SERVER_BYTES * if number > servers { 3 } else { 1 });
    cluster.server_bytes.lock().extend((1..=servers + 1).map(size));
    day.form().await;
    masters_know_rules(&day).await;
    set(&day, Kind::MoveBytesPerSecond(0)).await;
    let mut rng = Rng::new(seed);
    let files: Files =
        (0..FILES).map(|at| (format!("f{at}"), bytes(&mut rng, FILE_BYTES))).collect();
    let written = files.clone();
    with_mount(&day, async move |client| {
        for (name, content) in &written {
            load::write(&client, &mut Files::new(), name, 0, content.clone()).await;
        }
    })
    .await;
    let before = all_chunks(&day);
    cluster.add_server(world, servers + 1);
    sleep(Duration::from_secs(5)).await;
    let limit = if is_slow { 512 << 10 } else { 1 << 30 };
    let began = trace::now_ns();
    set(&day, Kind::MoveBytesPerSecond(limit)).await;
    strike_leaders(&day, if is_struck { 2 } else { 0 }, &mut rng, |_| {}).await;
    if !has_racks && data == 1 {
        within("ms until servers were even", PATIENCE, began, || is_even(&day)).await;
    }
    let took_ms = (trace::now_ns() - began) / 1_000_000;
    // The new server is due half of all replicas, and has enough with nine tenths of that.
    let needed_ms = (FILES * FILE_BYTES) as u64 * 1000 / limit;
    if is_slow && !(needed_ms * 3 / 4..needed_ms + 4_000).contains(&took_ms) {
        violation(
            Oracle::Availability,
            format!("the servers are even after {took_ms} ms, the limit needs {needed_ms}"),
        );
    }
    sleep(Duration::from_secs(15)).await;
    cluster.converge(world).await;
    moved_once(&before, &all_chunks(&day));
    chunks::check(world, cluster).await;
    with_mount(&day, async move |client| load::verify(&client, &files, &[]).await).await;
}

fn all_chunks(day: &Day) -> BTreeMap<ChunkId, pb::Chunk> {
    day.cluster.calm_view(&day.world).range::<Chunks>(&ChunkId(0), None).flatten().collect()
}

fn is_even(day: &Day) -> Result<(), String> {
    let percent = |name: &String| {
        let disk = day.world.disks(name)[0].handle(day.world.incarnation(name));
        disk.space().map_or(0, |space| 1000 - space.free * 1000 / space.total)
    };
    let all: Vec<u64> = day.world.names(Role::Chunkserver).iter().map(percent).collect();
    let is_even = all.iter().all(|one| all.iter().all(|other| one.abs_diff(*other) <= 50));
    if is_even { Ok(()) } else { Err(format!("the servers are {all:?} thousandths full")) }
}

/// Each move raises the epoch of its chunk.
fn moved_once(before: &BTreeMap<ChunkId, pb::Chunk>, after: &BTreeMap<ChunkId, pb::Chunk>) {
    for (id, old) in before.iter().filter(|(id, _)| after.contains_key(id)) {
        let pairs = old.replicas.iter().zip(&after[id].replicas);
        let moved = pairs.filter(|(old, new)| old.server != new.server).count() as u64;
        if after[id].epoch - old.epoch > moved {
            violation(
                Oracle::Availability,
                format!("a replica has moved twice: {old:?} is now {:?}", after[id]),
            );
        }
        stats::add(MOVED, moved);
    }
}
