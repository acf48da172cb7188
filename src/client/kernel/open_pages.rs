//! Makes the kernel drop pages of open files and directories that another mount has changed.
//!
//! read(2) checks a file's attributes first, and an open compares versions. But mappings, sendfile(2) and splice(2) use
//! cached pages unchecked, and so does a listing that has begun. So the kernel drops them before a notice is
//! acknowledged. A check every [`CHECKED_EVERY`] finds the changes of files for which no notice comes.
//!
//! A drop makes the kernel ignore the attributes in all answers that it has not applied yet. A read that has asked for
//! them would go on with the old size. So a drop waits until the kernel has applied a new size.

use super::KernelCache;
use super::view::KernelView;
use crate::client::cache::shares::{Revoke, Revoked};
use crate::client::{Client, OldPages};
use crate::ids::InodeId;
use crate::seam::{Mono, Mutex, now};
use futures_util::future::{BoxFuture, FutureExt, join_all};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often the version of each open file with pages is compared with its current one.
const CHECKED_EVERY: Duration = Duration::from_millis(250);
/// Longest wait until pages can be dropped. After that, a notice leaves them to the periodic check.
const DROP_WAITS_MAX: Duration = Duration::from_millis(500);
/// A drop is tried again this often.
const TRIED_EVERY: Duration = Duration::from_millis(1);

#[derive(Default)]
struct State {
    /// The open files that the kernel may have pages of. No page is older than this version.
    files: BTreeMap<InodeId, u64>,
    /// Whether the task of the periodic check runs.
    is_checking: bool,
    /// Requests that wait, each with its file and its beginning. The kernel may have locked pages for them.
    waiting: Vec<(InodeId, Mono)>,
    /// For a directory, the only handle that uses the kernel's cached listing, and whether the kernel may have one.
    /// With two such handles, an old listing could complete the cache that a newer one has begun to fill.
    dirs: BTreeMap<InodeId, (u64, bool)>,
}

/// The open files and directories of one mount that the kernel has pages of.
pub(super) struct OpenPages {
    client: Arc<Client>,
    cache: Arc<dyn KernelCache>,
    view: Arc<KernelView>,
    state: Mutex<State>,
}

/// A request about a file's content or attributes that waits. It ends when this is dropped.
pub(super) struct Waiting<'a>(&'a OpenPages, (InodeId, Mono));

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let waiting = &mut self.0.state.lock().waiting;
        waiting.iter().position(|request| *request == self.1).map(|at| waiting.swap_remove(at));
    }
}

impl OpenPages {
    pub fn new(
        client: Arc<Client>,
        cache: Arc<dyn KernelCache>,
        view: Arc<KernelView>,
    ) -> Arc<OpenPages> {
        let pages = Arc::new(OpenPages { client, cache, view, state: Mutex::default() });
        pages.client.cache.shares.add_above(Arc::<OpenPages>::downgrade(&pages));
        pages
    }

    // ---- files ----

    /// Must be called before the client looks up bytes for the kernel's pages, and when an open keeps old pages.
    pub fn fills(self: &Arc<OpenPages>, ino: InodeId) {
        if self.state.lock().files.contains_key(&ino) {
            return;
        }
        let version = self.client.known_attr(ino).map_or(0, |attr| attr.change);
        let mut state = self.state.lock();
        state.files.entry(ino).or_insert(version);
        if !std::mem::replace(&mut state.is_checking, true) {
            self.client.runtime.spawn(check_regularly(Arc::downgrade(self)));
        }
    }

    /// The kernel drops the pages of a file that only one descriptor has open.
    pub fn starts_anew(&self, ino: InodeId) {
        self.state.lock().files.remove(&ino);
    }

