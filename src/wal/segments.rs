//! The segment files of the log. A *live* segment holds records that are still needed. The newest
//! live one is the *active* segment, to which new records are written. A purge *retires* segments.
//! They become *free* for reuse when the purge is durable.
//!
//! A segment's *slot* is the number in the file's name. Its *generation* is higher at each reuse of
//! the file, so the generations give the order of the live segments.

use super::recover::{DIR, Recovered, slot_path};
use super::{Shortage, WalError};
use mooseng_core::mark;
use mooseng_core::seam::{Disk, DiskFile, OpenMode};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// Free segments that are kept; further ones are removed.
const FREE_MAX: usize = 2;
/// If a spare segment could not be prepared, this many later requests for one are ignored.
const SPARE_SKIPPED: u32 = 16;
/// A segment that is shorter than configured still serves if it has this length, which is the least
/// that can be configured. It may date from another setting, or be all that a full disk had room for.
const USABLE_BYTES_MIN: u64 = 64 << 10;
/// The zeros that one write puts into a new segment.
static ZEROS: [u8; 256 << 10] = [0; 256 << 10];

pub struct Segment {
    pub slot: u64,
    pub file: Arc<dyn DiskFile>,
    /// Length of the file. All of it was written before, so writing to it again changes no metadata
    /// of the file system.
    pub len: u64,
    /// Highest log index in the segment; 0 if it holds no entry.
    pub last_index: u64,
}

impl Segment {
    /// Path of the file on the disk.
    pub fn path(&self) -> String {
        slot_path(self.slot)
    }
}

/// The job of preparing a spare segment.
pub struct SpareJob {
    disk: Arc<dyn Disk>,
    slot: u64,
    len: u64,
}

/// A prepared segment that is not in use yet.
pub struct Spare(Segment);

impl SpareJob {
    /// Creates the file, fills it with zeros, and makes content and name durable. After an error it
    /// removes the file.
    pub fn run(self) -> Result<Spare, WalError> {
        prepare_or_remove(&*self.disk, self.slot, self.len).map(Spare)
    }
}

/// All segment files of a log.
pub struct Segments {
    disk: Arc<dyn Disk>,
    segment_bytes: u64,
    /// By generation.
    live: BTreeMap<u64, Segment>,
    /// The longest is last, and is used first.
    free: Vec<Segment>,
    /// Each with the sequence of the purge that retired it.
    retired: Vec<(u64, Segment)>,
    next_slot: u64,
    /// The highest generation so far.
    generation_seen: u64,
    /// The least length of a segment for the entry that waits for one; 0 if none waits.
    wanted_bytes: u64,
    /// Whether a [`SpareJob`] is under way.
    preparing: bool,
    shortage: Option<Shortage>,
    /// Requests for a spare that are still to be ignored after a failed attempt.
    skip: u32,
}

impl Segments {
    /// Opens the segment files that recovery found.
    pub fn open(
        disk: Arc<dyn Disk>,
        segment_bytes: u64,
        found: &Recovered,
    ) -> Result<Segments, WalError> {
        let made = disk.create_dir(DIR).and_then(|()| disk.sync_dir(""));
        made.map_err(|e| WalError::io(&*disk, DIR, "create", &e))?;
        let mut live = BTreeMap::new();
        for (generation, segment) in &found.live {
            live.insert(*generation, open(&*disk, segment.slot, segment.last_index)?);
        }
        let mut free = Vec::new();
        for slot in &found.free_slots {
            let segment = open(&*disk, *slot, 0)?;
            // An earlier process may have been killed while it filled the file: make its length
            // durable.
            let synced = segment.file.sync_data();
            synced.map_err(|e| WalError::io(&*disk, &segment.path(), "sync", &e))?;
            free.push(segment);
        }
        free.sort_by_key(|segment| segment.len);

        let segment_bytes = segment_bytes.next_multiple_of(super::SECTOR_BYTES as u64);
        let slots = live.values().chain(&free).map(|segment| segment.slot);
        Ok(Segments {
            next_slot: slots.max().map_or(0, |slot| slot + 1),
            // The first generation is random. A client that writes the bytes of a log record into a
            // file does not know it, so recovery does not take these bytes for the next record of
            // the log.
            generation_seen: match found.generation_seen {
                0 => mooseng_core::seam::rng::random_range(1, 1 << 40),
                seen => seen,
            },
            segment_bytes,
            wanted_bytes: 0,
            disk,
            live,
            free,
            retired: Vec::new(),
            preparing: false,
            shortage: None,
            skip: 0,
        })
    }

