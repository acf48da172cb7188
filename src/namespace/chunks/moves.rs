//! Redirects references from ranges of chunks to a copy of these ranges (invariant U5).
//!
//! The copy is the content of a *donor*, a file without a name that keeps the new chunk alive
//! meanwhile. No attribute of the other files changes, and no lease is recalled: a client with old
//! extents reads the same bytes, or learns that they are gone and asks again.

use crate::extents::overlapping;
use crate::history::{PAST, Scope, Stamped, Version, extent_of, past_key};
use crate::state::{Inode, Outcome, State};
use crate::tables::{Chunks, Extents, Inodes, Past, Refs};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{ChunkId, InodeId};
use mooseng_core::pb::{self, Extent, extent::Source};
use mooseng_core::posix::clip;
use mooseng_core::{guard, mark};
use mooseng_tables::{KeyRow, Read};

impl State<'_> {
    /// Redirects a bounded number of the references that lie wholly in the runs. Returns how many,
    /// so 0 if none is left.
    ///
    /// - ESTALE: the donor has ended with its session.
    /// - EINVAL: it is no donor, or lacks bytes of a run.
    pub fn move_runs(&mut self, cmd: &pb::MoveCmd) -> Outcome<u64> {
        let donor = self.inode(cmd.donor)?;
        refuse_if(donor.row.pins == 0, Errno::ESTALE)?;
        let most = self.limits.purge_extents.max(1) as usize;
        let mut moved = 0;
        for run in &cmd.runs {
            let end =
                run.off.checked_add(run.len).filter(|_| donor.row.donor).ok_or(Errno::EINVAL)?;
            for ((_, off, inode, at), row) in
                self.to_move(ChunkId(run.chunk), (run.off, end), cmd.class, most - moved)?
            {
                let from = run.donor_off.saturating_add(off - run.off);
                match inode {
                    PAST => self.redirect_past(row, &donor, from)?,
                    _ => self.redirect((inode, at), &donor, from)?,
                }
                moved += 1;
            }
            if moved == most {
                break;
            }
        }
        Ok(moved as u64)
    }

    /// At most `most` references that lie wholly in `[from, end)` of the chunk. With a class, only
    /// those whose bytes belong into it (invariant Y3).
    fn to_move(
        &self,
        chunk: ChunkId,
        (from, end): (u64, u64),
        class: Option<u32>,
        most: usize,
    ) -> Outcome<Vec<KeyRow<Refs>>> {
        let key = |off| (chunk, off, InodeId(0), 0);
        let mut found = Vec::new();
        let present = self.db.get::<Chunks>(&chunk)?.unwrap_or_default().class;
        for row in self.db.range::<Refs>(&key(from), Some(&key(end))) {
            let (key @ (_, off, inode, _), row) = row?;
            let file = self.db.get::<Inodes>(&inode)?.unwrap_or_default();
            let wanted = if file.converts { file.attr.unwrap_or_default().class } else { present };
            let stays = guard!(MOVE_CONVERTS_CLONES, class.is_some_and(|it| it != wanted));
            // The writer of the chunk may have extended an extent since the mover has read the
            // references.
            if off + row.len <= end && !stays {
                found.push((key, row));
            }
            if found.len() == most {
                break;
            }
        }
        Ok(found)
    }

    /// Points an extent at the donor's bytes from `from` on, also for the snapshots that show it.
    fn redirect(&mut self, key: (InodeId, u64), donor: &Inode, from: u64) -> Outcome<()> {
        let Version { since, row: old } =
            self.db.get::<Stamped<Extents>>(&key)?.ok_or(Errno::EIO)?;
        let mut inode = Inode::from_row(self.db.get::<Inodes>(&key.0)?.ok_or(Errno::EIO)?);
        let parts = self.in_donor(&old, inode.attr.volume, donor, from)?;
        refuse_if(inode.id() == donor.id(), Errno::EINVAL)?;
        self.unlink_extent(&mut inode, &old)?;
        for part in &parts {
            self.link_extent(&mut inode, part, since)?;
        }
        self.note_unreferenced(&old)?;
        if parts.len() > 1 {
            mark!("moved extent split between chunks");
            self.save(inode)?;
        }
        Ok(())
    }

    /// [`State::redirect`] for the extent in `Past` that has this reference.
    fn redirect_past(&mut self, of: pb::RefRow, donor: &Inode, from: u64) -> Outcome<()> {
        mark!("extent of a snapshot moved");
        let inode = InodeId(of.inode);
        let key = past_key::<Extents>(&(inode, of.file_off), of.until);
        let past = self.db.get::<Past>(&key)?.ok_or(Errno::EIO)?;
        let (_, old) = extent_of(&key, &past)?.ok_or(Errno::EIO)?;
        let parts = self.in_donor(&old, past.volume, donor, from)?;
        self.forget(&key, &past)?;
        let scope = Scope { volume: past.volume, until: of.until };
        for part in &parts {
            self.keep::<Extents>(scope, &(inode, part.file_off), (past.since, part))?;
        }
        self.note_unreferenced(&old)
    }

    /// An extent of this volume with the donor's bytes from `from` on. It is split only where these
    /// go on in another chunk.
    fn in_donor(
        &self,
        old: &Extent,
        volume: u64,
        donor: &Inode,
        from: u64,
    ) -> Outcome<Vec<Extent>> {
        let to = from.saturating_add(old.len);
        let placed =
            |part: Extent| Extent { file_off: old.file_off + (part.file_off - from), ..part };
        let found = overlapping(self.db, donor.id(), (from, to), usize::MAX)?;
        let parts: Vec<Extent> =
            found.iter().map(|extent| placed(clip(extent, from, to))).collect();
        let is_stored = |part: &&Extent| matches!(part.source, Some(Source::Chunk(_)));
        let is_whole = parts.iter().filter(is_stored).map(|part| part.len).sum::<u64>() == old.len;
        let fits = volume == donor.attr.volume || self.may_lend(old, donor.attr.volume)?;
        if is_whole && fits { Ok(parts) } else { Err(Errno::EINVAL.into()) }
    }

    /// Whether bytes may move into a chunk of another volume than their file's: of the one that has
    /// them now, or of the root.
    fn may_lend(&self, old: &Extent, to: u64) -> Outcome<bool> {
        let (Some(Source::Chunk(at)), true) = (&old.source, self.counters.has_lent) else {
            return Ok(false);
        };
        Ok(to == 0 || self.db.get::<Chunks>(&ChunkId(at.chunk))?.is_some_and(|it| it.volume == to))
    }
}
