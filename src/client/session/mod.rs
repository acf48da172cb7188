//! The session and its stream: the masters apply the session's operations once each and in order.
//!
//! The operations of all callers wait in one queue. One batch is under way at a time, and the
//! operations that come meanwhile form the next one. A batch without an answer is sent again, with
//! the same sequence numbers, until a leader answers (invariant B1): callers give up at the
//! operation deadline, but the stream cannot go on before it knows the outcome. When the masters
//! end the session, the client asks them to [resume](resuming) it. If they refuse, the outcome of
//! the batch under way stays unknown, and the client opens a new session for the rest.
//!
//! **Lock order:** inodes before the state of the session, because an operation that is answered
//! early is queued while its inodes are locked.

pub mod batching;
pub mod doubt;
mod fairness;
mod leasing;
pub mod local_locks;
mod lost;
mod notices;
pub mod queue;
pub mod renewal;
mod reserving;
mod resuming;
mod settling;
mod streaming;
pub mod waiting_renames;
pub mod watch;

pub use lost::Lost;
pub use queue::Operation;

use crate::cache::leases::{Lease, Leases};
use crate::cache::pending::Changes;
use crate::cache::shares::Revoked;
use crate::cache::unsaved::Loss;
use crate::cache::{Cache, kept_by};
use crate::cause::{Cause, Wait};
use crate::masters::query::Basis;
use crate::masters::throttle::Use;
use crate::masters::{MasterError, Masters};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, LogIndex, NthSession, SessionId};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, op};
use mooseng_core::posix::notices::caused;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{debug_invariant, fault, mark, shrunk};
use mooseng_wire::{Direction, calls};
use queue::{Queued, Stream, finish, op_len};
use renewal::Opening;
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore, oneshot};
use watch::Grants;

/// Limit on the number of waiting operations, in full batches.
const WAITING_BATCHES: usize = 16;

/// The current session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Current {
    /// Its number.
    pub id: SessionId,
    /// Counts the sessions of this client, from 1. Work that belongs to a session carries this
    /// number.
    pub nth: NthSession,
}

/// A client's session and its stream.
pub struct Session {
    masters: Arc<Masters>,
    cache: Arc<Cache>,
    limits: Arc<Limits>,
    host: String,
    /// The stream runs on this runtime, even if a thread that reads kernel requests starts it.
    runtime: seam::Spawner,
    state: Mutex<Stream>,
    confirmed: doubt::Confirmed,
    settling: settling::Settling,
    /// Notified when operations have ended.
    progress: Notify,
    /// Notified when a program waits for an operation, or when a batch is full.
    hurried: Notify,
    /// Notified when the masters have opened another session.
    opened: Notify,
    /// Whether they have refused this mount another session.
    is_denied: std::sync::atomic::AtomicBool,
    /// Bounds the number of operations that callers wait for.
    room: Semaphore,
    /// While this many operations wait, none is answered early.
    waiting_max: usize,
    /// Requests that wait for a lock.
    pub grants: Grants,
    /// The inodes that this mount holds.
    pub leases: Leases,
}

struct Batch {
    request: pb::Batch,
    nth: NthSession,
    entries: Vec<Queued>,
}

/// What the stream does next.
enum Next {
    Batch(Batch),
    /// Ask the masters to resume the session, which they have ended.
    Resume,
    /// Open another session, because this one is over.
    Reopen,
    /// Stop, because no caller waits for an operation in the queue. The next caller starts the
    /// stream again.
    Rest,
    /// The client is closed.
    End,
}

