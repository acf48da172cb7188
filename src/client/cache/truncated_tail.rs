//! A truncation (here called a cut) removes bytes from a file. The client keeps the old bytes of
//! its own cuts for a moment, for a kernel that does not know the new size yet. For the cuts of
//! other mounts see `kernel::file`.
//!
//! To fill its page cache the kernel sends page reads, which ask for whole pages. It fills a short
//! answer with zeros, and returns as many bytes to the application as the size that it knows. If it
//! still knew the size from before a cut, the application would read zeros that were never in the
//! file. So from the beginning of a cut until the kernel has applied the new size, page reads get
//! the old bytes. Stored bytes are immutable, so the old ones are still in their chunks. Reads that
//! bypass the page cache, and those of all other callers of this library, never get old bytes.

use super::inode::InodeState;
use super::parts::{Part, plan, plan_at};
use super::uncommitted::WRITES_APART_NS;
use crate::types::OldPages;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::pb::Attr;
use mooseng_core::seam::{self, Mono};
use std::time::Duration;

/// The kernel has applied an answer at the latest this long after it got it. It does so when the
/// thread that waits for the answer runs.
pub const APPLIED_AFTER: Duration = Duration::from_millis(200);
/// Value of [`TruncatedTail::until`] while the cut is under way.
const UNDER_WAY: Mono = Mono(u64::MAX);

/// The old bytes of one cut: those behind the new end of the file.
#[derive(Debug)]
pub struct TruncatedTail {
    /// The old bytes in order and without gaps, each part with its offset in the file.
    parts: Vec<(u64, Part)>,
    /// Offset in the file of the first byte after them.
    end: u64,
    /// From this time on the kernel must have the new size; [`UNDER_WAY`] until the masters have
    /// answered.
    until: Mono,
    /// The thread that cut the file; 0 if that is not known. See [`TruncatedTail::is_applied_for`].
    thread: u32,
    /// Whether a page read got old bytes when the kernel may already have had the new size.
    shown_late: bool,
}

impl TruncatedTail {
    /// Whether the kernel may still have the old size.
    pub fn is_needed(&self, now: Mono) -> bool {
        now < self.until
    }

    /// Whether this read proves that the kernel has applied the new size: the thread that cut the
    /// file reads again. The kernel reads ahead on behalf of that thread too, so a read proves
    /// nothing if it began before the cut ended.
    fn is_applied_for(&self, read: PageRead) -> bool {
        let is_later = self.until <= read.began + APPLIED_AFTER;
        self.thread != 0 && self.thread == read.thread && is_later
    }

    /// Where the old bytes from `from` to `to` come from.
    fn parts(&self, from: u64, to: u64) -> Vec<Part> {
        let ends = self.parts.iter().skip(1).map(|(at, _)| *at).chain([self.end]);
        let stretches = self.parts.iter().zip(ends).filter_map(|((at, part), end)| {
            let a = from.max(*at);
            let b = to.min(end);
            (a < b).then(|| part.slice(a - at, b - a))
        });
        stretches.collect()
    }
}

/// A read for the kernel's page cache, on behalf of a thread (0 if that is not known).
#[derive(Clone, Copy, Debug)]
pub struct PageRead {
    /// Offset of the first byte.
    pub from: u64,
    /// Offset of the first byte after the read.
    pub to: u64,
    thread: u32,
    began: Mono,
}

impl PageRead {
    pub fn begin(from: u64, len: usize, thread: u32) -> PageRead {
        PageRead { from, to: from.saturating_add(len as u64), thread, began: seam::now() }
    }
}

impl InodeState {
    /// Must be called before the cached size falls to `size`. If this mount is cutting the file,
    /// keeps the bytes behind that offset for page reads, until [`InodeState::forget_cut`].
    pub fn keep_cut(&mut self, size: u64) {
        let old = self.placed_size();
        let Some(file) = &self.file else { return };
        // Several answers may tell of the same cut. The first one has already kept all of the old
        // bytes.
        let kept_before = file.cut.as_ref().is_some_and(|cut| cut.until == UNDER_WAY);
        // After a notice the cached bytes may be older than the cut.
        if old <= size || kept_before || file.resizing == 0 || self.is_noticed() {
            return;
        }
        let parts = plan_at(self, size, old - size);
        let cut = TruncatedTail { parts, end: old, until: UNDER_WAY, thread: 0, shown_late: false };
        self.file().cut = Some(Box::new(cut));
    }

