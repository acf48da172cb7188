//! The extent map of an inode, the reverse index from chunks to extents, and cuts.
//!
//! A truncation frees a bounded number of extents at once. The others stay in the table under a
//! *cut*, a range of the file whose extents no longer count. Reads skip cuts, a commit into a cut
//! takes its range out of the cut, and purges free the extents under cuts step by step. A cut
//! covers whole extents.

use super::history::{Stamped, Version};
use super::state::{Inode, Outcome, State};
use super::tables::{Cuts, Deletable, Extents, Inodes, Orphans, Refs, Xattrs};
use super::usage::Charge;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, InodeId};
use mooseng_core::mark;
use mooseng_core::pb::{self, Attr, ChunkRange, Extent, extent::Source};
use mooseng_core::posix::clip;
use mooseng_tables::Read;

pub(super) fn end_of(extent: &Extent) -> u64 {
    extent.file_off + extent.len
}

/// At most `max` extents that overlap `[from, to)`, in order and not clipped. Extents under cuts
/// are among them.
pub(super) fn overlapping(
    read: &impl Read,
    inode: InodeId,
    (from, to): (u64, u64),
    max: usize,
) -> Outcome<Vec<Extent>> {
    let mut found = Vec::new();
    let before = read.last_before::<Extents>(&(inode, from))?;
    if let Some((key, extent)) = before
        && key.0 == inode
        && end_of(&extent) > from
    {
        found.push(extent);
    }
    for row in read.range::<Extents>(&(inode, from), Some(&(inode, to))) {
        if found.len() >= max {
            break;
        }
        found.push(row?.1);
    }
    Ok(found)
}

/// [`overlapping`] without the extents under cuts.
pub(super) fn live_extents(
    read: &impl Read,
    file: &Inode,
    (from, to): (u64, u64),
    max: usize,
) -> Outcome<Vec<Extent>> {
    let mut found = Vec::new();
    if file.row.extents > 0 && from < to {
        for part in uncut_parts(read, file, (from, to))? {
            found.extend(overlapping(read, file.id(), part, max - found.len())?);
            if found.len() >= max {
                break;
            }
        }
    }
    Ok(found)
}

/// `[from, to)` without the file's cuts, in order.
fn uncut_parts(read: &impl Read, file: &Inode, (from, to): (u64, u64)) -> Outcome<Vec<(u64, u64)>> {
    if file.row.cuts == 0 {
        return Ok(vec![(from, to)]);
    }
    let mut parts = Vec::new();
    let mut at = from;
    for (start, end) in cuts_over(read, file.id(), (from, to))? {
        if start > at {
            parts.push((at, start));
        }
        at = at.max(end);
    }
    if at < to {
        parts.push((at, to));
    }
    Ok(parts)
}

/// The cuts of an inode that overlap `[from, to)`, in order.
pub(super) fn cuts_over(
    read: &impl Read,
    inode: InodeId,
    (from, to): (u64, u64),
) -> Outcome<Vec<(u64, u64)>> {
    let mut found = Vec::new();
    if let Some((key, row)) = read.last_before::<Cuts>(&(inode, from))?
        && key.0 == inode
        && row.end > from
    {
        found.push((key.1, row.end));
    }
    for row in read.range::<Cuts>(&(inode, from), Some(&(inode, to))) {
        let (key, row) = row?;
        found.push((key.1, row.end));
    }
    Ok(found)
}