impl Session {
    /// Opens a session, or finds the `inherited` one. Gives up at `until`.
    pub async fn open(
        masters: Arc<Masters>,
        cache: Arc<Cache>,
        (host, inherited): (String, Option<pb::Greeting>),
        until: Mono,
    ) -> Result<Arc<Session>, MasterError> {
        let limits = masters.limits.clone();
        let (opened, nonce, asked) =
            renewal::open_session(&masters, &host, Opening::Inherited(inherited), until).await?;
        let mut state = Stream::new();
        state.begin(&opened, nonce);
        masters.opened(&opened);
        let leases = Leases::new(limits.inodes_held_max);
        leases.begin_session(state.current.nth, asked);
        let session = Arc::new(Session {
            room: Semaphore::new(limits.batch_ops_max * shrunk!(WAITING_BATCHES)),
            waiting_max: limits.batch_ops_max * shrunk!(WAITING_BATCHES),
            masters,
            cache,
            limits,
            host,
            runtime: seam::Spawner::current(),
            state: Mutex::new(state),
            confirmed: doubt::Confirmed::default(),
            settling: settling::Settling::default(),
            progress: Notify::new(),
            hurried: Notify::new(),
            opened: Notify::new(),
            is_denied: false.into(),
            grants: Grants::default(),
            leases,
        });
        session.was_alive(asked);
        Ok(session)
    }

    /// The current session, which may be over.
    pub fn current(&self) -> Current {
        self.state.lock().current
    }

    /// The nonce by which the masters recognise the request that opened the session.
    pub fn nonce(&self) -> u64 {
        self.state.lock().nonce
    }

    /// Waits until the session's nonce differs from `known`, and returns the new nonce.
    pub async fn next_nonce(&self, known: u64) -> u64 {
        loop {
            let opened = self.opened.notified();
            let nonce = self.nonce();
            if nonce != known {
                return nonce;
            }
            opened.await;
        }
    }

    /// Whether `nth` is over.
    pub fn is_over(&self, nth: NthSession) -> bool {
        let state = self.state.lock();
        state.ended || state.current.nth != nth
    }

    /// The session, as [`Current::nth`], that bytes written now belong to: the next one if the
    /// current one is over.
    pub fn writing(&self) -> NthSession {
        self.state.lock().writing()
    }

    /// How many operations have ended, how many batches were sent, and how many sessions were
    /// opened.
    pub fn counts(&self) -> (u64, u64, u64) {
        let state = self.state.lock();
        (state.done, state.batches, state.current.nth.get())
    }

    /// How many operations were answered early.
    pub fn early(&self) -> u64 {
        self.state.lock().early
    }

    /// Number of the apply rules that the masters used when they opened the session.
    pub fn rules(&self) -> u32 {
        self.state.lock().rules
    }

    /// Whether the masters had the feature when they opened the session.
    pub fn masters_have(&self, feature: mooseng_core::posix::Feature) -> bool {
        feature.is_in(self.rules())
    }

    /// Sessions that the masters ended before the client closed them.
    pub fn lost(&self) -> u64 {
        self.writing().get() - 1
    }

    /// Executes one operation after all that were submitted before, and waits until the other
    /// mounts know its change. An errno in its result is returned as the error.
    pub async fn run(self: &Arc<Session>, op: impl Into<Operation>) -> Result<pb::OpResult, Errno> {
        let result = self.execute(op).await?;
        Errno::check(result.errno)?;
        Ok(result)
    }

    /// Like [`Session::run`], but returns the whole result also if it contains an errno.
    pub async fn execute(
        self: &Arc<Session>,
        op: impl Into<Operation>,
    ) -> Result<pb::OpResult, Lost> {
        let op: Operation = op.into();
        let deadline = self.limits.operation_deadline;
        let settles = settling::waits(&op.op);
        match self.masters.pool.clock().timeout(deadline, self.clone().carry_out(op)).await {
            Some(Ok(result)) if settles && result.errno == 0 => {
                self.settle(&result).await;
                Ok(result)
            }
            Some(outcome) => outcome,
            None => {
                mark!("operation gave up at its deadline");
                Err(Lost::TimedOut)
            }
        }
    }

