//! Takes back what the kernel has cached under shares (invariant S4).
//!
//! Attributes go at once. A name goes only under the lock of its directory, which a system call may
//! hold while it waits for another mount, and that mount may wait for this one. So the client
//! acknowledges the notice before such a name is gone, and meanwhile fails the first attempt to
//! open or change the name's inode. The kernel then looks the path up anew. If that inode is a
//! directory or symbolic link, the same holds for all paths.
//!
//! When the shares lapse, the kernel must drop all names, and no other mount waits for that. So all
//! paths are in doubt until it is done, however long that takes.
//!
//! The kernel applies an answer only when the thread that asked runs again, which may be after a
//! revocation. The thread holds the directory's lock until it has added a new inode, and the kernel
//! ignores late attributes of an inode that it has. A name that was dropped stays so, but an
//! expired one would be renewed: so names expire only when the kernel has applied them
//! ([`super::unapplied`]).

use super::promises::{Name, Promise, Promises};
use super::unapplied::Unapplied;
use super::view::{CachedName, KernelView};
use super::{KernelCache, NameChange};
use crate::cache::shares::{Revoke, Revoked};
use crate::cache::truncated_tail::APPLIED_AFTER;
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind, Notice};
use mooseng_core::seam::{self, Mono, Mutex, MutexGuard, now};
use mooseng_core::{guard, mark};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// While the kernel drops names, the client checks this often whether a request keeps their
/// directory locked.
const CHECKED_EVERY: Duration = Duration::from_millis(2);
/// A lookup that is younger than this does not delay the expiry of a former name. Lookups share the
/// directory's lock, so in a busy directory one of them is always under way.
const LOOKUP_ENDS_WITHIN: Duration = Duration::from_millis(100);
/// Longest wait for the lock of one directory before the notice is acknowledged.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(500);
/// A call that has passed a name just before its drop reaches the mount within this time, not
/// counting its waits for the mount's answers.
const PATH_USED_WITHIN: Duration = Duration::from_secs(2);
/// Stands among the doubtful inodes for all paths. No inode has this number.
const ALL_PATHS: InodeId = InodeId(0);

/// The promises of one mount, and the means to take them back.
pub(super) struct Revoker {
    pub promises: Mutex<Promises>,
    pub unapplied: Unapplied,
    /// Whether the kernel can expire a name without detaching what is mounted below it.
    pub can_expire: AtomicBool,
    cache: Arc<dyn KernelCache>,
    view: Arc<KernelView>,
    /// Requests under way for which the kernel has locked a directory.
    locks: Mutex<Vec<DirLock>>,
    /// Inodes that the kernel may reach by a name that is gone, each with its number of [`Doubt`]s
    /// and the end of the last.
    doubtful: Mutex<BTreeMap<InodeId, (u32, Mono)>>,
    /// Length of `doubtful`, which is nearly always 0. Requests read it without taking the lock.
    doubts: AtomicUsize,
    /// Number of revocations of all names that are under way.
    sweeps: AtomicUsize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct DirLock {
    dir: InodeId,
    since: Mono,
    /// The request changes the directory, so no other one uses it meanwhile.
    exclusive: bool,
}

/// A request for which the kernel has locked a directory. It ends when this is dropped.
pub(super) struct Locked<'a>(&'a Revoker, DirLock);

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        let mut locks = self.0.locks.lock();
        locks.iter().position(|lock| *lock == self.1).map(|at| locks.swap_remove(at));
    }
}

/// These inodes are doubtful until a moment after this is dropped, because a call that has just
/// passed their names has yet to reach the mount.
pub(super) struct Doubt(Arc<Revoker>, Vec<InodeId>);

impl Doubt {
    fn new(revoker: &Arc<Revoker>, inodes: Vec<InodeId>) -> Doubt {
        let mut doubtful = revoker.doubtful.lock();
        inodes.iter().for_each(|ino| doubtful.entry(*ino).or_default().0 += 1);
        revoker.doubts.store(doubtful.len(), Ordering::Release);
        Doubt(revoker.clone(), inodes)
    }
}

impl Drop for Doubt {
    fn drop(&mut self) {
        let mut doubtful = self.0.doubtful.lock();
        for ino in &self.1 {
            let margin = if *ino == ALL_PATHS { PATH_USED_WITHIN } else { APPLIED_AFTER };
            doubtful
                .entry(*ino)
                .and_modify(|(count, until)| (*count, *until) = (*count - 1, now() + margin));
        }
    }
}