    /// Records that the masters have changed the file's size for this mount, and answered with
    /// `attr`. Also drops the dirty bytes behind the new end, so that no reader sees them with the
    /// new size. Returns their number.
    #[must_use]
    pub fn resized(&mut self, attr: &Attr, size: u64) -> usize {
        if self.file.is_none() {
            return 0;
        }
        if self.attr.is_none_or(|known| known.change <= attr.change) {
            self.keep_cut(size);
        }
        let file = self.file();
        if size == 0 {
            // The application replaces the whole content, so an earlier loss of written bytes does
            // not matter any more.
            file.failures.take_lost();
        }
        let dropped = if file.resizing > 0 { file.uncommitted.truncate(size) } else { 0 };
        // Later commits must not set the modification time back to one before the cut.
        let after = attr.mtime_ns.saturating_add(WRITES_APART_NS);
        file.uncommitted.set_written_at(file.uncommitted.written_at().max(after));
        // If no other mount has changed the file in between, the extents stay valid.
        if self.is_own_change(attr.change) {
            let file = self.file();
            file.extents.truncate(size);
            file.extents.change = attr.change;
            self.attr = Some(*attr);
        }
        dropped
    }

    /// A change of size for `thread` has ended, and the kernel gets the answer next. Returns
    /// whether old bytes are kept until the kernel has applied the new size. If so, the caller must
    /// call [`InodeState::forget_cut`] after [`APPLIED_AFTER`].
    pub fn resize_ended(&mut self, thread: u32) -> bool {
        let file = self.file();
        file.resizing -= 1;
        let cut = file.cut.as_mut().filter(|cut| cut.until == UNDER_WAY);
        let kept = cut.filter(|_| file.resizing == 0);
        let Some(cut) = kept else { return false };
        cut.until = seam::now() + APPLIED_AFTER;
        cut.thread = thread;
        true
    }

    /// Forgets the old bytes if the kernel must have the new size by now.
    pub fn forget_cut(&mut self) {
        if let Some(file) = &mut self.file {
            file.cut.take_if(|cut| cut.until <= seam::now());
        }
    }

    /// Must be called when the kernel has sent another change of the file. The kernel sends one
    /// change at a time, so it has applied all earlier cuts by this mount, and the old bytes are
    /// forgotten.
    pub fn end_own_cut(&mut self) {
        if let Some(file) = &mut self.file
            && file.resizing == 0
        {
            file.cut = None;
        }
    }

    /// Where the bytes of a page read come from if it needs old ones; `None` if it needs none.
    pub fn plan_old(&mut self, read: PageRead) -> Option<Vec<Part>> {
        self.file.as_ref()?.cut.as_ref()?;
        let size = self.placed_size();
        let slot = &mut self.file().cut;
        let cut = slot.as_ref()?;
        if cut.is_applied_for(read) || cut.until <= seam::now() {
            *slot = None;
            return None;
        }
        let start = cut.parts.first()?.0;
        // While the cut is under way, this mount changes nothing else in the file. Afterwards the
        // file may have grown again, and its newer bytes are returned instead of old ones.
        let from = if cut.until == UNDER_WAY { start } else { start.max(size) };
        let old = cut.parts(from.max(read.from), read.to);
        if old.is_empty() || size < start {
            return None;
        }
        let mut parts = plan(self, read.from, from.saturating_sub(read.from));
        parts.extend(old);
        Some(parts)
    }

