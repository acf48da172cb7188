//! Opens directories and lists them. The kernel requests a listing in parts.

use super::requests::Request;
use super::{Call, Frontend};
use crate::client::{Attempt, ListedEntry, OpenDir};
use crate::errno::Errno;
use std::sync::Arc;
use std::time::Duration;

/// Number of entries that the client is asked for at a time.
const ENTRIES: usize = 256;

impl Call {
    /// Whether the kernel requests attributes with the names of a listing. It then caches both.
    fn lists_attrs(self) -> bool {
        self.kind == Request::Readdirplus
    }
}

impl Frontend {
    /// Opens a directory and returns its handle. If it has been removed, the first attempt fails with ESTALE, because
    /// the path may lead to another directory by now. This cannot wait until readdir: the kernel repeats only the open.
    pub async fn open_directory(&self, call: Call) -> Result<u64, Errno> {
        self.check_path(call)?;
        let mut found = self.client.open_dir(call.ino).await;
        let removed = self.client.known_attr(call.ino).is_some_and(|attr| attr.nlink == 0);
        if crate::guard!(REMADE_DIR_LISTED_EMPTY, removed && call.attempt == Attempt::First) {
            found = Err(Errno::ESTALE);
        }
        let dir = self.settle(call, found)?;
        self.view.open_directory(call.ino);
        Ok(self.directories.open(dir))
    }

    /// The kernel has closed a directory.
    pub fn close_directory(&self, call: Call, handle: u64) {
        self.directories.close(handle);
        self.view.close_directory(call.ino);
    }

    /// The open directory with this handle.
    pub fn directory(&self, call: Call, handle: u64) -> Arc<OpenDir> {
        self.directories.get(handle, call.ino)
    }

    /// [`Frontend::list`] from the client's caches; `None` if the masters must be asked.
    pub fn list_cached(&self, call: Call, dir: &OpenDir, offset: u64) -> Option<Vec<ListedEntry>> {
        self.client.list_cached(dir, offset, ENTRIES, call.lists_attrs())
    }

    /// The first entries after `offset`, for [`Frontend::fill`].
    pub async fn list(
        &self,
        call: Call,
        dir: &OpenDir,
        offset: u64,
    ) -> Result<Vec<ListedEntry>, Errno> {
        let _locked = self.revoker.lock(call.ino, false);
        let listed = self.client.list(dir, offset, ENTRIES, call.lists_attrs()).await;
        listed.map_err(|error| self.failed(call, error))
    }

    /// Answers with `entries` and, while there is room, with the cached entries after them. If the kernel gets any
    /// entries, it sends another request for the rest of the directory.
    ///
    /// `add` adds an entry to the answer, and returns true if there was no room for it. It also gets the time for which
    /// the kernel may cache the entry.
    pub fn fill(
        &self,
        call: Call,
        dir: &OpenDir,
        mut entries: Vec<ListedEntry>,
        mut add: impl FnMut(&ListedEntry, Duration) -> bool,
    ) {
        let with_attrs = call.lists_attrs();
        let mut add_or_full = |entry: &ListedEntry| {
            // A change that the listing would hide must show in the next answer about the file itself.
            let hides = entry.attr.is_some_and(|attr| self.view.would_hide(entry.inode, &attr));
            let lasting = entry.attr.filter(|_| with_attrs && !hides);
            let name = Some((call.ino, &entry.name[..]));
            let ttl = lasting.map_or(Duration::ZERO, |attr| self.ttl_of(name, &attr));
            let full = add(entry, ttl);
            if let Some(attr) = entry.attr.filter(|_| !full) {
                self.names(entry.inode);
                if !hides {
                    self.view.answers_question(entry.inode, &attr, call.asked);
                }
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
