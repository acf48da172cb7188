//! A machine gets an empty disk, and runs another chunkserver at the old address. When the chunks
//! of the old server are repaired elsewhere, the leader restarts, and it still has to delete the
//! old replicas. Then the machine gets its old disk back.
//!
//! Checked: the old replicas are deleted on the old disk, although another server answered at its
//! address meanwhile (O6). Not checked: repair that is under way when the disk is replaced
//! (`repair_target_replaced`).

use mooseng_core::ids::ServerId;
use mooseng_core::pb::ServerState;
use mooseng_namespace::tables::Servers;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{MADE, READ, REPAIRED, makes_and_reads};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::rows::{chunks_with_data, machine};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::World;
use mooseng_tables::Read;

pub const SCENARIO: Scenario = Scenario {
    name: "replaced_disk_returns",
    about: "a machine's disk is replaced, the leader restarts, and the old disk comes back",
    seeds: 4,
    limit: std::time::Duration::from_secs(600),
    must_count: &["old disks back", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 8;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(4).begin().await;
    let Day { world, cluster, steps } = &day;
    day.program(1, |machine| makes_and_reads(machine, FILES));
    steps.wait_for(MADE).await;
    let (server, name) = home(world, cluster);
    if plan::strikes(FaultClass::DiskLost) {
        world.power_loss(&name);
        let old = world.empty_disk(&name, world.rng("disk").u64());
        world.restart(&name).await;
        cluster.repaired(world, server).await;
        // A new leader waits this long for heartbeats before it takes a server for silent.
        if plan::strikes(FaultClass::Kill) {
            world.kill("m1");
            world.restart("m1").await;
        }
        tokio::time::sleep(2 * world.limits().server_suspect).await;
        world.power_loss(&name);
        world.replace_disk(&name, 0, old);
        world.restart(&name).await;
        within("ms until the old server was back", CONVERGED, trace::now_ns(), || {
            let row = cluster.leader_view(world)?.get::<Servers>(&server);
            let state = row.expect("tables").unwrap_or_default().state();
            match state {
                ServerState::Active => Ok(()),
                state => Err(format!("{server} is {state:?}")),
            }
        })
        .await;
        stats::count("old disks back");
    }
    steps.reach(REPAIRED);
    steps.wait_for(READ).await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

/// A server of the first chunk with data, and its machine.
fn home(world: &World, cluster: &Cluster) -> (ServerId, String) {
    let view = cluster.calm_view(world);
    let (_, homes) = chunks_with_data(&view).pop_first().expect("files were synced");
    (homes[0], machine(world, &view, homes[0]))
}
