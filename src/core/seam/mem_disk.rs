//! A disk in memory, for tests. It can fail from a chosen change on, and can show what a power loss
//! leaves of the content that was not durable: nothing, everything or a random part. It uses no
//! clock and no random numbers of the seam, so it also works inside a simulation.

use super::disk::check_path;
use super::testing::Dice;
use super::{Disk, DiskFile, DiskLock, Mutex, OpenMode, Space};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The unit in which a power loss keeps or drops a write.
const SECTOR_BYTES: usize = 512;
/// Largest file. Damaged bytes may make the tested code request a much larger one, for which there
/// is no memory.
const FILE_BYTES_MAX: u64 = 64 << 20;
const SPACE: Space = Space { total: 1 << 40, free: 1 << 39, free_inodes: None };

/// What a power loss leaves of the content that was not durable.
#[derive(Clone, Copy, Debug)]
pub enum Keep {
    /// Only synced bytes and names survive.
    Nothing,
    /// All changes survive.
    Everything,
    /// A random choice of sectors and names, drawn from this seed.
    Torn(u64),
}

/// The disk. Clones share its files.
///
/// On the default disk each change is durable at once. That disk holds each file only once, which
/// matters to tests that bound memory. [`MemDisk::with_write_cache`] makes a disk that needs syncs.
#[derive(Clone, Default)]
pub struct MemDisk(Arc<Mutex<State>>);

#[derive(Default)]
struct Inode {
    written: Vec<u8>,
    /// The content at the last sync; empty on a disk without a write cache.
    durable: Vec<u8>,
}

#[derive(Default)]
struct State {
    has_write_cache: bool,
    inodes: Vec<Inode>,
    /// The path of each file, with its place in `inodes`.
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    dirs: BTreeSet<String>,
    locks: BTreeSet<String>,
    /// Number of changes so far.
    changes: u64,
    /// Number of the last change that succeeds; `None` if the disk never fails.
    last_good: Option<u64>,
    is_full: bool,
}

