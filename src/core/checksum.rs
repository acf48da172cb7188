//! CRC-32C (Castagnoli), computed with the widest instructions of the processor.

use crate::ids::{ChunkId, ReplicaKey};
use crc_fast::{CrcAlgorithm, Digest};

/// CRC-32C of `data`.
pub fn crc32c(data: &[u8]) -> u32 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, data) as u32
}

/// CRC-32C of the concatenation of `parts`.
pub fn crc32c_parts(parts: &[&[u8]]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    parts.iter().for_each(|part| digest.update(part));
    digest.finalize() as u32
}

/// The CRC of one block on disk and on the wire. It is seeded with the block's place (chunk, shard,
/// index of the block in the replica), so that a block in the wrong place does not match. The shard
/// is 0 for copies, so that all copies of a chunk have the same CRCs. A short last block is padded
/// with zeros to [`BLOCK_BYTES`](crate::limits::BLOCK_BYTES). Never 0, which means "never written"
/// in the CRC table.
pub fn block_crc(chunk: ChunkId, shard: u8, block: u32, data: &[u8]) -> u32 {
    static ZEROS: [u8; crate::limits::BLOCK_BYTES] = [0; crate::limits::BLOCK_BYTES];
    debug_assert!(data.len() <= ZEROS.len());
    let mut seed = [0u8; 13];
    seed[..8].copy_from_slice(&chunk.0.to_le_bytes());
    seed[8] = shard;
    seed[9..].copy_from_slice(&block.to_le_bytes());
    let crc = if data.len() == ZEROS.len() {
        // CRCs are linear, so XOR adds the CRC of the seed, and a whole block needs a single call.
        crc32c(data) ^ crc32c(&seed)
    } else {
        crc32c_parts(&[data, &ZEROS[data.len()..]]) ^ crc32c(&seed)
    };
    if crc == 0 { u32::MAX } else { crc }
}

/// The entry of the CRC table for a block that is a hole (docs/internals/disk-format.md). It
/// depends on the block's place like [`block_crc`], so that a damaged entry does not look like a
/// hole. Never 0.
pub fn hole_crc(chunk: ChunkId, shard: u8, block: u32) -> u32 {
    let chunk = chunk.0.to_le_bytes();
    let block = block.to_le_bytes();
    crc32c_parts(&[b"hole", &chunk, &[shard], &block]).max(1)
}

/// Result of checking the bytes of a block against its entry in the CRC table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    /// The bytes match the CRC.
    Good,
    /// The block is a hole; its bytes mean nothing.
    Hole,
    /// The bytes, or the entry, are damaged.
    Bad,
}

/// Checks block `block` of a shard against its entry `crc`, which is a [`block_crc`] or a
/// [`hole_crc`].
pub fn judge(chunk: ChunkId, shard: u8, block: u32, data: &[u8], crc: u32) -> Block {
    if block_crc(chunk, shard, block, data) == crc {
        Block::Good
    } else if hole_crc(chunk, shard, block) == crc {
        Block::Hole
    } else {
        Block::Bad
    }
}

/// The [`block_crc`] of each block of `data`. The first has index `first_block` in its replica, the
/// last may be short.
pub fn block_crcs(chunk: ChunkId, shard: u8, first_block: u32, data: &[u8]) -> Vec<u32> {
    data.chunks(crate::limits::BLOCK_BYTES)
        .zip(first_block..)
        .map(|(block, index)| block_crc(chunk, shard, index, block))
        .collect()
}

/// Levels of ranges that have a digest (invariant A13). Part of the disk format.
pub const DIGEST_LEVELS: u32 = 3;
/// Most ranges in which a report lists replicas.
pub const REPORT_RANGES_MAX: usize = 16 << 10;

/// What a replica of so many bytes adds to the digests of its ranges. Part of the disk format.
pub fn replica_digest(chunk: ChunkId, replica: ReplicaKey, length: u64) -> u64 {
    let stir = |it: u64| (it ^ (it >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let parts = [chunk.get(), replica.generation.get(), replica.shard.into(), length];
    parts.into_iter().fold(u64::MAX, |state, part| stir(stir(stir(state ^ part))))
}
