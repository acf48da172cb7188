//! The wait of a program until the other mounts know its change (invariant S1). It lies outside the
//! stream, so that a slow mount delays neither write-backs nor the return of leases.

use super::Session;
use crate::cache::truncated_tail::APPLIED_AFTER;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::NOTICE_WAIT_MAX;
use mooseng_core::pb::{self, op::Op};
use mooseng_core::posix::{Touch, touched};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, mark};
use mooseng_wire::calls;

/// The latest batch whose reply has said that notices are open.
#[derive(Clone, Copy)]
struct Open {
    /// Its number among such batches, from 1.
    batch: u64,
    request: pb::SettledRequest,
    /// By then every other mount has either had its notices, or relies on its shares no more.
    until: Mono,
}

/// What a session knows of the notices that its changes have caused.
#[derive(Default)]
pub(super) struct Settling(Mutex<(u64, Option<Open>)>);

/// Whether the program that makes the operation waits for the settling. Write-backs do not, but
/// fsync and close.
pub(super) fn waits(op: &Op) -> bool {
    let changes = touched(op).any(|(_, touch)| touch != Touch::Uses);
    (changes && !matches!(op, Op::Commit(_) | Op::Rewrite(_))) || matches!(op, Op::Unlock(_))
}

impl Session {
    /// Records what the reply to a batch says of notices. Returns the batch's number if some are
    /// open, and otherwise 0.
    pub(super) fn note_notices(&self, session: u64, reply: &pb::BatchReply) -> u64 {
        let (count, open) = &mut *self.settling.0.lock();
        if !reply.unsettled {
            *open = None;
            self.leases.current().settled(*count);
            return 0;
        }
        *count += 1;
        let request = pb::SettledRequest { session, index: reply.index, refused: None };
        *open = Some(Open { batch: *count, request, until: seam::now() + NOTICE_WAIT_MAX });
        *count
    }

    /// This lock was refused. Lets this mount or the others end the locks of descriptors that their
    /// programs have closed (invariant F7), and returns whether the lock is free then.
    pub async fn is_free_after_closes(&self, lock: pb::Lock) -> bool {
        if let Some(closed) = self.cache.locks.closed_soon(lock) {
            closed.await;
            return !self.cache.locks.is_in_the_way(&lock);
        }
        if !self.cache.shares.are_granted() || self.cache.locks.is_in_the_way(&lock) {
            return false;
        }
        let session = self.current().id.get();
        let request = pb::SettledRequest { session, index: 0, refused: Some(lock) };
        let call = self.masters.call::<calls::Settled>(&request, seam::now() + NOTICE_WAIT_MAX);
        call.await.is_ok_and(|reply| reply.settled)
    }

    /// [`Session::settled`] after a change. A long wait most likely comes from the lease of a
    /// directory in which another mount has just looked up names, and that would happen again with
    /// each new lease.
    pub(super) async fn settle(&self, result: &pb::OpResult) {
        if self.settling.0.lock().1.is_none() {
            return;
        }
        let began = seam::now();
        self.settled().await;
        let dir = result.new_parent.or(result.parent);
        if let Some(dir) = dir.filter(|_| seam::now().since(began) > APPLIED_AFTER / 2) {
            self.leases.pause(InodeId(dir.inode), seam::now());
        }
    }

    /// Waits until the other mounts know all changes of this one that the masters have applied so
    /// far. That takes [`NOTICE_WAIT_MAX`] at most, even if no master answers.
    pub async fn settled(&self) {
        let Some(Open { batch, request, until }) = self.settling.0.lock().1 else { return };
        mark!("program waited for notices");
        while guard!(CHANGE_RETURNS_BEFORE_NOTICE, seam::now() < until) {
            let call = self.masters.call::<calls::Settled>(&request, until);
            match tokio::time::timeout(seam::now().until(until), call).await {
                Ok(Ok(reply)) if reply.settled => break,
                Ok(Ok(_)) | Err(_) => {}
                Ok(Err(_)) => tokio::time::sleep(seam::now().until(until)).await,
            }
        }
        self.settling.0.lock().1.take_if(|open| open.batch <= batch);
        self.leases.current().settled(batch);
    }
}
