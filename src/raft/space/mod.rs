//! The free space on a master's disk.
//!
//! **The reserve.** Even removing files needs disk space, for the log and for checkpoints. So each
//! master has a file of reserved blocks, [`RESERVE`], as large as a log segment and a small
//! checkpoint. When the rest of the disk has less free space than that, the master removes the
//! file: its space is now *low*. While space is low, the leader proposes only commands that free
//! space, and their log entries and checkpoints use the blocks of the former reserve. Operations
//! that need more space fail with ENOSPC (`master::space`). When enough space is free, the master
//! creates the reserve again, and the leader accepts all operations. Each master watches its own
//! disk. The leader goes by its own and by those of the roomiest quorum (`Core::room`).
//!
//! **Checkpoints** begin earlier while space is low, because the log can reuse a segment only when
//! a checkpoint covers its entries. Proposals wait while the checkpoint of the pending changes
//! might not fit on the disk (`Core::wait_for_room`). A checkpoint that finds the disk full makes
//! space low, and is tried again until there is room (`machine`).
//!
//! **The table file** may have free pages inside, which checkpoints use or return to a full disk.
//! So these pages count as free space. If they are enough for a small checkpoint, the disk need not
//! have room for another log segment, because the log can always reuse its old segments.
//!
//! **A filesystem may report more free space than it can allocate**, for example under a quota. So
//! all these decisions use the corrected readings of the module `gauge`.

mod gauge;
mod gauged_disk;
mod headroom;

use super::work::DiskWork;
use gauge::Gauge;
use gauged_disk::GaugedDisk;
use headroom::Headroom;
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::pb::DiskRoom;
use mooseng_core::seam::{Disk, DiskFile, OpenMode};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The file of reserved blocks on the master's disk.
pub const RESERVE: &str = "reserve";

/// A checkpoint copies at most so many bytes of the table file for each byte of the overlay.
const COPIED_PER_CHANGED: u64 = 64;

/// Watches the free space on one master's disk.
pub struct Space {
    disk: Arc<dyn Disk>,
    work: DiskWork,
    headroom: Headroom,
    /// Size of a log segment.
    segment_bytes: u64,
    /// The open file; `None` while space is low.
    reserve: Option<Arc<dyn DiskFile>>,
    reserve_bytes: u64,
    state: Arc<SpaceState>,
}

/// The disk space that log and tables need.
#[derive(Clone, Copy, Debug)]
pub struct SpaceNeeds {
    /// Whether the disk had no room for the log's next segment.
    pub log_is_low: bool,
    /// Whether it had no room for a checkpoint, or the tables were discarded to make room for a copy.
    /// The sizes below are only estimates.
    pub tables_lack_space: bool,
    /// Space that a checkpoint of a few rows takes, bytes; 0 if the free pages of the table file
    /// are enough.
    pub checkpoint_bytes: u64,
    /// Space that the checkpoint of all pending changes takes, bytes.
    pub pending_bytes: u64,
    /// Spare space that the clients rely on, bytes.
    pub promised_bytes: u64,
}

impl SpaceNeeds {
    /// What log and tables need for a further segment and a small checkpoint, bytes.
    ///
    /// If the table file has enough free pages for a checkpoint, no free segment is required.
    /// Otherwise space might stay low for ever: the table file keeps its size when rows are
    /// removed, so the rest of the disk may never again have room for a segment.
    fn segment_and_checkpoint(&self, segment_bytes: u64) -> u64 {
        match self.checkpoint_bytes {
            0 => 0,
            bytes => bytes + segment_bytes,
        }
    }

    /// The free bytes below which space is low.
    fn least_free_bytes(&self, segment_bytes: u64) -> u64 {
        self.segment_and_checkpoint(segment_bytes).max(self.pending_bytes)
    }

    /// Whether log and tables need more than the disk's `free` bytes.
    fn exceed(&self, free: u64, segment_bytes: u64) -> bool {
        free < self.least_free_bytes(segment_bytes) || self.log_is_low || self.tables_lack_space
    }

    /// How many of the disk's `free` bytes new commands can use before space is low, even after the
    /// checkpoint of the pending changes. A segment always counts: the next command may use up the
    /// free pages of the table file, and mounts rely on this number not to drop at once.
    fn spare_bytes(&self, free: u64, segment_bytes: u64) -> u64 {
        free.saturating_sub(segment_bytes + self.checkpoint_bytes + self.pending_bytes)
    }
}

