//! The one record of what the kernel has of a file: a size, and pages (invariants P). This file
//! decides, and [`super::files`] acts.
//!
//! While only this mount changes a file, the kernel follows each change by itself. Another mount's
//! change makes the record *outdated*. A **refresh** then drops the pages, gives the kernel the new
//! size, and records the new version. No program learns of the change before that. From then on the
//! file is *shared*, until an open finds the kernel's size right. The mount takes no size of a
//! shared file on trust, because the kernel ignores the size in an answer whenever another change
//! of the inode has come between request and answer:
//!
//! - To **raise** the size, the mount sends a notification that the kernel never ignores.
//! - To **lower** it, the mount **probes**: it calls stat(2) on the file itself until the kernel
//!   shows the new size.
//!
//! The kernel fills a page with zeros behind the end of the file. So it gets no end while its size
//! may be larger, and no larger size while it has a page with such a [`Tail`].

mod handed;

use crate::Handle;
use mooseng_core::guard;
use mooseng_core::pb::Attr;
use std::ops::Range;

/// Bytes of the smallest pages that a kernel has.
pub const PAGE_BYTES: u64 = 4096;
/// Most reads that are told apart between two writes.
const READS_MAX: usize = 16;

/// A state of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The file's change counter.
    pub change: u64,
    /// How often this mount had lost written bytes of any file. The pages may still have them.
    pub losses: u64,
}

/// What the client knows of a file now.
#[derive(Clone, Copy, Debug, Default)]
pub struct Present {
    pub version: Version,
    /// The size with this mount's uncommitted writes.
    pub size: u64,
    /// This mount has made every change since the counter had a value between these two.
    pub own: (u64, u64),
}

/// How many pages, and how many ends of the file, the kernel has got.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fills {
    pub pages: u32,
    pub ends: u32,
}

/// What answers have told the kernel of a file, open or not.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shown {
    /// The kernel has nothing older.
    version: Version,
    /// The kernel's size lies between these two.
    least: u64,
    most: u64,
    is_shared: bool,
    /// The kernel may have yet to take the size in an answer to SETATTR, even after a raise.
    pub is_resizing: bool,
}

impl Shown {
    /// For a kernel that knows the file only in this state.
    pub fn new(version: Version, size: u64) -> Shown {
        Shown { version, least: size, most: size, is_shared: false, is_resizing: false }
    }

    /// The kernel gets these attributes, and may ignore them.
    pub fn add(&mut self, attr: &Attr) {
        self.version.change = self.version.change.min(attr.change);
        self.least = self.least.min(attr.size);
        self.most = self.most.max(attr.size);
    }
}

/// The latest few sizes, the newest first.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sizes(pub [u64; 4]);

impl Sizes {
    fn only(size: u64) -> Sizes {
        Sizes([size; 4])
    }

    fn add(&mut self, size: u64) {
        let is_spare = |at: &usize| self.0[*at] == size || self.0[..*at].contains(&self.0[*at]);
        let at = (0..self.0.len()).find(is_spare).unwrap_or(self.0.len() - 1);
        self.0[..=at].rotate_right(1);
        self.0[0] = size;
    }
}

/// The end of the file in a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tail {
    /// The smallest of the ends that the kernel has got.
    pub end: u64,
    /// Bytes that a truncation has cut off follow in place of the zeros, perhaps in further pages
    /// too.
    pub has_old_bytes: bool,
}

/// The way by which a write comes from the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The kernel has copied the bytes into its pages. It keeps the last one locked until the
    /// answer, unless it has the whole page.
    Pages,
    /// The write bypasses the pages.
    Direct,
    /// The kernel writes back pages that a program has changed through a mapping.
    Back,
}

/// A write that the client has taken.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    pub route: Route,
    /// Where the kernel believes the bytes to lie.
    pub off: u64,
    pub end: u64,
    /// Of an append whose bytes the pages do not have in the right place: they lie at this offset
    /// or later.
    pub lies_from: Option<u64>,
    /// The pages that it touches may be wrong afterwards.
    pub spoils_pages: bool,
}

