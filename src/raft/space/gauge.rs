//! Finds out how much of the free space that a filesystem reports can really be allocated.
//!
//! `statvfs` knows nothing of user quotas or btrfs qgroups, and on btrfs it lags behind by up to a
//! commit interval. The only reliable test is an allocation. So the gauge keeps an unlinked file, in
//! which it holds *headroom*: blocks that it gives up as soon as another write of this master finds
//! the disk full. The master thus hits a hidden limit while it can still write its pending changes.
//!
//! What the filesystem reported as free at that moment is *phantom* space, which the gauge subtracts
//! from later readings. Trial allocations refine that amount, and find out when there is more space.

use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::seam::{self, Disk, DiskFile, Mutex, OpenMode};
use mooseng_core::{guard, mark};
use std::io;
use std::sync::Arc;

/// The name that the gauge's file has between its creation and its unlinking.
const HEADROOM: &str = "headroom";

/// A measurement is exact to this fraction of its result.
const PRECISION: u64 = 32;

/// Corrects the free space that one master's disk reports. All calls may block.
pub struct Gauge {
    disk: Arc<dyn Disk>,
    /// Locked while the gauge allocates or frees blocks.
    file: Mutex<Option<Arc<dyn DiskFile>>>,
    /// Never locked during an allocation, because every applied entry reads the free space.
    findings: Mutex<Findings>,
}

/// What a [`Gauge`] holds and has learned.
#[derive(Clone, Copy, Debug, Default)]
pub struct Findings {
    /// Size of the headroom. It does not count as free.
    pub held_bytes: u64,
    /// `None` while the disk's readings are trusted.
    pub limit: Option<HiddenLimit>,
    /// Whether an allocation has failed since the last measurement.
    pub needs_measuring: bool,
    /// While a measurement fills the disk, its readings say nothing.
    is_measuring: bool,
}

/// A limit that a disk's readings do not show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HiddenLimit {
    /// How much of the reported free space could not be allocated.
    pub phantom_bytes: u64,
    /// The free bytes that the master can count on.
    pub free_bytes: u64,
    /// By how much the last reading exceeds these two. Such space may belong to another user, so it
    /// counts only after a measurement.
    pub unverified_bytes: u64,
}

impl HiddenLimit {
    /// The limit of a disk that reports `reported` free bytes and can allocate `free_bytes` of them.
    fn new(reported: u64, free_bytes: u64) -> HiddenLimit {
        let free_bytes = free_bytes.min(reported);
        HiddenLimit { phantom_bytes: reported - free_bytes, free_bytes, unverified_bytes: 0 }
    }

    /// Takes a new reading, which can only lower the free bytes.
    fn note_reading(&mut self, reported: u64) {
        let corrected = reported.saturating_sub(self.phantom_bytes);
        self.free_bytes = self.free_bytes.min(corrected);
        self.unverified_bytes = corrected - self.free_bytes;
    }
}

impl Gauge {
    /// A gauge that holds nothing, and trusts the disk until an allocation fails.
    pub fn new(disk: Arc<dyn Disk>) -> Gauge {
        Gauge { disk, file: Mutex::default(), findings: Mutex::default() }
    }

    /// The disk itself, with its uncorrected readings.
    pub fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    /// What the gauge holds and has learned so far.
    pub fn findings(&self) -> Findings {
        *self.findings.lock()
    }

    /// The disk's space, without the phantom space.
    pub fn space(&self) -> io::Result<seam::Space> {
        // Locked first, so that no measurement begins during the reading.
        let mut findings = self.findings.lock();
        let space = self.disk.space()?;

        let is_measuring = findings.is_measuring;
        let Some(limit) = &mut findings.limit else { return Ok(space) };
        if !is_measuring {
            limit.note_reading(space.free);
        }
        let is_known =
            guard!(PHANTOM_SPACE_COUNTS_AS_FREE, limit.phantom_bytes > 0) || is_measuring;
        Ok(if is_known { seam::Space { free: limit.free_bytes, ..space } } else { space })
    }

    /// Runs a call that allocates disk space, and repeats it without the headroom if the disk is
    /// full. `bytes` is the most that the call allocates; `None` if it needs only metadata, whose
    /// lack says nothing about the free bytes.
    pub fn allocate<T>(
        &self,
        bytes: Option<u64>,
        call: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        let is_full = |outcome: &io::Result<T>| outcome.as_ref().is_err_and(seam::is_full);
        let outcome = call();
        if !is_full(&outcome) {
            return outcome;
        }

        // The gauge itself may have filled the disk for a moment.
        let mut file = self.file.lock();
        let outcome = call();
        if !is_full(&outcome) {
            return outcome;
        }

        if let Some(bytes) = bytes {
            self.note_failure(bytes);
        }
        if self.findings().held_bytes == 0 {
            return outcome;
        }
        mark!("raft: a write takes the headroom");
        self.empty(&mut file);
        call()
    }

