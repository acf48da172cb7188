//! The bytes of one file: the written image, and what a power loss can leave of it.
//!
//! For each sector that changed since the last sync, the durable bytes are kept, and some of the
//! versions in between, because the kernel may have written the page back at any moment. Sectors
//! that did not change are the same in both images.

use crate::plan::{self, FaultClass};
use crate::rng::Rng;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Bytes of a sector, the unit in which a disk writes.
pub const SECTOR: usize = 512;
/// Bytes of a block, the unit in which space is allocated.
pub const BLOCK: u64 = 4096;
/// How many older versions of a changed sector are kept, the durable one included.
const VERSIONS_KEPT: usize = 4;

type Sector = Box<[u8; SECTOR]>;

/// A sector that differs between the two images.
#[derive(Clone)]
struct Dirty {
    /// The durable bytes, then later versions, oldest first, without the current one.
    versions: Vec<Sector>,
    /// The kernel failed to write the sector to the disk. Its page counts as clean, so no later
    /// sync writes it, and only the durable bytes survive a power loss.
    lost: bool,
}

/// What a power loss leaves of unsynced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing unsynced survives.
    DropAll,
    /// Everything survives.
    KeepAll,
    /// Random for each sector: its durable version, its newest, one in between, or a torn one.
    Mixed,
    /// What was overwritten in place survives, but no name and no growth of a file: file systems
    /// keep these in their journal, and may write it later than the data.
    InPlace,
    /// Only the chosen units survive.
    Only(Chosen),
}

/// Which of the disk's unsynced units survive a power loss. A unit is a change of names or a dirty
/// sector. Units are counted from 0: first the changes of names in their order, then the dirty
/// sectors, file by file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chosen {
    /// Units that survive.
    pub kept: [Option<usize>; 2],
    /// A unit of which only the first half survives.
    pub torn: Option<usize>,
}

impl Chosen {
    /// All choices among this many units in which one or two units survive, or one unit is torn.
    pub fn all(units: usize) -> Vec<Chosen> {
        let mut all = Vec::new();
        for a in 0..units {
            all.push(Chosen { kept: [Some(a), None], torn: None });
            all.push(Chosen { kept: [None, None], torn: Some(a) });
            all.extend((0..a).map(|b| Chosen { kept: [Some(a), Some(b)], torn: None }));
        }
        all
    }

    pub(super) fn keeps(&self, unit: usize) -> bool {
        self.kept.contains(&Some(unit))
    }
}

/// Written and durable image of one file.
#[derive(Clone, Default)]
pub struct Content {
    written: Vec<u8>,
    durable_len: u64,
    /// Sectors that differ between the images, by number.
    dirty: BTreeMap<u64, Dirty>,
    /// The numbers of the allocated blocks.
    blocks: BTreeSet<u64>,
    /// The offsets of bytes whose sectors give EIO until these bytes are written again.
    pub unreadable: BTreeSet<u64>,
}

impl Content {
    /// Written length, bytes.
    pub fn len(&self) -> u64 {
        self.written.len() as u64
    }

    /// The written bytes.
    pub fn written(&self) -> &[u8] {
        &self.written
    }

    /// Space that the file occupies, bytes.
    pub fn allocated(&self) -> u64 {
        self.blocks.len() as u64 * BLOCK
    }

    /// Space that must still be allocated to write `[offset, offset + len)`, bytes.
    pub fn to_allocate(&self, offset: u64, len: u64) -> u64 {
        let wanted = blocks_of(offset, len);
        let have = self.blocks.range(wanted.clone()).count() as u64;
        (wanted.end - wanted.start - have) * BLOCK
    }

    /// Allocates the space of `[offset, offset + len)`.
    pub fn allocate(&mut self, offset: u64, len: u64) {
        self.blocks.extend(blocks_of(offset, len));
    }

