//! Keeps the kernel from counting the removal of a name twice. It lowers a file's link count by
//! itself when the removing thread gets its answer. If other answers had lowered that count before,
//! link(2) would take a file with one name for one with none.

use super::Files;
use crate::cache::truncated_tail::APPLIED_AFTER;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::{guard, mark};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::watch;

/// The files of which the kernel has yet to count a removal, each with its former link count.
/// The sender tells whether the removal has been answered, and other answers wait for its end.
pub(super) type Uncounted = BTreeMap<InodeId, (u32, watch::Sender<bool>)>;

/// A removal whose answer is sent after this is dropped.
pub struct Unlinking(Arc<Files>, InodeId, watch::Receiver<bool>);

impl Drop for Unlinking {
    fn drop(&mut self) {
        let files = self.0.clone();
        let ino = self.1;
        let own = self.2.clone();
        // The kernel counts the removal on a stand-in, if it has got one for the name.
        if guard!(STAND_IN_COUNTS_REMOVAL, true) {
            files.cache.drop_attributes(ino);
        }
        if let Some((_, answered)) =
            files.uncounted.lock().get(&ino).filter(|_| own.has_changed().is_ok())
        {
            answered.send_replace(true);
        }
        self.0.client.runtime.spawn(async move {
            // The kernel keeps the file locked until it has counted.
            files.cache.drop_names(ino, Vec::new()).await;
            let mut all = files.uncounted.lock();
            own.has_changed().is_ok().then(|| all.remove(&ino));
        });
    }
}

fn has_several_names(attr: &Attr) -> bool {
    attr.nlink > 1 && attr.kind() != FileKind::Directory
}

impl Files {
    /// Must be called before this name is removed or replaced.
    pub async fn unlinking(self: &Arc<Self>, dir: InodeId, name: &[u8]) -> Option<Unlinking> {
        let cache = &self.client.cache;
        let has_shown_links = self.has_shown_links.load(Ordering::Relaxed);
        let attr = match cache.hint(dir, name).and_then(|inode| inode.lock().attr) {
            Some(attr) => attr,
            None if !guard!(FORGOTTEN_NAME_COUNTS_TWICE, has_shown_links) => return None,
            None if cache.was_absent(dir, name) => return None,
            // The kernel may remember a name for longer than the client's cache does.
            None => {
                mark!("removed name looked up again");
                Box::pin(self.client.lookup(dir, name)).await.ok()?
            }
        };
        guard!(REMOVAL_COUNTS_TWICE, has_several_names(&attr)).then(|| {
            let (sender, own) = watch::channel(false);
            self.uncounted.lock().insert(InodeId(attr.inode), (attr.nlink, sender));
            Unlinking(self.clone(), InodeId(attr.inode), own)
        })
    }

    /// A request has come for which the kernel has locked the file, so it has counted earlier
    /// removals.
    pub fn has_counted(&self, ino: InodeId) {
        self.uncounted.lock().remove(&ino);
    }

    /// The removal that these attributes show, and that the kernel has yet to count. All attributes
    /// pass here before the kernel gets them.
    pub(super) fn uncounted_in(&self, attr: &Attr) -> Option<watch::Receiver<bool>> {
        if has_several_names(attr) {
            self.has_shown_links.store(true, Ordering::Relaxed);
        }
        let all = self.uncounted.lock();
        all.get(&InodeId(attr.inode)).filter(|it| attr.nlink < it.0).map(|it| it.1.subscribe())
    }

    /// Waits for that count, and then takes the newest attributes.
    pub(super) async fn await_count(&self, attr: &mut Attr) {
        while let Some(mut removal) = self.uncounted_in(attr) {
            // Until its answer the removal holds the file's lock, so this request does not.
            if guard!(SLOW_REMOVAL_COUNTS_TWICE, true) {
                let _ = removal.wait_for(|is_answered| *is_answered).await;
            }
            // Afterwards this request may hold the lock, so the wait is short.
            let counted = async { while removal.changed().await.is_ok() {} };
            let is_late = tokio::time::timeout(APPLIED_AFTER, counted).await.is_err();
            *attr = self.client.known_attr(InodeId(attr.inode)).unwrap_or(*attr);
            if is_late {
                return;
            }
        }
    }
}
