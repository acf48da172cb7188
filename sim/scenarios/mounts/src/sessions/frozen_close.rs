//! While the masters are down, a mount with `-o sync_close` writes a file and closes it. Its
//! machine is frozen until the deadline of the close has passed and the session has expired.
//!
//! Checked: if close succeeds, another mount reads what was written (O3). If close fails, and an
//! application nevertheless renames the file over another one, the other name holds one of the two
//! files, and it is whole (O3). Not checked: errors of other descriptors (`error_reporting`); other
//! faults.

use mooseng_client::Client;
use mooseng_core::ids::ROOT;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{FILE_BYTES, READ_ONLY, calm, create, make, open, read, written};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "frozen_close",
    about: "a mount is frozen while it closes a file: success means that the file is stored",
    seeds: 8,
    limit: Duration::from_secs(300),
    must_count: &["closes that failed"],
    run: |seed| Box::pin(run(seed)),
};

const NAME: &str = "file";
const OTHER: &str = "other";
const DEADLINE_S: u64 = 4;
/// A write-back may take this many times as long.
const DEADLINES: u64 = 3;
// Steps of the scenario: the file is open; the masters are down.
const READY: u8 = 1;
const AWAY: u8 = 2;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).deadline_s(DEADLINE_S).begin().await;
    let Day { world, cluster, steps } = &day;
    let writer = day.program(1, writes_and_closes);
    steps.wait_for(READY).await;
    let masters = world.names(Role::Master);
    day.kill(&masters);
    steps.reach(AWAY);
    let mut rng = world.rng("freeze");
    tokio::time::sleep(Duration::from_millis(rng.range(100, 2_000))).await;
    if plan::strikes(FaultClass::ClientFrozen) {
        world.pause("c1");
    }
    tokio::time::sleep(Duration::from_secs(DEADLINES * DEADLINE_S)).await;
    day.restart(&masters).await;
    // The masters measure the client's silence from their start on.
    tokio::time::sleep(world.limits().session_ttl + Duration::from_secs(2)).await;
    world.resume("c1");
    writer.ends(CONVERGED, "the file is not closed").await;
    cluster.converge(world).await;
}

/// Writes and closes the file, and checks what another mount reads.
async fn writes_and_closes(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    client.set_sync_close(true);
    make(&client, OTHER).await;
    let (_, handle) = create(&client, NAME).await;
    machine.steps.reach(READY);
    machine.steps.wait_for(AWAY).await;
    calm(client.write(handle, 0, written(NAME).into()).await);
    let closed = client.flush(handle).await;
    client.release(handle).await;
    match closed {
        Ok(()) => read(&machine.mount().await, NAME).await,
        Err(_) => {
            stats::count("closes that failed");
            replace(&client, &machine.mount().await).await;
        }
    }
    client
}

/// Renames the file over the other one, as `prog > file; mv file other` does in a shell although
/// the close has failed.
async fn replace(client: &Arc<Client>, reader: &Arc<Client>) {
    let renamed = client.rename(ROOT, NAME.as_bytes(), ROOT, OTHER.as_bytes(), 0).await;
    let handle = open(reader, OTHER, READ_ONLY).await;
    let found = calm(reader.read(handle, 0, FILE_BYTES).await).concat();
    reader.release(handle).await;
    if found != written(NAME) && (renamed.is_ok() || found != written(OTHER)) {
        violation(
            Oracle::Durability,
            format!("{OTHER} has {} bytes of neither file; rename: {renamed:?}", found.len()),
        );
    }
    stats::count("files renamed after a failed close");
}
