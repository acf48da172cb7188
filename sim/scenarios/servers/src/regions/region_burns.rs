//! Mounts in three regions write files of a class that survives a region, has a home, or has no
//! policy. The class moves, a region is silent for a while, and then one burns under load and is
//! given up.
//!
//! Checked: shards lie where the policy says (O6); a mount reads copies of its own region; a silent
//! region causes no copying; a class that survives a region loses nothing that was synced, and
//! otherwise `region lost` names exactly the files that give EIO, until the region returns (O3).
//! Not checked: other faults at the same time (`region_chaos`).

use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::pb;
use mooseng_namespace::tables::{Chunks, Servers};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::region_steps::{FAR_READS, FarReads, Synced, burns, read, write};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::regions::{Distances, REGIONS};
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "region_burns",
    about: "a region falls silent, and one burns under load",
    seeds: 6,
    limit: Duration::from_secs(1_800),
    must_count: &["files read again", "files lost with their region"],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let (data, parity, survives, has_home) = match seed % 6 {
        0 => (1, 1, true, false),
        1 => (1, 2, true, true),
        2 => (2, 1, true, false),
        3 => (1, 1, false, false),
        4 => (1, 1, false, true),
        _ => (4, 2, true, true),
    };
    let calm = CalmDay::new(seed)
        .masters(3)
        .chunkservers(9)
        .layout(data, parity)
        .deadline_s(20)
        .clocks_off_ms(50);
    let day = calm.frames(|net| net.regions = Some(Distances::of([30, 80, 30]))).begin().await;
    day.world.frames.watch(FarReads);
    let mut rng = day.world.rng("regions");
    let synced = Synced::default();
    let mut home = 0;
    for first in [1, 4] {
        home = rng.index(REGIONS.len());
        let home = if has_home { REGIONS[home] } else { "" };
        day.cluster.set_policy(&day.world, home, survives, &[]).await.expect("the policy fits");
        write(&day, first, 1, &synced).await;
        within("ms until chunks have moved", CONVERGED, trace::now_ns(), || {
            is_placed(&day, home, survives)
        })
        .await;
    }
    if data == 1 {
        // Without a home, a mount finds in its region what the mount of that region has written.
        let reader = if has_home { home } else { 0 };
        let before = stats::get(FAR_READS);
        read(&day, 10 + reader as u32, vec!["c4-0".to_owned()], Vec::new()).await;
        if stats::get(FAR_READS) > before {
            violation(
                Oracle::Availability,
                "a mount reads from another region although its own has a copy",
            );
        }
    }
    falls_silent(&day, rng.index(REGIONS.len())).await;
    let burnt = rng.index(REGIONS.len());
    let _ = tokio::time::timeout(
        Duration::from_millis(rng.range(1_500, 3_500)),
        write(&day, 7, 6, &synced),
    )
    .await;
    burns(&day, burnt, survives, &synced, async |_| {}).await;
}

fn is_placed(day: &Day, home: &str, survives: bool) -> Result<(), String> {
    let view = day.cluster.leader(&day.world).ok_or("no master leads")?.view();
    for row in view.range::<Chunks>(&ChunkId(0), None) {
        let (id, chunk) = row.expect("tables");
        let label = |replica: &pb::Replica| {
            view.get::<Servers>(&ServerId(replica.server))
                .expect("tables")
                .unwrap_or_default()
                .labels
                .concat()
        };
        let labels: Vec<String> = chunk.replicas.iter().map(label).collect();
        let is_right = |label: &String| {
            let together = labels.iter().filter(|other| *other == label).count();
            if survives {
                together <= day.world.options.parity as usize
            } else {
                together == labels.len() && label.ends_with(home)
            }
        };
        if !labels.iter().all(is_right) {
            return Err(format!("chunk {id} lies in {labels:?}"));
        }
    }
    Ok(())
}

/// A region is cut off for much longer than a single server may be silent: in one run of fifty for
/// ten minutes.
async fn falls_silent(day: &Day, region: usize) {
    let world = &day.world;
    let before = stats::get(FAR_READS);
    let (there, others) = world.region(region);
    world.cut(&there, &others);
    sleep(if world.options.seed.is_multiple_of(50) {
        Duration::from_secs(600)
    } else {
        world.limits().server_dead * 2
    })
    .await;
    world.join(&there, &others);
    day.cluster.converge(world).await;
    // Each region has been heard from.
    sleep(world.limits().server_suspect).await;
    if stats::get(FAR_READS) > before {
        violation(
            Oracle::Redundancy,
            "bytes were copied between regions because one of them was silent",
        );
    }
}
