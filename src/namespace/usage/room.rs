//! Finds the oldest history whose loss makes room where room is missing (invariant X9). Names in
//! the trash and automatic snapshots stay if their bytes lie elsewhere, or if a file or another
//! snapshot would still keep these.

use crate::history::{PAST, Stamped, extent_of, past_key, split_key};
use crate::hole_unit;
use crate::state::{Inode, Outcome, State};
use crate::tables::{Chunks, Extents, Inodes, Kept, Past, Refs, Removals, Snapshots, Trash};
use crate::volumes::outwards;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{ChunkId, InodeId};
use mooseng_core::pb::{self, Period, SnapshotRow, extent::Source};
use mooseng_core::{guard, shrunk};
use mooseng_tables::{Read, TableError};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// About so many rows are read in one step of a search.
const STEP_ROWS: usize = 8192;
/// Most chunks whose references a search remembers.
const CHUNKS_MAX: usize = 256;
/// What the keys and the small rows of a name or an extent take in the tables, bytes.
const ROW_BYTES: u64 = 64;
/// In place of the number of references to a unit: one of them does not give way.
const LASTING: u32 = u32::MAX;

/// Where room is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// On this chunkserver.
    Server(u64),
    /// On all chunkservers together.
    Servers,
    /// In the tables of the masters.
    Tables,
}

/// Room that is missing.
#[derive(Clone, Copy, Debug)]
pub struct Lack {
    /// Where it is missing.
    pub place: Place,
    /// Fewer bytes than these would not help.
    pub least: u64,
    /// No more bytes than these are freed.
    pub wanted: u64,
}

/// The history that must go.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Losses {
    /// Names in the trash by their times, with the bytes that each takes along.
    pub names: BTreeMap<u64, u64>,
    /// Automatic snapshots, as (volume, id).
    pub snapshots: BTreeSet<(u64, u64)>,
    /// The chunks in which they have bytes.
    pub chunks: BTreeSet<ChunkId>,
}

/// The outcome of a step of a search.
#[derive(Debug, PartialEq)]
pub enum Verdict {
    /// The search needs more steps.
    Unfinished,
    /// All history together would not make the room.
    Hopeless,
    /// The loss of this history makes the room.
    Found(Losses),
}

/// What a search has found for one lack.
struct Tally {
    lack: Lack,
    gained: u64,
    losses: Losses,
}

/// Goes through the history from its oldest part on. Its steps may read different states: the
/// result is an estimate, and the leader measures again afterwards.
pub struct Search {
    tallies: Vec<Tally>,
    /// So many of the lacks must be met.
    count: usize,
    /// The automatic snapshots that are still ahead, and the next row of `Kept` of the first.
    snapshots: VecDeque<SnapshotRow>,
    serial: u64,
    /// The time of the next name.
    next_ns: u64,
    /// The names that were passed of files that have more of them in the trash.
    linked: BTreeMap<InodeId, Vec<u64>>,
    /// For each [unit](hole_unit) of a chunk, the references that were not passed yet.
    units: BTreeMap<ChunkId, Vec<u32>>,
    rows_read: usize,
}

/// The snapshots that show a row; `None` if one of them is not automatic.
type Keepers = Option<Vec<(u64, u64)>>;

fn keepers(read: &impl Read, volume: u64, since: u64, until: u64) -> Result<Keepers, TableError> {
    let mut found = Vec::new();
    if since < until {
        for volume in outwards(read, volume)?.into_iter().chain([0]) {
            for row in read.range::<Snapshots>(&(volume, since + 1), Some(&(volume, until + 1))) {
                let (key, one) = row?;
                if one.period() != Period::Automatic {
                    return Ok(None);
                }
                found.push(key);
            }
        }
    }
    Ok(Some(found))
}

/// Whether a reference to a chunk goes with the trash and the automatic snapshots.
fn gives_way(
    read: &impl Read,
    (inode, file_off): (InodeId, u64),
    row: &pb::RefRow,
) -> Result<bool, TableError> {
    if inode == PAST {
        let key = past_key::<Extents>(&(InodeId(row.inode), row.file_off), row.until);
        let past = read.get::<Past>(&key)?.unwrap_or_default();
        return Ok(keepers(read, past.volume, past.since, row.until)?.is_some());
    }
    let file = Inode::from_row(read.get::<Inodes>(&inode)?.unwrap_or_default());
    if !file.is_orphan() {
        return Ok(false);
    }
    let since = read.get::<Stamped<Extents>>(&(inode, file_off))?.map_or(0, |it| it.since);
    Ok(keepers(read, file.attr.volume, since, file.row.last_snapshot)?.is_some())
}

/// The units of the chunk that a range touches.
fn units_of(chunk: &pb::Chunk, off: u64, len: u64) -> Range<usize> {
    let unit = hole_unit(chunk);
    (off / unit) as usize..(off + len).div_ceil(unit) as usize
}

