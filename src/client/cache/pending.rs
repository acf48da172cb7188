//! Tracks this mount's pending operations: those that change an inode and that the masters have not
//! answered yet.
//!
//! The client has answered some of them early. The cached attributes already show their effect, so
//! attributes from the masters are stale until the masters have applied the last of these
//! operations. The client does not know the results of the other pending operations. While one of
//! those is under way, it cannot predict the result of a further operation on the same inodes.

use super::dirs::CachedName;
use super::file::Pin;
use super::inode::{Inode, InodeState};
use super::unsaved::Loss;
use super::{Cache, attrs_of};
use crate::cause::Cause;
use crate::masters::query::Basis;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::invariant;
use mooseng_core::pb::{Attr, OpResult, op};
use mooseng_core::posix::{Target, Touch, touched};
use mooseng_core::seam::{self, Mono};
use std::sync::Arc;

/// An operation changes at most this many inodes.
const INODES_MAX: usize = 4;

/// The pending operations of one inode.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ahead {
    /// Number of operations that were answered early.
    pub early: u32,
    /// Number of operations whose results the client does not know.
    pub unknown: u32,
    /// Position in the session's stream of the latest operation that was answered early.
    pub place: u64,
    /// Position of the operation that created the inode; 0 if that operation was not answered
    /// early.
    pub made: u64,
}

/// The cached inodes that an operation under way changes.
#[derive(Debug, Default)]
pub struct Changes {
    inodes: [Option<Arc<Inode>>; INODES_MAX],
    /// A file that was renamed before its data was committed. The client cannot tell how many
    /// commits come before the rename, so the cached attributes do not show the rename yet.
    pub unwritten: Option<Arc<Inode>>,
    /// The operation may also change a held inode that the client cannot identify, because it does
    /// not know where a name will lead.
    pub blind: bool,
    /// The operation requests a lease.
    asks_lease: bool,
}

impl Changes {
    /// Adds an inode.
    pub fn add(&mut self, inode: Arc<Inode>) {
        let free = self.inodes.iter_mut().find(|slot| slot.is_none());
        *free.expect("an operation changes four inodes at most") = Some(inode);
    }

    fn iter(&self) -> impl Iterator<Item = &Arc<Inode>> {
        self.inodes.iter().flatten()
    }
}

/// This mount's requests for leases of existing directories. Until the masters grant one, other
/// mounts can move that directory to any name.
#[derive(Debug, Default)]
pub struct LeaseRequests {
    under_way: u32,
    /// When the latest one ended.
    ended: Mono,
}

impl InodeState {
    /// Records an operation that was answered early and has this position in the stream.
    /// `predicted` tells whether the cached attributes show its effect. If not, the client fetches
    /// the attributes before it uses them again.
    pub fn answered_early(&mut self, place: u64, predicted: bool, now: Mono) {
        self.ahead.early += 1;
        self.ahead.place = place;
        self.use_hold(now);
        if !predicted {
            self.outdate();
        }
    }

    /// Compares the predicted attributes with `real`, which the masters returned for the last
    /// operation that was answered early. If they differ, the client invalidates its cache of the
    /// inode.
    fn compare(&mut self, real: &Attr) {
        let Some(expected) = self.attr.filter(|_| self.is_predicted()) else { return };
        // A master whose clock is behind may have set earlier times.
        let comparable = |attr: &Attr| (attr.change, attr.mode, attr.nlink, attr.uid, attr.gid);
        let same = comparable(&expected) == comparable(real);
        // The masters may have switched to newer rules. A mount must survive that, so only tests
        // and simulations panic.
        invariant!(same || cfg!(not(debug_assertions)), "{expected:?}, then {real:?}");
        if !same {
            tracing::error!(
                ?expected,
                ?real,
                "the masters' result differs from the one that this client already returned"
            );
            self.forget_all();
        }
    }

    /// Invalidates the cache of the inode. The client accepts the next attributes even with a lower
    /// change counter.
    fn forget_all(&mut self) {
        self.attr.iter_mut().for_each(|attr| attr.change = 0);
        self.forget();
        if let Some(dir) = &mut self.dir {
            dir.clear();
        }
        self.xattrs = None;
    }
}