/// A request that waits in the mount.
#[derive(Debug)]
struct Waiting {
    number: u64,
    kind: Wait,
    /// The kernel may have locked the pages of these bytes for it.
    bytes: Range<u64>,
    /// A drop has left out its pages, or a write has passed it.
    is_passed: bool,
}

/// What kind of request waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// A read or a write-back, for which the kernel has not locked the inode.
    Pages,
    /// A write, a sync, or another request for which the kernel has locked the inode.
    Write,
    Resize,
}

/// The record of a file that is open, or of which the kernel has pages.
#[derive(Debug, Default)]
pub struct FileState {
    pub shown: Shown,
    /// The kernel has no page from this offset on, except for `inherited` ones.
    pages_to: u64,
    /// The kernel may have pages of any age. The open with this handle has told it to drop them,
    /// but it does so only when the opening thread runs.
    inherited: Option<Option<Handle>>,
    tail: Option<Tail>,
    /// The pages that the latest hole covers in part, until the kernel writes one of them back.
    hole_edges: Vec<Range<u64>>,
    /// A drop that fills have overtaken proves nothing.
    pub fills: Fills,
    /// Whether a program has read pages since the file was opened.
    is_read: bool,
    /// The reads for pages since the last write through them, each with its thread.
    reads: Vec<(Option<u32>, Range<u64>)>,
    /// An append has come through the pages.
    pub has_paged_appends: bool,
    /// The latest sizes that the kernel may have taken (invariant K6).
    pub sizes: Sizes,
    /// Those that it may have now, or have put into a truncation that is on its way (invariant P4).
    truncates_to: Sizes,
    /// Where the present run of long direct writes began, which may be the parts of one call.
    run_from: Option<u64>,
    /// A direct write has failed, and the kernel may be about to truncate the file (invariant P4).
    has_failed: bool,
    /// The record is a predecessor's, and no truncation has come since.
    pub is_taken_over: bool,
    /// Notices of the file that the mount has not acknowledged.
    pub notices: u32,
    pub is_refreshing: bool,
    /// The size in a raise that is under way.
    raising: u64,
    /// During a probe, the largest size that the kernel has got since it began.
    probing: Option<u64>,
    waiting: Vec<Waiting>,
    waited: u64,
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start < other.end && other.start < one.end
}

impl FileState {
    /// For a file that is being opened.
    pub fn new(shown: Shown) -> FileState {
        let sizes = Sizes::only(shown.least);
        let mut truncates_to = Sizes::only(shown.least);
        truncates_to.add(shown.most);
        FileState { shown, inherited: Some(None), sizes, truncates_to, ..FileState::default() }
    }

    // ---- versions ----

    /// Whether the file has changed in a way that the kernel has not followed.
    pub fn is_outdated(&self, now: &Present) -> bool {
        let Version { change, losses } = self.shown.version;
        let is_own = change == now.version.change || (now.own.0..=now.own.1).contains(&change);
        losses != now.version.losses || !is_own
    }

    /// Whether the kernel may have another version or size than the client.
    pub fn is_behind(&self, now: &Present) -> bool {
        self.is_outdated(now) || (self.is_shared() && self.bounds() != (now.size, now.size))
    }

    pub fn is_shared(&self) -> bool {
        self.shown.is_shared
    }

    /// Another mount may have changed the file.
    pub fn share(&mut self) {
        self.shown.is_shared = true;
    }

    /// The kernel has nothing older than this version any more.
    pub fn refreshed(&mut self, version: Version) {
        self.shown.version = version;
    }

    /// A descriptor is opened, beside others unless it `is_alone`. `is_old` says that the kernel's
    /// caches are. Returns whether the kernel must drop the pages by itself.
    pub fn opens(&mut self, handle: Handle, now: &Present, is_old: bool, is_alone: bool) -> bool {
        let Shown { least, most, is_shared, is_resizing, .. } = self.shown;
        let is_right = (least, most) == (now.size, now.size) || !(is_old || is_shared);
        if !is_alone || self.is_refreshing || self.notices > 0 {
            self.shown.is_shared |= !is_right;
            return false;
        }
        let drops = is_old || self.inherited.is_some();
        let (pages_to, tail) = if drops { (0, None) } else { (self.pages_to, self.tail) };
        let shown = match is_right {
            true => Shown { is_resizing, ..Shown::new(now.version, now.size) },
            false => Shown { version: now.version, is_shared: true, ..self.shown },
        };
        let inherited = drops.then_some(Some(handle));
        let waiting = std::mem::take(&mut self.waiting);
        let fills = self.fills;
        let waited = self.waited;
        *self = FileState { pages_to, tail, inherited, fills, waiting, waited, ..Self::new(shown) };
        drops
    }

