//! Tickets (invariant H5). A ticket lets the holder of one key read or write one replica on one
//! chunkserver. Its bytes are the epoch of the ticket key (8, little-endian) and a keyed BLAKE3
//! hash (32). If it opens only some ranges of the replica, the first block and the end of each
//! follow (2 and 2).

use crate::limits::{BLOCK_BYTES, CELL_BYTES};
use crate::pb::{Hole, ReplicaId, TicketKey};
use bytes::Bytes;

const HASH: std::ops::Range<usize> = 8..40;

/// What a ticket allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// The call Read.
    Read,
    /// The calls Append and Sync.
    Write,
}

/// The epoch of the key that made a ticket.
pub fn epoch(ticket: &[u8]) -> Option<u64> {
    ticket.first_chunk().copied().map(u64::from_le_bytes)
}

/// Whether a valid ticket opens these bytes of its replica.
pub fn opens(ticket: &[u8], offset: u64, len: u64) -> bool {
    let (ranges, _) = ticket.get(HASH.end..).unwrap_or_default().as_chunks::<4>();
    let bytes = |block| u64::from(u16::from_le_bytes(block)) * BLOCK_BYTES as u64;
    let open_to =
        ranges.iter().fold(
            offset,
            |at, &[a, b, c, d]| if bytes([a, b]) <= at { at.max(bytes([c, d])) } else { at },
        );
    ranges.is_empty() || offset.saturating_add(len.max(1)) <= open_to
}

impl TicketKey {
    /// The key of one chunkserver. A server gets only its own, so it cannot make tickets for
    /// others.
    pub fn of_server(&self, server: u64) -> TicketKey {
        let hash = self.hasher().update(&server.to_le_bytes()).finalize();
        TicketKey { epoch: self.epoch, secret: Bytes::copy_from_slice(hash.as_bytes()) }
    }

    /// A ticket for the process with the key `holder`.
    pub fn issue(&self, holder: &[u8], replica: &ReplicaId, right: Right) -> Bytes {
        self.issue_for(holder, replica, right, &[])
    }

    /// The same for only these sorted ranges of the chunk, unless there are none. A lost shard is
    /// rebuilt from whole stripes, so these are open.
    pub fn issue_for(
        &self,
        holder: &[u8],
        replica: &ReplicaId,
        right: Right,
        ranges: &[Hole],
    ) -> Bytes {
        let unit = if replica.data_shards > 1 { CELL_BYTES } else { BLOCK_BYTES } as u64;
        let stripe = unit * u64::from(replica.data_shards.max(1));
        let ends =
            ranges.iter().flat_map(|range| [range.from / stripe, range.end.div_ceil(stripe)]);
        let blocks = Vec::from_iter(
            ends.flat_map(|end| ((end * unit / BLOCK_BYTES as u64) as u16).to_le_bytes()),
        );
        [
            &self.epoch.to_le_bytes()[..],
            self.hash(holder, replica, right, &blocks).as_bytes(),
            &blocks,
        ]
        .concat()
        .into()
    }

    /// Whether this key has issued exactly this ticket. The comparison takes constant time.
    pub fn has_issued(
        &self,
        ticket: &[u8],
        holder: &[u8],
        replica: &ReplicaId,
        right: Right,
    ) -> bool {
        ticket
            .get(HASH)
            .is_some_and(|hash| self.hash(holder, replica, right, &ticket[HASH.end..]) == *hash)
    }

    fn hasher(&self) -> blake3::Hasher {
        let hashed = |_| blake3::hash(&self.secret).into();
        blake3::Hasher::new_keyed(&self.secret[..].try_into().unwrap_or_else(hashed))
    }

    fn hash(
        &self,
        holder: &[u8],
        replica: &ReplicaId,
        right: Right,
        ranges: &[u8],
    ) -> blake3::Hash {
        let mut hasher = self.hasher();
        hasher.update(&replica.chunk.to_le_bytes()).update(&replica.r#gen.to_le_bytes());
        hasher.update(&replica.shard.to_le_bytes()).update(&replica.data_shards.to_le_bytes());
        hasher.update(&[u8::from(crate::guard!(READ_TICKET_WRITES, right == Right::Write))]);
        hasher.update(holder).update(ranges).finalize()
    }
}
