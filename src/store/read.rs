//! Reads whole blocks with their stored CRCs, which the reader checks. Also checks whole replicas,
//! for scrubs and for the masters.

use super::format::{self, BLOCK, ReplicaId};
use super::open::PIECE_BYTES;
use super::replica::{Fault, Replica};
use super::{Store, StoreError};
use bytes::Bytes;
use mooseng_core::checksum::{Block, judge};
use mooseng_core::limits::FRAME_PAYLOAD_BYTES_MAX;
use mooseng_core::pb::ReadRange;
use mooseng_core::seam::DiskFile;
use mooseng_core::{mark, shrunk};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Reads of sealed replicas map the file if they have at least this many bytes. Shorter reads are
/// cheaper as a copy.
const MAP_BYTES: usize = 128 << 10;

/// Ranges of a list are read from the disk together if at most so many bytes lie between them.
const GAP_BYTES_MAX: u64 = 16 << 10;

/// Whole blocks of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocks {
    /// Offset of the first one in the replica.
    pub offset: u64,
    /// Length of the replica; there are no blocks beyond it.
    pub length: u64,
    /// The stored CRC of each block.
    pub crcs: Vec<u32>,
    /// The bytes, unverified.
    pub data: Bytes,
}

impl Blocks {
    /// Those of the blocks that lie in a range of whole blocks, which begins at or after the first.
    fn part(&self, range: &ReadRange) -> Blocks {
        let place = |at: u64| at.saturating_sub(self.offset).min(self.data.len() as u64) as usize;
        let (from, to) = (place(range.offset), place(range.offset.saturating_add(range.len)));
        Blocks {
            offset: self.offset + from as u64,
            length: self.length,
            crcs: self.crcs[from / BLOCK as usize..to / BLOCK as usize].to_vec(),
            data: self.data.slice(from..to),
        }
    }
}

/// Whether one read of the disk should cover both ranges.
pub(crate) fn are_close(range: &ReadRange, next: &ReadRange) -> bool {
    let gap = next.offset.checked_sub(range.offset.saturating_add(range.len));
    gap.is_some_and(|gap| gap <= GAP_BYTES_MAX)
}

/// The whole blocks that a read needs, and the state of the replica when the read began.
struct Span {
    replica: Arc<Replica>,
    from: u64,
    to: u64,
    length: u64,
    sealed: bool,
}

impl Span {
    fn bytes(&self) -> usize {
        (self.to - self.from) as usize
    }

    fn crc_bytes(&self) -> usize {
        self.bytes() / BLOCK as usize * 4
    }

    fn blocks(&self, crcs: &[u8], data: Bytes) -> Blocks {
        let crcs = format::decode_crcs(crcs);
        Blocks { offset: self.from, length: self.length, crcs, data }
    }
}

/// Returns the CRCs and the data. The CRCs are read after the data: if a block becomes a hole
/// meanwhile, its CRC already says so.
fn read_span(file: &dyn DiskFile, id: ReplicaId, span: &Span) -> io::Result<(Vec<u8>, Bytes)> {
    let start = id.data_start() + span.from;
    let data = if span.sealed && span.bytes() >= shrunk!(MAP_BYTES, 8 << 10) {
        file.map(start, span.bytes())?
    } else {
        let mut data = vec![0; span.bytes()];
        file.read_exact_at(start, &mut data)?;
        data.into()
    };
    if data.len() != span.bytes() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut crcs = vec![0; span.crc_bytes()];
    file.read_exact_at(id.crc_at(span.from), &mut crcs)?;
    Ok((crcs, data))
}

impl Store {
    /// The blocks that cover `[offset, offset + len)`, if they are in memory. `None` if reading
    /// them, or opening the file, would wait for the disk: the calling thread serves other disks
    /// too.
    pub fn read_resident(
        &self,
        id: ReplicaId,
        offset: u64,
        len: u64,
    ) -> Result<Option<Blocks>, StoreError> {
        let span = self.span(id, offset, len)?;
        if span.bytes() == 0 {
            return Ok(Some(span.blocks(&[], Bytes::new())));
        }
        let Some(file) = Store::file_if_open(&span.replica) else { return Ok(None) };
        let Some(data) = file
            .read_resident(id.data_start() + span.from, span.bytes())
            .filter(|data| data.len() == span.bytes())
        else {
            return Ok(None);
        };
        let crcs = file
            .read_resident(id.crc_at(span.from), span.crc_bytes())
            .filter(|crcs| crcs.len() == span.crc_bytes());
        crcs.is_some().then(|| self.read_bytes.fetch_add(data.len() as u64, Relaxed));
        Ok(crcs.map(|crcs| span.blocks(&crcs, data)))
    }

