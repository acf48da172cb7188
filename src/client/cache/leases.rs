//! Exclusive leases: the inodes that this mount holds. Until it gives an inode back, no other mount
//! can use or change it, so what the client has cached of the inode is valid without a time to
//! live.
//!
//! The masters end the session of a silent client after 10 s at the earliest, and with it the
//! client's leases. So the client relies on its leases only for [`RELIED_ON`] after it has sent a
//! call that the leader has answered.
//!
//! A mount holds the inodes that it creates. It also requests the lease of a directory whose
//! entries it changes twice within a second. `ops::return_leases` ends recalled and idle leases.

use super::inode::Inode;
use super::truncated_tail::APPLIED_AFTER;
use super::validity::Reliance;
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::seam::{Mono, Mutex};
use mooseng_core::{debug_invariant, guard, shrunk};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The client relies on its leases for this long after it has sent a call that the leader has
/// answered.
const RELIED_ON: Duration = Duration::from_secs(2);
/// If this mount changes the entries of a directory twice within this time, the client requests its
/// lease.
const CHANGES_WITHIN: Duration = Duration::from_secs(1);
/// Backoff: after another mount has wanted a directory, the client does not request its lease for
/// this long. The time doubles with each further conflict, up to [`YIELDED_MAX`].
const YIELDED_MIN: Duration = Duration::from_secs(2);
const YIELDED_MAX: Duration = Duration::from_secs(60);
/// Under shares the client sees from the notices whether other mounts change an inode. After a
/// recall by a mere reader it requests the lease again after this time. The time doubles while
/// leases are recalled sooner than that, up to [`YIELDED_MIN`], and halves otherwise.
const LENT_MIN: Duration = Duration::from_millis(10);
/// If two changes of a directory within this time have had to tell other mounts, one of these is
/// reading it. The client then requests no lease for as long: the reader would recall it at once,
/// and lose all its cached names.
const WATCHED_FOR: Duration = APPLIED_AFTER;
/// The client prunes old entries of [`LeaseBackoff`] only if there are more than this many.
const BACKOFF_PRUNED_ABOVE: usize = 1024;

/// What all leases of one session have in common.
#[derive(Debug, Default)]
pub struct Lease {
    /// The session.
    pub session: NthSession,
    relied: Reliance,
    /// Whether the masters have room for operations that are answered early.
    has_space: AtomicBool,
    /// Whether the masters have said that they lack room.
    full: AtomicBool,
    /// The other mounts know all changes up to the batch with this number.
    settled: AtomicU64,
    /// Whether removed files may go to the trash.
    pub has_trash: AtomicBool,
    /// What the session may answer early below quotas.
    pub allowances: super::allowances::Allowances,
}

impl Lease {
    fn new(session: NthSession) -> Lease {
        Lease { session, ..Lease::default() }
    }

    /// Whether the other mounts know the changes of the batch with this number.
    pub fn is_settled(&self, batch: u64) -> bool {
        batch <= self.settled.load(Ordering::Acquire)
    }

    /// The other mounts know all changes up to the batch with this number.
    pub fn settled(&self, batch: u64) {
        self.settled.fetch_max(batch, Ordering::AcqRel);
    }

    /// Until when the leases may be relied on.
    pub fn until(&self) -> Mono {
        self.relied.until()
    }

    /// Whether the masters have room for operations that are answered early.
    pub fn has_space(&self) -> bool {
        self.has_space.load(Ordering::Relaxed)
    }

    /// Records whether the leader has reported enough free space for early answers.
    pub fn set_has_space(&self, has_space: bool) {
        self.has_space.store(has_space, Ordering::Relaxed);
        self.full.store(!has_space, Ordering::Relaxed);
    }

    /// Stops early answers until the leader has said again whether there is room, and which quotas
    /// apply.
    pub fn forget_space(&self) {
        self.has_space.store(false, Ordering::Relaxed);
    }

