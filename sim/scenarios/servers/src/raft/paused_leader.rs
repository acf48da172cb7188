//! The leader's process stops again and again, each time for longer than a promise, but too briefly for
//! an election. A proposal arrives meanwhile, the first one since all clocks were set back by an hour.
//!
//! Checked: the proposal is committed while that master stays the leader (O7), and the time of the tables
//! follows the clocks (O23). Not checked: pauses that end its term (`deposed_leader`).

use mooseng_core::pb;
use mooseng_namespace::tables::Counters;
use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "paused_leader",
    about: "the leader stops for a moment, and commits the proposals that have arrived meanwhile",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &[COMMITTED],
    run: |seed| Box::pin(run(seed)),
};

const STEP_MS: i64 = 3_600_000;
const COMMITTED: &str = "proposals committed after a pause";

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).latency_us(100, 500).begin().await;
    masters_know_rules(&day).await;
    let world = &day.world;
    let limits = world.limits();

    for _ in 0..10 {
        let name = day.leader().await;
        let leader = day.cluster.get(&name).expect("the leader runs");
        let term = leader.term();

        for master in world.names(Role::Master) {
            world.step_clock(&master, -STEP_MS);
        }
        // Until the leader has heard the other clocks, it takes its own for wrong.
        sleep(limits.heartbeat * 4).await;

        world.pause(&name);
        let resume = async {
            sleep(limits.promise() + limits.heartbeat / 10).await;
            world.resume(&name);
        };
        // No chunk has this number, so the command changes nothing.
        let kind = Some(pb::proposal::Kind::SealChunk(pb::SealChunkCmd { chunk: 0 }));
        let proposer = leader.clone();
        let propose = async move { proposer.propose(pb::Proposal { kind }).await };
        let ((), outcome) = tokio::join!(biased; resume, world.run_on(&name, propose));

        sleep(limits.election_max).await;
        match outcome.expect("the machine runs") {
            Ok(_) => stats::count(COMMITTED),
            Err(_) if leader.term() != term => {}
            Err(error) => {
                violation(Oracle::Availability, format!("{name} still leads, but says: {error}"))
            }
        }

        let counters =
            leader.view().get::<Counters>(&0).expect("intact tables").unwrap_or_default();
        // A leader whose clock has been wrong from the start uses the median of the clocks.
        let mut clocks =
            Vec::from_iter(world.names(Role::Master).iter().map(|it| world.wall_ms(it)));
        clocks.sort_unstable();
        let ahead_ms = (counters.time_ns / 1_000_000).cast_signed() - clocks[clocks.len() / 2];
        if leader.term() == term && ahead_ms > STEP_MS / 2 {
            violation(Oracle::History, format!("the time of the tables is {ahead_ms} ms ahead"));
        }
    }
}
