//! One follower is cut off. Then the masters lose their quorum again and again: under one leader, with
//! leaders that hand over at once afterwards, with a next leader that dies within a second, and with a
//! witness that is cut off when the others return.
//!
//! Checked (O21): an event records each outage and nothing else, and the events stop. Not checked: their
//! texts.

use mooseng_core::seam::now;
use mooseng_namespace::tables::Events;
use mooseng_sim_support::calm_day::{CalmDay, Day, silence};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Options;
use mooseng_tables::Read;
use std::time::Duration;
use tokio::time::sleep;

const RECORDED: &str = "O21 outages recorded";
/// All masters that run notice an outage of this length.
const OUTAGE: Duration = Duration::from_secs(10);
/// An event is committed within this time after an outage.
const RECORDED_WITHIN: Duration = Duration::from_secs(20);
const LOOKS_EVERY: Duration = Duration::from_millis(10);

pub const SCENARIO: Scenario = Scenario {
    name: "outage_events",
    about: "an event records each time without a leader, also if the next leader does not last",
    seeds: 2,
    limit: Duration::from_secs(900),
    must_count: &[RECORDED],
    run: |seed| Box::pin(run(seed)),
};

/// What follows when the leader and a follower have restarted.
enum Aftermath {
    Handovers,
    LeaderDies,
    /// The same while the old leader is cut off, so that the new one waits for its report.
    LeaderDiesWaiting,
    WitnessIsLate,
}

async fn run(seed: u64) {
    let calm = CalmDay::new(seed).masters(3).production_limits().clocks_off_ms(0);
    let options = calm.latency_us(200, 500).options();
    let day = CalmDay::of(Options { monitored: true, ..options }).begin().await;
    masters_know_rules(&day).await;
    sleep(RECORDED_WITHIN).await;

    silence(&day.world, &day.followers()[0]);
    sleep(OUTAGE).await;
    day.world.no_holes();
    sleep(OUTAGE).await;
    day.hand_over(&day.followers()[0]).await;
    sleep(OUTAGE).await;
    if outage_events(&day) > 0 {
        violation(
            Oracle::Monitoring,
            "an event records an outage although the leader had a quorum",
        );
    }

    for _ in 0..2 {
        let before = outage_events(&day);
        suffer_outage(&day, &day.followers()).await;
        check_recorded(&day, before).await;
    }

    for aftermath in [
        Aftermath::Handovers,
        Aftermath::LeaderDies,
        Aftermath::LeaderDiesWaiting,
        Aftermath::WitnessIsLate,
    ] {
        let before = outage_events(&day);
        let [witness, follower] = day.followers().try_into().expect("there are two followers");
        let absent = [day.leader().await, follower];
        suffer_outage(&day, &absent).await;

        match aftermath {
            Aftermath::Handovers => replace_next_leaders(&day).await,
            Aftermath::LeaderDies => kill_next_leader(&day).await,
            Aftermath::LeaderDiesWaiting => {
                silence(&day.world, &absent[0]);
                kill_next_leader(&day).await;
                day.world.no_holes();
            }
            Aftermath::WitnessIsLate => {
                silence(&day.world, &witness);
                sleep(RECORDED_WITHIN).await;
                day.world.no_holes();
            }
        }
        check_recorded(&day, before).await;
    }

    let recorded = outage_events(&day);
    day.hand_over(&day.followers()[0]).await;
    sleep(RECORDED_WITHIN).await;
    if outage_events(&day) != recorded {
        violation(Oracle::Monitoring, "a later leader records an old outage again");
    }
}

async fn suffer_outage(day: &Day, absent: &[String]) {
    absent.iter().for_each(|name| day.world.kill(name));
    // The outage ends at any time between two checks.
    let period_ms = day.world.limits().check_period.as_millis() as u64;
    sleep(OUTAGE + Duration::from_millis(day.world.rng("outage").below(period_ms))).await;
    day.restart(absent).await;
}

/// Hands the leadership on for some seconds, so that no master leads at two checks in a row.
async fn replace_next_leaders(day: &Day) {
    for _ in 0..200 {
        sleep(LOOKS_EVERY).await;
        let Some(name) = day.cluster.leader_name(&day.world) else { continue };
        let successor = day.followers().iter().find_map(|it| day.cluster.get(it));
        if let Some((leader, successor)) = day.cluster.get(&name).zip(successor) {
            let node = successor.node();
            day.world.run_on(&name, async move { leader.hand_over(node).await }).await;
        }
    }
}

/// Restarts the next leader before its regular check is likely to have come.
async fn kill_next_leader(day: &Day) {
    const LEADS_FOR: Duration = Duration::from_millis(300);

    // A master that restarts as the leader may be deposed at once.
    let mut leader = None;
    let mut since = now();
    while leader.is_none() || now().since(since) < LEADS_FOR {
        sleep(LOOKS_EVERY).await;
        let present = day.cluster.leader_name(&day.world);
        if present != leader {
            leader = present;
            since = now();
        }
    }

    let leader = Vec::from_iter(leader);
    day.kill(&leader);
    day.restart(&leader).await;
}

/// The number of events about outages in the leader's tables.
fn outage_events(day: &Day) -> usize {
    let view = day.cluster.leader_view(&day.world).expect("a calm cluster has a leader");
    let problems = view.range::<Events>(&0, None).flatten().filter_map(|(_, event)| event.problem);
    problems.filter(|problem| problem.check == "no_leader").count()
}

async fn check_recorded(day: &Day, before: usize) {
    sleep(RECORDED_WITHIN).await;
    if outage_events(day) == before {
        violation(Oracle::Monitoring, "no event records the time without a leader");
    }
    stats::count(RECORDED);
}
