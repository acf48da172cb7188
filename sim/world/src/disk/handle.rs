//! The disk and its files, as one process uses them.

use super::faults::{Fault, Of, elsewhere};
use super::names::{Node, parent};
use super::{Event, File, SimDisk, State, gone, no_such_file};
use bytes::Bytes;
use mooseng_core::seam::disk::{Device, Disk, DiskFile, DiskLock, OpenMode, Space, check_path};
use mooseng_core::seam::{MutexGuard, before_system_call};
use std::io;
use std::sync::Arc;

const EIO: i32 = 5;
const EBADF: i32 = 9;
const ENOTDIR: i32 = 20;
const EISDIR: i32 = 21;
const EFBIG: i32 = 27;
const ENOSPC: i32 = 28;
/// No file of the code under test is meant to be larger.
const FILE_BYTES_MAX: u64 = 1 << 30;

fn os(errno: i32) -> io::Error {
    io::Error::from_raw_os_error(errno)
}

/// The disk as one incarnation of a process uses it.
pub(super) struct Handle {
    disk: Arc<SimDisk>,
    incarnation: u64,
    /// Where the disk is mounted, if the process knows it by that.
    pub(super) dir: Option<String>,
}

impl Handle {
    pub(super) fn new(disk: Arc<SimDisk>, incarnation: u64) -> Handle {
        Handle { disk, incarnation, dir: None }
    }

    /// Locks the disk. Fails if this incarnation has ended or the disk is dead.
    fn admitted(&self) -> io::Result<MutexGuard<'_, State>> {
        before_system_call();
        let state = self.disk.state();
        state.admit(self.incarnation)?;
        Ok(state)
    }

    /// A read-only file system makes and syncs a directory that exists without an error.
    fn is_read_only_dir(&self, dir: &str) -> bool {
        self.admitted().is_ok_and(|state| state.faults.read_only && check_dir(&state, dir).is_ok())
    }

    /// Carries out a change of names and reports it to the observer.
    fn change(
        &self,
        kind: &'static str,
        path: &str,
        work: impl FnOnce(&mut State) -> io::Result<()>,
    ) -> io::Result<()> {
        before_system_call();
        let mut state = self.disk.state();
        state.admit_change(self.incarnation)?;
        let result = work(&mut state);
        let ok = result.is_ok();
        state.report(&Event { kind, path, file: 0, offset: 0, bytes: &[], ok });
        result
    }
}

/// Fails unless the directory above `path` exists.
fn check_parent(state: &State, path: &str) -> io::Result<()> {
    check_dir(state, parent(path))
}

fn check_dir(state: &State, dir: &str) -> io::Result<()> {
    match state.names.get(dir) {
        Some(Node::Dir) => Ok(()),
        Some(Node::File(_)) => Err(os(ENOTDIR)),
        None if below_a_file(state, dir) => Err(os(ENOTDIR)),
        None => Err(no_such_file()),
    }
}

/// Whether the path leads through a file as if that were a directory.
fn below_a_file(state: &State, path: &str) -> bool {
    let ends = path.match_indices('/').map(|(at, _)| at);
    ends.into_iter().any(|end| matches!(state.names.get(&path[..end]), Some(Node::File(_))))
}

/// Marks that the file at `path`, if there is one, loses this name.
pub(super) fn unlink(state: &mut State, path: &str) {
    if let Some(Node::File(number)) = state.names.get(path)
        && let Some(file) = state.files.get_mut(&number)
    {
        file.linked = false;
    }
}

