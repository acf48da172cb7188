//! Makes the kernel drop its cached listing of an open directory that changes (invariant P1). An
//! open compares versions.

use super::{Call, KernelCache};
use crate::Handle;
use crate::cache::shares::{Revoke, Revoked};
use futures_util::future::{BoxFuture, FutureExt, join_all};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The kernel's cached listing of an open directory.
struct Listing {
    /// The only handle that uses it. With two, an old listing could complete the cache that a newer
    /// one has begun to fill.
    handle: u64,
    /// Whether the kernel may have any of it.
    is_cached: bool,
    /// It was dropped since the handle's last request, whose answer the kernel may have added
    /// afterwards.
    is_overtaken: bool,
}

/// The open directories of one mount whose listing the kernel caches.
pub(super) struct Listings {
    cache: Arc<dyn KernelCache>,
    dirs: Mutex<BTreeMap<InodeId, Listing>>,
}

impl Listings {
    pub fn new(cache: Arc<dyn KernelCache>) -> Listings {
        Listings { cache, dirs: Mutex::default() }
    }

    /// Lets a new handle of a directory use the kernel's cached listing, unless another one does.
    pub fn open_listing(&self, dir: InodeId, handle: u64) -> bool {
        let new = Listing { handle, is_cached: true, is_overtaken: false };
        self.dirs.lock().entry(dir).or_insert(new).handle == handle
    }

    /// The kernel gets entries through this handle. Returns whether it caches them.
    pub fn lists(&self, dir: InodeId, handle: u64) -> bool {
        let mut dirs = self.dirs.lock();
        let listing = dirs.get_mut(&dir).filter(|listing| listing.handle == handle);
        listing.map(|listing| listing.is_cached = true).is_some()
    }

    /// Whether [`Listings::drop_overtaken`] has work to do.
    pub fn is_overtaken(&self, call: Call) -> bool {
        let dirs = self.dirs.lock();
        let listing =
            dirs.get(&call.ino).filter(|listing| call.handle == Some(Handle(listing.handle)));
        guard!(LATE_ENTRIES_STAY_LISTED, listing.is_some_and(|listing| listing.is_overtaken))
    }

    /// Must be called before the handle gets more entries. The kernel uses its cache only when an
    /// answer has completed it.
    pub async fn drop_overtaken(&self, call: Call) {
        let dir = call.ino;
        if self.is_overtaken(call) {
            self.dirs.lock().entry(dir).and_modify(|listing| listing.is_overtaken = false);
            self.cache.drop_pages(dir, 0..u64::MAX).await;
        }
    }

    /// The handle gets entries that no notice may take back, so they must not stay cached (invariant S10).
    pub fn lists_unshared(&self, call: Call) {
        if let Some(listing) = self.dirs.lock().get_mut(&call.ino) {
            listing.is_overtaken |= call.handle == Some(Handle(listing.handle));
        }
    }

    /// The handle uses the cached listing no more.
    pub fn close_listing(&self, dir: InodeId, handle: u64) {
        let mut dirs = self.dirs.lock();
        if dirs.get(&dir).is_some_and(|listing| listing.handle == handle) {
            dirs.remove(&dir);
        }
    }

    /// Whether the listing must be dropped. `is_locked` says that the kernel has applied all
    /// answers.
    fn take_listing(&self, dir: InodeId, is_locked: bool) -> bool {
        self.dirs.lock().get_mut(&dir).is_some_and(|listing| {
            listing.is_overtaken |= listing.is_cached && !is_locked;
            std::mem::take(&mut listing.is_cached)
        })
    }

    /// Must be called before this mount changes a directory. The kernel notices that only at the
    /// start of a listing.
    pub async fn drop_listing(&self, dir: InodeId) {
        if self.take_listing(dir, true) {
            self.cache.drop_pages(dir, 0..u64::MAX).await;
        }
    }
}

impl Revoke for Listings {
    fn revoke(self: Arc<Self>, what: Revoked<'_>) -> Option<BoxFuture<'static, ()>> {
        let changed: Vec<InodeId> = match what {
            Revoked::Changed(notices) => notices.iter().map(|one| InodeId(one.inode)).collect(),
            Revoked::All => self.dirs.lock().keys().copied().collect(),
        };
        let cached = changed.into_iter().filter(|dir| self.take_listing(*dir, false));
        let drops: Vec<_> = cached.map(|dir| self.cache.drop_pages(dir, 0..u64::MAX)).collect();
        (!drops.is_empty()).then(|| join_all(drops).map(drop).boxed())
    }
}
