//! A mount is frozen until its session has expired, as on a laptop that sleeps, and works as soon
//! as it runs again. Answers to its requests for new chunks come late.
//!
//! Checked: what programs do after the freeze belongs to the next session, and is not lost with the
//! old one, although the client does not know yet that this has expired (O7). Not checked: other
//! faults (`damage_chaos`).

use mooseng_client::{Client, Handle, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_sim_support::admin_calls::without_resumption;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create, try_create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

pub const SCENARIO: Scenario = Scenario {
    name: "write_after_sleep",
    about: "bytes that are written in the next session are not lost with the old one",
    seeds: 8,
    limit: Duration::from_secs(300),
    must_count: &["written in the last session and lost", "written in the next session"],
    run: |seed| Box::pin(run(seed)),
};

/// Too many for an inline piece.
const BYTES: usize = 20_000;
/// The only step of the scenario: the first file is open.
const READY: u8 = 1;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).late_frames("OpenChunk").begin().await;
    let Day { world, cluster, steps } = &day;
    let thaw = Arc::new(Notify::new());
    let thaws = thaw.clone();
    let writer = day.program(1, move |machine| writes_at_once(machine, thaws.clone()));
    steps.wait_for(READY).await;
    if plan::strikes(FaultClass::ClientFrozen) {
        world.pause("c1");
        let freeze = tokio::time::sleep(world.limits().session_ttl + Duration::from_secs(2));
        // In every second run the mount can resume its session.
        if seed % 2 == 1 { without_resumption(&day, freeze).await } else { freeze.await }
    }
    thaw.notify_waiters();
    world.resume("c1");
    writer.ends(CONVERGED, "nothing is written in the next session").await;
    cluster.converge(world).await;
}

/// Waits for the end of the freeze, and writes to several files at once.
async fn writes_at_once(machine: Machine, thaw: Arc<Notify>) -> Arc<Client> {
    let client = machine.mount().await;
    let (_, old) = create(&client, "old").await;
    let (_, synced) = create(&client, "synced").await;
    let (cut, _) = create(&client, "cut").await;
    calm(client.write(synced, 0, vec![6].into()).await);
    calm(client.fsync(synced, false).await);
    // The mount has no open chunk yet, so the write-back of these bytes asks for one in the expired
    // session.
    calm(client.write(old, 0, vec![7; BYTES].into()).await);
    let thawed = thaw.notified();
    machine.steps.reach(READY);
    thawed.await;
    let resize = SetAttr { size: Some(9), ..SetAttr::default() };
    tokio::join!(
        syncs_old_bytes(&client, old),
        succeeds("a write to a synced file", write(&client, synced)),
        succeeds("a change of size", async {
            client.setattr(InodeId(cut.inode), resize).await.map(drop)
        }),
        succeeds("a new file", async { write(&client, try_create(&client, "new").await?.1).await }),
    );
    client
}

/// Bytes that were written before the freeze may be lost with the session.
async fn syncs_old_bytes(client: &Arc<Client>, handle: Handle) {
    if client.fsync(handle, false).await.is_err() {
        stats::count("written in the last session and lost");
    }
}

/// O7: nothing that begins after the freeze is lost.
async fn succeeds(what: &str, call: impl Future<Output = Result<(), Errno>>) {
    match call.await {
        Ok(()) => stats::count("written in the next session"),
        Err(errno) => {
            violation(Oracle::Availability, format!("{what} after the freeze ends in {errno:?}"))
        }
    }
}

async fn write(client: &Arc<Client>, handle: Handle) -> Result<(), Errno> {
    client.write(handle, 0, vec![7; BYTES].into()).await?;
    client.fsync(handle, false).await
}
