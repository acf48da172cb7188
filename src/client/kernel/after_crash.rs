//! Renames that have begun before this process, whose predecessor has crashed (invariant S13).
//!
//! Such a rename holds a source that this process has never given to the kernel, and the lookup of its
//! target waits in the kernel's queue. It keeps the target's directory locked. So in the directories of
//! the first lookups, any inode may have a former name until the mount has had that directory's lock.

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

/// The directories in which a rename from before the crash may be under way.
#[derive(Default)]
pub(super) struct EarlierRenames {
    /// When the queue has been read. Not set if there was no crash.
    queue_read: OnceLock<Mono>,
    /// Each sender is dropped when the mount has had the directory's lock.
    dirs: Mutex<BTreeMap<InodeId, watch::Receiver<()>>>,
}

impl EarlierRenames {
    /// Must be called before the first request if the predecessor has crashed.
    pub fn expect(&self) {
        if guard!(CRASH_HIDES_SOURCE, true) {
            self.queue_read.get_or_init(|| now() + QUEUE_READ_WITHIN);
        }
    }

    /// The end of the time in which the queue is read, if that lies ahead.
    pub fn reads_queue_until(&self) -> Option<Mono> {
        self.queue_read.get().copied().filter(|until| now() < *until)
    }

    /// The wait for the end of such a rename in this directory; `None` if there is none.
    pub fn end_in(&self, dir: InodeId) -> Option<impl Future<Output = ()> + use<>> {
        self.queue_read.get()?;
        let mut locking = self.dirs.lock().get(&dir).filter(|it| it.has_changed().is_ok())?.clone();
        Some(async move { _ = locking.changed().await })
    }
}

impl Frontend {
    /// Must be called when a lookup in this directory arrives.
    pub(super) fn check_for_earlier_rename(&self, dir: InodeId) {
        if self.earlier_renames.reads_queue_until().is_none() {
            return;
        }

        self.earlier_renames.dirs.lock().entry(dir).or_insert_with(|| {
            let (sender, receiver) = watch::channel(());
            let cache = self.cache.clone();
            self.client.runtime.spawn(async move {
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