    /// Enlarges the headroom to `bytes`. After an error there is no headroom.
    pub fn hold(&self, bytes: u64) -> io::Result<()> {
        let mut file = self.file.lock();
        let reserved = self.open(&mut file)?.reserve(bytes);

        match &reserved {
            Ok(()) => self.findings.lock().held_bytes = bytes,
            Err(error) => {
                if seam::is_full(error) {
                    mark!("raft: the headroom finds the disk full");
                    self.note_failure(bytes);
                }
                self.empty(&mut file);
            }
        }
        reserved
    }

    /// Gives up the headroom.
    pub fn release(&self) {
        self.empty(&mut self.file.lock());
    }

    /// Gives up the headroom, and measures the hidden limit by trial allocations.
    ///
    /// So that this never fills a large disk, it tries no more than twice the known free space, plus
    /// `margin_bytes`. If that much fits, the disk is trusted again until the next allocation fails.
    pub fn measure(&self, margin_bytes: u64) -> io::Result<()> {
        let mut file = self.file.lock();
        self.empty(&mut file);
        self.findings.lock().needs_measuring = false;
        let Some(limit) = self.findings().limit else { return Ok(()) };

        let reported = self.disk.space()?.free;
        let tried = reported.min(limit.free_bytes.saturating_mul(2).saturating_add(margin_bytes));

        self.findings.lock().is_measuring = true;
        let fitting = self.largest_fit(&mut file, tried);
        // A failed allocation makes btrfs commit, and only then does it report earlier writes.
        let reported = self.disk.space().map_or(reported, |space| space.free);
        let mut findings = self.findings.lock();
        findings.is_measuring = false;

        let fitting = fitting?;
        findings.limit = (fitting < tried).then(|| HiddenLimit::new(reported, fitting));
        Ok(())
    }

    /// The largest allocation up to `most` bytes that succeeds, rounded down.
    fn largest_fit(&self, file: &mut Option<Arc<dyn DiskFile>>, most: u64) -> io::Result<u64> {
        if most == 0 || self.fits(file, most)? {
            return Ok(most);
        }

        let (mut fitting, mut failing) = (0, most);
        while failing - fitting > (fitting / PRECISION).max(BLOCK_BYTES as u64) {
            let middle = fitting.midpoint(failing);
            if self.fits(file, middle)? {
                fitting = middle;
            } else {
                failing = middle;
            }
        }
        Ok(fitting)
    }

    fn fits(&self, file: &mut Option<Arc<dyn DiskFile>>, bytes: u64) -> io::Result<bool> {
        let reserved = self.open(file)?.reserve(bytes);
        // ext4 keeps the blocks of a failed allocation too.
        self.empty(file);

        match reserved {
            Err(error) if seam::is_full(&error) => Ok(false),
            reserved => reserved.map(|()| true),
        }
    }

    /// Records that fewer than `bytes` bytes can be allocated now.
    fn note_failure(&self, bytes: u64) {
        let reported = self.disk.space().map_or(0, |space| space.free);

        let mut findings = self.findings.lock();
        let most = findings.limit.map_or(bytes, |limit| limit.free_bytes.min(bytes));
        findings.limit = Some(HiddenLimit::new(reported, most));
        findings.needs_measuring = true;
    }

    /// The gauge's file. It has no name, so its blocks are freed however the process ends.
    fn open(&self, file: &mut Option<Arc<dyn DiskFile>>) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(open) = file {
            return Ok(open.clone());
        }

        let created = self.disk.open(HEADROOM, OpenMode::Create)?;
        self.disk.remove(HEADROOM)?;
        Ok(file.insert(created).clone())
    }

    /// Frees the file's blocks. Closing it would do so too, but xfs does that in the background, and
    /// a full disk may refuse to create the next file.
    fn empty(&self, file: &mut Option<Arc<dyn DiskFile>>) {
        file.take_if(|file| file.set_len(0).is_err());

        let mut findings = self.findings.lock();
        let freed = std::mem::take(&mut findings.held_bytes);
        if let Some(limit) = &mut findings.limit {
            limit.free_bytes += freed;
        }
    }
}