impl Place {
    /// How many of the chunk's replicas lie here.
    pub fn replicas_of(self, chunk: &pb::Chunk) -> u64 {
        let is_here = |server| self == Place::Servers || self == Place::Server(server);
        chunk.stored().filter(|replica| is_here(replica.server)).count() as u64
    }
}

impl Tally {
    fn is_met(&self) -> bool {
        self.gained >= self.lack.wanted
    }
}

impl Losses {
    fn add(&mut self, more: &Losses) {
        self.names.extend(&more.names);
        self.snapshots.extend(&more.snapshots);
        self.chunks.extend(&more.chunks);
    }
}

impl Search {
    /// A search for history that meets `count` of these lacks.
    pub fn new(read: &impl Read, lacks: &[Lack], count: usize) -> Result<Search, TableError> {
        let mut snapshots = Vec::new();
        for row in read.range::<Snapshots>(&(0, 0), None) {
            snapshots.extend(Some(row?.1).filter(|one| one.period() == Period::Automatic));
        }
        snapshots.sort_by_key(|one| one.id);
        let tally = |lack: &Lack| Tally { lack: *lack, gained: 0, losses: Losses::default() };
        Ok(Search {
            tallies: lacks.iter().map(tally).collect(),
            count,
            snapshots: snapshots.into(),
            serial: 0,
            next_ns: 0,
            linked: BTreeMap::new(),
            units: BTreeMap::new(),
            rows_read: 0,
        })
    }

    /// Reads a bounded number of rows.
    pub fn step(&mut self, read: &impl Read) -> Result<Verdict, TableError> {
        self.rows_read = 0;
        while self.tallies.iter().filter(|tally| tally.is_met()).count() < self.count {
            if self.rows_read >= shrunk!(STEP_ROWS) {
                return Ok(Verdict::Unfinished);
            }
            self.rows_read += 1;
            let name = read.range::<Removals>(&self.next_ns, None).next().transpose()?;
            let is_older = |one: &&SnapshotRow| {
                name.is_none_or(|(time_ns, _)| one.time_ns.cast_unsigned() <= time_ns)
            };
            match (self.snapshots.front().filter(is_older), name) {
                (Some(one), _) => self.pass_kept_row(read, one.id)?,
                (None, Some((time_ns, dir))) => self.pass_name(read, InodeId(dir.id), time_ns)?,
                (None, None) => break,
            }
        }
        self.tallies.retain(|tally| tally.gained >= tally.lack.least.max(1));
        self.tallies.sort_by_key(|tally| tally.lack.wanted.saturating_sub(tally.gained));
        let Some(best) = self.tallies.get(..self.count) else { return Ok(Verdict::Hopeless) };
        let mut losses = Losses::default();
        best.iter().for_each(|tally| losses.add(&tally.losses));
        Ok(Verdict::Found(losses))
    }

    fn pass_kept_row(&mut self, read: &impl Read, snapshot: u64) -> Result<(), TableError> {
        let mut rows = read.range::<Kept>(&(snapshot, self.serial), Some(&(snapshot, u64::MAX)));
        let Some(((_, serial), kept)) = rows.next().transpose()? else {
            self.snapshots.pop_front();
            self.serial = 0;
            return Ok(());
        };
        self.serial = serial + 1;
        let key = kept.key.to_vec();
        let past = read.get::<Past>(&key)?.unwrap_or_default();
        let Some(keepers) = keepers(read, past.volume, past.since, split_key(&key).1)? else {
            return Ok(());
        };
        let losses = Losses { snapshots: keepers.into_iter().collect(), ..Losses::default() };
        self.gain(
            |place| (place == Place::Tables).then_some(past.row.len() as u64 + ROW_BYTES),
            &losses,
        );
        extent_of(&key, &past)?.map_or(Ok(()), |(_, it)| self.pass_extent(read, &it, losses))
    }