/// A request that has begun while all paths were in doubt.
pub(super) struct Wait<'a> {
    revoker: &'a Arc<Revoker>,
    since: Mono,
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        if now().since(self.since) > PATH_USED_WITHIN / 2 {
            drop(Doubt::new(self.revoker, vec![ALL_PATHS]));
        }
    }
}

/// What one revocation does under the lock of one directory.
#[derive(Default)]
struct InDir {
    names: Vec<(Bytes, NameChange)>,
    /// Those of them that are gone, each with its inode.
    gone: Vec<(Bytes, InodeId)>,
    /// The inodes of these names, and [`ALL_PATHS`] if paths lead on through one.
    named: Vec<InodeId>,
    /// Inodes that the kernel may be about to add from an answer about this directory.
    young: Vec<InodeId>,
    /// When the names that the kernel cannot expire have run out.
    not_before: Mono,
    /// When the kernel got the latest of the names that it must expire.
    answered: Mono,
}

/// One revocation.
#[derive(Default)]
struct Plan {
    number: u64,
    attrs: Vec<InodeId>,
    dirs: BTreeMap<InodeId, InDir>,
    /// The inodes that are doubtful from its beginning to its end.
    doubtful: Vec<InodeId>,
    /// Whether it takes all promises back.
    is_sweep: bool,
}

impl Plan {
    fn attributes(&mut self, ino: InodeId, promise: &mut Promise, now: Mono) {
        promise.revoked_by = self.number;
        if now < promise.until {
            self.attrs.push(ino);
        }
        if guard!(
            NOTICE_OVERTAKES_LOOKUP,
            now < promise.at + APPLIED_AFTER && promise.other.get() != 0
        ) {
            self.dirs.entry(promise.other).or_default().young.push(ino);
        }
    }

    /// `change` is `None` for a name that must run out by itself.
    fn name(&mut self, (dir, name): &Name, promise: &mut Promise, change: Option<NameChange>) {
        if promise.until <= now() {
            return;
        }
        promise.revoked_by = self.number;
        let dir = self.dirs.entry(*dir).or_default();
        match change {
            Some(NameChange::Gone) => dir.gone.push((name.clone(), promise.other)),
            Some(NameChange::Expired) => dir.answered = dir.answered.max(promise.at),
            None => dir.not_before = dir.not_before.max(promise.until),
        }
        dir.names.extend(change.map(|change| (name.clone(), change)));
        dir.named.push(promise.other);
        dir.named.extend(promise.leads_on.then_some(ALL_PATHS));
    }

    fn notice(&mut self, promises: &mut Promises, notice: &Notice, expiry: Option<NameChange>) {
        let ino = InodeId(notice.inode);
        promises
            .attrs
            .get_mut(&ino)
            .into_iter()
            .for_each(|promise| self.attributes(ino, promise, now()));
        let name = (InodeId(notice.parent), notice.name.clone());
        if let Some(promise) = promises.names.get_mut(&name) {
            self.name(&name, promise, Some(NameChange::Gone));
        }
        if notice.held {
            let inside = (ino, Bytes::new())..(InodeId(ino.get() + 1), Bytes::new());
            promises
                .names
                .range_mut(inside)
                .for_each(|(name, promise)| self.name(name, promise, expiry));
        }
    }
}

impl Revoker {
    pub fn new(cache: Arc<dyn KernelCache>, view: Arc<KernelView>) -> Revoker {
        let (promises, locks, doubtful) = Default::default();
        let (can_expire, doubts, sweeps, unapplied) = Default::default();
        Revoker { promises, unapplied, can_expire, cache, view, locks, doubtful, doubts, sweeps }
    }