    /// A request uses this handle, so the kernel has ended its open.
    pub fn sees(&mut self, handle: Handle) {
        self.inherited.take_if(|opener| *opener == Some(handle));
    }

    /// Whether the kernel may have pages from before this record.
    pub fn has_inherited(&self) -> bool {
        self.inherited.is_some()
    }

    // ---- sizes ----

    /// The least and the most that the kernel's size may be.
    pub fn bounds(&self) -> (u64, u64) {
        (self.shown.least, self.shown.most)
    }

    /// Whether the kernel may take the file for longer than `size` because of another mount's
    /// change.
    pub fn is_longer_than(&self, size: u64) -> bool {
        self.shown.is_shared && size < self.shown.most
    }

    /// Whether the kernel may show old bytes behind `size`, where this mount has cut the file,
    /// although it has applied that cut: it has got a larger size since, which another mount has
    /// cut off again.
    pub fn uncovers_own_cut(&self, size: u64) -> bool {
        let has_grown = self.truncates_to.0.iter().any(|later| *later > size);
        has_grown && self.is_longer_than(size) && !self.has_waiting(Wait::Resize)
    }

    fn may_take(&mut self, size: u64) {
        self.shown.most = self.shown.most.max(size);
        self.probing.iter_mut().for_each(|given| *given = size.max(*given));
        self.sizes.add(size);
        self.truncates_to.add(size);
    }

    /// The kernel gets attributes, and may ignore them.
    pub fn shows(&mut self, attr: &Attr) {
        self.shown.add(attr);
        self.may_take(attr.size);
    }

    /// The kernel gets the answer to SETATTR. It always takes that size, and drops all pages if it
    /// has another one.
    pub fn resizes(&mut self, attr: &Attr) {
        self.shows(attr);
        self.shown.is_resizing = true;
        self.truncates_to = Sizes::only(attr.size);
        self.truncates_to.add(attr.size.max(self.raising));
        self.shown.least = attr.size;
        self.has_failed = false;
        self.run_from = None;
        self.tail.take_if(|tail| tail.end < attr.size);
    }

    /// The kernel makes the file at least this long by itself. Its page with the old end is right
    /// up to there.
    pub fn extends(&mut self, size: u64) {
        self.truncates_to.0 = self.truncates_to.0.map(|old| old.max(size));
        if size > self.shown.least {
            self.shown.least = size;
            self.may_take(size);
        }
        self.tail.iter_mut().for_each(|tail| tail.end = tail.end.max(size));
    }

    /// A raise to this size begins.
    pub fn raises(&mut self, size: u64) {
        self.raising = size;
        self.may_take(size);
    }

    /// The raise has ended. The file has at least `size` bytes, for the client and for the kernel.
    pub fn raised(&mut self, size: u64) {
        self.raising = 0;
        self.shown.least = self.shown.least.max(size);
    }

    /// Whether writes must wait for their answers, each of which would make the kernel ignore the
    /// probe.
    pub fn is_probing(&self) -> bool {
        self.probing.is_some()
    }

    /// Begins a probe, unless one is under way.
    pub fn probes(&mut self) -> bool {
        let is_free = self.probing.is_none();
        self.probing.get_or_insert(self.raising);
        is_free
    }

    /// The probe has found the kernel's size, after all earlier answers.
    pub fn found(&mut self, size: u64) {
        self.shown.most = self.probing.unwrap_or(self.shown.most).max(size);
        self.shown.least = self.shown.least.min(size);
        self.truncates_to.add(size);
    }

    pub fn end_probe(&mut self) {
        self.probing = None;
    }