    /// The blocks that cover `[offset, offset + len)`; may wait for the disk. Large reads of sealed
    /// replicas map the file. An open replica may still be cut short, and mapped memory must not be
    /// cut.
    pub fn read(&self, id: ReplicaId, offset: u64, len: u64) -> Result<Blocks, StoreError> {
        let span = self.span(id, offset, len)?;
        if span.bytes() == 0 {
            return Ok(span.blocks(&[], Bytes::new()));
        }
        let file = self.file(&span.replica)?;
        self.read_bytes.fetch_add(span.bytes() as u64, Relaxed);
        let error = match read_span(&*file, id, &span) {
            Ok((crcs, data)) => return Ok(span.blocks(&crcs, data)),
            Err(error) => error,
        };
        // A seal may have cut off blocks during the read. The length is shorter then, and the read
        // is repeated once at most, because a replica is sealed only once.
        if self.span(id, offset, len)?.to < span.to {
            mark!("store: read again what a seal has cut");
            return self.read(id, offset, len);
        }
        mark!("store: read failed");
        self.note_bad(&span.replica);
        Err(StoreError::Read(format!("{}/{}: {error}", self.describe(), id.path())))
    }

    /// [`Store::read`] of ascending ranges of whole blocks, with one read of the disk.
    pub(crate) fn read_together(
        &self,
        id: ReplicaId,
        ranges: &[ReadRange],
    ) -> Result<Vec<Blocks>, StoreError> {
        if let [first, .., last] = ranges
            && let Ok(all) =
                self.read(id, first.offset, (last.offset - first.offset).saturating_add(last.len))
        {
            mark!("store: close ranges read together");
            return Ok(ranges.iter().map(|range| all.part(range)).collect());
        }

        // An error may have come from a gap.
        ranges.iter().map(|range| self.read(id, range.offset, range.len)).collect()
    }

    fn span(&self, id: ReplicaId, offset: u64, len: u64) -> Result<Span, StoreError> {
        let replica = self.found(id)?;
        let now = replica.progress();
        let from = (offset / BLOCK * BLOCK).min(now.length);
        let end = offset.saturating_add(len).min(now.length).next_multiple_of(BLOCK);
        let to = end.min(now.length).max(from);
        if to - from > FRAME_PAYLOAD_BYTES_MAX as u64 {
            return Err(StoreError::Bad(format!("read of {len} bytes from {id}: too long")));
        }
        Ok(Span { replica, from, to, length: now.length, sealed: now.sealed })
    }

    /// Reads a whole replica and checks every block; returns the indexes of the bad ones. If there
    /// are any, the replica counts as damaged and is reported to the masters. If there are none, an
    /// earlier read error has passed, and the replica counts as good again.
    pub fn verify(&self, id: ReplicaId) -> Result<Vec<u32>, StoreError> {
        let mut bad = Vec::new();
        let mut at = 0;
        while let Some(next) = self.verify_piece(id, at, &mut bad)? {
            at = next;
        }
        if bad.is_empty() {
            self.clear_fault(id)?;
        }
        Ok(bad)
    }

    fn clear_fault(&self, id: ReplicaId) -> Result<(), StoreError> {
        let replica = self.found(id)?;
        if replica.progress().fault == Fault::Seen {
            mark!("store: doubted replica is good");
            // The disk has the right bytes, so a reader may have got wrong ones from the page cache.
            Store::file_if_open(&replica).inspect(|file| file.forget_cached());
            replica.update(|progress| progress.fault = Fault::None);
            self.lock_bad().remove(&id);
        }
        Ok(())
    }