    /// Overwrites bytes of the written image, or extends it.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let from = offset as usize;
        let to = offset as usize + bytes.len();
        self.keep_versions(from, to);
        if to > self.written.len() {
            self.written.resize(to, 0);
        }
        self.written[from..to].copy_from_slice(bytes);
        self.unreadable.retain(|at| !(from..to).contains(&(*at as usize)));
        self.allocate(offset, bytes.len() as u64);
    }

    /// Cuts the written image, or extends it with zeros.
    pub fn set_len(&mut self, len: u64) {
        let old = self.written.len();
        let new = len as usize;
        if new < old {
            self.keep_versions(new, old);
        }
        // Truncating to the same length frees the blocks that were reserved beyond it.
        if new <= old {
            self.blocks.split_off(&len.div_ceil(BLOCK));
        }
        self.written.resize(new, 0);
    }

    /// Zeros a range within the length and frees its whole blocks.
    pub fn punch(&mut self, offset: u64, len: u64) {
        let end = offset.saturating_add(len);
        let from = offset.min(self.len()) as usize;
        let to = end.min(self.written.len() as u64) as usize;
        if from < to {
            self.keep_versions(from, to);
            self.written[from..to].fill(0);
        }
        let inner = offset.div_ceil(BLOCK)..end / BLOCK;
        if inner.start < inner.end {
            let gone: Vec<u64> = self.blocks.range(inner).copied().collect();
            gone.iter().for_each(|block| {
                self.blocks.remove(block);
            });
        }
    }

    /// Flips the bits of `mask` in every version of a byte. Returns false if the file has no such
    /// byte.
    pub fn rot(&mut self, offset: u64, mask: u8) -> bool {
        let Some(byte) = self.written.get_mut(offset as usize) else { return false };
        *byte ^= mask;
        if let Some(dirty) = self.dirty.get_mut(&(offset / SECTOR as u64)) {
            for version in &mut dirty.versions {
                version[offset as usize % SECTOR] ^= mask;
            }
        }
        true
    }

    /// Number of unsynced sectors, without those that the kernel already failed to write.
    pub fn dirty_sectors(&self) -> usize {
        self.dirty.values().filter(|dirty| !dirty.lost).count()
    }

    /// Whether a power loss would change nothing.
    pub fn synced(&self) -> bool {
        self.dirty.is_empty() && self.durable_len == self.len()
    }

    /// fdatasync. Returns the range of durable bytes that changed. If the length changed, returns
    /// the range of all bytes.
    pub fn sync(&mut self) -> Range<u64> {
        let len = self.len();
        let resized = std::mem::replace(&mut self.durable_len, len) != len;
        let mut changed = 0..0;
        self.dirty.retain(|sector, dirty| {
            if !dirty.lost {
                let start = if changed.is_empty() { *sector } else { changed.start };
                changed = start..sector + 1;
            }
            dirty.lost
        });
        let changed = changed.start * SECTOR as u64..changed.end * SECTOR as u64;
        if resized { 0..u64::MAX } else { changed }
    }

    /// An fdatasync that fails: some dirty sectors reach the disk, the others are lost. Afterwards
    /// all of them count as clean.
    pub fn fail_sync(&mut self, rng: &mut Rng) {
        self.dirty.retain(|_, dirty| {
            let reached = !dirty.lost && rng.chance(1, 3);
            dirty.lost = true;
            !reached
        });
    }

    /// Keeps the current bytes of every sector of `[from, to)`, which is about to change.
    fn keep_versions(&mut self, from: usize, to: usize) {
        for sector in (from / SECTOR) as u64..to.div_ceil(SECTOR) as u64 {
            let current = sector_of(&self.written, sector);
            let dirty = self.dirty.entry(sector).or_insert(Dirty { versions: vec![], lost: false });
            dirty.lost = false;
            if dirty.versions.last() == Some(&current) {
                continue;
            }
            if dirty.versions.len() == VERSIONS_KEPT {
                dirty.versions.remove(1);
            }
            dirty.versions.push(current);
        }
    }

    /// Durable length, bytes.
    pub fn durable_len(&self) -> u64 {
        self.durable_len
    }

    /// The durable bytes.
    pub fn durable(&self) -> Cow<'_, [u8]> {
        if self.synced() {
            return Cow::Borrowed(&self.written);
        }
        let mut bytes = vec![0; self.durable_len as usize];
        self.durable_read(0, &mut bytes);
        Cow::Owned(bytes)
    }

    /// Copies durable bytes from `offset`; returns how many there are (at most `buf.len()`).
    pub fn durable_read(&self, offset: u64, buf: &mut [u8]) -> usize {
        let len = (self.durable_len.saturating_sub(offset)).min(buf.len() as u64) as usize;
        let buf = &mut buf[..len];
        if len == 0 {
            return 0;
        }
        let from = offset as usize;
        let written = self.written.get(from..self.written.len().min(from + len)).unwrap_or(&[]);
        buf[..written.len()].copy_from_slice(written);
        buf[written.len()..].fill(0);
        let sectors = from / SECTOR..(from + len).div_ceil(SECTOR);
        for (sector, dirty) in self.dirty.range(sectors.start as u64..sectors.end as u64) {
            let start = *sector as usize * SECTOR;
            let low = start.max(from);
            let high = (start + SECTOR).min(from + len);
            let old = &dirty.versions[0][low - start..high - start];
            buf[low - from..high - from].copy_from_slice(old);
        }
        len
    }

    /// Turns both images into what a power loss leaves of the file. `unit` counts the disk's
    /// unsynced units (see [`Chosen`]). Returns how many sectors were torn or lost.
    pub fn power_loss(&mut self, outcome: Outcome, rng: &mut Rng, unit: &mut usize) -> u64 {
        let len = match outcome {
            Outcome::DropAll | Outcome::InPlace => self.durable_len,
            Outcome::KeepAll => self.len(),
            Outcome::Mixed => self.surviving_len(rng),
            Outcome::Only(chosen) => self.chosen_len(chosen, *unit),
        } as usize;
        let mut image = std::mem::take(&mut self.written);
        let written_len = image.len();
        image.resize(image.len().max(len), 0);
        let mut changed = 0;
        for (sector, dirty) in std::mem::take(&mut self.dirty) {
            let at = std::mem::replace(unit, *unit + 1);
            let start = sector as usize * SECTOR;
            if start >= image.len() {
                continue;
            }
            let current = sector_of(&image[..written_len.min(image.len())], sector);
            let survivor = survivor(&dirty, &current, (outcome, at), rng);
            changed += u64::from(survivor != current);
            self.blocks.insert(start as u64 / BLOCK);
            let end = image.len().min(start + SECTOR);
            image[start..end].copy_from_slice(&survivor[..end - start]);
        }
        image.truncate(len);
        self.written = image;
        self.durable_len = len as u64;
        changed
    }

    /// The length after a power loss with chosen survivors: long enough for all of them.
    fn chosen_len(&self, chosen: Chosen, first: usize) -> u64 {
        let survives = |unit| chosen.keeps(unit) || chosen.torn == Some(unit);
        let last = (first..).zip(self.dirty.keys()).filter(|(unit, _)| survives(*unit)).last();
        let end = last.map_or(0, |(_, sector)| (sector + 1) * SECTOR as u64);
        self.durable_len.max(end.min(self.len()))
    }

    /// A random length that a power loss may leave.
    fn surviving_len(&self, rng: &mut Rng) -> u64 {
        let durable = self.durable_len;
        let written = self.len();
        match rng.below(3) {
            0 => durable,
            1 => written,
            // The length grew in steps. Each step may have been the last one that reached the
            // journal.
            _ if written > durable => {
                let steps = (written - durable) / SECTOR as u64;
                durable + rng.below(steps + 1) * SECTOR as u64
            }
            _ => durable,
        }
    }
}

