//! Locks on files. The masters keep them, so that programs on different machines lock a file as on
//! one machine. Only while this mount holds a file does the client keep its locks
//! (`session::local_locks`).
//!
//! - The client commits a file's dirty bytes before it releases a lock, and makes sure that its
//!   attributes are current after a lock is granted. So the next owner of the lock reads the
//!   previous owner's writes (invariant F8).
//! - The locks of a session end with it. From then on each open file description that had a lock
//!   fails with EIO. The client repeats requests that were still waiting in the next session, and
//!   their programs do not notice.
//! - A program that waits is always told that it has got its lock, also if the leader that gave the
//!   lock has died ([`granted`]).

use crate::Client;
use crate::cache::held_locks::{FileLocks, unlock_of};
use crate::cache::inode::Inode;
use crate::cache::validity::Fact;
use crate::cause::{Cause, Wait};
use crate::handles::OpenFile;
use crate::masters::query::Queries;
use crate::session::local_locks::Asking;
use crate::session::{Lost, Operation, Session};
use crate::types::Handle;
use futures_util::future::{FusedFuture, FutureExt};
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::pb::op::Op;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, Lock, LockFamily, LockKind, LockOp, UnlockOp};
use mooseng_core::{guard, mark, seam};
use std::collections::BTreeSet;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

/// If the masters do not say whether a request has got its lock, the client asks again after this
/// time.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// A program's request to take, release or test a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// The file.
    pub inode: InodeId,
    /// The open file description that the program uses.
    pub handle: Handle,
    /// The kernel's number for the process or open file description that owns the lock.
    pub owner: u64,
    /// The system call. A lock without a family excludes those of both.
    pub family: LockFamily,
    /// The process; 0 if it is not known.
    pub pid: u32,
    /// The wanted lock; `None` unlocks.
    pub kind: Option<LockKind>,
    /// The first byte.
    pub start: u64,
    /// The last byte; 2^64 - 1 means up to the end of the file, however it grows.
    pub last: u64,
}

/// A lock that conflicts with a requested one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockFound {
    /// Shared or exclusive.
    pub kind: LockKind,
    /// The first byte.
    pub start: u64,
    /// The last byte; 2^64 - 1 means up to the end of the file, however it grows.
    pub last: u64,
    /// The process that has the lock; 0 if it is not known, or not on this mount.
    pub pid: u32,
}

impl LockRequest {
    fn lock(&self) -> Lock {
        Lock {
            inode: self.inode.get(),
            // The kernel names the same owner for flock(2) and F_OFD_SETLK, but neither changes the
            // other's lock.
            owner: if self.family == LockFamily::Flock { !self.owner } else { self.owner },
            handle: self.handle.0,
            pid: self.pid,
            kind: self.kind.unwrap_or_default().into(),
            start: self.start,
            last: self.last,
            family: self.family.into(),
        }
    }
}

/// Ends when a signal interrupts the program.
type Signal<'a> = Pin<&'a mut (dyn FusedFuture<Output = ()> + Send)>;

/// What the client knows of other mounts' changes when it has got a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Granted {
    /// This mount holds the file, so there are none.
    Locally,
    /// The client has had the notices of all changes before the grant.
    AfterNotices,
    /// Notices may be under way.
    Unsure,
}

/// Why an operation on a lock has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refused {
    /// The masters have refused it, or the client is closed.
    With(Errno),
    /// The session has ended.
    SessionOver,
    /// There was no answer before the deadline. The operation may still be executed.
    Unknown,
}

impl From<Lost> for Refused {
    fn from(lost: Lost) -> Refused {
        match lost {
            Lost::Expired => Refused::SessionOver,
            Lost::TimedOut => Refused::Unknown,
            Lost::Denied => Refused::With(Cause::SessionEnded.into()),
            Lost::GivenUp | Lost::Closed => Refused::With(lost.into()),
        }
    }
}

