//! A program truncates a file while another one syncs it, on the same mount.
//!
//! Checked: both calls end soon, and without an error (O7, O11). Not checked: the content of the
//! file.

use mooseng_client::{Client, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::try_create;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "truncate_during_sync",
    about: "a file is truncated while another program syncs it",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &["files truncated during a sync"],
    run: |seed| Box::pin(run(seed)),
};

const ROUNDS: u64 = 30;
/// Bytes of a piece: more than `flush_bytes`, so that each piece begins a flight.
const PIECE: usize = 40_000;
/// Most pieces of a file.
const PIECES: u64 = 6;
/// Fsync and truncation must both end within this time.
const SOON: Duration = Duration::from_secs(10);

async fn run(seed: u64) {
    let day = CalmDay::new(seed).latency_us(2_000, 10_000).begin().await;
    let rounds = day.program(1, rounds);
    rounds.ends(Duration::from_secs(800), "the rounds do not end").await;
}

async fn rounds(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let mut rng = machine.rng("cut");
    for number in 0..ROUNDS {
        if let Err(errno) = round(&client, number, &mut rng).await {
            violation(
                Oracle::ErrorReporting,
                format!("a call in round {number} fails on a calm day: {errno:?}"),
            );
        }
    }
    client
}

/// Writes a file, and syncs and truncates it at the same time.
async fn round(client: &Arc<Client>, number: u64, rng: &mut Rng) -> Result<(), Errno> {
    let (attr, handle) = try_create(client, &format!("{number}")).await?;
    for piece in 0..rng.range(2, PIECES + 1) {
        // Each piece is followed by a hole of twice its length.
        client.write(handle, piece * 3 * PIECE as u64, vec![1; PIECE].into()).await?;
    }
    let wait = Duration::from_millis(rng.below(80));
    let truncate = async {
        tokio::time::sleep(wait).await;
        let set = SetAttr { size: Some(0), ..SetAttr::default() };
        client.setattr(InodeId(attr.inode), set).await
    };
    let asked = trace::now_ns();
    let (synced, truncated) = tokio::join!(client.fsync(handle, false), truncate);
    let took = Duration::from_nanos(trace::now_ns() - asked);
    if took > SOON {
        violation(
            Oracle::Availability,
            format!("fsync and truncate took {took:?}: {synced:?}, {truncated:?}"),
        );
    }
    stats::count("files truncated during a sync");
    client.release(handle).await;
    synced.and(truncated.map(drop))
}
