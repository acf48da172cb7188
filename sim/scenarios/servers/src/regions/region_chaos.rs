//! `cluster_chaos` and `namespace_chaos` in three regions, which are also cut off as a whole, in
//! one direction or in both. Masters lag, mounts move, and the regions get another order. The class
//! of all files keeps getting another home, other copies or another policy.
//!
//! Checked: all that these scenarios check, and the age of every answer (O1). Not checked: how long
//! calls take (`far_masters`).

use crate::chaos::cluster_chaos;
use crate::chaos::namespace_chaos;
use mooseng_core::seam;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::oracles::ages::{AGED, Ages};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::regions::REGIONS;
use mooseng_sim_world::world::{Options, Role, World};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "region_chaos",
    about: "a cluster in three regions stores files through faults and cuts between the regions",
    seeds: 12,
    limit: Duration::from_secs(900),
    must_count: &[
        stats::FSYNCS,
        "blocks checked",
        "fault: region cut off",
        "policies changed",
        "O6 copies checked",
        AGED,
    ],
    run: |seed| Box::pin(files(seed)),
};

pub const NAMES: Scenario = Scenario {
    name: "region_names",
    about: "clients in three regions race in one small namespace, and ask their nearest masters",
    must_count: &["O1 reads checked", "fault: a master lags", "mounts moved", AGED],
    run: |seed| Box::pin(names(seed)),
    ..SCENARIO
};

async fn files(seed: u64) {
    let options = cluster_chaos::options(seed).in_regions(&mut Rng::new(seed).fork("regions"));
    cluster_chaos::work_with(options, |world, cluster| {
        Ages::watch(world, cluster);
        disturb(world, cluster);
        seam::spawn(move_home(world.clone(), cluster.clone()));
    })
    .await;
}

async fn names(seed: u64) {
    let drawn = Options::draw(seed).with_points().with_deadline();
    namespace_chaos::work_with(drawn.in_regions(&mut Rng::new(seed).fork("regions")), disturb)
        .await;
}

pub fn disturb(world: &Arc<World>, cluster: &Cluster) {
    seam::spawn(cut(world.clone(), world.rng("cuts")));
    seam::spawn(shift(world.clone(), cluster.clone()));
}

/// Makes a master lag, moves a mount, or gives the regions another order.
async fn shift(world: Arc<World>, cluster: Cluster) {
    let mut rng = world.rng("shifts");
    loop {
        sleep(Duration::from_millis(rng.range(500, 4_000))).await;
        let masters = world.names(Role::Master);
        let clients = world.names(Role::Client);
        let region = rng.index(REGIONS.len());
        match rng.below(3) {
            _ if world.frames.is_quiet() => return,
            _ if clients.is_empty() => {}
            0 if plan::strikes(FaultClass::Partition) => {
                let slow = if world.options.is_observer("m3") {
                    "m3"
                } else {
                    rng.pick::<String>(&masters)
                };
                stats::count("fault: a master lags");
                let late_ms = rng.range(50, 700);
                masters.iter().for_each(|other| world.slow_link(other, slow, late_ms));
                sleep(Duration::from_millis(rng.range(500, 3_000))).await;
                masters.iter().for_each(|other| world.slow_link(other, slow, 0));
            }
            1 => {
                stats::count("mounts moved");
                world.carry_to(rng.pick::<String>(&clients), region);
            }
            _ => _ = cluster.order_regions(&world, &REGIONS[region..]).await,
        }
    }
}

async fn cut(world: Arc<World>, mut rng: Rng) {
    loop {
        sleep(Duration::from_millis(rng.range(1_000, 8_000))).await;
        if world.frames.is_quiet() {
            return;
        }
        if world.names(Role::Client).is_empty() || !plan::strikes(FaultClass::Partition) {
            continue;
        }
        let (region, others) = world.region(rng.index(REGIONS.len()));
        stats::count("fault: region cut off");
        match rng.below(3) {
            0 => world.cut(&region, &others),
            1 => world.cut_one_way(&region, &others),
            _ => world.cut_one_way(&others, &region),
        }
        sleep(Duration::from_millis(rng.range(200, 4_000))).await;
        world.join(&region, &others);
    }
}

async fn move_home(world: Arc<World>, cluster: Cluster) {
    let mut rng = world.rng("policies");
    while !world.frames.is_quiet() {
        let home = REGIONS.get(rng.index(REGIONS.len() + 1)).unwrap_or(&"");
        let mut copies = REGIONS.to_vec();
        copies.retain(|region| region != home && rng.chance(1, 2));
        if cluster.set_policy(&world, home, rng.chance(1, 2), &copies).await.is_ok() {
            stats::count("policies changed");
        }
        sleep(Duration::from_millis(rng.range(1_000, 6_000))).await;
    }
}