    fn pass_name(
        &mut self,
        read: &impl Read,
        dir: InodeId,
        time_ns: u64,
    ) -> Result<(), TableError> {
        self.next_ns = time_ns + 1;
        let name = read.get::<Trash>(&(dir, time_ns))?.unwrap_or_default();
        let id = InodeId(name.inode);
        let file = Inode::from_row(read.get::<Inodes>(&id)?.unwrap_or_default());
        let mut times = self.linked.remove(&id).unwrap_or_default();
        times.push(time_ns);
        let is_last = file.is_orphan() && times.len() >= file.row.trashed as usize;
        let row = &file.row;
        let bytes = if is_last { file.attr.allocated } else { 0 };
        let own = (row.encoded_len() + file.attr.encoded_len()) as u64 + row.extents * ROW_BYTES;
        let own = if is_last { own + row.inline_bytes + row.xattr_bytes } else { 0 };
        let rows = name.encoded_len() as u64 + ROW_BYTES + own;
        let losses = Losses { names: [(time_ns, bytes)].into(), ..Losses::default() };
        self.gain(|place| (place == Place::Tables).then_some(rows), &losses);
        if !is_last {
            self.linked.extend(file.is_orphan().then_some((id, times)));
            return Ok(());
        }
        let mut names: BTreeMap<u64, u64> = times.into_iter().map(|time| (time, 0)).collect();
        names.insert(time_ns, bytes);
        for found in read.range::<Stamped<Extents>>(&(id, 0), Some(&(id, u64::MAX))) {
            let extent = found?.1;
            self.rows_read += 1;
            let shown_by = keepers(read, file.attr.volume, extent.since, row.last_snapshot)?;
            if let Some(snapshots) = shown_by.map(BTreeSet::from_iter) {
                let losses = Losses { names: names.clone(), snapshots, ..Losses::default() };
                self.pass_extent(read, &extent.row, losses)?;
            }
        }
        Ok(())
    }

    /// Counts an extent that goes with these losses.
    fn pass_extent(
        &mut self,
        read: &impl Read,
        extent: &pb::Extent,
        mut losses: Losses,
    ) -> Result<(), TableError> {
        let Some(Source::Chunk(at)) = extent.source else { return Ok(()) };
        let chunk = read.get::<Chunks>(&ChunkId(at.chunk))?.unwrap_or_default();
        if self.tallies.iter().all(|it| it.is_met() || it.lack.place.replicas_of(&chunk) == 0) {
            return Ok(());
        }
        let touched = units_of(&chunk, at.off, extent.len);
        self.rows_read += touched.len() / 256;
        let mut is_lasting = true;
        let mut freed = 0;
        let units = self.units(read, &chunk)?.get_mut(touched).unwrap_or_default();
        for left in units.iter_mut().filter(|left| **left != LASTING) {
            freed += u64::from(*left == 1);
            *left = left.saturating_sub(1);
            is_lasting = false;
        }
        if guard!(HISTORY_GOES_FOR_NOTHING, is_lasting) {
            return Ok(());
        }
        let data_shards = chunk.layout.map_or(1, |layout| layout.data.max(1));
        let bytes = freed.saturating_mul(hole_unit(&chunk) / u64::from(data_shards));
        losses.chunks.insert(ChunkId(chunk.id));
        let there = |place: Place| Some(place.replicas_of(&chunk)).filter(|count| *count > 0);
        self.gain(|place| there(place).map(|replicas| replicas * bytes), &losses);
        Ok(())
    }

    /// Books losses for the lacks that they concern. `bytes` says what they free at a place.
    fn gain(&mut self, bytes: impl Fn(Place) -> Option<u64>, losses: &Losses) {
        for tally in self.tallies.iter_mut().filter(|tally| !tally.is_met()) {
            if let Some(bytes) = bytes(tally.lack.place) {
                tally.gained += bytes;
                tally.losses.add(losses);
            }
        }
    }

    fn units(&mut self, read: &impl Read, chunk: &pb::Chunk) -> Result<&mut Vec<u32>, TableError> {
        let id = ChunkId(chunk.id);
        if !self.units.contains_key(&id) {
            let mut units = vec![0_u32; units_of(chunk, 0, chunk.committed_len).end];
            let from = (id, 0, InodeId(0), 0);
            let to = (id, u64::MAX, InodeId(0), 0);
            for row in read.range::<Refs>(&from, Some(&to)) {
                let ((_, off, inode, file_off), row) = row?;
                self.rows_read += 1;
                let more = if gives_way(read, (inode, file_off), &row)? { 1 } else { LASTING };
                let touched = units.get_mut(units_of(chunk, off, row.len)).unwrap_or_default();
                touched.iter_mut().for_each(|count| *count = count.saturating_add(more));
            }
            if self.units.len() == shrunk!(CHUNKS_MAX) {
                self.units.pop_first();
            }
            self.units.insert(id, units);
        }
        Ok(self.units.entry(id).or_default())
    }
}

impl State<'_> {
    /// Takes the names with these times out of the trash, as far as they are still there.
    pub(super) fn give_up(&mut self, times: &[u64]) -> Outcome<u64> {
        refuse_if(times.len() > self.limits.purge_extents.max(1) as usize, Errno::EINVAL)?;
        self.write_dir()?;
        for time_ns in times {
            let Some(dir) = self.db.get::<Removals>(time_ns)? else { continue };
            let key = (InodeId(dir.id), *time_ns);
            let inode = self.trashed(key)?.ok_or(Errno::EIO)?;
            self.untrash(key, inode)?;
        }
        Ok(0)
    }
}
