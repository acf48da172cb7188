//! A chunkserver is drained while a mount has files open. The chunks move to other servers, but the
//! mount remembers the old ones.
//!
//! Checked: the mount reads the rest of the files without an error and as they were written,
//! although it first asks a server that no longer has the chunk (O2, O3). Not checked: other faults
//! at the same time (`damage_chaos` has them).

use mooseng_client::{Client, Handle};
use mooseng_core::ids::InodeId;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "drain_under_reader",
    about: "chunks move to other servers under a mount that remembers the old ones",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["chunkservers emptied", "files read after a drain"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 6;
/// Size of each file. When the mount reads the first block, its read-ahead does not reach the
/// second half.
const BYTES: usize = 3 << 20;

/// Steps of the scenario: the files are open and their first blocks read; a chunkserver is drained;
/// the rest is read.
const OPENED: u8 = 1;
const DRAINED: u8 = 2;
const READ: u8 = 3;

async fn run(seed: u64) {
    // With one copy, the mount has no other old server to read from.
    let calm = CalmDay::new(seed).copies(1).production_limits();
    let day = calm.patience(2 * CONVERGED).begin().await;
    let Day { world, cluster, steps } = &day;
    let mut rng = world.rng("drain");
    day.program(1, reads_before_and_after);
    steps.wait_for(OPENED).await;
    if plan::strikes(FaultClass::Drain) {
        cluster.drain(world, rng.range(1, 4) as u32).await;
        cluster.empties(world).await;
    }
    // The seed decides whether the mount reads before or after the drained server has deleted its
    // replicas.
    tokio::time::sleep(Duration::from_millis(rng.range(0, 5_000))).await;
    steps.reach(DRAINED);
    steps.wait_for(READ).await;
}

/// Opens the files and reads the first block of each. After the drain it reads their second halves.
async fn reads_before_and_after(machine: Machine) -> [Arc<Client>; 2] {
    let writer = machine.mount().await;
    let reader = machine.mount().await;
    let open = open_all(&writer, &reader).await;
    machine.steps.reach(OPENED);
    machine.steps.wait_for(DRAINED).await;
    for (number, handle) in open.into_iter().enumerate() {
        let half = BYTES / 2;
        match reader.read(handle, half as u64, half).await {
            Ok(found) if found.concat() == bytes(number)[half..] => {
                stats::count("files read after a drain");
            }
            found => {
                let found = found.map(|pieces| format!("{} bytes", pieces.concat().len()));
                let expected = format!("the {half} bytes that were written");
                violation(
                    Oracle::Durability,
                    format!("file {number} after a drain: {found:?}, not {expected}"),
                );
            }
        }
    }
    machine.steps.reach(READ);
    [writer, reader]
}

/// One mount writes the files. The other mount opens them and reads the first block of each.
async fn open_all(writer: &Arc<Client>, reader: &Arc<Client>) -> Vec<Handle> {
    let mut open = Vec::new();
    for number in 0..FILES {
        let (attr, handle) = create(writer, &format!("f{number}")).await;
        calm(writer.write(handle, 0, bytes(number).into()).await);
        calm(writer.fsync(handle, false).await);
        writer.release(handle).await;
        let handle = calm(reader.open(InodeId(attr.inode), READ_ONLY).await);
        calm(reader.read(handle, 0, 4096).await);
        open.push(handle);
    }
    open
}

/// The content of file `number`.
fn bytes(number: usize) -> Vec<u8> {
    (0..BYTES).map(|at| (at ^ (at >> 11) ^ number) as u8).collect()
}
