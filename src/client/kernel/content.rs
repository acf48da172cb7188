//! Reads and writes, and what the kernel must drop from its caches after them.

use super::open_pages::{PAGE_BYTES, TRIED_EVERY};
use super::races::{Ending, Races};
use super::view::Tail;
use super::{Call, Frontend};
use crate::client::cache::uncommitted::Placing;
use crate::client::{Handle, Manner, Pages};
use crate::errno::Errno;
use crate::ids::InodeId;
use crate::seam::now;
use bytes::Bytes;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Longest time for which readers can make an append drop their pages again.
const DROPPED_WITHIN: Duration = Duration::from_secs(5);
/// Longest wait of a read for the mount's next shares.
const SHARES_BACK_WITHIN: Duration = Duration::from_secs(3);
/// How long a repeated read waits for the rest of a record before it fails, which its program sees.
const REPETITION_WAITS: Duration = Duration::from_millis(100);

/// How the kernel requests a write.
#[derive(Clone, Copy, Debug)]
pub struct WriteRequest {
    /// Linux open flags for this one write. They may differ from those of the open (RWF_DSYNC, or O_APPEND changed by
    /// fcntl).
    pub flags: i32,
    /// The kernel writes back pages of its cache.
    pub from_cache: bool,
    /// The write clears setuid and setgid.
    pub clears_setid: bool,
}

/// A write that has begun.
#[derive(Clone, Copy, Debug)]
pub struct Writing {
    call: Call,
    handle: Handle,
    manner: Manner,
    /// The kernel writes back pages of its cache.
    from_cache: bool,
    /// The write may be one of several parts of an append, which the kernel sends at once.
    may_be_part: bool,
    /// The inode, if the write changes its mode.
    changed: Option<InodeId>,
}

/// A write that has ended.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    outcome: Result<usize, Errno>,
    call: Call,
    /// The kernel must not get the outcome yet, because it is taking the end of a read.
    is_held_back: bool,
    /// The kernel must drop the page with this tail before it gets the outcome.
    tail: Option<Tail>,
    outdated: Outdated,
    /// The size that an append gives the file in the kernel. After another mount's truncation that is too large.
    appended_to: Option<u64>,
}

/// Further pages that the kernel must drop before it gets the outcome of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Outdated {
    #[default]
    Nothing,
    /// The write of these bytes has bypassed the pages. The kernel has dropped them before the write, but a reader may
    /// have fetched their old content again since.
    Bypassed { off: u64, len: u64 },
    /// The kernel has put an append into its pages at an old end of the file, because another mount has changed the
    /// size, or may still do so. The pages of these bytes are wrong.
    Misplaced { off: u64, end: u64 },
    /// The pages of these bytes may have their old content, or no notice would tell of their next change (rule P2).
    Unsure { off: u64, end: u64 },
    /// The write leaves a hole, and ends at `end`. The pages have bytes behind the old end that a truncation has cut
    /// off, and programs would read them.
    Uncovered { tail: Tail, end: u64 },
}

impl Written {
    /// The outcome, if the kernel may get it at once. Otherwise the caller must wait for [`Frontend::answer`].
    pub fn now(&self) -> Option<Result<usize, Errno>> {
        let drops = self.tail.is_some() || self.outdated != Outdated::Nothing;
        (!drops && !self.is_held_back).then_some(self.outcome)
    }
}

impl Frontend {
    /// [`Frontend::read`] from the client's caches; `None` if they do not hold all of it.
    pub fn read_cached(
        &self,
        call: Call,
        handle: Handle,
        off: u64,
        len: usize,
    ) -> Option<Vec<Bytes>> {
        let before = self.begin_read(call.ino)?;
        // A write that this read misses must know of it.
        self.view.sends_pages(call.ino, off..off + len as u64, call.caller.thread);
        let pages = self.client.read_pages_cached(handle, off, len, call.caller.thread)?;
        let is_cut = self.is_cut(call.ino, off + pages.bytes(), off + len as u64);
        if is_cut || self.ends_too_early(call, &pages, (off, len), before) {
            return None;
        }
        Some(self.send_pages(call, handle, pages))
    }