impl Client {
    /// Locks or unlocks a range of a file. If another owner has a conflicting lock, this fails with
    /// EAGAIN, unless `waits` is set. The wait has no deadline, but fails with EINTR when `signal`
    /// has ended.
    pub(crate) async fn set_lock(
        &self,
        request: LockRequest,
        waits: bool,
        signal: impl Future<Output = ()> + Send,
    ) -> Result<(), Errno> {
        let mut signal = pin!(signal.fuse());
        let held = UnlockOp { handle: 0, ..unlock_of(&request.lock()) };
        let is_exclusive = request.kind == Some(LockKind::Exclusive);
        if request.family == LockFamily::Flock && is_exclusive && self.cache.locks.has(&held) {
            // As on Linux, flock(2) gives up a shared lock that it cannot make exclusive at once.
            // Otherwise two programs that both try it would wait for each other.
            match self.change_lock(request, false, signal.as_mut()).await {
                Err(Errno::EAGAIN) => {}
                outcome => return outcome,
            }
            self.change_lock(LockRequest { kind: None, ..request }, false, signal.as_mut()).await?;
        }
        let outcome = self.change_lock(request, waits, signal.as_mut()).await;
        // Only flock(2) pays for the question: programs that use fcntl(2) unlock, or their close
        // does.
        let may_be_closed = outcome == Err(Errno::EAGAIN) && request.family != LockFamily::Fcntl;
        if may_be_closed && self.session.is_free_after_closes(request.lock()).await {
            return self.change_lock(request, waits, signal).await;
        }
        outcome
    }

    /// [`Client::set_lock`] that leaves the owner's locks as they are if it fails.
    async fn change_lock(
        &self,
        request: LockRequest,
        waits: bool,
        mut signal: Signal<'_>,
    ) -> Result<(), Errno> {
        let open = self.handles.get(request.handle)?;
        open.check_lock(|| self.session.writing())?;
        let lock = request.lock();
        if request.kind.is_none() {
            // An unlock applies to the owner's locks, whichever descriptor of the file they were
            // taken through.
            let op = UnlockOp { handle: 0, ..unlock_of(&lock) };
            self.end_locks(&open.inode, op).await?;
            // The session may have ended before the unlock, and the lock with it.
            return open.check_lock(|| self.session.writing());
        }
        if lock.kind() == LockKind::Shared && self.cache.locks.has_exclusive(&lock) {
            // Other programs may read the file from now on.
            self.commit_locked(&open.inode).await?;
        }
        loop {
            if !waits {
                self.cache.locks.closed(&lock).await;
            }
            open.check_lock(|| self.session.writing())?;
            let replaced = self.cache.locks.handles(&UnlockOp { handle: 0, ..unlock_of(&lock) });
            let local = self.session.locally(&open.inode, |file| decide(file, lock, waits)).await;
            let (session, outcome) = match local {
                Some(decided) => decided,
                None => self.lock_at_masters(&open, lock, waits, signal.as_mut()).await,
            };
            match outcome {
                // The session has just ended, and the new lock with it. The program has no answer
                // yet, so retry.
                Ok(_) if self.session.writing() != session => {}
                Err(Refused::SessionOver) => {}
                // close(2) does not wait for the answer to RELEASE. So a program that has closed a
                // file may lock it again while the masters still have its old lock.
                Err(Refused::With(Errno::EAGAIN)) if self.cache.locks.is_closing(&lock) => {}
                Err(Refused::With(errno)) => return Err(errno),
                Err(Refused::Unknown) => return Err(Cause::Timeout(Wait::Masters).into()),
                Ok(granted) => {
                    open.locked(session);
                    self.note_unlocked(&open.inode, replaced);
                    if granted != Granted::Locally {
                        self.session.hold_for_locks(session, &open.inode);
                        self.catch_up(&open.inode, granted).await;
                    }
                    return Ok(());
                }
            }
            mark!("lock asked for again");
        }
    }

