//! A leader's lease rests on one follower, because the leader is cut off from the other. Then that
//! follower is cut off too while clocks run at different speeds, or it restarts, or the leader asks
//! it to take over.
//!
//! Checked (O5): no master has a lease while another one leads in a later term, and the first cut
//! alone causes no election. Not checked: the answers to reads (`deposed_leader`,
//! `namespace_chaos`).

use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "leader_lease",
    about: "a leader loses the follower on which its lease rests",
    seeds: 3,
    limit: Duration::from_secs(600),
    must_count: &["leases that ended before the next leader began"],
    run: |seed| Box::pin(run(seed)),
};

/// The leader's clock is slow by this much and the others are fast, which together is within the
/// lease's margin.
const DRIFT_PPM: i64 = 100_000;
const HOUR_MS: i64 = 3_600_000;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).chunkservers(1).clocks_off_ms(0).begin().await;
    let mut rng = day.world.rng("lease");
    let trials = [12, 3, 1][seed as usize % 3];
    for _ in 0..trials {
        sleep(Duration::from_secs(1)).await;
        trial(&day, &mut rng).await;
        day.world.join_all();
    }
}

async fn trial(day: &Day, rng: &mut Rng) {
    let world = &day.world;
    let leader = [day.leader().await];
    let mut followers = day.followers();
    rng.shuffle(&mut followers);
    let (loyal, distant) = followers.split_at(1);
    let before = terms(day);
    if world.options.seed % 3 == 2 {
        // The leader hands over to the follower whose clock is nearest to the median, which must be
        // the one it reaches.
        world.step_clock(&distant[0], -2_000);
        sleep(Duration::from_millis(300)).await;
    }
    world.cut(&leader, distant);
    sleep(Duration::from_millis(rng.range(700, 1_200))).await;
    if terms(day) != before {
        violation(
            Oracle::RaftSafety,
            format!(
                "terms rise from {before:?} to {:?} although a majority hears the leader",
                terms(day)
            ),
        );
    }
    match world.options.seed % 3 {
        0 => {
            world.drift_clock(&leader[0], -DRIFT_PPM);
            world.drift_clock(&loyal[0], DRIFT_PPM);
            sleep(Duration::from_millis(200)).await;
            world.cut(&leader, loyal);
        }
        1 => {
            world.cut(&leader, loyal);
            world.kill(&loyal[0]);
            world.restart(&loyal[0]).await;
        }
        _ => {
            world.slow_link(&leader[0], &loyal[0], 40);
            world.step_clock(&leader[0], HOUR_MS);
        }
    }
    let _ = tokio::time::timeout(Duration::from_secs(4), watch(day, &leader[0], &followers)).await;
    world.names(Role::Master).iter().for_each(|name| world.drift_clock(name, 0));
}

fn terms(day: &Day) -> Vec<u64> {
    day.world
        .names(Role::Master)
        .iter()
        .filter_map(|name| Some(day.cluster.get(name)?.term().get()))
        .collect()
}

/// Waits until one of the others leads, and then looks at the old leader's lease by its own clock.
async fn watch(day: &Day, old: &str, others: &[String]) {
    while !others.iter().any(|name| day.cluster.get(name).is_some_and(|master| master.is_leader()))
    {
        sleep(Duration::from_millis(2)).await;
    }
    let master = day.cluster.get(old).expect("the old leader runs");
    if let Some(Some(term)) = day.world.run_on(old, async move { master.lease() }).await {
        violation(
            Oracle::RaftSafety,
            format!("{old} has a lease in {term} while another master leads"),
        );
    }
    stats::count("leases that ended before the next leader began");
}
