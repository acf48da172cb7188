//! Clones: a range of a file gets the extents of another range, or none (invariants Y1 and Y2).
//!
//! A clone refers only to bytes to which its source refers at that moment. So it revives no chunk
//! and no hole, and leaves every map of holes valid.

use super::extents::{live_extents, overlapping};
use super::files::{Displaced, vet_regular};
use super::history::{Then, inode_then};
use super::state::{Inode, Outcome, State};
use super::tables::Chunks;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{ChunkId, InodeId};
use mooseng_core::limits::FILE_BYTES_MAX;
use mooseng_core::pb::{Amount, CloneOp, CommitOp, Extent, OpResult, extent::Source};
use mooseng_core::posix::clip;
use mooseng_core::{guard, maybe};
use mooseng_tables::Read;

impl State<'_> {
    /// Carries out as much of the operation as one command may (invariant A9).
    pub fn clone_range(&mut self, op: &CloneOp) -> Outcome<OpResult> {
        refuse_if(op.keep_size && op.source != 0, Errno::EINVAL)?;
        let mut file = self.unheld(op.inode)?;
        vet_regular(&file)?;
        let most = self.limits.purge_extents.max(1) as usize;
        let (len, found) =
            if op.source == 0 { (op.len, Vec::new()) } else { self.shared(&file, op, most)? };
        if len == 0 {
            return Ok(OpResult { attr: Some(file.attr), ..OpResult::default() });
        }
        let end =
            op.off.checked_add(len).filter(|end| *end <= FILE_BYTES_MAX).ok_or(Errno::EFBIG)?;
        let replaced = overlapping(self.db, file.id(), (op.off, end), most + 1)?;
        let end = replaced.get(most).map_or(end, |next| next.file_off);
        let covered = end - op.off;
        maybe!(covered < len, "clone stops at the bound of replaced extents");
        let source_end = op.source_off.saturating_add(covered);
        let moved = |extent: &Extent| {
            let part = clip(extent, op.source_off, source_end);
            Extent { file_off: part.file_off - op.source_off + op.off, ..part }
        };
        let pieces: Vec<Extent> =
            found.iter().take_while(|extent| extent.file_off < source_end).map(moved).collect();
        let lost = self.displaced(&file, (op.off, end), &mut { usize::MAX })?;
        if !op.across && !self.has_room(&file, &lost, &pieces) {
            // A copy needs fewer extents, and puts no bytes inline that do not fit there.
            return Err(if op.source == 0 { Errno::EFBIG } else { Errno::EXDEV }.into());
        }
        let added: u64 = pieces.iter().map(|piece| piece.len).sum();
        self.vet_quota(&file.attr, Amount::new(added.saturating_sub(lost.bytes), 0), 0)?;
        self.changes_from(&mut file, op.off);
        self.counters.has_lent |= op.across;
        self.clear_range(&mut file, (op.off, end))?;
        for piece in pieces {
            self.place(&mut file, piece)?;
        }
        let size_at_least = if op.keep_size { 0 } else { end };
        let commit = CommitOp { size_at_least, kill_priv: op.kill_priv, ..CommitOp::default() };
        Ok(OpResult { covered, ..self.save_content(file, &commit)? })
    }

    /// The source of a clone, which may lie in a snapshot.
    pub fn source(&self, op: &CloneOp) -> Outcome<Inode> {
        match op.snapshot {
            0 => self.unheld(op.source),
            id => Ok(inode_then(&Then::new(self.db, id), InodeId(op.source))?.0),
        }
    }

    /// How many bytes of the source's range `file` may get at once, and at most `most` extents that
    /// overlap these bytes.
    fn shared(&self, file: &Inode, op: &CloneOp, most: usize) -> Outcome<(u64, Vec<Extent>)> {
        let source = self.source(op)?;
        vet_regular(&source)?;
        let from = op.source_off;
        let len = op.len.min(source.attr.size.saturating_sub(op.source_off));
        if op.source == op.inode && op.snapshot == 0 && op.off.abs_diff(from) < len {
            return Err(Errno::EINVAL.into());
        }
        // A loan opens whole blocks and stripes, so only the clone of a whole volume makes one.
        refuse_if(source.attr.volume != file.attr.volume && !op.across, Errno::EXDEV)?;
        let mut found = match op.snapshot {
            0 => live_extents(self.db, &source, (from, from + len), most + 1)?,
            id => live_extents(&Then::new(self.db, id), &source, (from, from + len), most + 1)?,
        };
        let mut taken = 0;
        while taken < found.len().min(most)
            && (op.across || self.fits_class(file, &found[taken])?)
        {
            taken += 1;
        }
        let end = found.get(taken).map_or(from + len, |next| next.file_off.max(from));
        found.truncate(taken);
        if end == from && len > 0 { Err(Errno::EXDEV.into()) } else { Ok((end - from, found)) }
    }

    /// Whether the extent's bytes are stored as the file's own writes would be.
    fn fits_class(&self, file: &Inode, extent: &Extent) -> Outcome<bool> {
        let Some(Source::Chunk(range)) = &extent.source else { return Ok(true) };
        let chunk = self.db.get::<Chunks>(&ChunkId(range.chunk))?.ok_or(Errno::EIO)?;
        Ok(!guard!(CLONE_SHARES_OTHER_CLASS, chunk.class != file.attr.class))
    }

    /// Whether the file stays within its bounds, or at least does not grow, if these pieces replace
    /// what it loses.
    fn has_room(&self, file: &Inode, lost: &Displaced, pieces: &[Extent]) -> bool {
        let is_inline = |piece: &&Extent| matches!(piece.source, Some(Source::Inline(_)));
        let added: u64 = pieces.iter().filter(is_inline).map(|piece| piece.len).sum();
        let row = &file.row;
        let limits = &self.limits;
        let extents = (row.extents + pieces.len() as u64).saturating_sub_signed(lost.extents);
        extents <= limits.extents_max.max(row.extents)
            && row.inline_bytes + added - lost.inline
                <= limits.inline_total_bytes_max.max(row.inline_bytes)
    }
}
