//! Content and attributes of inodes: commits of extents, and setattr (truncation, chmod, chown,
//! times).

use super::extents::{end_of, live_extents, overlapping};
use super::state::{Inode, Outcome, State};
use super::tables::{Chunks, Deletable, Xattrs};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{ChunkId, SessionId};
use mooseng_core::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX, FILE_BYTES_MAX};
use mooseng_core::pb::{
    self, Amount, ChunkEpoch, ChunkRange, ChunkState, CommitOp, Extent, FileKind, OpResult,
    RewriteOp, SetattrOp, extent::Source,
};
use mooseng_core::posix::rewrites::{LOGGED_FACTOR, REWRITTEN_MAX, fingerprint};
use mooseng_core::posix::{CAPABILITY, Feature, clip, effects};
use mooseng_core::{guard, mark};
use mooseng_tables::Read;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Most extents that one operation may replace, as a multiple of those that one purge may free
/// (invariant A9). A file that was written in small pieces has so many extents that replacing all
/// of them at once would hold up other operations.
const REPLACED_PER_PURGE: usize = 8;
/// A file may have one more extent for so many of its bytes, so that no writes of whole sectors
/// meet the limit.
const SECTOR_BYTES: u64 = 512;

/// The extents that an operation makes part of a file.
pub(super) struct Content<'a> {
    pub extents: &'a [Extent],
    /// The epochs of the open chunks at the time when the client synced the bytes.
    pub epochs: &'a [ChunkEpoch],
    /// The file is at least this long afterwards.
    pub size: u64,
    /// The client will move the inline pieces into a chunk (invariant A12).
    pub logged: bool,
}

/// What a file loses when a range of it is cleared.
#[derive(Default)]
pub(super) struct Displaced {
    /// Negative if an extent is split.
    pub extents: i64,
    pub bytes: u64,
    /// Those of the bytes that are inline.
    pub inline: u64,
}

/// The rows of the chunks that checked content refers to, by chunk.
pub(super) type ContentChunks = BTreeMap<u64, pb::Chunk>;