/// The result of the last [`Space::update`], for all tasks of the node.
#[derive(Debug, Default)]
pub struct SpaceState {
    low: AtomicBool,
    /// Space is low, and what the reserve has released is used up too.
    critical: AtomicBool,
    tight: AtomicBool,
    blocks_checkpoint: AtomicBool,
    /// Free space of the disk, bytes.
    free: AtomicU64,
    /// The same with the reserve and the headroom.
    obtainable: AtomicU64,
    /// What new commands can use of it before space is low, bytes.
    spare: AtomicU64,
    /// How much of that the clients rely on, bytes.
    promised: AtomicU64,
}

impl SpaceState {
    /// Whether only commands that free space should be proposed.
    pub fn is_low(&self) -> bool {
        self.low.load(Ordering::Relaxed)
    }

    /// How much room the disk has left.
    pub fn room(&self) -> DiskRoom {
        match (self.is_low(), self.critical.load(Ordering::Relaxed)) {
            (false, _) => DiskRoom::Ample,
            (true, false) => DiskRoom::Low,
            (true, true) => DiskRoom::Critical,
        }
    }

    /// Whether the checkpoint of a full overlay might not fit. Each of its rows may copy a page.
    pub fn is_scarce(&self, limits: &Limits) -> bool {
        self.free.load(Ordering::Relaxed) / COPIED_PER_CHANGED < limits.overlay_bytes_max as u64
    }

    /// Whether the log's next segment might not fit, so that old segments should be freed soon.
    pub fn is_tight(&self) -> bool {
        self.tight.load(Ordering::Relaxed)
    }

    /// Whether the checkpoint of the pending changes might not fit.
    pub fn blocks_checkpoint(&self) -> bool {
        self.blocks_checkpoint.load(Ordering::Relaxed)
    }

    /// Disk space that new commands can use before space is low, bytes.
    pub fn spare_bytes(&self) -> u64 {
        self.spare.load(Ordering::Relaxed)
    }

    /// The free space together with what this master holds in advance, bytes.
    pub fn obtainable_bytes(&self) -> u64 {
        self.obtainable.load(Ordering::Relaxed)
    }

    /// Records how much spare space the clients rely on, so that the headroom covers it.
    pub fn promise(&self, bytes: u64) {
        self.promised.store(bytes, Ordering::Relaxed);
    }

    /// The last value of [`SpaceState::promise`].
    pub fn promised_bytes(&self) -> u64 {
        self.promised.load(Ordering::Relaxed)
    }

    /// Largest size of one log entry, bytes. In the worst case each byte of an entry changes a row,
    /// each changed row copies a page of the table file, and the checkpoint with these pages must
    /// fit on the disk. The entry should also fit into a recycled log segment, beside the log's margin.
    pub fn entry_bytes_max(&self, limits: &Limits) -> usize {
        let fits = usize::try_from(self.free.load(Ordering::Relaxed) / BLOCK_BYTES as u64);
        let most = limits.entry_bytes_max.min(limits.wal_segment_bytes as usize / 4 * 3);
        fits.unwrap_or(usize::MAX).clamp(512, most)
    }
}

impl Space {
    /// Removes the reserve of an earlier process, because log and tables may need its blocks to
    /// open.
    pub fn new(disk: Arc<dyn Disk>, limits: &Limits, work: DiskWork) -> Space {
        let gauge = Arc::new(Gauge::new(disk));
        let mut space = Space {
            disk: Arc::new(GaugedDisk(gauge.clone())),
            headroom: Headroom::new(gauge, limits, work.clone()),
            work,
            segment_bytes: limits.wal_segment_bytes,
            reserve: None,
            reserve_bytes: 0,
            state: Arc::new(SpaceState { free: u64::MAX.into(), ..SpaceState::default() }),
        };
        if space.disk.exists(RESERVE).unwrap_or(false) {
            space.remove_reserve();
        }
        space
    }

    /// The disk that log and tables must use, so that they get its corrected free space and the
    /// headroom.
    pub fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    /// The result of the last [`Space::update`].
    pub fn state(&self) -> Arc<SpaceState> {
        self.state.clone()
    }

    /// Sets space aside for the log's overwrites, if the disk needs that. Call this only after the
    /// start, whose writes may need that space too.
    pub async fn keep_ballast(&self) {
        self.headroom.keep_ballast().await;
    }

