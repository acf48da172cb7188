//! Mounts in three regions write files of a class that survives a region, has a home, or has no policy. The class
//! moves, a region is silent for a while, and then one burns under load and is given up.
//!
//! Checked: shards lie where the policy says (O6); a mount reads copies of its own region; a silent region causes no
//! copying; a class that survives a region loses nothing that was synced, and otherwise `region lost` names exactly the
//! files that give EIO, until the region returns (O3). Not checked: other faults at the same time (`region_chaos`).

use super::calm_day::{CalmDay, Day, Machine};
use super::files::{READ_ONLY, make_long, open, read_long};
use crate::failure::violation;
use crate::harness::Scenario;
use crate::oracles::liveness::{CONVERGED, within};
use crate::world::World;
use crate::world::frames::Watcher;
use crate::world::regions::{Distances, REGIONS, region_of};
use crate::{stats, trace};
use futures_util::future::join_all;
use mooseng::errno::Errno;
use mooseng::ids::{ChunkId, ServerId};
use mooseng::limits::CELL_BYTES;
use mooseng::namespace::tables::{Chunks, Servers};
use mooseng::pb;
use mooseng::seam::Mutex;
use mooseng::tables::Read;
use mooseng::wire::hook::FrameInfo;
use mooseng::wire::{Call, calls};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "region_burns",
    about: "a region falls silent, and one burns under load",
    seeds: 6,
    limit: Duration::from_secs(1_800),
    must_count: &["files read again", "files lost with their region"],
    run: |seed| Box::pin(run(seed)),
};

pub(super) const FAR_READS: &str = "reads from another region";
pub(super) const FAR_BYTES: &str = "bytes read from another region";
const PATIENCE: Duration = Duration::from_secs(120);

/// When each file was synced, nanoseconds.
pub(super) type Synced = Arc<Mutex<BTreeMap<String, u64>>>;

/// Counts [`FAR_READS`] and [`FAR_BYTES`].
pub(super) struct FarReads;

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

async fn run(seed: u64) {
    let (data, parity, survives, has_home) = match seed % 6 {
        0 => (1, 1, true, false),
        1 => (1, 2, true, true),
        2 => (2, 1, true, false),
        3 => (1, 1, false, false),
        4 => (1, 1, false, true),
        _ => (4, 2, true, true),
    };
    let calm = CalmDay::new(seed)
        .masters(3)
        .chunkservers(9)
        .layout(data, parity)
        .deadline_s(20)
        .clocks_off_ms(50);
    let day = calm.frames(|net| net.regions = Some(Distances::of([30, 80, 30]))).begin().await;
    day.world.frames.watch(FarReads);
    let (mut rng, synced) = (day.world.rng("regions"), Synced::default());
    let mut home = 0;
    for first in [1, 4] {
        home = rng.index(REGIONS.len());
        let home = if has_home { REGIONS[home] } else { "" };
        day.cluster.set_policy(&day.world, home, survives, &[]).await.expect("the policy fits");
        write(&day, first, 1, &synced).await;
        within("ms until chunks have moved", CONVERGED, trace::now_ns(), || {
            is_placed(&day, home, survives)
        })
        .await;
    }
    if data == 1 {
        // Without a home, a mount finds in its region what the mount of that region has written.
        let reader = if has_home { home } else { 0 };
        let before = stats::get(FAR_READS);
        read(&day, 10 + reader as u32, vec!["c4-0".to_owned()], Vec::new()).await;
        if stats::get(FAR_READS) > before {
            violation("O7", "a mount reads from another region although its own has a copy");
        }
    }
    falls_silent(&day, rng.index(REGIONS.len())).await;
    let burnt = rng.index(REGIONS.len());
    let _ = tokio::time::timeout(
        Duration::from_millis(rng.range(1_500, 3_500)),
        write(&day, 7, 6, &synced),
    )
    .await;
    burns(&day, burnt, survives, &synced, async |_| {}).await;
}

/// With k+m a file has one stripe, and a tail that is stored as copies.
pub(super) fn file_bytes(world: &World) -> usize {
    match world.options.data as usize {
        1 => 20_000,
        data => data * CELL_BYTES + 5_000,
    }
}

/// Three mounts from this number on, one in each region, make so many files each.
pub(super) async fn write(day: &Day, first: u32, files: u32, synced: &Synced) {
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
pub(super) async fn read(day: &Day, number: u32, whole: Vec<String>, lost: Vec<String>) {
    let reads = move |machine: Machine| {
        let (whole, lost) = (whole.clone(), lost.clone());
        async move {
            let (client, bytes) = (&machine.mount().await, file_bytes(&machine.world()));
            for name in &whole {
                read_long(client, name, bytes).await;
            }
            let fails = async |name: &String| {
                let read =
                    client.read(open(client, name, READ_ONLY).await, 0, bytes).await.map(drop);
                if read != Err(Errno::EIO) {
                    violation("O3", format!("{name} is listed as unreadable, and gives {read:?}"));
                }
                stats::count("files lost with their region");
            };
            join_all(lost.iter().map(fails)).await;
        }
    };
    day.program(number, reads).ends(PATIENCE, "the files are not read").await;
}

fn is_placed(day: &Day, home: &str, survives: bool) -> Result<(), String> {
    let view = day.cluster.leader(&day.world).ok_or("no master leads")?.view();
    for row in view.range::<Chunks>(&ChunkId(0), None) {
        let (id, chunk) = row.expect("tables");
        let label = |replica: &pb::Replica| {
            view.get::<Servers>(&ServerId(replica.server))
                .expect("tables")
                .unwrap_or_default()
                .labels
                .concat()
        };
        let labels: Vec<String> = chunk.replicas.iter().map(label).collect();
        let is_right = |label: &String| {
            let together = labels.iter().filter(|other| *other == label).count();
            if survives {
                together <= day.world.options.parity as usize
            } else {
                together == labels.len() && label.ends_with(home)
            }
        };
        if !labels.iter().all(is_right) {
            return Err(format!("chunk {id} lies in {labels:?}"));
        }
    }
    Ok(())
}

/// A region is cut off for much longer than a single server may be silent: in one run of fifty for ten minutes.
async fn falls_silent(day: &Day, region: usize) {
    let (world, before) = (&day.world, stats::get(FAR_READS));
    let (there, others) = world.region(region);
    world.cut(&there, &others);
    sleep(if world.options.seed.is_multiple_of(50) {
        Duration::from_secs(600)
    } else {
        world.limits().server_dead * 2
    })
    .await;
    world.join(&there, &others);
    day.cluster.converge(world).await;
    // Each region has been heard from.
    sleep(world.limits().server_suspect).await;
    if stats::get(FAR_READS) > before {
        violation("O6", "bytes were copied between regions because one of them was silent");
    }
}

/// A region loses power and is given up. `vet` gets the files that are listed as unreadable.
pub(super) async fn burns(
    day: &Day,
    region: usize,
    survives: bool,
    synced: &Synced,
    vet: impl AsyncFnOnce(&[String]),
) {
    let (world, next) = (&day.world, (region + 1) % REGIONS.len());
    let (mut there, _) = world.region(region);
    there.iter().for_each(|name| world.power_loss(name));
    sleep(Duration::from_secs(8)).await;
    let lost = day.cluster.lose_region(world, REGIONS[region], REGIONS[next]).await;
    let lost = lost.expect("the region is silent");
    vet(&lost).await;
    if survives && !lost.is_empty() {
        violation("O3", format!("{lost:?} are lost with one region, which their class survives"));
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