    /// Learns what the previous owner of a lock has written.
    async fn catch_up(&self, inode: &Inode, granted: Granted) {
        let is_shared = seam::now() < inode.lock().reasons(Fact::Content).share;
        if granted == Granted::AfterNotices && guard!(EACH_LOCK_TAKES_A_QUERY, is_shared) {
            mark!("lock granted of an unchanged file");
        } else if self.loader.getattr_fresh(inode.id).await.is_err() {
            // The next read asks the masters again.
            self.cache.forget(inode.id);
        }
    }

    /// Whether a lock that was taken through this open file description has ended with its session.
    pub(crate) fn has_lost_lock(&self, handle: Handle) -> bool {
        let open = self.handles.get(handle);
        open.is_ok_and(|open| open.check_lock(|| self.session.writing()).is_err())
    }

    /// The change counter of a file, if its cached content is valid.
    pub(crate) fn content_version(&self, ino: InodeId) -> Option<u64> {
        let inode = self.cache.table.get(ino)?;
        let state = inode.lock();
        state
            .attr
            .filter(|_| state.reasons(Fact::Content).is_valid(seam::now()))
            .map(|attr| attr.change)
    }

    /// Asks the masters for a lock. Also returns the session in which the client has asked.
    async fn lock_at_masters(
        &self,
        open: &OpenFile,
        lock: Lock,
        waits: bool,
        signal: Signal<'_>,
    ) -> (NthSession, Result<Granted, Refused>) {
        let (session, number) = self.session.grants.draw();
        if let Err(errno) = open.check_lock(|| session) {
            return (session, Err(Refused::With(errno)));
        }
        let op = LockOp { lock: Some(lock), request: if waits { number } else { 0 } };
        let mut asking = self.session.ask_masters(open.inode.id);
        let outcome = self.take_lock(session, op, &mut asking, signal).await;
        if outcome == Err(Refused::Unknown) {
            self.forsake(open, session, &op);
        }
        (session, outcome)
    }

    /// Requests a lock once, and waits for it if `op` has a number for the request.
    async fn take_lock(
        &self,
        session: NthSession,
        op: LockOp,
        asking: &mut Asking<'_>,
        signal: Signal<'_>,
    ) -> Result<Granted, Refused> {
        let result = self.session.execute(Operation::of(session, Op::Lock(op))).await?;
        match Errno::check(result.errno) {
            Ok(()) if self.cache.shares.are_of(result.informed_in) => {
                return Ok(Granted::AfterNotices);
            }
            Ok(()) => return Ok(Granted::Unsure),
            Err(Errno::EINPROGRESS) => asking.waits(),
            Err(errno) => return Err(Refused::With(errno)),
        }

        let waited = match signal.is_terminated() {
            true => None,
            false => tokio::select! {
                biased;
                outcome = granted(&self.session, &self.queries, op) => Some(outcome?),
                () = signal => None,
            },
        };
        if waited.is_none() {
            match self.operate(session, Op::Unlock(take_back(&op))).await {
                Err(Refused::With(Errno::EALREADY)) => {
                    mark!("lock granted before the request was taken back");
                }
                Ok(()) | Err(Refused::SessionOver) => return Err(Refused::With(Errno::EINTR)),
                Err(refused) => return Err(refused),
            }
        }

        self.cache.locks.granted(op.lock.unwrap_or_default());
        Ok(waited.unwrap_or(Granted::Unsure))
    }

    /// Executes an operation in this session or not at all.
    async fn operate(&self, session: NthSession, op: Op) -> Result<(), Refused> {
        let result = self.session.execute(Operation::of(session, op)).await?;
        Errno::check(result.errno).map_err(Refused::With)
    }

    /// Cancels a lock request whose outcome is unknown. The masters may have granted the lock, or
    /// may still do so. If the program had a lock in this range before, it may lose that too.
    fn forsake(&self, open: &OpenFile, session: NthSession, op: &LockOp) {
        let unlock = unlock_of(&op.lock.unwrap_or_default());
        if self.cache.locks.has(&unlock) {
            open.lose_lock();
        }
        if op.request != 0 {
            self.session.unlock_later(session, take_back(op));
        }
        self.session.unlock_later(session, unlock);
    }