    /// Whether a truncation to `size` through a descriptor may be the kernel's own, after a failed
    /// direct write, and so must not change the size (invariant P4). `is_current` says that the
    /// client has heard of every change that has returned.
    pub fn keeps_size(&self, size: u64, now: &Present, is_current: bool) -> bool {
        // A refresh that has raised the size still waits for truncations to the former one.
        let is_raised = self.is_refreshing && self.is_shared() && self.has_former_size();
        let is_behind = self.is_behind(now);
        // A program's truncation can count as having come before another mount's change that has
        // not returned.
        let is_overtaken = self.notices > 0 || (is_current && (is_behind || is_raised));
        let may_be_old =
            is_overtaken || (self.has_failed && (self.is_shared() || self.is_outdated(now)));
        (may_be_old && self.truncates_to.0.contains(&size))
            || (size == now.size && (is_current || is_overtaken || self.has_failed))
    }

    /// Whether the kernel has had a size that it cannot have now.
    pub fn has_former_size(&self) -> bool {
        self.truncates_to.0.iter().any(|size| !(self.shown.least..=self.shown.most).contains(size))
    }

    /// No truncation of the kernel is on its way.
    pub fn forget_former_sizes(&mut self) {
        let Shown { least, most, .. } = self.shown;
        self.has_failed &= !self.has_former_size();
        self.truncates_to.0 = self.truncates_to.0.map(|size| size.max(least).min(most));
    }

    // ---- pages ----

    /// Whether the kernel may have a page with bytes from this offset on.
    pub fn has_pages_from(&self, off: u64) -> bool {
        off < self.pages_to
    }

    /// The tail, if the kernel must drop it before it learns that the file has `size` bytes.
    pub fn tail_below(&self, size: u64) -> Option<Tail> {
        self.tail.filter(|tail| guard!(GROWN_FILE_KEEPS_LAST_PAGE, tail.end < size))
    }

    fn fill(&mut self, end: u64) {
        self.pages_to = self.pages_to.max(end);
        self.fills.pages = self.fills.pages.wrapping_add(1);
    }

    /// A thread reads these bytes for the pages. Must be called before the client looks them up.
    pub fn reads(&mut self, bytes: Range<u64>, thread: u32) {
        self.fill(bytes.end);
        self.is_read = true;
        match &mut self.reads[..] {
            [first, ..] if first.0.is_none() => {
                first.1 = first.1.start.min(bytes.start)..first.1.end.max(bytes.end);
            }
            all if all.len() == READS_MAX && all.iter().any(|read| read.0 != Some(thread)) => {
                self.reads = vec![(None, 0..self.pages_to)];
            }
            all if all.len() == READS_MAX => self.reads = vec![(Some(thread), 0..self.pages_to)],
            _ => self.reads.push((Some(thread), bytes)),
        }
    }

    /// The kernel gets a page with this tail.
    pub fn ends(&mut self, new: Tail) {
        let old = self.tail.unwrap_or(new);
        let has_old_bytes = old.has_old_bytes || new.has_old_bytes;
        self.tail = Some(Tail { end: old.end.min(new.end), has_old_bytes });
        self.fills.ends = self.fills.ends.wrapping_add(1);
        self.shown.least = self.shown.least.min(new.end);
        if new.end < self.shown.most {
            self.truncates_to.add(new.end);
        }
    }

    /// The kernel has dropped all pages from this offset on, in a call that began when it had got
    /// so many `fills`.
    pub fn dropped(&mut self, from: u64, fills: Fills) {
        let from = from - from % PAGE_BYTES;
        if fills.pages == self.fills.pages {
            self.pages_to = self.pages_to.min(from);
        }
        self.tail.take_if(|tail| fills.ends == self.fills.ends && tail.end >= from);
        self.inherited.take_if(|_| from == 0);
    }

    /// A request makes these bytes a hole.
    pub fn punches(&mut self, hole: Range<u64>) {
        let ends = [hole.start, hole.end].into_iter().filter(|at| !at.is_multiple_of(PAGE_BYTES));
        let starts = ends.map(|at| at - at % PAGE_BYTES);
        self.hole_edges = starts.map(|start| start..start.saturating_add(PAGE_BYTES)).collect();
    }

