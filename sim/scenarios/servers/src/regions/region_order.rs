//! The regions have an order. The first one goes, comes back unsteadily, then with a wrong clock,
//! then without its chunkservers, and at last whole. In every fourth run the first region loses its
//! voter and keeps an observer.
//!
//! Checked (O7): which region leads at each step; a writer gets no error; bad orders are refused.

use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::make;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::regions::{Distances, REGIONS, region_of};
use mooseng_sim_world::{stats, trace};
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "region_order",
    about: "the first region of the order leads, if it is whole and steady",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &[RETURNS],
    run: |seed| Box::pin(run(seed)),
};

const RETURNS: &str = "leaderships that went back";

async fn run(seed: u64) {
    let calm = CalmDay::new(seed).masters(3).chunkservers(6).deadline_s(20).clocks_off_ms(50);
    let distances = Distances { observer: seed.is_multiple_of(4), ..Distances::of([30, 80, 30]) };
    let calm = if distances.observer { calm.masters(6) } else { calm };
    let day = calm.frames(|net| net.regions = Some(distances)).begin().await;
    if distances.observer {
        return observer_comes_first(&day).await;
    }
    let world = &day.world;
    let cluster = &day.cluster;
    let mut rng = day.world.rng("order");
    let first = rng.index(REGIONS.len());
    let second = (first + 1 + rng.index(2)) % REGIONS.len();
    for bad in [&["eu", "mars"], &["eu", "eu"]] {
        cluster.order_regions(world, bad).await.expect_err("the order is refused");
    }
    cluster.order_regions(world, &[REGIONS[first], REGIONS[second]]).await.expect("an order");
    day.program(second as u32 + 1, writes);
    leads_soon(&day, first).await;
    // The followers learn their turns with their next survey.
    sleep(Duration::from_secs(3)).await;
    let (there, others) = world.region(first);
    let quiet = world.limits().server_dead;
    for _ in 0..3 {
        world.cut(&there, &others);
        sleep(Duration::from_secs(4)).await;
        leads(&day, second, "the first is cut off");
        world.join(&there, &others);
        sleep(quiet / 2).await;
        leads(&day, second, "the first is not steady");
    }
    let master = format!("m{}", first + 1);
    world.step_clock(&master, 3_600_000);
    sleep(quiet * 3).await;
    leads(&day, second, "the first has a wrong clock");
    // One silent chunkserver would count as dead after a while, but a whole silent region does not
    // (invariant R2).
    let mut servers = world.names(Role::Chunkserver);
    servers.retain(|server| there.contains(server));
    let masters = world.names(Role::Master);
    world.cut(&servers, &masters);
    sleep(world.limits().server_suspect * 2).await;
    world.step_clock(&master, -3_600_000);
    sleep(quiet * 2).await;
    leads(&day, second, "the first has no chunkservers");
    world.join(&servers, &masters);
    leads_soon(&day, first).await;
    stats::count(RETURNS);
}

/// The observer stands in the last of [`REGIONS`], beside master 6. It must not keep the next
/// region from leading.
async fn observer_comes_first(day: &Day) {
    let second = usize::from(region_of(&day.leader().await) == 0);
    day.cluster.order_regions(&day.world, &[REGIONS[2], REGIONS[second]]).await.expect("an order");
    day.world.kill("m6");
    leads_soon(day, second).await;
}

async fn writes(machine: Machine) {
    let client = machine.mount().await;
    for nth in 0..=i32::MAX {
        make(&client, &format!("f{}", nth % 5)).await;
        sleep(Duration::from_millis(700)).await;
    }
}

fn leading(day: &Day) -> Option<usize> {
    day.cluster.admin(&day.world).map(|(name, _)| region_of(&name))
}

fn leads(day: &Day, region: usize, because: &str) {
    let found = leading(day).map(|region| REGIONS[region]);
    if found != Some(REGIONS[region]) {
        violation(
            Oracle::Availability,
            format!("{found:?} leads; {} should, because {because}", REGIONS[region]),
        );
    }
}

async fn leads_soon(day: &Day, region: usize) {
    let look = || match leading(day) {
        Some(found) if found == region => Ok(()),
        found => Err(format!("region {found:?} leads, not {region}")),
    };
    within("ms until the first region led", CONVERGED, trace::now_ns(), look).await;
}
