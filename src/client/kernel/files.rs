//! Keeps the kernel's size and pages of open files up to date (invariants P). [`super::file`] has
//! the rule and its terms.
//!
//! A refresh comes before the mount acknowledges a notice, and before an open, a lock or attributes
//! show another mount's change. A check every [`CHECKED_EVERY`] finds the changes for which no
//! notice comes. The times here only bound waits.

mod unlinking;

use super::KernelCache;
use super::file::{FileState, Fills, PAGE_BYTES, Present, Version, Wait};
use super::view::KernelView;
use crate::cache::file::Opens;
use crate::cache::shares::{Revoke, Revoked};
use crate::cache::validity::Fact;
use crate::{Client, Handle};
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use futures_util::stream::FuturesUnordered;
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::seam::{Mutex, now};
use mooseng_core::{guard, mark, maybe, shrunk};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// How often the mount checks its open files. The masters have as long to confirm a version.
const CHECKED_EVERY: Duration = Duration::from_millis(250);
/// The check asks the masters about a file whose cached version is not valid for this long any
/// more.
pub(super) const CHECKED_AHEAD: Duration = CHECKED_EVERY.saturating_mul(2);
/// Longest wait for the size after a notice, and for the kernel to take a size. The leader gives a
/// notice up after 2.5 s.
const SIZE_WITHIN: Duration = Duration::from_secs(1);
/// Longest wait for a page or an inode that the kernel has locked for another request.
const LOCKED_WITHIN: Duration = Duration::from_millis(100);
/// Longest wait for a lock that the waiting request itself may hold.
const OWN_LOCK_WITHIN: Duration = Duration::from_millis(10);
/// A step that must wait for the kernel is tried again this often.
pub(super) const TRIED_EVERY: Duration = Duration::from_millis(1);
/// Most files that one check asks about at once.
const CHECKED_AT_ONCE: usize = 256;
/// Most stat calls of one probe, and most queries for one version.
const CALLS_MAX: usize = 4;

/// The open files of one mount.
pub(super) struct Files {
    client: Arc<Client>,
    cache: Arc<dyn KernelCache>,
    view: Arc<KernelView>,
    /// See [`super::Frontend::allow_direct_io`].
    pub direct_io: AtomicBool,
    /// Notified when a refresh or a probe ends, and when a request begins or ends to wait.
    changed: Notify,
    /// Each step that may wait for a request of the kernel has a reference.
    expecting: Arc<()>,
    uncounted: Mutex<unlinking::Uncounted>,
    /// Whether the kernel may know a file with several names.
    has_shown_links: AtomicBool,
}

/// Changes the record of a file when it is dropped, so that a task which is cancelled leaves no
/// mark behind.
pub(super) struct Until<'a, F: FnMut(&mut FileState)>(&'a Files, InodeId, F);

impl<F: FnMut(&mut FileState)> Drop for Until<'_, F> {
    fn drop(&mut self) {
        self.0.with(self.1, &mut self.2);
        self.0.changed.notify_waiters();
    }
}

impl Files {
    pub fn new(
        client: Arc<Client>,
        cache: Arc<dyn KernelCache>,
        view: Arc<KernelView>,
    ) -> Arc<Files> {
        let (direct_io, changed, expecting, uncounted, has_shown_links) = Default::default();
        let files = Arc::new(Files {
            client,
            cache,
            view,
            direct_io,
            changed,
            expecting,
            uncounted,
            has_shown_links,
        });
        files.client.cache.shares.add_above(Arc::<Files>::downgrade(&files));
        let weak = Arc::downgrade(&files);
        files.client.runtime.spawn(mooseng_core::seam::keep_running("open files", move || {
            check_regularly(weak.clone())
        }));
        files
    }

    /// Calls `act` on the record of a file; `None` if the kernel has neither a descriptor nor a
    /// page of it.
    pub fn with<T>(&self, ino: InodeId, act: impl FnOnce(&mut FileState) -> T) -> Option<T> {
        self.view.file(ino, act)
    }

