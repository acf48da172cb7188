//! What the kernel may be doing to one file's size and pages while the mount answers it (rules P). This file decides;
//! [`super::open_pages`] and [`super::sizes`] act.
//!
//! The kernel ignores the size in an answer, and the end that a short read shows, if the inode has changed in the kernel
//! since it sent the request. A write, a link, an unlink, a drop and another answer all count as such a change, here
//! called an *upset*. The mount sees neither when a request was sent nor when an answer is applied. It assumes that each
//! takes [`APPLIED_AFTER`] at most, and that a thread has applied its answers when it sends the next request.

use crate::client::cache::truncated_tail::APPLIED_AFTER;
use crate::seam::Mono;
use std::ops::Range;
use std::time::Duration;

/// Most answers that are told apart by their threads.
const ANSWERS_MAX: usize = 16;
/// While a read waits to end, the mount causes no upset for this long after each of its tries.
const TRY_QUIET: Duration = Duration::from_millis(20);

/// The thread of a request (0 if that is not known), and when the request arrived.
#[derive(Clone, Copy, Debug, Default)]
pub struct Arrival {
    pub thread: u32,
    pub at: Mono,
}

/// An answer that the kernel got a moment ago.
#[derive(Clone, Copy, Debug)]
struct Answer {
    thread: u32,
    at: Mono,
    /// Its thread has sent another request since.
    is_applied: bool,
    /// The size that it sets; `None` if it upsets the answers with any size.
    size: Option<u64>,
}

impl Answer {
    fn new(thread: u32, size: Option<u64>, at: Mono) -> Answer {
        Answer { thread, at, is_applied: false, size }
    }

    fn is_pending(&self, now: Mono) -> bool {
        !self.is_applied && now < self.at + APPLIED_AFTER
    }

    fn is_earlier_of(&self, request: Arrival) -> bool {
        self.thread != 0 && self.thread == request.thread && self.at <= request.at
    }

    /// Whether the kernel may have applied it after it had sent this request.
    fn may_follow(&self, request: Arrival) -> bool {
        request.at < self.at + APPLIED_AFTER && !self.is_earlier_of(request)
    }
}

/// A request that waits. The kernel may have locked pages for it.
#[derive(Debug)]
struct Waiting {
    number: u64,
    since: Mono,
    bytes: Range<u64>,
    /// It is a write or a change of size, not a read.
    changes: bool,
    /// A drop has left out its pages, or a write has passed it.
    is_skipped: bool,
}

/// What becomes of a read that has found the end of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The kernel gets the short answer.
    Answer,
    /// The read must be repeated in a moment.
    Wait,
    /// The kernel would ignore the end. It gets an error, and then asks again.
    Refuse,
}

/// The races about one file that programs have opened for reads through the page cache.
#[derive(Debug, Default)]
pub struct Races {
    /// The kernel's size lies between these two.
    least: u64,
    most: u64,
    /// What `least` was before the latest writes, and until when the kernel may not have applied them.
    unextended: (u64, Mono),
    /// The size in the latest answer.
    shown: u64,
    /// The answer by which the kernel takes `shown`.
    taking: Option<(Answer, Taking)>,
    /// The latest answer of each kind to each thread.
    answers: Vec<Answer>,
    /// A read, and a request for attributes, that arrives before this time may have been sent before the latest drop.
    dropped_until: Mono,
    outdated_until: Mono,
    /// Drops that have begun, and those of them that have not ended.
    drops: u64,
    dropping: u32,
    /// Reads whose end the kernel must take, with the bytes of those that were refused. Until it has, or until
    /// `tried_until`, the mount causes no upset.
    ending: Vec<(Answer, Range<u64>)>,
    tried_until: Mono,
    /// The last byte of a write that has locked a refused page. Until this time writes neither wait nor make a read of
    /// that page fail, because the writer would always come first.
    contended: (u64, Mono),
    /// Where the kernel goes on with an append that it has split at a page, and the threads whose reads have made way.
    continued: (u64, Vec<(u32, u64)>),
    waiting: Vec<Waiting>,
    waited: u64,
    /// A write that arrives before this time may have lost the pages into which the kernel had copied it.
    emptied_until: Mono,
    /// The latest read, the latest one of another thread, and a range that has the bytes of all recent ones.
    reads: [Option<Answer>; 2],
    read: Range<u64>,
}

/// How the kernel takes a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Taking {
    /// From attributes, unless an upset comes first.
    Attributes,
    /// From the answer to a change of attributes, in any case.
    Change,
    /// From a short read, and only if it has a larger size.
    End,
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start < other.end && other.start < one.end
}

