//! Shares: the leader's promise to tell this mount before another mount's change of an inode
//! returns (rules S). Under a share, what the client has cached is valid without a time to live.
//!
//! The leader may forget shares, so they belong to a generation, and all end with it. The client
//! relies on them only for [`SHARES_RELIED_ON`] after it has sent a Watch that the leader has
//! answered.

use super::Cache;
use super::validity::{Reliance, Valid};
use crate::masters::query::Basis;
use futures_util::future::{BoxFuture, FutureExt, join_all};
use mooseng_core::ids::{InodeId, LogIndex};
use mooseng_core::limits::SHARES_RELIED_ON;
use mooseng_core::pb::Notice;
use mooseng_core::posix::notices::{RecentChanges, SNAPSHOTS};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, maybe};
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// Stands among the recent changes for any inode that another mount has begun to hold. No inode has
/// this number.
pub(super) const ANY_HOLD: InodeId = InodeId(0);

/// What all shares of one generation have in common.
#[derive(Debug, Default)]
pub(super) struct Generation {
    number: u64,
    pub relied: Reliance,
}

/// What the kernel must drop.
#[derive(Clone, Copy, Debug)]
pub enum Revoked<'a> {
    /// What these changes make out of date.
    Changed(&'a [Notice]),
    /// All that it caches under shares.
    All,
}

/// A cache above the client that holds facts for as long as their shares last: that of the kernel.
pub trait Revoke: Send + Sync {
    /// Begins to drop facts that the client's own cache has dropped. Returns `None` if that is
    /// done; otherwise the rest, which takes a bounded time.
    fn revoke(self: Arc<Self>, what: Revoked<'_>) -> Option<BoxFuture<'static, ()>>;
}

#[derive(Debug, Default)]
struct State {
    /// `None` while the leader grants no shares.
    generation: Option<Arc<Generation>>,
    /// An answer has shown that the leader grants shares.
    is_offered: bool,
    /// Notices of this generation, and this mount's own changes.
    recent: RecentChanges,
}

/// The shares of a mount.
#[derive(Debug, Default)]
pub struct Shares {
    state: Mutex<State>,
    above: Mutex<Vec<Weak<dyn Revoke>>>,
    /// Notified when the leader has renewed or ended the shares.
    changed: Notify,
    /// Locked while notices have reached the client's caches, but not yet those above. **Lock
    /// order:** first.
    pub passing_on: Mutex<()>,
}

impl Shares {
    /// Whether the leader grants this mount shares.
    pub fn are_granted(&self) -> bool {
        self.state.lock().generation.is_some()
    }

    /// Whether the shares belong to the generation with this number.
    pub fn are_of(&self, generation: u64) -> bool {
        self.state.lock().generation.as_ref().is_some_and(|all| all.number == generation)
    }

    /// Whether the leader grants shares, perhaps not yet to this mount.
    pub fn are_offered(&self) -> bool {
        let state = self.state.lock();
        state.generation.is_some() || state.is_offered
    }

    /// Whether the leader offers shares, and may have no record of this mount. It then grants none
    /// until a Watch.
    pub fn have_lapsed(&self) -> bool {
        let state = self.state.lock();
        state.generation.as_ref().map_or(state.is_offered, |all| all.relied.until() <= seam::now())
    }

    /// Makes `cache` hear of all that is revoked from now on.
    pub fn add_above(&self, cache: Weak<dyn Revoke>) {
        self.above.lock().push(cache);
    }

    /// Passes `what` to the caches above the client. Returns what is left to wait for.
    pub fn revoke(&self, what: Revoked<'_>) -> Option<BoxFuture<'static, ()>> {
        let above: Vec<_> = self.above.lock().iter().filter_map(Weak::upgrade).collect();
        let rest: Vec<_> = above.into_iter().filter_map(|cache| cache.revoke(what)).collect();
        (!rest.is_empty()).then(|| join_all(rest).map(drop).boxed())
    }

    /// Ends all shares, and begins the generation with this number; 0 if the leader grants none.
    pub fn begin(&self, number: u64) {
        self.end();
        let generation =
            (number != 0).then(|| Arc::new(Generation { number, ..Default::default() }));
        *self.state.lock() = State { generation, ..State::default() };
    }

    /// Ends all shares.
    pub fn end(&self) {
        self.state.lock().generation.iter().for_each(|all| all.relied.end());
        self.changed.notify_one();
    }

    /// The client has had every notice that the leader had queued at this time.
    pub fn renew(&self, at: Mono) {
        if let Some(generation) = &self.state.lock().generation {
            generation.relied.renew(at + SHARES_RELIED_ON);
        }
        self.changed.notify_one();
    }

    /// Records that this mount has changed inodes, so that an older answer which comes later is not
    /// cached.
    pub fn changed(&self, index: LogIndex, inodes: impl IntoIterator<Item = InodeId>) {
        let recent = &mut self.state.lock().recent;
        inodes.into_iter().for_each(|inode| recent.add(index, inode));
    }

    /// Empties the caches above the client whenever the shares cannot be relied on any more
    /// (invariant S9). Never ends.
    pub async fn guard(&self) {
        loop {
            let until =
                self.state.lock().generation.as_ref().map_or(Mono(0), |all| all.relied.until());
            let left = seam::now().until(until);
            if !left.is_zero() {
                let _ = tokio::time::timeout(left, self.changed.notified()).await;
                continue;
            }
            self.revoke(Revoked::All).into_iter().for_each(|rest| drop(seam::spawn(rest)));
            self.changed.notified().await;
        }
    }
}

impl Cache {
    /// Whether this mount asks the leader for shares.
    pub fn wants_shares(&self) -> bool {
        self.limits.share_blocks_max > 0 && !self.limits.attr_ttl.is_zero()
    }

