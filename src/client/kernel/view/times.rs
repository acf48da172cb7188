//! Decides when the mount must report an altered mtime, so that the kernel drops stale pages.
//!
//! The kernel keeps its pages of an open file until an answer shows a different size or mtime than the previous answer.
//! Two things can hide new content from the kernel:
//! - A program writes to a file and then sets its old mtime again, as `rsync -t` does.
//! - The answer to a change of attributes shows the mtime of new content. The kernel records the mtime, but drops pages
//!   only if the size differs.
//!
//! In these cases the kernel gets an mtime that is one nanosecond later, once: the time to live of that answer is zero.
//! So this answer or the next one differs from the one before it, and the kernel drops the pages.

use super::KernelView;
use crate::client::SetAttr;
use crate::client::cache::truncated_tail::APPLIED_AFTER;
use crate::ids::InodeId;
use crate::pb::Attr;
use crate::seam::now;

/// The attributes of a file that the kernel got last.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shown {
    /// Version of the file.
    change: u64,
    pub(super) size: u64,
    mtime_ns: i64,
    /// Whether a program may read cached pages: the file was opened by a descriptor that reads through the page cache.
    pub(super) has_pages: bool,
}

impl Shown {
    fn learn(&mut self, attr: &Attr) {
        (self.change, self.size, self.mtime_ns) = (attr.change, attr.size, attr.mtime_ns);
    }

    /// Whether `attr` has the size and mtime that the kernel knows, although the content may have changed. That takes
    /// at least two operations: a single one cannot change the content and preserve both size and mtime.
    fn hides(&self, attr: &Attr) -> bool {
        let looks_same = (self.size, self.mtime_ns) == (attr.size, attr.mtime_ns);
        self.has_pages && looks_same && attr.change > self.change + 1
    }
}

impl KernelView {
    /// Records that a descriptor was opened that reads through the page cache.
    pub fn reads_pages(&self, ino: InodeId) {
        self.known(&mut self.shard(ino), ino).shown.has_pages = true;
    }

    /// Whether such a descriptor was ever opened.
    pub fn has_pages(&self, ino: InodeId) -> bool {
        self.shard(ino).records.get(&ino).is_some_and(|known| known.shown.has_pages)
    }

    /// The size that the kernel got last.
    pub fn size(&self, ino: InodeId) -> Option<u64> {
        self.shard(ino).records.get(&ino).map(|known| known.shown.size)
    }

    /// Must be called before [`KernelView::answers_question`], with the thread that has asked.
    pub fn sends_size(&self, ino: InodeId, attr: &Attr, thread: u32) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino)
            && known.shown.change != attr.change
            && known.shown.size != attr.size
        {
            known.resized = (thread, now() + APPLIED_AFTER);
        }
    }

    /// A thread reads the file, so it has applied the answers that it got.
    pub fn sees_thread(&self, ino: InodeId, thread: u32) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino)
            && thread != 0
            && known.resized.0 == thread
        {
            known.resized = Default::default();
        }
    }

    /// Whether the kernel has got a new size that it may not have applied yet.
    pub fn is_resizing(&self, ino: InodeId) -> bool {
        self.shard(ino).records.get(&ino).is_some_and(|known| now() < known.resized.1)
    }

    /// [`KernelView::sends_attributes`] for the answer to a kernel request such as LOOKUP or GETATTR, which began at
    /// `asked`. If the answer hides a change from the kernel, returns the version of the file that the kernel knew.
    pub fn answers_question(&self, ino: InodeId, attr: &Attr, asked: u64) -> Option<u64> {
        let mut shard = self.shard(ino);
        let known = self.known(&mut shard, ino);
        if known.updated > asked {
            crate::mark!("kernel ignores the attributes of a late answer");
            return None;
        }
        known.updated = self.next_moment();
        let is_news = known.attrs.is_some_and(|old| old != attr.change);
        let was_dropped = known.attrs_dropped == Some(attr.change);
        known.size_in_doubt |= is_news && !was_dropped && known.shown.size != attr.size;
        known.gets_attributes(attr.change);
        // With a new size the kernel drops all pages of the file.
        known.tail.take_if(|tail| tail.end < attr.size);
        let hidden = known.shown.hides(attr).then_some(known.shown.change);
        known.shown.learn(attr);
        hidden
    }

    /// Whether these attributes would hide a change from the kernel.
    pub fn would_hide(&self, ino: InodeId, attr: &Attr) -> bool {
        self.shard(ino).records.get(&ino).is_some_and(|known| known.shown.hides(attr))
    }

    /// Records the attributes in an answer to SETATTR. Returns whether the content may have changed since the previous
    /// answer without the kernel noticing.
    pub fn answers_change(&self, ino: InodeId, attr: &Attr, set: &SetAttr) -> bool {
        let mut shard = self.shard(ino);
        let Some(known) = shard.records.get_mut(&ino) else { return false };
        known.tail.take_if(|tail| tail.end < attr.size);
        let old = known.shown;
        known.shown.learn(attr);
        let drops_pages = set.size.is_some() && attr.size != old.size;
        let same_time = set.mtime.is_some() || attr.mtime_ns == old.mtime_ns;
        let is_only_change = attr.change <= old.change + 1 && same_time;
        old.has_pages && !drops_pages && !is_only_change
    }
}