    /// Like [`Session::execute`], but without a deadline: the operation stays in the stream for as
    /// long as the caller waits, and its outcome becomes known unless the session ends.
    pub async fn carry_out(
        self: Arc<Session>,
        op: impl Into<Operation>,
    ) -> Result<pb::OpResult, Lost> {
        let mut op: Operation = op.into();
        op.session = op.session.or_else(|| self.unapplied());
        let mut has_made_room = false;
        loop {
            let result = self.attempt(op.clone()).await?;
            // The write-back repeats its commits itself, in their order.
            let is_refused =
                result.errno == Errno::EDQUOT.get() && !matches!(op.op, op::Op::Commit(_));
            if is_refused && !std::mem::replace(&mut has_made_room, true) {
                Box::pin(self.return_allowances()).await;
                continue;
            }
            if result.held == 0 {
                return Ok(result);
            }
            // Another mount holds an inode, so the operation has changed nothing. The client waits
            // for the recall outside the stream, so as not to block other operations.
            mark!("operation repeated after a recall");
            self.leases.yields(InodeId(result.held), seam::now());
            self.masters.recall(vec![result.held]).await;
        }
    }

    async fn attempt(self: &Arc<Session>, op: Operation) -> Result<pb::OpResult, Lost> {
        let _permit = match op.rename {
            None => Some(self.room.acquire().await.map_err(|_| Lost::Closed)?),
            // A commit that a rename needs takes no permit: operations queued behind the rename may
            // hold all permits.
            Some(_) => None,
        };
        self.submit(op)?.await.unwrap_or(Err(Lost::Closed))
    }

    fn submit(
        self: &Arc<Session>,
        mut op: Operation,
    ) -> Result<oneshot::Receiver<Result<pb::OpResult, Lost>>, Lost> {
        self.masters.throttle.charge(Use::Calls, 1);
        let (done, outcome) = oneshot::channel();
        let wanted = self.lease_with(&mut op.op);
        let changes = self.cache.begun(&op.op);
        let follows = self.cache.follows_only(&op.op);
        let at_ns = self.masters.clock.now_ns();
        let rename = op.rename;
        let patient = op.patient;
        // A commit may hold the writes of other users.
        let by_root = !matches!(op.op, op::Op::Commit(_)) && self.masters.is_squashed_root();
        let entry = Queued { changes, by_root, ..Queued::new(op, Some(done), at_ns) };
        let mut state = self.state.lock();
        if let Some(lost) = state.refuses(entry.session) {
            drop(state);
            self.cache.ended(&entry.changes);
            return Err(lost);
        }
        state.fairness.submitted(entry.actor.user, false, entry.asked);
        match (rename, follows) {
            (Some(rename), _) => state.push_data(rename, entry),
            (None, Some(place)) => state.push_behind(place, entry),
            (None, None) => _ = state.push(entry),
        }
        for dir in wanted.into_iter().flatten() {
            self.queue_dir_lease(&mut state, dir, at_ns);
        }
        state.urgent = true;
        if !patient || self.fills_batch(&state) {
            self.hurry(&mut state);
        }
        drop(state);
        self.start_stream();
        Ok(outcome)
    }

    /// Queues an operation that no caller waits for. It is sent with the next one that a caller
    /// waits for, or at the next [`Session::kick`].
    pub fn submit_lazy(self: &Arc<Session>, op: Operation) {
        self.masters.throttle.charge(Use::Calls, 1);
        let follows = self.cache.follows_only(&op.op);
        let entry = Queued::new(op, None, self.masters.clock.now_ns());
        let mut state = self.state.lock();
        // An operation of a session that is over is dropped: the masters have released all that the
        // session held.
        if state.refuses(entry.session).is_none() {
            match follows {
                Some(place) => state.push_behind(place, entry),
                None => _ = state.push(entry),
            }
        }
        let many = state.queue.len() >= self.limits.batch_ops_max;
        drop(state);
        if many {
            self.kick();
        }
    }

