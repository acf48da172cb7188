//! Reads, and seeks for data and holes.

use super::file::{PAGE_BYTES, Tail, Wait};
use super::files::TRIED_EVERY;
use super::{Call, Frontend};
use crate::cache::validity::Fact;
use crate::{Handle, Pages};
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::seam::now;
use mooseng_core::{guard, mark};
use std::ops::Range;
use std::time::Duration;

/// Longest wait of a read for the mount's next shares.
const SHARES_BACK_WITHIN: Duration = Duration::from_secs(3);

/// A read that the kernel requests.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    pub handle: Handle,
    pub off: u64,
    pub len: usize,
    /// The bytes go into the kernel's pages. Every descriptor may ask for that: for a mapping, or
    /// for sendfile(2).
    pub for_pages: bool,
}

impl ReadRequest {
    fn bytes(&self) -> Range<u64> {
        self.off..self.off + self.len as u64
    }
}

/// What held when a read for pages began.
struct Start {
    /// The file's size.
    before: u64,
    /// No probe for this read has failed.
    may_lower: bool,
}

/// Why the kernel must not get the pages of a read.
enum Refusal {
    /// The file has grown since the read.
    Grown,
    /// The file ends in them, and the kernel may take it for longer.
    KernelIsLonger,
}

impl Frontend {
    /// [`Frontend::read`] from the client's caches; `None` if they do not hold all of it. Must be
    /// called first.
    pub fn read_cached(&self, call: Call, read: ReadRequest) -> Option<Vec<Bytes>> {
        let ReadRequest { handle, off, len, for_pages } = read;
        self.files.with(call.ino, |file| {
            file.sees(handle);
            for_pages.then(|| file.reads(read.bytes(), call.caller.thread));
        });
        let before = self.known_size(call)?;
        if !for_pages {
            return call.actor.does(|| self.client.read_cached(handle, off, len));
        }
        let read_pages = || self.client.read_pages_cached(handle, off, len, call.caller.thread);
        let pages = call.actor.does(read_pages)?;
        self.judge(call, read, &pages, Start { before, may_lower: true }).ok()?;
        Some(self.send_pages(pages))
    }

    /// Reads bytes, fewer than requested only at the end of the file. A read for pages waits until
    /// the kernel's size is not above that end, because programs would read zeros up to that size
    /// (invariant P3).
    pub async fn read(&self, call: Call, read: ReadRequest) -> Result<Vec<Bytes>, Errno> {
        let ReadRequest { handle, off, len, for_pages } = read;
        let ino = call.ino;
        let locked = if for_pages { read.bytes() } else { 0..0 };
        let (number, _waiting) = self.files.waits(ino, Wait::Pages, locked);
        let mut may_lower = true;
        loop {
            let before = match self.known_size(call) {
                Some(size) => size,
                None => self.reload(call, off).await?,
            };
            if !for_pages {
                return self.client.read(handle, off, len).await.map_err(|e| self.failed(call, e));
            }
            let pages = self.client.read_pages(handle, off, len, call.caller.thread).await;
            let pages = pages.map_err(|error| self.failed(call, error))?;
            match self.judge(call, read, &pages, Start { before, may_lower }) {
                Ok(()) if !self.files.is(ino, |file| file.take_passed(number)) => {
                    return Ok(self.send_pages(pages));
                }
                Ok(()) | Err(Refusal::Grown) => {
                    mark!("read repeated after a change");
                }
                Err(Refusal::KernelIsLonger) => {
                    self.files.until(ino, |file| !file.has_waiting(Wait::Resize)).await;
                    may_lower = self.files.lower(ino).await;
                }
            }
        }
    }

    /// The file's size; `None` if another mount may have changed the file.
    fn known_size(&self, call: Call) -> Option<u64> {
        let inode = self.client.cache.table.get(call.ino)?;
        let state = inode.lock();
        let is_unknown =
            guard!(PAGE_READ_USES_OLD_EXTENTS, !state.reasons(Fact::Content).is_valid(now()));
        (!is_unknown).then(|| state.size())
    }