    /// The kernel has written these bytes back. Returns the pages that may differ from the file
    /// once it has applied the latest hole (invariant P5).
    pub fn spoiled_edges(&mut self, bytes: &Range<u64>) -> Vec<Range<u64>> {
        match self.hole_edges.iter().any(|page| overlap(page, bytes)) {
            true => std::mem::take(&mut self.hole_edges),
            false => Vec::new(),
        }
    }

    // ---- writes ----

    /// Whether the pages of a write through them may have their old content (invariant P2). The
    /// kernel unlocks them before it sends the request, so they may have been dropped and read
    /// again, but not by the writer's own thread. Such a read that still waits is repeated.
    pub fn may_be_reread(&mut self, bytes: &Range<u64>, thread: u32) -> bool {
        for read in self.waiting.iter_mut().filter(|request| request.kind == Wait::Pages) {
            read.is_passed |= overlap(&read.bytes, bytes);
        }
        // The threads outside of the mount's PID namespace all have the number 0.
        let own = (thread != 0 || !self.is_shared()).then_some(Some(thread));
        self.reads.iter().any(|read| Some(read.0) != own && overlap(&read.1, bytes))
    }

    /// Whether a program may have read pages again that the kernel has dropped before a direct
    /// write.
    pub fn is_read(&self) -> bool {
        self.is_read
    }

    /// The bytes whose pages must go before the kernel gets the answer to a write (invariant P2).
    pub fn spoiled_by(&mut self, write: &Write) -> Option<Range<u64>> {
        let whole_to = write.end - write.end % PAGE_BYTES;
        if write.route == Route::Pages && whole_to > write.off.next_multiple_of(PAGE_BYTES) {
            self.fill(whole_to);
        }
        let uncovered_to = if write.route == Route::Pages { write.off } else { write.end };
        let old = self
            .tail_below(uncovered_to)
            .filter(|tail| guard!(CUT_BYTES_REAPPEAR, tail.has_old_bytes));
        let from = write.lies_from.into_iter().chain(old.map(|tail| tail.end)).min();
        let own = write.spoils_pages.then_some(write.off..write.end);
        from.map(|from| from..u64::MAX).or(own).filter(|bytes| self.has_pages_from(bytes.start))
    }

    /// The kernel gets the answer to a write. It makes a part of a call at least `part_bytes` long.
    pub fn wrote(&mut self, write: &Write, part_bytes: u64) {
        let is_long = write.route == Route::Direct && write.end - write.off >= part_bytes;
        self.run_from = is_long.then(|| self.run_from.unwrap_or(self.shown.least));
        self.extends(write.end);
        if write.route == Route::Pages {
            self.reads.clear();
        }
    }

    /// A direct write has failed. The kernel then takes no notice of the earlier parts of its call.
    pub fn failed(&mut self) {
        self.has_failed = true;
        if let Some(size) = self.run_from {
            self.shown.least = self.shown.least.min(size);
            self.truncates_to.add(size);
        }
    }

    // ---- requests that wait ----

    /// A request begins to wait. Returns its number.
    pub fn waits(&mut self, kind: Wait, bytes: Range<u64>) -> u64 {
        self.waited += 1;
        self.waiting.push(Waiting { number: self.waited, kind, bytes, is_passed: false });
        self.waited
    }

    pub fn end_wait(&mut self, number: u64) {
        self.waiting.retain(|request| request.number != number);
    }

    /// Whether a read must be repeated, because a drop or a write has passed it since the last
    /// call.
    pub fn take_passed(&mut self, number: u64) -> bool {
        let read = self.waiting.iter_mut().find(|request| request.number == number);
        let is_passed = read.is_some_and(|read| std::mem::take(&mut read.is_passed));
        guard!(SKIPPED_READ_KEEPS_OLD_BYTES, is_passed)
    }

    pub fn has_waiting(&self, kind: Wait) -> bool {
        self.waiting.iter().any(|request| request.kind == kind)
    }

    /// The number of the oldest request that waits with pages, and that of the newest request.
    pub fn waiting_numbers(&self) -> (Option<u64>, u64) {
        let oldest = self.waiting.iter().find(|request| !request.bytes.is_empty());
        (oldest.map(|request| request.number), self.waited)
    }