fn os_error(errno: i32) -> io::Error {
    io::Error::from_raw_os_error(errno)
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// The part of a range that lies within `content`.
fn clipped(content: &[u8], offset: u64, len: u64) -> std::ops::Range<usize> {
    let size = content.len() as u64;
    offset.min(size) as usize..offset.saturating_add(len).min(size) as usize
}

impl State {
    /// Counts one change. Fails if it comes after the last good one.
    fn change(&mut self) -> io::Result<()> {
        self.changes += 1;
        if self.has_failed() { Err(os_error(libc::EIO)) } else { Ok(()) }
    }

    fn has_failed(&self) -> bool {
        self.last_good.is_some_and(|last_good| self.changes > last_good)
    }

    /// Fails unless `dir` exists and is a directory.
    fn check_dir(&self, dir: &str) -> io::Result<()> {
        let mut path = dir;
        while !path.is_empty() {
            if self.names.contains_key(path) {
                return Err(os_error(libc::ENOTDIR));
            }
            path = parent(path);
        }
        if dir.is_empty() || self.dirs.contains(dir) {
            Ok(())
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    }

    fn file(&self, path: &str) -> io::Result<usize> {
        if self.dirs.contains(path) {
            return Err(os_error(libc::EISDIR));
        }
        self.names.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Makes a file whose bytes are durable, and whose name is not.
    fn create(&mut self, path: &str, written: Vec<u8>) -> usize {
        let inode = self.inodes.len();
        let durable = if self.has_write_cache { written.clone() } else { Vec::new() };
        self.inodes.push(Inode { written, durable });
        self.names.insert(path.to_owned(), inode);
        inode
    }
}

impl MemDisk {
    /// An empty disk on which the bytes and the name of a file are durable only after their syncs.
    /// Directories are durable at once.
    pub fn with_write_cache() -> MemDisk {
        MemDisk(Arc::new(Mutex::new(State { has_write_cache: true, ..State::default() })))
    }

    /// Paths and bytes of all files.
    pub fn files(&self) -> Vec<(String, Vec<u8>)> {
        let state = self.0.lock();
        let content = |inode: usize| state.inodes[inode].written.clone();
        state.names.iter().map(|(path, inode)| (path.clone(), content(*inode))).collect()
    }

    /// Creates or replaces a file, durably. Creates missing directories of its path.
    pub fn put(&self, path: &str, bytes: Vec<u8>) {
        let mut state = self.0.lock();
        state.dirs.extend(path.match_indices('/').map(|(at, _)| path[..at].to_owned()));
        let inode = state.create(path, bytes);
        state.durable_names.insert(path.to_owned(), inode);
    }

    /// Lets `changes` more changes succeed. All later ones fail with EIO. A sync is a change.
    pub fn fail_after(&self, changes: u64) {
        let mut state = self.0.lock();
        state.last_good = Some(state.changes + changes);
    }

    /// Whether a change has failed because of [`MemDisk::fail_after`].
    pub fn has_failed(&self) -> bool {
        self.0.lock().has_failed()
    }

    /// A full disk refuses writes beyond the end of a file with ENOSPC.
    pub fn set_full(&self, is_full: bool) {
        self.0.lock().is_full = is_full;
    }

    /// A copy of the disk as a power loss at this moment would leave it. The copy has no faults.
    /// Panics if the disk has no write cache, because a test of durability would prove nothing.
    pub fn after_power_loss(&self, keep: Keep) -> MemDisk {
        let state = self.0.lock();
        assert!(state.has_write_cache, "only a disk with a write cache loses changes");
        let mut dice = Dice(if let Keep::Torn(seed) = keep { seed } else { 0 });
        let mut survives = || match keep {
            Keep::Nothing => false,
            Keep::Everything => true,
            Keep::Torn(_) => dice.below(2) == 1,
        };
        let mut after =
            State { has_write_cache: true, dirs: state.dirs.clone(), ..State::default() };
        for name in state.names.keys().chain(state.durable_names.keys()) {
            let now = state.names.get(name);
            let durable = state.durable_names.get(name);
            if let Some(inode) = if now == durable || !survives() { durable } else { now } {
                after.names.insert(name.clone(), *inode);
            }
        }
        after.durable_names = after.names.clone();
        for inode in &state.inodes {
            let bytes = surviving_bytes(inode, &mut survives);
            after.inodes.push(Inode { written: bytes.clone(), durable: bytes });
        }
        MemDisk(Arc::new(Mutex::new(after)))
    }

    /// Flips one bit of the byte at offset `at`, in the written and in the durable content. Panics
    /// if the file has no such byte.
    pub fn flip(&self, path: &str, at: usize) {
        self.damage(path, |inode| {
            inode.written[at] ^= 0x40;
            if let Some(byte) = inode.durable.get_mut(at) {
                *byte ^= 0x40;
            }
        });
    }

    /// Shortens the written and the durable content to `len` bytes. Panics if the file is missing.
    pub fn cut(&self, path: &str, len: usize) {
        self.damage(path, |inode| {
            inode.written.truncate(len);
            inode.durable.truncate(len);
        });
    }

    fn damage(&self, path: &str, change: impl FnOnce(&mut Inode)) {
        let mut state = self.0.lock();
        let inode = state.names[path];
        change(&mut state.inodes[inode]);
    }
}

/// The content of a file after a power loss. `survives` chooses for the length and for each sector
/// whether the new state survives; otherwise the durable one does.
fn surviving_bytes(inode: &Inode, survives: &mut impl FnMut() -> bool) -> Vec<u8> {
    let len = if survives() { inode.written.len() } else { inode.durable.len() };
    let mut out = vec![0; len];
    for at in (0..len).step_by(SECTOR_BYTES) {
        let end = (at + SECTOR_BYTES).min(len);
        let old = inode.durable.get(at..end.min(inode.durable.len())).unwrap_or(&[]);
        let new = inode.written.get(at..end.min(inode.written.len())).unwrap_or(&[]);
        let from = if old == new || !survives() { old } else { new };
        out[at..at + from.len()].copy_from_slice(from);
    }
    out
}

impl Disk for MemDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        check_path(path)?;
        let mut state = self.0.lock();
        state.check_dir(parent(path))?;
        let inode = match (state.file(path), mode) {
            (Ok(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Ok(inode), _) => inode,
            (Err(error), OpenMode::Create | OpenMode::CreateNew)
                if error.kind() == io::ErrorKind::NotFound =>
            {
                state.change()?;
                state.create(path, Vec::new())
            }
            (Err(error), _) => return Err(error),
        };
        Ok(Arc::new(MemFile { disk: self.clone(), inode, is_writable: mode != OpenMode::Read }))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        check_path(path)?;
        let state = self.0.lock();
        Ok(state.names.contains_key(path) || state.dirs.contains(path))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let state = self.0.lock();
        state.check_dir(dir)?;
        let paths = state.names.keys().chain(&state.dirs).filter(|path| parent(path) == dir);
        let names: BTreeSet<&str> = paths
            .map(|path| path.rsplit_once('/').map_or(path.as_str(), |(_, name)| name))
            .collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    fn create_dir(&self, dir: &str) -> io::Result<()> {
        check_path(dir)?;
        let mut state = self.0.lock();
        state.change()?;
        let ends = dir.match_indices('/').map(|(at, _)| at).chain([dir.len()]);
        for path in ends.map(|end| &dir[..end]) {
            if state.names.contains_key(path) {
                return Err(os_error(libc::ENOTDIR));
            }
            state.dirs.insert(path.to_owned());
        }
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        let mut state = self.0.lock();
        state.change()?;
        state.file(path)?;
        state.names.remove(path);
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_path(from)?;
        check_path(to)?;
        let mut state = self.0.lock();
        state.change()?;
        let inode = state.file(from)?;
        state.check_dir(parent(to))?;
        if state.dirs.contains(to) {
            return Err(os_error(libc::EISDIR));
        }
        state.names.remove(from);
        state.names.insert(to.to_owned(), inode);
        Ok(())
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let state = &mut *self.0.lock();
        state.change()?;
        state.check_dir(dir)?;
        state.durable_names.retain(|path, _| parent(path) != dir);
        let inside = state.names.iter().filter(|(path, _)| parent(path) == dir);
        state.durable_names.extend(inside.map(|(path, inode)| (path.clone(), *inode)));
        Ok(())
    }

    fn space(&self) -> io::Result<Space> {
        Ok(SPACE)
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn DiskLock>> {
        check_path(path)?;
        if !self.0.lock().locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(MemLock(self.clone(), path.to_owned())))
    }

    fn describe(&self) -> String {
        "memory".to_owned()
    }
}

/// Removes the lock with this path when it is dropped.
struct MemLock(MemDisk, String);

impl DiskLock for MemLock {}

impl Drop for MemLock {
    fn drop(&mut self) {
        self.0.0.lock().locks.remove(&self.1);
    }
}

struct MemFile {
    disk: MemDisk,
    inode: usize,
    is_writable: bool,
}

impl MemFile {
    fn read<T>(&self, work: impl FnOnce(&[u8]) -> T) -> T {
        work(&self.disk.0.lock().inodes[self.inode].written)
    }

    /// Fails unless this handle may change the file, and may make it `len` bytes long.
    fn check_change(&self, len: u64) -> io::Result<()> {
        if !self.is_writable {
            return Err(os_error(libc::EBADF));
        }
        if len > FILE_BYTES_MAX {
            return Err(os_error(libc::EFBIG));
        }
        Ok(())
    }

    /// Counts one change, and makes it unless the disk has failed.
    fn change(&self, work: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut state = self.disk.0.lock();
        state.change()?;
        work(&mut state.inodes[self.inode].written);
        Ok(())
    }
}

impl DiskFile for MemFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.read(|content| content.len() as u64))
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.read(|content| {
            let found = &content[clipped(content, offset, buf.len() as u64)];
            buf[..found.len()].copy_from_slice(found);
            Ok(found.len())
        })
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        let end = offset.saturating_add(buf.len() as u64);
        self.check_change(end)?;
        let end = end as usize;
        let state = &mut *self.disk.0.lock();
        // The first write that fails still changes the file, because a power loss may leave a part
        // of that write.
        let had_failed = state.has_failed();
        let outcome = state.change();
        if had_failed || buf.is_empty() {
            return outcome;
        }
        let content = &mut state.inodes[self.inode].written;
        if end > content.len() {
            if state.is_full {
                return Err(os_error(libc::ENOSPC));
            }
            content.resize(end, 0);
        }
        content[offset as usize..end].copy_from_slice(buf);
        outcome
    }

    fn write_vectored_at(&self, offset: u64, bufs: &[&[u8]]) -> io::Result<()> {
        self.write_at(offset, &bufs.concat())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.0.lock();
        state.change()?;
        if state.has_write_cache {
            let inode = &mut state.inodes[self.inode];
            inode.durable.clone_from(&inode.written);
        }
        Ok(())
    }

    fn writeback_hint(&self, _offset: u64, _len: u64) {}

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_change(len)?;
        self.change(|content| content.resize(len as usize, 0))
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        self.check_change(len)
    }

    fn punch_hole(&self, offset: u64, len: u64) -> io::Result<()> {
        // A hole does not make the file longer.
        self.check_change(0)?;
        self.change(|content| {
            let hole = clipped(content, offset, len);
            content[hole].fill(0);
        })
    }

    fn map(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.read(|content| {
            Ok(Bytes::copy_from_slice(&content[clipped(content, offset, len as u64)]))
        })
    }

    fn read_resident(&self, offset: u64, len: usize) -> Option<Bytes> {
        self.map(offset, len).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_loss_keeps_only_synced_bytes_under_synced_names() {
        let disk = MemDisk::with_write_cache();
        for dir in ["synced", "unsynced"] {
            disk.create_dir(dir).expect("made");
            let file = disk.open(&format!("{dir}/file"), OpenMode::CreateNew).expect("made");
            file.write_at(0, b"old").expect("written");
            file.sync_data().expect("synced");
            file.write_at(0, b"newer").expect("written");
        }
        disk.sync_dir("synced").expect("synced");
        let durable = [("synced/file".to_owned(), b"old".to_vec())];
        assert_eq!(disk.after_power_loss(Keep::Nothing).files(), durable);
        assert_eq!(disk.after_power_loss(Keep::Everything).files(), disk.files());
    }

    #[test]
    fn only_the_first_failed_write_reaches_the_file() {
        let disk = MemDisk::default();
        let file = disk.open("file", OpenMode::CreateNew).expect("made");
        disk.fail_after(1);
        let succeeded = [0, 1, 2].map(|offset| file.write_at(offset, b"x").is_ok());
        assert_eq!(succeeded, [true, false, false]);
        assert_eq!(file.len().expect("length"), 2);
    }
}
