//! Reads and writes, and what the kernel must drop from its caches after them.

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

/// How long the answer to a write waits for the drop of [`Outdated::Misplaced`] pages. The kernel may keep the last of
/// them locked until it has the answer, but only if no program can read that page from the cache.
const MISPLACED_WAIT: Duration = Duration::from_millis(10);
/// Bytes of the smallest pages that a kernel has.
const PAGE_BYTES: u64 = 4096;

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
    /// The inode, if the write changes its mode.
    changed: Option<InodeId>,
}

/// A write that has ended.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    outcome: Result<usize, Errno>,
    ino: InodeId,
    /// The kernel must drop the page with this tail before it gets the outcome.
    tail: Option<Tail>,
    outdated: Outdated,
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
    /// The write leaves a hole, and ends at `end`. The pages have bytes behind the old end that a truncation has cut
    /// off, and programs would read them.
    Uncovered { tail: Tail, end: u64 },
}

impl Written {
    /// The outcome, if the kernel may get it at once. Otherwise the caller must wait for [`Frontend::answer`].
    pub fn now(&self) -> Option<Result<usize, Errno>> {
        (self.tail.is_none() && self.outdated == Outdated::Nothing).then_some(self.outcome)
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
        let size = self.begin_read(call)?;
        let pages = self.client.read_pages_cached(handle, off, len, call.caller.thread)?;
        if self.ends_too_early(call, &pages, (off, len), size) {
            return None;
        }
        Some(self.send_pages(call, handle, pages))
    }

    /// Reads for the kernel's page cache. The result is shorter than `len` only if the file ends there by the size that
    /// the kernel knows.
    pub async fn read(
        &self,
        call: Call,
        handle: Handle,
        off: u64,
        len: usize,
    ) -> Result<Vec<Bytes>, Errno> {
        let _waiting = self.pages.waits(call.ino);
        if self.begin_read(call).is_none() {
            let (inode, client) = (self.client.cache.table.get_or_new(call.ino), &self.client);
            let loaded =
                client.loader.load_extents(&inode, off, client.limits.follower_age()).await;
            // A file that the masters no longer have does not change any more.
            if let Some(error) = loaded.err().filter(|error| *error != Errno::ESTALE) {
                return Err(self.failed(call, error));
            }
        }
        loop {
            let size = self.client.known_attr(call.ino).map_or(0, |attr| attr.size);
            let pages = self.client.read_pages(handle, off, len, call.caller.thread).await;
            let pages = pages.map_err(|error| self.failed(call, error))?;
            if !self.ends_too_early(call, &pages, (off, len), size) {
                return Ok(self.send_pages(call, handle, pages));
            }
        }
    }

    /// The size of the file that the kernel reads; `None` if another mount may have changed the file. The kernel does
    /// not ask for the attributes before it reads for a mapping or for splice(2).
    fn begin_read(&self, call: Call) -> Option<u64> {
        self.view.sees_thread(call.ino, call.caller.thread);
        self.pages.fills(call.ino);
        let inode = self.client.cache.table.get(call.ino)?;
        let state = inode.lock();
        let may_be_old = crate::guard!(PAGE_READ_USES_OLD_EXTENTS, !state.knows_content(now()));
        (!may_be_old).then(|| state.size())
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
        let found: usize = pages.pieces.iter().map(Bytes::len).sum();
        let end = off + found as u64;
        self.view.sends_pages(call.ino, off + len as u64);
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
        Writing { call, handle, manner, from_cache: request.from_cache, changed }
    }

    /// [`Frontend::write`] if it can be done without waiting. Otherwise writes nothing and returns `None`.
    pub fn write_buffered(&self, writing: Writing, off: u64, data: &[u8]) -> Option<Written> {
        let how = self.how(writing, off, data.len());
        let outcome = self.client.write_part_buffered(writing.handle, off, data, how)?;
        Some(self.written(writing, off, outcome))
    }

    /// Writes, and returns the length of `data`.
    pub async fn write(&self, writing: Writing, off: u64, data: Bytes) -> Result<usize, Errno> {
        let waiting = self.pages.waits(writing.call.ino);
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
        // The kernel's FSYNC follows a synchronous write through its pages.
        let synchronous = writing.manner.synchronous && !unfinished;
        (Manner { synchronous, ..writing.manner }, unfinished)
    }