    /// An inode id for a create that is answered early in this session; `None` if there is none.
    pub fn take_id(&self, session: NthSession) -> Option<u64> {
        let mut state = self.state.lock();
        let most = state.most_before_create(self.waiting_max);
        if state.takes_early(session, most) { state.take_id() } else { None }
    }

    /// Whether the queue is too long to take an early commit of inline content.
    pub fn is_busy(&self) -> bool {
        self.state.lock().queue.len() >= self.waiting_max / 4
    }

    /// Queues an operation that the caller answers early. The caller must have locked the inodes in
    /// `changes`. Returns the operation's place in the stream; `None` if the operation must wait
    /// for the masters instead.
    pub fn submit_early(
        self: &Arc<Session>,
        lease: &Lease,
        op: impl Into<Operation>,
        at_ns: i64,
        changes: Changes,
    ) -> Option<u64> {
        let op = Operation { session: Some(lease.session), ..op.into() };
        if !self.masters.is_certain(&op.op) {
            return None;
        }
        let waits = changes.unwritten.is_some();
        let entry = Queued { changes, early: true, waits, ..Queued::new(op, None, at_ns) };
        let mut state = self.state.lock();
        if !state.takes_early(lease.session, self.waiting_max) {
            return None;
        }
        state.fairness.submitted(entry.actor.user, true, entry.asked);
        let place = state.push(entry);
        state.last_early = place;
        state.early += 1;
        state.urgent = true;
        if self.fills_batch(&state) {
            self.hurry(&mut state);
        }
        let idle = !state.is_stuck() && !std::mem::replace(&mut state.streaming, true);
        drop(state);
        self.masters.throttle.charge(Use::Calls, 1);
        if idle {
            // Send from another thread, because the program is waiting for this thread's answer.
            self.runtime.spawn(self.clone().stream());
        }
        Some(place)
    }

    /// See [`Stream::unapplied`].
    pub fn unapplied(&self) -> Option<NthSession> {
        self.state.lock().unapplied()
    }

    /// Waits until the masters have applied everything that was answered early. Fails with EIO if
    /// some of it was lost meanwhile.
    pub async fn early_applied(&self) -> Result<(), Errno> {
        let (place, broken) = {
            let state = self.state.lock();
            if state.has_ended(state.last_early) {
                return Ok(());
            }
            (state.last_early, state.broken)
        };
        self.passed(place).await?;
        if self.state.lock().broken == broken { Ok(()) } else { Err(Cause::ChangesLost.into()) }
    }

    /// Waits until all operations that were submitted before have ended. Fails with EIO if some
    /// that were answered early were lost meanwhile.
    pub async fn barrier(self: &Arc<Session>) -> Result<(), Errno> {
        let (upto, broken) = {
            let state = self.state.lock();
            (state.last, state.broken)
        };
        self.kick();
        self.passed(upto).await?;
        if self.state.lock().broken == broken { Ok(()) } else { Err(Cause::ChangesLost.into()) }
    }

    /// Waits until the operation at this place in the stream has ended, and all before it.
    pub async fn passed(&self, place: u64) -> Result<(), Errno> {
        self.hurry_on();
        let waiting = async {
            loop {
                let progress = self.progress.notified();
                if self.state.lock().has_ended(place) {
                    return;
                }
                progress.await;
            }
        };
        let deadline = self.limits.operation_deadline;
        self.masters
            .pool
            .clock()
            .timeout(deadline, waiting)
            .await
            .ok_or_else(|| Cause::Timeout(Wait::Masters).into())
    }

    /// Takes no more operations. If the stream is running, it still sends the queued ones;
    /// otherwise these fail.
    pub fn close(&self) {
        let rest: Vec<Queued> = {
            let mut state = self.state.lock();
            state.closed = true;
            if state.streaming { Vec::new() } else { state.shut() }
        };
        self.grants.close();
        self.fail_unsent(rest);
    }

