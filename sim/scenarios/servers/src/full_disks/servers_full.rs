//! The chunkservers' disks are full while a writer streams more bytes than a mount keeps in memory.
//! Then there is space again.
//!
//! Checked: write(2) or fsync(2) soon fails with ENOSPC, however far the writer has got (O7). When
//! there is space again, the writer rewrites and syncs the file, and must read the same bytes back
//! (O3). Not checked: masters whose disks are full (`master_full`).

use mooseng_client::{Client, Handle};
use mooseng_core::errno::Errno;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::try_create;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::{Role, World};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "servers_full",
    about: "the chunkservers are full under a streaming writer, which soon gets ENOSPC",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &["writes refused", "files whole afterwards"],
    run: |seed| Box::pin(run(seed)),
};

const PIECE: usize = 50_000;
/// Pieces of the file: several times as many bytes as a mount keeps in memory.
const PIECES: u64 = 60;
/// A call must end within this time after the masters have answered that there is no space.
const SOON: Duration = Duration::from_secs(30);

async fn run(seed: u64) {
    let day = CalmDay::new(seed).begin().await;
    let writer = day.program(1, writes);
    writer.ends(Duration::from_secs(800), "the writer does not end").await;
    day.cluster.converge(&day.world).await;
}

async fn writes(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    if let Err(errno) = stream(&machine, &client).await {
        violation(
            Oracle::Availability,
            format!("a call ends in {errno:?}, although there is space"),
        );
    }
    client
}

/// Streams a file while the disks are full, and once more when there is space.
async fn stream(machine: &Machine, client: &Arc<Client>) -> Result<(), Errno> {
    let world = machine.world();
    let mut rng = machine.rng("writer");
    let (_, handle) = try_create(client, "file").await?;
    write(client, handle, 0).await?;
    client.fsync(handle, false).await?;
    let full = plan::strikes(FaultClass::FullDisk);
    set_full(&world, full);
    tokio::time::sleep(Duration::from_millis(rng.below(3_000))).await;
    match (write_all(client, handle).await, full) {
        (Err(Errno::ENOSPC), _) => stats::count("writes refused"),
        (Ok(()), false) => {}
        (other, _) => {
            violation(Oracle::Availability, format!("writing to full disks ends in {other:?}"))
        }
    }
    set_full(&world, false);
    // By then heartbeats have told the masters that there is space.
    tokio::time::sleep(Duration::from_secs(3)).await;
    // This fsync may report the failure once more.
    let _ = client.fsync(handle, false).await;
    for piece in 0..PIECES {
        write(client, handle, piece).await?;
    }
    client.fsync(handle, false).await?;
    let whole = client.read(handle, 0, PIECE * PIECES as usize).await?.concat();
    if whole.len() != PIECE * PIECES as usize || whole.iter().any(|byte| *byte != 1) {
        violation(Oracle::Durability, "the file was synced, but does not hold what was written");
    }
    stats::count("files whole afterwards");
    client.release(handle).await;
    Ok(())
}

/// Makes the disks of all chunkservers full, or gives them space again.
fn set_full(world: &World, full: bool) {
    for name in world.names(Role::Chunkserver) {
        for disk in world.disks(&name) {
            disk.set_faults(|faults| faults.full = full);
        }
    }
}

/// Writes and syncs the whole file, or up to the first call that is refused.
async fn write_all(client: &Arc<Client>, handle: Handle) -> Result<(), Errno> {
    for piece in 0..PIECES {
        let asked = trace::now_ns();
        let written = write(client, handle, piece).await;
        let took = Duration::from_nanos(trace::now_ns() - asked);
        if took > SOON {
            violation(
                Oracle::Availability,
                format!("write takes {took:?} on full disks: {written:?}"),
            );
        }
        written?;
    }
    client.fsync(handle, false).await
}

async fn write(client: &Arc<Client>, handle: Handle, piece: u64) -> Result<(), Errno> {
    client.write(handle, piece * PIECE as u64, vec![1; PIECE].into()).await.map(drop)
}
