//! Times to live (invariant E4). They make the answers valid that come without a share: all answers
//! if the leader grants this mount none, and those of followers.

mod followers;

use super::Cache;
use super::validity::{Reasons, Valid};
use crate::masters::query::Basis;
use followers::Followers;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::Attr;
use mooseng_core::seam::Mono;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The state of a mount that only times to live need.
#[derive(Debug, Default)]
pub struct Timed {
    /// The mount option `exact`: no fact has a time to live.
    exact: AtomicBool,
    /// Answers of followers.
    pub followers: Followers,
}

impl Timed {
    /// From now on no fact is valid by a time to live.
    pub fn forbid(&self) {
        self.exact.store(true, Ordering::Relaxed);
    }

    /// Whether facts may be valid by a time to live.
    pub fn is_allowed(&self) -> bool {
        !self.exact.load(Ordering::Relaxed)
    }

    /// A time to live that ends at `horizon`, if the mount allows one.
    pub(super) fn valid(&self, horizon: Mono) -> Valid {
        Valid {
            horizon,
            ttl: if self.is_allowed() { horizon } else { Mono(0) },
            ..Valid::default()
        }
    }
}

impl Cache {
    /// When the time to live ends of an answer to a call that was sent at `asked`.
    pub fn until(&self, asked: Mono) -> Mono {
        asked + self.limits.attr_ttl
    }

    /// [`Cache::usable_for`] for a cache that takes no notice of changes. Under shares a lease does
    /// not count, because it may end before the kernel asks again.
    pub fn timed_for(&self, parent: Option<InodeId>, id: InodeId) -> Duration {
        let all_count = !self.shares.are_granted() && self.timed.is_allowed();
        self.usable_for(parent, id, if all_count { Reasons::until } else { |reasons| reasons.ttl })
    }

    /// The leader has shown this directory in an answer.
    pub fn shown_by_leader(&self, dir: &Attr, basis: Basis) {
        if !self.is_shared_by(basis)
            && let Some(inode) = self.table.get(InodeId(dir.inode))
            && let Some(names) = inode.lock().dir.as_mut().filter(|names| names.is_of(dir.change))
        {
            names.confirmed_until = names.confirmed_until.max(self.until(basis.asked));
        }
    }
}