    /// Whether shares decide for how long an answer is valid. Otherwise it has a time to live.
    pub(super) fn is_shared_by(&self, basis: Basis) -> bool {
        basis.shares != 0 && self.wants_shares()
    }

    /// For how long an answer makes a fact about the inode valid. The caller must have locked the
    /// inode, so that a notice either shows here or ends the validity afterwards.
    pub fn valid(&self, basis: Basis, inode: InodeId) -> Valid {
        let horizon = self.until(basis.asked);
        if inode.is_past() {
            // Only the deletion of its snapshot changes such an inode.
            let is_shared = self.is_shared_by(basis) && inode != basis.busy;
            let share = is_shared.then(|| self.shared(basis, SNAPSHOTS).share).flatten();
            return Valid { share, ..Valid::from(horizon) };
        }
        if !self.is_shared_by(basis) {
            if self.shares.are_granted() {
                self.timed.followers.add_unshared(inode);
            }
            return self.timed.valid(horizon);
        }
        let share = self.shared(basis, inode).share;
        if guard!(BUSY_DIR_COUNTS_AS_SHARED, inode == basis.busy) {
            return Valid { horizon, rights: share, ..Valid::default() };
        }
        Valid { horizon, share, ..Valid::default() }
    }

    /// The share that an answer has granted of the inode, if it is still good.
    pub(super) fn shared(&self, basis: Basis, inode: InodeId) -> Valid {
        let mut state = self.shares.state.lock();
        state.is_offered |= self.is_shared_by(basis);
        let is_late = guard!(NOTICE_OVERTAKES_ANSWER, state.recent.has(basis.index, inode));
        maybe!(is_late, "answer came after a later change");
        let share = state.generation.clone().filter(|all| all.number == basis.shares && !is_late);
        Valid { share, ..Valid::default() }
    }

    /// For how long a fact about a held inode stays valid if its lease ends. A share of the inode
    /// outlasts the lease by itself, because this mount's own changes keep it.
    pub fn valid_after_lease(&self, now: Mono) -> Valid {
        let horizon = self.until(now);
        if self.shares.are_granted() {
            Valid { horizon, ..Valid::default() }
        } else {
            self.timed.valid(horizon)
        }
    }

    /// [`Cache::valid_after_lease`] for an inode whose create is answered early. The leader grants
    /// its share when it applies the create, in this generation or in one that ends this one.
    pub fn valid_when_created(&self, now: Mono) -> Valid {
        let share = self.shares.state.lock().generation.clone();
        Valid { share, ..self.valid_after_lease(now) }
    }

    /// Invalidates what another mount has changed.
    pub fn noticed(&self, notice: &Notice) {
        let id = InodeId(notice.inode);
        self.shares.changed(
            LogIndex(notice.index),
            [id].into_iter().chain(notice.held.then_some(ANY_HOLD)),
        );
        if id == SNAPSHOTS {
            for inode in self.table.past() {
                let mut state = inode.lock();
                state.noticed(seam::now());
                state.dir.iter_mut().for_each(|dir| dir.lasting.end(None));
            }
        }
        if let Some(inode) = self.table.peek(id) {
            let mut state = inode.lock();
            state.noticed(seam::now());
            if let Some(file) =
                state.file.as_mut().filter(|_| notice.name.is_empty() && !notice.held)
            {
                file.opens.set_changed_elsewhere(true);
            }
        }
        let dir = if notice.held { id } else { InodeId(notice.parent) };
        if let Some(inode) = self.table.peek(dir)
            && let Some(names) = &mut inode.lock().dir
        {
            names.lasting.end((!notice.held).then_some(&notice.name[..]));
        }
    }
}
