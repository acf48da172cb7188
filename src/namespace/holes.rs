//! Holes: ranges of sealed chunks to which no file refers, so that the servers may free their
//! blocks (invariant A6).
//!
//! The map of holes is committed before any server frees a block. A client that reads a freed block
//! therefore has outdated extents, and fetches them again.
//!
//! The writer of a chunk may still commit extents in it after the chunk was sealed. Such a commit
//! raises the version of the map of holes, and a new map that was computed before the commit is
//! refused. A commit into a hole is refused, too: the client still has the bytes, because it keeps
//! them until they are committed, and writes them to another chunk.

use super::state::{Outcome, State};
use super::tables::{Chunks, Garbage, Holes, Punching, Refs};
use mooseng_core::erasure::Layout;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{ChunkId, InodeId};
use mooseng_core::limits::HOLES_MAX;
use mooseng_core::pb::{self, ChunkState, Hole};
use mooseng_core::posix::Feature;
use mooseng_core::{guard, mark};
use mooseng_tables::{Read, TableError};

/// Holes of this chunk begin and end at multiples of this, bytes: one block for copies, one stripe
/// for k+m. Because whole stripes are freed, no remaining parity cell was computed from freed
/// bytes.
pub fn hole_unit(chunk: &pb::Chunk) -> u64 {
    let layout = chunk.layout.and_then(|layout| Layout::try_from(layout).ok());
    layout.map_or(u64::MAX, Layout::stripe_bytes)
}

/// The dead ranges of a sealed chunk, in order: no extent refers to them, so they can become holes.
/// Each consists of whole [units](hole_unit).
pub fn dead_ranges(read: &impl Read, chunk: &pb::Chunk) -> Result<Vec<Hole>, TableError> {
    let unit = hole_unit(chunk);
    let from = first_ref(ChunkId(chunk.id), 0);
    let to = first_ref(ChunkId(chunk.id + 1), 0);
    let mut dead = Vec::new();
    let mut alive_to = 0;
    for row in read.range::<Refs>(&from, Some(&to)) {
        let ((_, off, _, _), row) = row?;
        push_hole(&mut dead, alive_to, off / unit * unit);
        alive_to = alive_to.max((off + row.len).next_multiple_of(unit));
    }
    push_hole(&mut dead, alive_to, chunk.committed_len.next_multiple_of(unit));
    Ok(dead)
}

/// The holes that a sealed chunk can have now, with the version of its present ones.
pub fn next_holes(read: &impl Read, chunk: &pb::Chunk) -> Result<pb::HolesRow, TableError> {
    let known = read.get::<Holes>(&ChunkId(chunk.id))?.unwrap_or_default();
    Ok(pb::HolesRow { holes: largest(dead_ranges(read, chunk)?, &known.holes), ..known })
}

/// At most [`HOLES_MAX`] of the dead ranges: first those that contain holes already, then the
/// largest.
fn largest(mut dead: Vec<Hole>, known: &[Hole]) -> Vec<Hole> {
    if dead.len() > HOLES_MAX {
        let punched = |range: &Hole| {
            let at = known.partition_point(|hole| hole.end <= range.from);
            known.get(at).is_some_and(|hole| hole.from < range.end)
        };
        dead.sort_by_key(|range| (!punched(range), u64::MAX - (range.end - range.from)));
        dead.truncate(HOLES_MAX);
        dead.sort_by_key(|range| range.from);
    }
    dead
}

fn push_hole(holes: &mut Vec<Hole>, from: u64, end: u64) {
    if from < end {
        holes.push(Hole { from, end });
    }
}

fn first_ref(chunk: ChunkId, off: u64) -> (ChunkId, u64, InodeId, u64) {
    (chunk, off, InodeId(0), 0)
}

/// The first hole of a sorted map that ends after `at`.
fn next_hole(holes: &[Hole], at: u64) -> Option<&Hole> {
    holes.get(holes.partition_point(|hole| hole.end <= at))
}