    /// Must be called for each read, write and request for attributes that may wait.
    pub fn waits(&self, ino: InodeId) -> Waiting<'_> {
        let request = (ino, now());
        self.state.lock().waiting.push(request);
        Waiting(self, request)
    }

    fn is_open(&self, ino: InodeId) -> bool {
        let inode = self.client.cache.table.peek(ino);
        inode.is_some_and(|inode| inode.lock().file.as_ref().is_some_and(|file| file.opens.any()))
    }

    /// Whether the kernel has applied the file's size, and no request waits that began until `until`. A thread that
    /// waits for a locked page cannot be killed, and would keep this process from ending.
    fn may_drop(&self, ino: InodeId, until: Mono) -> bool {
        let waits =
            self.state.lock().waiting.iter().any(|(of, since)| *of == ino && *since <= until);
        !waits && !crate::guard!(DROP_HIDES_NEW_SIZE, self.view.is_resizing(ino))
    }

    /// Drops pages that may show bytes which a truncation has cut off.
    pub async fn drop_old(self: Arc<Self>, old: OldPages) {
        tokio::time::sleep(old.after).await;
        let until = now() + DROP_WAITS_MAX;
        while !self.may_drop(old.inode, Mono(u64::MAX)) && now() < until {
            tokio::time::sleep(TRIED_EVERY).await;
        }
        self.cache.drop_pages(old.inode, old.from..u64::MAX).await;
    }

    /// Drops the pages of a file if [`OpenPages::may_drop`] allows it. Returns whether it did.
    async fn try_drop(&self, ino: InodeId, until: Mono) -> bool {
        if !self.may_drop(ino, until) {
            return false;
        }
        self.state.lock().files.remove(&ino);
        let tail = self.view.outdated_tail(ino, u64::MAX);
        self.view.attributes_dropped(ino);
        self.cache.drop_pages(ino, 0..u64::MAX).await;
        tail.into_iter().for_each(|tail| self.view.tail_dropped(ino, tail));
        true
    }

    /// Drops the pages of a file for a notice. `size` is the file's size before the change.
    async fn drop_for_notice(self: Arc<Self>, ino: InodeId, size: Option<u64>) {
        let noticed = now();
        // A read that begins from now on may miss this change, but not an earlier one.
        let until = if size == self.view.size(ino) { noticed } else { Mono(u64::MAX) };
        while !self.try_drop(ino, until).await && now().since(noticed) < DROP_WAITS_MAX {
            tokio::time::sleep(TRIED_EVERY).await;
        }
    }

    /// Drops the pages of a file if another mount has changed it since this version.
    async fn check(&self, ino: InodeId, version: u64) {
        let Ok(attr) = self.client.getattr(ino).await else { return };
        let is_outdated = attr.change != version && !self.client.is_own_since(ino, version);
        if !crate::guard!(MAPPING_STALE_WITHOUT_NOTICE, is_outdated) {
            if let Some(known) = self.state.lock().files.get_mut(&ino) {
                *known = if *known == version { attr.change } else { *known };
            }
        } else if self.state.lock().files.get(&ino) == Some(&version) {
            crate::mark!("outdated pages found without a notice");
            self.try_drop(ino, Mono(u64::MAX)).await;
        }
    }

    // ---- directories ----

    /// Lets a new handle of a directory use the kernel's cached listing, unless another one does.
    pub fn open_listing(&self, dir: InodeId, handle: u64) -> bool {
        self.state.lock().dirs.entry(dir).or_insert((handle, true)).0 == handle
    }

    /// The kernel gets entries through this handle. Returns whether it caches them.
    pub fn lists(&self, dir: InodeId, handle: u64) -> bool {
        let mut state = self.state.lock();
        let caching = state.dirs.get_mut(&dir).filter(|(caching, _)| *caching == handle);
        caching.map(|(_, is_cached)| *is_cached = true).is_some()
    }

    /// The handle uses the cached listing no more.
    pub fn close_listing(&self, dir: InodeId, handle: u64) {
        let dirs = &mut self.state.lock().dirs;
        if dirs.get(&dir).is_some_and(|(caching, _)| *caching == handle) {
            dirs.remove(&dir);
        }
    }

    fn take_listing(&self, dir: InodeId) -> bool {
        let mut state = self.state.lock();
        state.dirs.get_mut(&dir).is_some_and(|(_, is_cached)| std::mem::take(is_cached))
    }

    /// Must be called before this mount changes a directory. The kernel notices that only at the start of a listing.
    pub async fn drop_listing(&self, dir: InodeId) {
        if self.take_listing(dir) {
            self.view.attributes_dropped(dir);
            self.cache.drop_pages(dir, 0..u64::MAX).await;
        }
    }
}

/// Checks the open files with pages until there are none.
async fn check_regularly(pages: Weak<OpenPages>) {
    loop {
        tokio::time::sleep(CHECKED_EVERY).await;
        let Some(pages) = pages.upgrade() else { return };
        let files = pages.state.lock().files.clone();
        for (ino, version) in files {
            if pages.is_open(ino) {
                pages.check(ino, version).await;
                continue;
            }
            // The next open compares versions. One that comes at this moment must not lose its entry.
            pages.starts_anew(ino);
            if pages.is_open(ino) {
                pages.state.lock().files.insert(ino, version);
            }
        }
        let mut state = pages.state.lock();
        state.is_checking = !state.files.is_empty();
        if !state.is_checking {
            return;
        }
    }
}

impl Revoke for OpenPages {
    /// If all shares end, files keep their pages until the periodic check finds a change. Otherwise each election would
    /// empty the page cache.
    fn revoke(self: Arc<Self>, what: Revoked<'_>) -> Option<BoxFuture<'static, ()>> {
        let mut changed: Vec<InodeId> = match what {
            Revoked::Changed(notices) => notices.iter().map(|one| InodeId(one.inode)).collect(),
            Revoked::All => self.state.lock().dirs.keys().copied().collect(),
        };
        changed.sort_unstable();
        changed.dedup();
        let mut drops = Vec::new();
        for ino in changed {
            let has_pages = self.state.lock().files.contains_key(&ino);
            if crate::guard!(NOTICE_LEAVES_PAGES, has_pages) && self.is_open(ino) {
                let size = self.client.known_attr(ino).map(|attr| attr.size);
                drops.push(self.clone().drop_for_notice(ino, size).boxed());
            } else if self.take_listing(ino) {
                self.view.attributes_dropped(ino);
                drops.push(self.cache.drop_pages(ino, 0..u64::MAX));
            }
        }
        (!drops.is_empty()).then(|| join_all(drops).map(drop).boxed())
    }
}