    /// The bytes of the waiting requests in their order. A drop leaves them out.
    pub fn pass_waiting(&mut self) -> Vec<(Range<u64>, Wait)> {
        let mut passed = Vec::new();
        for request in self.waiting.iter_mut().filter(|request| !request.bytes.is_empty()) {
            request.is_passed = true;
            passed.push((request.bytes.clone(), request.kind));
        }
        passed.sort_unstable_by_key(|(bytes, _)| bytes.start);
        passed
    }

    /// Whether the record says no more than [`FileState::shown`] once the file is closed.
    pub fn is_idle(&self) -> bool {
        self.pages_to == 0 && !self.is_refreshing && self.notices == 0 && self.probing.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn present(change: u64, size: u64) -> Present {
        Present { version: Version { change, losses: 0 }, size, own: (change, change) }
    }

    /// A file of 100 bytes that is open in version 1.
    fn open() -> FileState {
        let now = present(1, 100);
        let mut file = FileState::new(Shown::new(now.version, now.size));
        assert!(file.opens(Handle(1), &now, false, true), "the pages are not on record");
        file
    }

    #[test]
    fn only_own_changes_and_ended_opens_keep_the_pages() {
        let mut file = open();
        assert!(file.opens(Handle(2), &present(1, 100), false, true));
        file.sees(Handle(1));
        assert!(file.has_inherited(), "the kernel may not have ended the second open");
        file.sees(Handle(2));
        assert!(!file.opens(Handle(3), &present(1, 100), false, true));
        assert!(!file.is_outdated(&Present { own: (1, 2), ..present(2, 100) }));
        assert!(file.is_outdated(&present(2, 100)));
        assert!(file.is_outdated(&Present {
            version: Version { change: 1, losses: 1 },
            ..present(1, 100)
        }));
    }

    #[test]
    fn a_probe_proves_no_size_below_one_that_the_kernel_got_meanwhile() {
        let mut file = open();
        file.share();
        assert!(file.probes() && !file.probes());
        file.shows(&Attr { change: 1, size: 70, ..Attr::default() });
        file.found(20);
        assert!(file.is_longer_than(20) && !file.is_longer_than(70));
    }

    #[test]
    fn a_later_size_of_another_mount_uncovers_an_own_cut() {
        let mut file = open();
        let sized = |size| Attr { change: 2, size, ..Attr::default() };
        file.share();
        file.resizes(&sized(10));
        assert!(!file.uncovers_own_cut(10), "the kernel may have yet to apply the cut");
        file.shows(&sized(100));
        assert!(file.uncovers_own_cut(10));
        assert!(file.probes());
        file.found(10);
        assert!(!file.uncovers_own_cut(10));
    }

    #[test]
    fn a_tail_stays_if_a_read_has_overtaken_its_drop() {
        let mut file = open();
        let tail = Tail { end: 100, has_old_bytes: false };
        let fills = file.fills;
        file.ends(tail);
        file.dropped(0, fills);
        assert_eq!((file.tail_below(100), file.tail_below(101)), (None, Some(tail)));
        file.dropped(0, file.fills);
        assert_eq!(file.tail_below(101), None);
    }

    #[test]
    fn a_truncation_cuts_unless_it_may_be_the_kernel_s() {
        let mut file = open();
        let grown = present(2, 500);
        assert!(!file.keeps_size(100, &grown, false), "the other mount's write may have returned");
        assert!(file.keeps_size(100, &grown, true), "its notice has yet to come");
        file.failed();
        assert!(file.keeps_size(100, &grown, false) && !file.keeps_size(99, &grown, false));
    }

    #[test]
    fn a_former_size_counts_until_no_truncation_is_on_its_way() {
        let mut file = open();
        let grown = present(2, 500);
        file.notices = 1;
        file.raises(500);
        file.raised(500);
        assert!(file.has_former_size() && file.keeps_size(100, &grown, false));
        assert!(!file.keeps_size(200, &grown, false), "the kernel never had this size");
        file.share();
        file.refreshed(grown.version);
        file.notices = 0;
        file.is_refreshing = true;
        assert!(file.keeps_size(100, &grown, true), "a refresh may come before the notice");
        file.forget_former_sizes();
        assert!(!file.keeps_size(100, &grown, true));
        file.notices = 1;
        assert!(!file.keeps_size(100, &grown, false));
    }
}