    pub fn is(&self, ino: InodeId, test: impl FnOnce(&mut FileState) -> bool) -> bool {
        self.with(ino, test) == Some(true)
    }

    /// Waits until the record passes the test, or is gone.
    pub async fn until(&self, ino: InodeId, mut test: impl FnMut(&mut FileState) -> bool) {
        loop {
            let changed = self.changed.notified();
            if self.with(ino, &mut test) != Some(false) {
                return;
            }
            changed.await;
        }
    }

    /// Must be called for each request that may wait while the kernel has locked the inode, or the
    /// pages of these bytes.
    pub fn waits(
        &self,
        ino: InodeId,
        kind: Wait,
        bytes: Range<u64>,
    ) -> (u64, Until<'_, impl FnMut(&mut FileState)>) {
        let number = self.with(ino, |file| file.waits(kind, bytes)).unwrap_or(0);
        self.changed.notify_waiters();
        (number, Until(self, ino, move |file: &mut FileState| file.end_wait(number)))
    }

    pub fn opens(&self, ino: InodeId) -> Opens {
        let Some(inode) = self.client.cache.table.peek(ino) else { return Opens::default() };
        let state = inode.lock();
        state.file.as_ref().map(|file| file.opens).unwrap_or_default()
    }

    pub fn present(&self, ino: InodeId) -> Present {
        let losses = self.client.losses();
        let Some(inode) = self.client.cache.table.peek(ino) else { return Present::default() };
        let state = inode.lock();
        let version = Version { change: state.attr.map_or(0, |attr| attr.change), losses };
        let own = state.file.as_ref().map_or((1, 0), |file| file.extents.own_changes());
        Present { version, size: state.size(), own }
    }

    fn is_open_file(&self, ino: InodeId) -> bool {
        let is_file = |attr: Attr| attr.kind() == FileKind::Regular;
        self.opens(ino).any() && self.client.known_attr(ino).is_some_and(is_file)
    }

    // ---- what calls for a refresh ----

    /// A descriptor is opened. Returns whether the kernel keeps its pages.
    pub async fn open(&self, ino: InodeId, handle: Handle) -> bool {
        let is_unknown = self.client.content_version(ino).is_none();
        if is_unknown && self.client.cache.shares.are_offered() {
            // Another mount's change has overtaken the open and ended the share, so no notice would
            // bring the size.
            Box::pin(self.confirm(ino, Duration::ZERO, SIZE_WITHIN)).await;
        }
        let now = self.present(ino);
        let is_alone = self.opens(ino).count() == 1;
        let (is_old, drops, is_short, is_inherited) = self.view.open_file(ino, &now, |file| {
            let is_old = is_unknown || file.is_outdated(&now);
            let drops = file.opens(handle, &now, is_old, is_alone);
            (is_old, drops, file.is_shared() && file.bounds().0 < now.size, file.has_inherited())
        });
        if drops && is_old {
            self.cache.drop_attributes(ino);
        }
        let must_drop = !drops && (is_old || is_inherited);
        if must_drop || is_short {
            self.refresh(ino, must_drop).await;
        }
        !drops
    }

    /// Before a successor's first truncation of a file: waits for a share or a notice, without
    /// which it would take the kernel's own truncation for a program's (invariant P4). Returns
    /// whether it has waited.
    pub async fn regain_share(&self, ino: InodeId) -> bool {
        let is_first = self.is(ino, |file| file.is_taken_over);
        if is_first {
            Box::pin(self.confirm(ino, Duration::ZERO, SIZE_WITHIN)).await;
            self.with(ino, |file| file.is_taken_over = false);
        }
        is_first
    }

    /// A program has got a lock through this handle.
    pub async fn lock(&self, ino: InodeId, handle: Handle) {
        let is_unknown = self.client.content_version(ino).is_none();
        let now = self.present(ino);
        let is_behind = |file: &mut FileState| {
            file.sees(handle);
            file.is_behind(&now)
        };
        if guard!(LOCK_KEEPS_STALE_CACHE, self.is(ino, is_behind) || is_unknown) {
            self.refresh(ino, is_unknown).await;
        }
    }