    /// Whether the uncommitted bytes of a file must be stored although it has lost its last name
    /// (invariant X6).
    pub fn stores_removed(&self, file: &super::file::FileData) -> bool {
        guard!(TRASH_LACKS_CLOSED_BYTES, self.has_trash.load(Ordering::Relaxed))
            && file.uncommitted.was_closed_early()
    }

    /// Whether the masters have reported a lack of space. Taking or giving back a lease then gains
    /// nothing, and uses up the remaining space because it changes a row.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// The leader has answered a call of this session that was sent at `asked`, so the session was
    /// alive then.
    pub fn renewed(&self, asked: Mono) {
        self.relied.renew(asked + RELIED_ON);
    }
}

/// The history from which the client decides whether to request the lease of a directory.
#[derive(Clone, Copy, Debug, Default)]
struct DirHistory {
    /// When this mount last changed a name in the directory.
    changed: Mono,
    /// The client does not ask before this time.
    not_before: Mono,
    /// Length of the latest backoff after another mount wanted the directory.
    yielded: Duration,
    /// When the client last requested the lease.
    asked: Mono,
    /// Length of the latest pause after a recall under shares.
    lent: Duration,
    /// When a change of the directory last had to tell other mounts.
    told: Mono,
}

#[derive(Debug, Default)]
struct LeaseBackoff {
    dirs: BTreeMap<InodeId, DirHistory>,
    pruned_above: usize,
}

impl LeaseBackoff {
    fn of(&mut self, dir: InodeId, now: Mono) -> &mut DirHistory {
        if self.dirs.len() > self.pruned_above.max(shrunk!(BACKOFF_PRUNED_ABOVE)) {
            self.dirs.retain(|_, history| {
                now.since(history.changed) < CHANGES_WITHIN
                    || now.since(history.not_before) < YIELDED_MAX
            });
            self.pruned_above = self.dirs.len() * 2;
        }
        self.dirs.entry(dir).or_default()
    }
}

/// Inodes that other mounts want.
#[derive(Debug, Default)]
struct Recalled {
    /// Those that are not given back yet.
    all: BTreeSet<InodeId>,
    /// Those of them that the client has not begun to give back.
    new: Vec<InodeId>,
}

/// All leases of a mount.
#[derive(Debug, Default)]
pub struct Leases {
    current: Mutex<Arc<Lease>>,
    /// The held inodes. These references keep them in the cache.
    held: Mutex<VecDeque<Arc<Inode>>>,
    /// Length of `held`.
    count: AtomicUsize,
    held_max: usize,
    /// The client prepares for a takeover, and requests no leases.
    pub is_leaving: AtomicBool,
    /// Held by [`Leases::sweep`], which must see all held inodes.
    sweeping: Mutex<()>,
    backoff: Mutex<LeaseBackoff>,
    recalled: Mutex<Recalled>,
    /// Notified when another mount wants an inode.
    wanted: Notify,
    /// Notified when the first inode is held.
    began: Notify,
}

impl Leases {
    /// No leases. The client holds at most `held_max` inodes.
    pub fn new(held_max: usize) -> Leases {
        Leases { held_max, ..Leases::default() }
    }

    // ---- sessions ----

    /// The leases of the current session.
    pub fn current(&self) -> Arc<Lease> {
        self.current.lock().clone()
    }

    /// Begins the leases of a new session. `asked` is when the client sent the request that opened
    /// it.
    pub fn begin_session(&self, session: NthSession, asked: Mono) {
        debug_invariant!(self.current().session <= session, "an earlier session begins again");
        let lease = Lease::new(session);
        lease.renewed(asked);
        *self.current.lock() = Arc::new(lease);
    }

    /// The session is over, and no lease of it may be relied on any more.
    pub fn end_session(&self) {
        self.current().relied.end();
        *self.recalled.lock() = Recalled::default();
    }

    // ---- held inodes ----

    /// Whether the client may request more leases.
    pub fn may_grow(&self) -> bool {
        self.count.load(Ordering::Relaxed) < self.held_max
            && !self.is_leaving.load(Ordering::Relaxed)
            && !self.current.lock().is_full()
    }

