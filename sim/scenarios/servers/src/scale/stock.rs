//! Fills a cluster with millions of sealed chunks that no mount has written. Their rows go straight
//! into the masters' tables, and their replicas into the stocks of the disks. No file refers to
//! them.

use mooseng_core::checksum::block_crc;
use mooseng_core::codec::{encode_record, kind};
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::limits::{BLOCK_BYTES, CELL_BYTES, CHUNK_BYTES_MAX, Limits};
use mooseng_core::pb::{self, proposal::Kind};
use mooseng_namespace::Namespace;
use mooseng_namespace::tables::{ChunkTotals, Chunks, Counters, ServerChunks};
use mooseng_raft::TABLES;
use mooseng_sim_support::calm_day::Day;
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::disk::rated::{RatedDisk, Speed, Stock};
use mooseng_sim_world::world::Role;
use mooseng_tables::{Db, Read, TableError};
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;

/// The layout of the chunks, each of which has one stripe.
pub const LAYOUT: pb::Layout = pb::Layout { data: 4, parity: 2 };
const SHARDS: usize = (LAYOUT.data + LAYOUT.parity) as usize;

/// The chunk and the shard of each replica on a disk, by the number of its directory
/// (docs/internals/disk-format.md).
struct Replicas(BTreeMap<u8, Vec<(u64, u32)>>);

impl Stock for Replicas {
    fn list(&self, dir: &str) -> Vec<String> {
        if dir == "chunks" {
            return self.0.keys().map(|low| format!("{low:02x}")).collect();
        }
        let low = dir.strip_prefix("chunks/").and_then(|low| u8::from_str_radix(low, 16).ok());
        let here = low.and_then(|low| self.0.get(&low)).into_iter().flatten();
        here.map(|(id, shard)| format!("{id:016x}-{id:x}-{shard}-{}.dat", LAYOUT.data)).collect()
    }