    /// The result of a write for the kernel, when the kernel may get it.
    pub async fn answer(&self, written: Written) -> Result<usize, Errno> {
        let ino = written.ino;
        if let Some(tail) = written.tail {
            self.drop_page_of(ino, tail).await;
        }
        match written.outdated {
            Outdated::Nothing => {}
            Outdated::Bypassed { off, len } => self.cache.drop_pages(ino, off..off + len).await,
            Outdated::Misplaced { off, end } => {
                crate::mark!("append at another end than the kernel's");
                self.drop_written_pages(ino, off..end).await;
            }
            Outdated::Uncovered { tail, end } => {
                crate::mark!("write uncovers bytes that were cut off");
                let last_page = (end - 1) / PAGE_BYTES * PAGE_BYTES;
                if tail.end < last_page {
                    self.cache.drop_pages(ino, tail.end..last_page).await;
                }
                self.drop_written_pages(ino, last_page..u64::MAX).await;
                self.view.tail_dropped(ino, tail);
            }
        }
        written.outcome
    }

    /// Drops the pages with these bytes, of which a write that is not answered yet may have locked one.
    async fn drop_written_pages(&self, ino: InodeId, bytes: Range<u64>) {
        let dropping = self.client.runtime.spawn(self.cache.drop_pages(ino, bytes));
        let _ = tokio::time::timeout(MISPLACED_WAIT, dropping).await;
    }

    /// What the kernel must drop before it gets the answer to a write of `len` bytes. If the write goes through the
    /// page cache, the kernel itself puts the new bytes into its pages.
    fn outdated(&self, writing: Writing, off: u64, len: u64) -> (Option<Tail>, Outdated) {
        let (ino, appends) = (writing.call.ino, writing.manner.appends);
        if !self.view.has_pages(ino) {
            return Default::default();
        }
        let Ok(open) = self.client.handles.get(writing.handle) else { return Default::default() };
        let (size, has_readers, floats) = {
            let mut state = open.inode.lock();
            let floats = appends && self.client.placing_of_append(&state) == Placing::Floating;
            (state.size(), state.file().opens.any_page_reader(), floats)
        };
        let written_to = off.saturating_add(len);
        let read_to = || self.view.take_pages_behind(ino, off);
        if !writing.from_cache && open.direct.load(Ordering::Relaxed) {
            let tail = self.view.outdated_tail(ino, if appends { u64::MAX } else { written_to });
            // A reader may have got a page that ends in zeros since the kernel last took in a size.
            if appends && let Some(end) = read_to() {
                return (tail, Outdated::Bypassed { off, len: end - off });
            }
            // Old kernels drop no pages by themselves. There fcntl(2) may have taken O_APPEND from the descriptor.
            let is_shared = (has_readers || open.appends()) && !appends && len > 0;
            return (
                tail,
                if is_shared { Outdated::Bypassed { off, len } } else { Outdated::Nothing },
            );
        }
        let uncovered = self.old_bytes_below(ino, off).filter(|_| !writing.from_cache && !appends);
        if let Some(tail) = uncovered {
            return (None, Outdated::Uncovered { tail, end: written_to });
        }
        self.view.extended(ino, written_to);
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
        Default::default()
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
        self.cache.drop_pages(ino, tail.end..u64::MAX).await;
        self.view.tail_dropped(ino, tail);
    }

    fn written(&self, writing: Writing, off: u64, outcome: Result<usize, Errno>) -> Written {
        self.mode_changed(writing.changed);
        let (tail, outdated) =
            outcome.map(|len| self.outdated(writing, off, len as u64)).unwrap_or_default();
        let outcome = outcome.map_err(|error| self.failed(writing.call, error));
        Written { outcome, ino: writing.call.ino, tail, outdated }
    }

    /// fallocate(2) with `mode` 0 or FALLOC_FL_KEEP_SIZE. `clears_setid` tells whether it clears setuid and setgid.
    pub async fn allocate(
        &self,
        call: Call,
        handle: Handle,
        (off, len): (u64, u64),
        mode: i32,
        clears_setid: bool,
    ) -> Result<(), Errno> {
        let changed = if clears_setid { self.client.kill_priv(handle) } else { None };
        let outcome = self.client.allocate(handle, off, len, mode != 0).await;
        if outcome.is_ok() && mode == 0 {
            self.drop_old_bytes(call.ino, off.saturating_add(len)).await;
            self.view.extended(call.ino, off.saturating_add(len));
        }
        self.mode_changed(changed);
        self.settle(call, outcome)
    }

    /// Makes the kernel drop its cached attributes of a file that has lost setuid or setgid. This must happen before
    /// the write is answered, because the kernel runs programs with the setuid and setgid bits of the cached mode.
    ///
    /// During the write the kernel holds the inode's lock. Invalidating only attributes does not wait for that lock.
    fn mode_changed(&self, changed: Option<InodeId>) {
        if let Some(ino) = changed {
            self.cache.drop_attributes(ino);
        }
    }
}
