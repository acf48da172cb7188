//! The free space of a disk, also under a quota that its filesystem does not report.
//!
//! A write that finds the disk full although it reports free space has hit such a quota, or has lost
//! a race with another program. The difference matters, because the masters empty the trash for a
//! full disk. So a failed write only starts trial allocations, and the disk counts as smaller for as
//! long as these keep failing.
//!
//! A copy-on-write filesystem needs space even to punch a hole. So the store holds a [`Ballast`] there,
//! and releases it when little else is left. Appends cannot take it, because it never counts as free.

use super::replica::Progress;
use super::{Store, StoreError};
use mooseng_core::limits::{BLOCK_BYTES, INODES_FREE_MIN};
use mooseng_core::seam::ballast::BALLAST_BYTES;
use mooseng_core::seam::{Ballast, Disk, Mutex, Space, TrialFile};
use mooseng_core::{guard, mark};
use std::io;
use std::ops::Bound;
use std::sync::Arc;
use tokio::sync::Notify;

/// A disk that can allocate this much, or half of what it reports, is trusted until the next write
/// fails. Larger trials would take a large disk from its writers.
const TRUSTED_FROM_BYTES: u64 = 256 << 20;

/// A quota is measured again when the free space has grown by this fraction.
const GROWTH_PART: u64 = 16;

/// What a store knows about its disk's quota.
pub(super) struct QuotaState {
    /// `None` if the filesystem overwrites in place.
    ballast: Option<Mutex<Ballast>>,
    /// `None` while the disk's readings are trusted.
    found: Mutex<Option<Quota>>,
    /// Whether a write has found the disk full since the last measurement.
    is_suspected: Mutex<bool>,
    suspected: Notify,
}

/// A measured quota.
#[derive(Clone, Copy, Debug)]
struct Quota {
    /// The space of all replicas, and the free bytes. The filesystem's size may include other users.
    total_bytes: u64,
    free_bytes: u64,
    /// The store's count of written bytes at that time.
    written_bytes: u64,
    /// Whether the space of the ballast is gone too, so that only the removal of whole files frees any.
    refuses_changes: bool,
}

impl QuotaState {
    pub(super) fn new(disk: &Arc<dyn Disk>) -> QuotaState {
        QuotaState {
            ballast: Ballast::for_disk(disk, BALLAST_BYTES).map(Mutex::new),
            found: Mutex::default(),
            is_suspected: Mutex::default(),
            suspected: Notify::new(),
        }
    }

    /// Allocates the ballast. If that fails, the next measurement tries again. Returns whether the
    /// disk has all the ballast that it needs.
    pub(super) fn hold_ballast(&self) -> bool {
        let ballast = self.ballast.as_ref().filter(|_| guard!(SERVER_KEEPS_NO_BALLAST, true));
        let is_held = ballast.is_none_or(|ballast| ballast.lock().hold().is_ok());
        if !is_held {
            self.suspect();
        }
        is_held
    }

    pub(super) fn release_ballast(&self) {
        self.ballast.iter().for_each(|ballast| ballast.lock().release());
    }

    /// How much of the space that can be allocated belongs to the ballast.
    fn released_bytes(&self) -> u64 {
        let is_released = self.ballast.as_ref().is_some_and(|ballast| !ballast.lock().is_held());
        if is_released { BALLAST_BYTES } else { 0 }
    }

    pub(super) fn refuses_changes(&self) -> bool {
        self.found.lock().is_some_and(|quota| quota.refuses_changes)
    }

    /// Records that a write has found the disk full.
    pub(super) fn suspect(&self) {
        *self.is_suspected.lock() = true;
        self.suspected.notify_one();
    }
}

impl Store {
    /// The disk's space, as far as its quota allows.
    pub(super) fn space(&self) -> io::Result<Space> {
        let space = self.disk().space()?;
        let Some(quota) = *self.quota.found.lock() else { return Ok(space) };

        let written = self.traffic().written_bytes.saturating_sub(quota.written_bytes);
        let free = quota.free_bytes.saturating_sub(written).min(space.free);
        Ok(Space { total: quota.total_bytes.min(space.total), free, ..space })
    }

    /// Refuses if these bytes would take from the reserve.
    pub(super) fn check_room(&self, bytes: u64) -> Result<(), StoreError> {
        let space = self.space().map_err(|e| self.fail("statfs", e))?;
        if space.free < bytes + self.reserve_bytes(space.total) {
            mark!("store: only the reserve is left");
            return Err(StoreError::NoSpace(self.describe()));
        }
        Ok(())
    }

    /// Bytes kept free so that deletes, seals and headers still work on a full disk.
    pub(super) fn reserve_bytes(&self, total: u64) -> u64 {
        self.limits().disk_reserve_bytes.min(total / 20)
    }