impl Races {
    /// For a kernel whose size lies between `least` and `most`.
    pub fn new((least, most): (u64, u64)) -> Races {
        Races { least, most, shown: most, ..Races::default() }
    }

    // ---- sizes ----

    /// The least and the most that the kernel's size may be.
    pub fn sizes(&mut self, now: Mono) -> (u64, u64) {
        if let Some((_, how)) = self.taking.take_if(|(answer, _)| !answer.is_pending(now)) {
            self.most = self.shown;
            self.least = if how == Taking::End { self.least } else { self.shown };
        }
        (self.least, self.most)
    }

    /// The least that the kernel's size may be without the writes that it may not have applied.
    pub fn least_applied(&mut self, now: Mono) -> u64 {
        let ((least, _), (before, until)) = (self.sizes(now), self.unextended);
        if now < until { least.min(before) } else { least }
    }

    /// A request has arrived, so its thread has applied all earlier answers. One that `reads` may have been sent ahead,
    /// or in place of a refused one.
    pub fn sees(&mut self, request: Arrival, reads: bool) {
        let taking = self.taking.as_mut().filter(|(_, how)| !(reads && *how == Taking::End));
        let ending = self.ending.iter_mut().filter(|_| !reads).map(|(answer, _)| answer);
        for answer in self.answers.iter_mut().chain(taking.map(|(answer, _)| answer)).chain(ending)
        {
            answer.is_applied |= answer.is_earlier_of(request);
        }
        self.sizes(request.at);
    }

    fn add(&mut self, mut new: Answer) {
        // A request that waits is judged by all answers since it arrived.
        let oldest = self.waiting.first().map_or(new.at, |request| request.since);
        self.answers.retain(|old| oldest < old.at + APPLIED_AFTER);
        if self.answers.len() >= ANSWERS_MAX {
            new.thread = 0;
            new.size = new.size.filter(|_| self.answers.len() < 2 * ANSWERS_MAX);
        }
        self.answers.retain(|old| (old.thread, old.size) != (new.thread, new.size));
        self.answers.push(new);
    }

    fn is_changing(&self) -> bool {
        self.waiting.iter().any(|request| request.changes)
    }

    /// The kernel gets `size` in an answer. Returns whether it may have another size now.
    fn show(&mut self, size: u64, thread: u32, now: Mono) -> bool {
        let is_news = self.sizes(now) != (size, size);
        if size != self.shown {
            (self.shown, self.taking) = (size, None);
        }
        if is_news {
            (self.least, self.most) = (self.least.min(size), self.most.max(size));
            // The kernel drops all pages when it applies a new size.
            self.empties(now + APPLIED_AFTER);
        }
        self.add(Answer::new(thread, Some(size), now));
        is_news
    }

    /// The kernel gets attributes. `is_late` says that it ignores them because of a newer answer or a drop.
    pub fn answers(&mut self, size: u64, request: Arrival, is_late: bool, now: Mono) {
        if !self.show(size, request.thread, now) || is_late || self.taking.is_some() {
            return;
        }
        let upsets = |other: &Answer| other.size != Some(size) && other.may_follow(request);
        let is_upset = request.at < self.outdated_until || self.answers.iter().any(upsets);
        if !is_upset && !self.is_changing() {
            self.taking = Some((Answer::new(request.thread, None, now), Taking::Attributes));
        }
    }

    /// The kernel gets the answer to a change of attributes, which it never ignores.
    pub fn answers_change(&mut self, size: u64, thread: u32, now: Mono) {
        self.show(size, thread, now);
        self.upset(thread, now);
        self.taking = Some((Answer::new(thread, None, now), Taking::Change));
    }

    /// The mount is about to store the file's last byte in the kernel's pages.
    pub fn stores(&mut self, size: u64) {
        (self.most, self.shown, self.taking) = (self.most.max(size), size, None);
    }

    /// The kernel has stored the last byte of a file of this size.
    pub fn stored(&mut self, size: u64) {
        if self.shown == size {
            (self.least, self.unextended) = (size, Default::default());
        }
    }

    /// The kernel makes the file at least this long by itself. It has applied every change of size before.
    pub fn extends(&mut self, size: u64, locks: impl Fn() -> bool, now: Mono) {
        let is_locked = |(read, refused): &(Answer, Range<u64>)| {
            read.is_pending(now) && refused.start < size && size <= refused.end
        };
        if self.ending.iter().any(is_locked) && locks() {
            self.contended = (size - 1, now + APPLIED_AFTER * 2);
        }
        if self.taking.take_if(|(_, how)| *how == Taking::Change).is_some() {
            (self.least, self.most) = (self.shown, self.shown);
        }
        self.sizes(now);
        if size > self.least {
            self.unextended = (self.least_applied(now), now + APPLIED_AFTER * 3);
        }
        for known in [&mut self.least, &mut self.most, &mut self.shown] {
            *known = size.max(*known);
        }
    }

