//! The inodes whose names the kernel has cached last, and the directories in which it may cache none.
//! Both serve [`super::second_attempts`].

use mooseng_core::ids::InodeId;
use mooseng_core::seam::Mono;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Number of answers that are remembered. A file that replaces another one is usually new, so the
/// kernel has got its name recently.
const ANSWERS_KEPT: usize = 1024;
/// How long names in a directory get no time to live. This must outlast the preparation of a second
/// attempt, and that attempt.
const SUSPENDED_FOR: Duration = Duration::from_secs(5);

/// The latest answers that have let the kernel cache a name.
#[derive(Default)]
pub(super) struct CachedNames {
    /// Their inodes, the oldest first.
    inodes: VecDeque<InodeId>,
    /// Directories whose names get no time to live, each until this time.
    suspended: BTreeMap<InodeId, Mono>,
}

impl CachedNames {
    /// Records that the kernel may cache a name of this inode.
    pub fn add(&mut self, ino: InodeId) {
        if self.inodes.len() == ANSWERS_KEPT {
            self.inodes.pop_front();
        }
        self.inodes.push_back(ino);
    }

    /// Stops the caching of names in a directory for a while. Returns the inodes whose names the kernel
    /// has cached last, in any directory.
    pub fn suspend_in(&mut self, dir: InodeId, now: Mono) -> BTreeSet<InodeId> {
        self.suspended.retain(|_, until| now < *until);
        self.suspended.insert(dir, now + SUSPENDED_FOR);
        self.inodes.iter().copied().collect()
    }

    /// Whether the kernel must not cache a name in this directory.
    pub fn is_suspended_in(&self, dir: InodeId, now: Mono) -> bool {
        self.suspended.get(&dir).is_some_and(|until| now < *until)
    }
}