    /// Waits until [`Store::check_quota`] has work.
    pub async fn until_quota_matters(&self) {
        while !*self.quota.is_suspected.lock() && self.quota.found.lock().is_none() {
            self.quota.suspected.notified().await;
        }
    }

    /// Measures the quota if a write has failed, or if there is more space than before. Blocks. After
    /// an error the last result still holds.
    pub fn check_quota(&self) -> io::Result<()> {
        let reported = self.disk().space()?;
        let most = (reported.free / 2).min(TRUSTED_FROM_BYTES);
        let mut trial = TrialFile::new(self.disk().clone());

        let is_suspected = *self.quota.is_suspected.lock();
        if is_suspected || self.has_grown(&mut trial, most)? {
            self.update_quota(&mut trial, most, reported)?;
        }
        self.free_ballast_if_needed(&mut trial)
    }

    fn has_grown(&self, trial: &mut TrialFile, most: u64) -> io::Result<bool> {
        let free = self.space()?.free;
        let grown = free + (free / GROWTH_PART).max(GROWTH_PART * BLOCK_BYTES as u64);
        let tried = grown + self.quota.released_bytes();
        Ok(grown >= most || guard!(SERVER_QUOTA_STAYS_FULL, trial.fits(tried)?))
    }

    /// Releases the ballast if little else is left, and tests whether the disk then accepts changes.
    fn free_ballast_if_needed(&self, trial: &mut TrialFile) -> io::Result<()> {
        let is_limited = self.quota.ballast.is_some() && self.quota.found.lock().is_some();
        if !is_limited {
            self.quota.hold_ballast();
            return Ok(());
        }

        let is_short = self.space()?.free < BALLAST_BYTES;
        if is_short {
            self.quota.release_ballast();
        }
        let refuses_changes = is_short && !trial.fits(BLOCK_BYTES as u64)?;

        let mut found = self.quota.found.lock();
        found.iter_mut().for_each(|quota| quota.refuses_changes = refuses_changes);
        Ok(())
    }

    fn update_quota(&self, trial: &mut TrialFile, most: u64, reported: Space) -> io::Result<()> {
        // A lack of inodes shows in the readings already.
        let has_inodes = reported.free_inodes.is_none_or(|inodes| inodes >= INODES_FREE_MIN);
        let found = if has_inodes { self.measure_quota(trial, most)? } else { None };
        // The trials themselves may have made writes fail.
        *self.quota.is_suspected.lock() = false;

        let before = std::mem::replace(&mut *self.quota.found.lock(), found);
        self.log_quota(before, found, reported);
        Ok(())
    }

    /// `None` if `most` bytes fit.
    fn measure_quota(&self, trial: &mut TrialFile, most: u64) -> io::Result<Option<Quota>> {
        let written_bytes = self.traffic().written_bytes;
        let free_bytes = if self.quota.hold_ballast() { trial.largest_fit(most)? } else { 0 };
        // The shortage may have passed during the trials.
        if !guard!(SERVER_QUOTA_GOES_UNREPORTED, free_bytes < most) || trial.fits(most)? {
            return Ok(None);
        }

        mark!("store: quota measured");
        let total_bytes = self.sum(|it| it.length.saturating_sub(it.hole_bytes)) + free_bytes;
        // Until that is tested, the masters must not empty the trash for this disk.
        let refuses_changes = self.quota.ballast.is_some()
            && self.quota.found.lock().is_none_or(|before| before.refuses_changes);
        Ok(Some(Quota { total_bytes, free_bytes, written_bytes, refuses_changes }))
    }

    /// The lengths of all replicas together.
    pub fn stored_bytes(&self) -> u64 {
        self.sum(|progress| progress.length)
    }

    /// Adds up a figure of all replicas. It goes by pages, so that no request waits long for the lock.
    fn sum(&self, figure: impl Fn(Progress) -> u64) -> u64 {
        let mut from = Bound::Unbounded;
        let mut sum = 0;
        loop {
            let replicas = self.lock_replicas();
            let mut page = replicas.range((from, Bound::Unbounded)).take(1024).peekable();
            if page.peek().is_none() {
                return sum;
            }
            for (id, replica) in page {
                sum += figure(replica.progress());
                from = Bound::Excluded(*id);
            }
        }
    }

    fn log_quota(&self, before: Option<Quota>, found: Option<Quota>, reported: Space) {
        let disk = self.describe();
        match (before, found) {
            (None, Some(quota)) => tracing::warn!(
                "{disk}: only {} of its {} free bytes can be allocated; assuming a disk quota",
                quota.free_bytes,
                reported.free
            ),
            (Some(_), None) => tracing::info!("{disk}: no longer limited by a disk quota"),
            _ => {}
        }
    }
}
