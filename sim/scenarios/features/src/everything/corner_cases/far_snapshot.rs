//! A distant follower needs a Raft snapshot, and misses its pieces for a while.
//!
//! Checked (O7): the leader sends several pieces in each round trip. It soon repeats the first lost
//! piece, and only that one, because later pieces would fill the follower's memory. Not checked:
//! elections meanwhile (`snapshot_catch_up`).

use crate::everything::coincidences::{self, ARRANGED};
use mooseng_core::seam::{self, Mutex};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{make_long, names};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::frames::Watcher;
use mooseng_sim_world::{stats, trace};
use mooseng_wire::frame::Kind;
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call, calls::RaftSnapshot};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "far_snapshot",
    about: "a distant follower needs a Raft snapshot, and some of its pieces are lost",
    run: |seed| Box::pin(run(seed)),
    ..coincidences::SCENARIO
};

const ROUND_TRIP_MS: u64 = 80;
/// The pieces that are timed before any is lost.
const TIMED_PIECES: usize = 32;
const LOSS_TIME: Duration = Duration::from_secs(3);

/// How often the leader has sent each piece, by its encoded request.
#[derive(Clone, Default)]
struct SentPieces(Arc<Mutex<BTreeMap<Vec<u8>, u32>>>);

impl Watcher for SentPieces {
    fn sent(&self, _node: &str, frame: &FrameInfo<'_>) {
        if frame.kind == Kind::Request && frame.method == RaftSnapshot::METHOD {
            *self.0.lock().entry(frame.body.to_vec()).or_default() += 1;
        }
    }
}

impl SentPieces {
    async fn wait_for(&self, count: usize) {
        within("ms until snapshot pieces were sent", CONVERGED, trace::now_ns(), || {
            let sent = self.0.lock().len();
            (sent >= count).then_some(()).ok_or(format!("only {sent} pieces were sent"))
        })
        .await;
    }

    fn repeated(&self) -> usize {
        self.0.lock().values().filter(|times| **times > 1).count()
    }
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).clocks_off_ms(50).begin().await;
    let Day { world, cluster, .. } = &day;
    let follower = &day.followers()[0];

    world.kill(follower);
    let program = day.program(1, |machine: Machine| async move {
        let client = machine.mount().await;
        for name in names(200) {
            make_long(&client, &name, 500).await;
        }
    });
    program.ends(CONVERGED, "the files are not made").await;

    let pieces = SentPieces::default();
    world.frames.watch(pieces.clone());
    let one_way = Duration::from_millis(ROUND_TRIP_MS / 2);
    world.latency(one_way, one_way + Duration::from_millis(1));
    world.restart(follower).await;

    // The second piece shows that the follower has answered the first one.
    pieces.wait_for(2).await;
    let began = seam::now();
    pieces.wait_for(TIMED_PIECES).await;
    let round_trips = seam::now().since(began).as_millis() as u64 / ROUND_TRIP_MS;
    if round_trips > TIMED_PIECES as u64 / 2 {
        violation(
            Oracle::Availability,
            format!("{TIMED_PIECES} snapshot pieces take {round_trips} round trips"),
        );
    }

    let repeated_before = pieces.repeated();
    world.frames.deafen(follower, RaftSnapshot::METHOD, LOSS_TIME);
    tokio::time::sleep(LOSS_TIME).await;
    let repeated = pieces.repeated() - repeated_before;
    if repeated != 1 {
        violation(
            Oracle::Availability,
            format!("the leader repeats {repeated} lost pieces in {LOSS_TIME:?} instead of one"),
        );
    }

    cluster.converge(world).await;
    stats::count(ARRANGED);
}