    /// Whether the kernel may have another version or size of the file than the client.
    pub fn is_behind(&self, ino: InodeId) -> bool {
        self.is(ino, |file| file.is_behind(&self.present(ino)))
    }

    /// Whether these attributes must wait for [`Files::make_way`].
    pub fn is_too_early(&self, attr: &Attr) -> bool {
        self.outdates_pages(attr) || self.uncounted_in(attr).is_some()
    }

    /// Whether the kernel must drop pages before it gets these attributes.
    fn outdates_pages(&self, attr: &Attr) -> bool {
        let ino = InodeId(attr.inode);
        self.is(ino, |file| {
            let opens = self.opens(ino);
            // tar takes a file without blocks for one hole, so the pages of a mapping must be
            // written back (invariant P5).
            let may_hide = attr.allocated == 0 && attr.size > 0 && opens.any_mapper();
            opens.any()
                && (file.is_outdated(&self.present(ino))
                    || file.tail_below(attr.size).is_some()
                    || guard!(MAPPED_FILE_HAS_NO_BLOCKS, may_hide && file.has_pages_from(0)))
        })
    }

    /// Must be called before the kernel gets attributes. If this waits, they become the newest.
    pub async fn make_way(&self, attr: Option<&mut Attr>) {
        let Some(attr) = attr else { return };
        if self.uncounted_in(attr).is_some() {
            // The box keeps the futures of all requests small.
            Box::pin(self.await_count(attr)).await;
        }
        if self.outdates_pages(attr) {
            self.refresh_for(attr, attr.allocated == 0).await;
        }
    }

    /// Refreshes the file of these attributes, and replaces them by those that the kernel may get
    /// afterwards.
    pub async fn refresh_for(&self, attr: &mut Attr, must_drop: bool) {
        let ino = InodeId(attr.inode);
        *attr = self.refresh(ino, must_drop).await.unwrap_or(*attr);
        *attr =
            self.client.known_attr(ino).filter(|new| !self.outdates_pages(new)).unwrap_or(*attr);
    }

    /// Refreshes an open file if another mount has changed it, or if the client cannot tell.
    async fn check(&self, ino: InodeId) {
        let is_sure = self.confirm(ino, CHECKED_AHEAD, CHECKED_EVERY).await;
        let must_drop = guard!(UNCONFIRMED_PAGES_KEPT, !is_sure);
        if must_drop || guard!(MAPPING_STALE_WITHOUT_NOTICE, self.is_behind(ino)) {
            mark!("pages dropped without a notice");
            self.refresh(ino, must_drop).await;
        }
    }

    async fn check_all(self: Arc<Self>) {
        let open = futures_util::stream::iter(self.client.handles.inodes());
        open.for_each_concurrent(shrunk!(CHECKED_AT_ONCE), |inode| self.check(inode.id)).await;
    }

    /// Whether the client knows the file's version for the time `ahead`, or gets it `within` a
    /// time. The answer also brings the share by which the next change is noticed.
    async fn confirm(&self, ino: InodeId, ahead: Duration, within: Duration) -> bool {
        let inode = self.client.cache.table.get_or_new(ino);
        let shares = &self.client.cache.shares;
        let is_known = |ahead| inode.lock().reasons(Fact::Content).is_valid(now() + ahead);
        let asks = async {
            // The leader grants no share of a file that has changed while it answered.
            for _ in 0..CALLS_MAX {
                match self.client.loader.getattr_nearest(ino).await {
                    Ok(_) if is_known(Duration::ZERO) || !shares.are_offered() => return true,
                    Ok(_) if !shares.have_lapsed() => {}
                    // The shares of a successor begin with the answer to its first Watch.
                    Ok(_)
                        if guard!(SUCCESSOR_DROPS_PAGES_BEFORE_WATCH, !shares.are_granted())
                            && self.is(ino, |file| file.is_taken_over) =>
                    {
                        while shares.have_lapsed() {
                            sleep(TRIED_EVERY).await;
                        }
                    }
                    // A file that the masters no longer have does not change any more.
                    found => return found == Err(Errno::ESTALE),
                }
            }
            false
        };
        is_known(ahead) || timeout(within, asks).await == Ok(true)
    }

