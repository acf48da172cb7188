//! Steps that the scenarios with regions share: mounts in each region write and read files, and a
//! region burns.

use super::calm_day::{Day, Machine};
use super::files::{READ_ONLY, make_long, open, read_long};
use futures_util::future::join_all;
use mooseng_core::errno::Errno;
use mooseng_core::limits::CELL_BYTES;
use mooseng_core::seam::Mutex;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::world::World;
use mooseng_sim_world::world::frames::Watcher;
use mooseng_sim_world::world::regions::{REGIONS, region_of};
use mooseng_sim_world::{stats, trace};
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call, calls};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const FAR_READS: &str = "reads from another region";
pub const FAR_BYTES: &str = "bytes read from another region";
const PATIENCE: Duration = Duration::from_secs(120);

/// When each file was synced, nanoseconds.
pub type Synced = Arc<Mutex<BTreeMap<String, u64>>>;

/// Counts [`FAR_READS`] and [`FAR_BYTES`].
pub struct FarReads;

impl Watcher for FarReads {
    fn sent(&self, node: &str, frame: &FrameInfo<'_>) {
        let number = frame.remote.split(['.', ':']).nth(3).unwrap_or_default();
        if frame.method == calls::Read::METHOD
            && region_of(node) != region_of(&format!("s{number}"))
        {
            stats::add(FAR_READS, frame.is_request.into());
            stats::add(FAR_BYTES, frame.payload.iter().map(|part| part.len() as u64).sum());
        }
    }
}

/// With k+m a file has one stripe, and a tail that is stored as copies.
pub fn file_bytes(world: &World) -> usize {
    match world.options.data as usize {
        1 => 20_000,
        data => data * CELL_BYTES + 5_000,
    }
}

/// Three mounts from this number on, one in each region, make so many files each.
pub async fn write(day: &Day, first: u32, files: u32, synced: &Synced) {
    let writers = (first..first + 3).map(|number| {
        let synced = synced.clone();
        let writes = move |machine: Machine| {
            let synced = synced.clone();
            async move {
                let client = machine.mount().await;
                for name in (0..files).map(|nth| format!("c{number}-{nth}")) {
                    make_long(&client, &name, file_bytes(&machine.world())).await;
                    synced.lock().insert(name, trace::now_ns());
                }
                let _ = client.shutdown().await;
            }
        };
        day.program(number, writes).ends(PATIENCE, "the files are not made")
    });
    join_all(writers).await;
}

/// A new mount reads the files `whole`, and gets EIO from those that are `lost`.
pub async fn read(day: &Day, number: u32, whole: Vec<String>, lost: Vec<String>) {
    let reads = move |machine: Machine| {
        let whole = whole.clone();
        let lost = lost.clone();
        async move {
            let client = &machine.mount().await;
            let bytes = file_bytes(&machine.world());
            for name in &whole {
                read_long(client, name, bytes).await;
            }
            let fails = async |name: &String| {
                let read =
                    client.read(open(client, name, READ_ONLY).await, 0, bytes).await.map(drop);
                if read != Err(Errno::EIO) {
                    violation(
                        Oracle::Durability,
                        format!("{name} is listed as unreadable, and gives {read:?}"),
                    );
                }
                stats::count("files lost with their region");
            };
            join_all(lost.iter().map(fails)).await;
        }
    };
    day.program(number, reads).ends(PATIENCE, "the files are not read").await;
}

/// A region loses power and is given up. `vet` gets the files that are listed as unreadable.
pub async fn burns(
    day: &Day,
    region: usize,
    survives: bool,
    synced: &Synced,
    vet: impl AsyncFnOnce(&[String]),
) {
    let world = &day.world;
    let next = (region + 1) % REGIONS.len();
    let (mut there, _) = world.region(region);
    there.iter().for_each(|name| world.power_loss(name));
    sleep(Duration::from_secs(8)).await;
    let lost = day.cluster.lose_region(world, REGIONS[region], REGIONS[next]).await;
    let lost = lost.expect("the region is silent");
    vet(&lost).await;
    if survives && !lost.is_empty() {
        violation(
            Oracle::Durability,
            format!("{lost:?} are lost with one region, which their class survives"),
        );
    }
    let (again, whole): (Vec<_>, _) =
        synced.lock().keys().cloned().partition(|name| lost.contains(name));
    read(day, 13 + next as u32, whole, lost).await;
    if !again.is_empty() {
        there.retain(|name| !name.starts_with('c'));
        day.restart(&there).await;
        read(day, 16, again, Vec::new()).await;
    }
}
