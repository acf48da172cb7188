//! Makes the kernel drop pages of open files and directories that another mount has changed (rule P1).
//!
//! An open compares versions. After that the kernel uses cached pages unchecked, for reads, mappings and listings alike.
//! So it drops them before a notice is acknowledged. A check every [`CHECKED_EVERY`] finds the changes of files for which
//! no notice comes.
//!
//! A drop of a file's attributes or pages is an upset ([`super::races`]), which this file records. A write counts as one
//! itself, so [`super::content`] makes some of its drops directly.

use super::races::Races;
use super::view::KernelView;
use super::{Call, KernelCache};
use crate::client::cache::shares::{Revoke, Revoked};
use crate::client::{Client, Handle, OldPages};
use crate::errno::Errno;
use crate::ids::InodeId;
use crate::seam::{Mutex, now};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Bytes of the smallest pages that a kernel has.
pub(super) const PAGE_BYTES: u64 = 4096;
/// How often the version of each open file with pages is compared with its current one.
const CHECKED_EVERY: Duration = Duration::from_millis(250);
/// The check asks the masters about a file whose cached version is not valid for this long any more.
pub(super) const CHECKED_AHEAD: Duration = Duration::from_millis(500);
/// The pages of a file go if the masters do not confirm its version within this time.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(200);
/// Most files that one check asks about at once.
const CHECKED_AT_ONCE: usize = 256;
/// A drop waits this long for earlier requests. Then it leaves out their pages.
const REQUESTS_WAIT: Duration = Duration::from_millis(100);
/// How long a drop waits for the pages of a write that is not answered yet. The kernel may keep the last of them locked
/// until it has the answer, but only if no program can read that page from the cache.
const WRITTEN_WAIT: Duration = Duration::from_millis(10);
/// A step that must wait for the kernel is tried again this often.
pub(super) const TRIED_EVERY: Duration = Duration::from_millis(1);

/// No page of a file is older than this.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    /// The file's change counter.
    change: u64,
    /// How often this mount had lost written bytes.
    losses: u64,
}

#[derive(Default)]
struct State {
    /// The open files that the kernel may have pages of.
    files: BTreeMap<InodeId, Version>,
    /// Whether the task of the periodic check runs.
    is_checking: bool,
    dirs: BTreeMap<InodeId, Listing>,
}

/// The kernel's cached listing of an open directory.
struct Listing {
    /// The only handle that uses it. With two, an old listing could complete the cache that a newer one has begun to fill.
    handle: u64,
    /// Whether the kernel may have any of it.
    is_cached: bool,
    /// It was dropped since the handle's last request, whose answer the kernel may have added afterwards.
    is_overtaken: bool,
}

/// The open files and directories of one mount that the kernel has pages of.
pub(super) struct OpenPages {
    client: Arc<Client>,
    cache: Arc<dyn KernelCache>,
    view: Arc<KernelView>,
    state: Mutex<State>,
}

/// A read, write or change of size that waits. It ends when this is dropped.
pub(super) struct Waiting<'a> {
    view: &'a KernelView,
    ino: InodeId,
    number: u64,
}

impl Waiting<'_> {
    /// Whether the kernel may get the bytes that a read has found; see [`super::races::Races::end_read`].
    pub fn end_read(&self) -> bool {
        self.view.races(self.ino, |races| races.end_read(self.number)).unwrap_or(true)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.view.races(self.ino, |races| races.end_wait(self.number));
    }
}

/// A drop of a file's attributes or pages. It ends when this is dropped.
struct Upset<'a> {
    view: &'a KernelView,
    ino: InodeId,
    number: Option<u64>,
    /// All pages were dropped in one call.
    is_whole: bool,
}

