//! Writes, and the pages that the kernel must drop before it gets their answers (invariant P2).

use super::file::{FileState, PAGE_BYTES, Route, Wait, Write};
use super::parts::PART_BYTES_MIN;
use super::{Call, Frontend};
use crate::cache::uncommitted::Placing;
use crate::cache::validity::Fact;
use crate::ops::write::How;
use crate::{Handle, Manner};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::Attr;
use mooseng_core::seam::now;
use mooseng_core::{guard, mark};
use std::ops::Range;
use std::sync::atomic::Ordering;

/// How often readers can make an append drop their pages again.
const DROPS_MAX: usize = 100;

/// How the kernel requests a write.
#[derive(Clone, Copy, Debug)]
pub struct WriteRequest {
    /// Linux open flags for this one write. They may differ from those of the open (RWF_DSYNC, or
    /// O_APPEND changed by fcntl).
    pub flags: i32,
    pub route: Route,
    /// The write clears setuid and setgid.
    pub clears_setid: bool,
}

/// A write that has begun.
#[derive(Clone, Copy, Debug)]
pub struct Writing {
    /// The request, which now has its actor.
    pub call: Call,
    handle: Handle,
    manner: Manner,
    route: Route,
    /// The write bypasses the pages, and the kernel has neither written them back nor dropped them.
    leaves_pages: bool,
    /// The write may be one of several parts of an append, which the kernel sends at once.
    may_be_part: bool,
    /// The inode, if the write changes its mode.
    changed: Option<InodeId>,
}

/// A write that has ended.
#[derive(Clone, Debug)]
pub struct Written {
    outcome: Result<usize, Errno>,
    ino: InodeId,
    /// What the kernel must not hear of yet, with the bytes whose pages must go first.
    held: Option<(Write, Option<Range<u64>>)>,
}

impl Written {
    /// The outcome, if the kernel may get it at once. Otherwise the caller must wait for
    /// [`Frontend::answer`].
    pub fn now(&self) -> Option<Result<usize, Errno>> {
        self.held.is_none().then_some(self.outcome)
    }
}

impl Frontend {
    /// Must be called once before each [`Frontend::write_buffered`] or [`Frontend::write`].
    pub fn begin_write(&self, mut call: Call, handle: Handle, request: WriteRequest) -> Writing {
        let route = request.route;
        if route == Route::Back {
            self.check_mapped_write(call.ino);
        } else {
            call.actor = self.count_for(call.caller);
        }
        // Pages that the kernel writes back go to their own offset, so the flags of their handle do
        // not count.
        let has = |flag: i32| route != Route::Back && request.flags & flag != 0;
        let manner =
            Manner { appends: has(libc::O_APPEND), synchronous: has(libc::O_SYNC | libc::O_DSYNC) };
        let changed = if request.clears_setid { self.client.kill_priv(handle) } else { None };
        let is_direct = route == Route::Direct;
        let is_new = self.files.direct_io.load(Ordering::Relaxed);
        let leaves_pages = is_direct && !is_new && !manner.appends && self.bypasses_pages(handle);
        let may_be_part = guard!(APPEND_PARTS_IN_ANY_ORDER, manner.appends) && is_direct && is_new;
        Writing { call, handle, manner, route, leaves_pages, may_be_part, changed }
    }

    /// Whether the mount has told the kernel to bypass the pages for this descriptor.
    pub(super) fn bypasses_pages(&self, handle: Handle) -> bool {
        self.client.handles.get(handle).is_ok_and(|open| open.direct.load(Ordering::Relaxed))
    }

    /// [`Frontend::write`] if it can be done without waiting. Otherwise writes nothing and returns
    /// `None`.
    pub fn write_buffered(&self, writing: Writing, off: u64, data: &[u8]) -> Option<Written> {
        if writing.leaves_pages
            || (writing.may_be_part && !self.is_next_part(writing.call.ino, off))
        {
            return None;
        }
        let how = self.how(writing, off, data.len());
        let kept = &data[..self.kept(writing, off, data.len())];
        let write = || self.client.write_part_buffered(writing.handle, off, kept, how);
        let outcome = writing.call.actor.does(write)?;
        Some(self.written(writing, off, outcome.map(|_| data.len())))
    }

