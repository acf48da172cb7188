//! The open directories of a mount, by the file handle that the kernel has for each.

use crate::OpenDir;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Open directories by handle.
#[derive(Default)]
pub struct Directories {
    open: Mutex<BTreeMap<u64, Arc<OpenDir>>>,
    next_handle: AtomicU64,
}

impl Directories {
    /// Adds an open directory, and returns its handle.
    pub fn open(&self, dir: OpenDir) -> u64 {
        let handle = self.next_handle.fetch_add(1, Relaxed);
        self.open.lock().insert(handle, Arc::new(dir));
        handle
    }

    /// The open directory with this handle. For an unknown handle, `ino` is listed from its
    /// beginning.
    pub fn get(&self, handle: u64, ino: InodeId) -> Arc<OpenDir> {
        let open = self.open.lock().get(&handle).cloned();
        open.unwrap_or_else(|| Arc::new(OpenDir::new(ino)))
    }

    /// The open directories by their handles, and the next handle.
    pub fn all(&self) -> (BTreeMap<u64, Arc<OpenDir>>, u64) {
        (self.open.lock().clone(), self.next_handle.load(Relaxed))
    }

    /// Makes this the next handle.
    pub fn go_on_at(&self, handle: u64) {
        self.next_handle.store(handle, Relaxed);
    }

    /// Forgets a closed directory.
    pub fn close(&self, handle: u64) {
        self.open.lock().remove(&handle);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_directory_is_forgotten() {
        let directories = Directories::default();
        let ino = InodeId(1);
        let handle = directories.open(OpenDir::new(ino));
        assert_ne!(handle, directories.open(OpenDir::new(ino)));
        let open = directories.get(handle, ino);
        assert!(Arc::ptr_eq(&open, &directories.get(handle, ino)));
        directories.close(handle);
        assert!(!Arc::ptr_eq(&open, &directories.get(handle, ino)));
    }
}
