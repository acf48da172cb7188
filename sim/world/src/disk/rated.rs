//! The disk of a measured run. It has a rate and a sync time, and no faults. It keeps no pages of
//! zeros, and makes the files of its *stock* only when they are opened, so that hundreds of full
//! disks fit into memory.

use crate::{stats, trace};
use bytes::Bytes;
use mooseng_core::seam::{self, Disk, DiskFile, DiskLock, Mutex, OpenMode, Space};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const PAGE: usize = 4096;
static ZEROS: [u8; PAGE] = [0; PAGE];
/// Counters of the reads of a [cold](RatedDisk::turn_cold) disk: all, and those on the thread that
/// polls its machine's tasks.
pub const COLD_READS: &str = "reads of a cold disk";
pub const COLD_READS_INLINE: &str = "reads of a cold disk that held up all tasks";
/// The time of each, microseconds.
const COLD_READ_US: u64 = 500;

/// How fast a disk is.
#[derive(Clone, Copy)]
pub struct Speed {
    bytes_per_us: u64,
    sync_us: u64,
    /// Whether the machine's memory holds all files, so that reads take no time.
    is_cached: bool,
}

impl Speed {
    /// A master's solid-state disk.
    pub const MASTER: Speed = Speed { bytes_per_us: 1_000, sync_us: 500, is_cached: true };
    /// A chunkserver's disk.
    pub const SERVER: Speed = Speed { bytes_per_us: 300, sync_us: 2_000, is_cached: false };
}

/// Files that are on a disk without having been written. They cannot be changed.
pub trait Stock: Send + Sync {
    /// The names in a directory.
    fn list(&self, dir: &str) -> Vec<String>;
    /// The first bytes and the length of a file, whose other bytes are zeros.
    fn file(&self, path: &str) -> Option<(Vec<u8>, u64)>;
}

/// The part of a disk that its files share.
struct Device {
    speed: Speed,
    busy_until_ns: AtomicU64,
    is_cold: AtomicBool,
}

impl Device {
    fn transfer(&self, bytes: usize) {
        let begin_ns = self.busy_until_ns.load(Ordering::Relaxed).max(trace::now_ns());
        let end_ns = begin_ns + bytes as u64 * 1_000 / self.speed.bytes_per_us;
        self.busy_until_ns.store(end_ns, Ordering::Relaxed);
    }

    /// The caller waits for all transfers so far, and then for so many microseconds.
    fn wait(&self, more_us: u64) {
        let left_ns = self.busy_until_ns.load(Ordering::Relaxed).saturating_sub(trace::now_ns());
        let left = Duration::from_nanos(left_ns).saturating_sub(seam::owed());
        seam::owe(left + Duration::from_micros(more_us));
    }
}

#[derive(Clone, Default)]
struct Content {
    len: u64,
    pages: BTreeMap<u64, Arc<[u8; PAGE]>>,
}

/// The pages of a range: the number of each, the first byte in it, and its part of the range.
fn pages(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let skip = offset as usize % PAGE;
    (0..(skip + len).div_ceil(PAGE)).map(move |nth| {
        let part = (nth * PAGE).saturating_sub(skip)..len.min((nth + 1) * PAGE - skip);
        (offset / PAGE as u64 + nth as u64, if nth == 0 { skip } else { 0 }, part)
    })
}

impl Content {
    fn write(&mut self, offset: u64, bytes: &[u8]) {
        self.len = self.len.max(offset + bytes.len() as u64);
        for (number, at, part) in pages(offset, bytes.len()) {
            let part = &bytes[part];
            if self.pages.contains_key(&number) || part != &ZEROS[..part.len()] {
                let page = self.pages.entry(number).or_insert_with(|| Arc::new(ZEROS));
                Arc::make_mut(page)[at..][..part.len()].copy_from_slice(part);
            }
        }
    }

    fn clear(&mut self, from: u64, to: u64) {
        if from < to.min(self.len) {
            self.write(from, &vec![0; (to.min(self.len) - from) as usize]);
        }
    }
}

struct File(Arc<Device>, Mutex<Content>);

/// A disk with a speed. It always seems empty.
pub struct RatedDisk {
    device: Arc<Device>,
    bytes: u64,
    files: Mutex<BTreeMap<String, Arc<File>>>,
    dirs: Mutex<BTreeSet<String>>,
    /// Set while no process uses the disk.
    pub stock: OnceLock<Box<dyn Stock>>,
}

impl RatedDisk {
    /// An empty disk of so many bytes.
    pub fn new(speed: Speed, bytes: u64) -> Arc<RatedDisk> {
        let device = Arc::new(Device { speed, busy_until_ns: 0.into(), is_cold: false.into() });
        let (files, dirs, stock) = Default::default();
        Arc::new(RatedDisk { device, bytes, files, dirs, stock })
    }