    /// Writes, and returns the length of `data`.
    pub async fn write(&self, writing: Writing, off: u64, data: Bytes) -> Result<usize, Errno> {
        let ino = writing.call.ino;
        let end = off + data.len() as u64;
        let bytes = off..end;
        let waiting = match writing.route {
            Route::Pages => self.files.waits(ino, Wait::Write, bytes.clone()),
            Route::Direct => self.files.waits(ino, Wait::Write, 0..0),
            Route::Back => self.files.waits(ino, Wait::Pages, bytes.clone()),
        };
        if writing.leaves_pages {
            self.files.drop_pages(ino, bytes).await;
        }
        let turn = if writing.may_be_part { Some(self.turn_of_part(ino, off).await) } else { None };
        let outcome = match turn {
            Some(Err(error)) => Err(error),
            _ => {
                let how = self.how(writing, off, data.len());
                let kept = data.slice(..self.kept(writing, off, data.len()));
                self.client.write_part(writing.handle, off, kept, how).await.map(|_| data.len())
            }
        };
        // A write through the page cache keeps its page locked, which a notice may need (invariant
        // S4). The kernel's FSYNC follows such a write, and waits instead.
        if writing.manner.synchronous && self.bypasses_pages(writing.handle) {
            self.client.session.settled().await;
            // The kernel adds an append to the size that it had before, which may lack another
            // mount's records.
            if writing.manner.appends && self.files.present(ino).size > end {
                self.files.refresh(ino, false).await;
            }
        }
        drop(waiting);
        self.answer(self.written(writing, off, outcome)).await
    }

    /// How many of a write's bytes count. A page that the kernel writes back must not undo another
    /// mount's truncation, which would have discarded it on one machine (invariant P5).
    fn kept(&self, writing: Writing, off: u64, len: usize) -> usize {
        let ino = writing.call.ino;
        let attr = (writing.route == Route::Back).then(|| self.client.known_attr(ino)).flatten();
        let is_cut = |attr: &Attr| self.files.is(ino, |file| file.is_longer_than(attr.size));
        let cut = attr.filter(|attr| guard!(MAPPED_PAGE_UNDOES_TRUNCATION, is_cut(attr)));
        cut.map_or(len, |attr| attr.size.saturating_sub(off).min(len as u64) as usize)
    }

    /// How the client does a write, and whether the rest of a record may follow (invariant K5). In
    /// the page cache the kernel ends a request with the first page, unless that page is cached or
    /// written as a whole.
    fn how(&self, writing: Writing, off: u64, len: usize) -> How {
        let fills_page =
            !off.is_multiple_of(PAGE_BYTES) && (off + len as u64).is_multiple_of(PAGE_BYTES);
        let unfinished = guard!(APPEND_SPLIT_AT_PAGE, writing.manner.appends && fills_page)
            && writing.route == Route::Pages
            && self.client.masters_append();
        // The kernel's FSYNC follows a synchronous write through its pages.
        let synchronous = writing.manner.synchronous && !unfinished;
        let manner = Manner { synchronous, ..writing.manner };
        How { manner, unfinished, is_write_back: writing.route == Route::Back }
    }

    fn written(&self, writing: Writing, off: u64, outcome: Result<usize, Errno>) -> Written {
        let ino = writing.call.ino;
        let route = writing.route;
        self.mode_changed(writing.changed);
        if let (true, Err(errno)) = (writing.may_be_part, outcome) {
            self.parts.failed(ino, off, errno);
        }
        let outcome = outcome.map_err(|error| self.failed(writing.call, error));
        if let (Route::Back, Ok(len)) = (route, outcome) {
            self.files.written_back(ino, off..off + len as u64);
        }
        let held = self.files.with(ino, |file| {
            file.sees(writing.handle);
            file.has_paged_appends |= route == Route::Pages && writing.manner.appends;
            if route == Route::Direct && outcome.is_err() {
                file.failed();
            }
            // The kernel takes no notice of the answer to a write-back.
            let len = outcome.ok().filter(|_| route != Route::Back)?;
            let write = self.describe(file, writing, off..off + len as u64);
            let spoiled = file.spoiled_by(&write);
            if spoiled.is_some() || file.is_probing() {
                return Some((write, spoiled));
            }
            file.wrote(&write, PART_BYTES_MIN);
            None
        });
        Written { outcome, ino, held: held.flatten() }
    }