impl Disk for Handle {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        check_path(path)?;
        let mut state = self.admitted()?;
        state.admit_open()?;
        check_parent(&state, path)?;
        let number = match (state.names.get(path), mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(Node::Dir), _) => return Err(os(EISDIR)),
            (Some(Node::File(number)), _) => {
                state.seek(path);
                if mode != OpenMode::Read {
                    state.admit_writer()?;
                }
                number
            }
            (None, OpenMode::Read | OpenMode::Write) => return Err(no_such_file()),
            (None, OpenMode::Create | OpenMode::CreateNew) => {
                state.admit_change(self.incarnation)?;
                state.take_inode()?;
                let number = state.next_file;
                state.next_file += 1;
                state.files.insert(number, File { linked: true, ..File::default() });
                state.change_names(vec![(path.to_owned(), Some(Node::File(number)))]);
                let event =
                    Event { kind: "create", path, file: number, offset: 0, bytes: &[], ok: true };
                state.report(&event);
                number
            }
        };
        // A barred file fails either now or when its length is asked for.
        if state.faults.barred.is_some() && state.rng.chance(1, 2) && state.bars(number) {
            return Err(os(EIO));
        }
        if let Some(file) = state.files.get_mut(&number) {
            file.open += 1;
        }
        drop(state);
        let disk = self.disk.clone();
        let incarnation = self.incarnation;
        let writes = mode != OpenMode::Read;
        let is_of_redb = path.contains(mooseng_raft::TABLES);
        Ok(Arc::new(OpenFile { disk, incarnation, number, writes, is_of_redb }))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        check_path(path)?;
        Ok(self.admitted()?.names.get(path).is_some())
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut state = self.admitted()?;
        state.admit_open()?;
        check_dir(&state, dir)?;
        if state.bars_dir(dir) {
            return Err(os(EIO));
        }
        Ok(state.names.list(dir))
    }

    fn create_dir(&self, dir: &str) -> io::Result<()> {
        check_path(dir)?;
        if self.is_read_only_dir(dir) {
            return Ok(());
        }
        self.change("mkdir", dir, |state| {
            let ends = dir.match_indices('/').map(|(at, _)| at).chain([dir.len()]);
            for path in ends.map(|end| &dir[..end]) {
                match state.names.get(path) {
                    Some(Node::Dir) => {}
                    Some(Node::File(_)) => return Err(os(ENOTDIR)),
                    None => {
                        state.take_inode()?;
                        state.change_names(vec![(path.to_owned(), Some(Node::Dir))]);
                    }
                }
            }
            // The real disk opens the directory after creating it, and that may fail.
            state.admit_open()
        })
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        self.change("remove", path, |state| {
            state.file_at(path)?;
            unlink(state, path);
            state.change_names(vec![(path.to_owned(), None)]);
            Ok(())
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_path(from)?;
        check_path(to)?;
        self.change("rename", to, |state| {
            let number = state.file_at(from)?;
            check_parent(state, to)?;
            if state.names.get(to) == Some(Node::Dir) {
                return Err(os(EISDIR));
            }
            state.charge_quota()?;
            if state.outrun(Of::Name(to)) {
                return Err(os(ENOSPC));
            }
            if from != to {
                unlink(state, to);
                let names =
                    vec![(from.to_owned(), None), (to.to_owned(), Some(Node::File(number)))];
                state.change_names(names);
            }
            Ok(())
        })
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        if self.is_read_only_dir(dir) {
            return Ok(());
        }
        self.change("sync_dir", dir, |state| {
            if !dir.is_empty() {
                state.admit_open()?;
            }
            check_dir(state, dir)?;
            state.spend(100, 300);
            if state.strikes(Fault::Sync, Of::Dir(dir)) {
                return Err(os(EIO));
            }
            state.names.sync(dir);
            state.counters.dir_syncs += 1;
            state.collect();
            Ok(())
        })
    }

    fn space(&self) -> io::Result<Space> {
        let state = self.admitted()?;
        Ok(Space {
            total: state.capacity,
            free: state.free() + state.overstated,
            free_inodes: state.faults.no_inodes.then_some(0),
        })
    }

    fn device(&self) -> Device {
        let is_copy_on_write = self.disk.state().is_copy_on_write;
        Device { kind: self.disk.kind().to_owned(), is_copy_on_write, ..Device::default() }
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn DiskLock>> {
        check_path(path)?;
        let mut state = self.admitted()?;
        if state.locks.contains_key(path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.locks.insert(path.to_owned(), self.incarnation);
        drop(state);
        let disk = self.disk.clone();
        let incarnation = self.incarnation;
        let path = path.to_owned();
        Ok(Box::new(Lock { disk, incarnation, path }))
    }

    fn describe(&self) -> String {
        self.dir.as_ref().unwrap_or(&self.disk.name).clone()
    }
}

struct Lock {
    disk: Arc<SimDisk>,
    incarnation: u64,
    path: String,
}

impl DiskLock for Lock {}

impl Drop for Lock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        // By now a later incarnation may hold the lock.
        if state.locks.get(&self.path) == Some(&self.incarnation) {
            state.locks.remove(&self.path);
        }
    }
}

struct OpenFile {
    disk: Arc<SimDisk>,
    incarnation: u64,
    number: u64,
    /// Whether it was opened for writing.
    writes: bool,
    /// redb has locks that the simulation does not count, so its threads must not pause.
    is_of_redb: bool,
}

impl OpenFile {
    /// Locks the disk. Fails if this incarnation has ended, the disk is dead, or a power loss has
    /// removed the file.
    fn admitted(&self) -> io::Result<MutexGuard<'_, State>> {
        if !self.is_of_redb {
            before_system_call();
        }
        let state = self.disk.state();
        state.admit(self.incarnation)?;
        if state.files.contains_key(&self.number) { Ok(state) } else { Err(gone()) }
    }

    /// Carries out a change of this file and reports it to the observer.
    fn change(
        &self,
        kind: &'static str,
        offset: u64,
        bytes: &[u8],
        work: impl FnOnce(&mut State) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.writes {
            return Err(os(EBADF));
        }
        let mut state = self.admitted()?;
        state.admit_change(self.incarnation)?;
        let result = state.charge_quota().and_then(|()| work(&mut state));
        let file = self.number;
        let ok = result.is_ok();
        state.report(&Event { kind, path: "", file, offset, bytes, ok });
        result
    }

    /// Whether the disk has space for the range `[offset, offset + len)` of this file.
    fn fits(&self, state: &mut State, offset: u64, len: u64) -> bool {
        let within_quota = state.quota.map_or(u64::MAX, |quota| quota.saturating_sub(state.used()));
        let free = state.free().min(within_quota);
        let needed = state.content(self.number).to_allocate(offset, len);
        if needed > 0 && state.outrun(Of::File(self.number)) {
            return false;
        }
        state.counters.enospc += u64::from(needed > free);
        needed <= free
    }

    fn write(&self, state: &mut State, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let len = bytes.len() as u64;
        if offset.saturating_add(len) > FILE_BYTES_MAX {
            return Err(os(EFBIG));
        }
        if !self.fits(state, offset, len) {
            // The write may still have filled the rest of a block that was allocated before.
            let block = super::BLOCK - offset % super::BLOCK;
            let content = state.content(self.number);
            let part = block.min(len) * u64::from(content.to_allocate(offset, 1) == 0);
            let part = state.rng.below(part + 1) as usize;
            state.content(self.number).write(offset, &bytes[..part]);
            return Err(os(ENOSPC));
        }
        if state.strikes(Fault::Write, Of::File(self.number)) {
            let part = state.rng.index(bytes.len() + 1);
            state.content(self.number).write(offset, &bytes[..part]);
            return Err(os(EIO));
        }
        state.counters.writes += 1;
        state.counters.bytes_written += len;
        let length = state.content(self.number).len().max(offset + len);
        let place = |draw| elsewhere(offset as usize, bytes.len(), length as usize, draw) as u64;
        // A write that fills the whole file cannot go to another place.
        if place(0) == offset || !state.strikes(Fault::Misdirect, Of::File(self.number)) {
            state.content(self.number).write(offset, bytes);
            return Ok(());
        }
        let to = place(state.rng.index(length as usize));
        let content = state.content(self.number);
        content.set_len(length);
        content.write(to, bytes);
        Ok(())
    }

    /// Reads a range. If the data is in the page cache (`resident`), the read does not reach the
    /// disk and cannot fail.
    fn read(&self, offset: u64, len: usize, resident: bool) -> io::Result<Bytes> {
        let mut state = self.admitted()?;
        let of = Of::File(self.number);
        state.counters.reads += 1;
        let cold = state.rng.chance(1, 16);
        state.spend(0, if cold { 200 } else { 0 });
        if !resident {
            state.hang();
        }
        if !resident && state.strikes(Fault::Read, of) {
            return Err(os(EIO));
        }
        let length = state.content(self.number).written().len();
        let from = length.min(usize::try_from(offset).unwrap_or(usize::MAX));
        let len = length.min(from.saturating_add(len)) - from;
        let unreadable = &state.content(self.number).unreadable;
        if unreadable.range(from as u64..(from + len) as u64).next().is_some() {
            state.counters.read_eio += 1;
            return Err(os(EIO));
        }
        let from = state.read_from(of, from, len, length);
        Ok(Bytes::copy_from_slice(&state.content(self.number).written()[from..from + len]))
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        // The end of an older incarnation has already closed its files.
        if self.incarnation >= state.incarnation
            && let Some(file) = state.files.get_mut(&self.number)
        {
            file.open = file.open.saturating_sub(1);
        }
    }
}

