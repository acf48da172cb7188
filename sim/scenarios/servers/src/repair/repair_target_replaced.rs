//! A chunkserver is away until it counts as dead. Just before repair begins, the server that repair
//! would copy to gets an empty disk: another chunkserver answers at its address from then on.
//!
//! Checked: repair builds nothing there on behalf of the old server, as no master would ever delete
//! such a copy; the files are whole with the copies that are built later (O3, O6). Not checked: a
//! writer in place of repair, other faults (`damage_chaos`).

use mooseng_core::ids::ServerId;
use mooseng_namespace::tables::Servers;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{MADE, READ, REPAIRED, makes_and_reads};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::rows::{chunks_with_data, machine};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::World;
use mooseng_tables::Read;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "repair_target_replaced",
    about: "repair is about to copy to a machine whose disk has just been replaced",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &["disks replaced", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 8;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(4).copies(3).begin().await;
    let Day { world, cluster, steps } = &day;
    day.program(1, |machine| makes_and_reads(machine, FILES));
    steps.wait_for(MADE).await;
    let [(away, away_machine), (target, target_machine)] = victims(world, cluster);
    let dies = plan::strikes(FaultClass::Kill);
    if dies {
        world.kill(&away_machine);
        // The masters measure the silence from the last heartbeat, which came at most one interval
        // before the kill. So this sleep ends at least one interval before repair begins.
        let limits = world.limits();
        tokio::time::sleep(limits.server_dead - 2 * limits.server_heartbeat).await;
    }
    if plan::strikes(FaultClass::DiskLost) {
        world.power_loss(&target_machine);
        world.empty_disk(&target_machine, world.rng("disk").u64());
        stats::count("disks replaced");
        world.restart(&target_machine).await;
        cluster.repaired(world, target).await;
    }
    if dies {
        cluster.repaired(world, away).await;
    }
    steps.reach(REPAIRED);
    steps.wait_for(READ).await;
    world.restart(&away_machine).await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

/// A server of the first chunk with data, and the only server without a copy of it, each with its
/// machine.
fn victims(world: &World, cluster: &Cluster) -> [(ServerId, String); 2] {
    let view = cluster.calm_view(world);
    let (_, homes) = chunks_with_data(&view).pop_first().expect("files were synced");
    let servers = view.range::<Servers>(&ServerId(0), None).flatten();
    let other = servers.map(|(server, _)| server).find(|server| !homes.contains(server));
    [homes[0], other.expect("four servers, three copies")]
        .map(|server| (server, machine(world, &view, server)))
}
