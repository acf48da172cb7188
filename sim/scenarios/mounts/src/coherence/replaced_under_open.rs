//! A program replaces a file again and again: it writes a new file and renames it over the old one.
//! Others on the same mount open the file by its name, and read it later.
//!
//! Checked: an open file stays readable, whole and unchanged, although its last name is gone (O2,
//! O3). Not checked: crashes (`cluster_chaos`); a file that another mount replaces
//! (`removed_elsewhere`, `names_made_anew`).

use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_ONLY, try_create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "replaced_under_open",
    about: "a file is replaced while programs open it: open files stay readable",
    seeds: 6,
    limit: Duration::from_secs(300),
    must_count: &["files replaced", "files read after a while"],
    run: |seed| Box::pin(run(seed)),
};

const NAME: &[u8] = b"file";
const VERSIONS: u8 = 60;
const READERS: u64 = 4;
/// About twice the time for which a removed file lingers if no mount pins it, milliseconds.
const A_WHILE_MS: u64 = 7_000;
/// Bytes of the file: too many for an inline piece. The garbage of a few versions is enough for
/// holes.
const BYTES: usize = 20_000;

async fn run(seed: u64) {
    // Messages are slow and uneven, so that renames and opens overlap.
    let day = CalmDay::new(seed).copies(1).latency_us(2_000, 20_000).begin().await;
    let program = day.program(1, replaces_and_reads);
    program.ends(Duration::from_secs(240), "the programs do not end").await;
}

async fn replaces_and_reads(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let over = AtomicBool::new(false);
    let readers = (0..READERS).map(|number| {
        let rng = machine.rng("reader").fork(&number.to_string());
        read(&client, rng, &over)
    });
    let replacing = async {
        if let Err(errno) = replace(&client, machine.rng("replacing")).await {
            violation(Oracle::Availability, format!("replacing the file ends in {errno:?}"));
        }
        over.store(true, Ordering::Relaxed);
    };
    tokio::join!(replacing, join_all(readers));
    client
}

async fn replace(client: &Arc<Client>, mut rng: Rng) -> Result<(), Errno> {
    for version in 1..=VERSIONS {
        let (_, handle) = try_create(client, "new").await?;
        client.write(handle, 0, vec![version; BYTES].into()).await?;
        client.fsync(handle, false).await?;
        client.release(handle).await;
        client.rename(ROOT, b"new", ROOT, NAME, 0).await?;
        stats::count("files replaced");
        tokio::time::sleep(Duration::from_millis(rng.below(60))).await;
    }
    Ok(())
}

/// O2, O3: opens the file by its name, and reads it up to [`A_WHILE_MS`] later. If no mount pinned
/// it, the masters would often have purged it by then.
async fn read(client: &Arc<Client>, mut rng: Rng, over: &AtomicBool) {
    while !over.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(rng.below(40))).await;
        let Ok(attr) = client.lookup(ROOT, NAME).await else { continue };
        let Ok(handle) = client.open(InodeId(attr.inode), READ_ONLY).await else {
            stats::count("files gone when they were to be opened");
            continue;
        };
        tokio::time::sleep(Duration::from_millis(rng.below(A_WHILE_MS))).await;
        let read = client.read(handle, 0, BYTES).await.map(|pieces| pieces.concat());
        match read {
            Ok(found) if found.len() == BYTES && found.iter().all(|byte| *byte == found[0]) => {
                stats::count("files read after a while");
            }
            Ok(found) => violation(
                Oracle::DataIntegrity,
                format!("an open file has {} bytes, not all of one version", found.len()),
            ),
            Err(errno) => {
                violation(Oracle::Durability, format!("reading an open file ends in {errno:?}"))
            }
        }
        client.release(handle).await;
    }
}
