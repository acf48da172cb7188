//! Names that the kernel has got from a predecessor which has not passed them on (invariant S13).
//!
//! Any inode may have such a name, so each target of a rename gets a stand-in until these names have run
//! out. That needs the caller's system call: a stand-in for every lookup would fail all other calls.

use super::{Cacheable, Call, Frontend};
use mooseng_core::guard;
use mooseng_core::pb::Attr;
use mooseng_core::seam::{Mono, Mutex, now};
use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

/// The time in which the kernel may use names that this process does not know.
#[derive(Default)]
pub(super) struct UnknownNames {
    until: OnceLock<Mono>,
    /// Threads whose last lookup has found a stand-in. The kernel may repeat it after that time.
    renaming: Mutex<BTreeSet<u32>>,
}

impl UnknownNames {
    /// Must be called before the first request if there may be such names.
    pub fn last_for(&self, longest: Duration) {
        if guard!(UNKNOWN_NAME_IS_SOURCE, true) {
            self.until.get_or_init(|| now() + longest);
        }
    }

    /// Whether this thread may be in a rename whose source is such a name.
    pub fn may_be_held_by(&self, thread: u32) -> bool {
        let Some(until) = self.until.get().filter(|_| thread != 0) else { return false };
        now() < *until || self.renaming.lock().contains(&thread)
    }

    /// Records the answer to a lookup of such a thread.
    fn answers(&self, thread: u32, is_stand_in: bool) {
        let mut renaming = self.renaming.lock();
        if is_stand_in {
            renaming.insert(thread);
        } else {
            renaming.remove(&thread);
        }
    }
}

impl Frontend {
    /// A stand-in for this inode, if the lookup is seen to be for the target of a rename.
    pub(super) async fn stand_in_for_target(
        &self,
        call: Call,
        name: &[u8],
        attr: &Attr,
    ) -> Option<Cacheable> {
        let is_target = self.cache.is_rename_target(call.caller.thread, name).await == Some(true);
        self.unknown_names.answers(call.caller.thread, is_target);
        is_target.then(|| self.new_stand_in((call.ino, name), attr, true))
    }
}
