//! Reads every file through a new mount, and compares it with the ledger.

use super::{Sizes, read_whole};
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::seam::Mutex;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::mounts::{connect, mount};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::ledger::{BLOCK, Ledger, Look};
use mooseng_sim_world::stats;
use mooseng_sim_world::world::World;
use std::sync::Arc;
use std::time::Duration;

/// A new mount with this number, without caches, reads every file and checks it against the ledger.
pub async fn audit(world: &Arc<World>, cluster: &Cluster, ledger: &Ledger, number: u32) {
    let done = Arc::new(Mutex::new(false));
    let ledger = ledger.clone();
    let finished = done.clone();
    let weak = Arc::downgrade(world);
    let cluster = cluster.clone();
    let blocks_max = Sizes::of(&world.options).file;
    // A killed mount may still hold inodes, and the shortest deadline of a run ends before
    // invariant G3 frees them.
    let mut limits = (*world.limits()).clone();
    limits.operation_deadline += limits.holder_silence_max();
    let limits = Arc::new(limits);
    mount(world, number, move |context, mut config| {
        config.limits = limits.clone();
        let ledger = ledger.clone();
        let finished = finished.clone();
        let weak = weak.clone();
        let cluster = cluster.clone();
        Box::pin(async move {
            let client = connect(&context, &config).await;
            for name in ledger.names() {
                if let Err(errno) = audit_file(&client, &ledger, &name, blocks_max).await {
                    let world = weak.upgrade().expect("the world outlives its machines");
                    let chunks = chunks::diagnosis(&world, &cluster);
                    violation(
                        Oracle::Durability,
                        format!("audit: reading {name} fails: {errno:?}; {chunks}"),
                    );
                }
            }
            *finished.lock() = true;
            // The supervisor would restart a process that ends.
            std::future::pending().await
        })
    });
    for _ in 0..1800 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if *done.lock() {
            return;
        }
    }
    stuck(Oracle::Availability, "the audit has not read every file after 180 s");
}

async fn audit_file(
    client: &Arc<Client>,
    ledger: &Ledger,
    name: &str,
    blocks_max: usize,
) -> Result<(), Errno> {
    // Cached directory entries may be as old as their time to live.
    client.drop_caches();
    let floors = ledger.floors(name);
    let before = ledger.existence(name);
    let found = client.lookup(ROOT, name.as_bytes()).await;
    match found {
        Ok(_) => {
            ledger.check_name("audit", name, before, true);
            ledger.found(name);
        }
        Err(Errno::ENOENT) => {
            ledger.check_name("audit", name, before, false);
            return Ok(());
        }
        Err(errno) => {
            violation(Oracle::Availability, format!("audit: lookup of {name} fails: {errno:?}"))
        }
    }
    let attr = found?;
    // Asks for more than the longest file, so that data behind the last written block shows.
    let asked = blocks_max + 16;
    let bytes = read_whole(client, InodeId(attr.inode), asked).await?;
    stats::add("blocks checked", (bytes.len() / BLOCK) as u64);
    if (bytes.len() as u64) < attr.size {
        let size = attr.size;
        let read = bytes.len();
        violation(
            Oracle::DataIntegrity,
            format!("audit: {name} has a size of {size}, but a read ends at {read}"),
        );
    }
    let look = Look { first: 0, asked, bytes: &bytes, floors: &floors, own: false };
    if ledger.check("audit", name, &look).ends_in_hole() {
        violation(
            Oracle::DataIntegrity,
            format!("audit: {name} of {} bytes ends in a hole", bytes.len()),
        );
    }
    Ok(())
}
