//! Which version of each inode the kernel has cached. An open compares it with the file's current version: if another
//! mount has changed the file, the kernel must drop its attributes and pages (close-to-open coherence), otherwise it keeps them.
//!
//! The version of a file is its change counter, which the masters increase with every change.

mod locks;
mod records;

pub use records::Pruning;

use super::races::{Arrival, Races};
use crate::client::Handle;
use crate::client::cache::truncated_tail::APPLIED_AFTER;
use crate::ids::InodeId;
use crate::pb::Attr;
use crate::seam::{Mono, Mutex, MutexGuard, now};
use records::Shard;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// Stands for the time of a request whose answer the kernel never ignores.
pub const ALWAYS: u64 = u64::MAX;
/// Number of hash maps, each with its own lock, so that threads seldom wait for each other.
const SHARDS: usize = 16;

#[derive(Default)]
struct Known {
    /// Answers that have named the inode, less those that the kernel has returned by FORGET.
    lookups: u64,
    /// When the last of these answers was given.
    named_at: Mono,
    /// Version of the attributes that the kernel got last.
    attrs: Option<u64>,
    /// [`KernelView::moment`] when the kernel last got attributes, or was told to drop them. It ignores the attributes in
    /// answers to older requests.
    updated: u64,
    /// The least and the most that the kernel's size may be, until `races` knows that.
    sizes: Option<(u64, u64)>,
    /// The size in the latest answer.
    shown: u64,
    /// Exists once a descriptor was opened that reads through the page cache.
    races: Option<Box<Races>>,
    /// Version of the file at an open or lock. The kernel has no older pages. `None` if there is no such version.
    pages: Option<u64>,
    /// The latest open that has told the kernel to drop the pages, and the version at that open. The kernel drops them
    /// only when the opening thread runs, so other opens cannot rely on that until a request uses this handle.
    opening: Option<(Handle, u64)>,
    /// The version at which a program that gets a lock may use the kernel's caches.
    fit_for_locks: Option<u64>,
    /// A [`locks::DropForLock`] of the inode exists.
    is_dropping: bool,
    /// How often this mount had lost written bytes before the last open or lock.
    losses: u64,
    /// Open descriptors, if this is a directory.
    directories: u32,
    tail: Option<Tail>,
    /// Since an append last made the kernel drop pages, it has read none from this offset on.
    read_to: u64,
}

/// The end of a file that the kernel got with a page read. The kernel has filled the rest of that page with zeros.
///
/// Once the kernel knows a larger size, a program would read these zeros as content. Linux drops outdated pages only
/// after it has recorded the larger size. So the page must be dropped before the kernel gets that size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tail {
    /// The smallest of the ends that the kernel got.
    pub end: u64,
    /// The kernel has got bytes that a truncation had cut off instead of the zeros, perhaps in further pages too.
    pub has_old_bytes: bool,
    /// Counts the reads that found the end, to tell whether there was another one while the page was dropped.
    reads: u32,
}

/// Which of the kernel's caches are still valid at an open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AtOpen {
    /// The kernel may have attributes of an older version, and must drop them.
    pub stale_attrs: bool,
    /// The kernel's pages are of the current version.
    pub keep_pages: bool,
}

/// The cached versions by inode. [`records`] says how long they are kept.
#[derive(Default)]
pub struct KernelView {
    shards: [Mutex<Shard>; SHARDS],
    /// How often this mount had lost written bytes before the latest open of any file. For an inode that is new in the
    /// kernel's cache, [`Known::losses`] begins with this value.
    losses: AtomicU64,
    /// Counts the updates of attributes that the kernel takes in.
    moment: AtomicU64,
    /// Notified when a [`locks::DropForLock`] ends.
    dropped: Notify,
}

impl KernelView {
    /// Must be called when a request begins whose answer has attributes.
    pub fn moment(&self) -> u64 {
        self.moment.load(Ordering::Relaxed)
    }

    fn next_moment(&self) -> u64 {
        self.moment.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn shard(&self, ino: InodeId) -> MutexGuard<'_, Shard> {
        self.shards[ino.get() as usize % SHARDS].lock()
    }