    /// Whether the client holds more than half of the inodes that it may hold.
    pub fn is_crowded(&self) -> bool {
        self.count.load(Ordering::Relaxed) > self.held_max / 2
    }

    /// Whether the client holds any inode.
    pub fn any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// The client holds this inode from now on.
    pub fn add(&self, inode: Arc<Inode>) {
        self.held.lock().push_back(inode);
        if self.count.fetch_add(1, Ordering::Relaxed) == 0 {
            self.began.notify_one();
        }
    }

    /// Returns when the client holds its first inode.
    pub async fn began(&self) {
        self.began.notified().await;
    }

    /// Calls `stays` for each held inode, and forgets those for which it returns false. The caller
    /// must not have locked an inode.
    pub fn sweep(&self, mut stays: impl FnMut(&Arc<Inode>) -> bool) {
        let _alone = self.sweeping.lock();
        let mut all = std::mem::take(&mut *self.held.lock());
        let before = all.len();
        all.retain(&mut stays);
        self.count.fetch_sub(before - all.len(), Ordering::Relaxed);
        let mut held = self.held.lock();
        all.append(&mut held);
        *held = all;
    }

    // ---- inodes to ask for ----

    /// Whether another mount has changed an inode too lately for this one to request its lease.
    pub fn is_contended(noticed: Option<Mono>, now: Mono) -> bool {
        noticed.is_some_and(|at| now.since(at) < YIELDED_MIN)
    }

    /// Records that this mount changes a name in a directory that it does not hold. Returns whether
    /// to request the lease. A program that has just listed the directory (`listed`) will most
    /// likely change more, as `rm -r` does.
    pub fn wants(&self, dir: InodeId, listed: bool, now: Mono) -> bool {
        let mut backoff = self.backoff.lock();
        let history = backoff.of(dir, now);
        let again = history.changed > Mono(0) && now.since(history.changed) < CHANGES_WITHIN;
        history.changed = now;
        let asks = (again || listed) && now >= history.not_before;
        if asks {
            // Do not repeat the request while its answer is on the way.
            history.asked = now;
            history.not_before = now + CHANGES_WITHIN;
        }
        asks
    }

    /// Whether the client need not back off from the inode's lease. Records a request if so.
    pub fn may_request(&self, inode: InodeId, now: Mono) -> bool {
        self.wants(inode, true, now)
    }

    /// Whether the client has lately requested the inode's lease, or has had to give it back.
    pub fn backs_off(&self, inode: InodeId, now: Mono) -> bool {
        self.backoff.lock().dirs.get(&inode).is_some_and(|history| now < history.not_before)
    }

    /// Backs off from requesting the directory's lease, because another mount wants or holds it.
    pub fn yields(&self, dir: InodeId, now: Mono) {
        let mut backoff = self.backoff.lock();
        let history = backoff.of(dir, now);
        if now.since(history.not_before) > YIELDED_MAX {
            history.yielded = Duration::ZERO;
        }
        history.yielded = (history.yielded * 2).clamp(YIELDED_MIN, YIELDED_MAX);
        history.not_before = now + history.yielded;
    }

    /// [`Leases::yields`] for a recall under shares, which most likely comes from a reader.
    pub fn lends(&self, inode: InodeId, now: Mono) {
        let mut backoff = self.backoff.lock();
        let history = backoff.of(inode, now);
        let was_short = now.since(history.asked) < history.lent;
        let lent = if was_short { history.lent * 2 } else { history.lent / 2 };
        history.lent = lent.clamp(LENT_MIN, YIELDED_MIN);
        history.not_before = now + history.lent;
    }

    /// Records that a change of the directory has had to tell other mounts.
    pub fn told(&self, dir: InodeId, now: Mono) {
        let mut backoff = self.backoff.lock();
        let history = backoff.of(dir, now);
        if now.since(std::mem::replace(&mut history.told, now)) < WATCHED_FOR {
            history.not_before = history.not_before.max(now + WATCHED_FOR);
        }
    }

