//! The disk as the log and the tables see it: a [`Gauge`] corrects its free space, and yields the
//! headroom to their writes.

use super::gauge::Gauge;
use bytes::Bytes;
use mooseng_core::seam::{Device, Disk, DiskFile, DiskLock, OpenMode, Space};
use std::io;
use std::sync::Arc;

/// Passes each call on to the gauge's disk.
pub struct GaugedDisk(pub Arc<Gauge>);

impl Disk for GaugedDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.0.change(|| self.0.disk().open(path, mode))?;
        let is_log = mooseng_wal::is_log_file(path);
        Ok(Arc::new(GaugedFile { file, gauge: self.0.clone(), is_log }))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.0.disk().exists(path)
    }

    fn is_private(&self, path: &str) -> io::Result<bool> {
        self.0.disk().is_private(path)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.0.disk().list(dir)
    }

    fn create_dir(&self, dir: &str) -> io::Result<()> {
        self.0.change(|| self.0.disk().create_dir(dir))
    }

    fn keep_blocks(&self) {
        self.0.disk().keep_blocks();
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.change(|| self.0.disk().remove(path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.change(|| self.0.disk().rename(from, to))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.0.disk().sync_dir(dir)
    }

    fn space(&self) -> io::Result<Space> {
        self.0.space()
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn DiskLock>> {
        self.0.disk().lock(path)
    }

    fn device(&self) -> Device {
        self.0.disk().device()
    }

    fn describe(&self) -> String {
        self.0.disk().describe()
    }

    fn location(&self) -> Vec<u8> {
        self.0.disk().location()
    }
}

/// A file of a [`GaugedDisk`]. Its writes have explicit offsets, so they can be repeated. A failed
/// sync must never be.
struct GaugedFile {
    file: Arc<dyn DiskFile>,
    gauge: Arc<Gauge>,
    /// The log's files have no holes, so a write within their length allocates no blocks.
    is_log: bool,
}

impl DiskFile for GaugedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        self.file.allocated_bytes()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buf)
    }

    fn read_uncached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_uncached_at(offset, buf)
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        let write = || self.file.write_at(offset, buf);
        let bytes = buf.len() as u64;
        if self.is_log && self.gauge.has_ballast() && offset + bytes <= self.file.len()? {
            return self.gauge.change(write);
        }
        self.gauge.allocate(bytes, write)
    }

    fn write_vectored_at(&self, offset: u64, bufs: &[&[u8]]) -> io::Result<()> {
        let bytes = bufs.iter().map(|buf| buf.len() as u64).sum();
        self.gauge.allocate(bytes, || self.file.write_vectored_at(offset, bufs))
    }

    fn write_direct_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.gauge.allocate(buf.len() as u64, || self.file.write_direct_at(offset, buf))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn writeback_hint(&self, offset: u64, len: u64) {
        self.file.writeback_hint(offset, len);
    }

    fn forget_cached(&self) {
        self.file.forget_cached();
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.gauge.change(|| self.file.set_len(len))
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        self.gauge.allocate(len, || self.file.reserve(len))
    }

    fn punch_hole(&self, offset: u64, len: u64) -> io::Result<()> {
        self.gauge.change(|| self.file.punch_hole(offset, len))
    }

    fn map(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.file.map(offset, len)
    }

    fn read_resident(&self, offset: u64, len: usize) -> Option<Bytes> {
        self.file.read_resident(offset, len)
    }
}