    /// The first lock that conflicts with the requested one.
    pub(crate) async fn find_lock(&self, request: LockRequest) -> Result<Option<LockFound>, Errno> {
        refuse_if(request.kind.is_none(), Errno::EINVAL)?;
        let lock = request.lock();
        self.cache.locks.closed(&lock).await;
        let inode = self.cache.table.get_or_new(request.inode);
        let found = match self.session.locally(&inode, |file| Some(file.in_the_way(&lock))).await {
            Some((_, found)) => found.unwrap_or_default(),
            None => self.find_at_masters(lock).await?,
        };
        let is_here = self.cache.locks.has(&unlock_of(&found));
        Ok((found.kind() != LockKind::Unspecified).then(|| LockFound {
            kind: found.kind(),
            start: found.start,
            last: found.last,
            pid: if is_here { found.pid } else { 0 },
        }))
    }

    async fn find_at_masters(&self, lock: Lock) -> Result<Lock, Errno> {
        let _asking = self.session.ask_masters(InodeId(lock.inode));
        self.session.locks_are_set().await?;
        let session = self.session.current().id.get();
        let query = Query::Lock(pb::LockQuery { lock: Some(lock), session, request: 0 });
        match self.loader.ask(query).await?.result.result {
            Some(Found::Lock(found)) => Ok(found),
            _ => Err(Cause::UnexpectedAnswer.into()),
        }
    }

    // ---- the end of locks ----

    /// close(2) of a descriptor: calls [`Client::flush`], then releases the locks of `owner` on the
    /// file. The owner may lock the file again as soon as this function returns, so the function
    /// waits for the masters' answer.
    pub(crate) async fn flush_of(&self, handle: Handle, owner: u64) -> Result<(), Errno> {
        let flushed = self.flush(handle).await;
        let inode = self.handles.get(handle)?.inode.clone();
        if flushed.is_err() && inode.lock().is_dirty() {
            // The locks stay until the file is released, which commits or drops the written bytes.
            return flushed;
        }
        let all = UnlockOp { owner, ..unlock_all(&inode) };
        let ended = self.end_locks(&inode, all).await;
        self.cache.locks.flushed(inode.id, handle);
        flushed.and(ended)
    }

    /// Ends the locks that were taken through an open file description which is closed now.
    pub(super) async fn unlock_closed(&self, inode: &Arc<Inode>, handle: Handle) {
        let all = UnlockOp { handle: handle.0, ..unlock_all(inode) };
        if !self.cache.locks.has(&all) {
            return;
        }
        if let Err(errno) = Box::pin(self.commit_locked(inode)).await {
            // A later commit would replace what the next owner of the lock writes.
            self.writeback.give_up(inode, errno);
        }
        // Unlock even if other programs have made the file dirty again since the commit.
        let _ = Box::pin(self.unlock(inode, all)).await;
        self.cache.locks.end(&all);
    }

    /// If this mount has locks that `op` names, commits the file's dirty bytes and then releases
    /// these locks.
    async fn end_locks(&self, inode: &Arc<Inode>, op: UnlockOp) -> Result<(), Errno> {
        if !self.cache.locks.has(&op) {
            return Ok(());
        }
        Box::pin(self.commit_locked(inode)).await?;
        Box::pin(self.unlock(inode, op)).await
    }

    /// Ends the locks that `op` names.
    async fn unlock(&self, inode: &Inode, op: UnlockOp) -> Result<(), Errno> {
        let handles = self.cache.locks.handles(&op);
        let end = |file: &mut FileLocks| {
            file.end(&op);
            Some(())
        };
        match self.session.locally(inode, end).await {
            Some(_) => self.session.settled().await,
            None => self.unlock_at_masters(op).await?,
        }
        self.note_unlocked(inode, handles);
        Ok(())
    }

