//! Local locks (invariant F6): while this mount holds a file, no other mount can lock it, so the
//! client decides alone.
//!
//! Either the client keeps all locks of a file, or the masters do. The operation SetLocks moves
//! them: it takes them from the masters when the client decides its first call, and hands them over
//! before the client gives the file back or asks the masters for anything about its locks. The
//! client never keeps a request that waits, so the masters see all that they need to keep the order
//! of requests and to find deadlocks.
//!
//! **Lock order:** the inode, the list of locks, the state of the session. SetLocks is queued while
//! the list is locked, so the stream has the operations on a file's locks in the order in which the
//! list has changed.

use super::queue::Queued;
use super::{Operation, Session};
use crate::cache::file::Pin;
use crate::cache::held_locks::{FileLocks, HeldLocks};
use crate::cache::inode::{Inode, InodeState};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::pb::{self, Lock, op};
use mooseng_core::posix::Feature;
use mooseng_core::{fault, guard, mark, seam};
use std::sync::Arc;
use std::time::Duration;

/// The client hands a file's locks over when there are so many. That bounds the length of the
/// operation.
const KEPT_MAX: usize = 64;
/// The client takes locks from the masters only if there are far fewer, so that they do not move at
/// every call.
const TAKEN_MAX: usize = KEPT_MAX / 4;
/// Longest wait of a call until the masters have answered the earlier operations on the file's
/// locks.
const DRAINED_WITHIN: Duration = Duration::from_secs(1);

/// Who decides a call.
enum Decider {
    /// The client, in this session.
    Client(NthSession),
    /// The client, as soon as the masters have answered the operations that are under way.
    ClientSoon,
    Masters,
}

/// While this value exists, the masters keep the locks of a file.
pub struct Asking<'a> {
    locks: &'a HeldLocks,
    inode: InodeId,
    waits: bool,
}

impl Asking<'_> {
    /// The masters have queued the request. Other calls must not wait for its end.
    pub fn waits(&mut self) {
        self.waits = true;
        self.locks.change(self.inode, |file| file.waiting += 1);
    }
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        self.locks.change(self.inode, |file| {
            file.asking -= 1;
            file.waiting -= u32::from(self.waits);
        });
    }
}

impl Session {
    /// Lets `decide` answer a call from the file's locks, and also returns the session that has
    /// these locks. `None` if the masters must be asked. If `decide` returns `None`, it must have
    /// changed nothing.
    pub async fn locally<T>(
        &self,
        inode: &Inode,
        decide: impl Fn(&mut FileLocks) -> Option<T>,
    ) -> Option<(NthSession, T)> {
        match self.decide(inode, &decide) {
            Ok(decided) => return Some(decided),
            Err(Decider::ClientSoon) => {}
            Err(_) => return None,
        }
        // Without this wait several busy programs would always have an operation under way.
        let is_drained = |file: &FileLocks| file.asking == 0 || file.waiting > 0;
        let drained = self.cache.locks.until(inode.id, is_drained);
        tokio::time::timeout(DRAINED_WITHIN, drained).await.ok()?;
        self.decide(inode, &decide).ok()
    }

    fn decide<T>(
        &self,
        inode: &Inode,
        decide: impl Fn(&mut FileLocks) -> Option<T>,
    ) -> Result<(NthSession, T), Decider> {
        let mut state = inode.lock();
        // The lease is examined while the list is locked, because the end of a session clears the
        // list after the leases.
        self.cache.locks.change(inode.id, |file| {
            let session = match self.decider(&state, file) {
                Decider::Client(session) => session,
                other => return Err(other),
            };
            let masters_have_some = file.local.is_none() && file.count() > 0;
            let decided = decide(file).ok_or(Decider::Masters)?;
            if guard!(MASTERS_KEEP_LOCAL_LOCKS, masters_have_some) {
                mark!("locks taken from the masters");
                self.set_locks(session, inode.id, Vec::new());
            }
            file.local = Some(session);
            state.use_hold(seam::now());
            Ok((session, decided))
        })
    }

