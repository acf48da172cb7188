//! Several writers fill chunkservers of very different sizes.
//!
//! Checked: nearly all bytes fit that statfs has promised (O7). Not checked: labels and regions,
//! which statfs leaves aside.

use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "uneven_servers",
    about: "chunkservers of very different sizes take what statfs has promised",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &["bytes that fit"],
    run: |seed| Box::pin(run(seed)),
};

/// What a server keeps free, and the room of a small one beyond that.
pub const RESERVE_BYTES: u64 = 9 << 20;
pub const SMALL_BYTES: u64 = 8 << 20;
/// Whole stripes of one, two and three data shards, because each fsync pads the last stripe.
const FILE_BYTES: usize = 384 << 10;
const WRITERS: usize = 4;
/// The last files of the writers fail, and chunks have headers.
const FITS_PERCENT: u64 = 85;

async fn run(seed: u64) {
    let day = CalmDay::new(seed);
    let (data, sizes): (_, &[u64]) = match seed % 4 {
        0 => (1, &[3, 1, 1, 1]),
        // Careless placement wastes the most room in this case.
        1 | 3 => (1, &[1, 4, 1, 1, 1]),
        _ => (2, &[2, 1, 1, 1, 1]),
    };
    let day = day.chunkservers(sizes.len() as u32).layout(data, 1).options();
    let day = CalmDay::of(mooseng_sim_world::world::Options { racks: 0, ..day }).prepare();
    let bytes = sizes.iter().map(|size| RESERVE_BYTES + size * SMALL_BYTES);
    day.cluster.server_bytes.lock().extend((1..).zip(bytes));
    day.form().await;
    day.program(1, fill).ends(Duration::from_secs(500), "the writers do not end").await;
}

/// O7: writes until the cluster is full, and compares that with the promise of statfs.
pub async fn fill(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let promised = calm(client.statfs().await).free_bytes;
    let writers = (0..WRITERS).map(|writer| write_all(&client, writer));
    let stored: u64 = join_all(writers).await.into_iter().sum();
    stats::add("bytes that fit", stored);
    if stored * 100 < promised * FITS_PERCENT {
        violation(
            Oracle::Availability,
            format!("statfs has promised {promised} bytes, and {stored} fit"),
        );
    }
    client
}

/// Writes files until one does not fit. Returns the bytes of the others.
async fn write_all(client: &Arc<Client>, writer: usize) -> u64 {
    let mut stored = 0;
    loop {
        let (_, handle) = create(client, &format!("{writer}-{stored}")).await;
        let written = client.write(handle, 0, vec![7; FILE_BYTES].into()).await;
        let synced = client.fsync(handle, false).await;
        client.release(handle).await;
        match written.and(synced) {
            Err(Errno::ENOSPC) => return stored,
            other => calm(other),
        }
        stored += FILE_BYTES as u64;
    }
}
