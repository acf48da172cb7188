//! An inode in the kernel's cache: its attributes, and the pages of its content.
//!
//! A page is locked while it is read or written. Pages are dropped when an answer of the client
//! shows another size, or with FUSE_AUTO_INVAL_DATA another modification time. A drop waits for
//! locked pages, and writes dirty ones back.

use super::listing::CachedListing;
use super::mappings::Mapper;
use bytes::Bytes;
use mooseng_client::kernel::Cacheable;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::seam::{Mono, Mutex, MutexGuard, now};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{Notify, RwLock};

/// Bytes of a page.
pub const PAGE: u64 = 4096;

/// Groups of attributes, in the order in which the kernel's own calls make them out of date: an
/// outdated group makes those before it outdated too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// atime and ctime.
    Times,
    /// Size and mtime.
    Size,
    /// Mode and owner.
    Rights,
}

enum Page {
    /// The page is being read or written.
    Locked,
    Ready(Bytes),
}

/// What [`Inode::page`] finds.
pub enum Found {
    /// The content of the page.
    Ready(Bytes),
    /// The page is missing. It was locked, together with missing pages after it. This is their
    /// number. The caller must read them, and then call [`Inode::unlock_pages`].
    Missing(u64),
}

/// The mutable part of an inode.
pub struct State {
    pub attr: Attr,
    /// Until when the attributes may be used.
    valid_until: Mono,
    /// The last group of attributes that is out of date although the time is not over.
    outdated: Option<Group>,
    /// [`super::cache::Cache::version`] when the attributes last changed. Answers to older requests
    /// are ignored.
    version: u64,
    /// A write or truncation changes the size now. Meanwhile the attributes of other answers are
    /// ignored.
    resizing: bool,
    /// Until when programs may have read zeros, because the end that a read had found came during
    /// such a change.
    pub missed_end_until_ns: u64,
    /// Answers that have named the inode. The kernel returns them when it drops the inode.
    pub lookups: u64,
    /// The directory was removed through this kernel.
    pub removed: bool,
    /// The file has no capabilities (security.capability), as far as the kernel knows.
    pub no_capabilities: bool,
    /// A name in the directory was used since its last part was listed. Then the next part is
    /// requested with attributes (FUSE_READDIRPLUS_AUTO).
    pub names_used: bool,
    /// The target of a symbolic link (FUSE_CACHE_SYMLINKS).
    pub target: Option<Bytes>,
    pub listing: CachedListing,
    pages: BTreeMap<u64, Page>,
    /// The pages that programs have changed through a mapping, and the open file through which they
    /// are written back.
    dirty: BTreeSet<u64>,
    mapper: Option<Mapper>,
    /// A truncation holds back all write-backs.
    is_truncating: bool,
}

/// An inode in the kernel's cache.
pub struct Inode {
    pub ino: InodeId,
    /// Linux' `i_rwsem`: held alone while names of a directory, or content or attributes of a file
    /// are changed.
    pub lock: Arc<RwLock<()>>,
    state: Mutex<State>,
    /// Notified when pages were unlocked.
    unlocked: Notify,
}

impl Inode {
    pub fn new(attr: Attr, valid_until: Mono, version: u64) -> Inode {
        let state = State {
            attr,
            valid_until,
            outdated: None,
            version,
            resizing: false,
            missed_end_until_ns: 0,
            lookups: 0,
            removed: false,
            no_capabilities: false,
            names_used: false,
            target: None,
            listing: CachedListing::default(),
            pages: BTreeMap::new(),
            dirty: BTreeSet::new(),
            mapper: None,
            is_truncating: false,
        };
        Inode {
            ino: InodeId(attr.inode),
            lock: Arc::new(RwLock::new(())),
            state: Mutex::new(state),
            unlocked: Notify::new(),
        }
    }

