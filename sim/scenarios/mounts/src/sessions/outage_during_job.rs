//! The leader loses its majority while a background job waits for a commit. The majority returns
//! before that proposal times out, so the job succeeds. A client returns a little later.
//!
//! Checked (O7): the leader does not count the outage as the client's silence. Not checked: other
//! faults.

use mooseng_client::{Client, SetAttr};
use mooseng_core::ids::InodeId;
use mooseng_sim_support::calm_day::{CalmDay, Machine, silence_client};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::oracles::none_expires::NoneExpires;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "outage_during_job",
    about: "a job of the leader waits for a commit through a whole outage of the majority",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &["masters lost under a leader"],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).clocks_off_ms(50).latency_us(5_000, 10_000).prepare();
    day.cluster.appliers.add(Arc::new(NoneExpires(day.world.frames.clone())));
    day.form().await;
    masters_know_rules(&day).await;
    day.program(1, leave_garbage).ends(CONVERGED, "the file is not truncated").await;

    // Once the client is silent, the leader's next write to its log is a proposal of a job.
    silence_client(&day.world);
    sleep(Duration::from_millis(100)).await;
    let disk = day.world.disks(&day.leader().await)[0].clone();
    let before = disk.counters().changes;
    while disk.counters().changes == before {
        sleep(Duration::from_millis(1)).await;
    }

    let followers = day.followers();
    day.kill(&followers);
    stats::count("masters lost under a leader");
    let ttl = day.world.limits().session_ttl;
    sleep(ttl * 7 / 8).await;
    day.restart(&followers).await;

    sleep(ttl / 3).await;
    day.world.no_holes();
    day.cluster.converge(&day.world).await;
}

/// Cuts off so many extents that the leader needs several rounds to purge them.
async fn leave_garbage(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let (attr, handle) = create(&client, "file").await;
    for nth in 0..30 {
        calm(client.write(handle, nth * 10_000, vec![1; 10].into()).await);
    }
    calm(client.fsync(handle, false).await);

    let empty = SetAttr { size: Some(0), ..SetAttr::default() };
    calm(client.setattr(InodeId(attr.inode), empty).await);
    calm(client.fsync(handle, false).await);
    client
}
