//! Disk space that a daemon sets aside for the writes that must never fail.
//!
//! Once a btrfs quota is used up, btrfs refuses every change except the removal of a file: also
//! overwrites, truncations and punches. A daemon could then neither record a vote nor free space.

use super::{Disk, TrialFile};
use std::io;
use std::sync::Arc;

/// Enough for the metadata that btrfs reserves for many concurrent changes.
pub const BALLAST_BYTES: u64 = 2 << 20;

/// Allocated blocks that can always be freed, also by the end of the process. All calls may block.
pub struct Ballast {
    file: TrialFile,
    bytes: u64,
    is_held: bool,
}

impl Ballast {
    /// A ballast that is not held yet. `None` if the disk needs none, because it overwrites in place.
    pub fn for_disk(disk: &Arc<dyn Disk>, bytes: u64) -> Option<Ballast> {
        let ballast = || Ballast { file: TrialFile::new(disk.clone()), bytes, is_held: false };
        disk.device().is_copy_on_write.then(ballast)
    }

    /// Whether its blocks are allocated.
    pub fn is_held(&self) -> bool {
        self.is_held
    }

    /// Allocates all of its blocks, or none.
    pub fn hold(&mut self) -> io::Result<()> {
        if !self.is_held {
            self.file.reserve(self.bytes).inspect_err(|_| self.file.empty())?;
            self.is_held = true;
        }
        Ok(())
    }

    /// Frees its blocks.
    pub fn release(&mut self) {
        if std::mem::take(&mut self.is_held) {
            self.file.empty();
        }
    }
}
