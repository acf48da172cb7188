//! Finds the bytes that should move: those that waste space in their chunk, and those of another
//! class or layout than they should have (invariant U6). It only reads the tables.

use mooseng_client::Destination;
use mooseng_core::erasure::Layout;
use mooseng_core::ids::{ChunkId, InodeId, ServerId};
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::pb::{self, MovedRun};
use mooseng_core::{guard, maybe};
use mooseng_namespace::tables::{Classes, Garbage, Holes, Inodes, Refs, Servers, Volumes};
use mooseng_namespace::{hole_unit, loans_of, next_holes};
use mooseng_placement::{Conversion, conversion};
use mooseng_tables::{Read, TableError, View};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A chunk that has stopped changing is compacted if that frees this part of its live bytes.
const QUIET_DIVISOR: u64 = 10;

/// Bytes that move together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    pub to: Destination,
    /// They stay where they are if they are too few to save space as k+m.
    pub is_optional: bool,
    /// The other volumes that may read them. No block or stripe gets bytes that some of its readers
    /// may not have (invariant Y5).
    pub lent_to: Vec<u64>,
}

impl Group {
    /// The layout for so many bytes: copies if the padding of k+m would take more space. `None` if
    /// they should stay.
    pub fn layout_for(&self, bytes: u64) -> Option<Layout> {
        let layout = self.to.layout;
        let parity = self.to.layout.parity() as u64;
        let coded = layout.shard_len(bytes) * layout.shards() as u64;
        // Without parity k+m saves nothing, but should not be refused for its padding for ever.
        let pays = coded < bytes * (parity + 1) || bytes >= layout.stripe_bytes() * 8;
        if layout.is_copies() || pays {
            return Some(layout);
        }
        Layout::copies(parity as u32 + 1).ok().filter(|_| !self.is_optional)
    }
}

/// What should become of one chunk.
#[derive(Default)]
pub(super) struct Finding {
    /// Longest ranges of the chunk that references cover without a gap. Their `donor_off` is not
    /// set.
    pub runs: BTreeMap<Group, Vec<MovedRun>>,
    /// Whether some must move because an administrator has asked for it.
    pub is_asked: bool,
    /// Changes with the chunk's content. `None` unless the finding depends on how long that has
    /// been the same.
    pub version: Option<Version>,
    /// Whether the chunk is open, and should be sealed now.
    pub needs_seal: bool,
}

/// The committed length of a chunk, and the bytes of it that files refer to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Version {
    len: u64,
    live: u64,
}

/// The moment of a search.
pub(super) struct Search<'a> {
    pub view: &'a View,
    pub limits: &'a Limits,
    pub now_ns: u64,
    /// Whether files may wait for conversion. Only then are the references of all chunks read.
    pub is_converting: bool,
}

/// A reference: its offset in the chunk, its length, and its file.
type Reference = (u64, u64, InodeId);

/// Where the run after `end` bytes of a donor begins. A run of a block or more begins at a block,
/// as a mount writes it.
pub(super) fn next_offset(end: u64, run: &MovedRun) -> u64 {
    if run.len >= BLOCK_BYTES as u64 { end.next_multiple_of(BLOCK_BYTES as u64) } else { end }
}

/// The length of a donor with these runs.
pub(super) fn packed(runs: &[MovedRun]) -> u64 {
    runs.iter().fold(0, |end, run| next_offset(end, run) + run.len)
}

fn add(runs: &mut Vec<MovedRun>, chunk: u64, (off, len, _): Reference) {
    match runs.last_mut().filter(|last| off <= last.off + last.len) {
        Some(last) => last.len = last.len.max(off + len - last.off),
        None => runs.push(MovedRun { chunk, off, len, donor_off: 0 }),
    }
}