    fn decider(&self, state: &InodeState, file: &FileLocks) -> Decider {
        let Some(session) = state.holding_session() else { return Decider::Masters };
        let is_unsure = guard!(LOCAL_LOCK_WITHOUT_LEASE, !state.is_held(seam::now()));
        // The lease of a file without a name ends with its pin, and no SetLocks would come before
        // that.
        let may_end = state.attr.is_none_or(|attr| attr.nlink == 0)
            || state.file.as_ref().is_some_and(|file| file.opens.pin() == Pin::Released);
        let may_keep = if file.local.is_some() {
            file.count() < KEPT_MAX
        } else {
            let stream = self.state.lock();
            let is_known = file.is_certain() && stream.has_ended(stream.locks_forsaken);
            Feature::LocalLocks.is_in(stream.rules) && is_known && file.count() <= TAKEN_MAX
        };
        let has_waiters = guard!(LOCAL_LOCK_PASSES_WAITERS, file.waiting > 0);
        if is_unsure || may_end || !may_keep || has_waiters {
            Decider::Masters
        } else if file.asking > file.waiting {
            Decider::ClientSoon
        } else {
            Decider::Client(session)
        }
    }

    /// Must be called before an operation or a query on the locks of a file. Keep the result until
    /// the list of locks shows the outcome.
    pub fn ask_masters(&self, inode: InodeId) -> Asking<'_> {
        self.cache.locks.change(inode, |file| {
            file.asking += 1;
            if guard!(MASTERS_DECIDE_WITHOUT_LOCAL_LOCKS, file.local.is_some()) {
                self.hand_over_file(inode, file);
            }
        });
        Asking { locks: &self.cache.locks, inode, waits: false }
    }

    /// Queues the local locks of these inodes for the masters. The client must have stopped relying
    /// on their leases.
    pub fn hand_over(&self, inodes: &[u64]) {
        for inode in inodes.iter().copied().map(InodeId) {
            if guard!(LEASE_RETURNED_WITHOUT_LOCKS, self.cache.locks.are_local(inode)) {
                mark!("locks handed over with their file");
                self.cache.locks.change(inode, |file| self.hand_over_file(inode, file));
            }
        }
    }

    fn hand_over_file(&self, inode: InodeId, file: &mut FileLocks) {
        if let Some(session) = file.local.take() {
            self.set_locks(session, inode, file.all().collect());
        }
    }

    /// Queues SetLocks. Unlike [`Session::submit_lazy`] this never runs the stream, because the
    /// caller holds mutexes.
    fn set_locks(&self, session: NthSession, inode: InodeId, locks: Vec<Lock>) {
        let op = op::Op::SetLocks(pb::SetLocksOp { inode: inode.get(), locks });
        let entry = Queued::new(Operation::of(session, op), None, self.masters.clock.now_ns());
        let mut stream = self.state.lock();
        if stream.refuses(entry.session).is_none() {
            stream.locks_set = stream.push(entry);
        }
    }

    /// Waits until the masters have applied every SetLocks so far. A query needs that, because it
    /// passes the stream.
    pub async fn locks_are_set(self: &Arc<Session>) -> Result<(), Errno> {
        let place = self.state.lock().locks_set;
        if self.state.lock().has_ended(place) {
            return Ok(());
        }
        self.kick();
        self.passed(place).await
    }

    /// Queues an unlock that follows an operation whose outcome is unknown. Until the masters have
    /// answered it, the client takes no locks from them, because its list may be wrong.
    pub fn unlock_later(self: &Arc<Session>, session: NthSession, op: pb::UnlockOp) {
        self.submit_lazy(Operation::of(session, op::Op::Unlock(op)));
        let mut stream = self.state.lock();
        stream.locks_forsaken = stream.last;
    }

    /// The masters have given this mount a lock. Requests the lease of the file if the mount keeps
    /// locking it.
    pub fn hold_for_locks(self: &Arc<Session>, session: NthSession, inode: &Inode) {
        if self.masters_have(Feature::LocalLocks) {
            self.request_lease_if_busy(session, inode, || {
                fault!("client: lease wanted for one lock")
            });
        }
    }
}
