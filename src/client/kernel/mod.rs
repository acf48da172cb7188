//! The client's side towards the kernel: what the kernel may cache and for how long, when it must drop that, which
//! errors make it repeat a system call, and where the answer to a listing ends.
//!
//! [`Frontend`] has a method for each request whose answer depends on these decisions. For all other requests the
//! caller asks the [`Client`], and passes the result through [`Frontend::settle`]. The crate `fuse` only translates
//! requests and answers, and implements [`KernelCache`].

mod calls;
mod content;
mod directories;
mod entries;
mod export;
mod hazards;
mod listing;
mod locks;
mod open_pages;
mod opening;
mod parts;
mod promises;
mod races;
mod ranges;
mod requests;
mod revoking;
mod sizes;
mod snapshots;
mod unapplied;
mod view;
pub mod xattrs;

pub use crate::client::masters::caller::Caller;
pub use crate::client::{LockFound, LockRequest};
pub use calls::Call;
pub use content::{WriteRequest, Writing};
pub use entries::Cacheable;
pub use listing::OpenedDir;
pub use opening::Opened;
pub use requests::{Counters, Request};
pub use snapshots::is_always_asked;

use crate::client::Client;
use crate::client::cache::file::Opens;
use crate::ids::InodeId;
use bytes::Bytes;
use calls::Callers;
use directories::Directories;
use open_pages::OpenPages;
use revoking::Revoker;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use view::{KernelView, Pruning};

/// The kernel, as far as the client asks something of it.
pub trait KernelCache: Send + Sync {
    /// Drops the attributes of an inode. This is called before a request about the inode is answered, so it must not
    /// wait for locks that the kernel holds during such a request.
    fn drop_attributes(&self, ino: InodeId);
    /// Drops the attributes of an inode, and its pages that have any of these bytes. Those of a directory hold its
    /// listing. This waits for reads and writes of these pages, so it must not run on the threads that answer them.
    fn drop_pages(&self, ino: InodeId, bytes: Range<u64>) -> Dropping;
    /// Copies a byte into the page at this offset, and makes the file at least so long that it has this byte. This waits
    /// as [`KernelCache::drop_pages`] does.
    fn store(&self, ino: InodeId, off: u64, byte: u8) -> Dropping;
    /// Invalidates names in a directory. This waits for the directory's lock, even if there are no names, so it must not
    /// run on the threads that answer requests.
    fn drop_names(&self, dir: InodeId, names: Vec<(Bytes, NameChange)>) -> Dropping;
}

/// Why the kernel must not use a cached name any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameChange {
    /// The name was removed or replaced. The kernel drops it, with all that is cached or mounted below it.
    Gone,
    /// The name may change. The kernel looks it up again at its next use.
    Expired,
}

/// Ends when the kernel has dropped the pages or names.
pub type Dropping = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Answers the kernel's requests for one mount. Methods named `*_cached` and `*_buffered` never wait.
pub struct Frontend {
    client: Arc<Client>,
    /// Longest time for which the kernel may cache attributes and entries that the mount does not share.
    ttl: Duration,
    /// See [`Frontend::allow_direct_io`].
    direct_io: AtomicBool,
    view: Arc<KernelView>,
    revoker: Arc<Revoker>,
    pages: Arc<OpenPages>,
    callers: Callers,
    claims: snapshots::Claims,
    directories: Directories,
    parts: parts::Parts,
    warned: hazards::Warned,
    cache: Arc<dyn KernelCache>,
    /// How many requests of each kind the kernel has sent.
    pub counters: Counters,
}

impl Frontend {
    /// For a kernel that has cached nothing yet. It may cache what the mount does not share for `ttl` at most.
    pub fn new(client: Arc<Client>, ttl: Duration, cache: Arc<dyn KernelCache>) -> Frontend {
        let view = Arc::<KernelView>::default();
        let pages = OpenPages::new(client.clone(), cache.clone(), view.clone());
        let revoker = Arc::new(Revoker::new(cache.clone(), pages.clone()));
        client.cache.shares.add_above(Arc::<Revoker>::downgrade(&revoker));
        Frontend {
            pages,
            client,
            ttl,
            direct_io: AtomicBool::new(false),
            view,
            revoker,
            callers: Callers::default(),
            claims: snapshots::Claims::default(),
            directories: Directories::default(),
            parts: parts::Parts::default(),
            warned: hazards::Warned::default(),
            cache,
            counters: Counters::default(),
        }
    }

    /// Lets descriptors bypass the page cache. That is right only if the kernel writes back and drops the cached pages
    /// that a read or write of such a descriptor touches, as Linux does from 6.6 on. An older kernel would later write an
    /// outdated page of a mapping over the written bytes.
    pub fn allow_direct_io(&self) {
        self.direct_io.store(true, Ordering::Relaxed);
    }

    /// Whether the kernel must check a file's attributes before each read, and drop its pages if the mtime has changed.
    /// The mount's own checks are too rare for a very short time to live.
    pub fn needs_checked_reads(&self) -> bool {
        self.ttl.min(self.client.limits.attr_ttl) < open_pages::CHECKED_AHEAD
    }

    /// Lets the kernel cache names for long. That needs [`NameChange::Expired`], which Linux has from 6.2 on.
    pub fn allow_expiry(&self) {
        self.revoker.can_expire.store(true, Ordering::Relaxed);
    }

    /// The kernel returns `lookups` of the answers that have named an inode. It may keep the inode all the same.
    pub fn forget(&self, ino: InodeId, lookups: u64) {
        self.counters.count(Request::Forget);
        self.end_claims(ino);
        self.view.forget(ino, lookups, |ino| self.opens(ino).any());
    }

    /// Counts an answer that names an inode, for [`Frontend::forget`].
    fn names(&self, ino: InodeId) {
        let (limits, is_open) = (&self.client.limits, |ino| self.opens(ino).any());
        let (records_max, age_min) = (limits.inodes_cached_max * 3 / 4, limits.name_use_max());
        self.view.names(ino, &Pruning { records_max, age_min, is_open });
    }

    fn opens(&self, ino: InodeId) -> Opens {
        let Some(inode) = self.client.cache.table.peek(ino) else { return Opens::default() };
        let state = inode.lock();
        state.file.as_ref().map(|file| file.opens).unwrap_or_default()
    }
}
