//! A mount with open files is frozen until its session has expired, and continues in a new session.
//! Then another mount removes the files.
//!
//! Checked: the open files stay readable (O3), because the mount has pinned them anew. Not checked:
//! bytes that were not committed before the freeze (`write_after_sleep`).

use futures_util::future::join_all;
use mooseng_client::{Client, Handle};
use mooseng_core::ids::ROOT;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{FILE_BYTES, READ_ONLY, calm, make, names, open, written};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "open_across_sessions",
    about: "files are open while the session changes, then removed: they stay readable",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &["files read after their session and their name"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 6;
/// After this time a mount has pinned its open files, and the masters have purged removed files
/// that no mount pins.
const A_WHILE: Duration = Duration::from_secs(12);
// Steps: the files are open; the mount runs again; it has pinned its files in the next session;
// they are removed.
const OPEN: u8 = 1;
const THAWED: u8 = 2;
const ANEW: u8 = 3;
const REMOVED: u8 = 4;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).clients(2).patience(2 * CONVERGED).begin().await;
    let Day { world, steps, .. } = &day;
    let reader = day.program(1, keeps_open);
    day.program(2, removes);
    steps.wait_for(OPEN).await;
    if plan::strikes(FaultClass::ClientFrozen) {
        world.pause("c1");
        tokio::time::sleep(world.limits().session_ttl + Duration::from_secs(2)).await;
        world.resume("c1");
    }
    steps.reach(THAWED);
    reader.ends(2 * CONVERGED, "the files are not read").await;
}

async fn keeps_open(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let files = names(FILES);
    join_all(files.iter().map(|name| make(&client, name))).await;
    let handles = join_all(files.iter().map(|name| open(&client, name, READ_ONLY))).await;
    tokio::time::sleep(A_WHILE).await;
    machine.steps.reach(OPEN);
    machine.steps.wait_for(THAWED).await;
    tokio::time::sleep(A_WHILE).await;
    machine.steps.reach(ANEW);
    machine.steps.wait_for(REMOVED).await;
    tokio::time::sleep(A_WHILE).await;
    client.drop_caches();
    for (name, handle) in files.iter().zip(handles) {
        read(&client, name, handle).await;
    }
    client
}

async fn removes(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    machine.steps.wait_for(ANEW).await;
    for name in names(FILES) {
        calm(client.unlink(ROOT, name.as_bytes()).await);
    }
    machine.steps.reach(REMOVED);
    client
}

/// O3: reads a file that has no name any more. Nothing of it is cached.
async fn read(client: &Arc<Client>, name: &str, handle: Handle) {
    let found = client.read(handle, 0, FILE_BYTES).await.map(|pieces| pieces.concat());
    if found.as_ref().is_ok_and(|found| *found == written(name)) {
        return stats::count("files read after their session and their name");
    }
    let found = found.map(|bytes| bytes.len());
    violation(
        Oracle::Durability,
        format!("{name} was open all the time, and reading it gives {found:?}"),
    );
}
