//! Open files.

pub mod found_dirs;
pub mod open_dirs;
pub mod removals;
pub mod reported_errors;

use crate::cache::inode::{Inode, InodeState, Table};
use crate::cause::Cause;
use crate::chunks::readahead::ReadAhead;
use crate::masters::meter::Actor;
use crate::types::{Handle, Manner};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::seam::{Mono, Mutex};
use mooseng_core::{guard, pb};
use open_dirs::OpenDirs;
use reported_errors::{Reporter, Reports};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Value of [`OpenFile::locked_in`] without locks.
const NO_LOCK: u64 = u64::MAX;

/// An open file description.
#[derive(Debug)]
pub struct OpenFile {
    /// The inode that is open.
    pub inode: Arc<Inode>,
    /// Linux open flags.
    pub flags: i32,
    /// Its reads and writes count for this actor if the kernel names no other.
    pub opener: Actor,
    /// Whether the kernel's reads and writes through this description bypass its page cache.
    pub direct: AtomicBool,
    /// The failures that it has reported. **Lock order:** after the inode.
    pub reports: Mutex<Reports>,
    /// It has yet to report the losses of metadata changes from this time on.
    pub owes_since: Mutex<Mono>,
    /// The earliest session in which the program has taken a lock through this description and not
    /// released it.
    locked_in: AtomicU64,
    /// The state of its read-ahead.
    pub ahead: Mutex<ReadAhead>,
}

/// Whether reads through a descriptor with these flags may bypass the kernel's page cache. Before
/// such a read the kernel does not ask for the attributes.
pub fn bypasses_pages(flags: i32) -> bool {
    flags & (libc::O_APPEND | libc::O_DIRECT) != 0
}

impl OpenFile {
    /// Whether reads are allowed.
    pub fn readable(&self) -> bool {
        self.flags & libc::O_ACCMODE != libc::O_WRONLY
    }

    /// Whether writes are allowed.
    pub fn writable(&self) -> bool {
        self.flags & libc::O_ACCMODE != libc::O_RDONLY
    }

    /// Whether writes go to the end of the file.
    pub fn appends(&self) -> bool {
        self.flags & libc::O_APPEND != 0
    }

    /// See [`bypasses_pages`].
    pub fn bypasses_pages(&self) -> bool {
        bypasses_pages(self.flags)
    }

    /// Whether a write returns only when it is committed.
    pub fn synchronous(&self) -> bool {
        self.flags & (libc::O_SYNC | libc::O_DSYNC) != 0
    }

    /// How writes through this description are done, unless a call says otherwise.
    pub fn manner(&self) -> Manner {
        Manner { appends: self.appends(), synchronous: self.synchronous() }
    }

    /// Fails with the error of the last failed write-back, if this description has yet to report it
    /// to such a call.
    pub fn failure(&self, state: &InodeState, by: Reporter) -> Result<(), Errno> {
        state.file.as_ref().map_or(Ok(()), |file| self.reports.lock().write_back(file, by))
    }

    /// The program has taken a lock through this description.
    pub fn locked(&self, session: NthSession) {
        self.locked_in.fetch_min(session.get(), Ordering::AcqRel);
    }

    /// The program has no locks through this description any more. Must be called in the session in
    /// which it released them: a lock that ended with an earlier session stays recorded.
    pub fn unlocked(&self, session: NthSession) {
        let old = session.get();
        let new = NO_LOCK;
        let _ = self.locked_in.compare_exchange(old, new, Ordering::AcqRel, Ordering::Acquire);
    }

    /// The program may have lost a lock that it took through this description.
    pub fn lose_lock(&self) {
        self.locked(NthSession(0));
    }

    /// Fails with EIO if a lock that was taken through this description has ended before the given
    /// session. Another program may have the lock now, and this one does not know that, so it must
    /// change nothing more.
    pub fn check_lock(&self, session: impl FnOnce() -> NthSession) -> Result<(), Errno> {
        let locked_in = self.locked_in.load(Ordering::Acquire);
        let lost =
            guard!(WRITE_AFTER_LOCK_LOST, locked_in != NO_LOCK && locked_in < session().get());
        if lost { Err(Cause::LockLost.into()) } else { Ok(()) }
    }
}

/// Open files by handle.
#[derive(Debug, Default)]
pub struct Handles {
    open: Mutex<BTreeMap<u64, Arc<OpenFile>>>,
    next: AtomicU64,
    /// Handles up to this one are those of processes that have crashed.
    last_lost: AtomicU64,
    /// Open directories.
    pub dirs: OpenDirs,
}

impl Handles {
    /// Opens an inode. The new description does not report earlier failures, unless a file was
    /// closed before its data was lost.
    pub fn open(&self, inode: Arc<Inode>, flags: i32, now: Mono) -> Handle {
        let reported = {
            let mut state = inode.lock();
            let file = state.file();
            file.opens.open(now, flags);
            file.failures.opened()
        };
        let handle = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        let file = OpenFile {
            inode,
            flags,
            opener: Actor::current(),
            direct: AtomicBool::new(false),
            reports: Mutex::new(Reports::after(reported)),
            owes_since: Mutex::new(now),
            locked_in: NO_LOCK.into(),
            ahead: Mutex::default(),
        };
        self.open.lock().insert(handle, Arc::new(file));
        Handle(handle)
    }

    /// [`Handles::open`] for a file that the present task has just made.
    pub fn open_new(&self, inode: Arc<Inode>, flags: i32, now: Mono) -> Handle {
        let handle = self.open(inode.clone(), flags, now);
        inode.lock().file().written_by(Actor::current());
        handle
    }