    /// Reads for the kernel's page cache. The result is shorter than `len` only if the file ends there by the size that
    /// the kernel knows, or takes from this answer. EINTR makes the kernel ask again (rule P3).
    pub async fn read(
        &self,
        call: Call,
        handle: Handle,
        off: u64,
        len: usize,
    ) -> Result<Vec<Bytes>, Errno> {
        let bytes = off..off + len as u64;
        let uses_pages = self.client.handles.get(handle).is_ok_and(|open| open.uses_pages());
        let waiting =
            self.pages.waits(call.ino, if uses_pages { bytes.clone() } else { 0..0 }, false);
        loop {
            let before = match self.begin_read(call.ino) {
                Some(before) => before,
                None => tokio::select! {
                    biased;
                    () = self.blocks_record(call, &bytes), if uses_pages => return Err(self.failed(call, Errno::EINTR)),
                    before = self.reload(call, off) => before?,
                },
            };
            let pages = tokio::select! {
                biased;
                () = self.blocks_record(call, &bytes), if uses_pages => Err(Errno::EINTR),
                pages = self.client.read_pages(handle, off, len, call.caller.thread) => pages,
            };
            let pages = pages.map_err(|error| self.failed(call, error))?;
            let end = off + pages.bytes();
            let is_cut = uses_pages && self.is_cut(call.ino, end, bytes.end);
            if self.ends_too_early(call, &pages, (off, len), before) {
                continue;
            }
            let ends = |races: &mut Races| races.ends(bytes.clone(), end, call.arrival(), now());
            match is_cut
                .then(|| self.view.races(call.ino, ends))
                .flatten()
                .unwrap_or(Ending::Answer)
            {
                Ending::Answer if waiting.end_read() => {
                    return Ok(self.send_pages(call, handle, pages));
                }
                Ending::Answer => {
                    crate::mark!("read repeated after a drop");
                }
                Ending::Wait => tokio::time::sleep(TRIED_EVERY).await,
                Ending::Refuse => {
                    crate::mark!("read refused so that the kernel takes its end");
                    return Err(self.failed(call, Errno::EINTR));
                }
            }
        }
    }

    /// Returns when the rest of an appended record waits for a page that this read has locked (rule K5).
    async fn blocks_record(&self, call: Call, bytes: &Range<u64>) {
        let is_unfinished = || {
            self.client.cache.table.peek(call.ino).is_some_and(|inode| {
                let mut state = inode.lock();
                state.floats() && state.file().uncommitted.is_unfinished()
            })
        };
        // Only the reads of a file whose appends the kernel splits pay for a timer.
        let is_split = self.view.races(call.ino, |races| races.has_split()) == Some(true);
        if !crate::guard!(READ_TEARS_RECORD, is_split) {
            return std::future::pending().await;
        }
        let overdue = now() + REPETITION_WAITS;
        let makes_way =
            |races: &mut Races| races.makes_way(bytes, call.caller.thread, now() >= overdue);
        while !(is_unfinished() && self.view.races(call.ino, makes_way) == Some(true)) {
            tokio::time::sleep(TRIED_EVERY * 20).await;
        }
        crate::mark!("read refused for the rest of a record");
    }

    /// Must be called before each read for the kernel. Returns the file's size; `None` if another mount may have changed it.
    fn begin_read(&self, ino: InodeId) -> Option<u64> {
        let is_known = self.client.cache.table.get(ino)?.lock().knows_content(now());
        (!crate::guard!(PAGE_READ_USES_OLD_EXTENTS, !is_known)).then(|| self.size_for_pages(ino))
    }