    /// Takes the directory for one that another mount is reading.
    pub fn pause(&self, dir: InodeId, now: Mono) {
        let mut backoff = self.backoff.lock();
        let history = backoff.of(dir, now);
        history.told = now;
        history.not_before = history.not_before.max(now + WATCHED_FOR);
    }

    /// Whether a change of the directory has had to tell other mounts a moment ago.
    pub fn is_watched(&self, dir: InodeId, now: Mono) -> bool {
        let told = self.backoff.lock().dirs.get(&dir).map(|history| history.told);
        told.is_some_and(|at| at > Mono(0) && now.since(at) < WATCHED_FOR)
    }

    // ---- recalls ----

    /// Records a recall of these inodes. The leader repeats the recall until the client has given
    /// them back.
    pub fn recall(&self, inodes: &[u64]) {
        if inodes.is_empty() {
            return;
        }
        let mut recalled = self.recalled.lock();
        for inode in inodes.iter().copied().map(InodeId) {
            if recalled.all.insert(inode) {
                recalled.new.push(inode);
            }
        }
        if !recalled.new.is_empty() {
            self.wanted.notify_one();
        }
    }

    /// Makes the client give back all held inodes.
    pub fn recall_all(&self) {
        let mut all = Vec::new();
        self.sweep(|inode| {
            all.push(inode.id.get());
            true
        });
        self.recall(&all);
    }

    /// Whether another mount wants the inode, and the masters have not taken it back yet.
    pub(super) fn is_wanted(&self, inode: InodeId) -> bool {
        self.recalled.lock().all.contains(&inode)
    }

    /// Whether other mounts want any inode that the masters have not taken back yet.
    pub fn any_wanted(&self) -> bool {
        !self.recalled.lock().all.is_empty()
    }

    /// Waits until other mounts want inodes. Returns each inode once until [`Leases::returned`] is
    /// called.
    pub async fn next_recalled(&self) -> Vec<InodeId> {
        loop {
            let new = std::mem::take(&mut self.recalled.lock().new);
            if !new.is_empty() {
                return new;
            }
            self.wanted.notified().await;
        }
    }