    /// What is known of an inode that the kernel gets attributes of.
    fn known<'a>(&self, shard: &'a mut Shard, ino: InodeId) -> &'a mut Known {
        let (losses, updated) = (self.losses.load(Ordering::Relaxed), shard.pruned_at);
        shard.records.entry(ino).or_insert_with(|| Known { losses, updated, ..Known::default() })
    }

    /// Calls `act` on the races about a file; `None` if no program has opened it for reads through the page cache.
    pub fn races<T>(&self, ino: InodeId, act: impl FnOnce(&mut Races) -> T) -> Option<T> {
        self.shard(ino).records.get_mut(&ino)?.races.as_deref_mut().map(act)
    }

    /// Records that a descriptor was opened that reads through the page cache.
    pub fn reads_pages(&self, ino: InodeId) {
        let mut shard = self.shard(ino);
        let known = self.known(&mut shard, ino);
        known.races.get_or_insert_with(|| Box::new(Races::new(known.sizes.unwrap_or_default())));
    }

    /// Whether such a descriptor was ever opened.
    pub fn has_pages(&self, ino: InodeId) -> bool {
        self.races(ino, |_| ()).is_some()
    }

    /// Records that the kernel gets attributes in the answer to a request such as LOOKUP or GETATTR, which began at the
    /// moment `asked`.
    pub fn answers_question(&self, ino: InodeId, attr: &Attr, asked: u64, arrival: Arrival) {
        let mut shard = self.shard(ino);
        let known = self.known(&mut shard, ino);
        let (is_late, size) = (known.updated > asked, attr.size);
        let (least, most) = known.sizes.unwrap_or((size, size));
        (known.sizes, known.shown) = (Some((least.min(size), most.max(size))), size);
        known.races.iter_mut().for_each(|races| races.answers(size, arrival, is_late, now()));
        if is_late {
            crate::mark!("kernel ignores the attributes of a late answer");
            return;
        }
        self.takes(known, attr);
    }

    /// Records that `thread` gets attributes in the answer to SETATTR.
    pub fn answers_change(&self, ino: InodeId, attr: &Attr, thread: u32) {
        let mut shard = self.shard(ino);
        let known = self.known(&mut shard, ino);
        (known.sizes, known.shown) = (Some((attr.size, attr.size)), attr.size);
        known.races.iter_mut().for_each(|races| races.answers_change(attr.size, thread, now()));
        self.takes(known, attr);
    }

    fn takes(&self, known: &mut Known, attr: &Attr) {
        (known.updated, known.attrs) = (self.next_moment(), Some(attr.change));
        // With a new size the kernel drops all pages of the file.
        known.tail.take_if(|tail| tail.end < attr.size);
    }

    /// The kernel makes the file at least this long by itself. `locks` tells whether it may have locked the last page for
    /// that. Returns [`KernelView::has_pages`].
    pub fn extends(&self, ino: InodeId, size: u64, locks: impl Fn() -> bool) -> bool {
        let mut shard = self.shard(ino);
        let Some(known) = shard.records.get_mut(&ino) else { return false };
        known.sizes = known.sizes.map(|(least, most)| (least.max(size), most.max(size)));
        known.races.as_mut().map(|races| races.extends(size, locks, now())).is_some()
    }

    /// The least that the kernel's size of a file may be, the size in the latest answer, and the most.
    pub fn sizes(&self, ino: InodeId) -> Option<(u64, u64, u64)> {
        let mut shard = self.shard(ino);
        let known = shard.records.get_mut(&ino)?;
        let (least, most) = known.races.as_mut().map(|races| races.sizes(now())).or(known.sizes)?;
        Some((least, known.shown, most))
    }

    /// Records that the kernel is told to drop the inode's attributes, so that it ignores the answers under way.
    pub fn attributes_dropped(&self, ino: InodeId) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino) {
            known.updated = self.next_moment();
        }
    }

    /// Records that the kernel has asked for these bytes of a file, and may keep their pages.
    pub fn sends_pages(&self, ino: InodeId, bytes: Range<u64>, thread: u32) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino)
            && let Some(races) = &mut known.races
        {
            known.read_to = known.read_to.max(bytes.end);
            races.reads(bytes, thread, now());
        }
    }

    /// Up to where the kernel has read pages, if that is behind the offset `from`. The caller must make it drop these.
    pub fn take_pages_behind(&self, ino: InodeId, from: u64) -> Option<u64> {
        let mut shard = self.shard(ino);
        let known = shard.records.get_mut(&ino).filter(|known| known.read_to > from)?;
        Some(std::mem::take(&mut known.read_to))
    }

    /// Undoes [`KernelView::take_pages_behind`], because the kernel may still have pages up to `end`.
    pub fn keeps_pages(&self, ino: InodeId, end: u64) {
        let records = &mut self.shard(ino).records;
        records.entry(ino).and_modify(|known| known.read_to = known.read_to.max(end));
    }

    /// Records that a read of a file found its end. That matters only if the kernel may keep the page.
    pub fn sends_end(&self, ino: InodeId, end: u64) {
        self.sends_tail(ino, end, false);
    }

    /// The same for a read that may have got bytes from before a truncation behind that end.
    pub fn sends_tail(&self, ino: InodeId, end: u64, has_old_bytes: bool) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino)
            && known.races.is_some()
        {
            let (old, reads) = known.tail.map_or((end, 0), |tail| (tail.end, tail.reads));
            let (end, reads) = (old.min(end), reads.wrapping_add(1));
            let has_old_bytes = has_old_bytes || known.tail.is_some_and(|tail| tail.has_old_bytes);
            known.tail = Some(Tail { end, has_old_bytes, reads });
        }
    }

    /// The tail that the kernel must drop before it learns that the file has `size` bytes.
    pub fn outdated_tail(&self, ino: InodeId, size: u64) -> Option<Tail> {
        let known = self.shard(ino).records.get(&ino)?.tail;
        known.filter(|tail| crate::guard!(GROWN_FILE_KEEPS_LAST_PAGE, tail.end < size))
    }

    /// The kernel has made the file longer by itself, so that it has `size` bytes now. Its page with the old end is right
    /// up to there: it has the written bytes, or zeros where nothing was written.
    pub fn moves_tail(&self, ino: InodeId, size: u64) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino)
            && let Some(tail) = &mut known.tail
        {
            tail.end = tail.end.max(size);
        }
    }

    /// The kernel has dropped the page with this tail.
    pub fn tail_dropped(&self, ino: InodeId, tail: Tail) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino) {
            known.tail.take_if(|now| *now == tail);
        }
    }

    /// Records that a file is opened. `attr` are its current attributes, if known. `losses` is how often this mount has
    /// lost written bytes of any file before they were committed. The kernel's pages may still have lost bytes, and the
    /// file's version does not show this. So after a new loss all pages of the file are dropped. `is_own_since` tells
    /// whether this mount has made all changes since a version; the pages show these.
    pub async fn open(
        &self,
        ino: InodeId,
        handle: Handle,
        attr: Option<&Attr>,
        losses: u64,
        is_own_since: impl Fn(u64) -> bool,
    ) -> AtOpen {
        self.losses.fetch_max(losses, Ordering::Relaxed);
        let mut shard = self.shard_after_drop(ino).await;
        let known = shard.records.entry(ino).or_default();
        let Some(&Attr { change, size, .. }) = attr else {
            known.updated = self.next_moment();
            (known.pages, known.opening) = (None, None);
            return AtOpen { stale_attrs: true, keep_pages: false };
        };
        let lost = std::mem::replace(&mut known.losses, losses) != losses;
        // The kernel applies an answer only when the thread that asked for it runs. Until then other threads would read
        // up to the old size.
        let sizes = known.races.as_mut().map(|races| races.sizes(now()));
        let is_unsure = sizes.is_some_and(|sizes| sizes != (size, size));
        let stale_attrs = lost || is_unsure || known.attrs != Some(change);
        if stale_attrs {
            known.updated = self.next_moment();
        }
        if lost {
            known.fit_for_locks = None;
        }
        let keep_pages = !lost && known.pages.is_some_and(|old| old == change || is_own_since(old));
        if !keep_pages {
            (known.pages, known.opening) = (None, Some((handle, change)));
            known.races.iter_mut().for_each(|races| races.empties(now() + APPLIED_AFTER));
        }
        AtOpen { stale_attrs, keep_pages }
    }

    /// Records that a request of the kernel uses `handle`, which proves that the kernel has ended that open.
    pub fn sees_handle(&self, ino: InodeId, handle: Handle) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino)
            && let Some((_, change)) = known.opening.take_if(|(opened, _)| *opened == handle)
        {
            known.pages = Some(change);
        }
    }

    /// Records that a directory is opened with a handle that uses the kernel's cached listing. Returns whether that is
    /// of version `change`. For `losses` see [`KernelView::open`].
    pub fn open_listing(&self, ino: InodeId, handle: Handle, change: u64, losses: u64) -> bool {
        let mut shard = self.shard(ino);
        let known = shard.records.entry(ino).or_default();
        let lost = std::mem::replace(&mut known.losses, losses) != losses;
        let is_outdated = crate::guard!(OLD_LISTING_KEPT, known.pages != Some(change));
        if lost || is_outdated {
            (known.pages, known.opening) = (None, Some((handle, change)));
        }
        !lost && !is_outdated
    }

    pub fn open_directory(&self, ino: InodeId) {
        self.shard(ino).records.entry(ino).or_default().directories += 1;
    }

    pub fn close_directory(&self, ino: InodeId) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino) {
            known.directories = known.directories.saturating_sub(1);
        }
    }

    /// Whether the directory is open.
    pub fn is_open_directory(&self, ino: InodeId) -> bool {
        self.shard(ino).records.get(&ino).is_some_and(|known| known.directories > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    pub(super) const FILE: InodeId = InodeId(7);
    const KEEP_ALL: AtOpen = AtOpen { stale_attrs: false, keep_pages: true };
    const DROP_PAGES: AtOpen = AtOpen { stale_attrs: false, keep_pages: false };
    const DROP_ALL: AtOpen = AtOpen { stale_attrs: true, keep_pages: false };

    fn open(view: &KernelView, change: Option<u64>) -> AtOpen {
        let attr = change.map(|change| Attr { change, ..Attr::default() });
        open_and_use(view, attr.as_ref(), 0)
    }

    pub(super) fn open_sized(view: &KernelView, change: u64, size: u64, losses: u64) -> AtOpen {
        let attr = Attr { change, size, ..Attr::default() };
        open_and_use(view, Some(&attr), losses)
    }

    fn answers(view: &KernelView, change: u64, size: u64, asked: u64) {
        let attr = Attr { change, size, ..Attr::default() };
        view.answers_question(FILE, &attr, asked, Arrival { thread: 1, at: now() });
    }

    pub(super) fn sends(view: &KernelView, change: u64) {
        answers(view, change, 0, ALWAYS);
    }

    fn open_and_use(view: &KernelView, attr: Option<&Attr>, losses: u64) -> AtOpen {
        let caches = view.open(FILE, Handle(1), attr, losses, |_| false).now_or_never().unwrap();
        view.sees_handle(FILE, Handle(1));
        caches
    }

    /// `growing`, seed 39: a program read an outdated page while the thread of an earlier open had not run yet.
    #[test]
    fn an_open_relies_on_no_other_that_the_kernel_may_not_have_ended() {
        let view = KernelView::default();
        let keeps = |handle, change| {
            let attr = Attr { change, ..Attr::default() };
            view.open(FILE, Handle(handle), Some(&attr), 0, |_| false)
                .now_or_never()
                .unwrap()
                .keep_pages
        };
        assert!(!keeps(1, 1) && !keeps(2, 2));
        view.sees_handle(FILE, Handle(1));
        assert!(!keeps(3, 2));
        view.sees_handle(FILE, Handle(3));
        assert!(keeps(4, 2));
    }

    #[test]
    fn pages_are_kept_if_two_opens_find_the_same_version() {
        let view = KernelView::default();
        sends(&view, 1);
        assert_eq!(open(&view, Some(1)), DROP_PAGES);
        assert_eq!(open(&view, Some(1)), KEEP_ALL);
        assert_eq!(open(&view, Some(2)), DROP_ALL);
        sends(&view, 2);
        assert_eq!(open(&view, Some(2)), KEEP_ALL);
        assert_eq!(open(&view, None), DROP_ALL);
        assert_eq!(open(&view, Some(2)), DROP_PAGES);
        view.forget(FILE, 1, |_| false);
        assert_eq!(open(&view, Some(2)), DROP_ALL);
    }

    #[test]
    fn an_open_does_not_rely_on_a_size_that_the_kernel_may_not_have_applied() {
        let view = KernelView::default();
        answers(&view, 5, 100, ALWAYS);
        view.reads_pages(FILE);
        answers(&view, 6, 200, ALWAYS);
        assert!(open_sized(&view, 6, 200, 0).stale_attrs);
        view.answers_change(FILE, &Attr { change: 6, size: 200, ..Attr::default() }, 1);
        view.races(FILE, |races| races.sees(Arrival { thread: 1, at: now() }, false));
        assert!(!open_sized(&view, 6, 200, 0).stale_attrs);
    }

    /// Another mount has changed the file. The kernel must drop the old attributes at the next open, although an answer
    /// had the new ones.
    #[test]
    fn the_kernel_ignores_attributes_that_it_asked_for_before_others_came() {
        let view = KernelView::default();
        let lookup = view.moment();
        answers(&view, 6, 0, view.moment());
        answers(&view, 7, 0, lookup);
        assert!(open_sized(&view, 7, 0, 0).stale_attrs);
        answers(&view, 7, 0, view.moment());
        assert!(!open_sized(&view, 7, 0, 0).stale_attrs);
    }

    /// A program makes a file longer. The kernel drops its pages by itself then.
    #[test]
    fn a_new_size_replaces_the_old_end() {
        let view = KernelView::default();
        view.reads_pages(FILE);
        view.sends_end(FILE, 90);
        view.answers_change(FILE, &Attr { size: 100, ..Attr::default() }, 1);
        assert_eq!(view.outdated_tail(FILE, 100), None);
    }

    #[test]
    fn a_tail_is_outdated_until_its_page_was_dropped() {
        let view = KernelView::default();
        sends(&view, 1);
        view.sends_end(FILE, 100);
        assert_eq!(view.outdated_tail(FILE, 101), None, "all reads have bypassed the page cache");
        view.reads_pages(FILE);
        view.sends_end(FILE, 100);
        assert_eq!(view.outdated_tail(FILE, 100), None);
        let tail = view.outdated_tail(FILE, 101).unwrap();
        view.sends_end(FILE, 101);
        view.tail_dropped(FILE, tail);
        let tail = view.outdated_tail(FILE, 102).expect("a later read found the end again");
        view.tail_dropped(FILE, tail);
        assert_eq!(view.outdated_tail(FILE, 102), None);
        view.sends_end(FILE, 102);
        view.moves_tail(FILE, 110);
        assert_eq!(view.outdated_tail(FILE, 110), None);
        assert!(view.outdated_tail(FILE, 111).is_some(), "another mount has appended a byte");
    }

    #[test]
    fn the_first_open_after_a_loss_drops_the_pages() {
        let view = KernelView::default();
        sends(&view, 1);
        assert_eq!(open_sized(&view, 1, 0, 0), DROP_PAGES);
        assert_eq!(open_sized(&view, 1, 0, 1), DROP_ALL);
        assert_eq!(open_sized(&view, 1, 0, 1), KEEP_ALL);
        view.forget(FILE, 1, |_| false);
        sends(&view, 1);
        assert_eq!(open_sized(&view, 1, 0, 1), DROP_PAGES, "attributes from after the loss");
    }
}