    /// [`Frontend::begin_read`] that asks the masters.
    async fn reload(&self, call: Call, off: u64) -> Result<u64, Errno> {
        let (inode, client) = (self.client.cache.table.get_or_new(call.ino), &self.client);
        let load = || client.loader.load_extents(&inode, off, client.limits.follower_age());
        let mut loaded = load().await;
        // Without a share no notice would end the pages (rule P1). The masters answer again, so a Watch comes soon.
        let is_unshared = loaded.is_ok() && !inode.lock().knows_content(now());
        if crate::guard!(PAGES_FILLED_WITHOUT_SHARE, is_unshared)
            && client.cache.shares.are_offered()
        {
            let until = now() + SHARES_BACK_WITHIN;
            while client.cache.shares.have_lapsed() && now() < until {
                tokio::time::sleep(TRIED_EVERY).await;
            }
            loaded = load().await;
        }
        match loaded {
            // A file that the masters no longer have does not change any more.
            Ok(_) | Err(Errno::ESTALE) => Ok(self.size_for_pages(call.ino)),
            Err(error) => Err(self.failed(call, error)),
        }
    }

    fn size_for_pages(&self, ino: InodeId) -> u64 {
        if self.view.has_pages(ino) {
            self.pages.fills(ino);
        }
        self.client.known_attr(ino).map_or(0, |attr| attr.size)
    }

    /// Whether a read up to `wanted` ends at `end`, below the size that the kernel may have. Must be called before
    /// [`Frontend::ends_too_early`], which tells whether a write has raised that size since the read.
    fn is_cut(&self, ino: InodeId, end: u64, wanted: u64) -> bool {
        end < wanted && self.view.races(ino, |races| end < races.sizes(now()).1) == Some(true)
    }

    /// Records where the file ends, if a read of `len` bytes from `off` on has found that. Returns whether the file has
    /// grown since it had `before` bytes: then the read must be repeated, because the kernel may get the new size before
    /// this answer.
    fn ends_too_early(
        &self,
        call: Call,
        pages: &Pages,
        (off, len): (u64, usize),
        before: u64,
    ) -> bool {
        let (found, len) = (pages.bytes(), len as u64);
        let end = off + found;
        self.view.sends_pages(call.ino, off..off + len, call.caller.thread);
        let size = self.client.known_attr(call.ino).map_or(0, |attr| attr.size);
        if found > 0 && end > before.min(size) {
            // The answer may have bytes that a truncation has cut off.
            if size > before {
                return true;
            }
            self.view.sends_tail(call.ino, size, true);
        }
        if found == len {
            return false;
        }
        self.view.sends_end(call.ino, end);
        self.client.known_attr(call.ino).is_some_and(|attr| end < attr.size)
    }

    /// The bytes of pages that the kernel gets now. If it must drop some of them later, this starts a task for that.
    fn send_pages(&self, call: Call, handle: Handle, pages: Pages) -> Vec<Bytes> {
        self.view.sees_handle(call.ino, handle);
        if let Some(old) = pages.old {
            self.client.runtime.spawn(self.pages.clone().drop_old(old));
        }
        pages.pieces
    }

    /// Must be called once before each [`Frontend::write_buffered`] or [`Frontend::write`].
    pub fn begin_write(&self, call: Call, handle: Handle, request: WriteRequest) -> Writing {
        if request.from_cache {
            self.check_mapped_write(call.ino);
        }
        // Pages that the kernel writes back from its cache go to their own offset, so the flags of their handle do not
        // count.
        let has = |flag: i32| !request.from_cache && request.flags & flag != 0;
        let manner =
            Manner { appends: has(libc::O_APPEND), synchronous: has(libc::O_SYNC | libc::O_DSYNC) };
        let changed = if request.clears_setid { self.client.kill_priv(handle) } else { None };
        if !request.from_cache && self.view.has_pages(call.ino) {
            self.pages.fills(call.ino);
        }
        let is_direct = || {
            let open = self.client.handles.get(handle);
            has(libc::O_DIRECT) || open.is_ok_and(|open| open.direct.load(Ordering::Relaxed))
        };
        let may_be_part = crate::guard!(APPEND_PARTS_IN_ANY_ORDER, manner.appends)
            && self.direct_io.load(Ordering::Relaxed)
            && is_direct();
        Writing { call, handle, manner, from_cache: request.from_cache, may_be_part, changed }
    }

