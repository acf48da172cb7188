//! A real disk for unit tests, which records calls, may seem smaller than it is, and may wrap its
//! files.

use crate::seam::{Disk, DiskFile, DiskLock, Mutex, OpenMode, Space};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

type Wrap = dyn Fn(Arc<dyn DiskFile>) -> Arc<dyn DiskFile> + Send + Sync;

/// Passes each call on to `inner`.
pub struct WatchedDisk {
    pub inner: Arc<dyn Disk>,
    /// The most bytes that the disk reports as free.
    pub free: AtomicU64,
    /// Gets each file that is opened, and returns the file that the caller gets.
    pub wrap: Box<Wrap>,
    calls: Mutex<Vec<String>>,
}

impl WatchedDisk {
    /// A disk that behaves like `inner`.
    pub fn new(inner: Arc<dyn Disk>) -> WatchedDisk {
        let wrap = Box::new(|file| file);
        WatchedDisk { inner, free: u64::MAX.into(), wrap, calls: Mutex::default() }
    }

    /// The calls of `keep_blocks` and the creations of files since the last time, in order.
    pub fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut *self.calls.lock())
    }
}

impl Disk for WatchedDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if matches!(mode, OpenMode::Create | OpenMode::CreateNew) {
            self.calls.lock().push(format!("create {path}"));
        }
        self.inner.open(path, mode).map(&self.wrap)
    }
    fn exists(&self, path: &str) -> io::Result<bool> {
        self.inner.exists(path)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }
    fn create_dir(&self, dir: &str) -> io::Result<()> {
        self.inner.create_dir(dir)
    }
    fn keep_blocks(&self) {
        self.calls.lock().push("keep_blocks".to_owned());
        self.inner.keep_blocks();
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.inner.remove(path)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }
    fn space(&self) -> io::Result<Space> {
        let space = self.inner.space()?;
        Ok(Space { free: self.free.load(Ordering::Relaxed).min(space.free), ..space })
    }
    fn lock(&self, path: &str) -> io::Result<Box<dyn DiskLock>> {
        self.inner.lock(path)
    }
    fn describe(&self) -> String {
        self.inner.describe()
    }
}
