//! Sessions: each applies its operations exactly once and in order (invariant B1), pins the files
//! that its mount has open, and owns ranges of inode ids.

use super::state::{Fault, Inode, Outcome, State};
use super::tables::{
    ChunkRequests, Exports, Inodes, OpenChunks, Pins, Replies, SessionNonces, SessionPins,
    Sessions, Tombstones,
};
use super::{INODE_RANGES_MAX, TOMBSTONES_MAX};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, InodeId, Seq, SessionId};
use mooseng_core::pb::{self, BatchReply, OpResult, SessionRow, op};
use mooseng_core::posix::Feature;
use mooseng_core::posix::effects::Moment;
use mooseng_core::{debug_invariant, guard, mark, maybe};
use mooseng_tables::Read;

/// Feeds and the trash keep so much of the name of a machine, bytes.
const HOST_BYTES_MAX: usize = 64;
/// The trash keeps so much of the name of an access key or lifecycle rule, bytes.
const AGENT_BYTES_MAX: usize = 160;

impl State<'_> {
    /// Opens a session, or finds the one that an earlier request with the same nonce opened. ESTALE
    /// if that session has ended.
    pub fn open_session(&mut self, cmd: &pb::OpenSessionCmd) -> Outcome<pb::OpenSessionReply> {
        if let Some(known) = self.db.get::<SessionNonces>(&cmd.client_nonce)? {
            mark!("session opened again by nonce");
            let session = self.db.get::<Sessions>(&SessionId(known.id))?.ok_or(Errno::ESTALE)?;
            // A mount also asks for the session of a dead one, which may be from before the cluster
            // had an identity.
            let is_foreign = !session.export.is_empty() && session.export != cmd.export;
            return if session.ended || is_foreign {
                Err(Errno::ESTALE.into())
            } else {
                Ok(self.session_reply(&session))
            };
        }
        let mut grant = None;
        if !cmd.export.is_empty() {
            let export = self.db.get::<Exports>(&cmd.export.clone().into_bytes())?;
            grant = Some(export.ok_or(Errno::EACCES)?.grant.unwrap_or_default());
        }
        if cmd.ignores_acls && self.reaches_acls(&grant.unwrap_or_default())? {
            return Err(Errno::EPERM.into());
        }
        let mut session = SessionRow {
            acls: self.has(Feature::Acls) && !cmd.ignores_acls,
            id: self.next_id(),
            export: cmd.export.clone(),
            grant,
            client_nonce: cmd.client_nonce,
            host: cmd.host.clone(),
            ..SessionRow::default()
        };
        if self.has(Feature::Leases) {
            session.leases = cmd.leases;
            self.counters.old_sessions += u64::from(!cmd.leases);
        }
        let is_resumed = cmd.resumes.as_ref().map(|asked| self.resume(&mut session, asked));
        if !is_resumed.transpose()?.unwrap_or(false) {
            self.grant_inodes(&mut session, self.limits.inode_range);
            if self.has(Feature::Leases) {
                session.last_inode = session.first_inode.saturating_sub(1);
            }
        }
        self.db.put::<SessionNonces>(&cmd.client_nonce, &pb::IdRow { id: session.id })?;
        self.db.put::<Sessions>(&SessionId(session.id), &session)?;
        Ok(self.session_reply(&session))
    }

    fn session_reply(&self, session: &SessionRow) -> pb::OpenSessionReply {
        let count = session.end_inode - session.first_inode;
        pb::OpenSessionReply {
            session: session.id,
            ttl_ms: self.session_ttl_ms,
            first_inode: session.first_inode,
            inode_count: u32::try_from(count).unwrap_or(u32::MAX),
            errno: 0,
            rules: self.rules,
            grant: session.grant,
            has_feed: self.counters.feeds > 0,
            resumed_after: session.is_resumed.then_some(session.last_seq),
            ..Default::default()
        }
    }

    /// Ends a session for good. Its open chunks are sealed at their committed length, and its pins
    /// and locks are dropped. A tombstone stays, whose `last_seq` tells the client which of its
    /// unanswered operations were applied (invariant B1).
    ///
    /// One command drops a bounded number of pins and locks, and returns how many pins. The leader
    /// repeats it while the session has any of them.
    pub fn end_session(&mut self, cmd: &pb::EndSessionCmd) -> Outcome<u64> {
        let id = SessionId(cmd.session);
        let mut session = self.db.get::<Sessions>(&id)?.ok_or(Errno::ESTALE)?;
        if guard!(EVICTED_SESSION_RESUMED, cmd.fences) {
            self.fence(session.clone())?;
        }
        if session.ended && self.db.get::<Tombstones>(&id)?.is_some() {
            return Ok(0);
        }
        if !session.ended {
            maybe!(cmd.expired, "session expired");
            // The next owner of a lock must not get the changes that were made under it.
            if cmd.is_resumable && !guard!(RESUMED_AFTER_LOST_LOCK, self.has_locks(id)?) {
                session.leftover = Some(super::resumption::leftover_of(&session));
            }
            self.close_session(id, session)?;
        }
        self.drop_claims(id, self.limits.purge_extents.max(1) as usize)
    }

    /// Drops at most `most` pins, and about as many locks, of a session that has ended. The session
    /// becomes a tombstone when none are left. Returns how many pins were dropped.
    pub fn drop_claims(&mut self, id: SessionId, most: usize) -> Outcome<u64> {
        let pins = self.pinned_by(id, most + 1)?;
        if guard!(ENDED_SESSION_KEEPS_LOCKS, self.has_locks(id)?) {
            self.drop_locks_of(id, most)?;
        }
        let dropped = pins.len().min(most) as u64;
        for inode in pins.into_iter().take(most) {
            self.unpin(id, inode)?;
        }
        self.leave_tombstone(id)?;
        Ok(dropped)
    }

    /// Leaves the tombstone of a session that has ended, if its last pin and lock are gone.
    pub fn leave_tombstone(&mut self, id: SessionId) -> Outcome<()> {
        let ended = self.db.get::<Sessions>(&id)?.is_some_and(|session| session.ended);
        if !ended || self.db.contains::<Tombstones>(&id)? {
            return Ok(());
        }
        if !self.pinned_by(id, 1)?.is_empty()
            || guard!(ENDED_SESSION_KEEPS_LOCKS, self.has_locks(id)?)
        {
            mark!("pins of an ended session left to the next step");
            return Ok(());
        }
        debug_invariant!(self.chunks_of(id)?.is_empty(), "{id} has ended, but has open chunks");
        self.db.put::<Tombstones>(&id, &pb::EmptyRow {})?;
        self.counters.tombstones += 1;
        self.trim_tombstones()
    }

    /// Marks the session as ended, so that no operation of it is accepted from now on. Seals its
    /// open chunks, and forgets its requests, and its replies unless it has a leftover.
    pub fn close_session(&mut self, id: SessionId, mut session: SessionRow) -> Outcome<()> {
        debug_invariant!(!session.ended, "{id} ends twice");
        for chunk in self.chunks_of(id)? {
            self.seal(chunk)?;
            self.sealed.push(chunk.get());
        }
        if self.has(Feature::Leases) && !session.leases {
            self.counters.old_sessions -= 1;
        }
        self.end_allowances(id)?;
        let kept = session.acked_seq + 1..=session.last_seq;
        for seq in kept.filter(|_| session.leftover.is_none()) {
            self.db.delete::<Replies>(&(id, Seq(seq)))?;
        }
        for request in self.requests_of(id)? {
            self.db.delete::<ChunkRequests>(&(id, request))?;
        }
        session.ended = true;
        session.acked_seq = session.last_seq;
        session.first_inode = 0;
        session.end_inode = 0;
        session.older.clear();
        Ok(self.db.put::<Sessions>(&id, &session)?)
    }

    /// Deletes the oldest tombstone, and with it all that is known of its session, if there are too
    /// many.
    fn trim_tombstones(&mut self) -> Outcome<()> {
        if self.counters.tombstones <= TOMBSTONES_MAX {
            return Ok(());
        }
        let oldest = self.db.range::<Tombstones>(&SessionId(0), None).next().transpose()?;
        let Some((id, _)) = oldest else { return Ok(()) };
        if let Some(session) = self.db.get::<Sessions>(&id)? {
            self.db.delete::<SessionNonces>(&session.client_nonce)?;
            self.fence(session)?;
        }
        self.db.delete::<Sessions>(&id)?;
        self.db.delete::<Tombstones>(&id)?;
        self.counters.tombstones -= 1;
        Ok(())
    }

    /// Applies a batch exactly once and in order (invariant B1). A new operation must have the
    /// number after the session's last one. An operation that was applied before is not applied
    /// again: its reply is the remembered one, or EPROTO if that is forgotten. If an operation
    /// fails that was answered early, the session ends before it (invariant G4). If an operation
    /// fails that is needed, those after it are refused.
    pub fn batch(&mut self, batch: &pb::Batch) -> Outcome<BatchReply> {
        let id = SessionId(batch.session);
        let Some(mut session) = self.db.get::<Sessions>(&id)? else {
            return Ok(self.refuse_batch(Errno::ESTALE, 0));
        };
        if guard!(ENDED_SESSION_ACCEPTED, session.ended) {
            return Ok(self.refuse_batch(Errno::ESTALE, session.last_seq));
        }
        let too_many = batch.ops.len() > self.limits.batch_ops_max as usize;
        let gap = guard!(BATCH_APPLIED_OUT_OF_ORDER, batch.first_seq > session.last_seq + 1);
        if batch.first_seq == 0 || gap || too_many {
            mark!("batch out of order refused");
            return Ok(self.refuse_batch(Errno::EPROTO, session.last_seq));
        }
        if self.has(Feature::Feeds) {
            self.host = pb::clip(pb::machine_of(&session.host), HOST_BYTES_MAX);
        }
        let acked = batch.acked_seq.min(session.last_seq);
        let mut reply = BatchReply { time_ns: self.counters.time_ns, ..BatchReply::default() };
        let mut refuses = false;
        for (seq, op) in (batch.first_seq..).zip(&batch.ops) {
            let row = if guard!(OPERATION_APPLIED_TWICE, seq <= session.last_seq) {
                self.remembered(id, seq)?
            } else if refuses {
                let refused = OpResult { errno: Errno::ECANCELED.get(), ..OpResult::default() };
                Some(self.remember(&mut session, seq, refused)?)
            } else {
                let result = self.run(&mut session, op)?;
                if guard!(APPLIED_AFTER_FAILED_EARLY_OP, self.is_broken_promise(op, &result)) {
                    return self.break_off(session, reply, result);
                }
                Some(self.remember(&mut session, seq, result)?)
            };
            let result = row.as_ref().and_then(|row| row.result);
            refuses |= result.is_some_and(|result| self.is_missing(op, &result));
            match row {
                Some(row) => {
                    reply.term = row.term;
                    reply.index = reply.index.max(row.index);
                    reply.results.extend(row.result);
                }
                None => {
                    reply.errno = Errno::EPROTO.get();
                    reply.results.push(OpResult { errno: reply.errno, ..OpResult::default() });
                }
            }
        }
        self.forget_replies(&mut session, acked)?;
        debug_invariant!(reply.results.len() == batch.ops.len(), "an operation has no result");
        debug_invariant!(session.acked_seq <= session.last_seq, "{id} forgets a future reply");
        self.db.put::<Sessions>(&id, &session)?;
        reply.last_seq = session.last_seq;
        if reply.index == 0 {
            reply.term = self.term.get();
            reply.index = self.index.get();
        }
        Ok(reply)
    }

    fn refuse_batch(&self, errno: Errno, last_seq: u64) -> BatchReply {
        BatchReply {
            errno: errno.get(),
            term: self.term.get(),
            index: self.index.get(),
            last_seq,
            time_ns: self.counters.time_ns,
            ..BatchReply::default()
        }
    }

    /// Ends the session before an operation that has failed although the client had told a program
    /// that it succeeded. Later operations may depend on it, so none of them is applied: what the
    /// session loses is a suffix.
    fn break_off(
        &mut self,
        session: SessionRow,
        mut reply: BatchReply,
        failed: OpResult,
    ) -> Outcome<BatchReply> {
        mark!("session ended by an operation that was answered early");
        let id = SessionId(session.id);
        let last_seq = session.last_seq;
        self.close_session(id, session)?;
        // The leader's background work drops its pins and locks.
        self.drop_claims(id, 0)?;
        reply.results.push(failed);
        Ok(BatchReply { results: reply.results, ..self.refuse_batch(Errno::ESTALE, last_seq) })
    }

    fn remembered(&self, session: SessionId, seq: u64) -> Outcome<Option<pb::ReplyRow>> {
        let row = self.db.get::<Replies>(&(session, Seq(seq)))?;
        maybe!(row.is_some(), "retry answered from the reply table");
        maybe!(row.is_none(), "reply forgotten");
        Ok(row)
    }

    /// Applies one operation. An errno becomes part of its result.
    fn run(&mut self, session: &mut SessionRow, op: &pb::Op) -> Outcome<OpResult> {
        let (errno, held) = match self.operate(session, op) {
            Err(Fault::Errno(errno)) => (errno, 0),
            Err(Fault::Held(inode)) => (Errno::EAGAIN, inode.get()),
            Ok(result) => {
                if let Some(kind) = op.op.as_ref().filter(|_| result.errno == 0) {
                    self.record(kind, &result)?;
                }
                return Ok(result);
            }
            Err(broken) => return Err(broken),
        };
        Ok(OpResult { errno: errno.get(), held, ..OpResult::default() })
    }

    /// Remembers the result of the session's latest operation, in case the client sends the
    /// operation again.
    fn remember(
        &mut self,
        session: &mut SessionRow,
        seq: u64,
        result: OpResult,
    ) -> Outcome<pb::ReplyRow> {
        let row =
            pb::ReplyRow { result: Some(result), term: self.term.get(), index: self.index.get() };
        debug_invariant!(seq == session.last_seq + 1, "operation {seq} is applied out of turn");
        session.last_seq = session.last_seq.max(seq);
        self.db.insert::<Replies>(&(SessionId(session.id), Seq(seq)), &row)?;
        Ok(row)
    }

    fn operate(&mut self, session: &mut SessionRow, op: &pb::Op) -> Outcome<OpResult> {
        let id = SessionId(session.id);
        self.session = id;
        self.at = Moment::new(self.now, op.at_ns, self.rules);
        self.early = op.early;
        self.user = op.user.filter(|_| self.has(Feature::Feeds));
        if self.has(Feature::GuardedSettings) {
            self.agent = pb::clip(&op.agent, AGENT_BYTES_MAX);
        }
        let mapped = session.grant.and_then(|grant| grant.user(op.by_root));
        self.caller = mapped.map(|user| user.uid).or(op.user).filter(|uid| *uid != 0);
        self.squashed = session.grant.is_some_and(|grant| grant.squash);
        let kind = op.op.as_ref().ok_or(Errno::EINVAL)?;
        if let Some(grant) = &session.grant {
            self.vet_rights(grant, kind, op.by_root)?;
        }
        match &*super::older::operation(kind, self.rules)? {
            op::Op::Create(op) => self.create(session, op),
            op::Op::Link(op) => self.link(op),
            op::Op::Object(op) => self.object(op),
            op::Op::Configure(op) => self.configure(op),
            op::Op::Unlink(op) => self.unlink(id, op),
            op::Op::Rmdir(op) => self.rmdir(op),
            op::Op::Rename(op) => self.rename(session, op),
            op::Op::Setattr(op) => self.setattr(op),
            op::Op::Commit(op) => self.commit(id, op),
            op::Op::Rewrite(op) => self.rewrite(id, op),
            op::Op::Clone(op) => self.clone_range(op),
            op::Op::Setxattr(op) => self.vet_publisher(op).and_then(|()| self.setxattr(op)),
            op::Op::Removexattr(op) => self.removexattr(op),
            op::Op::SetAcl(op) => self.set_acl(op),
            op::Op::Pin(op) => self.pin_op(id, op.inode),
            op::Op::Unpin(op) => self.unpin_op(id, op.inode),
            op::Op::Close(op) => self.inode(op.inode).map(|_| OpResult::default()),
            op::Op::AllocInodes(op) => Ok(self.alloc_inodes(session, op)),
            op::Op::SealOwn(op) => self.seal_own(id, op),
            op::Op::Lock(op) => self.lock(id, op),
            op::Op::Unlock(op) => self.unlock(id, op),
            op::Op::SetLocks(op) => self.set_locks(id, op),
            op::Op::Reserve(op) => self.reserve(op),
            op::Op::Discard(it) => self.discard(it, session.grant.unwrap_or_default(), op.by_root),
            op::Op::Hold(op) => self.hold(op),
            op::Op::Release(op) => self.release(op),
            op::Op::MakeVolume(op) => self.make_volume(op),
            // The leader refused an operation, and put this one in its place to keep the sequence
            // without a gap.
            op::Op::Refused(op) => Err(Errno::new(op.errno.max(1)).into()),
        }
    }

    /// Forgets the replies that the client has received, and the oldest ones beyond `replies_kept`.
    fn forget_replies(&mut self, session: &mut SessionRow, acked: u64) -> Outcome<()> {
        let floor = acked.max(session.last_seq.saturating_sub(self.limits.replies_kept));
        for seq in session.acked_seq + 1..=floor {
            self.db.delete::<Replies>(&(SessionId(session.id), Seq(seq)))?;
        }
        session.acked_seq = session.acked_seq.max(floor);
        Ok(())
    }

    // ---- inode ids ----

    fn alloc_inodes(&mut self, session: &mut SessionRow, op: &pb::AllocInodesOp) -> OpResult {
        let (first_inode, inode_count) =
            self.grant_inodes(session, op.count.clamp(1, self.limits.inode_range));
        OpResult { first_inode, inode_count, ..OpResult::default() }
    }

    /// Gives the session a new range of inode ids: the first id and their number. The session can
    /// still use what is left of its older ranges.
    fn grant_inodes(&mut self, session: &mut SessionRow, count: u32) -> (u64, u32) {
        let first = self.counters.next_inode;
        debug_invariant!(session.end_inode <= first, "inode ids are granted twice");
        let end = first + u64::from(count);
        self.counters.next_inode = end;
        if session.end_inode == first {
            session.end_inode = end;
            return (first, count);
        }
        if session.end_inode > session.first_inode {
            let first = session.first_inode;
            let end = session.end_inode;
            session.older.push(pb::InodeRange { first, end });
        }
        if session.older.len() >= INODE_RANGES_MAX {
            session.older.remove(0);
        }
        session.first_inode = first;
        session.end_inode = end;
        (first, count)
    }

    /// Refuses an inode id that is in use, or in none of this session's ranges.
    pub fn vet_new_inode(&self, session: &SessionRow, inode: u64) -> Outcome<()> {
        let granted = (session.first_inode..session.end_inode).contains(&inode)
            || session.older.iter().any(|r| (r.first..r.end).contains(&inode));
        // Clients use their ids in order, so most creates need not search the table.
        let above_all = session.last_inode > 0 && inode > session.last_inode;
        if !granted || (!above_all && self.db.contains::<Inodes>(&InodeId(inode))?) {
            return Err(Errno::EINVAL.into());
        }
        Ok(())
    }

    // ---- pins ----

    fn pin_op(&mut self, session: SessionId, inode: u64) -> Outcome<OpResult> {
        let mut inode = self.inode(inode)?;
        self.pin(session, &mut inode)?;
        let attr = Some(self.save(inode)?);
        Ok(OpResult { attr, ..OpResult::default() })
    }

    fn unpin_op(&mut self, session: SessionId, inode: u64) -> Outcome<OpResult> {
        let attr = self.unpin(session, InodeId(inode))?;
        Ok(OpResult { attr, ..OpResult::default() })
    }

    /// Pins the inode for the session; the caller saves the inode.
    pub fn pin(&mut self, session: SessionId, inode: &mut Inode) -> Outcome<()> {
        let key = (inode.id(), session);
        if self.db.get::<Pins>(&key)?.is_none() {
            self.db.insert::<Pins>(&key, &pb::EmptyRow {})?;
            self.db.insert::<SessionPins>(&(session, inode.id()), &pb::EmptyRow {})?;
            inode.row.pins += 1;
            self.end_lingering(inode)?;
        }
        Ok(())
    }

    /// Drops the session's pin, if it has one. An inode without a name lingers or is freed with its
    /// last pin.
    fn unpin(&mut self, session: SessionId, id: InodeId) -> Outcome<Option<pb::Attr>> {
        if self.db.get::<Pins>(&(id, session))?.is_none() {
            return Ok(None);
        }
        let mut inode = self.inode(id.get())?;
        self.db.delete::<Pins>(&(id, session))?;
        self.db.delete::<SessionPins>(&(session, id))?;
        inode.row.pins -= 1;
        inode.forgotten_by(session);
        Ok(Some(self.save_or_free(inode)?))
    }

    /// The first `most` inodes that the session pins.
    fn pinned_by(&mut self, session: SessionId, most: usize) -> Outcome<Vec<InodeId>> {
        let from = (session, InodeId(0));
        let to = (SessionId(session.0 + 1), InodeId(0));
        let rows = self.db.first_rows::<SessionPins>(&from, Some(&to), most)?;
        Ok(rows.into_iter().map(|(key, _)| key.1).collect())
    }

    // ---- chunks of a session ----

    /// The session's open chunks.
    pub fn chunks_of(&self, session: SessionId) -> Outcome<Vec<ChunkId>> {
        let from = (session, ChunkId(0));
        let to = (SessionId(session.0 + 1), ChunkId(0));
        let rows = self.db.range::<OpenChunks>(&from, Some(&to));
        Ok(rows.map(|row| row.map(|(key, _)| key.1)).collect::<Result<_, _>>()?)
    }

    fn requests_of(&self, session: SessionId) -> Outcome<Vec<u64>> {
        let from = (session, 0);
        let to = (SessionId(session.0 + 1), 0);
        let rows = self.db.range::<ChunkRequests>(&from, Some(&to));
        Ok(rows.map(|row| row.map(|(key, _)| key.1)).collect::<Result<_, _>>()?)
    }
}

/// The session has used this id for a new inode.
pub(super) fn note_used(session: &mut SessionRow, inode: u64) {
    if session.last_inode > 0 {
        session.last_inode = session.last_inode.max(inode);
    }
}
