//! Tickets (rule H5). A ticket lets the holder of one key read or write one replica on one chunkserver. Its bytes are
//! the epoch of the ticket key (8, little-endian) and a keyed BLAKE3 hash (32).

use crate::pb::{ReplicaId, TicketKey};
use bytes::Bytes;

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

impl TicketKey {
    /// The key of one chunkserver. A server gets only its own, so it cannot make tickets for others.
    pub fn of_server(&self, server: u64) -> TicketKey {
        let hash = self.hasher().update(&server.to_le_bytes()).finalize();
        TicketKey { epoch: self.epoch, secret: Bytes::copy_from_slice(hash.as_bytes()) }
    }

    /// A ticket for the process with the key `holder`.
    pub fn issue(&self, holder: &[u8], replica: &ReplicaId, right: Right) -> Bytes {
        [&self.epoch.to_le_bytes()[..], self.hash(holder, replica, right).as_bytes()]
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
        ticket.get(8..).is_some_and(|hash| self.hash(holder, replica, right) == *hash)
    }

    fn hasher(&self) -> blake3::Hasher {
        let hashed = |_| blake3::hash(&self.secret).into();
        blake3::Hasher::new_keyed(&self.secret[..].try_into().unwrap_or_else(hashed))
    }

    fn hash(&self, holder: &[u8], replica: &ReplicaId, right: Right) -> blake3::Hash {
        let mut hasher = self.hasher();
        hasher.update(&replica.chunk.to_le_bytes()).update(&replica.r#gen.to_le_bytes());
        hasher.update(&replica.shard.to_le_bytes()).update(&replica.data_shards.to_le_bytes());
        hasher.update(&[u8::from(crate::guard!(READ_TICKET_WRITES, right == Right::Write))]);
        hasher.update(holder).finalize()
    }
}
