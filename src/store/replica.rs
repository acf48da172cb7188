//! The state of one replica in memory, and its open file.

use super::format::ReplicaId;
use super::{Status, Store, StoreError};
use mooseng_core::invariant;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::{DiskFile, OpenMode};
use std::io;
use std::sync::Arc;

/// What is known to be wrong with a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Fault {
    /// Nothing is known to be wrong.
    #[default]
    None,
    /// A block could not be read, or did not match its CRC. The disk may have failed only for a
    /// moment: the replica counts as good again when all its blocks have been read and match.
    Seen,
    /// When the replica was opened, its end could not be read. So it is unknown which
    /// blocks follow `length`.
    Unread,
    /// The file is shorter than the durable length that its header records.
    Lost,
}

/// How far a replica has been written. Only the disk's writer changes it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// Bytes appended, a multiple of the block size.
    pub length: u64,
    /// Bytes that survive a power loss; at most `length`.
    pub durable: u64,
    /// Durable bytes as the header records them; at most `durable`.
    pub recorded: u64,
    /// Sealed; then the three lengths are equal.
    pub sealed: bool,
    /// The name in its directory is durable.
    pub named: bool,
    /// What is known to be wrong with the replica.
    pub fault: Fault,
    /// If this is greater than `length`, the file has zeros between the two, written in advance for
    /// the next appends.
    pub prewritten: u64,
    /// The disk had no room to recover the replica. It can be read, but must be recovered before it
    /// is changed or synced.
    pub awaits_recovery: bool,
    /// About how many bytes below `length` take no disk space.
    pub hole_bytes: u64,
}

impl Progress {
    pub fn corrupt(&self) -> bool {
        self.fault != Fault::None
    }

    /// Whether the file may have, or should have, more bytes than `length`. It must not be changed
    /// then.
    pub fn unknown(&self) -> bool {
        matches!(self.fault, Fault::Unread | Fault::Lost)
    }

    /// Whether all bytes and the name are durable.
    pub fn clean(&self) -> bool {
        self.named && self.durable == self.length
    }
}

pub(super) struct Replica {
    pub id: ReplicaId,
    progress: Mutex<Progress>,
    file: Mutex<Option<Arc<dyn DiskFile>>>,
}

impl Replica {
    pub fn new(id: ReplicaId, progress: Progress) -> Arc<Replica> {
        Arc::new(Replica { id, progress: Mutex::new(progress), file: Mutex::new(None) })
    }

    /// Keeps the open file for further calls.
    pub fn hold(&self, file: Arc<dyn DiskFile>) {
        *self.file.lock() = Some(file);
    }

    pub fn progress(&self) -> Progress {
        *self.progress.lock()
    }

    pub fn update(&self, change: impl FnOnce(&mut Progress)) {
        let mut progress = self.progress.lock();
        change(&mut progress);
        invariant!(progress.recorded <= progress.durable, "recorded bytes are durable");
        invariant!(progress.durable <= progress.length, "durable bytes were appended");
    }

    pub fn status(&self) -> Status {
        let now = self.progress();
        Status {
            id: self.id,
            length: now.length,
            durable: if now.named { now.durable } else { 0 },
            sealed: now.sealed,
            corrupt: now.corrupt(),
            is_readable: false,
        }
    }
}

impl Store {
    /// The replica's open file. Opens it if necessary, and then closes the one that was opened
    /// longest ago.
    pub(super) fn file(&self, replica: &Arc<Replica>) -> Result<Arc<dyn DiskFile>, StoreError> {
        let mut slot = replica.file.lock();
        if let Some(file) = &*slot {
            return Ok(file.clone());
        }
        let path = replica.id.path();
        let read_only =
            |e: &io::Error| matches!(e.raw_os_error(), Some(libc::EROFS | libc::EACCES));
        let opened = match self.disk().open(&path, OpenMode::Write) {
            Err(error) if read_only(&error) => self.disk().open(&path, OpenMode::Read),
            other => other,
        };
        let file = opened.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound if self.find(replica.id).is_none() => {
                StoreError::NoSuchReplica(replica.id)
            }
            _ => self.busy(&error).unwrap_or_else(|| {
                self.note_bad(replica);
                StoreError::Read(format!("{}/{path}: {error}", self.disk().describe()))
            }),
        })?;
        *slot = Some(file.clone());
        drop(slot);
        self.note_opened(replica);
        Ok(file)
    }

    /// Closes the replica's file as soon as no other call uses it.
    pub(super) fn close_file(&self, replica: &Arc<Replica>) {
        let mut opened = self.opened.lock();
        opened.retain(|other| !std::ptr::eq(other.as_ptr(), Arc::as_ptr(replica)));
        replica.file.lock().take();
    }

    /// The replica's file if it is open. Never waits for the disk, nor for another thread that is
    /// opening the file.
    pub(super) fn file_if_open(replica: &Replica) -> Option<Arc<dyn DiskFile>> {
        replica.file.try_lock().and_then(|slot| slot.clone())
    }

    /// Remembers that the replica holds an open file, and closes others above the limit. Files with
    /// bytes that are not durable yet stay open: the kernel might not report an error of their
    /// write-back to a handle opened later.
    pub(super) fn note_opened(&self, replica: &Arc<Replica>) {
        let mut opened = self.opened.lock();
        opened.push_back(Arc::downgrade(replica));
        let mut excess = opened.len().saturating_sub(self.limits().open_replicas_max);
        while excess > 0 {
            excess -= 1;
            let Some(oldest) = opened.pop_front() else { return };
            let Some(oldest) = oldest.upgrade() else { continue };
            if !oldest.progress().clean() || Arc::ptr_eq(&oldest, replica) {
                opened.push_back(Arc::downgrade(&oldest));
                continue;
            }
            oldest.file.lock().take();
        }
    }
}