    /// [`Frontend::known_size`] that asks the masters.
    async fn reload(&self, call: Call, off: u64) -> Result<u64, Errno> {
        let inode = self.client.cache.table.get_or_new(call.ino);
        let client = &self.client;
        let load = || client.loader.load_extents(&inode, off, client.limits.follower_age());
        let mut loaded = load().await;
        // Without a share no notice would end the pages (invariant P1). The masters answer again,
        // so a Watch comes soon.
        let is_unshared = loaded.is_ok() && !inode.lock().reasons(Fact::Content).is_valid(now());
        if guard!(PAGES_FILLED_WITHOUT_SHARE, is_unshared) && client.cache.shares.are_offered() {
            let until = now() + SHARES_BACK_WITHIN;
            while client.cache.shares.have_lapsed() && now() < until {
                tokio::time::sleep(TRIED_EVERY).await;
            }
            loaded = load().await;
        }
        match loaded {
            // A file that the masters no longer have does not change any more.
            Ok(_) | Err(Errno::ESTALE) => Ok(inode.lock().size()),
            Err(error) => Err(self.failed(call, error)),
        }
    }

    /// Whether the kernel may get these pages. If so, records their tail.
    fn judge(
        &self,
        call: Call,
        read: ReadRequest,
        pages: &Pages,
        Start { before, may_lower }: Start,
    ) -> Result<(), Refusal> {
        let end = read.off + pages.bytes();
        let wanted = read.bytes().end;
        let judged = self.files.with(call.ino, |file| {
            let size = self.files.present(call.ino).size;
            let has_old_bytes = end > before.min(size).max(read.off);
            if (has_old_bytes && size > before) || end < wanted.min(size) {
                return Err(Refusal::Grown);
            }
            let is_longer = end < wanted && may_lower && file.is_longer_than(end);
            let shows_cut = end > before.max(read.off) && may_lower && file.uncovers_own_cut(size);
            if guard!(OWN_CUT_SHOWN_AFTER_OTHERS, shows_cut)
                || guard!(IGNORED_END_SHOWS_ZEROS, is_longer)
            {
                return Err(Refusal::KernelIsLonger);
            }
            if has_old_bytes || end < wanted {
                file.ends(Tail { end: size, has_old_bytes });
            }
            Ok(())
        });
        judged.unwrap_or(Ok(()))
    }

    /// The bytes of pages that the kernel gets now. If it must drop some of them later, this starts
    /// a task for that.
    fn send_pages(&self, pages: Pages) -> Vec<Bytes> {
        if let Some(old) = pages.old {
            let files = self.files.clone();
            self.client.runtime.spawn(async move {
                tokio::time::sleep(old.after).await;
                files.drop_all(old.inode).await;
            });
        }
        pages.pieces
    }

    /// lseek(2) with `SEEK_DATA` or `SEEK_HOLE`. A mapping may have filled a hole, so the kernel
    /// first writes back its pages there (invariant P5).
    pub async fn seek(
        &self,
        call: Call,
        handle: Handle,
        off: u64,
        whence: i32,
    ) -> Result<u64, Errno> {
        let seek = |off, whence| self.client.lseek_data_hole(handle, off, whence);
        let mut written_to = off;
        let found = loop {
            let found = seek(off, whence).await;
            let may_hide = self.files.opens(call.ino).any_mapper()
                && self.files.is(call.ino, |file| file.has_pages_from(written_to));
            let hole = match (found, whence) {
                _ if !guard!(SEEK_MISSES_MAPPED_DATA, may_hide) => break found,
                (Ok(at), libc::SEEK_HOLE) => {
                    at..seek(at, libc::SEEK_DATA).await.unwrap_or(u64::MAX)
                }
                (Ok(at), _) => off..at,
                (Err(Errno::ENXIO), libc::SEEK_DATA) => off..u64::MAX,
                (Err(_), _) => break found,
            };
            if hole.is_empty() || hole.end <= written_to {
                break found;
            }
            written_to = hole.end;
            self.files.drop_pages(call.ino, hole.start - hole.start % PAGE_BYTES..hole.end).await;
        };
        self.settle(call, found)
    }
}