    /// The open file of a handle.
    pub fn get(&self, handle: Handle) -> Result<Arc<OpenFile>, Errno> {
        let is_lost = || (1..=self.last_lost.load(Ordering::Relaxed)).contains(&handle.0);
        let unknown = || if is_lost() { Cause::HandleLost.into() } else { Errno::EBADF };
        self.open.lock().get(&handle.0).cloned().ok_or_else(unknown)
    }

    /// Adds the open files to what a successor of this session gets.
    pub fn hand_over(&self, session: NthSession, to: &mut pb::Handover) {
        [to.last_file, to.last_lost_file] =
            [&self.next, &self.last_lost].map(|it| it.load(Ordering::Relaxed));
        to.files.extend(self.open.lock().iter().map(|(handle, file)| {
            let locked_in = file.locked_in.load(Ordering::Acquire);
            pb::HandedFile {
                handle: *handle,
                inode: file.inode.id.get(),
                flags: file.flags,
                is_direct: file.direct.load(Ordering::Relaxed),
                has_lock: (locked_in != NO_LOCK).then_some(locked_in >= session.get()),
                ..file.reports.lock().handed()
            }
        }));
    }

    /// Opens the files of a predecessor under their handles.
    pub fn take_over(&self, session: NthSession, from: &pb::Handover, table: &Table, now: Mono) {
        self.next.store(from.last_file, Ordering::Relaxed);
        self.last_lost.store(from.last_lost_file, Ordering::Relaxed);
        for old in &from.files {
            let inode = table.get_or_new(InodeId(old.inode));
            inode.lock().file().opens.open(now, old.flags);
            // The predecessor may have written the file.
            inode.lock().file().written_by(Actor::default());
            let file = OpenFile {
                inode,
                flags: old.flags,
                opener: Actor::default(),
                direct: old.is_direct.into(),
                reports: Mutex::new(Reports::taken(old)),
                owes_since: Mutex::new(now),
                locked_in: old
                    .has_lock
                    .map_or(NO_LOCK, |has| session.get() * u64::from(has))
                    .into(),
                ahead: Mutex::default(),
            };
            self.open.lock().insert(old.handle, Arc::new(file));
        }
    }

    /// Closes a handle. Returns its open file, and whether that was the inode's last one on this
    /// mount.
    pub fn close(&self, handle: Handle) -> Option<(Arc<OpenFile>, bool)> {
        let file = self.open.lock().remove(&handle.0)?;
        let last = {
            let mut state = file.inode.lock();
            let opens = &mut state.file().opens;
            opens.close(file.flags);
            !opens.any()
        };
        Some((file, last))
    }

    /// The open files.
    pub fn all(&self) -> Vec<Arc<OpenFile>> {
        self.open.lock().values().cloned().collect()
    }

    /// Inodes that are open.
    pub fn inodes(&self) -> Vec<Arc<Inode>> {
        let mut inodes: BTreeMap<_, Arc<Inode>> = BTreeMap::new();
        for file in self.open.lock().values() {
            inodes.entry(file.inode.id).or_insert_with(|| file.inode.clone());
        }
        inodes.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::inode::Table;
    use mooseng_core::ids::InodeId;

    #[test]
    fn a_description_whose_lock_was_lost_stays_unusable() {
        let inode = Table::new(16).get_or_new(InodeId(3));
        let handles = Handles::default();
        let open = |flags| handles.get(handles.open(inode.clone(), flags, Mono(1))).unwrap();
        let a = open(libc::O_RDWR);
        let b = open(libc::O_RDWR);
        let check = |file: &OpenFile, session| file.check_lock(|| NthSession(session));
        a.locked(NthSession(1));
        assert_eq!((check(&a, 1), check(&b, 1)), (Ok(()), Ok(())));
        a.unlocked(NthSession(1));
        assert_eq!(check(&a, 2), Ok(()), "the session ended after the unlock");
        a.locked(NthSession(2));
        a.locked(NthSession(3));
        a.unlocked(NthSession(3));
        assert_eq!((check(&a, 3), check(&b, 3)), (Err(Errno::EIO), Ok(())));
        b.lose_lock();
        assert_eq!(check(&b, 1), Err(Errno::EIO));
    }

    #[test]
    fn each_description_reports_a_failure_once() {
        let table = Table::new(16);
        let handles = Handles::default();
        let inode = table.get_or_new(InodeId(3));
        let a = handles.get(handles.open(inode.clone(), libc::O_RDWR, Mono(1))).unwrap();
        let b = handles.get(handles.open(inode.clone(), libc::O_RDWR, Mono(1))).unwrap();
        let mut state = inode.lock();
        assert_eq!(a.failure(&state, Reporter::SyncOrWrite), Ok(()));
        state.file().failures.record(Errno::ENOSPC);
        assert_eq!(a.failure(&state, Reporter::SyncOrWrite), Err(Errno::ENOSPC));
        assert_eq!(a.failure(&state, Reporter::SyncOrWrite), Ok(()));
        assert_eq!(b.failure(&state, Reporter::SyncOrWrite), Err(Errno::ENOSPC));
        drop(state);
        let late = handles.get(handles.open(inode.clone(), libc::O_RDWR, Mono(1))).unwrap();
        assert_eq!(late.failure(&inode.lock(), Reporter::SyncOrWrite), Ok(()));
    }
}
