//! Files of many extents are truncated, and removed while the leader purges what was cut off.
//!
//! Checked: each file still lingers, so that a mount which has just opened it can use it (O1). Not
//! checked: faults.

use futures_util::future::join_all;
use mooseng_client::{Client, SetAttr};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "cut_then_removed",
    about: "a file is removed while the leader purges the bytes of its truncation",
    seeds: 1,
    limit: Duration::from_secs(300),
    must_count: &[stats::OPERATIONS],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let day =
        CalmDay::new(seed).masters(3).clocks_off_ms(50).latency_us(5_000, 10_000).begin().await;
    masters_know_rules(&day).await;
    day.program(1, work).ends(Duration::from_secs(200), "the program does not end").await;
}

async fn work(machine: Machine) {
    let user = machine.mount().await;
    let remover = machine.mount().await;
    for round in 0..3 {
        let names: Vec<_> = (0..10).map(|nth| format!("{round}.{nth}")).collect();
        let files = join_all(names.iter().map(|name| fragmented_file(&user, name))).await;
        // A pin would keep a file in any case.
        sleep(Duration::from_secs(1)).await;

        let empty = SetAttr { size: Some(0), ..SetAttr::default() };
        join_all(files.iter().map(async |ino| calm(remover.setattr(*ino, empty).await))).await;
        // One removal follows another, so that one is under way when the leader plans a purge.
        for name in &names {
            calm(remover.unlink(ROOT, name.as_bytes()).await);
            calm(remover.fsync_dir(ROOT).await);
        }

        // This is long enough for a purge, and shorter than a file lingers.
        sleep(Duration::from_secs(1)).await;
        let private = SetAttr { mode: Some(0o600), ..SetAttr::default() };
        join_all(files.iter().map(async |ino| calm(user.setattr(*ino, private).await))).await;
        stats::count(stats::OPERATIONS);
    }
}

/// Makes a file whose extents take the leader several rounds to purge.
async fn fragmented_file(client: &Arc<Client>, name: &str) -> InodeId {
    let (attr, handle) = create(client, name).await;
    for nth in 0..8 {
        calm(client.write(handle, nth * 10_000, vec![1; 10].into()).await);
    }
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
    InodeId(attr.inode)
}
