//! Tests of the chunk store on a simulated disk: its rules, full and failing disks, and a crash at
//! every I/O (O8).

mod crash;
mod disks;
mod mutants;
mod rules;
mod small;

use bytes::Bytes;
use mooseng_core::checksum::{block_crcs, hole_crc};
use mooseng_core::ids::{ChunkId, Generation};
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::seam::Disk;
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_sim_world::disk::SimDisk;
use mooseng_store::{Append, DiskError, ReplicaId, Store, StoreError, assemble};
use std::sync::Arc;

pub const BLOCK: u64 = BLOCK_BYTES as u64;
/// Where the data of a copy begins in its file.
pub const DATA_START: u64 = 68 << 10;

/// Makes the tests of the store and of the log run one at a time, because a planted bug is switched
/// on for the whole process.
pub fn alone() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}

pub fn limits() -> Arc<Limits> {
    Arc::new(Limits::tiny())
}

pub fn copy_id(chunk: u64) -> ReplicaId {
    ReplicaId { chunk: ChunkId(chunk), generation: Generation(7), shard: 0, data_shards: 1 }
}

/// The file of a replica.
pub fn path_of(id: ReplicaId) -> String {
    let chunk = id.chunk.0;
    let generation = id.generation.0;
    let name = format!("{chunk:016x}-{generation:x}-{}-{}.dat", id.shard, id.data_shards);
    format!("chunks/{:02x}/{name}", chunk & 0xff)
}

/// The bytes that the tests write at this offset of a replica.
pub fn fill(id: ReplicaId, offset: u64, len: usize) -> Bytes {
    let byte = |at: u64| (at ^ (at >> 8) ^ (at >> 12) ^ id.chunk.0.wrapping_mul(31)) as u8;
    (offset..offset + len as u64).map(byte).collect()
}

pub fn append_of(id: ReplicaId, offset: u64, data: Bytes) -> Append {
    let crcs = block_crcs(id.chunk, id.crc_shard(), (offset / BLOCK) as u32, &data);
    Append::checked(id, offset, data, crcs, true).expect("a good append")
}

/// Appends `len` bytes of [`fill`] at this offset.
pub fn put(store: &Store, id: ReplicaId, offset: u64, len: usize) -> Result<u64, StoreError> {
    store.append(&append_of(id, offset, fill(id, offset, len)))
}

pub fn sync(store: &Store, id: ReplicaId) -> Result<u64, StoreError> {
    store.sync(&[id]).swap_remove(0)
}

/// Opens the store of this disk in a process of this incarnation.
pub fn open(disk: &Arc<SimDisk>, incarnation: u64) -> Result<Arc<Store>, DiskError> {
    disk.fence(incarnation);
    open_on(disk.handle(incarnation))
}

pub fn open_on(disk: Arc<dyn Disk>) -> Result<Arc<Store>, DiskError> {
    let claimed = assemble(vec![disk], None, &[])?.disks.swap_remove(0);
    Ok(Arc::new(Store::open(claimed, limits())?))
}

/// Checks that the bytes up to `to` are those of [`fill`], and that the CRCs match.
pub fn check_bytes(store: &Store, id: ReplicaId, to: u64) {
    let blocks = store.read(id, 0, to).expect("readable");
    assert!(blocks.data.len() as u64 >= to, "{id}: {} of {to} bytes", blocks.data.len());
    assert_eq!(blocks.data[..to as usize], fill(id, 0, to as usize), "{id}: other bytes");
    let crcs = block_crcs(id.chunk, id.crc_shard(), 0, &blocks.data);
    assert_eq!(blocks.crcs, crcs, "{id}: CRCs do not match");
}