impl DiskFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        let mut state = self.admitted()?;
        if state.bars(self.number) {
            return Err(os(EIO));
        }
        Ok(state.content(self.number).len())
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        Ok(self.admitted()?.content(self.number).allocated())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let bytes = self.map(offset, buf.len())?;
        buf[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        if buf.is_empty() {
            return Ok(());
        }
        self.change("write", offset, buf, |state| self.write(state, offset, buf))
    }

    fn write_vectored_at(&self, offset: u64, bufs: &[&[u8]]) -> io::Result<()> {
        self.write_at(offset, &bufs.concat())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.admitted()?;
        state.admit_change(self.incarnation)?;
        let slow_us = state.faults.sync_ms * 1000;
        state.spend(slow_us + 100, slow_us + 300);
        let ok = !state.strikes(Fault::Sync, Of::File(self.number));
        let State { rng, files, counters, recent, .. } = &mut *state;
        let content = files.get_mut(&self.number).map(|file| &mut file.content);
        counters.syncs += u64::from(ok);
        match content {
            Some(content) if ok => {
                recent.add(counters.durable_changes(), self.number, content.sync());
            }
            Some(content) => content.fail_sync(rng),
            None => {}
        }
        let kind = "sync";
        let file = self.number;
        state.report(&Event { kind, path: "", file, offset: 0, bytes: &[], ok });
        if ok { Ok(()) } else { Err(os(EIO)) }
    }

    fn writeback_hint(&self, _offset: u64, _len: u64) {}

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change("set_len", len, &[], |state| {
            if len > FILE_BYTES_MAX {
                return Err(os(EFBIG));
            }
            state.content(self.number).set_len(len);
            Ok(())
        })
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        self.change("reserve", len, &[], |state| {
            if !self.fits(state, 0, len) {
                return Err(os(ENOSPC));
            }
            state.content(self.number).allocate(0, len);
            Ok(())
        })
    }

    fn punch_hole(&self, offset: u64, len: u64) -> io::Result<()> {
        self.change("punch", offset, &len.to_le_bytes(), |state| {
            if state.outrun(Of::File(self.number)) {
                return Err(os(ENOSPC));
            }
            state.content(self.number).punch(offset, len);
            Ok(())
        })
    }

    fn map(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        self.read(offset, len, false)
    }

    fn read_resident(&self, offset: u64, len: usize) -> Option<Bytes> {
        let resident = self.admitted().ok()?.rng.chance(3, 4);
        if resident { self.read(offset, len, true).ok() } else { None }
    }
}