    // ---- the refresh ----

    /// Brings the kernel's pages and size up to what the client knows. With `must_drop` the pages
    /// go in any case. Returns the attributes that they fit.
    pub fn refresh(&self, ino: InodeId, must_drop: bool) -> BoxFuture<'_, Option<Attr>> {
        // A lone mount never refreshes, and the futures of most requests would be larger by this
        // one.
        self.refresh_in_turn(ino, must_drop).boxed()
    }

    async fn refresh_in_turn(&self, ino: InodeId, must_drop: bool) -> Option<Attr> {
        self.until(ino, |file| !std::mem::replace(&mut file.is_refreshing, true)).await;
        let _turn = Until(self, ino, |file: &mut FileState| file.is_refreshing = false);
        let now = self.present(ino);
        let attr = self.client.known_attr(ino);
        let is_outdated = self.with(ino, |file| {
            let is_outdated = file.is_outdated(&now);
            is_outdated.then(|| file.share());
            is_outdated
        })?;
        if is_outdated || must_drop {
            self.drop_all(ino).await;
        }
        let size = attr.map_or(now.size, |attr| attr.size);
        self.drop_tail(ino, size).await;
        // The answer to a change of size brings the size, and the kernel takes no other one
        // meanwhile.
        if self.is(ino, |file| file.is_shared() && !file.has_waiting(Wait::Resize)) {
            self.raise(ino, size).await;
            self.lower(ino).await;
            // The kernel's truncation to a former size may be on its way, and must find that size
            // on record (invariant P4).
            let may_truncate =
                self.opens(ino).any_writer() && self.is(ino, |it| it.has_former_size());
            if guard!(FORMER_SIZE_FORGOTTEN_EARLY, may_truncate) {
                self.await_answers(ino).await;
            }
            self.with(ino, FileState::forget_former_sizes);
        }
        self.with(ino, |file| file.refreshed(now.version));
        attr
    }

    async fn raise(&self, ino: InodeId, size: u64) {
        let is_appended =
            !self.direct_io.load(Ordering::Relaxed) && self.opens(ino).any_page_appender();
        let is_appended = is_appended || self.is(ino, |file| file.has_paged_appends);
        let size = size.min(self.present(ino).size);
        if guard!(RAISE_SHOWS_APPEND_AT_OLD_END, is_appended) {
            // The kernel may have chosen the old end for an append, and a larger size would show
            // the record there. It ignores a probe during such an append.
            if self.is(ino, |file| file.bounds().0 < size) {
                let found = timeout(LOCKED_WITHIN, self.ask_size(ino)).await.ok().flatten();
                self.with(ino, |file| file.raised(found.unwrap_or(0).min(size)));
            }
        } else if guard!(DROP_HIDES_NEW_SIZE, size > 0) {
            if self.is(ino, |file| std::mem::take(&mut file.shown.is_resizing)) {
                self.await_answers(ino).await;
            }
            self.with(ino, |file| file.raises(size));
            // The kernel takes the size before it waits for the last page.
            self.wait_for(self.cache.raise_size(ino, size), LOCKED_WITHIN).await;
            let size = size.min(self.present(ino).size);
            self.with(ino, |file| file.raised(size));
        }
    }

    /// Probes until the kernel's size is not above the client's. Gives up if the mount cannot reach
    /// its mount point, or if writes that extend the file keep the kernel from taking a size, and
    /// then returns `false`.
    pub async fn lower(&self, ino: InodeId) -> bool {
        let is_longer = || self.is(ino, |file| file.is_longer_than(self.present(ino).size));
        let probes = async {
            let mut backoff = Backoff::constant(TRIED_EVERY);
            while is_longer() {
                self.until(ino, FileState::probes).await;
                let probe = Until(self, ino, FileState::end_probe);
                if !is_longer() {
                    break;
                }
                mark!("kernel's size probed");
                self.await_answers(ino).await;
                self.cache.drop_attributes(ino);
                let Some(found) = self.ask_size(ino).await else { return false };
                self.with(ino, |file| file.found(found));
                drop(probe);
                if is_longer() {
                    backoff.wait().await;
                }
            }
            true
        };
        let is_taken = timeout(SIZE_WITHIN, probes).await == Ok(true);
        maybe!(!is_taken, "kernel has not taken a smaller size");
        is_taken
    }

    /// Waits until the kernel has applied the answers to all writes and truncations. It holds the
    /// inode's lock for each.
    async fn await_answers(&self, ino: InodeId) {
        let is_locked =
            |file: &mut FileState| file.has_waiting(Wait::Write) || file.has_waiting(Wait::Resize);
        tokio::select! {
            biased;
            () = self.until(ino, is_locked) => {}
            () = async { self.wait_for(self.cache.drop_names(ino, Vec::new()), LOCKED_WITHIN * 2).await } => {}
        }
    }

    /// Offers the kernel the client's size, and returns the one that it has afterwards. A call that
    /// has changed the size waits for the pages that reads have locked, so then a further call
    /// fetches the result.
    async fn ask_size(&self, ino: InodeId) -> Option<u64> {
        let mut calls = FuturesUnordered::new();
        let _counted = self.expecting.clone();
        loop {
            if calls.len() < CALLS_MAX {
                calls.push(self.client.runtime.spawn(self.cache.probe_size(ino, calls.len())));
            }
            if let Ok(found) = timeout(TRIED_EVERY, calls.next()).await {
                return found?.ok()?;
            }
        }
    }

    // ---- drops ----

    /// Lets a call to the kernel run to its end, but waits only for this time.
    async fn wait_for(&self, call: BoxFuture<'static, ()>, time: Duration) {
        let _counted = self.expecting.clone();
        _ = timeout(time, self.client.runtime.spawn(call)).await;
    }

    /// Returns when a step has waited for the kernel at two looks. Its deadline must not pass
    /// because of a takeover's pause.
    pub async fn expects_request(&self) {
        let mut looks = 0;
        while looks < 2 {
            sleep(TRIED_EVERY).await;
            looks = if Arc::strong_count(&self.expecting) > 1 { looks + 1 } else { 0 };
        }
    }

    fn dropping(&self, ino: InodeId, bytes: Range<u64>) -> BoxFuture<'static, ()> {
        let view = self.view.clone();
        let fills = self.with(ino, |file| file.fills);
        let dropping = self.cache.drop_pages(ino, bytes.clone());
        Box::pin(async move {
            dropping.await;
            if let Some(fills) = fills.filter(|_| bytes.end == u64::MAX) {
                view.file(ino, |file| file.dropped(bytes.start, fills));
            }
        })
    }

    /// Drops the attributes, and the pages with these bytes. The kernel first writes back those
    /// that are dirty.
    pub async fn drop_pages(&self, ino: InodeId, bytes: Range<u64>) {
        self.dropping(ino, bytes).await;
    }

    /// [`Files::drop_pages`] for a request that may itself keep the drop from ending: a write has
    /// locked its last page, and a truncation holds back all write-backs. The drop then ends after
    /// the answer.
    pub async fn drop_beside(&self, ino: InodeId, bytes: Range<u64>) {
        self.beside(self.dropping(ino, bytes)).await;
    }

    /// Makes a call to the kernel that may need a lock which the waiting request holds.
    pub async fn beside(&self, call: BoxFuture<'static, ()>) {
        self.wait_for(call, OWN_LOCK_WITHIN).await;
    }

    /// Must be called after each write-back. The kernel zeroes its pages at the edges of a hole only
    /// after the answer to fallocate(2), and may write their old bytes back before that.
    pub fn written_back(&self, ino: InodeId, bytes: Range<u64>) {
        let edges = self.with(ino, |file| file.spoiled_edges(&bytes)).unwrap_or_default();
        if edges.is_empty() {
            return;
        }
        let cache = self.cache.clone();
        self.client.runtime.spawn(async move {
            // This waits for the inode's lock, which fallocate holds until the pages are zeroed.
            cache.drop_names(ino, Vec::new()).await;
            for page in edges {
                cache.drop_pages(ino, page).await;
            }
        });
    }

    /// Drops the page where the file ended, if it has grown to `size` since.
    async fn drop_tail(&self, ino: InodeId, size: u64) {
        if let Some(tail) = self.with(ino, |file| file.tail_below(size)).flatten() {
            self.drop_pages(ino, tail.end..u64::MAX).await;
        }
    }

    /// Drops the attributes and all pages. This never waits long for a request: a thread that waits
    /// for a locked page cannot be killed, and the other pages must go meanwhile.
    pub async fn drop_all(&self, ino: InodeId) {
        if !self.is(ino, |file| file.has_pages_from(0) || file.has_inherited()) {
            return self.cache.drop_attributes(ino);
        }
        let newest = self.with(ino, |file| file.waiting_numbers().1);
        let have_ended = |file: &mut FileState| {
            file.waiting_numbers().0.is_none_or(|oldest| Some(oldest) > newest)
        };
        _ = timeout(LOCKED_WITHIN, self.until(ino, have_ended)).await;
        let Some((fills, passed)) = self.with(ino, |file| (file.fills, file.pass_waiting())) else {
            return;
        };
        maybe!(!passed.is_empty(), "drop leaves out the pages of a waiting request");
        let mut from = 0;
        let mut gaps = Vec::new();
        for (bytes, _) in &passed {
            gaps.push(from..bytes.start - bytes.start % PAGE_BYTES);
            from = from.max(bytes.end.next_multiple_of(PAGE_BYTES));
        }
        gaps.push(from..u64::MAX);
        for gap in gaps.into_iter().rev().filter(|gap| !gap.is_empty()) {
            self.cache.drop_pages(ino, gap).await;
        }
        for (written, _) in passed.into_iter().filter(|(_, kind)| *kind == Wait::Write) {
            self.drop_beside(ino, written).await;
        }
        // The pages that were left out stay on record.
        let fills = Fills { pages: fills.pages.wrapping_sub(u32::from(from != 0)), ..fills };
        self.with(ino, |file| file.dropped(0, fills));
    }
}

