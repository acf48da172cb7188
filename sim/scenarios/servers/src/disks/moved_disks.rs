//! Disks move between chunkservers of two disks each: two servers swap a disk; or one disk goes to
//! a new machine; or both do, and their server never returns. The disks are away for a moment, or
//! until their server counts as dead.
//!
//! Checked: files hold what was written, also those with a single copy (O3); no server keeps two
//! shards of a chunk, or a replica that no chunk needs (O6); the tables agree (O10). Not checked:
//! credentials and flags (the system tests).

use mooseng_core::ids::Uuid;
use mooseng_core::seam::Disk;
use mooseng_core::{codec, marks, pb};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{MADE, READ, REPAIRED, makes_and_reads_long};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::rows::chunks_with_data;
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::{Options, Role, World};
use mooseng_sim_world::{stats, trace};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const MOVED: &str = "replicas moved with their disk";
const DOOMED: &str = "needless replicas of an adopted disk doomed";

pub const SCENARIO: Scenario = Scenario {
    name: "moved_disks",
    about: "disks join other chunkservers, new ones or existing ones, and their replicas count again",
    seeds: 12,
    limit: Duration::from_secs(600),
    must_count: &[MOVED, DOOMED, "chunks with two shards on a server", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

pub const FAST_DISKS: Scenario = Scenario {
    name: "moved_fast_disks",
    about: "all fast disks move into one server, and the copies on them part although their class wants that kind",
    seeds: 1,
    must_count: &["files read again"],
    run: |seed| Box::pin(gather_fast_disks(seed)),
    ..SCENARIO
};

pub const UNREPORTED: Scenario = Scenario {
    name: "unreported_disks",
    about: "a mount reads single copies on moved disks before the new servers have reported them",
    run: |seed| Box::pin(read_before_reports(seed)),
    ..FAST_DISKS
};

async fn read_before_reports(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(2).server_disks(2).copies(1).begin().await;
    let Day { world, cluster, steps } = &day;
    day.program(1, |machine| makes_and_reads_long(machine, 8, 5_000));
    steps.wait_for(MADE).await;

    swap_second_disks(&day).await;
    // A read waits for three seconds, and the reports take up to twenty round trips.
    delay_reports(world, 30);
    steps.reach(REPAIRED);
    steps.wait_for(READ).await;

    delay_reports(world, 0);
    spreads(&day).await;
    chunks::check(world, cluster).await;
}

/// Restarts s1 and s2, each with the second disk of the other.
async fn swap_second_disks(day: &Day) {
    let world = &day.world;
    let machines = ["s1", "s2"].map(str::to_owned);
    day.kill(&machines);
    let before = machines.each_ref().map(|name| ids(world, name));

    let displaced = world.replace_disk("s1", 1, world.disks("s2")[1].clone());
    world.replace_disk("s2", 1, displaced);
    machines.iter().zip(&before).for_each(|(name, before)| prepare(world, name, before));
    day.restart(&machines).await;
}

async fn gather_fast_disks(seed: u64) {
    let options = CalmDay::new(seed).chunkservers(2).server_disks(2).options();
    let day = CalmDay::of(Options { tiered: true, ..options }).begin().await;
    let steps = &day.steps;
    masters_know_rules(&day).await;
    let class = pb::CreateClassRequest {
        name: "default".into(),
        layout: Some(pb::Layout { data: 1, parity: 1 }),
        tiers: Some(pb::Tiers { kind: "ssd".into(), ..Default::default() }),
        ..Default::default()
    };
    super::stage::order(&day, pb::admin_call::Call::CreateClass(class)).await;
    day.program(1, |machine| makes_and_reads_long(machine, 4, 5_000));
    steps.wait_for(MADE).await;
    // The second disk of s1 is slow, and that of s2 is fast.
    swap_second_disks(&day).await;
    spreads(&day).await;
    steps.reach(REPAIRED);
    steps.wait_for(READ).await;
}

async fn run(seed: u64) {
    let (data, parity) = [(1, 0), (1, 1), (2, 1), (1, 2)][(seed % 4) as usize];
    let day = CalmDay::new(seed).chunkservers(4).server_disks(2).layout(data, parity).begin().await;
    let Day { world, cluster, steps } = &day;
    let bytes = if data == 1 { 5_000 } else { 140_000 };
    day.program(1, move |machine| makes_and_reads_long(machine, 8, bytes));
    steps.wait_for(MADE).await;
    let kind = seed / 4 % 3;
    if kind > 0 {
        cluster.add_server(world, 5);
        // A disk serves only a process that has started as often as that of its former machine.
        while world.incarnation("s5") == 0 {
            tokio::task::yield_now().await;
        }
    }
    let machines = ["s1", if kind == 0 { "s2" } else { "s5" }].map(str::to_owned);
    machines.iter().for_each(|name| world.kill(name));
    let [from, to] = &machines;
    let before = machines.each_ref().map(|name| ids(world, name));
    if kind == 2 || world.rng("away").chance(1, 3) {
        tokio::time::sleep(world.limits().server_dead + Duration::from_secs(2)).await;
    }
    for index in if kind == 2 { 0..2 } else { 1..2 } {
        let spare = SimDisk::new(&format!("spare {index}"), DISK_BYTES, seed);
        let displaced = world.replace_disk(to, index, world.replace_disk(from, index, spare));
        if kind == 0 {
            world.replace_disk(from, index, displaced);
        }
    }
    prepare(world, from, &before[0]);
    prepare(world, to, &before[1]);
    day.restart(&machines).await;
    spreads(&day).await;
    steps.reach(REPAIRED);
    steps.wait_for(READ).await;
    chunks::check(world, cluster).await;
    for mark in [MOVED, DOOMED] {
        stats::add(mark, marks::hits().get(mark).copied().unwrap_or(0));
    }
}

/// Makes the frames between the chunkservers and the masters so many milliseconds late.
fn delay_reports(world: &World, late_ms: u64) {
    let servers = world.names(Role::Chunkserver);
    for master in world.names(Role::Master) {
        servers.iter().for_each(|server| world.slow_link(server, &master, late_ms));
    }
}

/// The disks of a machine that is down, as its next process sees them.
pub(super) fn disks(world: &World, machine: &str) -> Vec<Arc<dyn Disk>> {
    world.disks(machine).iter().map(|disk| disk.handle(world.incarnation(machine) + 1)).collect()
}

/// The ids of those disks of a machine that have one.
pub fn ids(world: &World, machine: &str) -> Vec<Uuid> {
    let id = |disk: Arc<dyn Disk>| {
        let read = codec::read_file(&*disk, "superblock", codec::kind::CHUNK_DISK_SUPERBLOCK);
        read.expect("intact").and_then(|it: pb::ChunkDiskSuperblock| Uuid::from_bytes(&it.disk))
    };
    disks(world, machine).into_iter().filter_map(id).collect()
}

/// Does what `--adopt-disk` does for the disks that are new in this machine, and `--forget-disk`
/// for those that left.
pub fn prepare(world: &World, machine: &str, before: &[Uuid]) {
    let now = ids(world, machine);
    let without = |all: &[Uuid], these: &[Uuid]| -> Vec<Uuid> {
        all.iter().filter(|id| !these.contains(id)).copied().collect()
    };
    let disks = disks(world, machine);
    mooseng_store::adopt(&disks, None, &without(&now, before), true)
        .expect("the disks are adopted");
    mooseng_store::assemble(disks, None, &without(before, &now))
        .expect("the disks belong together");
}

/// Waits until all servers have reported, and none has two shards of a chunk.
async fn spreads(day: &Day) {
    let Day { world, cluster, .. } = day;
    let doubled = || {
        let mut chunks = chunks_with_data(&cluster.leader_view(world)?).into_iter();
        match chunks.find(|(_, homes)| BTreeSet::from_iter(homes).len() < homes.len()) {
            Some((id, homes)) => Err(format!("chunk {id} lies on {homes:?}")),
            None => Ok(()),
        }
    };
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        if doubled().is_err() {
            stats::count("chunks with two shards on a server");
            cluster.check_tables(world);
        }
    }
    cluster.converge(world).await;
    within("ms until spread", CONVERGED, trace::now_ns(), doubled).await;
    cluster.check_tables(world);
}