    /// The masters have taken these inodes back, or the client could not give them back. If the
    /// leader repeats the recall, the client tries again.
    pub fn returned(&self, inodes: &[u64]) {
        let mut recalled = self.recalled.lock();
        for inode in inodes {
            recalled.all.remove(&InodeId(*inode));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Cache;
    use crate::cache::extents::{ExtentMap, Source};
    use crate::cache::inode::{InodeState, Table};
    use crate::cache::pending::Changes;
    use crate::cache::validity::Fact;
    use crate::masters::query::Basis;
    use futures_util::FutureExt;
    use mooseng_core::limits::Limits;
    use mooseng_core::pb::{self, Attr, FileKind, OpResult, op};
    use mooseng_core::seam;

    const DIR: InodeId = InodeId(7);

    fn at(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    fn dir(inode: u64) -> Attr {
        let kind = FileKind::Directory.into();
        Attr { inode, kind, nlink: 2, change: 5, ..Attr::default() }
    }

    /// The caches and leases of a mount whose session has just begun.
    fn mount() -> (Cache, Leases) {
        let cache = Cache::new(Arc::new(Limits::tiny()));
        let leases = Leases::new(10);
        leases.begin_session(NthSession(1), seam::now());
        (cache, leases)
    }

    #[test]
    fn a_lease_needs_no_time_to_live_while_the_leader_answers() {
        let leases = Leases::new(10);
        leases.begin_session(NthSession(1), at(1_000));
        let mut state = InodeState::default();
        state.learn(&dir(9), at(1_500));
        state.begin_hold(&leases.current(), true, at(1_000));
        assert!(state.fresh(at(2_999)).is_some() && state.fresh(at(3_000)).is_none());
        leases.current().renewed(at(2_500));
        leases.current().renewed(at(2_000));
        assert!(state.fresh(at(4_499)).is_some(), "the latest answered call counts");
        assert_eq!(state.reasons(Fact::Attributes).until(), at(4_500));
        state.leave(at(4_000), at(4_200));
        assert!(state.fresh(at(4_100)).is_some() && state.fresh(at(4_200)).is_none());
    }

    #[test]
    fn an_ended_session_has_no_lease() {
        let leases = Leases::new(10);
        leases.begin_session(NthSession(1), at(1_000));
        let mut state = InodeState::default();
        state.learn(&Attr { inode: 9, change: 5, ..Attr::default() }, at(1_500));
        let lease = leases.current();
        state.begin_hold(&lease, true, at(1_000));
        leases.end_session();
        lease.renewed(at(2_000));
        assert!(!state.is_held(at(2_000)), "a late answer does not bring the lease back");
        assert!(state.fresh(at(2_000)).is_none());
    }

    /// The answer that grants the lease is lost, and the repeated answer arrives after the recall.
    #[test]
    fn the_client_does_not_rely_on_a_lease_that_others_want_already() {
        let (cache, leases) = mount();
        leases.recall(&[5]);
        for inode in [5, 6] {
            cache.held(&op::Op::Hold(pb::HoldOp { inode }), &dir(inode), (true, 0), &leases);
        }
        let is_held = |id| cache.table.get(InodeId(id)).unwrap().lock().is_held(seam::now());
        assert!(!is_held(5) && is_held(6));
        cache.released(&[5, 6]);
        assert!(is_held(6), "the masters have taken back only what the client has given back");
    }

    #[test]
    fn an_old_file_is_in_a_held_directory_only_under_its_one_current_name() {
        let (cache, leases) = mount();
        let hold = |attr: &Attr| {
            cache.held(&op::Op::Hold(pb::HoldOp { inode: attr.inode }), attr, (false, 0), &leases);
        };
        let lease_as = |inode, nlink, found_as: &[u8], remembered: &'static str| {
            let file = Attr { kind: FileKind::Regular.into(), nlink, ..dir(inode) };
            let basis = Basis::timed(seam::now());
            cache.looked_up(DIR, found_as, Some(&dir(DIR.get())), Some(&file), basis);
            let cached = cache.table.get_or_new(InodeId(inode));
            cached.lock().name = Some((DIR, remembered.into()).into());
            hold(&file);
            cached.lock().is_only_in(DIR, seam::now())
        };

        assert!(!lease_as(10, 1, b"a", "a"), "other mounts can still change the directory");
        hold(&dir(DIR.get()));
        assert!(lease_as(11, 1, b"b", "b"));
        assert!(!lease_as(12, 2, b"c", "c"), "its other name may be anywhere");
        assert!(!lease_as(13, 1, b"d", "b"), "the remembered name leads to another file");
    }

    #[test]
    fn a_new_inode_is_not_held_if_the_masters_gave_no_lease() {
        let (cache, leases) = mount();
        let create = op::Op::Create(pb::CreateOp { inode: 5, hold: true, ..Default::default() });
        cache.held(&create, &dir(5), (false, 0), &leases);
        let is_held = |holds| {
            let result = OpResult { attr: Some(dir(5)), holds, ..OpResult::default() };
            cache.confirmed(&Changes::default(), &create, &result, Basis::timed(seam::now()));
            cache.table.get(InodeId(5)).unwrap().lock().has_hold()
        };
        assert!(is_held(true) && !is_held(false));
    }

    /// The masters may have ended the session, and other mounts may have changed the file since.
    #[test]
    fn content_is_not_kept_if_the_leader_has_not_answered_for_long() {
        for (answered, kept) in [(seam::now(), true), (Mono(0), false)] {
            let leases = Leases::new(10);
            leases.begin_session(NthSession(1), answered);
            let mut state = InodeState::default();
            let attr = |change| Attr { inode: 9, change, ..Attr::default() };
            state.learn(&attr(5), Mono(1));
            state.file().extents = ExtentMap::of_new_file(5);
            state.begin_hold(&leases.current(), true, seam::now());
            state.learn(&attr(6), Mono(1));
            assert_eq!(state.file().extents.is_complete(), kept);
        }
    }

    /// The answer to a query about the file overtakes the answer to a commit of this mount.
    #[test]
    fn own_commits_that_are_under_way_are_not_taken_for_renames() {
        let (cache, leases) = mount();
        let kind = FileKind::Regular.into();
        let attr = |change| Attr { inode: 9, kind, nlink: 2, size: 3, change, ..Attr::default() };
        let inode = cache.learn(&attr(1), Basis::timed(seam::now()));
        inode.lock().file().extents = ExtentMap::of_new_file(1);
        inode.lock().begin_hold(&leases.current(), true, seam::now());
        let source = Some(pb::extent::Source::Inline("new".into()));
        let extents = vec![pb::Extent { file_off: 0, len: 3, source }];
        let commit = op::Op::Commit(pb::CommitOp { inode: 9, extents, ..Default::default() });
        let changes = cache.begun(&commit);
        cache.learn(&attr(2), Basis::timed(seam::now()));
        let result = OpResult { attr: Some(attr(2)), ..OpResult::default() };
        cache.applied(&commit, &result, Basis::timed(seam::now()));
        cache.ended(&changes);
        let found = inode.lock().file().extents.lookup(0, 3);
        assert_eq!(found, [(0, 3, Some(Source::Inline("new".into())))]);
    }

    #[test]
    fn a_directory_is_wanted_at_the_second_change_within_a_second() {
        let leases = Leases::new(10);
        let wanted = |times: &[u64]| -> Vec<bool> {
            times.iter().map(|ms| leases.wants(DIR, false, at(*ms))).collect()
        };
        assert_eq!(wanted(&[1_000, 2_500, 3_000, 3_100]), [false, false, true, false]);
        leases.yields(DIR, at(4_000));
        assert_eq!(wanted(&[5_000, 5_900, 6_100]), [false, false, true]);
        leases.yields(DIR, at(7_000));
        assert_eq!(wanted(&[10_000, 10_900, 11_100]), [false, false, true], "twice as long");
        leases.yields(DIR, at(200_000));
        assert_eq!(wanted(&[201_000, 201_900, 202_100]), [false, false, true], "long after that");
    }

    #[test]
    fn a_recall_is_taken_once_until_the_inode_is_given_back() {
        let leases = Leases::new(10);
        leases.recall(&[5, 6]);
        leases.recall(&[5, 6, 7]);
        let next = || leases.next_recalled().now_or_never();
        assert_eq!(next(), Some(vec![InodeId(5), InodeId(6), InodeId(7)]));
        leases.recall(&[5, 6]);
        assert_eq!(next(), None);
        leases.returned(&[5]);
        leases.recall(&[5, 6]);
        assert_eq!(next(), Some(vec![InodeId(5)]), "the masters still have the lease");
    }

    #[test]
    fn held_inodes_are_bounded_and_stay_cached() {
        let table = Table::new(4);
        let leases = Leases::new(2);
        for id in [1, 2] {
            assert!(leases.may_grow());
            leases.add(table.get_or_new(InodeId(id)));
        }
        assert!(!leases.may_grow() && !Leases::new(0).may_grow());
        (100..200).for_each(|id| drop(table.get_or_new(InodeId(id))));
        assert!(table.get(InodeId(1)).is_some() && table.get(InodeId(2)).is_some());
        leases.sweep(|inode| inode.id != InodeId(1));
        assert!(leases.may_grow() && leases.any());
        leases.current().set_has_space(false);
        assert!(!leases.may_grow(), "the masters' disks are nearly full");
        (200..300).for_each(|id| drop(table.get_or_new(InodeId(id))));
        assert!(table.get(InodeId(1)).is_none() && table.get(InodeId(2)).is_some());
    }
}
