//! Several threads use one store on a real directory: one writes, seals, punches, rebuilds and
//! deletes, the others read and verify. Every block that they read has the bytes written there or
//! is a hole, and no replica counts as damaged.
#![expect(clippy::disallowed_methods, reason = "the test makes threads and a directory")]

use super::*;
use bytes::Bytes;
use mooseng_core::checksum::{block_crcs, hole_crc};
use mooseng_core::ids::{ChunkId, Generation};
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::pb::Hole;
use mooseng_core::seam::Disk;
use mooseng_core::seam::real::RealDisk;
use mooseng_core::seam::rng;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Replicas that the writer creates, one after another.
const REPLICAS: u64 = 400;
const READERS: usize = 3;

fn id_of(chunk: u64) -> ReplicaId {
    ReplicaId { chunk: ChunkId(chunk), generation: Generation(1), shard: 0, data_shards: 1 }
}

/// The bytes of blocks `from` to `from + blocks` of a replica.
fn fill(id: ReplicaId, from: u64, blocks: u64) -> Bytes {
    let byte = |at: u64| (at ^ (at >> 12) ^ id.chunk.0.wrapping_mul(31)) as u8;
    (from * BLOCK..(from + blocks) * BLOCK).map(byte).collect()
}

fn append(store: &Store, id: ReplicaId, from: u64, blocks: u64) {
    let data = fill(id, from, blocks);
    let crcs = block_crcs(id.chunk, id.crc_shard(), from as u32, &data);
    let append = Append::checked(id, from * BLOCK, data, crcs, true).unwrap();
    assert_eq!(store.append(&append).unwrap(), (from + blocks) * BLOCK);
}

/// Makes a sealed replica of 12 blocks, and punches a hole in it. Every fourth replica is rebuilt.
/// The others are appended to and sealed, and the seal cuts off their last 4 blocks.
fn make_replica(store: &Arc<Store>, id: ReplicaId) {
    if id.chunk.0.is_multiple_of(4) {
        let mut build = store.build(id, 12 * BLOCK).unwrap();
        build.write(&fill(id, 0, 12), &[]).unwrap();
        build.finish().unwrap();
    } else {
        for piece in 0..4 {
            append(store, id, piece * 4, 4);
            if piece == 1 {
                store.sync(&[id]).remove(0).unwrap();
            }
        }
        store.seal(id, 12 * BLOCK).unwrap();
    }
    store.punch(id, &[Hole { from: 2 * BLOCK, end: 5 * BLOCK }]).unwrap();
}

/// Reads up to 8 blocks of a replica and checks them; with `verify` also checks all its blocks.
/// Returns the number of blocks read.
fn read_and_check(store: &Store, id: ReplicaId, verify: bool) -> Result<u64, StoreError> {
    if verify {
        let bad = store.verify(id)?;
        assert!(bad.is_empty(), "{id}: blocks {bad:?} are bad");
    }
    let from = rng::random_u64() % 16;
    let resident = store.read_resident(id, from * BLOCK, 8 * BLOCK)?;
    let read = resident.map_or_else(|| store.read(id, from * BLOCK, 8 * BLOCK), Ok)?;
    let first = read.offset / BLOCK;
    let blocks = read.data.len() as u64 / BLOCK;
    let wanted = fill(id, first, blocks);
    let crcs = block_crcs(id.chunk, id.crc_shard(), first as u32, &wanted);
    for (i, block) in read.data.chunks(BLOCK_BYTES).enumerate() {
        let index = first as u32 + i as u32;
        let is_hole = read.crcs[i] == hole_crc(id.chunk, id.crc_shard(), index);
        let own = read.crcs[i] == crcs[i] && *block == wanted[i * BLOCK_BYTES..][..BLOCK_BYTES];
        assert!(own || is_hole && (2..5).contains(&index), "{id}: block {index} has wrong bytes");
    }
    Ok(blocks)
}

/// Reads the newest replicas until the writer has ended. Returns the number of blocks read.
fn read_until_end(store: &Store, ended: &AtomicBool, newest: &AtomicU64) -> u64 {
    let mut blocks = 0;
    while !ended.load(Ordering::Acquire) {
        let draw = rng::random_u64();
        let chunk = newest.load(Ordering::Acquire).saturating_sub(draw % 4).max(1);
        match read_and_check(store, id_of(chunk), draw.is_multiple_of(8)) {
            Ok(read) => blocks += read,
            Err(StoreError::NoSuchReplica(_)) => {}
            Err(error) => panic!("{error}"),
        }
    }
    blocks
}

#[test]
fn readers_beside_a_writer_see_only_right_blocks() {
    let dir = std::env::temp_dir().join(format!("mooseng-store-{}", rng::random_uuid()));
    let disk: Arc<dyn Disk> = RealDisk::create(&dir).unwrap();
    let claimed = assemble(vec![disk], None, &[]).unwrap().disks.swap_remove(0);
    let store = Arc::new(Store::open(claimed, Arc::new(Limits::tiny())).unwrap());
    let ended = AtomicBool::new(false);
    let newest = AtomicU64::new(0);
    let read = std::thread::scope(|scope| {
        let read = || read_until_end(&store, &ended, &newest);
        let readers: Vec<_> = (0..READERS).map(|_| scope.spawn(read)).collect();
        for chunk in 1..=REPLICAS {
            newest.store(chunk, Ordering::Release);
            make_replica(&store, id_of(chunk));
            if chunk > 3 {
                store.delete(&[id_of(chunk - 3)]).unwrap();
            }
        }
        ended.store(true, Ordering::Release);
        readers.into_iter().map(|reader| reader.join().expect("right blocks")).sum::<u64>()
    });
    assert!(read > 0, "the readers found nothing");
    assert_eq!(store.take_bad(), []);
    assert!(!store.failed());
    drop(store);
    std::fs::remove_dir_all(&dir).unwrap();
}