    /// Must be called when old bytes are about to go to the kernel. If the kernel may have the new
    /// size already, this returns the pages that it must drop later, once for each cut. If the
    /// kernel kept these pages, a memory mapping would show old bytes behind the end of the file,
    /// where it must show zeros.
    pub fn old_pages(&mut self) -> Option<OldPages> {
        let inode = InodeId(self.attr?.inode);
        let size = self.size();
        let cut = self.file.as_mut()?.cut.as_mut()?;
        if cut.until == UNDER_WAY || std::mem::replace(&mut cut.shown_late, true) {
            return None;
        }
        let after = seam::now().until(cut.until);
        Some(OldPages { inode, from: size - size % BLOCK_BYTES as u64, after })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb::{Extent, extent::Source};

    const FOR_EVER: Mono = Mono(u64::MAX - 1);

    /// An open file of 64 bytes `r`, of which the last 10 are not committed.
    fn log() -> InodeState {
        let mut state = InodeState::default();
        state.learn(&Attr { inode: 9, change: 4, size: 54, ..Attr::default() }, FOR_EVER);
        let file = state.file();
        let committed = Some(Source::Inline(vec![b'r'; 54].into()));
        file.extents.load(4, 0, u64::MAX, &[Extent { file_off: 0, len: 54, source: committed }]);
        file.uncommitted.write(54, &[b'r'; 10], Mono(0));
        file.opens.open(Mono(0), libc::O_WRONLY);
        state
    }

    fn cut(state: &mut InodeState, size: u64) {
        let change = state.attr.unwrap().change + 1;
        let attr = Attr { inode: 9, change, size, ..Attr::default() };
        assert_eq!(state.resized(&attr, size), 10);
        state.learn(&attr, FOR_EVER);
    }

    /// What the kernel gets for the first page.
    fn page(state: &mut InodeState, thread: u32) -> Vec<u8> {
        let read = PageRead::begin(0, 4096, thread);
        let parts = state.plan_old(read).unwrap_or_else(|| plan(state, 0, 4096));
        let bytes = parts.into_iter().flat_map(|part| match part {
            Part::Memory(data) => data.to_vec(),
            other => panic!("{other:?}"),
        });
        bytes.collect()
    }

    #[test]
    fn readers_for_the_kernel_get_the_old_bytes_until_it_has_the_new_size() {
        let whole = [b'r'; 64];
        for size in [0, 20] {
            let mut state = log();
            state.file().resizing = 1;
            cut(&mut state, size);
            assert_eq!(state.size(), size, "the attributes show the new size");
            assert_eq!(page(&mut state, 7), whole);
            assert!(state.old_pages().is_none(), "the kernel drops these pages itself");
            assert!(state.resize_ended(7));
            assert_eq!(page(&mut state, 8), whole);
            assert!(state.old_pages().is_some() && state.old_pages().is_none());
            assert_eq!(page(&mut state, 7).len() as u64, size, "the kernel has applied its cut");
            assert_eq!(page(&mut state, 8).len() as u64, size);
        }
    }

    #[test]
    fn read_ahead_from_before_a_cut_does_not_end_the_old_bytes() {
        let mut state = log();
        let under_way = PageRead { began: Mono(0), ..PageRead::begin(0, 4096, 7) };
        state.file().resizing = 1;
        cut(&mut state, 20);
        assert!(state.resize_ended(7));
        assert!(state.plan_old(under_way).is_some());
        assert_eq!(page(&mut state, 8), [b'r'; 64]);
    }

    #[test]
    fn a_notice_ends_the_old_bytes() {
        let mut state = log();
        let read = PageRead::begin(0, 4096, 8);
        state.file().resizing = 1;
        cut(&mut state, 20);
        assert!(state.plan_old(read).is_some());

        state.noticed(seam::now());
        assert!(state.plan_old(read).is_none(), "another mount may have cut these bytes off");
    }

    #[test]
    fn a_cut_after_a_notice_keeps_no_old_bytes() {
        let mut state = log();
        state.noticed(seam::now());

        state.file().resizing = 1;
        state.keep_cut(20);
        assert!(state.file().cut.is_none(), "another mount may have cut these bytes off");
    }

    #[test]
    fn bytes_written_after_a_cut_are_not_mixed_with_old_ones() {
        let mut state = log();
        state.file().resizing = 1;
        cut(&mut state, 0);
        assert!(state.resize_ended(7));
        state.end_own_cut();
        state.file().uncommitted.write(0, b"new", Mono(0));
        assert_eq!(page(&mut state, 8), b"new");
    }
}
