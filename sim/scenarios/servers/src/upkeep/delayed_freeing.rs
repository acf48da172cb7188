//! The freeing of bytes is delayed. One chunk keeps getting garbage. Then files are written and
//! removed that are, together, larger than the disks.
//!
//! Checked: holes are freed in the end; no write fails (O7); `status` says that the backup lacks
//! bytes, and not before. Not checked: that the bytes stay for the delay (`restored`).

use super::load::{self, Files, bytes, with_mount};
use super::{set, status};
use mooseng_core::ids::ROOT;
use mooseng_core::marks;
use mooseng_core::pb::upkeep_cmd::Kind;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "delayed_freeing",
    about: "delayed bytes are freed in the end, and at once when disks fill",
    seeds: 1,
    limit: Duration::from_secs(600),
    must_count: &["files read again"],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(2).clocks_off_ms(50).prepare();
    // A server takes no new chunks for its last 8 MiB.
    day.cluster.server_bytes.lock().extend([(1, 12 << 20), (2, 12 << 20)]);
    day.form().await;
    masters_know_rules(&day).await;
    set(&day, Kind::KeepMs(2_000)).await;
    with_mount(&day, async move |client| {
        let mut files = Files::new();
        let mut rng = Rng::new(seed);
        load::write(&client, &mut files, "f", 0, bytes(&mut rng, 768 << 10)).await;
        for step in 0..4 {
            load::write(&client, &mut files, "f", step * (16 << 10), bytes(&mut rng, 16 << 10))
                .await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        if !marks::hits().contains_key("servers freed holes") {
            violation(
                Oracle::Redundancy,
                "no hole of a chunk that keeps getting garbage is freed after 4 s",
            );
        }
        client.drop_caches();
        load::verify(&client, &files, &[]).await;
    })
    .await;
    set(&day, Kind::KeepMs(3_600_000)).await;
    set(&day, Kind::BackupNs(u64::MAX)).await;
    expect_warning(&day, false).await;
    with_mount(&day, async move |client| {
        for _ in 0..8 {
            load::write(&client, &mut Files::new(), "g", 0, vec![1; 1 << 20]).await;
            calm(client.unlink(ROOT, b"g").await);
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    })
    .await;
    expect_warning(&day, true).await;
    set(&day, Kind::KeepMs(0)).await;
    chunks::check(&day.world, &day.cluster).await;
}

async fn expect_warning(day: &Day, is_due: bool) {
    let problems = status(day).await.problems;
    if problems.iter().any(|problem| problem.check == "backup_lacks_bytes") != is_due {
        violation(
            Oracle::Availability,
            format!("the backup lacks bytes: {is_due}; `status` has {problems:?}"),
        );
    }
}
