//! The client's side towards the kernel: what the kernel may cache and for how long, when it must
//! drop that, which errors make it repeat a system call, and where the answer to a listing ends.
//!
//! [`Frontend`] has a method for each request whose answer depends on these decisions. For all
//! other requests the caller asks the [`Client`], and passes the result through
//! [`Frontend::settle`]. The crate `fuse` only translates requests and answers, and implements
//! [`KernelCache`].

mod after_crash;
mod cached_listings;
mod calls;
mod directories;
mod entries;
mod export;
mod file;
mod files;
mod former_names;
mod hazards;
mod listing;
mod locks;
mod moved;
mod opening;
mod parts;
mod promises;
mod ranges;
mod reads;
mod requests;
mod revoking;
mod second_attempts;
mod snapshots;
mod takeover;
mod unapplied;
mod unknown_names;
mod view;
mod writes;

pub use crate::masters::caller::Caller;
pub use crate::masters::meter::NO_USER;
pub use crate::{LockFound, LockRequest};
pub use after_crash::CachedNames;
pub use calls::Call;
pub use entries::Cacheable;
pub use file::Route;
pub use former_names::is_stand_in;
pub use listing::OpenedDir;
pub use opening::OpenedFile;
pub use reads::ReadRequest;
pub use requests::{Counters, Request};
pub use snapshots::is_always_asked;
pub use takeover::Requests;
pub use writes::{WriteRequest, Writing};

use crate::Client;
use bytes::Bytes;
use cached_listings::Listings;
use calls::Callers;
use directories::Directories;
use files::Files;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::seam::BoxFuture;
use revoking::Revoker;
use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use view::{KernelView, Pruning};

/// The kernel, as far as the client asks something of it.
pub trait KernelCache: Send + Sync {
    /// Drops the attributes of an inode. This is called before a request about the inode is
    /// answered, so it must not wait for locks that the kernel holds during such a request.
    fn drop_attributes(&self, ino: InodeId);
    /// Drops the attributes of an inode, and its pages that have any of these bytes. Those of a
    /// directory hold its listing. This waits for reads and writes of these pages, so it must not
    /// run on the threads that answer them.
    fn drop_pages(&self, ino: InodeId, bytes: Range<u64>) -> Dropping;
    /// Makes the file at least this long, and changes no page. Afterwards this may wait for the
    /// last page.
    fn raise_size(&self, ino: InodeId, size: u64) -> Dropping;
    /// Calls stat(2) on the file, for which the kernel requests [`Frontend::probed`]. Returns the
    /// size that the kernel has afterwards; `None` if the mount cannot reach itself. Calls with
    /// different numbers do not wait for each other. One that changes the size waits as
    /// [`KernelCache::drop_pages`] does.
    fn probe_size(&self, ino: InodeId, number: usize) -> Probing;
    /// Invalidates names in a directory. This waits for the inode's lock, even if there are no
    /// names and it is a file's, so it must not run on the threads that answer requests.
    fn drop_names(&self, dir: InodeId, names: Vec<(Bytes, NameChange)>) -> Dropping;
    /// Whether a thread that waits for a lookup is renaming something to this name, or exchanging
    /// it; `None` if its system call cannot be seen.
    fn is_rename_target(&self, _thread: u32, _name: &[u8]) -> BoxFuture<'static, Option<bool>> {
        Box::pin(async { None })
    }
    /// Whether a thread belongs to the kernel, as those of its NFS server do.
    fn is_kernel_thread(&self, _thread: u32) -> bool {
        false
    }
    /// The program of a thread that waits for an answer; an empty one if that is not known.
    fn program(&self, _thread: u32) -> crate::Program {
        Default::default()
    }
}

/// Why the kernel must not use a cached name any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameChange {
    /// The name was removed or replaced. The kernel drops it, with all that is cached or mounted
    /// below it.
    Gone,
    /// The name may change. The kernel looks it up again at its next use.
    Expired,
}

/// Ends when the kernel has dropped the pages or names.
pub type Dropping = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Ends with the size that the kernel has.
pub type Probing = Pin<Box<dyn Future<Output = Option<u64>> + Send>>;

/// Answers the kernel's requests for one mount. Methods named `*_cached` and `*_buffered` never
/// wait.
pub struct Frontend {
    client: Arc<Client>,
    /// Longest time for which the kernel may cache attributes and entries that the mount does not
    /// share.
    ttl: Duration,
    view: Arc<KernelView>,
    revoker: Arc<Revoker>,
    files: Arc<Files>,
    listings: Arc<Listings>,
    callers: Callers,
    claims: snapshots::Claims,
    /// Has a receiver for each drop of a moved directory's old name that is under way.
    old_names: tokio::sync::watch::Sender<()>,
    stand_ins: former_names::StandIns,
    earlier_renames: after_crash::EarlierRenames,
    /// Set only by a takeover without names.
    unknown_names: OnceLock<Arc<unknown_names::UnknownNames>>,
    /// Another process will serve the mount if this one crashes.
    outlives_crashes: AtomicBool,
    directories: Directories,
    parts: parts::Parts,
    warned: hazards::Warned,
    waiters: takeover::Waiters,
    cache: Arc<dyn KernelCache>,
    /// How many requests of each kind the kernel has sent.
    pub counters: Counters,
}