#[cfg(test)]
mod tests {
    use super::super::ALWAYS;
    use super::super::tests::open_sized;
    use super::*;
    use crate::client::SetTime;

    const FILE: InodeId = InodeId(7);

    fn attr(change: u64, mtime_ns: i64) -> Attr {
        Attr { inode: 7, change, mtime_ns, size: 100, ..Attr::default() }
    }

    /// The kernel knows version 5 with an mtime of 50, and has pages of it.
    fn view() -> KernelView {
        let view = KernelView::default();
        view.sends_attributes(FILE, 5);
        view.reads_pages(FILE);
        assert_eq!(view.answers_question(FILE, &attr(5, 50), ALWAYS), None);
        view
    }

    #[test]
    fn an_open_does_not_rely_on_a_size_that_the_kernel_may_not_have_applied() {
        let view = view();
        let grown = Attr { size: 200, ..attr(6, 60) };
        view.answers_question(FILE, &grown, ALWAYS);
        assert!(open_sized(&view, 6, 200, 0).stale_attrs);
        view.answers_question(FILE, &grown, ALWAYS);
        assert!(!open_sized(&view, 6, 200, 0).stale_attrs, "the kernel has dropped the old size");
    }

    #[test]
    fn a_time_that_was_set_back_hides_new_content() {
        let view = view();
        assert_eq!(
            view.answers_question(FILE, &attr(6, 50), ALWAYS),
            None,
            "one change of attributes"
        );
        assert!(view.would_hide(FILE, &attr(8, 50)));
        assert_eq!(view.answers_question(FILE, &attr(8, 50), ALWAYS), Some(6));
        assert_eq!(
            view.answers_question(FILE, &attr(8, 51), ALWAYS),
            None,
            "the kernel sees another time"
        );
        assert_eq!(view.answers_question(FILE, &attr(8, 50), ALWAYS), None);
        assert_eq!(view.answers_question(FILE, &attr(10, 70), ALWAYS), None);
    }

    /// Another mount has changed the file. The kernel must drop the old attributes at the next open, although an answer
    /// had the new ones.
    #[test]
    fn the_kernel_ignores_attributes_that_it_asked_for_before_others_came() {
        let view = view();
        let lookup = view.moment();
        assert_eq!(view.answers_question(FILE, &attr(6, 60), view.moment()), None);
        assert_eq!(view.answers_question(FILE, &attr(7, 70), lookup), None);
        assert!(open_sized(&view, 7, 100, 0).stale_attrs);
        assert_eq!(view.answers_question(FILE, &attr(7, 70), view.moment()), None);
        assert!(!open_sized(&view, 7, 100, 0).stale_attrs);
    }

    #[test]
    fn an_answer_to_a_change_may_hide_new_content() {
        let mode = SetAttr { mode: Some(0o600), ..SetAttr::default() };
        let time = SetAttr { mtime: Some(SetTime::At(9)), ..SetAttr::default() };
        assert!(!view().answers_change(FILE, &attr(6, 50), &mode));
        assert!(!view().answers_change(FILE, &attr(6, 9), &time));
        assert!(view().answers_change(FILE, &attr(6, 60), &mode), "written on this mount");
        assert!(view().answers_change(FILE, &attr(7, 9), &time), "written before the time was set");
        let cut = SetAttr { size: Some(100), ..SetAttr::default() };
        assert!(view().answers_change(FILE, &attr(6, 60), &cut));
        let shorter = Attr { size: 10, ..attr(6, 60) };
        assert!(!view().answers_change(FILE, &shorter, &cut), "the kernel drops the pages itself");
    }

    /// A program makes a file longer. The kernel drops its pages by itself then.
    #[test]
    fn a_new_size_replaces_the_old_end() {
        let view = view();
        view.sends_end(FILE, 90);
        let longer = SetAttr { size: Some(100), ..SetAttr::default() };
        view.answers_change(FILE, &attr(6, 60), &longer);
        assert_eq!(view.outdated_tail(FILE, 100), None);
    }

    #[test]
    fn a_file_without_pages_needs_no_other_time() {
        let view = KernelView::default();
        view.sends_attributes(FILE, 5);
        assert_eq!(view.answers_question(FILE, &attr(5, 50), ALWAYS), None);
        assert_eq!(view.answers_question(FILE, &attr(9, 50), ALWAYS), None);
        assert!(!view.answers_change(FILE, &attr(20, 50), &SetAttr::default()));
    }
}