impl Search<'_> {
    /// Leaves out those of these ascending chunks in which [`Search::examine`] would find nothing.
    /// This takes three searches of the tables in all, and not three for each chunk.
    pub fn sift(&self, chunks: &mut Vec<(ChunkId, pb::Chunk)>) -> Result<(), TableError> {
        let (Some(first), Some(last), false) = (chunks.first(), chunks.last(), self.is_converting)
        else {
            return Ok(());
        };
        let end = ChunkId(last.0.get() + 1);
        let garbage = self.view.range::<Garbage>(&first.0, Some(&end)).map(|row| Ok(row?.0));
        let holes = self.view.range::<Holes>(&first.0, Some(&end)).map(|row| Ok(row?.0));
        let lost = garbage.chain(holes).collect::<Result<BTreeSet<_>, TableError>>()?;
        let classes =
            self.view.range::<Classes>(&0, None).collect::<Result<BTreeMap<_, _>, _>>()?;
        chunks.retain(|(id, chunk)| {
            let is_due = |class| conversion(chunk, class, false, self.ages(chunk)).is_some();
            lost.contains(id) || classes.get(&chunk.class.into()).is_none_or(is_due)
        });
        Ok(())
    }

    /// Examines a chunk. `is_quiet` tells whether it has had this [`Finding::version`] for long
    /// enough.
    pub fn examine(
        &self,
        chunk: &pb::Chunk,
        is_quiet: impl FnOnce(Version) -> bool,
    ) -> Result<Finding, TableError> {
        let id = ChunkId(chunk.id);
        let view = self.view;
        let own = self.conversion(chunk, chunk.class, false)?;
        let has_lost = view.contains::<Garbage>(&id)? || view.contains::<Holes>(&id)?;
        if chunk.state() == pb::ChunkState::Deleting
            || !(self.is_converting || has_lost || own.is_some())
        {
            return Ok(Finding::default());
        }
        let key = |chunk| (ChunkId(chunk), 0, InodeId(0), 0);
        let rows = view.range::<Refs>(&key(chunk.id), Some(&key(chunk.id + 1)));
        let rows = rows.map(|row| row.map(|((_, off, inode, _), row)| (off, row.len, inode)));
        let references = rows.collect::<Result<Vec<Reference>, _>>()?;
        let mut all = Vec::new();
        references.iter().for_each(|one| add(&mut all, chunk.id, *one));
        let live = packed(&all);
        let is_open = chunk.state() == pb::ChunkState::Open;
        let waste = if has_lost { self.waste(chunk, live)? } else { 0 };
        let is_wasteful = waste >= self.limits.punch_garbage_bytes && waste * QUIET_DIVISOR >= live;
        let version =
            (is_wasteful || is_open).then_some(Version { len: chunk.committed_len, live });
        let is_quiet = version.is_some_and(is_quiet);
        // While a chunk loses bytes, moving the rest pays only if it frees more than it writes.
        let compacts = is_wasteful && (is_quiet || (waste >= live && !is_open));
        let mut found = Finding { version, ..Finding::default() };
        if self.is_converting || own.is_some() || compacts {
            // A seal lets the leader punch holes, which may be enough.
            self.sort(chunk, &references, (own, compacts && !is_open), &mut found)?;
        }
        let must_move = found.runs.keys().any(|group| is_quiet || !group.is_optional);
        found.needs_seal = is_open && (compacts || must_move);
        Ok(found)
    }

    /// The bytes that the chunk takes beyond its `live` ones, and that no hole will free.
    fn waste(&self, chunk: &pb::Chunk, live: u64) -> Result<u64, TableError> {
        let mut kept = chunk.committed_len;
        if chunk.state() == pb::ChunkState::Sealed {
            let holes = next_holes(self.view, chunk)?.holes;
            kept = kept.saturating_sub(holes.iter().map(|hole| hole.end - hole.from).sum());
        }
        Ok(kept.saturating_sub(live.next_multiple_of(hole_unit(chunk))))
    }

    fn conversion(
        &self,
        chunk: &pb::Chunk,
        class: u32,
        is_asked: bool,
    ) -> Result<Option<Conversion>, TableError> {
        let class = self.view.get::<Classes>(&class.into())?.unwrap_or_default();
        Ok(conversion(chunk, &class, is_asked, self.ages(chunk)))
    }

    /// The chunk's age, and the one at which copies are coded.
    fn ages(&self, chunk: &pb::Chunk) -> (Duration, Duration) {
        (Duration::from_nanos(self.now_ns.saturating_sub(chunk.opened_ns)), self.limits.code_after)
    }

    /// Sorts the references that should move into their groups. `own` is the conversion within the
    /// chunk's class.
    fn sort(
        &self,
        chunk: &pb::Chunk,
        references: &[Reference],
        (own, compacts): (Option<Conversion>, bool),
        found: &mut Finding,
    ) -> Result<(), TableError> {
        let first = ServerId(chunk.replicas.first().map_or(0, |replica| replica.server));
        let labels = self.view.get::<Servers>(&first)?.unwrap_or_default().labels;
        let loans = loans_of(self.view, chunk.id).collect::<Result<Vec<_>, _>>()?;
        let has_outlived =
            !loans.is_empty() && !self.view.contains::<Volumes>(&InodeId(chunk.volume))?;
        let volume = if has_outlived { 0 } else { chunk.volume };
        let group = |class, conversion| {
            let has = chunk.layout.unwrap_or_default();
            let (data, parity, is_optional) = match conversion {
                Some(Conversion::Due(data, parity)) => (data, parity, false),
                _ if compacts => (has.data, has.parity, false),
                Some(Conversion::Saves(data, parity)) => (data, parity, true),
                None => return None,
            };
            let region = pb::region_of(&labels).to_owned();
            let to = Destination { volume, class, layout: Layout::new(data, parity).ok()?, region };
            Some(Group { to, is_optional, lent_to: Vec::new() })
        };
        // The references of snapshots name no inode, and count as those of a file that asks for
        // nothing.
        let mut last = (InodeId(u64::MAX), None);
        let mut has_donor = false;
        for reference in references {
            if reference.2 != last.0 {
                let row = self.view.get::<Inodes>(&reference.2)?.unwrap_or_default();
                has_donor |= row.donor;
                let class =
                    if row.converts { row.attr.unwrap_or_default().class } else { chunk.class };
                let wanted = if row.converts { self.conversion(chunk, class, true)? } else { own };
                found.is_asked |= row.converts && matches!(wanted, Some(Conversion::Due(..)));
                last = (reference.2, group(class, wanted));
            }
            if let Some(group) = &last.1 {
                let readers = loans.iter().filter(|(_, loan)| loan.has(reference.0, reference.1));
                let group =
                    Group { lent_to: readers.map(|(key, _)| key.1).collect(), ..group.clone() };
                add(found.runs.entry(group).or_default(), chunk.id, *reference);
            }
        }
        if has_donor {
            // The chunk has just been filled, and its donor is about to go. A request for
            // conversion stays open until then.
            maybe!(found.is_asked, "conversion waits for a donor");
            let is_asked = guard!(DONOR_ENDS_CONVERSION, found.is_asked);
            *found = Finding { is_asked, ..Finding::default() };
        }
        Ok(())
    }
}