impl Frontend {
    /// For a kernel that has cached nothing yet. It may cache what the mount does not share for
    /// `ttl` at most.
    pub fn new(client: Arc<Client>, ttl: Duration, cache: Arc<dyn KernelCache>) -> Frontend {
        client.cache.unsaved.enable();
        let view = Arc::<KernelView>::default();
        let files = Files::new(client.clone(), cache.clone(), view.clone());
        let listings = Arc::new(Listings::new(cache.clone()));
        let revoker = Arc::new(Revoker::new(cache.clone(), view.clone()));
        client.cache.shares.add_above(Arc::<Listings>::downgrade(&listings));
        client.cache.shares.add_above(Arc::<Revoker>::downgrade(&revoker));
        Frontend {
            files,
            listings,
            client,
            ttl,
            view,
            revoker,
            callers: Callers::default(),
            claims: snapshots::Claims::default(),
            old_names: Default::default(),
            stand_ins: Default::default(),
            earlier_renames: Default::default(),
            unknown_names: OnceLock::new(),
            outlives_crashes: AtomicBool::new(false),
            directories: Directories::default(),
            parts: parts::Parts::default(),
            warned: hazards::Warned::default(),
            waiters: takeover::Waiters::default(),
            cache,
            counters: Counters::default(),
        }
    }

    /// Lets descriptors bypass the page cache. That is right only if the kernel writes back and
    /// drops the cached pages that a read or write of such a descriptor touches, as Linux does from
    /// 6.6 on. An older kernel would later write an outdated page of a mapping over the written
    /// bytes.
    pub fn allow_direct_io(&self) {
        self.files.direct_io.store(true, Ordering::Relaxed);
    }

    /// Whether the kernel must check a file's attributes before each read, and drop its pages if
    /// the mtime has changed. The mount's own checks are too rare for a very short time to live.
    pub fn needs_checked_reads(&self) -> bool {
        self.ttl.min(self.client.limits.attr_ttl) < files::CHECKED_AHEAD
    }

    /// Lets the kernel cache names for long. That needs [`NameChange::Expired`], which Linux has
    /// from 6.2 on.
    pub fn allow_expiry(&self) {
        self.revoker.can_expire.store(true, Ordering::Relaxed);
    }

    /// Lets the kernel cache names and attributes only briefly, because it keeps them through a crash, and
    /// the next process cannot take them back (invariant J3). Must be called before the first request.
    pub fn prepare_for_crashes(&self) {
        self.outlives_crashes.store(true, Ordering::Relaxed);
    }

    /// The kernel returns `lookups` of the answers that have named an inode. It may keep the inode
    /// all the same.
    pub fn forget(&self, ino: InodeId, lookups: u64) {
        self.counters.count(Request::Forget);
        self.end_claims(ino);
        self.view.forget(ino, lookups, |ino| self.files.opens(ino).any());
    }

    /// The kernel has not got the answer to a request that may have changed this file, because its
    /// program was killed.
    pub async fn orphaned(&self, ino: InodeId) {
        self.files.with(ino, |file| file.share());
        self.files.drop_pages(ino, 0..u64::MAX).await;
        self.files.refresh(ino, false).await;
    }

    /// Records an answer that brings attributes with a name in a directory.
    fn names_in(&self, name: (InodeId, &[u8]), attr: &Attr) {
        self.names(InodeId(attr.inode));
        if export::is_dots(name.1) {
            return;
        }
        self.expire_surplus(self.view.gives(attr, name));
        if attr.kind() == FileKind::Directory {
            self.view.calls(InodeId(attr.inode), name);
        }
    }

    /// Counts an answer that names an inode, for [`Frontend::forget`].
    fn names(&self, ino: InodeId) {
        self.view.names(ino, &self.pruning());
    }

    fn pruning(&self) -> Pruning<impl Fn(InodeId) -> bool, impl Fn() -> Duration> {
        let limits = &self.client.limits;
        let is_open = |ino| self.files.opens(ino).any();
        let records_max = limits.inodes_cached_max * 3 / 4;
        // A rename whose lookup waits has got its source before that.
        let age_min = || limits.name_use_max() + self.revoker.longest_lock();
        Pruning { records_max, age_min, is_open }
    }
}
