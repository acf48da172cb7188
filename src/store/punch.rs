//! Turns blocks of a sealed replica into holes, because no file refers to them any more (invariant
//! A6).

use super::format::{self, BLOCK, ReplicaId};
use super::{Store, StoreError};
use mooseng_core::checksum::hole_crc;
use mooseng_core::mark;
use mooseng_core::pb::Hole;
use mooseng_core::seam::DiskFile;
use std::ops::Range;

impl Store {
    /// Frees ranges of whole blocks of a sealed replica. First their entries in the CRC table are
    /// marked as holes, durably; only then are the blocks freed. After a crash in between the
    /// blocks still take space. The leader got no answer then, and repeats the command.
    pub fn punch(&self, id: ReplicaId, holes: &[Hole]) -> Result<(), StoreError> {
        self.usable()?;
        let replica = self.found(id)?;
        let now = replica.progress();
        let whole = |hole: &Hole| {
            hole.from.is_multiple_of(BLOCK)
                && hole.end.is_multiple_of(BLOCK)
                && hole.from <= hole.end
                && hole.end <= now.length
        };
        if !now.sealed || !holes.iter().all(whole) {
            let what = "holes must be whole blocks of a sealed replica";
            return Err(StoreError::Bad(format!("cannot punch holes in replica {id}: {what}")));
        }
        let file = self.file(&replica)?;
        // Entries that are holes already are written again: a process that was killed may not have
        // synced them.
        for hole in holes {
            self.mark_hole(&*file, id, hole.from..hole.end)?;
        }
        mark!("store: holes punched");
        file.sync_data().map_err(|e| self.fence("holes", &e))?;
        for hole in holes.iter().filter(|hole| hole.from < hole.end) {
            // On a full disk the file system may lack a block that it needs to record the hole. The
            // disk has not failed then, and the leader repeats the command.
            file.punch_hole(id.data_start() + hole.from, hole.end - hole.from)
                .map_err(|e| self.fail("punch", e))?;
        }
        file.sync_data().map_err(|e| self.fence("punch", &e))?;

        let hole_bytes = hole_bytes(&*file, now.length);
        replica.update(|progress| progress.hole_bytes = hole_bytes);
        Ok(())
    }

    /// The ranges of a replica that its CRC table marks as holes.
    pub fn holes(&self, id: ReplicaId) -> Result<Vec<Hole>, StoreError> {
        let replica = self.found(id)?;
        let mut table = vec![0; (replica.progress().length / BLOCK) as usize * 4];
        let read = self.file(&replica)?.read_exact_at(id.crc_at(0), &mut table);
        read.map_err(|e| StoreError::Read(format!("replica {id}: {e}")))?;
        let mut holes: Vec<Hole> = Vec::new();
        for (block, crc) in (0..).zip(format::decode_crcs(&table)) {
            let from = u64::from(block) * BLOCK;
            match holes.last_mut() {
                _ if crc != hole_crc(id.chunk, id.crc_shard(), block) => {}
                Some(last) if last.end == from => last.end += BLOCK,
                _ => holes.push(Hole { from, end: from + BLOCK }),
            }
        }
        Ok(holes)
    }

    /// Writes the CRC table entries that mark these blocks as holes.
    fn mark_hole(
        &self,
        file: &dyn DiskFile,
        id: ReplicaId,
        hole: Range<u64>,
    ) -> Result<(), StoreError> {
        let blocks = hole.start / BLOCK..hole.end / BLOCK;
        let crcs: Vec<u32> =
            blocks.map(|block| hole_crc(id.chunk, id.crc_shard(), block as u32)).collect();
        let entries = format::encode_crcs(&crcs);
        // A compressed disk needs room even to overwrite. The leader then repeats the command.
        file.write_at(id.crc_at(hole.start), &entries).map_err(|e| self.fail("holes", e))
    }
}

/// About how many bytes of a replica of this length take no disk space; 0 if the disk cannot tell.
pub(super) fn hole_bytes(file: &dyn DiskFile, length: u64) -> u64 {
    file.allocated_bytes().map_or(0, |allocated| length.saturating_sub(allocated))
}
