//! Write-back: stores the dirty bytes of files, and commits them.

mod appends;
pub mod closed;
mod closes;
pub mod commit;
pub mod flights;
mod logged;
mod rewrite;
mod untidy;

use crate::cache::Cache;
use crate::cache::inode::Inode;
use crate::chunks::writers::Writers;
use crate::loader::Loader;
use crate::masters::Masters;
use crate::masters::classes::Classes;
use crate::session::Session;
use mooseng_core::limits::Limits;
use mooseng_core::seam::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// The owner of a [`WriteBack`]. Each flight keeps a reference to it, because a dropped mount
/// closes its session.
pub trait Mount: Send + Sync {
    /// The mount's write-back.
    fn write_back(&self) -> &WriteBack;
}

/// Decides when the dirty bytes of a file are stored, and runs the flights that store and commit
/// them.
pub struct WriteBack {
    mount: Weak<dyn Mount>,
    limits: Arc<Limits>,
    runtime: mooseng_core::seam::Spawner,
    masters: Arc<Masters>,
    cache: Arc<Cache>,
    session: Arc<Session>,
    writers: Arc<Writers>,
    classes: Arc<Classes>,
    loader: Arc<Loader>,
    untidy: Mutex<untidy::Untidy>,
    /// See [`WriteBack::inline_accepted`].
    inline_accepted: AtomicU64,
    /// Files that were closed or renamed a moment ago, and whose write-back begins soon.
    gathered: Mutex<Vec<Arc<Inode>>>,
    closing: Mutex<closes::Closing>,
}

impl WriteBack {
    /// The write-back of `mount`. Its flights run on the calling tokio runtime.
    pub fn new(
        mount: Weak<dyn Mount>,
        masters: Arc<Masters>,
        cache: Arc<Cache>,
        session: Arc<Session>,
        writers: Arc<Writers>,
        classes: Arc<Classes>,
        loader: Arc<Loader>,
    ) -> WriteBack {
        WriteBack {
            mount,
            limits: cache.limits.clone(),
            runtime: mooseng_core::seam::Spawner::current(),
            masters,
            cache,
            session,
            writers,
            classes,
            loader,
            untidy: Mutex::default(),
            inline_accepted: AtomicU64::new(0),
            gathered: Mutex::default(),
            closing: Mutex::default(),
        }
    }

    /// Length of the longest extent that the masters have kept inline so far. Their limit is not
    /// known here.
    pub fn inline_accepted(&self) -> u64 {
        self.inline_accepted.load(Ordering::Relaxed)
    }
}
