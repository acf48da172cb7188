//! What the client asks of the kernel.

use fuser::{INodeNo, Notifier};
use mooseng::client::kernel::{Dropping, KernelCache};
use mooseng::ids::InodeId;
use mooseng::limits::FILE_BYTES_MAX;
use mooseng::seam;
use std::ops::Range;
use std::sync::OnceLock;

/// Empty until the mount has started, when the kernel has cached nothing.
#[derive(Default)]
pub(crate) struct KernelNotifier(pub(crate) OnceLock<Notifier>);

impl KernelCache for KernelNotifier {
    fn drop_attributes(&self, ino: InodeId) {
        if let Some(notifier) = self.0.get()
            && let Err(error) = notifier.inval_inode(INodeNo(ino.get()), -1, 0)
        {
            tracing::debug!(%ino, %error, "cannot invalidate the kernel's attributes");
        }
    }

    fn drop_pages(&self, ino: InodeId, bytes: Range<u64>) -> Dropping {
        // For the kernel a length of 0 reaches to the end of the file.
        let len = if bytes.end > FILE_BYTES_MAX { 0 } else { bytes.end - bytes.start };
        let notifier = self.0.get().cloned();
        Box::pin(seam::blocking(move || {
            if let Some(notifier) = notifier
                && let Err(error) =
                    notifier.inval_inode(INodeNo(ino.get()), bytes.start as i64, len as i64)
            {
                tracing::debug!(%ino, %error, "cannot invalidate the kernel's pages");
            }
        }))
    }
}
