//! [`super::cluster_chaos`] in three regions, which are also cut off as a whole, in one direction or in both.
//! The class of all files keeps getting another home or policy.
//!
//! Checked: all that `cluster_chaos` checks. Not checked: how long calls take (`far_masters`).

use super::cluster_chaos;
use crate::cluster::full::Cluster;
use crate::harness::Scenario;
use crate::plan::{self, FaultClass};
use crate::rng::Rng;
use crate::stats;
use crate::world::regions::{Distances, REGIONS};
use crate::world::{Role, World};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "region_chaos",
    about: "a cluster in three regions stores files through faults and cuts between the regions",
    seeds: 12,
    limit: Duration::from_secs(900),
    must_count: &[stats::FSYNCS, "blocks checked", "fault: region cut off", "policies changed"],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let (mut options, mut rng) = (cluster_chaos::options(seed), Rng::new(seed).fork("regions"));
    options.masters = options.masters.max(3);
    options.chaos_ms *= 2;
    options.net.regions = Some(Distances::of([(); 3].map(|()| *rng.pick(&[10, 30, 30, 80]))));
    cluster_chaos::work_with(options, |world, cluster| {
        tokio::spawn(cut(world.clone(), rng));
        tokio::spawn(move_home(world.clone(), cluster.clone()));
    })
    .await;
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
        if cluster.set_policy(&world, home, rng.chance(1, 2)).await.is_ok() {
            stats::count("policies changed");
        }
        sleep(Duration::from_millis(rng.range(1_000, 6_000))).await;
    }
}
