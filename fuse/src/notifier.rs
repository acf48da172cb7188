//! What the client asks of the kernel.

use crate::attach::Place;
use crate::convert::Root;
use crate::system_call::SystemCall;
use bytes::Bytes;
use fuser::{INodeNo, Notifier};
use mooseng_client::Program;
use mooseng_client::kernel::{Dropping, KernelCache, NameChange, Probing};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::FILE_BYTES_MAX;
use mooseng_core::seam;
use rustix::fs::{AtFlags, StatxFlags, statx};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// Most threads that wait for the locks of inodes. The requests that hold these locks need threads of the
/// same pool, which has 512.
const LOCK_WAITERS_MAX: usize = 256;

/// The means to reach the kernel of one mount.
pub(crate) struct Link {
    pub(crate) notifier: Notifier,
    pub(crate) device: OwnedFd,
    pub(crate) root: Root,
    pub(crate) place: Place,
}

pub(crate) struct KernelNotifier {
    /// Empty until the mount has started, when the kernel has cached nothing.
    pub(crate) link: OnceLock<Arc<Link>>,
    /// The beginning of the unlisted names by which this process reaches a file. No other program
    /// can guess it.
    secret: String,
    has_warned: Arc<AtomicBool>,
    lock_waiters: Arc<Semaphore>,
}

impl KernelNotifier {
    pub(crate) fn new() -> KernelNotifier {
        let secret = format!(".mooseng-size-{}-", seam::rng::random_uuid());
        let lock_waiters = Arc::new(Semaphore::new(LOCK_WAITERS_MAX));
        KernelNotifier { link: OnceLock::new(), secret, has_warned: Arc::default(), lock_waiters }
    }

    /// The file that this name leads to, if [`KernelCache::probe_size`] has made it.
    pub(crate) fn probed(&self, name: &OsStr) -> Option<INodeNo> {
        let rest = name.as_bytes().strip_prefix(self.secret.as_bytes())?;
        str::from_utf8(rest).ok()?.split_once('-')?.0.parse().ok().map(INodeNo)
    }

    /// Makes a call that may wait for the kernel's locks on another thread.
    fn call(
        &self,
        ino: InodeId,
        what: &'static str,
        call: impl FnOnce(&Link, INodeNo) -> io::Result<()> + Send + 'static,
    ) -> Dropping {
        let link = self.link.get().cloned();
        Box::pin(seam::blocking(move || {
            if let Some(Err(error)) = link.map(|link| call(&link, link.root.outer(ino))) {
                tracing::debug!(%ino, %error, "cannot {what} in the kernel");
            }
        }))
    }
}

impl KernelCache for KernelNotifier {
    fn drop_attributes(&self, ino: InodeId) {
        if let Some(link) = self.link.get()
            && let Err(error) = link.notifier.inval_inode(link.root.outer(ino), -1, 0)
        {
            tracing::debug!(%ino, %error, "cannot invalidate the kernel's attributes");
        }
    }

    fn drop_pages(&self, ino: InodeId, bytes: Range<u64>) -> Dropping {
        // For the kernel a length of 0 reaches to the end of the file.
        let len = if bytes.end > FILE_BYTES_MAX { 0 } else { bytes.end - bytes.start };
        self.call(ino, "drop pages", move |link, ino| {
            link.notifier.inval_inode(ino, bytes.start as i64, len as i64)
        })
    }

    fn raise_size(&self, ino: InodeId, size: u64) -> Dropping {
        self.call(ino, "raise a size", move |link, ino| {
            seam::real::raise_fuse_size(link.device.as_fd(), ino.0, size)
        })
    }

    fn probe_size(&self, ino: InodeId, number: usize) -> Probing {
        let link = self.link.get().cloned();
        let has_warned = self.has_warned.clone();
        let name = format!("{}{}-{number}", self.secret, ino.get());
        Box::pin(seam::blocking(move || {
            let place = &link?.place;
            // The lookup offers the kernel the attributes, and the call then shows those that it
            // has.
            let flags = AtFlags::STATX_DONT_SYNC | AtFlags::SYMLINK_NOFOLLOW;
            let root = place.root().ok().flatten().ok_or(Errno::NODEV);
            let found = root.and_then(|root| statx(root, name, flags, StatxFlags::SIZE));
            if let Err(error @ (Errno::NODEV | Errno::ACCESS)) = found
                && !has_warned.swap(true, Ordering::Relaxed)
            {
                tracing::warn!(
                    point = %place.point.display(), %error,
                    "the mount process cannot access its own mount point; a read may return zeros \
                     while another client truncates the file"
                );
            }
            found.ok().map(|found| found.stx_size)
        }))
    }

    fn is_rename_target(&self, thread: u32, name: &[u8]) -> seam::BoxFuture<'static, Option<bool>> {
        let name = name.to_vec();
        Box::pin(seam::blocking(move || SystemCall::of(thread)?.is_rename_target(&name)))
    }

    fn is_kernel_thread(&self, thread: u32) -> bool {
        let program = crate::callers::path(thread, "exe").map(std::fs::read_link);
        program
            .is_some_and(|it| it.is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound))
    }

    fn program(&self, thread: u32) -> Program {
        let read = |name| crate::callers::read(thread, name).unwrap_or_default();
        Program::new(&read("cgroup"), &read("comm"))
    }

    fn drop_names(&self, dir: InodeId, mut names: Vec<(Bytes, NameChange)>) -> Dropping {
        if names.is_empty() {
            // No directory has this name, and the kernel takes the lock before it finds that out.
            names.push((Bytes::from_static(b"/"), NameChange::Gone));
        }
        let dropping = self.call(dir, "invalidate a name", move |link, parent| {
            let drops = names.iter().map(|(name, change)| match change {
                NameChange::Gone => link.notifier.inval_entry(parent, OsStr::from_bytes(name)),
                NameChange::Expired => link.notifier.expire_entry(parent, OsStr::from_bytes(name)),
            });
            // One failure must not keep the other names.
            drops.collect::<Vec<_>>().into_iter().collect()
        });

        let lock_waiters = self.lock_waiters.clone();
        Box::pin(async move {
            let permit = lock_waiters.acquire_owned().await;
            // The thread goes on waiting if the caller gives up, so a task keeps the permit.
            _ = seam::spawn(async move {
                dropping.await;
                drop(permit);
            })
            .await;
        })
    }
}