impl State<'_> {
    /// Checks whether the content may become part of the file. Returns its chunks, and by how many
    /// bytes the file grows.
    ///
    /// - EINVAL: the extents are malformed, out of order, or overlap.
    /// - EFBIG: the file would be too long, or have too many extents or too much inline content.
    /// - ECANCELED: invariant A3 forbids the session to refer to a range of a chunk.
    /// - E2BIG: the content would replace too many extents at once; the client can commit it in
    ///   steps (invariant A9).
    pub fn vet_content(
        &self,
        session: SessionId,
        inode: &Inode,
        content: &Content<'_>,
    ) -> Outcome<(ContentChunks, u64)> {
        let mut chunks = ContentChunks::new();
        let mut grown = 0;
        let mut end = 0;
        let mut inline = inode.row.inline_bytes;
        let mut extents = inode.row.extents;
        let purged = self.limits.purge_extents.max(1) as usize;
        let mut replaceable = purged.saturating_mul(REPLACED_PER_PURGE);
        for extent in content.extents {
            refuse_if(extent.len == 0 || extent.file_off < end, Errno::EINVAL)?;
            end = extent.file_off.checked_add(extent.len).ok_or(Errno::EFBIG)?;
            match extent.source.as_ref().ok_or(Errno::EINVAL)? {
                Source::Inline(bytes) => {
                    refuse_if(bytes.len() as u64 != extent.len, Errno::EINVAL)?;
                    refuse_if(extent.len > self.limits.inline_bytes_max, Errno::EFBIG)?;
                    inline += extent.len;
                }
                Source::Chunk(range) => {
                    self.vet_range(session, content.epochs, (range, extent.len), &mut chunks)?;
                }
            }
            let lost = self.displaced(inode, (extent.file_off, end), &mut replaceable)?;
            extents = (extents + 1).saturating_sub_signed(lost.extents);
            inline -= lost.inline;
            grown += extent.len - lost.bytes;
        }
        // A ticket opens a whole replica, so a chunk holds bytes of one volume only.
        if guard!(
            EXTENT_IN_OTHER_VOLUME,
            chunks.values().any(|chunk| chunk.volume != inode.attr.volume)
        ) {
            return Err(Errno::EXDEV.into());
        }
        let (inline_max, extents_max) = self.room_of(inode, content.logged, grown);
        let too_big =
            end.max(content.size) > FILE_BYTES_MAX || inline > inline_max || extents > extents_max;
        if too_big { Err(Errno::EFBIG.into()) } else { Ok((chunks, grown)) }
    }

    /// The most inline bytes and extents that the file may have when it has grown by so many bytes.
    fn room_of(&self, inode: &Inode, logged: bool, grown: u64) -> (u64, u64) {
        let inline = self.limits.inline_total_bytes_max;
        let extents = self.limits.extents_max;
        if !self.has(Feature::Rewrites) {
            return (inline, extents);
        }
        let inline = inline.saturating_mul(if logged { LOGGED_FACTOR } else { 1 });
        let extents = extents.saturating_add((inode.attr.allocated + grown) / SECTOR_BYTES);
        // The pieces that one writer has logged must not stop the commits of another.
        (inline.max(inode.row.inline_bytes), extents)
    }

    /// What the inode loses when `[from, to)` is cleared. Each replaced extent is subtracted from
    /// `replaceable`; E2BIG if that does not suffice.
    pub fn displaced(
        &self,
        inode: &Inode,
        (from, to): (u64, u64),
        replaceable: &mut usize,
    ) -> Outcome<Displaced> {
        let mut lost = Displaced::default();
        if inode.row.extents == 0 {
            return Ok(lost);
        }
        let most = replaceable.saturating_add(1);
        for extent in overlapping(self.db, inode.id(), (from, to), most)? {
            *replaceable = replaceable.checked_sub(1).ok_or(Errno::E2BIG)?;
            let remains = i64::from(extent.file_off < from) + i64::from(end_of(&extent) > to);
            let bytes = end_of(&extent).min(to) - extent.file_off.max(from);
            lost.extents = lost.extents + 1 - remains;
            lost.bytes += bytes;
            if matches!(extent.source, Some(Source::Inline(_))) {
                lost.inline += bytes;
            }
        }
        Ok(lost)
    }

    /// Refuses a range of a chunk unless this session opened the chunk, and the chunk is either
    /// sealed with the range within its sealed length, or open with the same replica set that the
    /// client synced against (invariant A3).
    fn vet_range(
        &self,
        session: SessionId,
        epochs: &[ChunkEpoch],
        (range, len): (&ChunkRange, u64),
        chunks: &mut ContentChunks,
    ) -> Outcome<()> {
        let end = range.off.checked_add(len).ok_or(Errno::EINVAL)?;
        refuse_if(end > CHUNK_BYTES_MAX as u64, Errno::EINVAL)?;
        let chunk = match chunks.entry(range.chunk) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let chunk = self.db.get::<Chunks>(&ChunkId(range.chunk))?;
                new.insert(chunk.ok_or(Errno::ECANCELED)?)
            }
        };
        let synced = || epochs.iter().any(|e| e.chunk == chunk.id && e.epoch == chunk.epoch);
        // Whether every replica of the chunk holds the range durably.
        let held = match chunk.state() {
            ChunkState::Open => synced(),
            ChunkState::Sealed => !guard!(ENDED_SESSION_ACCEPTED, end > chunk.committed_len),
            ChunkState::Deleting | ChunkState::Unspecified => false,
        };
        let sealed = chunk.state() == ChunkState::Sealed;
        let id = ChunkId(chunk.id);
        if chunk.session != session.get() || !held {
            mark!("commit refused by invariant A3");
            return Err(Errno::ECANCELED.into());
        }
        if sealed && self.overlaps_hole(id, (range.off, end))? {
            mark!("commit into a hole refused");
            return Err(Errno::ECANCELED.into());
        }
        Ok(())
    }

    /// Makes checked content part of the inode; the caller sets its size and saves it.
    pub fn put_content(
        &mut self,
        inode: &mut Inode,
        content: &Content<'_>,
        mut chunks: ContentChunks,
    ) -> Outcome<()> {
        for extent in content.extents {
            let mut piece = extent.clone();
            if let Some(Source::Chunk(range)) = &mut piece.source {
                range.commit_index = self.index.get();
                let end = range.off + piece.len;
                if let Some(chunk) = chunks.get_mut(&range.chunk) {
                    // The client stored the bytes between the last committed ones and these, but
                    // committed no extent for them. They count as garbage, although a later commit
                    // may still refer to them: the leader looks for references before it makes
                    // holes. A gap shorter than a block is padding (invariant A4).
                    let gap = range.off.saturating_sub(chunk.committed_len);
                    if gap >= BLOCK_BYTES as u64 {
                        self.add_garbage(ChunkId(chunk.id), gap)?;
                    }
                    chunk.committed_len = chunk.committed_len.max(end);
                }
            }
            self.place(inode, piece)?;
        }
        // The mover may have ended its search for this file's bytes while the mount still had
        // these.
        let is_late = inode.row.converts && chunks.values().any(|it| it.class != inode.attr.class);
        if guard!(LATE_BYTES_STAY_UNCONVERTED, is_late && self.has(Feature::LateConversion)) {
            self.counters.conversions += 1;
        }
        for (id, chunk) in chunks {
            let id = ChunkId(id);
            if chunk.state() == ChunkState::Open {
                self.db.put::<Chunks>(&id, &chunk)?;
                continue;
            }
            self.outdate_hole_maps(id)?;
            if self.db.get::<Deletable>(&id)?.is_some() {
                self.db.delete::<Deletable>(&id)?;
            }
        }
        Ok(())
    }

    /// Makes synced bytes part of the file.
    pub fn commit(&mut self, session: SessionId, op: &CommitOp) -> Outcome<OpResult> {
        let mut inode = self.unheld(op.inode)?;
        vet_regular(&inode)?;
        if let Some(from) = op.extents.iter().map(|it| it.file_off).min().filter(|_| !op.append) {
            self.changes_from(&mut inode, from);
        }
        let anchored;
        let op = if op.append {
            anchored = anchor(&mut inode, op);
            &anchored
        } else {
            op
        };
        // The client has copied the file's inline content to a chunk (invariant A4). If the file
        // has changed since the client read that content, this commit would bring old bytes back.
        if guard!(
            INLINE_MOVED_OVER_NEWER_DATA,
            op.if_change.is_some_and(|change| change != inode.attr.change)
        ) {
            return Err(Errno::EAGAIN.into());
        }
        let size = op.size_at_least;
        let logged = op.logged;
        let content = Content { extents: &op.extents, epochs: &op.epochs, size, logged };
        let (chunks, bytes) = self.vet_content(session, &inode, &content)?;
        if inode.weight().volume.is_some() {
            self.vet_quota(&inode.attr, Amount::new(bytes, 0), op.promised)?;
        }
        self.put_content(&mut inode, &content, chunks)?;
        self.save_content(inode, op)
    }

    /// Points ranges whose content is still what the client has read at its copies of them
    /// (invariant A12). What other mounts have cached or hold stays right, so they get no notice
    /// and no recall.
    ///
    /// EPERM: the file has privileges, which it would keep if a client lied about the content.
    pub fn rewrite(&mut self, session: SessionId, op: &RewriteOp) -> Outcome<OpResult> {
        let mut inode = self.inode(op.inode)?;
        vet_regular(&inode)?;
        let is_stored = |extent: &Extent| matches!(extent.source, Some(Source::Chunk(_)));
        let is_valid = op.extents.len() == op.was.len() && op.extents.iter().all(is_stored);
        refuse_if(!is_valid || op.was.len() > REWRITTEN_MAX, Errno::EINVAL)?;
        let has_capabilities = inode.row.xattrs > 0
            && self.db.contains::<Xattrs>(&(inode.id(), CAPABILITY.to_vec()))?;
        if has_capabilities || effects::without_privileges(inode.attr.mode) != inode.attr.mode {
            return Err(Errno::EPERM.into());
        }
        let mut readable = self.limits.purge_extents.max(1) as usize * REPLACED_PER_PURGE;
        let mut extents = Vec::new();
        let mut covered = 0;
        for (nth, (new, was)) in op.extents.iter().zip(&op.was).enumerate() {
            let from = new.file_off;
            let to = new.file_off.saturating_add(new.len);
            let found = live_extents(self.db, &inode, (from, to), readable + 1)?;
            readable = readable.checked_sub(found.len()).ok_or(Errno::E2BIG)?;
            let found: Vec<Extent> = found.iter().map(|old| clip(old, from, to)).collect();
            let is_whole = found.iter().map(|old| old.len).sum::<u64>() == new.len;
            if is_whole && guard!(REWRITE_REPLACES_NEWER_DATA, fingerprint(&found) == *was) {
                extents.push(new.clone());
                covered |= 1 << nth;
            }
        }
        let content = Content { extents: &extents, epochs: &op.epochs, size: 0, logged: false };
        let (chunks, _) = self.vet_content(session, &inode, &content)?;
        self.put_content(&mut inode, &content, chunks)?;
        self.save(inode)?;
        Ok(OpResult { covered, ..OpResult::default() })
    }

    /// Saves a file whose extents have changed, with the size, times and privileges that this
    /// commit gives it.
    pub fn save_content(&mut self, mut inode: Inode, op: &CommitOp) -> Outcome<OpResult> {
        self.content_changed(&mut inode);
        self.redated(&mut inode, op.keep_mtime);
        if effects::commit(&mut inode.attr, op, self.at) {
            self.drop_capabilities(&mut inode)?;
        }
        let attr = Some(self.save(inode)?);
        Ok(OpResult { attr, ..OpResult::default() })
    }

    pub fn setattr(&mut self, op: &SetattrOp) -> Outcome<OpResult> {
        let mut inode = self.unheld(op.inode)?;
        if let Some(class) = op.class {
            self.vet_class(class)?;
        }
        self.vet_new_group(&inode, op)?;
        if let Some(size) = op.size {
            vet_regular(&inode)?;
            refuse_if(size > FILE_BYTES_MAX, Errno::EFBIG)?;
            let old = inode.attr.size;
            self.changes_from(&mut inode, size);
            self.cut(&mut inode, size, old)?;
            self.content_changed(&mut inode);
        }
        self.redated(&mut inode, op.mtime_ns.is_some() || op.mtime_now);
        if op.class.is_some() {
            inode.row.converts = op.converts;
            self.counters.conversions += u64::from(op.converts);
        }
        if effects::setattr(&mut inode.attr, op, self.at) {
            self.drop_capabilities(&mut inode)?;
        }
        let attr = Some(self.save(inode)?);
        Ok(OpResult { attr, ..OpResult::default() })
    }

    fn content_changed(&self, inode: &mut Inode) {
        inode.row.etag.clear();
        if self.squashed {
            inode.attr.mode = effects::without_privileges(inode.attr.mode);
        }
    }

    /// Removes the file's capabilities, because they were granted to its old content or owner.
    fn drop_capabilities(&mut self, inode: &mut Inode) -> Outcome<()> {
        if inode.row.xattrs > 0 {
            self.drop_xattr(inode, CAPABILITY)?;
        }
        Ok(())
    }
}