impl Drop for Upset<'_> {
    fn drop(&mut self) {
        let Some(number) = self.number else { return };
        self.view.races(self.ino, |races| races.end_drop(number, self.is_whole));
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
        let version = self.version(ino);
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

    /// Must be called for each request that may wait while the kernel has locked the pages of these bytes. A write
    /// or a change of size `changes` the file.
    pub fn waits(&self, ino: InodeId, bytes: Range<u64>, changes: bool) -> Waiting<'_> {
        let number = self.view.races(ino, |races| races.waits(bytes, changes, now()));
        Waiting { view: &self.view, ino, number: number.unwrap_or(0) }
    }

    pub fn is_open(&self, ino: InodeId) -> bool {
        let inode = self.client.cache.table.peek(ino);
        inode.is_some_and(|inode| inode.lock().file.as_ref().is_some_and(|file| file.opens.any()))
    }

    fn version(&self, ino: InodeId) -> Version {
        let change = self.client.known_attr(ino).map_or(0, |attr| attr.change);
        Version { change, losses: self.client.losses() }
    }

    /// Whether the client knows of another mount's change or of a loss that the kernel's pages may not show.
    pub fn are_outdated(&self, ino: InodeId) -> bool {
        let Some(old) = self.state.lock().files.get(&ino).copied() else { return false };
        let new = self.version(ino);
        let is_own = || new.losses == old.losses && self.client.is_own_since(ino, old.change);
        crate::guard!(MAPPING_STALE_WITHOUT_NOTICE, new != old && !is_own())
    }

    // ---- upsets ----

    /// [`OpenPages::upset`] if it need not wait. Returns whether it was done.
    pub fn try_upset(&self, ino: InodeId, thread: u32) -> bool {
        let upset =
            |races: &mut Races| (!races.holds_back(now())).then(|| races.upset(thread, now()));
        self.view.races(ino, upset) != Some(None)
    }

    /// Must be called last before a thread gets the answer to a write, a link or an unlink of the file.
    pub async fn upset(&self, ino: InodeId, thread: u32) {
        while !self.try_upset(ino, thread) {
            sleep(TRIED_EVERY).await;
        }
    }

    fn try_begin(&self, ino: InodeId) -> Option<Upset<'_>> {
        let is_open = self.view.has_pages(ino) && self.is_open(ino);
        let begin =
            |races: &mut Races| (!races.is_quiet(now())).then(|| races.begin_drop(is_open, now()));
        let number = match self.view.races(ino, begin) {
            Some(begun) => Some(begun?),
            None => None,
        };
        self.view.attributes_dropped(ino);
        Some(Upset { view: &self.view, ino, number, is_whole: false })
    }

    async fn begin(&self, ino: InodeId) -> Upset<'_> {
        loop {
            if let Some(upset) = self.try_begin(ino) {
                return upset;
            }
            sleep(TRIED_EVERY).await;
        }
    }

    /// Drops the attributes of an inode, unless that must wait. Returns whether it did.
    pub fn try_drop_attributes(&self, ino: InodeId) -> bool {
        self.try_begin(ino).map(|_upset| self.cache.drop_attributes(ino)).is_some()
    }

    /// Drops the attributes of the file that a call opens.
    pub async fn drop_attributes_for(&self, call: Call) {
        self.upset(call.ino, call.caller.thread).await;
        self.cache.drop_attributes(call.ino);
    }

    /// Drops the pages with these bytes.
    pub async fn drop_pages(&self, ino: InodeId, bytes: Range<u64>) {
        self.drop_in(self.begin(ino).await, bytes).await;
    }

    async fn drop_in(&self, mut upset: Upset<'_>, bytes: Range<u64>) {
        let ino = upset.ino;
        upset.is_whole = bytes == (0..u64::MAX);
        self.view.races(ino, |races| races.empties(now()));
        self.cache.drop_pages(ino, bytes).await;
        self.view.races(ino, |races| races.empties(now()));
    }

    /// Drops the pages with these bytes, of which a write that is not answered yet may have locked one. Returns
    /// `false` if the drop still waits for a page; the kernel then has the later ones too.
    pub async fn drop_written(&self, ino: InodeId, bytes: Range<u64>) -> bool {
        let dropping = self.client.runtime.spawn(self.cache.drop_pages(ino, bytes));
        timeout(WRITTEN_WAIT, dropping).await.is_ok()
    }

    /// Gives the kernel a size by storing the file's last byte. A write may have replaced that, so its page goes again.
    /// Only drops the attributes if the file has become shorter, if the kernel has a page with an earlier end, or if it
    /// `may_append` at that end.
    pub async fn store_last(
        &self,
        ino: InodeId,
        size: u64,
        last: u8,
        may_append: impl Fn() -> bool,
    ) {
        let upset = self.begin(ino).await;
        // From now on a read that finds an earlier end waits for this upset.
        self.view.races(ino, |races| races.stores(size));
        let is_cut = self.client.known_attr(ino).is_none_or(|attr| attr.size < size);
        if is_cut || may_append() || self.view.outdated_tail(ino, size).is_some() {
            return self.cache.drop_attributes(ino);
        }
        self.cache.store(ino, size - 1, last).await;
        drop(upset);
        self.drop_pages(ino, size - 1..size).await;
        self.view.races(ino, |races| races.stored(size));
    }

    /// Drops the attributes and all pages of a file. This never waits long for a request: a thread that waits for a
    /// locked page cannot be killed, and the other pages must go meanwhile.
    pub async fn drop_all(&self, ino: InodeId) {
        let began = now();
        while self.view.races(ino, |races| races.has_waiting(began)) == Some(true)
            && now().since(began) < REQUESTS_WAIT
        {
            sleep(TRIED_EVERY).await;
        }
        let upset = self.begin(ino).await;
        self.state.lock().files.remove(&ino);
        let tail = self.view.outdated_tail(ino, u64::MAX);
        let skipped = self.view.races(ino, Races::skip_waiting).unwrap_or_default();
        crate::maybe!(!skipped.is_empty(), "drop leaves out the pages of a waiting request");
        let (mut from, mut gaps) = (0, Vec::new());
        for (bytes, _) in &skipped {
            gaps.push(from..bytes.start - bytes.start % PAGE_BYTES);
            from = from.max(bytes.end.next_multiple_of(PAGE_BYTES));
        }
        self.drop_in(upset, from..u64::MAX).await;
        for gap in gaps.into_iter().filter(|gap| !gap.is_empty()) {
            self.drop_pages(ino, gap).await;
        }
        for (written, _) in skipped.into_iter().filter(|(_, is_write)| *is_write) {
            let _upset = self.begin(ino).await;
            self.drop_written(ino, written).await;
        }
        tail.into_iter().for_each(|tail| self.view.tail_dropped(ino, tail));
    }

    /// Drops pages that may show bytes which a truncation has cut off.
    pub async fn drop_old(self: Arc<Self>, old: OldPages) {
        sleep(old.after).await;
        self.drop_all(old.inode).await;
    }

    /// Drops the pages of a file if another mount has changed it, or if the client cannot tell.
    async fn check(&self, ino: InodeId) {
        let inode = self.client.cache.table.get_or_new(ino);
        let is_known = |ahead| inode.lock().knows_content(now() + ahead);
        let is_sure = is_known(CHECKED_AHEAD)
            || match timeout(CONFIRMED_WITHIN, self.client.loader.getattr_nearest(ino)).await {
                Ok(Ok(_)) => is_known(Duration::ZERO) || !self.client.cache.shares.are_offered(),
                // A file that the masters no longer have does not change any more.
                Ok(Err(errno)) => errno == Errno::ESTALE,
                Err(_) => false,
            };
        if crate::guard!(UNCONFIRMED_PAGES_KEPT, !is_sure) || self.are_outdated(ino) {
            crate::mark!("pages dropped without a notice");
            self.drop_all(ino).await;
        }
    }

    /// Checks all open files with pages, and forgets the closed ones.
    async fn check_all(self: Arc<Self>) {
        let mut files = self.state.lock().files.clone();
        files.retain(|ino, version| {
            if self.is_open(*ino) {
                return true;
            }
            // The next open compares versions. One that comes at this moment must not lose its entry.
            self.starts_anew(*ino);
            if self.is_open(*ino) {
                self.state.lock().files.insert(*ino, *version);
            }
            false
        });
        let files = futures_util::stream::iter(files.into_keys());
        files.for_each_concurrent(CHECKED_AT_ONCE, |ino| self.check(ino)).await;
    }

    // ---- directories ----

    /// Lets a new handle of a directory use the kernel's cached listing, unless another one does.
    pub fn open_listing(&self, dir: InodeId, handle: u64) -> bool {
        let new = Listing { handle, is_cached: true, is_overtaken: false };
        self.state.lock().dirs.entry(dir).or_insert(new).handle == handle
    }

    /// The kernel gets entries through this handle. Returns whether it caches them.
    pub fn lists(&self, dir: InodeId, handle: u64) -> bool {
        let mut state = self.state.lock();
        let listing = state.dirs.get_mut(&dir).filter(|listing| listing.handle == handle);
        listing.map(|listing| listing.is_cached = true).is_some()
    }

    /// Whether [`OpenPages::drop_overtaken`] has work to do.
    pub fn is_overtaken(&self, call: Call) -> bool {
        let state = self.state.lock();
        let listing =
            state.dirs.get(&call.ino).filter(|listing| call.handle == Some(Handle(listing.handle)));
        crate::guard!(LATE_ENTRIES_STAY_LISTED, listing.is_some_and(|listing| listing.is_overtaken))
    }

    /// Must be called before the handle gets more entries. The kernel uses its cache only when an answer has completed it.
    pub async fn drop_overtaken(&self, call: Call) {
        let dir = call.ino;
        if self.is_overtaken(call) {
            self.state.lock().dirs.entry(dir).and_modify(|listing| listing.is_overtaken = false);
            self.view.attributes_dropped(dir);
            self.cache.drop_pages(dir, 0..u64::MAX).await;
        }
    }

    /// The handle uses the cached listing no more.
    pub fn close_listing(&self, dir: InodeId, handle: u64) {
        let dirs = &mut self.state.lock().dirs;
        if dirs.get(&dir).is_some_and(|listing| listing.handle == handle) {
            dirs.remove(&dir);
        }
    }

    /// Whether the listing must be dropped. `is_locked` says that the kernel has applied all answers.
    fn take_listing(&self, dir: InodeId, is_locked: bool) -> bool {
        self.state.lock().dirs.get_mut(&dir).is_some_and(|listing| {
            listing.is_overtaken |= listing.is_cached && !is_locked;
            std::mem::take(&mut listing.is_cached)
        })
    }

    /// Must be called before this mount changes a directory. The kernel notices that only at the start of a listing.
    pub async fn drop_listing(&self, dir: InodeId) {
        if self.take_listing(dir, true) {
            self.view.attributes_dropped(dir);
            self.cache.drop_pages(dir, 0..u64::MAX).await;
        }
    }
}