    /// Decides about a read of `bytes` that has found the end of the file at `end`, below the size that the kernel may
    /// have. If the kernel ignored that end, programs would read zeros up to its size (rule P3).
    pub fn ends(&mut self, bytes: Range<u64>, end: u64, request: Arrival, now: Mono) -> Ending {
        if end >= self.sizes(now).1 {
            return Ending::Answer;
        }
        if self.is_changing() || self.taking.is_some_and(|(_, how)| how == Taking::Change) {
            return Ending::Wait;
        }
        let oldest = self.waiting.first().map_or(now, |request| request.since);
        self.ending.retain(|(read, refused)| {
            (if refused.is_empty() { now } else { oldest }) < read.at + APPLIED_AFTER
        });
        // The kernel has sent this read after the refusal of the same bytes, and so after all upsets before that.
        let refused = self.ending.iter().rfind(|(read, refused)| {
            overlap(refused, &bytes) && (read.at..read.at + APPLIED_AFTER).contains(&request.at)
        });
        let sent = refused.map_or(Mono(0), |(read, _)| read.at);
        let upsets = self.answers.iter().filter(|other| {
            other.size.is_none_or(|size| size > end) && other.at > sent && other.may_follow(request)
        });
        let is_dropped = request.at.max(sent + APPLIED_AFTER) < self.dropped_until;
        let is_contended = bytes.contains(&self.contended.0) && request.at < self.contended.1;
        let is_ignored = crate::guard!(
            IGNORED_END_SHOWS_ZEROS,
            is_dropped || (upsets.clone().count() > 0 && !is_contended)
        );
        let is_upset_soon = upsets.clone().any(|other| other.is_pending(now))
            || (is_dropped && self.dropping > 0 && now < self.dropped_until);
        // This end would be an upset for a smaller one.
        let is_second = self.taking.is_some() && self.shown < end;
        if is_second || (is_ignored && is_upset_soon) {
            self.tried_until = now + TRY_QUIET;
            return Ending::Wait;
        }
        let answer = Answer::new(request.thread, None, now);
        if is_ignored {
            self.ending.push((answer, bytes));
            return Ending::Refuse;
        }
        self.ending.push((answer, 0..0));
        self.contended = Default::default();
        // A thread may have several reads under way, so its other ones do not follow this answer.
        self.show(end, 0, now);
        self.taking.get_or_insert((answer, Taking::End));
        Ending::Answer
    }

    // ---- upsets ----

    /// Whether the mount must cause no upset now, because the kernel must take the end of a read.
    pub fn is_quiet(&self, now: Mono) -> bool {
        now < self.tried_until || self.ending.iter().any(|(read, _)| read.is_pending(now))
    }

    /// Whether a write, a link or an unlink must wait for its answer.
    pub fn holds_back(&self, now: Mono) -> bool {
        self.is_quiet(now) && self.contended.1 <= now
    }

    /// Whether the kernel is about to repeat a refused read, which any attributes would upset.
    pub fn is_refusing(&self, now: Mono) -> bool {
        self.ending
            .last()
            .is_some_and(|(read, refused)| read.is_pending(now) && !refused.is_empty())
    }

    /// The file is not open any more, so the kernel has applied the answers to all reads.
    pub fn closed(&mut self) {
        self.ending.clear();
    }

    fn cancel(&mut self, now: Mono) {
        self.sizes(now);
        self.taking.take_if(|(_, how)| *how != Taking::Change);
    }

    /// A thread gets the answer to a write, a link or an unlink.
    pub fn upset(&mut self, thread: u32, now: Mono) {
        self.cancel(now);
        self.add(Answer::new(thread, None, now));
    }

    /// The mount begins to drop attributes or pages. Reads can be under way only if the file `is_open`. Returns the
    /// number of the drop.
    pub fn begin_drop(&mut self, is_open: bool, now: Mono) -> u64 {
        self.cancel(now);
        // The kernel ignores the sizes that it has not applied yet.
        self.answers.retain(|answer| answer.size.is_none());
        self.outdated_until = now + APPLIED_AFTER;
        if is_open {
            self.dropped_until = now + APPLIED_AFTER;
        }
        self.drops += 1;
        self.dropping += 1;
        self.drops
    }

