//! Locks on ranges of files for the programs of all mounts (invariants F1 to F6). The kernel's
//! locks by flock(2), fcntl(2) and open file descriptions all come here, unless the mount holds the
//! file.

mod circles;
pub mod claims;

use super::state::{Outcome, State, inode};
use super::tables::{LockWaits, Locks, Pins, SessionLocks, Sessions};
use claims::{Claim, FileLocks};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, SessionId};
use mooseng_core::pb::{self, FileKind, Lock, LockFamily, LockGrant, LockKind, OpResult};
use mooseng_core::posix::Feature;
use mooseng_core::{guard, mark, maybe};
use mooseng_tables::{Read, TableError};
use std::collections::BTreeSet;

/// Most locks and requests of one file.
pub const LOCKS_MAX: usize = 4096;
/// Most locks that one operation sets.
const SET_MAX: usize = 128;
/// Most files in which [`has_wanted_lock`] looks for locks of one session.
const FILES_VETTED_MAX: usize = 1000;

/// The locks of a file and the requests that wait for them.
fn file_locks(read: &impl Read, id: InodeId) -> Result<FileLocks, TableError> {
    let mut file = FileLocks::default();
    for row in read.range::<Locks>(&(id, 0), Some(&(id, u64::MAX))) {
        let ((_, number), row) = row?;
        file.add(Claim::from_row(number, &row));
    }
    Ok(file)
}

/// The claim for a new lock. EINVAL if its range or its kind is wrong, or if the inode is neither a
/// regular file nor a directory.
fn new_claim(read: &impl Read, session: SessionId, lock: Option<Lock>) -> Outcome<Claim> {
    let lock = lock.ok_or(Errno::EINVAL)?;
    let kind = inode(read, InodeId(lock.inode))?.attr.kind();
    let is_lockable = matches!(kind, FileKind::Regular | FileKind::Directory);
    if !is_lockable || lock.start > lock.last || lock.kind() == LockKind::Unspecified {
        return Err(Errno::EINVAL.into());
    }
    Ok(Claim { number: 0, session, request: 0, waits: false, lock })
}

/// The first lock in the file that conflicts with the one in the query. If there is none, the kind
/// of the returned lock is unspecified. If the query names a request, the answer only says whether
/// that request waits: see [`vet_granted`].
pub(super) fn conflicting(read: &impl Read, q: &pb::LockQuery) -> Outcome<Lock> {
    if q.request > 0 {
        return vet_granted(read, q).map(|()| Lock::default());
    }
    let wanted = new_claim(read, SessionId(q.session), q.lock)?;
    let file = file_locks(read, InodeId(wanted.lock.inode))?;
    let locks = file.in_the_way(&wanted).map(|held| held.lock);
    Ok(locks.min_by_key(|lock| lock.start).unwrap_or_default())
}

/// The other sessions whose locks conflict with this one.
pub fn sessions_in_the_way(
    read: &impl Read,
    session: SessionId,
    lock: Lock,
) -> Result<BTreeSet<SessionId>, TableError> {
    let wanted = Claim { number: 0, session, request: 0, waits: false, lock };
    let file = file_locks(read, InodeId(lock.inode))?;
    Ok(file
        .in_the_way(&wanted)
        .map(|held| held.session)
        .filter(|other| *other != session)
        .collect())
}

/// Fails with EINPROGRESS while the request in the query waits for its lock, and with ESTALE if its
/// session has ended (invariant F5).
fn vet_granted(read: &impl Read, q: &pb::LockQuery) -> Outcome<()> {
    let session = SessionId(q.session);
    let owner = q.lock.ok_or(Errno::EINVAL)?.owner;
    refuse_if(read.get::<Sessions>(&session)?.is_none_or(|row| row.ended), Errno::ESTALE)?;
    let first = (session, owner, 0);
    let end = (session, owner, u64::MAX);
    for row in read.range::<LockWaits>(&first, Some(&end)) {
        let ((_, _, number), inode) = row?;
        let waiting = read.get::<Locks>(&(InodeId(inode.id), number))?;
        refuse_if(waiting.is_some_and(|waiting| waiting.request == q.request), Errno::EINPROGRESS)?;
    }
    Ok(())
}

