//! Renames that have begun before this process, whose predecessor has crashed (invariant S13).
//!
//! Such a rename holds a source that this process has never given to the kernel, and the lookup of its
//! target waits in the kernel's queue. It keeps the target's directory locked. So in the directories of
//! the first lookups, any inode may have a former name until the mount has had that directory's lock.
//! A kernel that keeps its names can begin more such renames, so lookups wait until the names have run out.

use super::Frontend;
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{Mono, Mutex, now};
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::sync::watch;

/// The mount reads the lookups that have waited for it within this time.
const QUEUE_READ_WITHIN: Duration = Duration::from_millis(300);

/// What has become of the names that the kernel has got from the crashed process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CachedNames {
    /// The kernel looks each one up again, which Linux can do from 6.16 on.
    Expired,
    /// The kernel uses them until they run out.
    Kept,
}

/// The directories in which a rename from before the crash may be under way.
#[derive(Default)]
pub(super) struct EarlierRenames {
    /// From when on no new rename can take an old name. Not set if there was no crash.
    names_end: OnceLock<Mono>,
    /// Each sender is dropped when the mount has had the directory's lock.
    dirs: Mutex<BTreeMap<InodeId, watch::Receiver<()>>>,
}

impl EarlierRenames {
    /// Must be called before the first request if the predecessor has crashed. Names that the kernel has
    /// kept run out within `names_last`.
    pub fn expect(&self, names: CachedNames, names_last: Duration) {
        let are_kept = guard!(KEPT_NAME_IS_SOURCE, names == CachedNames::Kept);
        if guard!(CRASH_HIDES_SOURCE, true) {
            self.names_end.get_or_init(|| if are_kept { now() + names_last } else { now() });
        }
    }

    /// The end of the time in which the queue is read, if that lies ahead.
    pub fn reads_queue_until(&self) -> Option<Mono> {
        self.names_end.get().map(|end| *end + QUEUE_READ_WITHIN).filter(|until| now() < *until)
    }

    /// The wait for the end of such a rename in this directory; `None` if there is none.
    pub fn end_in(&self, dir: InodeId) -> Option<impl Future<Output = ()> + use<>> {
        self.names_end.get()?;
        let mut locking = self.dirs.lock().get(&dir).filter(|it| it.has_changed().is_ok())?.clone();
        Some(async move { _ = locking.changed().await })
    }
}

impl Frontend {
    /// Must be called when a lookup in this directory arrives.
    pub(super) fn check_for_earlier_rename(&self, dir: InodeId) {
        let Some(queue_read) = self.earlier_renames.reads_queue_until() else { return };
        let names_end = queue_read - QUEUE_READ_WITHIN;

        self.earlier_renames.dirs.lock().entry(dir).or_insert_with(|| {
            let (sender, receiver) = watch::channel(());
            let cache = self.cache.clone();
            self.client.runtime.spawn(async move {
                tokio::time::sleep(now().until(names_end)).await;
                cache.drop_names(dir, Vec::new()).await;
                drop(sender);
            });
            receiver
        });
    }

    /// Holds a lookup back until the queue is read. Otherwise one call could meet a stand-in in each
    /// directory of its path, and the kernel repeats it only once.
    pub(super) async fn await_queue(&self) {
        if let Some(until) = self.earlier_renames.reads_queue_until() {
            // The box keeps the futures of lookups small.
            Box::pin(tokio::time::sleep(now().until(until))).await;
        }
    }
}