    /// [`Frontend::write`] if it can be done without waiting. Otherwise writes nothing and returns `None`.
    pub fn write_buffered(&self, writing: Writing, off: u64, data: &[u8]) -> Option<Written> {
        if writing.may_be_part && !self.is_next_part(writing.call.ino, off) {
            return None;
        }
        let how = self.how(writing, off, data.len());
        let outcome = self.client.write_part_buffered(writing.handle, off, data, how)?;
        Some(self.written(writing, off, outcome))
    }

    /// Writes, and returns the length of `data`.
    pub async fn write(&self, writing: Writing, off: u64, data: Bytes) -> Result<usize, Errno> {
        let ino = writing.call.ino;
        let waiting = self.pages.waits(ino, off..off + data.len() as u64, !writing.from_cache);
        let turn = if writing.may_be_part { Some(self.turn_of_part(ino, off).await) } else { None };
        if let Some(Err(error)) = turn {
            return self.written(writing, off, Err(error)).outcome;
        }
        let how = self.how(writing, off, data.len());
        let outcome = self.client.write_part(writing.handle, off, data, how).await;
        drop(waiting);
        // A write through the page cache keeps its page locked, which a notice may need (rule S4). The kernel's FSYNC
        // follows such a write, and waits instead.
        let open = self.client.handles.get(writing.handle);
        if writing.manner.synchronous && open.is_ok_and(|open| open.direct.load(Ordering::Relaxed))
        {
            self.client.session.settled().await;
        }
        self.answer(self.written(writing, off, outcome)).await
    }

    /// How the client does a write, and whether the rest of a record may follow (rule K5). In the page cache the kernel
    /// ends a request with the first page, unless that page is cached or written as a whole.
    fn how(&self, writing: Writing, off: u64, len: usize) -> (Manner, bool) {
        let fills_page =
            !off.is_multiple_of(PAGE_BYTES) && (off + len as u64).is_multiple_of(PAGE_BYTES);
        let is_paged = || {
            let open = self.client.handles.get(writing.handle);
            open.is_ok_and(|open| !open.direct.load(Ordering::Relaxed))
        };
        let unfinished = crate::guard!(APPEND_SPLIT_AT_PAGE, writing.manner.appends && fills_page)
            && is_paged()
            && self.client.masters_append();
        if unfinished {
            self.view.races(writing.call.ino, |races| races.continues(off + len as u64));
        }
        // The kernel's FSYNC follows a synchronous write through its pages.
        let synchronous = writing.manner.synchronous && !unfinished;
        (Manner { synchronous, ..writing.manner }, unfinished)
    }

