//! The file of a replica.
//!
//! ```text
//! 0      header, first copy  (a codec record of ReplicaHeader, within one 512 B sector)
//! 2048   header, second copy
//! 4096   CRC table: u32 little-endian per 4 KiB block, 0 = never written
//! 4096 + table   data
//! ```

use mooseng_core::codec::{self, CodecError, kind};
use mooseng_core::erasure::Layout;
use mooseng_core::ids::{ChunkId, Generation};
use mooseng_core::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX, SHARDS_MAX};
use mooseng_core::pb;
use prost::Message;
use std::fmt;

/// [`BLOCK_BYTES`] as a file offset.
pub(super) const BLOCK: u64 = BLOCK_BYTES as u64;
/// Bytes of the header; the CRC table follows.
pub(super) const HEADER_BYTES: usize = 4096;
/// Offset of the second copy of the header.
const SECOND_COPY: usize = 2048;
/// A copy of the header lies within one sector, so a torn write leaves either the old copy or the
/// new one.
const SECTOR_BYTES: usize = 512;
/// The directory of all replicas.
pub(super) const CHUNKS: &str = "chunks";
/// Suffix of a replica's file.
const DATA_ENDING: &str = ".dat";
/// Suffix of the file of a replica that is being built.
pub(super) const BUILD_ENDING: &str = ".build";

// The CRC table of a copy has 64 KiB. The disk format depends on that.
const _: () = assert!(CHUNK_BYTES_MAX / BLOCK_BYTES * 4 == 64 << 10);

/// Names the bytes of one shard on one server; no id is ever used twice (invariant A2). It consists
/// of the chunk, the log index of the command that created the replica, and the shard.
/// `data_shards` is the layout's `k`, which determines the longest length and the seed of the CRCs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId {
    /// The chunk.
    pub chunk: ChunkId,
    /// Log index of the command that created this replica.
    pub generation: Generation,
    /// Number of the shard, or of the copy.
    pub shard: u8,
    /// `k` of the layout.
    pub data_shards: u8,
}

impl ReplicaId {
    /// From the wire; `None` if no replica can have this id.
    pub fn from_pb(raw: &pb::ReplicaId) -> Option<ReplicaId> {
        let layout = Layout::new(raw.data_shards, 0).ok()?;
        let shard = u8::try_from(raw.shard).ok().filter(|s| usize::from(*s) < SHARDS_MAX)?;
        (raw.chunk != 0 && raw.r#gen != 0).then_some(ReplicaId {
            chunk: ChunkId(raw.chunk),
            generation: Generation(raw.r#gen),
            shard,
            data_shards: layout.data() as u8,
        })
    }

    /// For the wire.
    pub fn to_pb(self) -> pb::ReplicaId {
        pb::ReplicaId {
            chunk: self.chunk.0,
            r#gen: self.generation.0,
            shard: self.shard.into(),
            data_shards: self.data_shards.into(),
        }
    }

    /// The layout without its parity shards, which a replica's id does not name.
    fn layout(self) -> Layout {
        Layout::new(self.data_shards.into(), 0).expect("checked when the id was made")
    }

    /// The shard number that seeds the CRCs of its blocks.
    pub fn crc_shard(self) -> u8 {
        self.layout().crc_shard(self.shard.into())
    }

    /// Longest this replica may get, bytes.
    pub fn len_max(self) -> u64 {
        self.layout().shard_len_max()
    }

    /// Size of its CRC table: whole blocks, in bytes.
    pub(super) fn table_bytes(self) -> u64 {
        (self.len_max() / BLOCK * 4).next_multiple_of(BLOCK)
    }

    /// Offset in the file at which the data begins.
    pub(super) fn data_start(self) -> u64 {
        HEADER_BYTES as u64 + self.table_bytes()
    }

    /// Offset in the file of the CRC of the block at `offset`.
    pub(super) fn crc_at(self, offset: u64) -> u64 {
        HEADER_BYTES as u64 + offset / BLOCK * 4
    }

    /// Directory of its file.
    pub(super) fn dir(self) -> String {
        format!("{CHUNKS}/{:02x}", self.chunk.0 & 0xff)
    }

    fn name(self) -> String {
        format!("{:016x}-{:x}-{}-{}", self.chunk.0, self.generation.0, self.shard, self.data_shards)
    }

    /// Path of its file.
    pub fn path(self) -> String {
        format!("{}/{}{DATA_ENDING}", self.dir(), self.name())
    }

    /// Path of its file while it is being built.
    pub(super) fn build_path(self) -> String {
        format!("{}/{}{BUILD_ENDING}", self.dir(), self.name())
    }

