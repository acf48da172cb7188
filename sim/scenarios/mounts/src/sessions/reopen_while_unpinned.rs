//! A program closes files just when the mount has asked the masters to pin them, and opens them
//! again. Later another mount removes these files. Other files are removed by the same mount while
//! they are closed and opened again.
//!
//! Checked: open files stay readable although their last name is gone (O3). Not checked: other
//! faults.

use futures_util::future::join_all;
use mooseng_client::{Client, Handle};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{FILE_BYTES, READ_ONLY, calm, make, names, written};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "reopen_while_unpinned",
    about: "a file is opened again while it is unpinned, then removed: it stays readable",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["removed files read"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 12;
/// After this time the mount has pinned its open files, although some messages come late, and the
/// masters have purged removed files that no mount pins.
const A_WHILE: Duration = Duration::from_secs(12);

async fn run(seed: u64) {
    let day = CalmDay::new(seed).late_frames("SubmitBatch").begin().await;
    let program = day.program(1, opens_again);
    program.ends(CONVERGED, "the files are not read").await;
}

async fn opens_again(machine: Machine) -> [Arc<Client>; 2] {
    let client = machine.mount().await;
    let other = machine.mount().await;
    let files = names(FILES);
    for name in &files {
        make(&other, name).await;
    }
    let rng = machine.rng("closes");
    let (elsewhere, here) = files.split_at(FILES / 2);
    let elsewhere = elsewhere.iter().map(|name| {
        let rng = rng.fork(name);
        removed_elsewhere(&client, &other, name, rng)
    });
    let here = here.iter().map(|name| removed_here(&client, name, rng.fork(name)));
    tokio::join!(join_all(elsewhere), join_all(here));
    [client, other]
}

/// Closes a file and opens it again. Then another mount removes it, and it must stay readable.
async fn removed_elsewhere(client: &Arc<Client>, other: &Arc<Client>, name: &str, mut rng: Rng) {
    let (inode, first) = open(client, name).await;
    tokio::time::sleep(Duration::from_millis(rng.range(150, 700))).await;
    client.release(first).await;
    let again = calm(client.open(inode, READ_ONLY).await);
    tokio::time::sleep(A_WHILE).await;
    calm(other.unlink(ROOT, name.as_bytes()).await);
    read(client, again, name).await;
}

/// Removes a file while it is closed and opened again on the same mount. Opening it may fail. If it
/// succeeds, the file must stay readable.
async fn removed_here(client: &Arc<Client>, name: &str, mut rng: Rng) {
    let (inode, first) = open(client, name).await;
    tokio::time::sleep(Duration::from_millis(rng.range(500, 1500))).await;
    let pause = Duration::from_millis(rng.below(300));
    let reopened = async {
        tokio::time::sleep(pause).await;
        client.release(first).await;
        client.open(inode, READ_ONLY).await
    };
    let (removed, again) = tokio::join!(client.unlink(ROOT, name.as_bytes()), reopened);
    calm(removed);
    match again {
        Ok(again) => read(client, again, name).await,
        Err(_) => stats::count("files gone when they were opened again"),
    }
}

async fn open(client: &Arc<Client>, name: &str) -> (InodeId, Handle) {
    let inode = InodeId(calm(client.lookup(ROOT, name.as_bytes()).await).inode);
    (inode, calm(client.open(inode, READ_ONLY).await))
}

/// O3: reads an open file that has no name left. The mount has nothing cached, so the bytes come
/// from the chunkservers.
async fn read(client: &Arc<Client>, handle: Handle, name: &str) {
    tokio::time::sleep(A_WHILE).await;
    client.drop_caches();
    match client.read(handle, 0, FILE_BYTES).await.map(|pieces| pieces.concat()) {
        Ok(found) if found == written(name) => stats::count("removed files read"),
        found => {
            let found = found.map(|bytes| bytes.len());
            violation(
                Oracle::Durability,
                format!("{name} was removed while it was open, and reading it gives {found:?}"),
            );
        }
    }
    client.release(handle).await;
}