    /// What a write of these bytes means for the kernel's pages.
    fn describe(&self, file: &mut FileState, writing: Writing, bytes: Range<u64>) -> Write {
        let route = writing.route;
        let appends = writing.manner.appends;
        let Range { start: off, end } = bytes;
        let mut write = Write { route, off, end, lies_from: None, spoils_pages: false };
        if route == Route::Direct && !appends {
            // The kernel has dropped the pages before the write, but a reader may have fetched
            // their old content since.
            return Write { spoils_pages: file.is_read(), ..write };
        }
        let Some(inode) = self.client.cache.table.peek(writing.call.ino) else { return write };
        let state = inode.lock();
        let floats = appends && self.client.placing_of_append(&state) == Placing::Floating;
        let is_misplaced = guard!(FLOATING_BYTES_STAY_IN_PAGES, floats) || state.size() != end;
        if appends && (route == Route::Direct || is_misplaced) {
            write.lies_from = Some(off.min(state.size().saturating_sub(end - off)));
        }
        // Without a share, no notice would end a page that the write has filled.
        let is_unshared = end - off >= PAGE_BYTES && !state.reasons(Fact::Content).is_valid(now());
        let may_be_old = file.may_be_reread(&(off..end), writing.call.caller.thread);
        write.spoils_pages = is_unshared || guard!(REREAD_PAGE_MISSES_WRITE, may_be_old);
        write
    }

    /// The result of a write for the kernel, when the kernel may get it.
    pub async fn answer(&self, written: Written) -> Result<usize, Errno> {
        let ino = written.ino;
        let Some((write, mut spoiled)) = written.held else {
            return written.outcome;
        };
        let _waiting = self.files.waits(ino, Wait::Write, 0..0);
        self.files.until(ino, |file| !file.is_probing()).await;
        for left in (0..DROPS_MAX).rev() {
            if let Some(bytes) = spoiled {
                self.drop_written(ino, &write, bytes).await;
            }
            // After another mount's truncation an append raises the kernel's size beyond the end of
            // the file, and so over the zeros of every read that has ended meanwhile.
            let uncovered = self.files.with(ino, |file| {
                let is_beyond = left > 0 && write.end > self.files.present(ino).size;
                let tail = file.tail_below(write.end);
                let tail = tail.filter(|_| guard!(APPEND_UNCOVERS_ZEROS, is_beyond));
                tail.is_none().then(|| file.wrote(&write, PART_BYTES_MIN));
                tail
            });
            let Some(tail) = uncovered.flatten() else { break };
            spoiled = Some(tail.end..u64::MAX);
        }
        written.outcome
    }

    async fn drop_written(&self, ino: InodeId, write: &Write, bytes: Range<u64>) {
        mark!("pages dropped for a write");
        let ends_whole =
            write.end - write.off >= PAGE_BYTES && write.end.is_multiple_of(PAGE_BYTES);
        if write.route == Route::Direct || ends_whole {
            return self.files.drop_pages(ino, bytes).await;
        }
        // The write may have locked its last page, but only if no program can read that page from
        // the cache.
        let last_page = (write.end - 1) / PAGE_BYTES * PAGE_BYTES;
        if bytes.start < last_page {
            self.files.drop_pages(ino, bytes.start..last_page).await;
        }
        self.files.drop_beside(ino, bytes.start.max(last_page)..bytes.end).await;
    }

    /// Makes the kernel drop its cached attributes of a file that has lost setuid or setgid. This
    /// must happen before the write is answered, because the kernel runs programs with the setuid
    /// and setgid bits of the cached mode.
    ///
    /// During the write the kernel holds the inode's lock. Invalidating only attributes does not
    /// wait for that lock.
    pub(super) fn mode_changed(&self, changed: Option<InodeId>) {
        if let Some(ino) = changed {
            self.cache.drop_attributes(ino);
        }
    }
}
