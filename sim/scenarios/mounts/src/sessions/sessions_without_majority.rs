//! All masters except the leader are down for longer than a session may be silent, while clients
//! have un-synced writes. Then they start again.
//!
//! Checked (O7): the leader expires no session. Without a majority it could not answer the clients,
//! so their silence does not count. The clients can sync what they wrote before. Not checked: other
//! faults meanwhile.

use mooseng_client::Client;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine, silence_client};
use mooseng_sim_support::files::create;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::oracles::none_expires::NoneExpires;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "sessions_without_majority",
    about: "a leader without the other masters expires no session",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["masters lost under a leader", "files synced afterwards"],
    run: |seed| Box::pin(run(seed)),
};

const CLIENTS: u32 = 3;

/// How many clients have written their file, and synced it.
#[derive(Default)]
struct Files {
    written: AtomicU32,
    synced: AtomicU32,
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).clients(CLIENTS).prepare();
    let Day { world, cluster, .. } = &day;
    cluster.appliers.add(Arc::new(NoneExpires(world.frames.clone())));
    day.form().await;
    let files = Arc::new(Files::default());
    for number in 1..=CLIENTS {
        let files = files.clone();
        day.program(number, move |machine| writes_and_syncs(machine, number, files.clone()));
    }
    all(&files.written, "written").await;
    let others = day.followers();
    if plan::strikes(FaultClass::Kill) {
        stats::count("masters lost under a leader");
        others.iter().for_each(|name| world.kill(name));
    }
    // This client returns some time after the masters, but within a whole time to live.
    if seed.is_multiple_of(2) && plan::strikes(FaultClass::BlackHole) {
        silence_client(world);
    }
    // Longer than a session may be silent, and in some runs also than a proposal waits for a
    // majority after that.
    let ttl = world.limits().session_ttl;
    let more = world.rng("away").range(500, 12_000);
    tokio::time::sleep(ttl + Duration::from_millis(more)).await;
    day.restart(&others).await;
    tokio::time::sleep(ttl / 3).await;
    world.no_holes();
    all(&files.synced, "synced").await;
    cluster.converge(world).await;
}

async fn writes_and_syncs(machine: Machine, number: u32, files: Arc<Files>) -> Arc<Client> {
    let client = machine.mount().await;
    let name = format!("f{number}");
    let (_, handle) = create(&client, &name).await;
    let outcome = client.write(handle, 0, vec![1; 3000].into()).await;
    files.written.fetch_add(1, Ordering::Relaxed);
    if outcome.is_err() || client.fsync(handle, false).await.is_err() {
        violation(
            Oracle::Availability,
            format!("{name} cannot be synced, although all masters are back"),
        );
    }
    stats::count("files synced afterwards");
    files.synced.fetch_add(1, Ordering::Relaxed);
    client
}

/// O7: waits until all clients have written or synced their files, as `what` says.
async fn all(count: &AtomicU32, what: &str) {
    let done = || {
        let all = count.load(Ordering::Relaxed) == CLIENTS;
        all.then_some(()).ok_or_else(|| format!("not all files are {what}"))
    };
    within("ms waited for the files", CONVERGED, trace::now_ns(), done).await;
}
