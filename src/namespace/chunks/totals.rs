//! What the leader would otherwise read all chunks for: their numbers, and the *digests* of each
//! server's replicas (invariant A13).
//!
//! A digest is the sum of [`replica_digest`] over a range of chunk ids. There are three levels of
//! ranges, the widest first.

use crate::state::{Outcome, State};
use crate::tables::{ChunkTotals, Chunks, Digests};
use mooseng_core::checksum::{DIGEST_LEVELS, replica_digest};
use mooseng_core::erasure::Layout;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::pb::{self, Chunk, ChunkState, ChunkTotalsRow};
use mooseng_tables::{Read, Table, TableError};
use std::collections::BTreeMap;

/// The totals; `None` until the chunks of an upgraded cluster are counted.
pub fn chunk_totals(read: &impl Read) -> Result<Option<ChunkTotalsRow>, TableError> {
    Ok(read.get::<ChunkTotals>(&0)?.filter(|row| row.counted_below == u64::MAX))
}

/// The totals, and what is to be added to the digests.
pub(crate) struct Counts {
    pub totals: ChunkTotalsRow,
    pub digests: BTreeMap<<Digests as Table>::Key, u64>,
}

impl Counts {
    pub fn of(totals: ChunkTotalsRow) -> Counts {
        Counts { totals, digests: BTreeMap::new() }
    }

    /// Counts a chunk once more (1) or once less (-1).
    pub fn add(&mut self, chunk: &Chunk, times: i64) {
        let add = |sum: &mut u64, it: u64| *sum = sum.wrapping_add(it.wrapping_mul(times as u64));
        let layout = Layout::try_from(&chunk.layout.unwrap_or_default());
        let length = layout.map_or(0, |layout| layout.shard_len(chunk.committed_len));
        if chunk.state() == ChunkState::Deleting {
            add(&mut self.totals.deleting, 1);
            add(&mut self.totals.deleting_bytes, length.wrapping_mul(chunk.replicas.len() as u64));
        } else {
            add(&mut self.totals.chunks, 1);
        }
        // No replica has this length, so each report lists the open chunks, and a commit changes no
        // digest.
        let length = if chunk.state() == ChunkState::Open { u64::MAX } else { length };
        for replica in chunk.stored() {
            let digest = replica_digest(ChunkId(chunk.id), replica.key(), length);
            for level in 0..DIGEST_LEVELS {
                let range = chunk.id >> self.totals.bits(level);
                add(
                    self.digests
                        .entry((level.into(), ServerId(replica.server), range))
                        .or_default(),
                    digest,
                );
            }
        }
    }
}

impl State<'_> {
    /// Must be called before the row of a chunk becomes `new`, unless only the length of an open
    /// chunk changes.
    pub(super) fn recount(&mut self, id: ChunkId, new: Option<&Chunk>) -> Outcome<()> {
        let totals = self.db.get::<ChunkTotals>(&0)?;
        let is_ahead =
            |it: &ChunkTotalsRow| guard!(CHUNK_COUNTED_TWICE, id.get() >= it.counted_below);
        let Some(mut counts) = totals.filter(|it| !is_ahead(it)).map(Counts::of) else {
            return Ok(());
        };
        self.db.get::<Chunks>(&id)?.inspect(|old| counts.add(old, -1));
        new.inspect(|new| counts.add(new, 1));
        self.store_counts(counts)
    }

    /// Counts the next chunks that older rules have left uncounted. Returns how many. EINVAL for
    /// ranges that no id fills.
    pub fn count_chunks(&mut self, cmd: &pb::CountChunksCmd) -> Outcome<u64> {
        refuse_if(cmd.range_bits >= u64::BITS / 2, Errno::EINVAL)?;
        let first = ChunkTotalsRow { range_bits: cmd.range_bits, ..Default::default() };
        let mut counts = Counts::of(self.db.get::<ChunkTotals>(&0)?.unwrap_or(first));
        let from = std::mem::replace(&mut counts.totals.counted_below, u64::MAX);
        let mut counted = 0;
        for row in self.db.range::<Chunks>(&ChunkId(from), None) {
            let (id, chunk) = row?;
            if counted == cmd.most {
                counts.totals.counted_below = id.get();
                break;
            }
            counts.add(&chunk, 1);
            counted += 1;
        }
        self.store_counts(counts).map(|()| counted.into())
    }

    fn store_counts(&mut self, counts: Counts) -> Outcome<()> {
        for (key, more) in counts.digests.into_iter().filter(|(_, more)| *more != 0) {
            match self.db.get::<Digests>(&key)?.unwrap_or_default().sum.wrapping_add(more) {
                0 => self.db.delete::<Digests>(&key)?,
                sum => self.db.put::<Digests>(&key, &pb::DigestRow { sum })?,
            }
        }
        Ok(self.db.put::<ChunkTotals>(&0, &counts.totals)?)
    }
}