    /// Reads the free space and creates or removes the reserve. If the disk cannot tell, it counts
    /// as not full.
    pub async fn update(&mut self, needs: SpaceNeeds) {
        // A reserve that is created now takes its blocks from the free ones.
        let had_reserve = self.reserve.is_some();
        self.headroom.update(&needs, had_reserve).await;

        let free = self.headroom.free_bytes();
        let obtainable = free.saturating_add(self.headroom.held_bytes() + self.reserve_bytes);
        self.state.obtainable.store(obtainable, Ordering::Relaxed);

        let is_short = needs.exceed(free, self.segment_bytes);
        if self.reserve.is_some() && is_short {
            self.remove_reserve();
        } else if self.reserve.is_none() && !is_short {
            let not_needed = free.saturating_sub(needs.least_free_bytes(self.segment_bytes));
            // A quarter of it stays free, or the next write would make space low again.
            let available = not_needed - not_needed / 4;
            let wanted = self.segment_bytes + needs.checkpoint_bytes;
            // Half of the wanted size is enough, so that space does not stay low for much longer
            // than necessary. If the table file has free pages inside, the rest of the disk may
            // never have room again, so even an empty reserve will do.
            let least = if needs.checkpoint_bytes > 0 { wanted / 2 } else { 0 };
            self.create_reserve(available.min(wanted), least).await;
        }
        self.state.free.store(free, Ordering::Relaxed);
        let spare = if had_reserve { needs.spare_bytes(free, self.segment_bytes) } else { 0 };
        self.state.spare.store(spare, Ordering::Relaxed);
        self.state.tight.store(free < self.segment_bytes, Ordering::Relaxed);
        self.state.blocks_checkpoint.store(free < needs.pending_bytes, Ordering::Relaxed);
        let low = self.reserve.is_none();
        self.state.critical.store(low && is_short && !had_reserve, Ordering::Relaxed);
        if low != self.state.low.swap(low, Ordering::Relaxed) {
            // A failure to create the reserve may just have revealed a quota.
            self.log_change(low, if had_reserve { free } else { self.headroom.free_bytes() });
        }
    }

    fn remove_reserve(&mut self) {
        // xfs frees the blocks of a removed file in the background, but truncates at once.
        if let Some(Err(error)) = self.reserve.as_ref().map(|file| file.set_len(0)) {
            tracing::debug!(%error, "cannot truncate the reserve");
        }
        if let Err(error) = self.disk.remove(RESERVE) {
            tracing::debug!(%error, "cannot remove the reserve; the next start removes it");
        }
        self.reserve = None;
        self.reserve_bytes = 0;
    }

    /// Creates a reserve of `bytes` bytes, unless that is less than `least`.
    async fn create_reserve(&mut self, bytes: u64, least: u64) {
        if bytes < least {
            return;
        }
        let disk = self.disk.clone();
        let created = self.work.run(move || -> io::Result<Arc<dyn DiskFile>> {
            let file = disk.open(RESERVE, OpenMode::Create)?;
            // ext4 keeps the blocks of a failed allocation, which are all that the disk had left.
            file.reserve(bytes).inspect_err(|_| _ = file.set_len(0))?;
            Ok(file)
        });
        match created.await {
            Some(Ok(file)) => (self.reserve, self.reserve_bytes) = (Some(file), bytes),
            Some(Err(error)) => tracing::debug!(%error, "cannot create the reserve yet"),
            None => {}
        }
    }

    fn log_change(&self, low: bool, free: u64) {
        let place = self.disk.describe();
        if low {
            tracing::warn!(
                "{place} is nearly full ({free} bytes free): operations that need more space will \
                 fail until space is freed"
            );
        } else {
            tracing::info!(
                "{place} has enough free space again ({free} bytes): all operations are accepted"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_checkpoint_gets_the_reserve_although_no_space_seems_needed() {
        let needs = SpaceNeeds {
            log_is_low: false,
            tables_lack_space: false,
            checkpoint_bytes: 0,
            pending_bytes: 0,
            promised_bytes: 0,
        };
        assert!(!needs.exceed(0, 32));
        assert!(SpaceNeeds { tables_lack_space: true, ..needs }.exceed(0, 32));
    }

    #[test]
    fn what_log_and_tables_need_is_not_spare() {
        let needs = SpaceNeeds {
            log_is_low: false,
            tables_lack_space: false,
            checkpoint_bytes: 16,
            pending_bytes: 30,
            promised_bytes: 0,
        };
        assert_eq!(needs.spare_bytes(100, 32), 100 - (32 + 16) - 30);
        assert_eq!(needs.spare_bytes(60, 32), 0, "space is not low yet, but will be soon");
        let in_file = SpaceNeeds { checkpoint_bytes: 0, ..needs };
        assert_eq!(in_file.spare_bytes(100, 32), 38, "the table file has free pages inside");
        let used_up = SpaceNeeds { checkpoint_bytes: 1, ..needs };
        assert_eq!(used_up.spare_bytes(100, 32), 37, "their end is no cliff");
    }
}