    /// Generation of the active segment; 0 before the first.
    pub fn generation(&self) -> u64 {
        self.live.keys().next_back().copied().unwrap_or(0)
    }

    /// Generation of the oldest live segment.
    pub fn first_generation(&self) -> u64 {
        self.live.keys().next().copied().unwrap_or(0)
    }

    /// The segment that is being written.
    pub fn active(&self) -> &Segment {
        self.live.values().next_back().expect("an open log has a segment")
    }

    /// A live segment.
    pub fn get(&self, generation: u64) -> &Segment {
        &self.live[&generation]
    }

    /// Notes that an entry was written to the active segment.
    pub fn note_entry(&mut self, index: u64) {
        let mut last = self.live.last_entry().expect("an open log has a segment");
        let segment = last.get_mut();
        segment.last_index = segment.last_index.max(index);
    }

    /// The oldest generation that holds an entry above `purged`; the active one if none does.
    pub fn first_needed(&self, purged: u64) -> u64 {
        let needed = self.live.iter().find(|(_, segment)| segment.last_index > purged);
        needed.map_or(self.generation(), |(generation, _)| *generation)
    }

    /// Retires the segments below `generation`. They become free when the purge record `sequence`
    /// is durable.
    pub fn retire_before(&mut self, generation: u64, sequence: u64) {
        let needed = self.live.split_off(&generation);
        for (_, segment) in std::mem::replace(&mut self.live, needed) {
            self.retired.push((sequence, segment));
        }
    }

    /// Frees the segments whose purge is durable, because all records up to `durable` are.
    pub fn release(&mut self, durable: u64) {
        let (freed, waiting): (Vec<_>, Vec<_>) =
            self.retired.drain(..).partition(|(sequence, _)| *sequence <= durable);
        self.retired = waiting;
        for (_, segment) in freed {
            self.add_free(segment);
            self.keep_free(FREE_MAX);
            self.wanted_bytes = 0;
            self.shortage = None;
        }
    }

    fn add_free(&mut self, segment: Segment) {
        let at = self.free.partition_point(|other| other.len <= segment.len);
        self.free.insert(at, segment);
    }

    /// Removes all but the `most` longest free segments.
    pub fn keep_free(&mut self, most: usize) {
        self.remove_shortest(self.free.len().saturating_sub(most));
    }

    /// Removes the free segments that are shorter than configured.
    pub fn remove_short(&mut self) {
        self.remove_shortest(self.free.partition_point(|segment| segment.len < self.segment_bytes));
    }

    fn remove_shortest(&mut self, count: usize) {
        for segment in self.free.drain(..count) {
            // If this fails, the file only wastes space until the next start finds it.
            let _ = self.disk.remove(&segment.path());
        }
    }

    /// Makes another segment the active one, with room for at least `bytes` bytes.
    pub fn begin(&mut self, bytes: u64) -> Result<(), WalError> {
        let least = self.usable_bytes().max(bytes.next_multiple_of(super::SECTOR_BYTES as u64));
        let segment = match self.free.pop() {
            Some(segment) if segment.len >= least => {
                mark!("wal: segment recycled");
                segment
            }
            Some(too_short) => self.prepare_now(too_short.slot, least)?,
            None => {
                let slot = self.new_slot();
                self.prepare_now(slot, least)?
            }
        };
        self.wanted_bytes = 0;
        self.generation_seen += 1;
        self.live.insert(self.generation_seen, Segment { last_index: 0, ..segment });
        Ok(())
    }

    /// Prepares a segment that is needed at once. On a full disk it has only `least` bytes, so that a
    /// master can still start.
    fn prepare_now(&self, slot: u64, least: u64) -> Result<Segment, WalError> {
        match prepare_or_remove(&*self.disk, slot, self.segment_bytes.max(least)) {
            Err(WalError::Io { shortage: Some(Shortage::Space), .. })
                if least < self.segment_bytes =>
            {
                prepare_or_remove(&*self.disk, slot, least)
            }
            prepared => prepared,
        }
    }

    fn usable_bytes(&self) -> u64 {
        self.segment_bytes.min(USABLE_BYTES_MIN)
    }

    fn new_slot(&mut self) -> u64 {
        self.next_slot += 1;
        self.next_slot - 1
    }

    /// Writes valid records at the end of the active segment again, as recovery has read them. If a
    /// sync of an earlier process failed, the page cache may hold bytes that the disk never
    /// received and that no later sync would write.
    pub fn rewrite(&self, from: u64, bytes: &[u8]) -> Result<(), WalError> {
        let active = self.active();
        let rewrite = || {
            active.file.write_at(from, bytes)?;
            active.file.sync_data()
        };
        rewrite().map_err(|e| WalError::io(&*self.disk, &active.path(), "rewrite the tail of", &e))
    }