    /// The promises, all in their maps.
    pub fn entered(&self) -> MutexGuard<'_, Promises> {
        let mut promises = self.promises.lock();
        promises.enter_recent();
        promises
    }

    /// Must be called for each request that may wait while the kernel has locked this directory.
    pub fn lock(&self, dir: InodeId, exclusive: bool) -> Locked<'_> {
        let lock = DirLock { dir, since: now(), exclusive };
        self.locks.lock().push(lock);
        Locked(self, lock)
    }

    /// Whether the kernel may have reached the inode by a name that is gone.
    pub fn is_doubtful(&self, ino: InodeId) -> bool {
        if self.doubts.load(Ordering::Acquire) == 0 {
            return false;
        }
        let mut doubtful = self.doubtful.lock();
        let now = now();
        let lasts = |(count, until): &(u32, Mono)| *count > 0 || now < *until;
        if doubtful.first_key_value().is_some_and(|(_, doubt)| !lasts(doubt)) {
            doubtful.retain(|_, doubt| lasts(doubt));
            self.doubts.store(doubtful.len(), Ordering::Release);
        }
        doubtful.get(&ino).is_some_and(lasts)
    }

    /// Whether any path may lead through a name that is gone.
    pub fn doubts_all_paths(&self) -> bool {
        self.is_doubtful(ALL_PATHS)
    }

    /// Must be called for a request that may wait between a call's use of a name and its open. Only
    /// a wait for the masters prolongs the doubt about all paths, or each request would.
    pub fn keep_doubt(self: &Arc<Revoker>, ino: InodeId) -> (Option<Doubt>, Option<Wait<'_>>) {
        let wait = self.doubts_all_paths().then(|| Wait { revoker: self, since: now() });
        (self.is_doubtful(ino).then(|| Doubt::new(self, vec![ino])), wait)
    }

    /// Whether the kernel may have cached any name under a share.
    pub fn has_names(&self) -> bool {
        let now = now();
        self.entered().names.values().any(|promise| now < promise.until)
    }

    /// Whether the kernel relies on no promise.
    pub fn is_clear(&self) -> bool {
        let promises = self.entered();
        let now = now();
        let is_over = |(ino, (count, until)): (&InodeId, &(u32, Mono))| {
            *count == 0 && (*until <= now || *ino == ALL_PATHS)
        };
        promises.attrs.values().chain(promises.names.values()).all(|promise| promise.until <= now)
            && self.doubtful.lock().iter().all(is_over)
    }

    /// The names in a directory that a revocation of all names has not reached yet.
    fn backlog_in(&self, dir: InodeId) -> Vec<(Bytes, u64)> {
        if self.sweeps.load(Ordering::Acquire) == 0 || self.expiry().is_none() {
            return Vec::new();
        }
        let inside = (dir, Bytes::new())..(InodeId(dir.get() + 1), Bytes::new());
        let promises = self.entered();
        let revoked = promises.names.range(inside).filter(|(_, promise)| promise.revoked_by != 0);
        revoked.map(|((_, name), promise)| (name.clone(), promise.revoked_by)).collect()
    }

    /// Whether this is a directory with such names. The kernel must then ask for its attributes
    /// before it uses one, which calls [`Revoker::catch_up_in`].
    pub fn is_behind_in(&self, attr: &Attr) -> bool {
        attr.kind() == FileKind::Directory && !self.backlog_in(InodeId(attr.inode)).is_empty()
    }

    /// Expires these names now, so that stat(2) need not wait for the other directories. The wait
    /// is bounded, because the request may hold the directory's lock.
    pub async fn catch_up_in(self: &Arc<Revoker>, dir: InodeId) {
        let backlog = self.backlog_in(dir);
        if backlog.is_empty() {
            return;
        }
        let me = self.clone();
        let task = seam::spawn(async move {
            let names = backlog.iter().map(|(name, _)| (name.clone(), NameChange::Expired));
            me.drop_names(dir, names.collect()).await;
            backlog.into_iter().for_each(|(name, number)| me.forget(number, &[], [(dir, name)]));
        });
        _ = Box::pin(tokio::time::timeout(APPLIED_AFTER, task)).await;
    }

    /// For how long the oldest request under way has kept a directory locked.
    pub fn longest_lock(&self) -> Duration {
        self.locks.lock().iter().map(|lock| now().since(lock.since)).max().unwrap_or_default()
    }

    /// Whether an answer that the kernel has yet to apply may renew a name after its expiry.
    pub fn may_be_renewed(&self, cached: &CachedName) -> bool {
        self.expiry().is_some() && self.is_unapplied(cached.times.answered)
    }

    /// Has the kernel drop a name, with all that is mounted below it.
    pub async fn drop_name(&self, (dir, name): &Name) {
        let names = vec![(name.clone(), NameChange::Gone)];
        self.drop_names_beside(*dir, names, LOOKUP_ENDS_WITHIN).await;
    }

    /// Expires one name, whether or not it has a promise. A kernel without expiry can only drop it with
    /// all that is mounted below, and does so if it `is_gone`. Returns whether the kernel was told.
    pub async fn expire(&self, cached: &CachedName, is_gone: bool) -> bool {
        let drops = guard!(OLD_KERNEL_KEEPS_FORMER_NAME, is_gone);
        let change = self.expiry().or(drops.then_some(NameChange::Gone));
        if change == Some(NameChange::Expired) {
            self.await_applied(cached.times.answered).await;
        }

        let (dir, name) = &cached.name;
        let names = Vec::from_iter(change.map(|change| (name.clone(), change)));
        self.drop_names_beside(*dir, names, LOOKUP_ENDS_WITHIN).await;
        change.is_some() || is_gone
    }

    /// Expires names in a directory that may still be right. With a kernel that cannot expire names,
    /// this covers only those that have run out: the directory's lock proves that no call holds them.
    pub async fn expire_in(&self, dir: InodeId, mut names: Vec<CachedName>) {
        let mut changes = Vec::new();
        if let Some(change) = self.expiry() {
            let answered = names.iter().map(|cached| cached.times.answered).max();
            self.await_applied(answered.unwrap_or_default()).await;
            changes.extend(names.iter().map(|cached| (cached.name.1.clone(), change)));
        } else {
            names.retain(|cached| cached.times.usable_until < now());
        }

        if !names.is_empty() {
            self.drop_names_beside(dir, changes, LOOKUP_ENDS_WITHIN).await;
            names.iter().for_each(|cached| self.view.has_expired(cached));
        }
    }

    /// Whether a request keeps this directory locked for so long that no expiry is possible now.
    pub fn is_blocked(&self, dir: InodeId) -> bool {
        self.is_locked(dir, |lock| now().since(lock.since) >= LOOKUP_ENDS_WITHIN)
    }

    /// Waits until the kernel has applied the names that it got until this time.
    async fn await_applied(&self, answered: Mono) {
        while self.is_unapplied(answered) {
            tokio::time::sleep(CHECKED_EVERY).await;
        }
    }

    fn is_unapplied(&self, answered: Mono) -> bool {
        guard!(LATE_ANSWER_RENEWS_NAME, now() < answered + APPLIED_AFTER)
            && self.unapplied.any(answered, now())
    }

    async fn drop_names(&self, dir: InodeId, names: Vec<(Bytes, NameChange)>) {
        self.drop_names_beside(dir, names, CHECKED_EVERY).await;
    }

    /// Drops names once no lookup in their directory is as old as `lookup_age`.
    async fn drop_names_beside(
        &self,
        dir: InodeId,
        names: Vec<(Bytes, NameChange)>,
        lookup_age: Duration,
    ) {
        // A thread that waits for the lock cannot be killed, and would keep this process from ending.
        let is_slow = |lock: &DirLock| {
            now().since(lock.since) >= if lock.exclusive { CHECKED_EVERY } else { lookup_age }
        };
        while self.is_locked(dir, is_slow) {
            tokio::time::sleep(CHECKED_EVERY).await;
        }
        self.cache.drop_names(dir, names).await;
    }

    /// `None` if the kernel cannot expire names.
    pub fn expiry(&self) -> Option<NameChange> {
        self.can_expire.load(Ordering::Relaxed).then_some(NameChange::Expired)
    }

    /// Takes back names that may be wrong.
    pub fn doubt(self: &Arc<Revoker>, names: &[Name]) {
        if names.is_empty() {
            return;
        }
        self.carry_out(|plan, promises| {
            for name in names {
                let Some(promise) = promises.names.get_mut(name) else { continue };
                plan.name(name, promise, self.expiry());
            }
            plan.doubtful = plan.dirs.values().flat_map(|dir| &dir.named).copied().collect();
        });
    }

    /// Drops the attributes that `fill` plans. Returns the work that needs locks of directories.
    fn carry_out(
        self: &Arc<Revoker>,
        fill: impl FnOnce(&mut Plan, &mut Promises),
    ) -> Option<BoxFuture<'static, ()>> {
        let mut promises = self.entered();
        promises.revocations += 1;
        let mut plan = Plan { number: promises.revocations, ..Plan::default() };
        fill(&mut plan, &mut promises);
        drop(promises);
        let Plan { number, attrs, dirs, doubtful, is_sweep } = plan;
        let me = self.clone();
        // A thread that serves the kernel must not spend long here.
        if dirs.is_empty() && attrs.len() <= 64 {
            self.drop_attributes(&attrs);
            self.forget(number, &attrs, []);
            return None;
        }
        let doubt = Doubt::new(self, doubtful);
        self.sweeps.fetch_add(is_sweep.into(), Ordering::AcqRel);
        // The task keeps both counts right even if the caller drops its wait.
        let task = seam::spawn(async move {
            for some in attrs.chunks(256) {
                me.drop_attributes(some);
                tokio::task::yield_now().await;
            }
            for (dir, work) in dirs {
                me.in_directory(number, dir, work).await;
            }
            me.forget(number, &attrs, []);
            me.sweeps.fetch_sub(is_sweep.into(), Ordering::AcqRel);
            drop(doubt);
        });
        Some(task.map(drop).boxed())
    }

    fn drop_attributes(&self, inodes: &[InodeId]) {
        let inodes = inodes.iter().filter(|ino| **ino != ALL_PATHS);
        inodes.for_each(|ino| self.cache.drop_attributes(*ino));
    }

    /// Forgets the promises that the revocation with this number has taken back, unless they were
    /// made again.
    fn forget(&self, number: u64, attrs: &[InodeId], names: impl IntoIterator<Item = Name>) {
        let mut promises = self.entered();
        for ino in attrs {
            if promises.attrs.get(ino).is_some_and(|promise| promise.revoked_by == number) {
                promises.attrs.remove(ino);
            }
        }
        for name in names {
            if promises.names.get(&name).is_some_and(|promise| promise.revoked_by == number) {
                promises.names.remove(&name);
            }
        }
    }

    fn is_locked(&self, dir: InodeId, by: impl Fn(&DirLock) -> bool) -> bool {
        self.locks.lock().iter().any(|lock| lock.dir == dir && by(lock))
    }

    /// Does the work in one directory. If its lock is not to be had soon, the work goes on after
    /// this has returned.
    async fn in_directory(self: &Arc<Revoker>, number: u64, dir: InodeId, work: InDir) {
        let InDir { names, gone, named, young, not_before, answered } = work;
        if now() < not_before {
            tokio::time::sleep(now().until(not_before)).await;
        }
        self.await_applied(answered).await;
        if names.is_empty() && young.is_empty() {
            return;
        }
        let me = self.clone();
        let added = young.clone();
        let mut task = seam::spawn(async move {
            let gone = gone.into_iter().filter_map(|(name, ino)| me.view.cached(ino, &(dir, name)));
            let gone = Vec::from_iter(gone);
            me.drop_names(dir, names.clone()).await;
            gone.iter().for_each(|cached| me.view.has_expired(cached));
            me.drop_attributes(&added);
            me.forget(number, &[], names.into_iter().map(|(name, _)| (dir, name)));
        });
        let until = now() + LOCK_WAIT_MAX;
        while tokio::time::timeout(CHECKED_EVERY, &mut task).await.is_err() {
            let is_stuck = self
                .is_locked(dir, |lock| lock.exclusive && now().since(lock.since) >= CHECKED_EVERY);
            if now() < until && !guard!(NOTICE_WAITS_FOR_LOCKED_DIR, is_stuck) {
                continue;
            }
            mark!("notice acknowledged while a directory is locked");
            let doubt = Doubt::new(self, named);
            self.drop_attributes(&young);
            self.drop_attributes(&doubt.1);
            seam::spawn(async move {
                let _ = task.await;
                drop(doubt);
            });
            return;
        }
    }
}

impl Revoke for Revoker {
    fn revoke(self: Arc<Self>, what: Revoked<'_>) -> Option<BoxFuture<'static, ()>> {
        let expiry = self.expiry();
        self.carry_out(|plan, promises| match what {
            Revoked::Changed(notices) => {
                notices.iter().for_each(|notice| plan.notice(promises, notice, expiry));
            }
            Revoked::All => {
                let now = now();
                promises
                    .attrs
                    .iter_mut()
                    .for_each(|(ino, promise)| plan.attributes(*ino, promise, now));
                promises
                    .names
                    .iter_mut()
                    .for_each(|(name, promise)| plan.name(name, promise, expiry));
                plan.is_sweep = true;
                let has_names = plan.dirs.values().any(|dir| !dir.named.is_empty());
                plan.doubtful.extend(has_names.then_some(ALL_PATHS));
                // Each path begins in a directory, whose attributes the kernel checks first.
                plan.attrs.sort_by_key(|ino| !plan.dirs.contains_key(ino));
            }
        })
    }
}