    fn file(&self, path: &str) -> Option<(Vec<u8>, u64)> {
        let chunk = u64::from_str_radix(path.get("chunks/00/".len()..)?.get(..16)?, 16).ok()?;
        let here = self.0.get(&(chunk as u8))?;
        let (_, shard) = here[here.binary_search_by_key(&chunk, |(id, _)| *id).ok()?];
        let data_shards = LAYOUT.data;
        let synced_len = CELL_BYTES as u64;
        let sealed = true;
        let header =
            pb::ReplicaHeader { chunk, r#gen: chunk, shard, data_shards, synced_len, sealed };
        let mut head = Vec::with_capacity(BLOCK_BYTES * 2);
        encode_record(kind::REPLICA_HEADER, &header.encode_to_vec(), &mut head);
        head.extend_from_slice(&[0; BLOCK_BYTES][head.len()..]);
        for block in 0..(CELL_BYTES / BLOCK_BYTES) as u32 {
            head.extend(
                block_crc(ChunkId(chunk), shard as u8, block, &[0; BLOCK_BYTES]).to_le_bytes(),
            );
        }
        let table = CHUNK_BYTES_MAX / data_shards as usize / BLOCK_BYTES * 4;
        Some((head, (BLOCK_BYTES + table + CELL_BYTES) as u64))
    }
}

/// Fills the log with commands that change nothing, so that the masters write checkpoints.
pub async fn checkpoint(Day { world, cluster, .. }: &Day) {
    for _ in 0..20 {
        let kind = Some(Kind::RemoveClass("?".repeat(200_000)));
        _ = cluster.leader(world).expect("a leader").propose(pb::Proposal { kind }).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Stops the cluster, gives it so many replicas, and starts it again.
pub async fn fill(day: &Day, replicas: u64) {
    let Day { world, cluster, .. } = day;
    let disk = |name: &str| cluster.rated.lock()[name].clone();
    checkpoint(day).await;
    let servers = (1..=world.options.chunkservers.into()).map(ServerId);
    let names = Vec::from_iter(servers.map(|id| machine(world, &cluster.calm_view(world), id)));
    day.kill(&world.all_names());
    tokio::time::sleep(Duration::from_secs(1)).await;
    // The killed masters still have their tables open.
    let scratch = RatedDisk::new(Speed::MASTER, 1 << 50);
    scratch.copy_from(&disk("m1"), TABLES);
    let limits = Limits { redb_cache_bytes: 256 << 20, ..Limits::production() };
    let (db, meta) = Db::open(scratch.clone(), TABLES, &limits).expect("tables");
    let mut tables = Tables(Namespace::new(db, world.limits()), meta.expect("a checkpoint"));
    let held = tables.add_chunks(day, replicas / SHARDS as u64).expect("tables");
    world.names(Role::Master).iter().for_each(|name| disk(name).copy_from(&scratch, TABLES));
    for (name, held) in names.iter().zip(held) {
        let mut stock = Replicas(BTreeMap::new());
        held.into_iter().for_each(|one| stock.0.entry(one.0 as u8).or_default().push(one));
        _ = disk(name).stock.set(Box::new(stock));
    }
    day.restart(&world.all_names()).await;
}

/// The tables of a stopped master, and their position in the log.
struct Tables(Namespace, pb::CheckpointMeta);

impl Tables {
    /// Returns the chunks and shards of each server.
    fn add_chunks(&mut self, day: &Day, count: u64) -> Result<Vec<Vec<(u64, u32)>>, TableError> {
        let mut counters = self.0.db().get::<Counters>(&0)?.unwrap_or_default();
        let mut servers = Vec::from_iter(1..=u64::from(day.world.options.chunkservers));
        let mut held = vec![Vec::new(); servers.len()];
        let mut rng = day.world.rng("stock");
        let mut chunk = pb::Chunk {
            layout: Some(LAYOUT),
            state: pb::ChunkState::Sealed.into(),
            committed_len: CELL_BYTES as u64 * u64::from(LAYOUT.data),
            ..Default::default()
        };
        for id in counters.next_id + 1..=counters.next_id + count {
            (0..SHARDS).for_each(|at| servers.swap(at, at + rng.index(held.len() - at)));
            let replica = |(shard, &server)| pb::Replica { r#gen: id, shard, server };
            chunk.id = id;
            chunk.replicas = (0..).zip(&servers[..SHARDS]).map(replica).collect();
            chunk.replicas.iter().for_each(|it| held[it.server as usize - 1].push((id, it.shard)));
            self.room()?.insert::<Chunks>(&ChunkId(id), &chunk)?;
        }
        for (server, held) in (1..).map(ServerId).zip(&held) {
            for (id, _) in held {
                self.room()?.insert::<ServerChunks>(&(server, ChunkId(*id)), &pb::EmptyRow {})?;
            }
        }
        counters.next_id = chunk.id + 1;
        self.room()?.put::<Counters>(&0, &counters)?;
        self.room()?.delete::<ChunkTotals>(&0)?;
        let range_bits = day.world.limits().report_page.ilog2();
        let most = u32::MAX;
        let kind = Some(Kind::CountChunks(pb::CountChunksCmd { range_bits, most }));
        let count = pb::Command { proposals: vec![pb::Proposal { kind }], ..Default::default() };
        self.0.apply(Default::default(), Default::default(), &count)?;
        self.checkpoint().map(|()| held)
    }

    /// The tables, with room for changes.
    fn room(&mut self) -> Result<&mut Db, TableError> {
        if self.0.db().overlay_bytes() > 32 << 20 {
            self.checkpoint()?;
        }
        Ok(self.0.db_mut())
    }

    fn checkpoint(&mut self) -> Result<(), TableError> {
        let db = self.0.db_mut();
        let finished = db.begin_checkpoint(self.1.clone(), true).expect("none runs").write()?;
        drop(db.finish_checkpoint(finished));
        Ok(())
    }
}
