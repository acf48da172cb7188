//! Warns of uses of a file that lose data on two mounts, and that no filesystem over a network can make right. Both rest
//! on shared memory, whose reads and writes the kernel does not report.

use super::Frontend;
use crate::ids::InodeId;
use std::sync::atomic::{AtomicBool, Ordering};

/// The warnings that the mount has logged. Each comes once, because the programs repeat what they do.
#[derive(Default)]
pub(super) struct Warned {
    mappings: AtomicBool,
}

fn is_first(warned: &AtomicBool) -> bool {
    !warned.swap(true, Ordering::Relaxed)
}

impl Frontend {
    /// The kernel writes back pages that a program has changed through a mapping. They are whole pages, so they replace
    /// what another mount has written beside the program's bytes.
    pub(super) fn check_mapped_write(&self, inode: InodeId) {
        if self.opens(inode).is_changed_elsewhere() && is_first(&self.warned.mappings) {
            tracing::warn!(
                %inode,
                "a program writes through a mapping to a file that another mount changes too; \
                 if both write to one page, one change is lost"
            );
        }
    }
}