/// The bytes that a power loss leaves in a dirty sector. `unit` is the sector's number among the
/// unsynced units.
fn survivor(
    dirty: &Dirty,
    current: &Sector,
    (outcome, unit): (Outcome, usize),
    rng: &mut Rng,
) -> Sector {
    let durable = &dirty.versions[0];
    match outcome {
        Outcome::Only(chosen) if chosen.torn == Some(unit) && !dirty.lost => {
            let mut sector = current.clone();
            sector[SECTOR / 2..].copy_from_slice(&durable[SECTOR / 2..]);
            sector
        }
        Outcome::Only(chosen) if chosen.keeps(unit) && !dirty.lost => current.clone(),
        Outcome::Only(_) => durable.clone(),
        _ if dirty.lost => durable.clone(),
        Outcome::DropAll => durable.clone(),
        Outcome::KeepAll | Outcome::InPlace => current.clone(),
        Outcome::Mixed => match rng.below(8) {
            0..=2 => durable.clone(),
            3..=5 => current.clone(),
            6 => rng.pick(&dirty.versions).clone(),
            _ => {
                let torn = torn(durable, current, rng);
                if plan::strikes(FaultClass::TornSectors) { torn } else { durable.clone() }
            }
        },
    }
}

/// The new bytes up to a random point and the old ones after it, or the other way round.
fn torn(old: &Sector, new: &Sector, rng: &mut Rng) -> Sector {
    let at = rng.range(1, (SECTOR / 64) as u64) as usize * 64;
    let (first, second) = if rng.chance(1, 2) { (new, old) } else { (old, new) };
    let mut sector = first.clone();
    sector[at..].copy_from_slice(&second[at..]);
    sector
}

/// A sector of the image. Bytes beyond the image's end are zeros.
fn sector_of(image: &[u8], sector: u64) -> Sector {
    let mut bytes = Box::new([0; SECTOR]);
    let start = sector as usize * SECTOR;
    if start < image.len() {
        let end = image.len().min(start + SECTOR);
        bytes[..end - start].copy_from_slice(&image[start..end]);
    }
    bytes
}

fn blocks_of(offset: u64, len: u64) -> std::ops::Range<u64> {
    if len == 0 { 0..0 } else { offset / BLOCK..offset.saturating_add(len).div_ceil(BLOCK) }
}
