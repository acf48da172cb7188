//! A mount is cut off from all other machines until its session has expired. Meanwhile it writes to
//! more small files than its session's stream takes, and another mount rewrites the same files.
//! Then the first mount is connected again.
//!
//! Checked: the writes of the expired session are not committed in the mount's next session
//! (invariant B1): each file holds what the other mount wrote (O3). Not checked: larger files,
//! whose chunks belong to a session (`damage_chaos`); other faults.

use futures_util::future::join_all;
use mooseng_client::{Client, Handle};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine, silence_client};
use mooseng_sim_support::files::{READ_WRITE, calm, create, names, open};
use mooseng_sim_world::cluster::mounts::Errand;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "expired_session_writes",
    about: "small writes of an expired session are not committed in the next one",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["files written in vain", "files that are as the other mount left them"],
    run: |seed| Box::pin(run(seed)),
};

/// More than the operations that may wait in the stream of a session.
const FILES: usize = 300;
/// Few enough for an inline piece, which needs no chunk.
const BYTES: usize = 100;
/// Bytes that fill the files: at first, then from the mount that is cut off, and at last from the
/// other mount.
const FIRST: u8 = 1;
const LOST: u8 = 2;
const LAST: u8 = 3;

/// Steps of [`outlives_its_session`]: the first mount has synced its files; it is cut off; its
/// session has expired; the other mount has rewritten the files; the first mount is connected
/// again; its write-backs have ended.
pub(super) const SYNCED: u8 = 1;
pub(super) const CUT_OFF: u8 = 2;
pub(super) const EXPIRED: u8 = 3;
pub(super) const REWRITTEN: u8 = 4;
pub(super) const CONNECTED: u8 = 5;
pub(super) const WRITTEN_BACK: u8 = 6;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).clients(2).begin().await;
    let first = day.program(1, writes_in_vain);
    let other = day.program(2, rewrites);
    outlives_its_session(&day, [first, other]).await;
}

/// Cuts the first of two mounts off from all other machines until its session has expired. The
/// other mount then rewrites the files that both know, and the first one is connected again. When
/// its write-backs have ended, the other mount reads the files.
pub(super) async fn outlives_its_session(day: &Day, [first, other]: [Errand; 2]) {
    let Day { world, cluster, steps } = day;
    steps.wait_for(SYNCED).await;
    if plan::strikes(FaultClass::BlackHole) {
        silence_client(world);
    }
    steps.reach(CUT_OFF);
    let more = world.rng("silence").range(2_000, 5_000);
    tokio::time::sleep(world.limits().session_ttl + Duration::from_millis(more)).await;
    steps.reach(EXPIRED);
    steps.wait_for(REWRITTEN).await;
    world.no_holes();
    steps.reach(CONNECTED);
    first.ends(CONVERGED, "the mount is connected again, and its operations do not end").await;
    // Time for write-backs that the first mount still has to do.
    tokio::time::sleep(Duration::from_secs(5)).await;
    steps.reach(WRITTEN_BACK);
    other.ends(CONVERGED, "the rewritten files are not read").await;
    cluster.converge(world).await;
}

/// Makes the files and keeps them open. Writes to them while the mount is cut off, and syncs them
/// afterwards.
async fn writes_in_vain(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let mut files: Vec<Handle> = Vec::new();
    for name in names(FILES) {
        let (_, handle) = create(&client, &name).await;
        calm(client.write(handle, 0, vec![FIRST; BYTES].into()).await);
        files.push(handle);
    }
    join_all(files.iter().map(|handle| async { calm(client.fsync(*handle, false).await) })).await;
    machine.steps.reach(SYNCED);
    machine.steps.wait_for(CUT_OFF).await;
    for handle in &files {
        calm(client.write(*handle, 0, vec![LOST; BYTES].into()).await);
    }
    machine.steps.wait_for(CONNECTED).await;
    for synced in join_all(files.iter().map(|handle| client.fsync(*handle, false))).await {
        if synced.is_err() {
            stats::count("files written in vain");
        }
    }
    client
}

/// Rewrites all files when the session of the first mount has expired, and reads them at the end.
async fn rewrites(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    machine.steps.wait_for(EXPIRED).await;
    join_all(names(FILES).iter().map(|name| rewrite(&client, name))).await;
    machine.steps.reach(REWRITTEN);
    machine.steps.wait_for(WRITTEN_BACK).await;
    join_all(names(FILES).iter().map(|name| check(&client, name))).await;
    client
}

async fn rewrite(client: &Arc<Client>, name: &str) {
    let handle = open(client, name, READ_WRITE).await;
    calm(client.write(handle, 0, vec![LAST; BYTES].into()).await);
    calm(client.flush(handle).await);
    client.release(handle).await;
}

/// O3: the file is as [`rewrite`] left it.
async fn check(client: &Arc<Client>, name: &str) {
    let handle = open(client, name, READ_WRITE).await;
    let found = calm(client.read(handle, 0, BYTES).await).concat();
    if found != [LAST; BYTES] {
        let byte = found.first();
        violation(
            Oracle::Durability,
            format!("{name} was rewritten with {LAST}, and now begins with {byte:?}"),
        );
    }
    stats::count("files that are as the other mount left them");
    client.release(handle).await;
}