    /// The result of a write for the kernel, when the kernel may get it.
    pub async fn answer(&self, written: Written) -> Result<usize, Errno> {
        let (ino, thread) = (written.call.ino, written.call.caller.thread);
        if let Some(outcome) = written.now() {
            return outcome;
        }
        if let Some(tail) = written.tail {
            self.drop_page_of(ino, tail).await;
        }
        self.pages.upset(ino, thread).await;
        match written.outdated {
            Outdated::Nothing => {}
            Outdated::Bypassed { off, len } => self.cache.drop_pages(ino, off..off + len).await,
            Outdated::Misplaced { off, end } => {
                crate::mark!("append at another end than the kernel's");
                // A later append must not go into a page that this drop has not reached.
                let behind = written.appended_to.unwrap_or(off).next_multiple_of(PAGE_BYTES);
                if behind < end && !self.pages.drop_written(ino, behind..end).await {
                    self.view.keeps_pages(ino, end);
                }
                self.pages.drop_written(ino, off..end.min(behind)).await;
            }
            Outdated::Unsure { off, end } => _ = self.pages.drop_written(ino, off..end).await,
            Outdated::Uncovered { tail, end } => {
                crate::mark!("write uncovers bytes that were cut off");
                let last_page = (end - 1) / PAGE_BYTES * PAGE_BYTES;
                if tail.end < last_page {
                    self.cache.drop_pages(ino, tail.end..last_page).await;
                }
                self.pages.drop_written(ino, last_page..u64::MAX).await;
                self.view.tail_dropped(ino, tail);
            }
        }
        self.pages.upset(ino, thread).await;
        // A read may have lowered the kernel's size meanwhile. The append raises it again, over the zeros of that read.
        while let Some(size) = written.appended_to
            && self.view.extends(ino, size, || false)
            && let Some(tail) = self.view.outdated_tail(ino, size)
            && crate::guard!(
                APPEND_UNCOVERS_ZEROS,
                now() < written.call.arrival().at + DROPPED_WITHIN
            )
        {
            self.pages.drop_written(ino, tail.end..u64::MAX).await;
            self.view.tail_dropped(ino, tail);
            self.pages.upset(ino, thread).await;
        }
        written.outcome
    }

    /// What the kernel must drop before it gets the answer to a write of `len` bytes. If the write goes through the
    /// page cache, the kernel itself puts the new bytes into its pages.
    fn outdated(&self, writing: Writing, off: u64, len: u64) -> (Option<Tail>, Outdated) {
        let (ino, appends) = (writing.call.ino, writing.manner.appends);
        let written_to = off.saturating_add(len);
        let locks = || self.client.handles.get(writing.handle).is_ok_and(|open| open.uses_pages());
        if !self.view.extends(ino, written_to, locks) {
            return Default::default();
        }
        let Ok(open) = self.client.handles.get(writing.handle) else { return Default::default() };
        let (size, has_readers, floats, is_known) = {
            let mut state = open.inode.lock();
            let floats = appends && self.client.placing_of_append(&state) == Placing::Floating;
            (state.size(), state.file().opens.any_page_reader(), floats, state.knows_content(now()))
        };
        let read_to = || self.view.take_pages_behind(ino, off);
        if !writing.from_cache && open.direct.load(Ordering::Relaxed) {
            let tail = self.view.outdated_tail(ino, if appends { u64::MAX } else { written_to });
            // A reader may have got a page that ends in zeros since the kernel last took in a size.
            if appends && let Some(end) = read_to() {
                return (tail, Outdated::Bypassed { off, len: end - off });
            }
            // Old kernels drop no pages by themselves. There fcntl(2) may have taken O_APPEND from the descriptor.
            let was_read =
                |races: &mut Races| races.was_read(&(off..written_to), writing.call.arrival());
            let is_read = has_readers || self.view.races(ino, was_read) == Some(true);
            let is_shared = (is_read || open.appends()) && !appends && len > 0;
            return (
                tail,
                if is_shared { Outdated::Bypassed { off, len } } else { Outdated::Nothing },
            );
        }
        let uncovered = self.old_bytes_below(ino, off).filter(|_| !writing.from_cache && !appends);
        if let Some(tail) = uncovered {
            return (None, Outdated::Uncovered { tail, end: written_to });
        }
        self.view.moves_tail(ino, written_to);
        if crate::guard!(FLOATING_BYTES_STAY_IN_PAGES, floats) {
            // The kernel keeps the pages that it had read, and those that the append has filled. It has locked any
            // other page of the append, so a drop of that one would only wait.
            let filled_to = written_to - written_to % PAGE_BYTES;
            let filled = (filled_to > off.next_multiple_of(PAGE_BYTES)).then_some(filled_to);
            if let Some(end) = read_to().max(filled) {
                return (None, Outdated::Misplaced { off, end });
            }
        } else if appends && size != written_to {
            let off = off.min(size.saturating_sub(len));
            return (None, Outdated::Misplaced { off, end: u64::MAX });
        }
        (None, self.unsure(writing, off..written_to, is_known).unwrap_or_default())
    }