    fn fail_unsent(&self, entries: Vec<Queued>) {
        entries.into_iter().for_each(|entry| _ = finish(entry.done, Err(Lost::Closed)));
        self.progress.notify_waiters();
    }

    /// Tells the masters that the session is over.
    pub async fn end(&self, until: Mono) -> Result<(), MasterError> {
        let request = pb::CloseSessionRequest { session: self.current().id.get() };
        self.masters.call::<calls::CloseSession>(&request, until).await.map(|_| ())
    }

    /// Sends a report outside the regular calls, which end before the session does.
    pub async fn send_last_report(&self, report: pb::MountReport, until: Mono) {
        let session = self.current().id.get();
        let request = pb::WatchRequest { session, report: Some(report), ..Default::default() };
        if let Err(error) = self.masters.call::<calls::Watch>(&request, until).await {
            tracing::debug!(%error, "the leader has not got the mount's last report");
        }
    }

    // ---- the stream ----

    fn next(&self) -> Next {
        let mut abandoned = Vec::new();
        let next = self.next_batch(&mut abandoned);
        if !abandoned.is_empty() {
            mark!("abandoned operation was never sent");
            abandoned.iter().for_each(|entry| self.ended(entry));
            self.progress.notify_waiters();
        }
        next
    }

    /// Forms the next batch. Operations whose callers gave up before they were sent go to
    /// `abandoned`.
    fn next_batch(&self, abandoned: &mut Vec<Queued>) -> Next {
        let grant = self.masters.grant();
        let mut state = self.state.lock();
        if state.ended {
            return Next::Reopen;
        } else if state.has_lapsed {
            return Next::Resume;
        }
        state.check();
        if !(state.urgent || state.closed) {
            state.streaming = false;
            return Next::Rest;
        }
        let mut entries: Vec<Queued> = Vec::new();
        let mut bytes = 0;
        if !state.closed {
            state.want_ids(&mut entries);
        }
        while entries.len() < self.limits.batch_ops_max {
            if !entries.is_empty() && fault!("client: batch cut short") {
                break;
            }
            let Some(entry) = state.queue.front() else { break };
            if entry.done.as_ref().is_some_and(oneshot::Sender::is_closed) {
                abandoned.extend(state.queue.pop_front());
                state.done += 1;
                continue;
            }
            if !state.has_id_for(&entry.op) {
                mark!("out of inode ids");
                break;
            }
            if entry.lacks_data(entries.last()) {
                mark!("rename waits for data");
                break;
            }
            let len = op_len(&entry.op);
            let fits = self.masters.carries(Direction::Out, bytes + len);
            if (bytes + len > self.limits.entry_bytes_max / 4 || !fits) && !entries.is_empty() {
                break;
            }
            bytes += len;
            let mut entry = state.queue.pop_front().expect("the queue has a first entry");
            state.give_id(&mut entry.op);
            entries.push(entry);
        }
        state.urgent = !state.queue.is_empty();
        state.hurried &= state.urgent;
        if entries.is_empty() {
            state.streaming = state.closed;
            return if state.closed { Next::End } else { Next::Rest };
        }
        debug_invariant!(
            !entries.iter().any(|entry| state.is_late(entry.session)),
            "an operation of another session is sent"
        );
        debug_invariant!(state.sending.is_none(), "two batches are under way");
        state.batches += 1;
        state.sending = entries.iter().map(|entry| entry.place).find(|place| *place > 0);
        let op = |entry: &Queued| {
            let op = Some(entry.op.clone());
            let Queued { at_ns, early, needed, by_root, .. } = *entry;
            let agent = match entry.op {
                op::Op::Object(_) | op::Op::Rmdir(_) => {
                    self.masters.meter.name_of_agent(entry.actor)
                }
                _ => String::new(),
            };
            pb::Op { op, at_ns, early, needed, by_root, user: entry.actor.user_under(grant), agent }
        };
        let ops = entries.iter().map(op).collect();
        let first_seq = state.next_seq;
        state.next_seq += entries.len() as u64;
        let session = state.current.id.get();
        let request =
            pb::Batch { session, first_seq, acked_seq: first_seq - 1, ops, settles: true };
        Next::Batch(Batch { request, nth: state.current.nth, entries })
    }

