//! Opens directories and lists them. The kernel requests a listing in parts.

use super::file::Version;
use super::requests::Request;
use super::{Call, Frontend};
use crate::cache::validity::Fact;
use crate::cause::Cause;
use crate::{Attempt, Handle, ListedEntry, OpenDir};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::now;
use mooseng_core::{guard, shrunk};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Number of entries that the client is asked for at a time.
const ENTRIES: usize = 256;

/// An open directory, and how the kernel must treat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenedDir {
    pub handle: u64,
    /// Listings through this handle use and fill the kernel's cached listing.
    pub caches: bool,
    /// The kernel keeps the listing that it has cached.
    pub keep_pages: bool,
}

impl Call {
    /// Whether the kernel requests attributes with the names of a listing. It then caches both.
    fn lists_attrs(self) -> bool {
        self.kind == Request::Readdirplus
    }
}

impl Frontend {
    /// [`Frontend::open_directory`] from the client's caches; `None` if that is not possible.
    pub fn open_directory_cached(&self, call: Call) -> Option<Result<OpenedDir, Errno>> {
        // A request that may get ESTALE must be able to wait (`Frontend::prepare_retry`).
        let may_be_stale = self.revoker.is_doubtful(call.ino)
            || self.has_doubtful_path(call)
            || self.is_removed(call.ino);
        if self.is_squashed(call) || may_be_stale {
            return None;
        }
        let dir = self.client.open_dir_cached(call.ino)?;
        Some(self.opened_directory(call, Ok(dir)))
    }

    /// Opens a directory. If it has been removed, the first attempt fails with ESTALE, because the
    /// path may lead to another directory by now. This cannot wait until readdir: the kernel
    /// repeats only the open.
    pub async fn open_directory(&self, call: Call) -> Result<OpenedDir, Errno> {
        self.check_path(call)?;
        let found = self.client.open_dir(call.ino).await;
        self.opened_directory(call, found)
    }

    fn is_removed(&self, dir: InodeId) -> bool {
        self.client.known_attr(dir).is_some_and(|attr| attr.nlink == 0)
    }

    fn opened_directory(
        &self,
        call: Call,
        mut found: Result<OpenDir, Errno>,
    ) -> Result<OpenedDir, Errno> {
        let removed = self.is_removed(call.ino);
        if guard!(REMADE_DIR_LISTED_EMPTY, removed && call.attempt == Attempt::First) {
            found = Err(Errno::ESTALE);
        }
        let dir = self.settle(call, found)?;
        self.view.open_directory(call.ino);
        let handle = self.directories.open(dir);
        let keeps = self.caches_listing(call.ino, handle);
        Ok(OpenedDir { handle, caches: keeps.is_some(), keep_pages: keeps != Some(false) })
    }

    /// Whether the kernel may keep its cached listing for a new handle; `None` if the handle must
    /// not use one. A cached listing brings no attributes, so it pays only while the kernel keeps
    /// the names in it for long.
    fn caches_listing(&self, ino: InodeId, handle: u64) -> Option<bool> {
        if !self.revoker.can_expire.load(Ordering::Relaxed)
            || !self.listings.open_listing(ino, handle)
        {
            return None;
        }
        let version = self.client.cache.table.peek(ino).and_then(|inode| {
            let state = inode.lock();
            state
                .attr
                .filter(|_| now() < state.reasons(Fact::Attributes).share)
                .map(|attr| attr.change)
        });
        let Some(change) = version else {
            self.listings.close_listing(ino, handle);
            return None;
        };
        Some(self.view.open_listing(
            ino,
            Handle(handle),
            Version { change, losses: self.client.losses() },
        ))
    }

    /// fsync(2) of the open directory with this handle.
    pub async fn sync_directory(&self, call: Call, handle: u64) -> Result<(), Errno> {
        let dir = self.directories.get(handle, call.ino);
        self.settle(call, self.client.fsync_open_dir(call.ino, &dir).await)
    }

    /// The kernel has closed a directory.
    pub fn close_directory(&self, call: Call, handle: u64) {
        self.directories.close(handle);
        self.listings.close_listing(call.ino, handle);
        self.view.close_directory(call.ino);
    }

    /// The open directory with this handle, which the kernel is about to list, and the call that
    /// lists it.
    pub fn directory(&self, call: Call, handle: u64) -> (Call, Arc<OpenDir>) {
        if self.listings.lists(call.ino, handle) {
            self.view.lists(call.ino, Handle(handle));
        }
        (call.through(Some(Handle(handle))), self.directories.get(handle, call.ino))
    }

    /// [`Frontend::list`] from the client's caches; `None` if the masters must be asked.
    pub fn list_cached(&self, call: Call, dir: &OpenDir, offset: u64) -> Option<Vec<ListedEntry>> {
        if self.listings.is_overtaken(call) {
            return None;
        }
        let entries = self.client.list_cached(dir, offset, shrunk!(ENTRIES), call.lists_attrs())?;
        let is_too_early =
            |entry: &ListedEntry| entry.attr.is_some_and(|attr| self.files.is_too_early(&attr));
        (!entries.iter().any(is_too_early)).then_some(entries)
    }

    /// The first entries after `offset`, for [`Frontend::fill`].
    pub async fn list(
        &self,
        call: Call,
        dir: &OpenDir,
        offset: u64,
    ) -> Result<Vec<ListedEntry>, Errno> {
        let _locked = self.revoker.lock(call.ino, false);
        self.listings.drop_overtaken(call).await;
        let is_shared = self.client.cache.reasons(call.ino, Fact::Attributes).is_current(now());
        if guard!(BUSY_LISTING_STAYS_CACHED, !is_shared) {
            self.listings.lists_unshared(call);
        }
        let listed = self.client.list(dir, offset, shrunk!(ENTRIES), call.lists_attrs()).await;
        let mut entries = listed.map_err(|error| match self.failed(call, error) {
            // readdir(3) takes ENOENT for the end of the listing.
            Errno::ENOENT if self.client.never_empties(call.ino) => {
                self.failed(call, Cause::Gone.into())
            }
            other => other,
        })?;
        for entry in &mut entries {
            self.files.make_way(entry.attr.as_mut()).await;
        }
        Ok(entries)
    }

    /// Answers with `entries` and, while there is room, with the cached entries after them. If the
    /// kernel gets any entries, it sends another request for the rest of the directory.
    ///
    /// `add` adds an entry to the answer, and returns true if there was no room for it. It also
    /// gets the time for which the kernel may cache the entry.
    pub fn fill(
        &self,
        call: Call,
        dir: &OpenDir,
        mut entries: Vec<ListedEntry>,
        mut add: impl FnMut(&ListedEntry, Duration) -> bool,
    ) {
        let with_attrs = call.lists_attrs();
        let mut add_or_full = |entry: &ListedEntry| {
            let lasting = entry.attr.filter(|_| with_attrs);
            let name = Some((call.ino, &entry.name[..]));
            let ttl = lasting
                .map_or(Duration::ZERO, |attr| self.ttl_of(call, name, (&attr, Fact::Attributes)));
            let full = add(entry, ttl);
            if let Some(attr) = entry.attr.filter(|_| !full) {
                self.names_in((call.ino, &entry.name), &attr);
                self.view.shows(&attr, self.client.losses());
            }
            full
        };
        while let Some(last) = entries.last() {
            let offset = last.offset;
            if entries.iter().any(&mut add_or_full) {
                break;
            }
            entries = self.list_cached(call, dir, offset).unwrap_or_default();
        }
    }
}