impl State<'_> {
    /// Adds bytes that no extent refers to, or not any more, to the chunk's garbage.
    pub fn add_garbage(&mut self, id: ChunkId, bytes: u64) -> Outcome<()> {
        let before = self.db.get::<Garbage>(&id)?.unwrap_or_default().bytes;
        Ok(self.db.put::<Garbage>(&id, &pb::GarbageRow { bytes: before + bytes })?)
    }

    fn holes(&self, id: ChunkId) -> Outcome<pb::HolesRow> {
        Ok(self.db.get::<Holes>(&id)?.unwrap_or_default())
    }

    /// Whether a range of the chunk overlaps a hole.
    pub fn overlaps_hole(&self, id: ChunkId, (from, end): (u64, u64)) -> Outcome<bool> {
        let row = self.holes(id)?;
        Ok(next_hole(&row.holes, from).is_some_and(|hole| hole.from < end))
    }

    /// Must be called when a sealed chunk gets a new reference. It raises the version of the map of
    /// holes, so that `punch_chunk` refuses maps that were computed before: a range that was dead
    /// then may be in use now.
    pub fn outdate_hole_maps(&mut self, id: ChunkId) -> Outcome<()> {
        mark!("reference to a sealed chunk");
        let mut row = self.holes(id)?;
        row.version += 1;
        Ok(self.db.put::<Holes>(&id, &row)?)
    }

    /// Has the leader ask the chunk's servers again to free its holes, because a new replica may
    /// not have them.
    pub fn punch_again(&mut self, id: ChunkId) -> Outcome<()> {
        if !self.holes(id)?.holes.is_empty() && !self.db.contains::<Punching>(&id)? {
            self.db.put::<Punching>(&id, &pb::SinceRow::default())?;
        }
        Ok(())
    }

    /// Removes the rows about garbage and holes of a chunk that is being deleted.
    pub fn forget_holes(&mut self, id: ChunkId) -> Outcome<()> {
        self.db.delete::<Garbage>(&id)?;
        self.db.delete::<Holes>(&id)?;
        Ok(self.db.delete::<Punching>(&id)?)
    }

    /// Makes `holes` the map of a sealed chunk and returns the map's version.
    ///
    /// - ESTALE: the map has changed since the caller read it.
    /// - EINVAL: the holes are out of order or misaligned, or an earlier hole is missing.
    /// - EBUSY: the chunk is not sealed, or an extent refers to a hole.
    pub fn punch_chunk(&mut self, cmd: &pb::PunchChunkCmd) -> Outcome<u64> {
        let id = ChunkId(cmd.chunk);
        let chunk = self.chunk(cmd.chunk)?;
        refuse_if(chunk.state() != ChunkState::Sealed, Errno::EBUSY)?;
        let mut row = self.holes(id)?;
        if row.version != cmd.version {
            mark!("holes refused by version");
            return Err(Errno::ESTALE.into());
        }
        vet_map(&chunk, &row.holes, &cmd.holes)?;
        let known = |hole: &Hole| next_hole(&row.holes, hole.from) == Some(hole);
        for hole in cmd.holes.iter().filter(|hole| !known(hole)) {
            if guard!(REFERENCED_CHUNK_DELETED, self.refers_into(id, hole)?) {
                return Err(Errno::EBUSY.into());
            }
        }
        // Bytes that became garbage after the leader computed the map stay counted.
        let garbage = self.db.get::<Garbage>(&id)?.unwrap_or_default().bytes;
        match garbage.saturating_sub(cmd.garbage) {
            0 => self.db.delete::<Garbage>(&id)?,
            bytes => self.db.put::<Garbage>(&id, &pb::GarbageRow { bytes })?,
        }
        if row.holes != cmd.holes {
            mark!("holes punched");
            row.holes.clone_from(&cmd.holes);
            row.version += 1;
            self.db.put::<Holes>(&id, &row)?;
            self.db.put::<Punching>(&id, &self.given_up())?;
        } else if self.has(Feature::Moves) {
            // Even an empty map tells the mover that the chunk has lost bytes.
            self.db.put::<Holes>(&id, &row)?;
        }
        Ok(row.version)
    }

    /// Whether a reference begins in the hole, or the last one before the hole reaches into it. Not
    /// found is a longer reference that begins even earlier. [`dead_ranges`] has respected it, and
    /// the version of the map proves that no reference was added since.
    fn refers_into(&self, id: ChunkId, hole: &Hole) -> Outcome<bool> {
        let from = first_ref(id, hole.from);
        let to = first_ref(id, hole.end);
        if self.db.range::<Refs>(&from, Some(&to)).next().transpose()?.is_some() {
            return Ok(true);
        }
        let before = self.db.last_before::<Refs>(&from)?;
        Ok(before.is_some_and(|((chunk, off, ..), row)| chunk == id && off + row.len > hole.from))
    }

    /// Records that every server of the chunk has freed its holes. ESTALE: the chunk's replica set
    /// or its map of holes has changed meanwhile.
    pub fn punched(&mut self, cmd: &pb::PunchedCmd) -> Outcome<u64> {
        let id = ChunkId(cmd.chunk);
        let chunk = self.db.get::<Chunks>(&id)?.ok_or(Errno::ENOENT)?;
        let row = self.holes(id)?;
        refuse_if(chunk.epoch != cmd.epoch || row.version != cmd.version, Errno::ESTALE)?;
        self.db.delete::<Punching>(&id)?;
        Ok(row.version)
    }
}

/// Refuses a map unless its holes are in order, apart from each other and made of whole units
/// within the chunk, and cover every earlier hole.
fn vet_map(chunk: &pb::Chunk, old: &[Hole], new: &[Hole]) -> Outcome<()> {
    let unit = hole_unit(chunk);
    let end = chunk.committed_len.next_multiple_of(unit);
    let whole = |hole: &Hole| {
        hole.from < hole.end
            && hole.end <= end
            && hole.from.is_multiple_of(unit)
            && hole.end.is_multiple_of(unit)
    };
    let apart = new.windows(2).all(|pair| pair[0].end < pair[1].from);
    let kept = |was: &Hole| {
        next_hole(new, was.from).is_some_and(|now| now.from <= was.from && was.end <= now.end)
    };
    let good = new.len() <= HOLES_MAX && new.iter().all(whole) && apart && old.iter().all(kept);
    if good { Ok(()) } else { Err(Errno::EINVAL.into()) }
}
