//! A follower misses some long entries, and another program fills its disk. When it returns, the entries
//! need more log segments than it has. Then the leader dies.
//!
//! Checked: the full follower votes, so the other one is elected. With space it catches up (O3, O7).

use crate::upkeep::load::with_mount;
use mooseng_core::ids::ROOT;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::trace;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "full_follower_votes",
    about: "a follower with a full disk fills its log while it catches up, and the leader dies",
    seeds: 6,
    limit: Duration::from_secs(120),
    must_count: &[],
    run: |seed| Box::pin(run(seed)),
};

const ELECTED: Duration = Duration::from_secs(10);

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).copies(1).clocks_off_ms(50).begin().await;
    let Day { world, cluster, .. } = &day;
    day.leader().await;
    let full = day.followers().remove(0);
    let disk = world.disks(&full)[0].clone();

    world.kill(&full);
    // The longest of these entries do not fit into an ordinary segment.
    let value_bytes = world.rng("value").range(30, 65) as usize * 1024;
    with_mount(&day, async move |client| {
        for round in 0..5 {
            calm(client.setxattr(ROOT, b"user.long", &vec![round; value_bytes], 0).await);
        }
    })
    .await;

    disk.set_faults(|faults| faults.full = true);
    world.restart(&full).await;
    tokio::time::sleep(Duration::from_secs(2)).await;

    let leader = day.leader().await;
    let successor = day.followers().into_iter().find(|name| *name != full).expect("three masters");
    world.kill(&leader);
    let node = cluster.get(&successor).expect("the follower runs");
    let leads = || node.is_leader().then_some(()).ok_or(format!("{full} does not vote"));
    within("ms until a full follower voted", ELECTED, trace::now_ns(), leads).await;

    disk.set_faults(|faults| faults.full = false);
    world.restart(&leader).await;
    cluster.converge(world).await;
}
