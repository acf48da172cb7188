//! Finds out how much of the free space that a filesystem reports can really be allocated.
//!
//! The gauge keeps a [`TrialFile`], in which it holds *headroom*: blocks that it gives up as soon as
//! another write of this master finds the disk full. The master thus hits a hidden limit, such as a
//! quota, while it can still write its pending changes.
//!
//! What the filesystem reported as free at that moment is *phantom* space, which the gauge subtracts
//! from later readings. Trial allocations refine that amount, and find out when there is more space.
//!
//! On a copy-on-write filesystem the gauge also keeps a [`Ballast`], without which a checkpoint could
//! take the space that the log needs for its overwrites. Only [`Gauge::change`] may use that space.

use mooseng_core::seam::{self, Ballast, Disk, Mutex, TrialFile};
use mooseng_core::{guard, mark};
use std::io;
use std::sync::{Arc, OnceLock};

/// Corrects the free space that one master's disk reports. All calls may block.
pub struct Gauge {
    disk: Arc<dyn Disk>,
    /// Locked before `file`, and during each allocation, so that none is under way when it is released.
    ballast: OnceLock<Mutex<Ballast>>,
    /// Locked while the gauge allocates or frees blocks.
    file: Mutex<TrialFile>,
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
        let file = Mutex::new(TrialFile::new(disk.clone()));
        Gauge { disk, ballast: OnceLock::new(), file, findings: Mutex::default() }
    }

    /// Sets a ballast aside, if the disk needs one. From now on no allocation succeeds without it.
    pub fn keep_ballast(&self, bytes: u64) {
        let needed = Ballast::for_disk(&self.disk, bytes);
        let Some(ballast) = needed.filter(|_| guard!(MASTER_KEEPS_NO_BALLAST, true)) else {
            return;
        };

        let ballast = self.ballast.get_or_init(|| Mutex::new(ballast));
        if let Err(error) = self.hold_ballast(&mut ballast.lock()) {
            tracing::debug!(%error, "cannot hold the ballast yet");
        }
    }

    /// Whether it matters that a write is passed to [`Gauge::change`] and not to [`Gauge::allocate`].
    pub fn has_ballast(&self) -> bool {
        self.ballast.get().is_some()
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

    /// Runs a call that allocates at most `bytes` bytes. It may use the headroom, but not the ballast.
    pub fn allocate<T>(&self, bytes: u64, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut ballast = self.ballast.get().map(Mutex::lock);
        if let Some(ballast) = &mut ballast {
            self.hold_ballast(ballast).inspect_err(|error| {
                if seam::is_full(error) {
                    self.note_failure(0);
                }
            })?;
        }
        self.with_headroom(Some(bytes), call)
    }

    /// Runs a call that needs space only for the filesystem's metadata. It may use the ballast too.
    pub fn change<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let outcome = self.with_headroom(None, &call);
        let Some(ballast) = self.ballast.get().filter(|_| is_full(&outcome)) else {
            return outcome;
        };

        mark!("raft: a change takes the ballast");
        let mut ballast = ballast.lock();
        ballast.release();
        self.note_failure(0);
        call()
    }

    fn hold_ballast(&self, ballast: &mut Ballast) -> io::Result<()> {
        if ballast.is_held() {
            return Ok(());
        }

        let mut file = self.file.lock();
        self.empty(&mut file);
        ballast.hold()
    }

    /// Runs a call, and repeats it without the headroom if the disk is full. `bytes` is the most that
    /// the call allocates; `None` if it needs only metadata, whose lack says nothing about the free
    /// bytes.
    fn with_headroom<T>(
        &self,
        bytes: Option<u64>,
        call: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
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
        let reserved = file.reserve(bytes);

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
        let fitting = file.largest_fit(tried);
        // A failed allocation makes btrfs commit, and only then does it report earlier writes.
        let reported = self.disk.space().map_or(reported, |space| space.free);
        let mut findings = self.findings.lock();
        findings.is_measuring = false;

        let fitting = fitting?;
        findings.limit = (fitting < tried).then(|| HiddenLimit::new(reported, fitting));
        Ok(())
    }

    /// Records that fewer than `bytes` bytes can be allocated now.
    fn note_failure(&self, bytes: u64) {
        let reported = self.disk.space().map_or(0, |space| space.free);

        let mut findings = self.findings.lock();
        let most = findings.limit.map_or(bytes, |limit| limit.free_bytes.min(bytes));
        findings.limit = Some(HiddenLimit::new(reported, most));
        findings.needs_measuring = true;
    }

    /// Frees the headroom, which then counts as free space.
    fn empty(&self, file: &mut TrialFile) {
        file.empty();

        let mut findings = self.findings.lock();
        let freed = std::mem::take(&mut findings.held_bytes);
        if let Some(limit) = &mut findings.limit {
            limit.free_bytes += freed;
        }
    }
}

fn is_full<T>(outcome: &io::Result<T>) -> bool {
    outcome.as_ref().is_err_and(seam::is_full)
}