impl Cache {
    /// Must be called before an operation is queued whose result is not known. Until
    /// [`Cache::ended`] is called, no operation on the same inodes is answered early.
    pub fn begun(&self, op: &op::Op) -> Changes {
        let mut changes =
            Changes { asks_lease: matches!(op, op::Op::Hold(_)), ..Changes::default() };
        if changes.asks_lease {
            self.lease_requests.lock().under_way += 1;
        }
        for (target, touch) in touched(op) {
            if matches!(touch, Touch::Uses | Touch::Creates) {
                continue;
            }
            // `touched` yields the directories first. Once they are marked, no early answer changes
            // their entries.
            let found = match target {
                Target::Inode(inode) => Some(inode),
                Target::Entry(dir, name) => {
                    let cached = self.names_of(dir, |names| names.find(name));
                    let cached = cached.unwrap_or(CachedName::Unknown);
                    changes.blind |=
                        cached == CachedName::Unknown || !self.shows_held_inodes(dir, &changes);
                    if let CachedName::Is(inode) = cached { Some(inode) } else { None }
                }
            };
            // An inode that is not cached yet may be held before this operation ends, by a request
            // that is under way.
            if let Some(inode) = found.map(|id| self.table.get_or_new(id)) {
                let mut state = inode.lock();
                state.ahead.unknown += 1;
                if touch == Touch::Name {
                    state.set_held_dir(None);
                }
                drop(state);
                changes.add(inode);
            }
        }
        changes
    }

    /// The position in the stream of the only operation that `op` must not overtake; `None` if it
    /// must not overtake any. Queued operations may wait for data (invariant B5). The seal of a
    /// chunk need not wait behind them, nor need the pin of a file, which other mounts could remove
    /// meanwhile.
    pub fn follows_only(&self, op: &op::Op) -> Option<u64> {
        match op {
            op::Op::SealOwn(_) => Some(0),
            op::Op::Pin(op) => {
                let inode = self.table.get(InodeId(op.inode))?;
                let state = inode.lock();
                // An unpin that waits in the stream would drop the new pin.
                let released =
                    state.file.as_ref().is_some_and(|file| file.opens.pin() == Pin::Released);
                (!released).then_some(state.ahead.made)
            }
            _ => None,
        }
    }

    /// Whether the cached names of `dir` show every held inode that the directory will have when
    /// the operation with these changes is applied. The names may be out of date in other respects,
    /// so their time to live does not matter.
    fn shows_held_inodes(&self, dir: InodeId, own: &Changes) -> bool {
        let Some(inode) = self.table.get(dir) else { return false };
        let state = inode.lock();
        // An earlier operation of this mount may create or move a held inode there.
        if state.ahead.unknown as usize > own.iter().filter(|own| own.id == dir).count() {
            return false;
        }
        if state.is_held(seam::now()) {
            return true;
        }
        // Only this mount can move a held directory, so names that are newer than all leases show
        // where each one is.
        let until = state.dir.as_ref().map_or(Mono(0), |names| names.valid().horizon);
        let requests = self.lease_requests.lock();
        requests.under_way == 0 && until >= self.until(requests.ended)
    }

    /// The operation has ended, and its result, if there is one, is in the caches.
    pub fn ended(&self, changes: &Changes) {
        changes.iter().for_each(|inode| inode.lock().ahead.unknown -= 1);
        if changes.asks_lease {
            let mut requests = self.lease_requests.lock();
            *requests = LeaseRequests { under_way: requests.under_way - 1, ended: seam::now() };
        }
    }

    /// The masters have applied an operation that was answered early. The client caches the
    /// returned attributes of each inode that has no further such operation pending.
    pub fn confirmed(&self, changes: &Changes, op: &op::Op, result: &OpResult, basis: Basis) {
        let attrs = [result.attr, result.parent, result.new_parent, result.victim];
        for inode in changes.iter() {
            let found = attrs.iter().flatten().find(|attr| attr.inode == inode.id.get());
            let mut state = inode.lock();
            state.ahead.early -= 1;
            match found {
                Some(attr) if state.ahead.early == 0 => state.compare(attr),
                // Another mount has removed the file, and the masters have deleted it.
                None => state.outdate(),
                _ => {}
            }
        }
        changes.unwritten.iter().for_each(|file| file.lock().ahead.unknown -= 1);
        // A query may have brought an inode into the cache since the operation was answered.
        for (attr, basis) in attrs_of(op, result, basis) {
            let cached = self.table.peek(InodeId(attr.inode));
            if cached.is_some_and(|inode| inode.lock().ahead.early == 0) {
                self.learn(attr, basis);
            }
        }
        if let op::Op::Create(op) = op
            && !result.holds
            && let Some(inode) = self.table.get(InodeId(op.inode))
        {
            // While a mount without lease support is connected, the masters grant leases only on
            // inodes that a session creates in directories that it holds (invariant G5).
            inode.lock().lose_hold();
        }
        self.pins_changed(op, result);
    }