async fn check_regularly(files: Weak<Files>) {
    loop {
        sleep(CHECKED_EVERY).await;
        let Some(files) = files.upgrade() else { return };
        files.check_all().await;
    }
}

impl Revoke for Files {
    /// If all shares end, files keep their pages if the masters confirm their versions. Otherwise
    /// each election would empty the page cache.
    fn revoke(self: Arc<Self>, what: Revoked<'_>) -> Option<BoxFuture<'static, ()>> {
        let Revoked::Changed(notices) = what else { return Some(self.check_all().boxed()) };
        let mut changed: Vec<_> = notices.iter().map(|notice| InodeId(notice.inode)).collect();
        changed.sort_unstable();
        changed.dedup();
        changed.retain(|ino| guard!(NOTICE_LEAVES_PAGES, self.is_open_file(*ino)));
        let refreshes = changed.into_iter().map(|ino| {
            self.view.open_file(ino, &self.present(ino), |file| {
                file.share();
                file.notices += 1;
            });
            let files = self.clone();
            async move {
                let _open = Until(&files, ino, |file: &mut FileState| {
                    file.notices = file.notices.saturating_sub(1);
                });
                let is_sure = files.confirm(ino, Duration::ZERO, SIZE_WITHIN).await;
                // A successor may get a notice again that its predecessor has carried out.
                let is_done = guard!(REPEATED_NOTICE_DROPS_PAGES, is_sure)
                    && files.is(ino, |it| it.is_taken_over && !it.is_outdated(&files.present(ino)));
                files.refresh(ino, !is_done).await;
            }
        });
        let refreshes: Vec<_> = refreshes.collect();
        (!refreshes.is_empty()).then(|| join_all(refreshes).map(drop).boxed())
    }
}