/// Checks the open files with pages until there are none.
async fn check_regularly(pages: Weak<OpenPages>) {
    loop {
        sleep(CHECKED_EVERY).await;
        let Some(pages) = pages.upgrade() else { return };
        pages.clone().check_all().await;
        let mut state = pages.state.lock();
        state.is_checking = !state.files.is_empty();
        if !state.is_checking {
            return;
        }
    }
}

impl Revoke for OpenPages {
    /// If all shares end, files keep their pages if the masters confirm their versions. Otherwise each election would
    /// empty the page cache.
    fn revoke(self: Arc<Self>, what: Revoked<'_>) -> Option<BoxFuture<'static, ()>> {
        let mut changed: Vec<InodeId> = match what {
            Revoked::Changed(notices) => notices.iter().map(|one| InodeId(one.inode)).collect(),
            Revoked::All => self.state.lock().dirs.keys().copied().collect(),
        };
        changed.sort_unstable();
        changed.dedup();
        let mut drops = Vec::new();
        if matches!(what, Revoked::All) && !self.state.lock().files.is_empty() {
            drops.push(self.clone().check_all().boxed());
        }
        for ino in changed {
            if crate::guard!(NOTICE_LEAVES_PAGES, self.view.has_pages(ino)) && self.is_open(ino) {
                let pages = self.clone();
                drops.push(async move { pages.drop_all(ino).await }.boxed());
            } else if self.take_listing(ino, false) {
                self.view.attributes_dropped(ino);
                drops.push(self.cache.drop_pages(ino, 0..u64::MAX));
            }
        }
        (!drops.is_empty()).then(|| join_all(drops).map(drop).boxed())
    }
}