    /// An operation that was answered early is lost: its session has ended, or the client has given
    /// it up. The next fsync of each of its inodes reports that, and so does the next rename of a
    /// file that has lost its content.
    pub fn broken(&self, changes: &Changes, op: &op::Op, cause: Loss) {
        self.keep_unsaved(op, changes.iter().chain(&changes.unwritten), cause);
        for inode in changes.iter() {
            let mut state = inode.lock();
            state.ahead.early -= 1;
            state.end_hold();
            state.forget_all();
            if let Some(file) = &mut state.file {
                if let op::Op::Commit(_) = op {
                    file.failures.lose(Errno::EIO);
                    file.failures.blame(Cause::ChangesLost);
                }
                // The lost operation may be the one that requested the pin.
                file.opens.lose_pin_request();
            }
            drop(state);
            self.losses.add(inode.id);
        }
        if let Some(inode) = &changes.unwritten {
            let mut state = inode.lock();
            state.ahead.unknown -= 1;
            state.end_hold();
            state.outdate();
            state.file().uncommitted.forget_rename();
            drop(state);
            inode.changed.notify_waiters();
            self.losses.add(inode.id);
        }
        self.dirty.untold.lock().changes += 1;
        self.dirty.lose();
    }
}

/// The rename that waits for the data which an operation commits (invariant B5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingRename {
    /// Its place in the stream.
    pub place: u64,
    /// This is the last commit that the rename waits for.
    pub is_last: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb;

    fn cache() -> Cache {
        Cache::new(Arc::new(mooseng_core::limits::Limits::production()))
    }

    fn create() -> op::Op {
        op::Op::Create(pb::CreateOp { parent: 7, inode: 8, name: "a".into(), ..Default::default() })
    }

    /// Caches that directory 7 lacked the name "a" at the time `asked`.
    fn found_absent(cache: &Cache, asked: Mono) {
        let dir = Attr { inode: 7, change: 1, ..Attr::default() };
        cache.looked_up(InodeId(7), b"a", Some(&dir), None, Basis::timed(asked));
    }

    /// Whether a removal of that name stops all early answers.
    fn removal_is_blind(cache: &Cache) -> bool {
        let changes =
            cache.begun(&op::Op::Rmdir(pb::RmdirOp { parent: 7, name: "a".into(), writer: 0 }));
        cache.ended(&changes);
        changes.blind
    }

    /// Regression: a new mount got the root's lease while its create
    /// was under way, and answered a chmod early with attributes that lacked the create.
    #[test]
    fn an_operation_under_way_marks_a_directory_that_is_not_cached_yet() {
        let cache = cache();
        let changes = cache.begun(&create());
        let unknown = || cache.table.get_or_new(InodeId(7)).lock().ahead.unknown;
        assert_eq!(unknown(), 1);
        cache.ended(&changes);
        assert_eq!(unknown(), 0);
    }

    /// Regression: a rename was queued behind the mkdir of its source, which the
    /// cache showed as absent. The mount got the lease of the new directory, and answered early
    /// with attributes that lacked the rename.
    #[test]
    fn a_name_is_not_known_behind_another_operation_on_its_directory() {
        let cache = cache();
        found_absent(&cache, seam::now());
        assert!(!removal_is_blind(&cache));
        let _under_way = cache.begun(&create());
        assert!(removal_is_blind(&cache));
    }

    /// Another mount may have moved the directory to that name just before the masters granted its
    /// lease.
    #[test]
    fn a_name_is_not_known_if_it_is_older_than_a_lease() {
        let cache = cache();
        found_absent(&cache, Mono(0));
        let request = cache.begun(&op::Op::Hold(pb::HoldOp { inode: 9 }));
        assert!(removal_is_blind(&cache));
        cache.ended(&request);
        assert!(removal_is_blind(&cache));
        found_absent(&cache, seam::now());
        assert!(!removal_is_blind(&cache));
    }
}