    /// Locks the state. The lock must not be held across an await.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn kind(&self) -> FileKind {
        self.state().attr.kind()
    }

    pub fn is_directory(&self) -> bool {
        self.kind() == FileKind::Directory
    }

    /// The file's size, as far as the kernel knows.
    pub fn size(&self) -> u64 {
        self.state().attr.size
    }

    /// Whether this group of attributes may be used without asking the client.
    pub fn knows(&self, group: Group) -> bool {
        let state = self.state();
        state.outdated < Some(group) && now() < state.valid_until
    }

    /// Makes this group of attributes out of date.
    pub fn outdate(&self, group: Group) {
        self.state().outdate(group);
    }

    /// Waits until `ready` returns a value. Calls `ready` at once, and again whenever pages were
    /// unlocked.
    async fn wait_until<T>(&self, mut ready: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let unlocked = self.unlocked.notified();
            let mut unlocked = pin!(unlocked);
            unlocked.as_mut().enable();
            if let Some(value) = ready(&mut self.state()) {
                return value;
            }
            unlocked.await;
        }
    }

    /// A page. If it is missing, locks it and the missing pages that follow, up to the page `last`
    /// and the end of the file.
    pub async fn page(&self, page: u64, last: u64) -> Found {
        self.wait_until(|state| match state.pages.get(&page) {
            Some(Page::Locked) => None,
            Some(Page::Ready(content)) => Some(Found::Ready(content.clone())),
            None => Some(Found::Missing(state.lock_pages(page, last))),
        })
        .await
    }

    /// Locks the missing pages from `first` on, up to the page `last` and the end of the file.
    /// Returns their number.
    pub fn lock_ahead(&self, first: u64, last: u64) -> u64 {
        let mut state = self.state();
        if first * PAGE < state.attr.size { state.lock_pages(first, last) } else { 0 }
    }

    /// Unlocks `count` pages from `first` on. They get this content, or are dropped if it is
    /// `None`.
    pub fn unlock_pages(&self, first: u64, count: u64, content: Option<Bytes>) {
        let mut state = self.state();
        for number in 0..count {
            let from = (number * PAGE) as usize;
            match &content {
                Some(content) => {
                    let page = Page::Ready(content.slice(from..from + PAGE as usize));
                    state.pages.insert(first + number, page);
                }
                None => _ = state.pages.remove(&(first + number)),
            }
        }
        drop(state);
        self.unlocked.notify_waiters();
    }

    /// Drops the pages from `first` to `last` in their order. Waits for each that is locked.
    pub async fn drop_pages(&self, first: u64, last: u64) {
        let pages: Vec<u64> = self.state().pages.range(first..=last).map(|(at, _)| *at).collect();
        self.state().listing.drop_page();
        for page in pages {
            self.write_back(page, false).await;
        }
    }

    /// Writes back the dirty pages from `first` to `last`.
    pub async fn write_pages_back(&self, first: u64, last: u64) {
        let pages: Vec<u64> = self.state().dirty.range(first..=last).copied().collect();
        for page in pages {
            self.write_back(page, true).await;
        }
    }

    /// Writes a page back if it is dirty, up to the size. Then drops it unless it `stays`.
    async fn write_back(&self, page: u64, stays: bool) {
        let dirty = self.wait_until(|state| match state.pages.get(&page) {
            Some(Page::Locked) => None,
            Some(Page::Ready(content)) if state.dirty.remove(&page) => {
                let content = content.clone();
                state.pages.insert(page, Page::Locked);
                Some(state.mapper.clone().map(|mapper| (content, mapper)))
            }
            _ => {
                (!stays).then(|| state.pages.remove(&page));
                Some(None)
            }
        });
        let Some((content, mapper)) = dirty.await else { return };
        let size = self.wait_until(|state| (!state.is_truncating).then_some(state.attr.size)).await;
        let len = size.saturating_sub(page * PAGE).min(PAGE) as usize;
        mapper.write_back(self.ino, page * PAGE, content.slice(..len)).await;
        self.outdate(Group::Times);
        self.unlock_pages(page, 1, stays.then_some(content));
    }

    /// A truncation begins or ends to hold back the write-backs.
    pub fn set_truncating(&self, is_truncating: bool) {
        self.state().is_truncating = is_truncating;
        self.unlocked.notify_waiters();
    }

    /// Changes a byte through a mapping. Returns `false` if its page is not cached.
    pub fn store(&self, off: u64, byte: u8, mapper: &Mapper) -> bool {
        let mut state = self.state();
        let page = off / PAGE;
        let Some(Page::Ready(old)) = state.pages.get_mut(&page) else { return false };
        let mut content = old.to_vec();
        content[(off % PAGE) as usize] = byte;
        *old = content.into();
        state.dirty.insert(page);
        state.mapper = Some(mapper.clone());
        true
    }

    pub fn has_page(&self, page: u64) -> bool {
        matches!(self.state().pages.get(&page), Some(Page::Ready(_)))
    }

    /// Waits until a page is not locked.
    pub async fn wait_for_page(&self, page: u64) {
        let is_free = |state: &mut State| !matches!(state.pages.get(&page), Some(Page::Locked));
        self.wait_until(|state| is_free(state).then_some(())).await;
    }

    /// Copies the beginning of a write at `off` to the pages, as far as one request carries it.
    /// Returns its length.
    ///
    /// If a page was not cached and the write covers only a part of it, the request ends there.
    /// This page stays locked during the request, and is returned too.
    pub async fn copy_to_pages(&self, off: u64, data: &[u8]) -> (usize, Option<u64>) {
        let mut copied = 0;
        while copied < data.len() {
            let at = off + copied as u64;
            let page = at / PAGE;
            let from = (at % PAGE) as usize;
            let len = (PAGE as usize - from).min(data.len() - copied);
            let piece = &data[copied..copied + len];
            copied += len;
            let is_whole = self.wait_until(|state| state.copy_to_page(page, from, piece)).await;
            if !is_whole {
                return (copied, Some(page));
            }
        }
        (copied, None)
    }
}