    /// Makes the names of the segment files durable.
    pub fn sync_dir(&self) -> Result<(), WalError> {
        self.disk.sync_dir(DIR).map_err(|e| WalError::io(&*self.disk, DIR, "sync", &e))
    }

    /// Makes the next spare at least so long.
    pub fn want_spare_of(&mut self, bytes: u64) {
        self.wanted_bytes =
            self.wanted_bytes.max(bytes.next_multiple_of(super::SECTOR_BYTES as u64));
    }

    /// The job of preparing a spare segment. `None` if a segment is free, about to become free, or
    /// being prepared.
    pub fn spare_wanted(&mut self) -> Option<SpareJob> {
        if self.has_free() || self.preparing {
            return None;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return None;
        }
        self.preparing = true;

        // A process that was killed while it prepared a segment may leave a useless one.
        let usable_bytes = self.usable_bytes();
        let short = self.free.pop_if(|segment| segment.len < usable_bytes);
        let slot = short.map_or_else(|| self.new_slot(), |segment| segment.slot);
        let len = self.segment_bytes.max(self.wanted_bytes);
        Some(SpareJob { disk: self.disk.clone(), slot, len })
    }

    /// Takes the result of the job. A failure is not an error of the log, which may never need this
    /// segment.
    pub fn add_spare(&mut self, spare: Result<Spare, WalError>) {
        self.preparing = false;
        match spare {
            Ok(spare) => {
                self.shortage = None;
                self.add_free(spare.0);
            }
            // A purge has freed a segment meanwhile.
            Err(_) if self.has_free() => self.shortage = None,
            Err(WalError::Io { shortage: shortage @ Some(_), .. }) => self.shortage = shortage,
            // The disk has space but another problem, so the leader need not refuse operations. If
            // the log needs the segment later and cannot prepare it then either, the log is fenced.
            Err(_) => {
                self.shortage = None;
                self.skip = SPARE_SKIPPED;
            }
        }
    }

    /// What the last attempt to prepare a spare has lacked.
    pub fn shortage(&self) -> Option<Shortage> {
        self.shortage
    }

    /// Whether a segment of the wanted length is ready for use, or will be after the next sync.
    pub fn has_free(&self) -> bool {
        self.next_len().is_some_and(|len| len >= self.wanted_bytes)
    }

    /// The length of the segment that follows the active one; `None` if that would take disk space.
    pub fn next_len(&self) -> Option<u64> {
        let unused = self.free.iter().chain(self.retired.iter().map(|(_, segment)| segment));
        unused.map(|segment| segment.len).max().filter(|len| *len >= self.usable_bytes())
    }

    /// The configured length of a segment.
    pub fn usual_len(&self) -> u64 {
        self.segment_bytes
    }

    /// Whether a [`SpareJob`] is under way.
    pub fn is_preparing(&self) -> bool {
        self.preparing
    }
}

fn open(disk: &dyn Disk, slot: u64, last_index: u64) -> Result<Segment, WalError> {
    let path = slot_path(slot);
    let open = || {
        let file = disk.open(&path, OpenMode::Write)?;
        // A partly prepared file may end inside a sector.
        let len = file.len()?;
        Ok(Segment { slot, file, len: len - len % super::SECTOR_BYTES as u64, last_index })
    };
    open().map_err(|e| WalError::io(disk, &path, "open", &e))
}

/// [`prepare`], but a failed attempt takes no disk space.
fn prepare_or_remove(disk: &dyn Disk, slot: u64, len: u64) -> Result<Segment, WalError> {
    prepare(disk, slot, len).inspect_err(|_| _ = disk.remove(&slot_path(slot)))
}

/// Creates a segment file, or prepares an existing one anew. All of it is written once, so that
/// later writes change no metadata of the file system. That makes fdatasync cheap.
fn prepare(disk: &dyn Disk, slot: u64, len: u64) -> Result<Segment, WalError> {
    let path = slot_path(slot);
    let make = || -> io::Result<Segment> {
        let file = disk.open(&path, OpenMode::Create)?;
        let mut at = 0;
        while at < len {
            let piece = usize::try_from(len - at).unwrap_or(usize::MAX).min(ZEROS.len());
            file.write_at(at, &ZEROS[..piece])?;
            at += piece as u64;
        }
        file.sync_data()?;
        disk.sync_dir(DIR)?;
        Ok(Segment { slot, file, len, last_index: 0 })
    };
    make().map_err(|e| WalError::io(disk, &path, "prepare", &e))
}