    async fn unlock_at_masters(&self, op: UnlockOp) -> Result<(), Errno> {
        let _asking = self.session.ask_masters(InodeId(op.inode));
        let session = self.session.writing();
        match self.operate(session, Op::Unlock(op)).await {
            Ok(()) | Err(Refused::SessionOver) => {}
            // The file has been deleted.
            Err(Refused::With(Errno::ESTALE)) => self.cache.locks.end(&op),
            Err(Refused::With(errno)) => return Err(errno),
            Err(Refused::Unknown) => {
                // The stream drops an operation whose caller has given up. But the locks must end.
                self.session.unlock_later(session, op);
                return Err(Cause::Timeout(Wait::Masters).into());
            }
        }
        Ok(())
    }

    /// Records which of these open file descriptions have no locks any more.
    fn note_unlocked(&self, inode: &Inode, handles: BTreeSet<Handle>) {
        for handle in handles {
            if let Ok(open) = self.handles.get(handle) {
                let unlocked = || open.unlocked(self.session.writing());
                self.cache.locks.if_none(inode.id, handle, unlocked);
            }
        }
    }

    /// Commits the dirty bytes of a file before its lock ends. If the commit fails and the bytes
    /// were dropped, this function still succeeds: fsync and close report the loss.
    async fn commit_locked(&self, inode: &Arc<Inode>) -> Result<(), Errno> {
        if !guard!(UNLOCK_BEFORE_COMMIT, inode.lock().is_dirty()) {
            return Ok(());
        }
        let committed = self.writeback.commit_all(inode).await;
        if inode.lock().is_dirty() { committed } else { Ok(()) }
    }
}

/// Waits until a request that the masters have queued has got its lock.
///
/// The leader reports the grant in an answer to Watch. But a new leader reports only grants made
/// since this client began to watch it. So this function also queries each new leader about the
/// request (invariant F5).
pub(crate) async fn granted(
    session: &Session,
    queries: &Arc<Queries>,
    op: LockOp,
) -> Result<Granted, Lost> {
    // If the session of the request is over already, `named` ends at once, and the masters are not
    // asked.
    let id = session.current().id.get();
    let named = session.grants.expect(op.request);
    let asked = async {
        let mut known = op.request;
        let mut backoff = Backoff::constant(ASK_AGAIN);
        loop {
            let anew = session.grants.anew_after(known).await;
            let query = pb::LockQuery { lock: op.lock, session: id, request: op.request };
            match queries.ask(Query::Lock(query)).await {
                Ok(_) => return,
                Err(Errno::EINPROGRESS) => known = anew,
                // The program keeps waiting, however long the masters take to answer.
                Err(_) => {
                    backoff.wait().await;
                }
            }
        }
    };
    tokio::select! {
        biased;
        // An answer to Watch has the notices of all changes before its grants.
        outcome = named => outcome.map(|()| Granted::AfterNotices),
        () = asked => {
            mark!("lock granted by a leader that did not tell the client");
            Ok(Granted::Unsure)
        }
    }
}

/// Takes or refuses a local lock. `None` if the request must wait, which it does at the masters.
fn decide(file: &mut FileLocks, lock: Lock, waits: bool) -> Option<Result<Granted, Refused>> {
    if lock.start > lock.last || lock.kind() == LockKind::Unspecified {
        return Some(Err(Refused::With(Errno::EINVAL)));
    }
    if guard!(LOCAL_LOCKS_DO_NOT_EXCLUDE, file.in_the_way(&lock).is_some()) {
        return (!waits).then_some(Err(Refused::With(Errno::EAGAIN)));
    }
    file.take(lock);
    Some(Ok(Granted::Locally))
}

/// The operation that ends all locks on a file.
fn unlock_all(inode: &Inode) -> UnlockOp {
    UnlockOp { inode: inode.id.get(), last: u64::MAX, ..UnlockOp::default() }
}

/// The operation that cancels a waiting lock request.
fn take_back(op: &LockOp) -> UnlockOp {
    let inode = op.lock.unwrap_or_default().inode;
    UnlockOp { inode, request: op.request, ..UnlockOp::default() }
}