impl State {
    fn outdate(&mut self, group: Group) {
        self.outdated = self.outdated.max(Some(group));
    }

    /// A write or truncation begins or ends to change the size.
    pub fn set_resizing(&mut self, resizing: bool) {
        self.resizing = resizing;
        self.missed_end_until_ns = self.missed_end_until_ns.min(crate::trace::now_ns());
    }

    /// Whether the answer to a request counts that was sent when the cache had the version `asked`.
    pub fn accepts(&self, asked: u64) -> bool {
        self.version <= asked && !self.resizing
    }

    /// Replaces the attributes by those of an answer. Returns the old ones.
    pub fn learn(&mut self, found: &Cacheable, version: u64) -> Attr {
        self.valid_until = now() + found.ttl;
        self.outdated = None;
        self.version = version;
        self.no_capabilities = false;
        std::mem::replace(&mut self.attr, found.attr)
    }

    /// Records a change through this kernel, so that answers to earlier requests are ignored.
    pub fn changed(&mut self, version: u64, group: Group) {
        self.version = version;
        self.outdate(group);
    }

    /// The client gave fewer bytes than asked for, so the file ends at `size`. That counts only if
    /// nothing has changed the inode's attributes since the request was sent.
    pub fn ends_at(&mut self, size: u64, asked: u64, next_version: impl FnOnce() -> u64) {
        if self.resizing && size < self.attr.size {
            self.missed_end_until_ns = u64::MAX;
        }
        if self.accepts(asked) && size < self.attr.size {
            self.version = next_version();
            self.attr.size = size;
        }
    }

    fn lock_pages(&mut self, first: u64, last: u64) -> u64 {
        let last_of_file = self.attr.size.div_ceil(PAGE).saturating_sub(1);
        let last = last.min(last_of_file).max(first);
        let count = (first..=last).take_while(|page| !self.pages.contains_key(page)).count() as u64;
        self.pages.extend((first..first + count).map(|page| (page, Page::Locked)));
        count
    }

    /// Copies a part of a write to a page, and returns whether the page is cached as a whole now.
    /// Otherwise it gets locked. Returns `None` if it is locked already: then the caller must wait.
    fn copy_to_page(&mut self, page: u64, from: usize, piece: &[u8]) -> Option<bool> {
        let old = match self.pages.get(&page) {
            Some(Page::Locked) => return None,
            Some(Page::Ready(old)) => Some(old.to_vec()),
            None => (piece.len() as u64 == PAGE).then(|| vec![0; PAGE as usize]),
        };
        let is_whole = old.is_some();
        let new = old.map_or(Page::Locked, |mut content| {
            content[from..from + piece.len()].copy_from_slice(piece);
            Page::Ready(content.into())
        });
        self.pages.insert(page, new);
        Some(is_whole)
    }
}
