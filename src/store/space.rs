//! The free space of a disk, also under a quota that its filesystem does not report.
//!
//! A write that finds the disk full although it reports free space has hit such a quota, or has lost
//! a race with another program. The difference matters, because the masters empty the trash for a
//! full disk. So a failed write only starts trial allocations, and the disk counts as smaller for as
//! long as these keep failing.

use super::{Store, StoreError};
use mooseng_core::limits::{BLOCK_BYTES, INODES_FREE_MIN};
use mooseng_core::seam::{Mutex, Space, TrialFile};
use mooseng_core::{guard, mark};
use std::io;
use tokio::sync::Notify;

/// A disk that can allocate this much, or half of what it reports, is trusted until the next write
/// fails. Larger trials would take a large disk from its writers.
const TRUSTED_FROM_BYTES: u64 = 256 << 20;

/// A quota is measured again when the free space has grown by this fraction.
const GROWTH_PART: u64 = 16;

/// What a store knows about its disk's quota.
#[derive(Default)]
pub(super) struct QuotaState {
    /// `None` while the disk's readings are trusted.
    found: Mutex<Option<Quota>>,
    /// Whether a write has found the disk full since the last measurement.
    is_suspected: Mutex<bool>,
    suspected: Notify,
}

/// A measured quota.
#[derive(Clone, Copy, Debug)]
struct Quota {
    /// The bytes of all replicas, and the free ones. The filesystem's size may include other users.
    total_bytes: u64,
    free_bytes: u64,
    /// The store's count of written bytes at that time.
    written_bytes: u64,
}

impl QuotaState {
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

        if !*self.quota.is_suspected.lock() {
            let free = self.space()?.free;
            let grown = free + (free / GROWTH_PART).max(GROWTH_PART * BLOCK_BYTES as u64);
            if grown < most && !guard!(SERVER_QUOTA_STAYS_FULL, trial.fits(grown)?) {
                return Ok(());
            }
        }

        // A lack of inodes shows in the readings already.
        let has_inodes = reported.free_inodes.is_none_or(|inodes| inodes >= INODES_FREE_MIN);
        let found = if has_inodes { self.measure_quota(&mut trial, most)? } else { None };
        // The trials themselves may have made writes fail.
        *self.quota.is_suspected.lock() = false;

        let before = std::mem::replace(&mut *self.quota.found.lock(), found);
        self.log_quota(before, found, reported);
        Ok(())
    }

    /// `None` if `most` bytes fit.
    fn measure_quota(&self, trial: &mut TrialFile, most: u64) -> io::Result<Option<Quota>> {
        let written_bytes = self.traffic().written_bytes;
        let free_bytes = trial.largest_fit(most)?;
        // The shortage may have passed during the trials.
        if !guard!(SERVER_QUOTA_GOES_UNREPORTED, free_bytes < most) || trial.fits(most)? {
            return Ok(None);
        }

        mark!("store: quota measured");
        Ok(Some(Quota { total_bytes: self.stored_bytes() + free_bytes, free_bytes, written_bytes }))
    }

    /// The lengths of all replicas together.
    pub fn stored_bytes(&self) -> u64 {
        let mut last = None;
        let mut bytes = 0;
        while let page @ [.., end] = &self.list(last, 1024)[..] {
            last = Some(end.id);
            bytes += page.iter().map(|replica| replica.length).sum::<u64>();
        }
        bytes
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
