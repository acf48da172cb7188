//! Files of many extents are truncated, and removed while the leader purges what was cut off.
//!
//! Checked: each file still lingers, so that a mount which has just opened it can use it (O1). Not
//! checked: faults.

use mooseng_client::{NewFile, SetAttr};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_WRITE, calm};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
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
    let mut rng = machine.rng("pauses");
    for _ in 0..40 {
        let (attr, handle) = calm(
            user.create(ROOT, b"file", NewFile { flags: READ_WRITE, ..NewFile::default() }).await,
        );
        for nth in 0..10 {
            calm(user.write(handle, nth * 10_000, vec![1; 10].into()).await);
        }
        calm(user.fsync(handle, false).await);
        user.release(handle).await;
        calm(
            remover
                .setattr(InodeId(attr.inode), SetAttr { size: Some(0), ..SetAttr::default() })
                .await,
        );
        sleep(Duration::from_millis(rng.below(400))).await;
        calm(remover.unlink(ROOT, b"file").await);
        calm(
            user.setattr(InodeId(attr.inode), SetAttr { mode: Some(0o600), ..SetAttr::default() })
                .await,
        );
        stats::count(stats::OPERATIONS);
        sleep(Duration::from_secs(1)).await;
    }
}
