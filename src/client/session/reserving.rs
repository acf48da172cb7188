//! Requests allowances from the masters, and gives them back (invariant Q2).

use super::{Operation, Session};
use crate::cache::allowances::Payer;
use crate::cache::inode::InodeState;
use crate::cache::leases::Lease;
use mooseng_core::guard;
use mooseng_core::pb::{self, Amount, op::Op};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// An allowance that no program has used for this long goes back.
const IDLE: Duration = Duration::from_secs(1);
/// Pause after a request that got less than it wanted, because the quota is nearly used up.
const SCARCE_PAUSE: Duration = Duration::from_millis(50);

impl Session {
    /// Whether an operation that adds so many bytes and inodes for this inode may be answered
    /// early. Takes them from the allowance.
    pub fn may_add(self: &Arc<Session>, lease: &Arc<Lease>, attr: &pb::Attr, need: Amount) -> bool {
        let payer = lease.allowances.payer(attr);
        let begin = |runs_low| {
            self.runtime.spawn(keep_allowance(
                Arc::downgrade(self),
                lease.clone(),
                payer,
                runs_low,
            ));
        };
        !guard!(EARLY_ANSWER_WITHOUT_ALLOWANCE, lease.allowances.are_needed())
            || lease.allowances.take(payer, need, begin)
    }

    /// Whether no quota can refuse the bytes that the file has uncommitted now.
    pub fn promise(self: &Arc<Session>, state: &mut InodeState) -> bool {
        let lease = self.leases.current();
        let attr = state.attr.unwrap_or_default();
        let Some(file) = &mut state.file else { return true };
        let bytes = file.uncommitted.dirty_bytes() as u64;
        let promised = file.uncommitted.promised();
        let payer = lease.allowances.are_needed().then(|| lease.allowances.payer(&attr));
        // The commit of a flight may be on its way without the promise.
        let is_late = payer.is_some() && !file.uncommitted.flights().is_empty();
        let may = bytes == promised
            || (!is_late && self.may_add(&lease, &attr, Amount::new(bytes - promised, 0)));
        if may {
            file.uncommitted.promise(payer);
        }
        may
    }

    /// Gives back all allowances except what was promised, because they may have taken the room of
    /// a refused operation.
    pub async fn return_allowances(self: &Arc<Session>) {
        let lease = self.leases.current();
        for payer in lease.allowances.payers() {
            self.reserve(&lease, payer, true).await;
        }
    }

    /// The same for one payer. Afterwards the masters have applied all earlier operations, such as
    /// the release of a removed file.
    pub async fn return_allowance(self: &Arc<Session>, payer: Payer) {
        self.reserve(&self.leases.current(), payer, true).await;
    }

    /// Makes one request for the payer's allowance. With `returns` it keeps only what was promised.
    /// Returns the request, and whether it has got all that it wanted.
    async fn reserve(
        self: &Arc<Session>,
        lease: &Lease,
        payer: Payer,
        returns: bool,
    ) -> (pb::ReserveOp, bool) {
        let _alone = lease.allowances.requesting.lock().await;
        let (mut keep, want) = lease.allowances.trim(payer, returns);
        let mut owes = false;
        for inode in self.cache.dirty.all() {
            let state = inode.lock();
            let Some(file) = &state.file else { continue };
            if state.attr.is_none_or(|attr| payer.pays_for(&attr)) {
                keep.bytes += file.uncommitted.promised();
            }
            owes |= state.attr.is_some_and(|attr| {
                attr.volume == payer.volume
                    && file.uncommitted.is_unpaid_by(lease.allowances.payer(&attr))
            });
        }
        // The masters would take bytes that were promised before the quota from the new allowance,
        // unnoticed here (invariant Q3).
        let waits = guard!(OLD_PROMISE_TAKES_NEW_ALLOWANCE, owes);
        // An inode that is kept without need would be missing from the quota until the mount is
        // idle.
        keep.inodes += lease.allowances.creating();
        let op = pb::ReserveOp {
            volume: payer.volume,
            owner: payer.owner(),
            keep: Some(keep),
            want: Some(if waits { Amount::ZERO } else { want }),
        };
        let asked = self.attempt(Operation::of(lease.session, Op::Reserve(op)));
        let result = self.masters.pool.clock().timeout(self.limits.operation_deadline, asked).await;
        let allowed =
            result.and_then(Result::ok).and_then(|result| result.allowed).unwrap_or_default();
        lease.allowances.add(payer, allowed);
        (op, allowed == want)
    }
}

/// Keeps the allowance ahead of the programs, until they have stopped and all that was promised is
/// committed.
async fn keep_allowance(
    session: std::sync::Weak<Session>,
    lease: Arc<Lease>,
    payer: Payer,
    runs_low: Arc<Notify>,
) {
    loop {
        let _ = tokio::time::timeout(IDLE, runs_low.notified()).await;
        let Some(session) = session.upgrade() else { return };
        let (op, is_enough) = session.reserve(&lease, payer, false).await;
        let is_idle = op.keep == op.want && op.keep == Some(Amount::default());
        if session.is_over(lease.session) || (is_idle && lease.allowances.end(payer)) {
            return;
        }
        drop(session);
        if !is_enough {
            tokio::time::sleep(SCARCE_PAUSE).await;
        }
    }
}