/// Whether the session has a lock that a request of another session waits for, or any lock in a
/// file for which `is_wanted` is true. Looks at no more than `FILES_VETTED_MAX` of the session's
/// files.
pub fn has_wanted_lock(
    read: &impl Read,
    session: SessionId,
    is_wanted: impl Fn(InodeId) -> bool,
) -> Result<bool, TableError> {
    let from = (session, InodeId(0));
    let to = (SessionId(session.0 + 1), InodeId(0));
    let is_own = |claim: &Claim| claim.session == session;
    for row in read.range::<SessionLocks>(&from, Some(&to)).take(FILES_VETTED_MAX) {
        let ((_, id), _) = row?;
        let file = file_locks(read, id)?;
        let others = || file.waiting.iter().filter(|request| !is_own(request));
        let is_awaited = others().any(|request| file.in_the_way(request).any(is_own));
        if is_awaited || (file.held.iter().any(is_own) && is_wanted(id)) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl State<'_> {
    // ---- operations ----

    /// Locks a range of a file, or lets the request wait (EINPROGRESS). A request that waits
    /// already keeps its place, so that the client can repeat it.
    pub fn lock(&mut self, session: SessionId, op: &pb::LockOp) -> Outcome<OpResult> {
        self.write_dir()?;
        if guard!(HELD_FILE_LOCKED_BY_OTHERS, self.has(Feature::LocalLocks)) {
            let mut file = self.inode(op.lock.ok_or(Errno::EINVAL)?.inode)?;
            super::leases::vet_holder(self.db, &file, session)?;
            // An expired holder may have granted locks itself, and must not resume (invariant B8).
            if ![0, session.get()].contains(&file.row.holder) && self.has(Feature::Resumption) {
                file.row.holder = 0;
                self.write(file)?;
            }
        }
        let mut wanted = Claim { request: op.request, ..new_claim(self.db, session, op.lock)? };
        if !self.has(Feature::LockFamilies) {
            // Older masters drop the field, and all masters must write the same row.
            wanted.lock.set_family(LockFamily::Unspecified);
        }
        let id = InodeId(wanted.lock.inode);
        let mut file = file_locks(self.db, id)?;
        let queued = OpResult { errno: Errno::EINPROGRESS.get(), ..OpResult::default() };
        if file.waiting.iter().any(|other| other.is_request(session, op.request)) {
            return Ok(queued);
        }
        let before = file.count();
        if file.in_the_way(&wanted).next().is_none() {
            file.take(wanted);
            vet_count(before, &file)?;
            self.settle_locks(id, file)?;
            return Ok(OpResult::default());
        }
        refuse_if(op.request == 0, Errno::EAGAIN)?;
        if self.closes_circle(&file, &wanted)? {
            mark!("lock refused because its program would wait for itself");
            return Err(Errno::EDEADLK.into());
        }
        file.add(Claim { waits: true, ..wanted });
        vet_count(before, &file)?;
        self.write_locks(id, &file)?;
        Ok(queued)
    }

    /// Unlocks a range of a file, or cancels a waiting request.
    pub fn unlock(&mut self, session: SessionId, op: &pb::UnlockOp) -> Outcome<OpResult> {
        let id = InodeId(op.inode);
        if op.request > 0 {
            return self.take_back(session, id, op.request);
        }
        refuse_if(op.start > op.last, Errno::EINVAL)?;
        if !self.db.contains::<SessionLocks>(&(session, id))? {
            return Ok(OpResult::default());
        }
        let mut file = file_locks(self.db, id)?;
        let before = file.count();
        file.cut((op.start, op.last), |held| {
            held.session == session
                && (op.owner == 0 || op.owner == held.lock.owner)
                && (op.handle == 0 || op.handle == held.lock.handle)
        });
        vet_count(before, &file)?;
        self.settle_locks(id, file)?;
        Ok(OpResult::default())
    }

    /// Replaces the session's locks on a file (invariant F6).
    pub fn set_locks(&mut self, session: SessionId, op: &pb::SetLocksOp) -> Outcome<OpResult> {
        refuse_if(op.locks.len() > SET_MAX, Errno::E2BIG)?;
        self.write_dir()?;
        let id = self.unheld(op.inode)?.id();
        let mut file = file_locks(self.db, id)?;
        let before = file.count();
        file.remove(|claim| claim.session == session && !claim.waits);
        for lock in &op.locks {
            let claim = new_claim(self.db, session, Some(Lock { inode: op.inode, ..*lock }))?;
            refuse_if(file.in_the_way(&claim).next().is_some(), Errno::EAGAIN)?;
            file.take(claim);
        }
        vet_count(before, &file)?;
        self.settle_locks(id, file)?;
        Ok(OpResult::default())
    }

    /// Whether another session has locked the file, waits for a lock on it, or has pinned it
    /// because it is open there.
    pub fn is_used_by_others(&self, id: InodeId) -> Outcome<bool> {
        for pin in self.db.range::<Pins>(&(id, SessionId(0)), Some(&(id, SessionId(u64::MAX)))) {
            if pin?.0.1 != self.session {
                return Ok(true);
            }
        }
        let is_locked = file_locks(self.db, id)?.all().any(|claim| claim.session != self.session);
        Ok(guard!(LOCKED_FILE_HELD_BY_ANOTHER, is_locked))
    }

    /// Cancels a waiting request. EALREADY if the request does not wait any more: then it was
    /// granted, even if its owner has unlocked the range since (invariant F5).
    fn take_back(&mut self, session: SessionId, id: InodeId, request: u64) -> Outcome<OpResult> {
        let mut file = file_locks(self.db, id)?;
        file.remove(|claim| claim.waits && claim.is_request(session, request));
        refuse_if(file.gone.is_empty(), Errno::EALREADY)?;
        self.write_locks(id, &file)?;
        Ok(OpResult::default())
    }

    // ---- ended sessions and freed inodes ----

    pub fn has_locks(&self, session: SessionId) -> Outcome<bool> {
        Ok(self.first_locked_by(session, InodeId(0))?.is_some())
    }

    /// Removes locks and requests of an ended session, file by file. Stops before the next file
    /// when it has read at least `most` rows.
    pub fn drop_locks_of(&mut self, session: SessionId, most: usize) -> Outcome<()> {
        let mut rows = 0;
        let mut from = InodeId(0);
        while let Some(id) = self.first_locked_by(session, from)? {
            if rows >= most {
                mark!("locks of an ended session left to the next step");
                break;
            }
            // A search from the beginning would skip the deleted rows again for each file.
            from = id;
            let mut file = file_locks(self.db, id)?;
            // The row in `SessionLocks` counts too.
            rows += file.count() + 1;
            file.remove(|claim| claim.session == session);
            self.settle_locks(id, file)?;
        }
        Ok(())
    }

    /// The first inode, beginning with `from`, that the session has locked or wants to lock.
    fn first_locked_by(&self, session: SessionId, from: InodeId) -> Outcome<Option<InodeId>> {
        let to = (SessionId(session.0 + 1), InodeId(0));
        let first =
            self.db.range::<SessionLocks>(&(session, from), Some(&to)).next().transpose()?;
        Ok(first.map(|((_, id), _)| id))
    }

    /// Removes the locks of an inode that is being freed. They can only belong to mounts that were
    /// too slow to pin it. Its waiting requests count as granted: their programs go on, and find
    /// that the file is gone.
    pub fn free_locks(&mut self, id: InodeId) -> Outcome<()> {
        if self.counters.locks == 0 {
            return Ok(());
        }
        let mut file = file_locks(self.db, id)?;
        maybe!(file.count() > 0, "locked file purged");
        self.granted.extend(file.waiting.iter().map(grant));
        file.remove(|_| true);
        self.write_locks(id, &file)?;
        // These may have been the last locks of a session that is being ended in steps.
        file.gone.iter().try_for_each(|old| self.leave_tombstone(old.session))
    }

    // ---- requests that wait ----

    /// Grants the requests that are no longer blocked, and writes all changes of the file's locks.
    fn settle_locks(&mut self, id: InodeId, mut file: FileLocks) -> Outcome<()> {
        let granted = file.settle();
        maybe!(!granted.is_empty(), "waiting request granted");
        self.granted.extend(granted.iter().map(grant));
        self.write_locks(id, &file)
    }

    // ---- rows ----

    /// Writes the changes of a file's locks, and those of the indexes.
    fn write_locks(&mut self, id: InodeId, file: &FileLocks) -> Outcome<()> {
        for old in &file.gone {
            // Without a number a claim has no row yet.
            self.counters.locks -= u64::from(old.number > 0);
            self.db.delete::<Locks>(&(id, old.number))?;
            if old.waits {
                self.db.delete::<LockWaits>(&(old.session, old.lock.owner, old.number))?;
            }
            if !file.all().any(|claim| claim.session == old.session) {
                self.db.delete::<SessionLocks>(&(old.session, id))?;
            }
        }
        for new in file.all().filter(|claim| claim.number == 0) {
            let number = self.next_id();
            self.counters.locks += 1;
            self.db.put::<Locks>(&(id, number), &new.row())?;
            if new.waits {
                let key = (new.session, new.lock.owner, number);
                self.db.put::<LockWaits>(&key, &pb::IdRow { id: id.get() })?;
            }
            self.db.put::<SessionLocks>(&(new.session, id), &pb::EmptyRow {})?;
        }
        Ok(())
    }
}

/// ENOLCK if a file that had `before` locks and requests has got too many.
fn vet_count(before: usize, file: &FileLocks) -> Result<(), Errno> {
    if file.count() > before.max(LOCKS_MAX) { Err(Errno::ENOLCK) } else { Ok(()) }
}

/// Names a waiting request that has got its lock.
fn grant(request: &Claim) -> LockGrant {
    LockGrant { session: request.session.get(), request: request.request }
}
