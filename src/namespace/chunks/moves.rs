//! Redirects references from ranges of chunks to a copy of these ranges (rule U5).
//!
//! The copy is the content of a *donor*, a file without a name that keeps the new chunk alive meanwhile. No attribute of
//! the other files changes, and no lease is recalled: a client with old extents reads the same bytes, or learns that
//! they are gone and asks again.

use crate::errno::Errno;
use crate::ids::{ChunkId, InodeId};
use crate::namespace::extents::{end_of, overlapping};
use crate::namespace::state::{Inode, Outcome, State};
use crate::namespace::tables::{Chunks, Extents, Inodes, Refs};
use crate::pb::{self, Extent, extent::Source};
use crate::posix::{RULES_CLONES, clip};
use crate::tables::Read;

impl State<'_> {
    /// Redirects a bounded number of the references that lie wholly in the runs. Returns how many, so 0 if none is left.
    ///
    /// - ESTALE: the donor has ended with its session.
    /// - EINVAL: it is no donor, or lacks bytes of a run.
    pub fn move_runs(&mut self, cmd: &pb::MoveCmd) -> Outcome<u64> {
        let donor = self.inode(cmd.donor)?;
        if donor.row.pins == 0 {
            return Err(Errno::ESTALE.into());
        }
        let (most, mut moved) = (self.limits.purge_extents.max(1) as usize, 0);
        for run in &cmd.runs {
            let end =
                run.off.checked_add(run.len).filter(|_| donor.row.donor).ok_or(Errno::EINVAL)?;
            let class = cmd.class.filter(|_| self.rules >= RULES_CLONES);
            for (off, inode, at) in
                self.to_move(ChunkId(run.chunk), (run.off, end), class, most - moved)?
            {
                let skip = if crate::guard!(MOVE_FORGETS_OFFSET, true) { off - run.off } else { 0 };
                self.redirect((inode, at), &donor, run.donor_off.saturating_add(skip))?;
                moved += 1;
            }
            if moved == most {
                break;
            }
        }
        Ok(moved as u64)
    }

    /// At most `most` references that lie wholly in `[from, end)` of the chunk: the offset in the chunk, the file, and the
    /// offset in that. With a class, only references whose bytes belong into it (rule Y3).
    fn to_move(
        &self,
        chunk: ChunkId,
        (from, end): (u64, u64),
        class: Option<u32>,
        most: usize,
    ) -> Outcome<Vec<(u64, InodeId, u64)>> {
        let (key, mut found) = (|off| (chunk, off, InodeId(0), 0), Vec::new());
        let present = self.db.get::<Chunks>(&chunk)?.unwrap_or_default().class;
        for row in self.db.range::<Refs>(&key(from), Some(&key(end))) {
            let ((_, off, inode, at), row) = row?;
            let file = self.db.get::<Inodes>(&inode)?.ok_or(Errno::EIO)?;
            let wanted = if file.converts { file.attr.unwrap_or_default().class } else { present };
            let stays = crate::guard!(MOVE_CONVERTS_CLONES, class.is_some_and(|it| it != wanted));
            // The writer of the chunk may have extended an extent since the mover has read the references.
            if off + row.len <= end && !stays {
                found.push((off, inode, at));
            }
            if found.len() == most {
                break;
            }
        }
        Ok(found)
    }

    /// Points an extent at the donor's bytes from `from` on. It is split only where these go on in another chunk.
    fn redirect(&mut self, key: (InodeId, u64), donor: &Inode, from: u64) -> Outcome<()> {
        let old = self.db.get::<Extents>(&key)?.ok_or(Errno::EIO)?;
        let mut inode = Inode::from_row(self.db.get::<Inodes>(&key.0)?.ok_or(Errno::EIO)?);
        let to = from.saturating_add(old.len);
        let found = overlapping(self.db, donor.id(), (from, to), usize::MAX)?;
        let parts: Vec<Extent> = found.iter().map(|extent| clip(extent, from, to)).collect();
        let is_stored = |part: &&Extent| matches!(part.source, Some(Source::Chunk(_)));
        let is_whole = parts.iter().filter(is_stored).map(|part| part.len).sum::<u64>() == old.len;
        if !is_whole || inode.attr.volume != donor.attr.volume || inode.id() == donor.id() {
            return Err(Errno::EINVAL.into());
        }
        self.drop_extent(&mut inode, &old)?;
        for part in &parts {
            let new = Extent { file_off: old.file_off + (part.file_off - from), ..part.clone() };
            debug_assert!(end_of(&new) <= end_of(&old));
            self.put_extent(&mut inode, &new)?;
        }
        self.note_unreferenced(&old)?;
        if parts.len() > 1 {
            crate::mark!("moved extent split between chunks");
            self.save(inode)?;
        }
        Ok(())
    }
}