    /// Checks the blocks from `at` on, at most 1 MiB of them. Returns where the next piece begins,
    /// `None` at the end.
    pub fn verify_piece(
        &self,
        id: ReplicaId,
        at: u64,
        bad: &mut Vec<u32>,
    ) -> Result<Option<u64>, StoreError> {
        let replica = self.found(id)?;
        let length = replica.progress().length;
        let to = length.min(at + shrunk!(PIECE_BYTES, 8 << 10) as u64);
        if at >= to {
            return Ok(None);
        }
        let file = self.file(&replica)?;
        self.read_bytes.fetch_add(to - at, Relaxed);
        let mut found = bad_blocks(&*file, id, at, to);
        if !found.is_empty() {
            // A seal may have cut off blocks during the read; then they no longer belong to the
            // replica.
            mark!("store: bad block looked at again");
            found = bad_blocks(&*file, id, at, to.min(replica.progress().length));
        }
        if let Some(first) = found.first()
            && self.find(id).is_some()
        {
            let path = format!("{}/{}", self.describe(), id.path());
            tracing::warn!("{path}: block {first} is damaged; reporting it to the masters");
            self.note_bad(&replica);
        }
        bad.append(&mut found);
        Ok(Some(to))
    }
}

/// Indexes of the blocks in `[at, to)` that cannot be read or do not match their CRCs. The CRCs are
/// read after the data, as in [`read_span`]. The page cache may still hold what the disk has lost.
fn bad_blocks(file: &dyn DiskFile, id: ReplicaId, at: u64, to: u64) -> Vec<u32> {
    let blocks = to.saturating_sub(at) / BLOCK;
    let mut data = vec![0; (blocks * BLOCK) as usize];
    let all_read = file.read_uncached_at(id.data_start() + at, &mut data).is_ok();
    // If the range cannot be read at once, its blocks are read one by one.
    let read: Vec<bool> = (at..)
        .step_by(BLOCK as usize)
        .zip(data.chunks_mut(BLOCK as usize))
        .map(|(at, block)| all_read || file.read_uncached_at(id.data_start() + at, block).is_ok())
        .collect();
    let mut table = vec![0; (blocks * 4) as usize];
    let table_read = file.read_uncached_at(id.crc_at(at), &mut table).is_ok();
    let crcs = format::decode_crcs(&table);
    let is_good = |i: usize, block: &[u8]| {
        let index = (at / BLOCK) as u32 + i as u32;
        match judge(id.chunk, id.crc_shard(), index, block, crcs[i]) {
            Block::Good => table_read && read[i],
            Block::Hole => table_read,
            Block::Bad => false,
        }
    };
    let blocks = data.chunks(BLOCK as usize).enumerate();
    let bad = blocks.filter(|(i, block)| !is_good(*i, block));
    bad.map(|(i, _)| (at / BLOCK) as u32 + i as u32).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks(first: u64, count: u64) -> ReadRange {
        ReadRange { offset: first * BLOCK, len: count * BLOCK }
    }

    #[test]
    fn a_part_has_its_own_blocks_and_ends_with_the_replica() {
        let data: Vec<u8> = (2..6).flat_map(|block| [block; BLOCK as usize]).collect();
        let all = Blocks {
            offset: 2 * BLOCK,
            length: 6 * BLOCK,
            crcs: vec![2, 3, 4, 5],
            data: data.into(),
        };

        for (range, right) in
            [(blocks(3, 1), &[3][..]), (blocks(4, 9), &[4, 5]), (blocks(7, 1), &[])]
        {
            let part = all.part(&range);
            let firsts = part.data.chunks(BLOCK as usize).map(|block| u32::from(block[0]));
            assert_eq!(Vec::from_iter(firsts), right);
            assert_eq!(part.crcs, right);
            assert_eq!(part.offset, range.offset.min(all.length));
        }
    }

    #[test]
    fn only_ascending_ranges_with_a_short_gap_are_close() {
        let firsts = [0, 10, 11, 12, 16, 17, u64::MAX / BLOCK];
        let close = firsts.map(|first| are_close(&blocks(10, 2), &blocks(first, 1)));
        assert_eq!(close, [false, false, false, true, true, false, false]);
    }
}