impl State<'_> {
    /// Adds an extent that overlaps no other.
    pub fn put_extent(&mut self, inode: &mut Inode, extent: &Extent) -> Outcome<()> {
        self.link_extent(inode, extent, self.counters.newest_snapshot)
    }

    /// [`State::put_extent`] for an extent that the snapshots after `since` show too.
    pub fn link_extent(&mut self, inode: &mut Inode, extent: &Extent, since: u64) -> Outcome<()> {
        let id = inode.id();
        self.db.insert::<Stamped<Extents>>(
            &(id, extent.file_off),
            &Version { since, row: extent.clone() },
        )?;
        match &extent.source {
            Some(Source::Chunk(range)) => {
                let key = (ChunkId(range.chunk), range.off, id, extent.file_off);
                self.db
                    .insert::<Refs>(&key, &pb::RefRow { len: extent.len, ..Default::default() })?;
                self.borrow(inode.attr.volume, range, extent.len)?;
            }
            _ => inode.row.inline_bytes += extent.len,
        }
        inode.row.extents += 1;
        inode.attr.allocated += extent.len;
        self.charge(Charge::BytesAdded(extent.len));
        Ok(())
    }

    /// Removes an extent, which must be exactly as in the table. If parts of it stay in the file,
    /// the caller puts them back. After that it calls [`State::note_unreferenced`] for the part
    /// that is gone.
    pub fn drop_extent(&mut self, inode: &mut Inode, extent: &Extent) -> Outcome<()> {
        self.retire::<Extents>(self.scope(inode), &(inode.id(), extent.file_off))?;
        self.unlink_extent(inode, extent)
    }

    /// [`State::drop_extent`] that takes the extent from the snapshots too.
    pub fn unlink_extent(&mut self, inode: &mut Inode, extent: &Extent) -> Outcome<()> {
        let id = inode.id();
        self.db.delete::<Extents>(&(id, extent.file_off))?;
        match &extent.source {
            Some(Source::Chunk(range)) => {
                let key = (ChunkId(range.chunk), range.off, id, extent.file_off);
                self.db.delete::<Refs>(&key)?;
                self.end_borrowing(inode.attr.volume, range)?;
            }
            _ => inode.row.inline_bytes -= extent.len,
        }
        inode.row.extents -= 1;
        inode.attr.allocated -= extent.len;
        self.charge(Charge::BytesFreed(extent.len));
        Ok(())
    }

    /// Records that `extent` does not refer to its bytes of a chunk any more. If the chunk is
    /// sealed and this was the last reference to it, it becomes deletable; otherwise the bytes
    /// count as its garbage.
    pub fn note_unreferenced(&mut self, extent: &Extent) -> Outcome<()> {
        let Some(Source::Chunk(range)) = &extent.source else { return Ok(()) };
        let id = ChunkId(range.chunk);
        if self.is_sealed(id)? && !self.is_referenced_near(id, range.off)? {
            return Ok(self.db.put::<Deletable>(&id, &pb::EmptyRow {})?);
        }
        self.add_garbage(id, extent.len)
    }

    /// Whether an extent refers to the chunk.
    pub fn is_referenced(&self, chunk: ChunkId) -> Outcome<bool> {
        self.is_referenced_near(chunk, 0)
    }

    /// Does the same, but searches the chunk from `off` on first, and then the part before. A
    /// reference at `off` has just been deleted, and most of those deleted earlier lay before it.
    /// Until the next checkpoint their tombstones are in the overlay, and it takes time to skip
    /// them.
    fn is_referenced_near(&self, chunk: ChunkId, off: u64) -> Outcome<bool> {
        let [start, near, end] = [(chunk, 0), (chunk, off), (ChunkId(chunk.0 + 1), 0)]
            .map(|(chunk, off)| (chunk, off, InodeId(0), 0));
        for (from, to) in [(near, end), (start, near)] {
            if self.db.range::<Refs>(&from, Some(&to)).next().transpose()?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes `[from, to)` from the inode's extents and cuts. Extents that reach across an end of
    /// the range are split.
    pub fn clear_range(&mut self, inode: &mut Inode, (from, to): (u64, u64)) -> Outcome<()> {
        if inode.row.extents == 0 {
            return self.uncut(inode, (from, to));
        }
        for extent in overlapping(self.db, inode.id(), (from, to), usize::MAX)? {
            self.drop_extent(inode, &extent)?;
            if extent.file_off < from {
                self.put_extent(inode, &clip(&extent, 0, from))?;
            }
            if end_of(&extent) > to {
                self.put_extent(inode, &clip(&extent, to, u64::MAX))?;
            }
            self.note_unreferenced(&clip(&extent, from, to))?;
        }
        self.uncut(inode, (from, to))
    }

    /// Adds an extent in place of those that it overlaps, and joins it with its neighbours where
    /// possible.
    pub fn place(&mut self, inode: &mut Inode, piece: Extent) -> Outcome<()> {
        let end = end_of(&piece);
        self.clear_range(inode, (piece.file_off, end))?;
        let mut piece = piece;
        // If the file has cuts, a neighbour may lie under one of them, and then its bytes do not
        // count.
        if inode.row.cuts == 0 && inode.row.extents > 0 {
            let id = inode.id();
            if let Some((key, left)) = self.db.last_before::<Extents>(&(id, piece.file_off))?
                && key.0 == id
                && let Some(joined) = join(&left, &piece, self.limits.inline_bytes_max)
            {
                self.drop_extent(inode, &left)?;
                piece = joined;
            }
            if let Some(right) = self.db.get::<Extents>(&(id, end))?
                && let Some(joined) = join(&piece, &right, self.limits.inline_bytes_max)
            {
                self.drop_extent(inode, &right)?;
                piece = joined;
            }
        }
        self.put_extent(inode, &piece)
    }

    // ---- cuts ----

    /// Truncates a file of `size` bytes to `from`. Frees as many extents as the command's budget
    /// allows and leaves the rest under a cut.
    pub fn cut(&mut self, inode: &mut Inode, from: u64, size: u64) -> Outcome<()> {
        if inode.row.extents == 0 || from >= size {
            return Ok(());
        }
        let before = self.db.last_before::<Extents>(&(inode.id(), from))?;
        if let Some((key, extent)) = before
            && key.0 == inode.id()
            && end_of(&extent) > from
        {
            self.drop_extent(inode, &extent)?;
            self.put_extent(inode, &clip(&extent, 0, from))?;
            self.note_unreferenced(&clip(&extent, from, u64::MAX))?;
        }
        let mut budget = std::mem::take(&mut self.purge_budget);
        let done = self.free_range(inode, (from, u64::MAX), &mut budget)?;
        self.purge_budget = budget;
        let had_cuts = inode.row.cuts > 0;
        // Extents may be left under an earlier cut that reaches beyond the present size.
        let end = self.drop_cuts_from(inode, from)?.max(size);
        if !done {
            mark!("truncation left to the purge");
            self.put_cut(inode, (from, end))?;
            self.db.put::<Orphans>(&inode.id(), &pb::EmptyRow {})?;
        }
        if had_cuts { self.unlist_if_clean(inode) } else { Ok(()) }
    }

    fn put_cut(&mut self, inode: &mut Inode, (from, end): (u64, u64)) -> Outcome<()> {
        self.put_row::<Cuts>(self.scope(inode), &(inode.id(), from), pb::CutRow { end })?;
        inode.row.cuts += 1;
        Ok(())
    }

    fn drop_cut(&mut self, inode: &mut Inode, from: u64) -> Outcome<()> {
        self.delete_row::<Cuts>(self.scope(inode), &(inode.id(), from))?;
        inode.row.cuts -= 1;
        Ok(())
    }

    /// Removes everything from `from` on from the cuts. Returns where the last cut ended before, or
    /// 0 if none reached beyond `from`.
    fn drop_cuts_from(&mut self, inode: &mut Inode, from: u64) -> Outcome<u64> {
        let mut last = 0;
        for (start, end) in self.cuts_over(inode, (from, u64::MAX))? {
            self.drop_cut(inode, start)?;
            if start < from {
                self.put_cut(inode, (start, from))?;
            }
            last = end;
        }
        Ok(last)
    }

    /// The cuts that overlap `[from, to)`.
    fn cuts_over(&self, inode: &Inode, (from, to): (u64, u64)) -> Outcome<Vec<(u64, u64)>> {
        if inode.row.cuts == 0 {
            return Ok(Vec::new());
        }
        cuts_over(self.db, inode.id(), (from, to))
    }

    /// Removes `[from, to)` from all cuts, because it holds live bytes again.
    fn uncut(&mut self, inode: &mut Inode, (from, to): (u64, u64)) -> Outcome<()> {
        if inode.row.cuts == 0 {
            return Ok(());
        }
        for (start, end) in self.cuts_over(inode, (from, to))? {
            self.drop_cut(inode, start)?;
            if start < from {
                self.put_cut(inode, (start, from))?;
            }
            if end > to {
                self.put_cut(inode, (to, end))?;
            }
        }
        self.unlist_if_clean(inode)
    }

    /// Takes an inode out of `Orphans` if there is nothing to purge for it: it has no cuts, and a
    /// name, a pin or the trash keeps it.
    fn unlist_if_clean(&mut self, inode: &Inode) -> Outcome<()> {
        if inode.row.cuts == 0 && !inode.awaits_purge() {
            self.db.delete::<Orphans>(&inode.id())?;
        }
        Ok(())
    }

    // ---- freeing ----

    /// Removes extents that begin in `[from, to)` until `budget` is used up. Returns whether all of
    /// them are gone.
    fn free_range(
        &mut self,
        inode: &mut Inode,
        (from, to): (u64, u64),
        budget: &mut u32,
    ) -> Outcome<bool> {
        let id = inode.id();
        let from = (id, from);
        let to = (id, to);
        let most = *budget as usize + 1;
        let mut extents = self.db.first_rows::<Extents>(&from, Some(&to), most)?;
        let done = extents.len() < most;
        extents.truncate(most - 1);
        for (_, extent) in extents {
            self.drop_extent(inode, &extent)?;
            self.note_unreferenced(&extent)?;
            *budget -= 1;
        }
        Ok(done)
    }

    /// Saves an inode that lost a name or a pin. If that was the last one, the inode lingers: an
    /// application that has just looked up its name must still find it, and a mount that has just
    /// opened it needs time to pin it. If nothing may linger now (`State::lingers`), the inode is
    /// freed at once, as far as the command's budget allows.
    pub fn save_or_free(&mut self, mut inode: Inode) -> Outcome<Attr> {
        if !inode.is_orphan() {
            return self.save(inode);
        }
        if self.lingers {
            inode.row.lingers = true;
            self.db.put::<Orphans>(&inode.id(), &pb::EmptyRow {})?;
            return self.save(inode);
        }
        self.free(inode)
    }

    /// Frees an inode that is gone, as far as the command's budget allows, unless the trash keeps
    /// it.
    pub fn free(&mut self, mut inode: Inode) -> Outcome<Attr> {
        if inode.row.trashed > 0 {
            self.free_locks(inode.id())?;
            self.unlist_if_clean(&inode)?;
            return self.save(inode);
        }
        self.weigh(&mut inode)?;
        let attr = inode.attr;
        let budget = self.purge_budget;
        let freed = self.free_all(&mut inode, budget)?;
        self.purge_budget -= freed;
        // An inode with cuts is in `Orphans` already.
        let listed = inode.row.cuts > 0;
        if self.remove_if_empty(&inode, listed)? {
            return Ok(attr);
        }
        mark!("inode left to the purge");
        self.db.put::<Orphans>(&inode.id(), &pb::EmptyRow {})?;
        self.save(inode)?;
        Ok(attr)
    }

    /// Ends the lingering of an inode that has just got a pin.
    pub fn end_lingering(&mut self, inode: &mut Inode) -> Outcome<()> {
        if std::mem::take(&mut inode.row.lingers) {
            mark!("lingering inode pinned");
            self.unlist_if_clean(inode)?;
        }
        Ok(())
    }

    /// Removes the inode's locks, and frees extents, xattrs and a bucket's private keys, at most
    /// `max` of these together. Returns how many.
    fn free_all(&mut self, inode: &mut Inode, max: u32) -> Outcome<u32> {
        self.free_locks(inode.id())?;
        let mut left = max;
        if inode.row.extents > 0 && !self.free_range(inode, (0, u64::MAX), &mut left)? {
            return Ok(max - left);
        }
        let id = inode.id();
        let from = (id, Vec::new());
        let to = (InodeId(id.0 + 1), Vec::new());
        let mut names = Vec::new();
        if inode.row.xattrs > 0 {
            for row in self.db.range::<Xattrs>(&from, Some(&to)).take(left as usize) {
                names.push(row?.0.1);
            }
        }
        for name in names {
            self.drop_xattr(inode, &name)?;
            left -= 1;
        }
        left -= self.free_private_keys(inode, left)?;
        Ok(max - left)
    }

    /// Deletes the row of an inode that has no other rows left. `listed` tells whether it
    /// is in `Orphans`. Returns whether the inode is gone.
    fn remove_if_empty(&mut self, inode: &Inode, listed: bool) -> Outcome<bool> {
        if inode.row.extents > 0 || inode.row.xattrs > 0 || self.has_private_keys(inode)? {
            return Ok(false);
        }
        let id = inode.id();
        if inode.row.cuts > 0 {
            for (start, _) in cuts_over(self.db, id, (0, u64::MAX))? {
                self.delete_row::<Cuts>(self.scope(inode), &(id, start))?;
            }
        }
        if listed {
            self.db.delete::<Orphans>(&id)?;
        }
        self.delete_inode(inode)?;
        self.charge(Charge::InodeFreed);
        Ok(true)
    }

    /// One bounded step of purging. It frees an inode that has neither name nor pin; if the inode
    /// lingers, only when the command says so, and not while the trash keeps it. Of any other inode
    /// it frees the extents under its cuts. Returns how many rows it freed; ENOENT if there is
    /// nothing to purge for this inode.
    pub fn purge_inode(&mut self, cmd: &pb::PurgeInodeCmd) -> Outcome<u64> {
        let id = InodeId(cmd.inode);
        self.write_dir()?;
        self.db.get::<Orphans>(&id)?.ok_or(Errno::ENOENT)?;
        let row = self.db.get::<Inodes>(&id)?.ok_or(Errno::ENOENT)?;
        let mut inode = Inode::from_row(row);
        let max = cmd.max_extents.clamp(1, self.limits.purge_extents.max(1));
        if inode.row.lingers && cmd.lingering {
            inode.row.lingers = false;
            self.free_locks(id)?;
        }
        if inode.is_gone() && inode.row.trashed == 0 {
            let freed = self.free_all(&mut inode, max)?;
            if !self.remove_if_empty(&inode, true)? {
                self.save(inode)?;
            }
            return Ok(freed.into());
        }
        let mut left = max;
        for (start, end) in cuts_over(self.db, id, (0, u64::MAX))? {
            let done = self.free_range(&mut inode, (start, end), &mut left)?;
            if !done {
                break;
            }
            self.drop_cut(&mut inode, start)?;
        }
        self.unlist_if_clean(&inode)?;
        self.save(inode)?;
        Ok((max - left).into())
    }
}

/// Joins two extents that are adjacent in the file, if they are adjacent in the same chunk too, or
/// if both are inline and short enough together.
fn join(left: &Extent, right: &Extent, inline_max: u64) -> Option<Extent> {
    if end_of(left) != right.file_off {
        return None;
    }
    let source = match (left.source.as_ref()?, right.source.as_ref()?) {
        (Source::Chunk(a), Source::Chunk(b)) if a.chunk == b.chunk && a.off + left.len == b.off => {
            let commit_index = a.commit_index.max(b.commit_index);
            Source::Chunk(ChunkRange { commit_index, ..*a })
        }
        (Source::Inline(a), Source::Inline(b)) if left.len + right.len <= inline_max => {
            Source::Inline([a.as_ref(), b.as_ref()].concat().into())
        }
        _ => return None,
    };
    Some(Extent { file_off: left.file_off, len: left.len + right.len, source: Some(source) })
}