/// The commit with the offsets at which an append puts its extents now (invariant K1). Counts the
/// append in the inode.
///
/// Appends change no bytes that the file has. So if only appends have followed `op.if_change`, the
/// moved pieces are still the file's content. Otherwise they stay inline, and the append succeeds
/// without them.
fn anchor(inode: &mut Inode, op: &CommitOp) -> CommitOp {
    let size = inode.attr.size;
    let change = inode.attr.change;
    let row = &mut inode.row;
    if row.appended_to != change {
        row.appended_from = change;
    }
    row.appended_to = change + 1;
    let is_outdated = guard!(
        APPEND_MOVES_OUTDATED_PIECES,
        !op.if_change.is_some_and(|read_at| (row.appended_from..=change).contains(&read_at))
    );
    let moved = op.moved.iter().filter(|_| !is_outdated).cloned();
    let at_end = |extent: &Extent| Extent {
        file_off: extent.file_off.saturating_add(size),
        ..extent.clone()
    };
    CommitOp {
        inode: op.inode,
        extents: moved.chain(op.extents.iter().map(at_end)).collect(),
        epochs: op.epochs.clone(),
        size_at_least: op.size_at_least.saturating_add(size),
        kill_priv: op.kill_priv,
        mtime_ns: op.mtime_ns,
        keep_mtime: op.keep_mtime,
        promised: op.promised,
        ..CommitOp::default()
    }
}

pub(super) fn vet_regular(inode: &Inode) -> Result<(), Errno> {
    match inode.attr.kind() {
        FileKind::Regular => Ok(()),
        FileKind::Directory => Err(Errno::EISDIR),
        _ => Err(Errno::EINVAL),
    }
}