    /// A drop has ended. If it `is_whole`, it has waited for every read that the kernel had sent before.
    pub fn end_drop(&mut self, number: u64, is_whole: bool) {
        self.dropping -= 1;
        if is_whole && number == self.drops {
            self.dropped_until = Mono(0);
        }
    }

    // ---- pages ----

    /// The kernel may drop pages until this time.
    pub fn empties(&mut self, until: Mono) {
        self.emptied_until = self.emptied_until.max(until + APPLIED_AFTER);
    }

    /// A thread gets these bytes for the kernel's pages.
    pub fn reads(&mut self, bytes: Range<u64>, thread: u32, now: Mono) {
        let is_recent = self.reads[0].is_some_and(|last| last.is_pending(now));
        let others = if is_recent { &self.read } else { &bytes };
        self.read = others.start.min(bytes.start)..others.end.max(bytes.end);
        let last = self.reads[0].replace(Answer::new(thread, None, now));
        self.reads[1] = last.filter(|last| last.thread != thread).or(self.reads[1]);
    }

    /// Whether the pages of a write may have their old content. The kernel copies a write into cached pages and unlocks
    /// them before it sends the request. They may have been dropped since, and read by another thread (rule P2). Such a
    /// read that still waits is repeated.
    pub fn may_miss(&mut self, written: &Range<u64>, write: Arrival) -> bool {
        for read in self.waiting.iter_mut().filter(|request| !request.changes) {
            read.is_skipped |= overlap(&read.bytes, written);
        }
        write.at < self.emptied_until && self.was_read(written, write)
    }

    /// Whether another thread may have read these bytes since the kernel copied their write, which was after the writer's
    /// previous answer. A page is locked until the kernel has applied its read, so earlier reads come before the copy.
    pub fn was_read(&self, written: &Range<u64>, write: Arrival) -> bool {
        let earlier = self.answers.iter().filter(|answer| answer.is_earlier_of(write));
        let copied = earlier.map(|answer| answer.at).max().unwrap_or_default();
        self.reads.iter().flatten().any(|read| read.at >= copied && read.may_follow(write))
            && overlap(&self.read, written)
    }

    /// The rest of an append may follow at this offset (rule K5).
    pub fn continues(&mut self, off: u64) {
        self.continued = (off, Vec::new());
    }

    /// Whether the kernel has split an append to this file.
    pub fn has_split(&self) -> bool {
        self.continued.0 > 0
    }

    /// Whether a read must fail because it may have locked a page for the rest of an append, whose length is not known. The kernel
    /// repeats a read only once. But a record must not tear, so the repetition fails too if it asks for a later page, or if it
    /// `is_overdue`: then it has probably locked the page again before the writer.
    pub fn makes_way(&mut self, bytes: &Range<u64>, thread: u32, is_overdue: bool) -> bool {
        let (off, refused) = &mut self.continued;
        let read = (thread, bytes.start.max(*off));
        let is_first = bytes.end > *off && !refused.contains(&read);
        refused.extend(is_first.then_some(read));
        is_first || (is_overdue && bytes.end > *off)
    }

    /// A request for these bytes begins to wait. Returns its number.
    pub fn waits(&mut self, bytes: Range<u64>, changes: bool, now: Mono) -> u64 {
        self.waited += 1;
        let number = self.waited;
        self.waiting.push(Waiting { number, since: now, bytes, changes, is_skipped: false });
        number
    }

    /// The request waits no more.
    pub fn end_wait(&mut self, number: u64) {
        self.waiting.retain(|request| request.number != number);
    }

    /// [`Races::end_wait`], unless a drop has left out the pages of the read since it began or since the last call. Then
    /// the read must be repeated, and this returns `false`.
    pub fn end_read(&mut self, number: u64) -> bool {
        let read = self.waiting.iter_mut().find(|request| request.number == number);
        let is_skipped = read.is_some_and(|read| std::mem::take(&mut read.is_skipped));
        if !crate::guard!(SKIPPED_READ_KEEPS_OLD_BYTES, is_skipped) {
            self.end_wait(number);
            return true;
        }
        false
    }

    /// Whether a request waits for pages that began until `until`.
    pub fn has_waiting(&self, until: Mono) -> bool {
        self.waiting.iter().any(|request| request.since <= until && !request.bytes.is_empty())
    }

