//! An administrator drains one of a chunkserver's two disks, and takes it out. Meanwhile the leader
//! or the server may be killed, and the other disk may be full.
//!
//! Checked: the disk becomes empty (O7); the files hold what was written, also those with a single
//! copy (O3); no server keeps a replica that no chunk needs (O6). Not checked: the command's flags
//! (the system tests).

use super::moved_disks::{disks, ids};
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{MADE, READ, REPAIRED, makes_and_reads_long};
use mooseng_sim_support::strikes::{masters_know_rules, strike_leaders};
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::health::Administrator;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "drained_disk",
    about: "one disk of a chunkserver is drained and taken out, and no file loses a replica",
    seeds: 8,
    limit: Duration::from_secs(600),
    must_count: &["replicas moved off a disk", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let (data, parity) = [(1, 0), (1, 1), (2, 1), (1, 2)][(seed % 4) as usize];
    // Without a spare server the replicas can only go to the other disk.
    let has_spare = seed / 4 % 2 == 1;
    let calm = CalmDay::new(seed).masters(3).chunkservers(data + parity + u32::from(has_spare));
    let day = calm.server_disks(2).layout(data, parity).begin().await;
    let Day { world, cluster, steps } = &day;
    masters_know_rules(&day).await;
    let bytes = if data == 1 { 5_000 } else { 140_000 };
    day.program(1, move |machine| makes_and_reads_long(machine, 8, bytes));
    steps.wait_for(MADE).await;
    sleep(Duration::from_secs(2)).await;
    if !seed.is_multiple_of(3) {
        // The administrator looks for the disk right after an election.
        let leader = [day.leader().await];
        day.kill(&leader);
        day.restart(&leader).await;
    }
    let (server, index, disk) = fullest(&day).await;
    let view = cluster.leader_view(world).expect("a leader");
    let name = machine(world, &view, ServerId(server.server));
    let mut rng = world.rng("drain");
    drop(view);
    world.disks(&name)[1 - index].set_faults(|faults| faults.full = has_spare);
    let call =
        pb::DrainDiskCmd { server: server.server, disk: disk.disk.clone(), ..Default::default() };
    if let Err(status) = cluster.administer(world, Call::DrainDisk(call)).await {
        violation(Oracle::Availability, format!("the drain of a disk is refused: {status}"));
    }
    sleep(Duration::from_millis(rng.below(1_500))).await;
    strike_leaders(&day, rng.below(2), &mut rng, |_| {}).await;
    if rng.chance(1, 2) {
        world.kill(&name);
        world.restart(&name).await;
    }
    is_emptied(&day, &disk).await;
    stats::add("replicas moved off a disk", disk.replicas);
    world.disks(&name)[1 - index].set_faults(|faults| faults.full = false);
    world.kill(&name);
    let gone = [ids(world, &name)[index]];
    world.replace_disk(&name, index, SimDisk::new("new", DISK_BYTES, seed));
    mooseng_store::assemble(disks(world, &name), None, &gone).expect("the disk is forgotten");
    world.restart(&name).await;
    cluster.converge(world).await;
    steps.reach(REPAIRED);
    steps.wait_for(READ).await;
    chunks::check(world, cluster).await;
    cluster.check_tables(world);
}

async fn servers(day: &Day) -> Vec<pb::ServerStatus> {
    let answer = Administrator { world: &day.world, cluster: &day.cluster }.asks().await;
    answer.into_iter().flat_map(|(status, _)| status.servers).collect()
}

/// The disk with the most replicas, with its server and its index there.
async fn fullest(day: &Day) -> (pb::ServerStatus, usize, pb::DiskStatus) {
    let mut all = servers(day).await;
    // A new leader has not heard the servers yet.
    while all.is_empty() || all.iter().any(|server| server.disks.is_empty()) {
        mooseng_core::mark!("drain waits for a new leader");
        sleep(Duration::from_millis(100)).await;
        all = servers(day).await;
    }
    let disks = all.iter().flat_map(|it| (0..it.disks.len()).map(move |index| (it, index)));
    let (server, index) =
        disks.max_by_key(|(it, index)| it.disks[*index].replicas).expect("a disk");
    (server.clone(), index, server.disks[index].clone())
}

/// Waits until the status calls the disk drained.
async fn is_emptied(day: &Day, disk: &pb::DiskStatus) {
    for _ in 0..120 {
        let mut disks = servers(day).await.into_iter().flat_map(|server| server.disks);
        if disks.any(|now| now.disk == disk.disk && now.draining && now.replicas == 0) {
            return;
        }
        sleep(Duration::from_millis(500)).await;
    }
    stuck(Oracle::Availability, format!("disk {} is not empty after a minute", disk.id()));
}
