//! Remembers what programs have synced. A synced file gets no new name early (invariant G8).

use mooseng_core::ids::InodeId;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

/// Size of the filter of synced files.
const FILTER_WORDS: usize = 1024;

/// The fsyncs on one mount.
#[derive(Debug)]
pub struct Syncs {
    count: AtomicU32,
    /// One bit for each synced file, which many files share. It outlasts the cached inodes.
    files: Box<[AtomicU64]>,
}

impl Default for Syncs {
    fn default() -> Syncs {
        let files = (0..FILTER_WORDS).map(|_| AtomicU64::new(0)).collect();
        Syncs { count: AtomicU32::new(0), files }
    }
}

impl Syncs {
    /// A number that changes with each fsync on this mount, and is 0 only before the first.
    pub fn count(&self) -> u32 {
        self.count.load(Relaxed)
    }

    /// Records an fsync of a file or directory.
    pub fn add(&self, inode: InodeId) {
        let (word, bit) = self.bit_of(inode);
        word.fetch_or(bit, Relaxed);
        self.raise_count();
    }

    /// Records a takeover, before which programs may have synced any file.
    pub fn add_unknown(&self) {
        self.files.iter().for_each(|word| word.store(u64::MAX, Relaxed));
        self.raise_count();
    }

    /// False only if no program has synced the file on this mount.
    pub fn may_include(&self, inode: InodeId) -> bool {
        let (word, bit) = self.bit_of(inode);
        word.load(Relaxed) & bit != 0
    }

    fn bit_of(&self, inode: InodeId) -> (&AtomicU64, u64) {
        (&self.files[(inode.get() / 64) as usize % FILTER_WORDS], 1 << (inode.get() % 64))
    }

    fn raise_count(&self) {
        _ = self.count.try_update(Relaxed, Relaxed, |count| Some(count.wrapping_add(1).max(1)));
    }
}
