//! Files lie in racks, as copies or as k+m. One rack goes off and returns, after a short time or
//! after its chunks were rebuilt elsewhere; or it is only switched on when the files exist. More
//! files are written while it is off, and in half of the runs the leader dies while the chunks move
//! back.
//!
//! Checked: `status` counts chunks as below policy while they lie unevenly, and none afterwards;
//! they return to all racks (O6), and hold what was written (O3). Not checked: other faults
//! (`damage_chaos`).

use mooseng_client::Client;
use mooseng_core::limits::CELL_BYTES;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{FILE_BYTES, make_long, names, read_long};
use mooseng_sim_world::cluster::rows::{chunks_with_data, machine};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::oracles::{chunks, domains};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Options;
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "rack_outage",
    about: "a rack goes off and returns, or comes later, and chunks spread over all racks again",
    seeds: 5,
    limit: Duration::from_secs(600),
    must_count: &["chunks below policy", "chunks crowded at the return", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 3;
// Steps: the first files are made; the rack is off; more files are made; all chunks are spread.
const MADE: u8 = 1;
const OFF: u8 = 2;
const MORE: u8 = 3;
const SPREAD: u8 = 4;

#[derive(Clone, Copy, PartialEq)]
enum Absence {
    /// So long that the servers count as dead.
    Long,
    /// Only while some files are written.
    Short,
    /// The rack is new.
    NotBuilt,
}

async fn run(seed: u64) {
    let absence = [Absence::Long, Absence::Short, Absence::NotBuilt][(seed % 3) as usize];
    // The other racks have servers for all shards.
    let (data, parity, racks, servers) =
        [(1, 1, 2, 4), (2, 1, 3, 6), (4, 2, 3, 9), (1, 2, 2, 6)][(seed / 3 % 4) as usize];
    let calm = CalmDay::new(seed).masters(3).chunkservers(servers).layout(data, parity);
    let day = CalmDay::of(Options { racks, ..calm.options() }).prepare();
    let Day { world, cluster, steps } = &day;
    let numbers = || (1..=servers).filter(|number| number % racks == 0);
    let rack: Vec<String> = numbers().map(|number| format!("s{number}")).collect();
    if absence == Absence::NotBuilt {
        (1..=3).for_each(|number| cluster.add_master(world, number));
        (1..=servers).filter(|n| n % racks != 0).for_each(|n| cluster.add_server(world, n));
        cluster.converge(world).await;
    } else {
        day.form().await;
    }
    let program = day.program(1, writes);
    steps.wait_for(MADE).await;
    if absence != Absence::NotBuilt {
        day.kill(&rack);
        tokio::time::sleep(world.limits().server_suspect + Duration::from_millis(500)).await;
    }
    if absence == Absence::Long {
        within("ms until repaired", CONVERGED, trace::now_ns(), || {
            let view = cluster.leader_view(world)?;
            let mut homes = chunks_with_data(&view).into_values().flatten();
            let left = homes.find(|server| rack.contains(&machine(world, &view, *server)));
            left.map_or(Ok(()), |server| Err(format!("{server} still has replicas")))
        })
        .await;
    }
    steps.reach(OFF);
    steps.wait_for(MORE).await;
    let below = below_policy(&day).await.unwrap_or_else(|why| violation(Oracle::Availability, why));
    let least = match absence {
        Absence::Long => 2 * FILES,
        Absence::Short => FILES,
        Absence::NotBuilt => 0,
    };
    if below < least as u64 || (least == 0 && below > 0) {
        violation(
            Oracle::Redundancy,
            format!("status counts {below} chunks as below policy, not {least}"),
        );
    }
    stats::add("chunks below policy", below);
    if absence == Absence::NotBuilt {
        numbers().for_each(|number| cluster.add_server(world, number));
    }
    day.restart(&rack).await;
    spreads(&day).await;
    steps.reach(SPREAD);
    program.ends(CONVERGED, "the files are not read").await;
}

/// Waits until the chunks lie in all racks, and `status` says so.
async fn spreads(day: &Day) {
    let Day { world, cluster, .. } = day;
    cluster.converge(world).await;
    let crowded = || cluster.leader_view(world).map(|view| domains::crowded(world, &view));
    stats::add("chunks crowded at the return", crowded().map_or(0, |all| all.len() as u64));
    let mut rng = world.rng("leader");
    if rng.chance(1, 2) {
        tokio::time::sleep(Duration::from_millis(rng.range(0, 1500))).await;
        let leader = [day.leader().await];
        day.kill(&leader);
        day.restart(&leader).await;
    }
    within("ms until spread", CONVERGED, trace::now_ns(), || crowded()?.pop().map_or(Ok(()), Err))
        .await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
    if let Ok(below @ 1..) = below_policy(day).await {
        violation(
            Oracle::Redundancy,
            format!("all chunks lie evenly, but {below} count as below policy"),
        );
    }
}

async fn below_policy(day: &Day) -> Result<u64, String> {
    Ok(day.cluster.status(&day.world).await?.below_policy)
}

/// Writes each file by a mount of its own, and so into a chunk of its own. The mounts stay, and
/// keep their chunks open.
async fn writes(machine: Machine) -> Vec<Arc<Client>> {
    // Only whole stripes are stored as k+m.
    let data = machine.world().options.data as usize;
    let bytes = if data == 1 { FILE_BYTES } else { data * CELL_BYTES };
    let mut mounts = Vec::new();
    for (nth, name) in names(2 * FILES).iter().enumerate() {
        if nth == FILES {
            machine.steps.reach(MADE);
            machine.steps.wait_for(OFF).await;
        }
        mounts.push(machine.mount().await);
        make_long(&mounts[nth], name, bytes).await;
    }
    machine.steps.reach(MORE);
    machine.steps.wait_for(SPREAD).await;
    let reader = machine.mount().await;
    for name in names(2 * FILES) {
        read_long(&reader, &name, bytes).await;
    }
    mounts
}
