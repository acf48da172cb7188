//! Listings of directories. The kernel caches the names and attributes that come with one
//! (FUSE_DO_READDIRPLUS, FUSE_READDIRPLUS_AUTO), and the listing itself if the client allows that
//! at the open (FOPEN_CACHE_DIR).

use super::Kernel;
use super::inode::{Group, Inode};
use super::opening::{OpenFile, Target};
use mooseng_client::ListedEntry;
use mooseng_client::kernel::Cacheable;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::FileKind;
use std::time::Duration;

/// An entry of a directory, as getdents(2) returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    pub name: String,
    pub ino: InodeId,
    pub kind: FileKind,
}

/// The cached listing of a directory. The model keeps it in one page.
#[derive(Default)]
pub struct CachedListing {
    /// The entries, each with the position after it. They count even if their page is gone.
    entries: Vec<(DirEntry, u64)>,
    has_page: bool,
    /// A listing has found the end after the last entry.
    is_complete: bool,
    /// How often this kernel has changed the names of the directory.
    pub changes: u64,
    /// `changes` and the directory's mtime when the kernel began to fill the cache.
    began_at: (u64, i64),
}

impl CachedListing {
    pub fn drop_page(&mut self) {
        self.has_page = false;
    }

    fn end(&self) -> u64 {
        self.entries.last().map_or(0, |(_, after)| *after)
    }

    /// The entries from this position on; `None` if the client must be asked. The kernel checks
    /// only at the start of a listing whether the directory has changed.
    fn read(&mut self, position: u64, mtime_ns: i64) -> Option<Vec<(DirEntry, u64)>> {
        let now = (self.changes, mtime_ns);
        if self.is_complete && (!self.has_page || (position == 0 && self.began_at != now)) {
            *self = CachedListing { changes: self.changes, ..CachedListing::default() };
        }
        if position == 0 && self.entries.is_empty() {
            self.began_at = now;
        }
        let before = self.entries.iter().position(|(_, after)| *after == position);
        let first = if position == 0 { 0 } else { before? + 1 };
        self.is_complete.then(|| self.entries[first..].to_vec())
    }

    /// Adds the client's entries for this position, where they continue the cache. An empty answer
    /// completes it.
    fn add(&mut self, mut position: u64, entries: &[(DirEntry, u64)]) {
        self.is_complete |= entries.is_empty() && position == self.end();
        for entry in entries {
            self.has_page |= self.entries.is_empty() && position == 0;
            if !self.is_complete && self.has_page && position == self.end() {
                self.entries.push(entry.clone());
            }
            position = entry.1;
        }
    }
}

impl Kernel {
    /// The next entries, at most `count`. None are left at the end.
    pub(super) async fn list(
        &self,
        file: &OpenFile,
        thread: u32,
        count: usize,
    ) -> Result<Vec<DirEntry>, Errno> {
        let Target::Directory(opened) = file.target else { return Err(Errno::ENOTDIR) };
        let mut position = file.position.lock().await;
        let dir = &file.inode;
        let _names = dir.lock.read().await;
        if dir.state().removed {
            return Err(Errno::ENOENT);
        }
        let mut cached = None;
        if opened.caches {
            if *position == 0 && self.cache.checks_reads() {
                self.refresh(dir, Group::Size, thread).await?;
            }
            let mut state = dir.state();
            let mtime_ns = state.attr.mtime_ns;
            cached = state.listing.read(*position, mtime_ns);
        }
        let mut entries = match cached {
            Some(entries) => {
                crate::stats::count("listings from the kernel's cache");
                entries
            }
            None => {
                let entries = self.ask_part(dir, (opened.handle, thread), *position).await?;
                if opened.caches {
                    // The kernel also caches the first entry that the program has no room for.
                    let taken = entries.len().min(count.saturating_add(1));
                    dir.state().listing.add(*position, &entries[..taken]);
                }
                entries
            }
        };
        entries.truncate(count);
        *position = entries.last().map_or(*position, |(_, after)| *after);
        Ok(entries.into_iter().map(|(entry, _)| entry).collect())
    }

    /// Asks the client for the entries from a position on. Returns each with the position after it.
    async fn ask_part(
        &self,
        dir: &Inode,
        (handle, thread): (u64, u32),
        position: u64,
    ) -> Result<Vec<(DirEntry, u64)>, Errno> {
        let names_used = std::mem::take(&mut dir.state().names_used);
        let with_attrs = names_used || position == 0;
        let asked = self.cache.version();
        let entries = self.ask_entries(thread, (dir.ino, handle), position, with_attrs).await?;
        let mut found = Vec::new();
        for (entry, ttl) in &entries {
            self.listed(dir, entry, *ttl, asked).await;
            let name = String::from_utf8_lossy(&entry.name).into_owned();
            found.push((DirEntry { name, ino: entry.inode, kind: entry.kind }, entry.offset));
        }
        dir.outdate(Group::Times);
        Ok(found)
    }

    pub(super) async fn fsync_directory(
        &self,
        dir: &Inode,
        handle: u64,
        thread: u32,
    ) -> Result<(), Errno> {
        let _names = dir.lock.write().await;
        self.ask_fsyncdir(thread, dir.ino, handle).await
    }

    /// Caches an entry, if it came with attributes. Those of `.` and `..` have none.
    async fn listed(&self, dir: &Inode, entry: &ListedEntry, ttl: Duration, asked: u64) {
        let Some(attr) = entry.attr else { return };
        let inode = self.cache.inode(&Cacheable::new(attr, ttl), asked).await;
        self.cache.add_entry(dir.ino, &String::from_utf8_lossy(&entry.name), &inode, ttl);
    }
}
