//! A mount with a cache on its own disk reads files that exceed its memory. Later the cache is
//! damaged, full, failing, slow or too small, and loses power between two mounts.
//!
//! Checked: every read gives the right bytes (O3), also after the files were overwritten. While the
//! cache is sound, a new mount reads nothing from the chunkservers.

use mooseng_client::Client;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create, open};
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "local_cache",
    about: "a mount reads through a cache on its disk, which is damaged, full or too small",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &[FOUND],
    run: |seed| Box::pin(run(seed)),
};

const FOUND: &str = "bytes read from the local cache";
const BLOCKS: &str = "mooseng-cache.blocks";
const FILES: usize = 4;

async fn run(seed: u64) {
    let data = 1 + seed as u32 % 2;
    let day = CalmDay::new(seed).layout(data, 1).begin().await;
    day.program(1, reads).ends(Duration::from_secs(800), "the files are not read").await;
    day.cluster.converge(&day.world).await;
}

async fn reads(machine: Machine) -> Arc<Client> {
    let writer = machine.mount().await;
    let mut rng = machine.rng("cache");
    let disk = SimDisk::new("cache", 1 << 30, rng.below(1 << 32));
    let mut files = Vec::new();
    for nth in 0..FILES {
        files.push(write(&writer, nth, &mut rng).await);
    }
    for round in 0..8 {
        disk.fence(round + 1);
        let client = machine.mount().await;
        let size = if round < 6 { 64 << 20 } else { 3 << 20 };
        client.set_cache(disk.handle(round + 1), size).await.expect("the cache opens");
        if round >= 2 {
            strike(&disk, round, &mut rng);
            let nth = rng.index(FILES);
            files[nth] = write(&writer, nth, &mut rng).await;
        }
        for (nth, content) in files.iter().enumerate() {
            let handle = open(&client, &format!("f{nth}"), READ_ONLY).await;
            if calm(client.read(handle, 0, content.len() + 1).await).concat() != *content {
                violation(Oracle::Durability, format!("f{nth} has wrong bytes in round {round}"));
            }
            client.release(handle).await;
        }
        let counted = client.stats();
        stats::add(FOUND, counted.cache_read_bytes);
        if round == 1 && counted.read_bytes > 0 {
            violation(
                Oracle::Availability,
                format!("{} bytes were not in the cache", counted.read_bytes),
            );
        }
        // The cache stores in the background.
        tokio::time::sleep(Duration::from_secs(1)).await;
        calm(client.shutdown().await);
        disk.set_faults(|faults| *faults = Default::default());
        disk.relieve();
        if round >= 2 && rng.below(2) == 0 {
            disk.power_loss();
        }
    }
    writer
}

async fn write(client: &Arc<Client>, nth: usize, rng: &mut Rng) -> Vec<u8> {
    let salt = rng.index(1 << 16);
    let content: Vec<u8> = (0..200_000).map(|at| (salt + at + at / 251) as u8).collect();
    let (_, handle) = create(client, &format!("f{nth}")).await;
    calm(client.write(handle, 0, content.clone().into()).await);
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
    content
}

fn strike(disk: &SimDisk, round: u64, rng: &mut Rng) {
    match round % 4 {
        2 => {
            let length = disk.written(BLOCKS).map_or(0, |bytes| bytes.len() as u64);
            (0..200).for_each(|_| _ = disk.rot(BLOCKS, rng.below(length.max(1)), 1));
        }
        3 => disk.fill_after(rng.below(4)),
        0 => disk.set_faults(|faults| (faults.next_read_eio, faults.next_write_eio) = (3, 3)),
        _ => disk.set_faults(|faults| faults.hangs_ms = 2_000),
    }
}