    async fn send(self: &Arc<Session>, batch: Batch) {
        let mut refused = self.send_once(batch).await;
        while let Some(batch) = refused.take() {
            if let Some(applied) = Box::pin(self.resume(Some(batch))).await {
                refused = self.send_once(applied).await;
                // The remembered results may name pins, which have ended with the old session.
                self.cache.lose_pins();
            }
        }
        self.state.lock().sending = None;
        self.progress.notify_waiters();
    }

    /// Returns the batch if its session has ended, and may be resumed.
    async fn send_once(self: &Arc<Session>, batch: Batch) -> Option<Batch> {
        let asked = seam::now();
        let sent = self.masters.call::<calls::SubmitBatch>(&batch.request, Mono(u64::MAX)).await;
        if let Ok(reply) = &sent {
            self.masters.clock.heard(reply.time_ns, asked);
            self.masters.nearest.heard(batch.request.session, reply.term, reply.index);
            self.state.lock().fairness.answered(reply, asked, seam::now());
        }
        match sent {
            Ok(reply) if reply.errno == 0 && reply.results.len() == batch.entries.len() => {
                self.was_alive(asked);
                let lease = self.leases.current();
                if lease.session == batch.nth {
                    lease.renewed(asked);
                    if reply.lacks_room {
                        lease.set_has_space(false);
                    }
                }
                self.answer(batch, reply);
            }
            Ok(reply) if reply.errno == Errno::ESTALE.get() && !self.is_over(batch.nth) => {
                return Some(batch);
            }
            Ok(reply) => {
                let errno = Errno::new(reply.errno);
                let session = batch.request.session;
                tracing::warn!(session, %errno, "the masters ended the session; opening a new one");
                self.expire(batch.nth);
                self.lose(batch.entries, Lost::Expired);
            }
            Err(MasterError::Closed) => {
                self.lose(batch.entries, Lost::Closed);
                let rest = self.state.lock().shut();
                self.fail_unsent(rest);
            }
            Err(error) => {
                // The masters refuse the batch for good, perhaps after they have executed it at an
                // earlier attempt. So its sequence numbers cannot be used again, and the session
                // cannot go on.
                tracing::error!(
                    %error,
                    "the masters rejected a batch of operations; opening a new session"
                );
                self.expire(batch.nth);
                self.lose(batch.entries, Lost::Expired);
                // End the session now, or its leases and locks would block the next session for a
                // while.
                let _ = self.end(seam::now() + self.limits.retry_pause_max).await;
            }
        }
        None
    }