    /// From now on each read waits for a seek, and is counted.
    pub fn turn_cold(&self) {
        self.device.is_cold.store(true, Ordering::Relaxed);
    }

    /// Copies a file of another disk. Both share its unchanged pages.
    pub fn copy_from(&self, other: &RatedDisk, path: &str) {
        let content = other.files.lock()[path].1.lock().clone();
        self.files.lock().insert(path.to_owned(), self.file(content));
    }

    fn file(&self, content: Content) -> Arc<File> {
        Arc::new(File(self.device.clone(), Mutex::new(content)))
    }

    fn take(&self, path: &str) -> io::Result<Arc<File>> {
        self.files.lock().remove(path).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

struct Unlocked;

impl DiskLock for Unlocked {}

impl Disk for RatedDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = self.files.lock();
        let mut content = Content::default();
        Ok(match (files.get(path), mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(file), _) => file.clone(),
            (None, OpenMode::Create | OpenMode::CreateNew) => {
                files.entry(path.to_owned()).or_insert(self.file(content)).clone()
            }
            (None, OpenMode::Read | OpenMode::Write) => {
                let found = self.stock.get().and_then(|stock| stock.file(path));
                let (head, len) = found.ok_or(io::ErrorKind::NotFound)?;
                content.write(0, &head);
                self.file(Content { len, ..content })
            }
        })
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        Ok(self.files.lock().contains_key(path) || self.dirs.lock().contains(path))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut names = self.stock.get().map_or_else(Vec::new, |stock| stock.list(dir));
        for path in self.files.lock().keys().chain(self.dirs.lock().iter()) {
            let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
            names.extend((parent == dir).then(|| name.to_owned()));
        }
        names.sort();
        names.dedup();
        Ok(names)
    }

    fn create_dir(&self, dir: &str) -> io::Result<()> {
        let ends = dir.match_indices('/').map(|(at, _)| at).chain([dir.len()]);
        self.dirs.lock().extend(ends.map(|end| dir[..end].to_owned()));
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.take(path).map(drop)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.take(from).map(|file| _ = self.files.lock().insert(to.to_owned(), file))
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        self.device.wait(self.device.speed.sync_us);
        Ok(())
    }

    fn space(&self) -> io::Result<Space> {
        Ok(Space { total: self.bytes, free: self.bytes, free_inodes: None })
    }

    fn lock(&self, _: &str) -> io::Result<Box<dyn DiskLock>> {
        Ok(Box::new(Unlocked))
    }

    fn describe(&self) -> String {
        "rated disk".to_owned()
    }
}

impl DiskFile for File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.1.lock().len)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let content = self.1.lock();
        let len = content.len.saturating_sub(offset).min(buf.len() as u64) as usize;
        for (number, at, part) in pages(offset, len) {
            let page = content.pages.get(&number).map_or(&ZEROS, |page| page);
            buf[part.clone()].copy_from_slice(&page[at..][..part.len()]);
        }
        if self.0.is_cold.load(Ordering::Relaxed) {
            stats::count(COLD_READS);
            stats::add(COLD_READS_INLINE, (!seam::cost::IS_ASIDE.get()).into());
            self.0.wait(COLD_READ_US);
        } else if !self.0.speed.is_cached {
            self.0.transfer(len);
            self.0.wait(0);
        }
        Ok(len)
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.1.lock().write(offset, buf);
        self.0.transfer(buf.len());
        Ok(())
    }

    fn write_vectored_at(&self, offset: u64, bufs: &[&[u8]]) -> io::Result<()> {
        let write = |at, buf: &&[u8]| self.write_at(at, buf).map(|()| at + buf.len() as u64);
        bufs.iter().try_fold(offset, write).map(drop)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.wait(self.0.speed.sync_us);
        Ok(())
    }

    fn writeback_hint(&self, _: u64, _: u64) {}

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut content = self.1.lock();
        content.clear(len, len.next_multiple_of(PAGE as u64));
        content.pages.split_off(&len.div_ceil(PAGE as u64));
        content.len = len;
        Ok(())
    }

    fn reserve(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn punch_hole(&self, offset: u64, len: u64) -> io::Result<()> {
        self.1.lock().clear(offset, offset.saturating_add(len));
        Ok(())
    }

    fn map(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.read_at(offset, &mut bytes).map(|len| Bytes::from(bytes).slice(..len))
    }

    fn read_resident(&self, _: u64, _: usize) -> Option<Bytes> {
        None
    }
}
