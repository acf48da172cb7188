//! What the client asks of the kernel.

use crate::convert::Root;
use bytes::Bytes;
use fuser::Notifier;
use mooseng::client::kernel::{Dropping, KernelCache, NameChange};
use mooseng::ids::InodeId;
use mooseng::limits::FILE_BYTES_MAX;
use mooseng::seam;
use std::ffi::OsStr;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::sync::OnceLock;

/// Empty until the mount has started, when the kernel has cached nothing.
#[derive(Default)]
pub(crate) struct KernelNotifier(pub(crate) OnceLock<(Notifier, Root)>);

impl KernelCache for KernelNotifier {
    fn drop_attributes(&self, ino: InodeId) {
        if let Some((notifier, root)) = self.0.get()
            && let Err(error) = notifier.inval_inode(root.outer(ino), -1, 0)
        {
            tracing::debug!(%ino, %error, "cannot invalidate the kernel's attributes");
        }
    }

    fn drop_pages(&self, ino: InodeId, bytes: Range<u64>) -> Dropping {
        // For the kernel a length of 0 reaches to the end of the file.
        let len = if bytes.end > FILE_BYTES_MAX { 0 } else { bytes.end - bytes.start };
        let notifier = self.0.get().cloned();
        Box::pin(seam::blocking(move || {
            if let Some((notifier, root)) = notifier
                && let Err(error) =
                    notifier.inval_inode(root.outer(ino), bytes.start as i64, len as i64)
            {
                tracing::debug!(%ino, %error, "cannot invalidate the kernel's pages");
            }
        }))
    }

    fn store(&self, ino: InodeId, off: u64, byte: u8) -> Dropping {
        let notifier = self.0.get().cloned();
        Box::pin(seam::blocking(move || {
            if let Some((notifier, root)) = notifier
                && let Err(error) = notifier.store(root.outer(ino), off, &[byte])
            {
                tracing::debug!(%ino, %error, "cannot store a byte in the kernel's pages");
            }
        }))
    }

    fn drop_names(&self, dir: InodeId, mut names: Vec<(Bytes, NameChange)>) -> Dropping {
        let notifier = self.0.get().cloned();
        if names.is_empty() {
            // No directory has this name, and the kernel takes the lock before it finds that out.
            names.push((Bytes::from_static(b"/"), NameChange::Gone));
        }
        Box::pin(seam::blocking(move || {
            let Some((notifier, root)) = notifier else { return };
            for (name, change) in names {
                let (parent, name) = (root.outer(dir), OsStr::from_bytes(&name));
                let done = match change {
                    NameChange::Gone => notifier.inval_entry(parent, name),
                    NameChange::Expired => notifier.expire_entry(parent, name),
                };
                if let Err(error) = done {
                    tracing::debug!(%dir, ?name, %error, "cannot invalidate a name in the kernel");
                }
            }
        }))
    }
}
