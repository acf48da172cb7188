//! Operations that the client answers before the masters have applied them (invariant G4). Such an
//! operation takes its place in the session's stream at once, and its effect is in the caches when
//! the program gets the answer.
//!
//! An operation is answered early only if its result is certain:
//! - This mount holds every inode that the operation changes, and has cached what the operation
//!   depends on. A file may gain, lose or change a name without being held.
//! - No operation with an unknown result is under way on these inodes.
//! - No other mount can still have cached the name of a file that is removed or replaced (invariant
//!   G6).
//! - The masters have room for all that may be under way, and the stream is not full.
//!
//! Written data is committed in the usual way, and only the commit of a small new file is certain
//! to succeed. A change of mtime does not wait for the data either: the commit that follows leaves
//! that time as it is. A rename waits for the data in the stream, but the program does not.
//!
//! In all other cases the operation waits for the masters, which is always safe. So do operations
//! that fail, changes of a file's size, exchanges of names, and moves of directories
//! into other directories (two such moves could form a cycle).
//!
//! **Lock order:** [`Early::naming`], then directories, then the inodes in them, then the state of
//! the session. All other code locks one inode at a time, or a directory and then a file in it.

mod attributes;
mod content;
mod links;
mod names;
mod rename;

use crate::cache::Cache;
use crate::cache::inode::{Inode, InodeState};
use crate::cache::pending::Changes;
use crate::cache::validity::Valid;
use crate::handles::removals::Removals;
use crate::masters::Masters;
use crate::masters::classes::Classes;
use crate::session::Session;
use crate::writeback::WriteBack;
use mooseng_core::posix::Feature;
use mooseng_core::posix::effects::Moment;
use mooseng_core::seam::{self, Mono, Mutex};
use std::sync::Arc;

/// Answers operations before the masters have applied them. Each of its methods changes nothing if
/// it cannot do that.
pub struct Early {
    /// Held while an operation on names is answered early, which locks several inodes.
    naming: Mutex<()>,
    masters: Arc<Masters>,
    cache: Arc<Cache>,
    session: Arc<Session>,
    classes: Arc<Classes>,
    removals: Arc<Removals>,
    writeback: Arc<WriteBack>,
}

/// When an operation is answered.
struct When {
    /// By this machine's monotonic clock.
    now: Mono,
    /// By the leader's clock, nanoseconds since 1970.
    at_ns: i64,
    /// `at_ns` in the form needed to compute the operation's result.
    moment: Moment,
    /// When the cached result expires if the lease ends.
    valid: Valid,
}

impl Early {
    /// Early answers that change `cache`, and whose operations go into the stream of `session`.
    pub fn new(
        masters: Arc<Masters>,
        cache: Arc<Cache>,
        session: Arc<Session>,
        classes: Arc<Classes>,
        removals: Arc<Removals>,
        writeback: Arc<WriteBack>,
    ) -> Early {
        Early { naming: Mutex::default(), masters, cache, session, classes, removals, writeback }
    }

    /// Records that `bytes` dirty bytes of the file no longer need a write-back. Must be called
    /// without locks.
    fn not_dirty(&self, inode: Option<&Arc<Inode>>, bytes: usize) {
        if let Some(inode) = inode.filter(|_| bytes > 0) {
            self.cache.dirty.changed(bytes, 0);
            self.cache.dirty.remove(inode);
            inode.changed.notify_waiters();
        }
    }

    /// Whether another mount may have cached a name in this directory that leads to `file`. That
    /// mount would go on using the file until the masters apply the removal, so the client must not
    /// answer the removal early.
    fn is_known_elsewhere(&self, dir: &InodeState, file: Option<&InodeState>, now: Mono) -> bool {
        // No other mount has looked up a file that this mount has held since making it: that would
        // have recalled it.
        let is_unseen = file.is_some_and(|file| file.is_held_since_made(now));
        !is_unseen && dir.may_be_cached_elsewhere(now)
    }

    fn when(&self) -> When {
        let now = seam::now();
        let at_ns = self.masters.clock.now_ns();
        let rules = self.session.rules().max(Feature::Leases.since());
        let moment = Moment::new(at_ns, at_ns, rules);
        When { now, at_ns, moment, valid: self.cache.valid_after_lease(now) }
    }
}

/// The inodes that an operation changes.
fn changes<'a>(inodes: impl IntoIterator<Item = &'a Arc<Inode>>) -> Changes {
    let mut changes = Changes::default();
    inodes.into_iter().for_each(|inode| changes.add(inode.clone()));
    changes
}
