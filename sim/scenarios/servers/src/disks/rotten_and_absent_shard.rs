//! One shard of an erasure-coded file is rotten. Another one cannot be read for a while, because
//! its server does not answer, or its disk gives errors, or first the one and then the other. The
//! layout tolerates the loss of one shard, but not of two.
//!
//! Checked: a reader waits until it can read the second shard again, and gets what was written
//! (O3). Not checked: repair.

use mooseng_client::Client;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::CELL_BYTES;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::World;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "rotten_and_absent_shard",
    about: "one shard is rotten, another cannot be read for a while: readers wait, no EIO",
    seeds: 6,
    limit: Duration::from_secs(300),
    must_count: &[
        "read while one was silent",
        "read while a disk gave errors",
        "read while one was silent, then gave errors",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// Data shards. There is one parity shard.
const DATA: usize = 2;
// Steps of the scenario: the file is written; one shard is rotten and another cannot be read; the
// file is read.
const WRITTEN: u8 = 1;
const DAMAGED: u8 = 2;
const OVER: u8 = 3;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).layout(DATA as u32, 1).production_limits().begin().await;
    let Day { world, steps, .. } = &day;
    day.program(1, move |machine| writes_and_reads(machine, Away::of(seed)));
    steps.wait_for(WRITTEN).await;
    let mut rng = world.rng("rot");
    let victims = shards(world);
    // The shard that cannot be read is one that the reader needs at first. The rotten one is any
    // other shard.
    let unreadable = rng.below(DATA as u64) as usize;
    let rotten = (unreadable + 1 + rng.below(DATA as u64) as usize) % (DATA + 1);
    if plan::strikes(FaultClass::Rot) {
        let (name, path) = &victims[rotten];
        let disk = world.disks(name)[0].clone();
        let len = disk.written(path).map_or(0, |bytes| bytes.len() as u64);
        (0..len).step_by(512).for_each(|at| _ = disk.rot(path, at, 1));
    }
    be_unreadable(&day, &victims[unreadable].0, Away::of(seed), &mut rng).await;
    steps.wait_for(OVER).await;
}

async fn writes_and_reads(machine: Machine, away: Away) -> [Arc<Client>; 2] {
    let writer = machine.mount().await;
    let bytes = vec![7; 2 * DATA * CELL_BYTES];
    let inode = write(&writer, &bytes).await;
    // A new mount has nothing cached, and has talked to no server yet.
    let reader = machine.mount().await;
    machine.steps.reach(WRITTEN);
    machine.steps.wait_for(DAMAGED).await;
    read(&reader, inode, &bytes).await;
    stats::count(match away {
        Away { silent: true, errors: true } => "read while one was silent, then gave errors",
        Away { silent: true, .. } => "read while one was silent",
        Away { .. } => "read while a disk gave errors",
    });
    machine.steps.reach(OVER);
    [writer, reader]
}

/// Why the second shard cannot be read for a while.
#[derive(Clone, Copy)]
struct Away {
    /// Its server does not answer.
    silent: bool,
    /// Its disk gives errors, after the silence if there was one.
    errors: bool,
}

impl Away {
    fn of(seed: u64) -> Away {
        Away { silent: !seed.is_multiple_of(3), errors: seed % 3 != 1 }
    }
}

/// Makes the shard on this machine unreadable for a while.
async fn be_unreadable(day: &Day, name: &str, away: Away, rng: &mut Rng) {
    let Day { world, steps, .. } = day;
    let disk = &world.disks(name)[0];
    if away.silent && plan::strikes(FaultClass::Pause) {
        world.pause(name);
    }
    if away.errors {
        disk.set_faults(|faults| faults.read_eio = Ratio::one_in(1));
    }
    steps.reach(DAMAGED);
    if away.silent {
        tokio::time::sleep(Duration::from_millis(rng.range(3_000, 6_000))).await;
        world.resume(name);
    }
    if away.errors {
        tokio::time::sleep(Duration::from_millis(rng.range(500, 2_500))).await;
        disk.set_faults(|faults| faults.read_eio = Ratio::NEVER);
    }
}

/// The machine and the path of each shard, in the order of shards.
fn shards(world: &World) -> Vec<(String, String)> {
    let mut found: Vec<(u32, String, String)> = Vec::new();
    for number in 1..=world.options.chunkservers {
        let name = format!("s{number}");
        let files = world.disks(&name)[0].paths();
        found.extend(
            files.into_iter().filter_map(|path| Some((shard_of(&path)?, name.clone(), path))),
        );
    }
    found.sort();
    found.into_iter().map(|(_, name, path)| (name, path)).collect()
}

/// The number of a shard. The name of its file consists of chunk, generation, shard and number of
/// data shards. `None` for files of other chunks.
fn shard_of(path: &str) -> Option<u32> {
    let name = path.rsplit('/').next()?.strip_suffix(".dat")?;
    let parts: Vec<&str> = name.split('-').collect();
    let is_striped = parts.last()?.parse() == Ok(DATA);
    parts.get(2).filter(|_| is_striped)?.parse().ok()
}

/// Writes and syncs a file of whole stripes.
async fn write(client: &Arc<Client>, bytes: &[u8]) -> InodeId {
    let (attr, handle) = create(client, "file").await;
    calm(client.write(handle, 0, bytes.to_vec().into()).await);
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
    InodeId(attr.inode)
}

/// O3: reads the whole file, although too few shards can be read at first.
async fn read(client: &Arc<Client>, inode: InodeId, bytes: &[u8]) {
    let read = async {
        let handle = client.open(inode, READ_ONLY).await?;
        client.read(handle, 0, bytes.len()).await
    };
    match read.await {
        Ok(found) if found.concat() == bytes => {}
        Ok(_) => violation(Oracle::Durability, "the file does not hold what was written"),
        Err(errno) => violation(
            Oracle::Durability,
            format!("one shard of three is damaged, and reading ends in {errno:?}"),
        ),
    }
}