    /// The bytes of the waiting requests in their order, each with whether it is a write. A drop leaves them out.
    pub fn skip_waiting(&mut self) -> Vec<(Range<u64>, bool)> {
        let mut skipped = Vec::new();
        for request in self.waiting.iter_mut().filter(|request| !request.bytes.is_empty()) {
            request.is_skipped = true;
            skipped.push((request.bytes.clone(), request.changes));
        }
        skipped.sort_unstable_by_key(|(bytes, _)| bytes.start);
        skipped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: Range<u64> = 0..4096;

    fn ms(ms: u64) -> Mono {
        Mono((1_000 + ms) * 1_000_000)
    }

    fn arrives(races: &mut Races, thread: u32, at_ms: u64) -> Arrival {
        let arrival = Arrival { thread, at: ms(at_ms) };
        races.sees(arrival, false);
        arrival
    }

    #[test]
    fn a_repeated_read_makes_way_for_the_rest_of_a_record_when_it_is_overdue() {
        let (mut races, next) = (Races::new((100, 100)), 4096..8192);
        races.continues(next.start);
        assert!(races.makes_way(&next, 7, false));
        assert!(!races.makes_way(&next, 7, false));
        assert!(races.makes_way(&next, 7, true));
        assert!(!races.makes_way(&PAGE, 7, true));
    }

    #[test]
    fn a_size_is_sure_when_its_thread_is_back_or_has_had_its_time() {
        let mut races = Races::new((100, 100));
        let stat = arrives(&mut races, 7, 0);
        races.answers(300, stat, false, ms(0));
        arrives(&mut races, 8, 1);
        assert_eq!(races.sizes(ms(1)), (100, 300));
        let stat = arrives(&mut races, 7, 2);
        assert_eq!(races.sizes(ms(2)), (300, 300));
        races.answers(50, stat, false, ms(2));
        assert_eq!((races.sizes(ms(201)), races.sizes(ms(202))), ((50, 300), (50, 50)));
    }

    #[test]
    fn a_write_of_another_thread_leaves_a_size_in_doubt_but_not_that_of_a_truncation() {
        let mut races = Races::new((100, 100));
        let stat = arrives(&mut races, 7, 0);
        races.answers(50, stat, false, ms(0));
        races.upset(8, ms(1));
        assert_eq!(races.sizes(ms(999)), (50, 100));
        races.answers_change(20, 7, ms(1_000));
        races.extends(30, || false, ms(1_001));
        races.upset(8, ms(1_001));
        assert_eq!(races.sizes(ms(1_001)), (30, 30));
    }

    #[test]
    fn an_end_that_the_kernel_would_ignore_is_refused_once() {
        let mut races = Races::new((100, 100));
        races.upset(8, ms(0));
        let read = arrives(&mut races, 7, 1);
        assert_eq!(races.ends(PAGE, 100, read, ms(1)), Ending::Answer, "the file has not shrunk");
        assert_eq!(races.ends(PAGE, 50, read, ms(1)), Ending::Wait);
        assert_eq!(races.ends(PAGE, 50, read, ms(200)), Ending::Refuse);
        assert!(races.is_quiet(ms(399)) && !races.is_quiet(ms(400)));
        let again = Arrival { thread: 7, at: ms(201) };
        assert_eq!(races.ends(PAGE, 50, again, ms(201)), Ending::Answer);
        assert_eq!(races.sizes(ms(401)), (50, 50));
    }

    #[test]
    fn a_write_upsets_a_read_also_if_its_thread_is_back() {
        let mut races = Races::new((100, 100));
        races.upset(8, ms(0));
        let own = arrives(&mut races, 8, 1);
        let other = arrives(&mut races, 7, 2);
        assert_eq!(races.ends(PAGE, 50, other, ms(2)), Ending::Refuse);
        assert_eq!(races.ends(PAGE, 50, own, ms(2)), Ending::Answer);
    }

    #[test]
    fn a_read_after_the_drop_of_all_pages_is_sure_of_its_end() {
        for (is_whole, ending) in [(true, Ending::Answer), (false, Ending::Refuse)] {
            let mut races = Races::new((100, 100));
            let drop = races.begin_drop(true, ms(0));
            let read = arrives(&mut races, 7, 1);
            assert_eq!(races.ends(PAGE, 50, read, ms(1)), Ending::Wait);
            races.end_drop(drop, is_whole);
            assert_eq!(races.ends(PAGE, 50, read, ms(2)), ending);
        }
    }

    #[test]
    fn only_the_read_of_another_thread_after_a_drop_misses_a_write() {
        let mut races = Races::new((9_000, 9_000));
        races.reads(PAGE, 7, ms(0));
        let [own, other] = [7, 8].map(|thread| Arrival { thread, at: ms(2) });
        assert!(!races.may_miss(&(10..20), other), "no page was dropped");
        races.empties(ms(1));
        assert!(races.may_miss(&(10..20), other) && !races.may_miss(&(4096..5000), other));
        assert!(!races.may_miss(&(10..20), own), "the writer has read the page itself");
    }
}