    /// The id of the replica in a file of `chunks/xx`, from the name alone: a damaged header must
    /// not hide which replica was lost.
    pub(super) fn from_file_name(dir: &str, file: &str) -> Option<ReplicaId> {
        let mut parts = file.strip_suffix(DATA_ENDING)?.split('-');
        let hex = |part: Option<&str>| u64::from_str_radix(part?, 16).ok();
        let chunk = hex(parts.next())?;
        let generation = hex(parts.next())?;
        let shard = parts.next()?.parse().ok()?;
        let data_shards = parts.next()?.parse().ok()?;
        let id =
            ReplicaId::from_pb(&pb::ReplicaId { chunk, r#gen: generation, shard, data_shards })?;
        (id.path() == format!("{CHUNKS}/{dir}/{file}")).then_some(id)
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.chunk, self.generation, self.shard)
    }
}

impl fmt::Debug for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}/{}", self.data_shards)
    }
}

/// The state that the header records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Recorded {
    /// Number of bytes that were durable when the header was written. After a crash they count
    /// without a check.
    pub synced: u64,
    /// Nothing more is appended. The length is then exactly `synced`.
    pub sealed: bool,
}

impl Recorded {
    fn rank(self) -> (bool, u64) {
        (self.sealed, self.synced)
    }
}

/// The 4 KiB at the start of the file, with both copies of the header.
pub(super) fn encode_header(id: ReplicaId, recorded: Recorded) -> Vec<u8> {
    let body = pb::ReplicaHeader {
        chunk: id.chunk.0,
        r#gen: id.generation.0,
        shard: id.shard.into(),
        data_shards: id.data_shards.into(),
        synced_len: recorded.synced,
        sealed: recorded.sealed,
    };
    let mut copy = Vec::with_capacity(SECTOR_BYTES);
    codec::encode_record(kind::REPLICA_HEADER, &body.encode_to_vec(), &mut copy);
    assert!(copy.len() <= SECTOR_BYTES);
    let mut block = vec![0; HEADER_BYTES];
    block[..copy.len()].copy_from_slice(&copy);
    block[SECOND_COPY..][..copy.len()].copy_from_slice(&copy);
    block
}

/// Why a header could not be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderError {
    /// Both copies are damaged, or belong to another replica.
    Damaged,
    /// Intact, but of a format version that this program does not know.
    Version(u16),
}

/// Whether a damaged header was never made durable. The first sync makes both copies durable, so a
/// copy that is still zero shows that no sync of this replica was ever acknowledged.
pub(super) fn never_synced(block: &[u8]) -> bool {
    let copies = [block.get(..SECTOR_BYTES), block.get(SECOND_COPY..SECOND_COPY + SECTOR_BYTES)];
    copies.into_iter().any(|copy| copy.is_none_or(|copy| copy.iter().all(|byte| *byte == 0)))
}

/// The state that the later intact copy of the header records.
pub(super) fn decode_header(id: ReplicaId, block: &[u8]) -> Result<Recorded, HeaderError> {
    let copies = [block.get(..SECTOR_BYTES), block.get(SECOND_COPY..SECOND_COPY + SECTOR_BYTES)];
    let mut best: Result<Recorded, HeaderError> = Err(HeaderError::Damaged);
    for copy in copies.into_iter().flatten() {
        best = match (best, decode_copy(id, copy)) {
            // Until its seal a replica only grows, and it is never unsealed. So a sealed copy is
            // the later one, else the copy that records more bytes.
            (Ok(one), Ok(two)) => Ok(if one.rank() >= two.rank() { one } else { two }),
            (_, Err(HeaderError::Version(version))) => return Err(HeaderError::Version(version)),
            (Err(_), other) => other,
            (one, Err(_)) => one,
        };
    }
    best
}

fn decode_copy(id: ReplicaId, copy: &[u8]) -> Result<Recorded, HeaderError> {
    let (body, _) = match codec::decode_record(kind::REPLICA_HEADER, copy) {
        Ok(record) => record,
        Err(CodecError::Version(version)) => return Err(HeaderError::Version(version)),
        Err(_) => return Err(HeaderError::Damaged),
    };
    let header = pb::ReplicaHeader::decode(body).map_err(|_| HeaderError::Damaged)?;
    let written = ReplicaId::from_pb(&pb::ReplicaId {
        chunk: header.chunk,
        r#gen: header.r#gen,
        shard: header.shard,
        data_shards: header.data_shards,
    });
    let fits = header.synced_len <= id.len_max() && header.synced_len.is_multiple_of(BLOCK);
    if written != Some(id) || !fits {
        return Err(HeaderError::Damaged);
    }
    Ok(Recorded { synced: header.synced_len, sealed: header.sealed })
}

/// CRC table entries as they stand in the file.
pub(super) fn encode_crcs(crcs: &[u32]) -> Vec<u8> {
    crcs.iter().flat_map(|crc| crc.to_le_bytes()).collect()
}

/// CRC table entries from the bytes of the file.
pub(super) fn decode_crcs(raw: &[u8]) -> Vec<u32> {
    raw.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect()
}
