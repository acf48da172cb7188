//! Trial allocations, which find out how much space a disk really has.
//!
//! `statvfs` knows nothing of user quotas or btrfs qgroups, and on btrfs it lags behind by up to a
//! commit interval. The only reliable test is an allocation.

use super::{Disk, DiskFile, OpenMode, is_full};
use crate::limits::BLOCK_BYTES;
use std::io;
use std::sync::Arc;

/// The name that the file has between its creation and its unlinking.
const NAME: &str = "trial";

/// A measurement is exact to this fraction of its result.
const PRECISION: u64 = 32;

/// A file that allocates blocks. It has no name, so they are freed however the process ends. All
/// calls may block.
pub struct TrialFile {
    disk: Arc<dyn Disk>,
    file: Option<Arc<dyn DiskFile>>,
}

impl TrialFile {
    /// Does nothing to the disk yet.
    pub fn new(disk: Arc<dyn Disk>) -> TrialFile {
        TrialFile { disk, file: None }
    }

    /// Enlarges the file to `bytes`. On ext4 it keeps the blocks of a failed allocation too.
    pub fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(file) = &self.file {
            return file.reserve(bytes);
        }

        let created = self.disk.open(NAME, OpenMode::Create)?;
        self.disk.remove(NAME)?;
        self.file.insert(created).reserve(bytes)
    }

    /// Frees the file's blocks. Closing it would do so too, but xfs does that in the background, and
    /// a full disk may refuse to create the next file.
    pub fn empty(&mut self) {
        self.file.take_if(|file| file.set_len(0).is_err());
    }

    /// Whether the disk can allocate so many bytes. The file is empty afterwards.
    pub fn fits(&mut self, bytes: u64) -> io::Result<bool> {
        let reserved = self.reserve(bytes);
        self.empty();

        match reserved {
            Err(error) if is_full(&error) => Ok(false),
            reserved => reserved.map(|()| true),
        }
    }

    /// The largest allocation up to `most` bytes that succeeds, rounded down. The file is empty
    /// afterwards.
    pub fn largest_fit(&mut self, most: u64) -> io::Result<u64> {
        if most == 0 || self.fits(most)? {
            return Ok(most);
        }

        let (mut fitting, mut failing) = (0, most);
        while failing - fitting > (fitting / PRECISION).max(BLOCK_BYTES as u64) {
            let middle = fitting.midpoint(failing);
            if self.fits(middle)? {
                fitting = middle;
            } else {
                failing = middle;
            }
        }
        Ok(fitting)
    }
}