    /// The pages of a write through the page cache that the kernel must not keep (rule P2). `is_known` says whether the
    /// client would hear of another mount's change.
    fn unsure(&self, writing: Writing, written: Range<u64>, is_known: bool) -> Option<Outdated> {
        let (call, Range { start: off, end }) = (writing.call, written.clone());
        if writing.from_cache {
            return None;
        }
        let may_miss = self.view.races(call.ino, |races| races.may_miss(&written, call.arrival()));
        if crate::guard!(REREAD_PAGE_MISSES_WRITE, may_miss == Some(true)) {
            crate::mark!("written page was read again meanwhile");
            return Some(Outdated::Unsure { off, end });
        }
        // The kernel keeps a page that it had not cached only if the write fills it.
        let (off, end) = (off.next_multiple_of(PAGE_BYTES), end - end % PAGE_BYTES);
        (crate::guard!(UNSHARED_WRITE_STAYS_IN_PAGES, !is_known) && off < end)
            .then_some(Outdated::Unsure { off, end })
    }

    /// The tail of a file, if programs would read bytes that were cut off once the file has `size` bytes.
    fn old_bytes_below(&self, ino: InodeId, size: u64) -> Option<Tail> {
        let tail = self.view.outdated_tail(ino, size);
        tail.filter(|tail| crate::guard!(CUT_BYTES_REAPPEAR, tail.has_old_bytes))
    }

    /// Must be called before the kernel learns that this mount has given a file `size` bytes without a write.
    pub(super) async fn drop_old_bytes(&self, ino: InodeId, size: u64) {
        if let Some(tail) = self.old_bytes_below(ino, size) {
            self.drop_page_of(ino, tail).await;
        }
    }

    /// Makes the kernel drop the page where the file ended, if the file has grown to `size` since. Must be called before
    /// the kernel gets that size.
    pub(super) async fn drop_tail(&self, ino: InodeId, size: u64) {
        if let Some(tail) = self.view.outdated_tail(ino, size) {
            self.drop_page_of(ino, tail).await;
        }
    }

    async fn drop_page_of(&self, ino: InodeId, tail: Tail) {
        self.pages.drop_pages(ino, tail.end..u64::MAX).await;
        self.view.tail_dropped(ino, tail);
    }

    fn written(&self, writing: Writing, off: u64, outcome: Result<usize, Errno>) -> Written {
        self.mode_changed(writing.changed);
        if let (true, Err(errno)) = (writing.may_be_part, outcome) {
            self.parts.failed(writing.call.ino, off, errno);
        }
        let (tail, outdated) =
            outcome.map(|len| self.outdated(writing, off, len as u64)).unwrap_or_default();
        let outcome = outcome.map_err(|error| self.failed(writing.call, error));
        let call = writing.call;
        // The kernel takes no notice of the answer to the write-back of a page.
        let is_held_back =
            !writing.from_cache && !self.pages.try_upset(call.ino, call.caller.thread);
        let appended_to =
            outcome.ok().filter(|_| writing.manner.appends).map(|len| off + len as u64);
        Written { outcome, call, is_held_back, tail, outdated, appended_to }
    }

    /// Makes the kernel drop its cached attributes of a file that has lost setuid or setgid. This must happen before
    /// the write is answered, because the kernel runs programs with the setuid and setgid bits of the cached mode.
    ///
    /// During the write the kernel holds the inode's lock. Invalidating only attributes does not wait for that lock.
    pub(super) fn mode_changed(&self, changed: Option<InodeId>) {
        if let Some(ino) = changed {
            self.cache.drop_attributes(ino);
        }
    }
}