    fn answer(self: &Arc<Session>, mut batch: Batch, reply: pb::BatchReply) {
        self.take_back_refused(&mut batch, &reply.results);
        let count = batch.entries.len() as u64;
        self.count(&batch.entries, &reply.results);
        let unsettled = self.note_notices(batch.request.session, &reply);
        // Another session's change may follow this batch in the same entry of the log.
        let index = LogIndex(reply.index);
        let before = LogIndex(reply.index.saturating_sub(1));
        let pb::BatchReply { shares, busy, .. } = reply;
        let mut changed = Vec::new();
        let mut unheard = Vec::new();
        for (entry, result) in batch.entries.into_iter().zip(reply.results) {
            let basis = Basis { asked: entry.asked, index: before, shares, busy: InodeId(busy) };
            changed.extend(caused(&entry.op, &result, index).map(|notice| InodeId(notice.inode)));
            if entry.done.as_ref().is_some_and(oneshot::Sender::is_closed) {
                unheard.extend(caused(&entry.op, &result, index));
            }
            if let op::Op::AllocInodes(_) = entry.op {
                self.state.lock().granted(&result);
            }
            if entry.early {
                self.cache.confirmed(&entry.changes, &entry.op, &result, basis);
            } else {
                self.cache.applied(&entry.op, &result, basis);
                self.lease_changed(batch.nth, &entry.op, &result, (&reply.unseen, unsettled));
                self.ended(&entry);
            }
            let kept = kept_by(&entry.op, &result);
            let heard = finish(entry.done, Ok(result));
            // The caller has given up and will not release the pin that its operation made.
            if !heard
                && let Some(inode) = kept
                && self.cache.let_go(inode)
            {
                mark!("reply kept for a caller that gave up");
                let unpin = op::Op::Unpin(pb::UnpinOp { inode: inode.get() });
                self.submit_lazy(Operation::of(batch.nth, unpin));
            }
        }
        changed.dedup();
        self.cache.shares.changed(index, changed);
        // The kernel takes an operation for failed whose caller has given up.
        if !unheard.is_empty() {
            self.cache.shares.revoke(Revoked::Changed(&unheard)).map(seam::spawn);
        }
        // If the session ended before this answer came, the masters have dropped the pins and
        // leases that the answer brought.
        if self.is_over(batch.nth) {
            self.cache.keep_nothing();
        }
        self.state.lock().done += count;
    }

    /// Counts operations for their actors, each in the volume that its result names.
    fn count(&self, entries: &[Queued], results: &[pb::OpResult]) {
        let load = pb::Load { operations: 1, ..Default::default() };
        let mut volume = self.masters.grant().volume;
        self.masters.meter.count(entries.iter().zip(results).map(|(entry, result)| {
            // An operation without attributes mostly belongs to the one before it.
            volume = result.parent.or(result.attr).map_or(volume, |attr| attr.volume);
            (entry.actor, volume, load)
        }));
    }

    /// Records the end of an operation that was not answered early.
    fn ended(&self, entry: &Queued) {
        if entry.changes.blind {
            self.state.lock().blind -= 1;
        }
        self.cache.ended(&entry.changes);
    }

    /// Records what an operation has changed about the inodes that this mount holds. `unseen` are
    /// directories whose names no other mount can have cached for a time to live; `unsettled` is
    /// from [`Session::note_notices`].
    fn lease_changed(
        self: &Arc<Session>,
        nth: NthSession,
        op: &op::Op,
        result: &pb::OpResult,
        (unseen, unsettled): (&[u64], u64),
    ) {
        match op {
            op::Op::Release(op) => {
                self.cache.released(&op.inodes);
                self.leases.returned(&op.inodes);
            }
            op::Op::Hold(op) if !result.holds => {
                self.leases.yields(InodeId(op.inode), seam::now());
            }
            _ => {}
        }
        if let Some(dir) = result.new_parent.or(result.parent).filter(|_| unsettled != 0) {
            self.leases.told(InodeId(dir.inode), seam::now());
        }
        if result.holds
            && self.leases.current().session == nth
            && let Some(attr) = &result.attr
        {
            let seen = matches!(op, op::Op::Hold(_)) && !unseen.contains(&attr.inode);
            self.cache.held(op, attr, (seen, unsettled), &self.leases);
            if unsettled != 0 && matches!(op, op::Op::Hold(_)) {
                let session = self.clone();
                self.runtime.spawn(async move { session.settled().await });
            }
        }
    }

    /// Ends operations that get no result.
    fn lose(&self, entries: Vec<Queued>, why: Lost) {
        self.state.lock().done += entries.len() as u64;
        for entry in entries {
            if entry.early {
                let cause =
                    if why == Lost::GivenUp { Loss::BehindLostFile } else { Loss::SessionEnded };
                self.cache.broken(&entry.changes, &entry.op, cause);
                self.state.lock().broken += 1;
            } else {
                self.cache.unknown(&entry.op);
                self.ended(&entry);
            }
            finish(entry.done, Err(why));
        }
        self.progress.notify_waiters();
    }
}
