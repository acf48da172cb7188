//! What the kernel may cache under shares, and for how long. The kernel does not ask again in that
//! time, so the client records each such promise, and [`super::revoking`] takes it back when a
//! notice comes.

use super::{Call, Frontend, export};
use crate::cache::truncated_tail::APPLIED_AFTER;
use crate::cache::validity::Fact;
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::posix::rights::is_searchable;
use mooseng_core::seam::{Mono, now};
use mooseng_core::{guard, mark, shrunk};
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long the kernel may cache what the mount shares. The kernel does so even while the mount's
/// process is stopped.
const SHARED_TTL: Duration = Duration::from_secs(300);
/// For this long after a notice of an inode, its names get no time to live, so that the next
/// notices need no lock of a directory.
const BUSY_FOR: Duration = Duration::from_secs(2);
/// Promises that have expired are removed only if there are more promises than this.
const PRUNED_ABOVE: usize = 1024;
/// Most promises that last long, because all must be taken back quickly when the shares lapse.
const LASTING_MAX: usize = 1 << 17;
/// Most promises that wait to be entered.
const RECENT_MAX: usize = 256;

/// A name in a directory.
pub(super) type Name = (InodeId, Bytes);

/// An answer with a time to live.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promise {
    /// Of a name: its inode. Of attributes: the directory of the last answer that brought them with
    /// a name.
    pub other: InodeId,
    /// When the last answer with a name was given.
    pub at: Mono,
    /// The kernel does not use the answer after this time.
    pub until: Mono,
    /// The number of the revocation that is taking it back; 0 if there is none.
    pub revoked_by: u64,
    /// Whether paths lead on through the name, because it is that of a directory or symbolic link.
    pub leads_on: bool,
}

/// The promises that the kernel may still rely on.
#[derive(Default)]
pub(super) struct Promises {
    pub attrs: BTreeMap<InodeId, Promise>,
    pub names: BTreeMap<Name, Promise>,
    /// Number of revocations so far.
    pub revocations: u64,
    /// Directories whose names get no time to live, each until this time.
    suspended: BTreeMap<InodeId, Mono>,
    pruned_above: usize,
    /// Promises that are not in the maps yet, and the bytes of their names in a row. Entering many
    /// at once takes a fraction of the time, because the maps are then in the processor's cache.
    recent: Vec<Recent>,
    recent_names: Vec<u8>,
}

/// A promise of attributes, and with a directory and a length also of a name.
struct Recent {
    ino: InodeId,
    name: Option<(InodeId, usize)>,
    at: Mono,
    ttl: Duration,
    leads_on: bool,
}

impl Promises {
    /// Whether there is room for promises that last long.
    fn has_room(&mut self, most: usize, now: Mono) -> bool {
        if self.recent.len() >= shrunk!(RECENT_MAX).min(most / 4) {
            self.enter_recent();
        }
        if self.attrs.len().max(self.names.len())
            > self.pruned_above.max(shrunk!(PRUNED_ABOVE).min(most / 2))
        {
            self.attrs.retain(|_, promise| now < promise.until);
            self.names.retain(|_, promise| now < promise.until);
            self.pruned_above = self.attrs.len().max(self.names.len()) * 3 / 2;
        }
        self.attrs.len().max(self.names.len()) + self.recent.len() < most
    }

    /// Lets the kernel cache no name in a directory until this time.
    pub fn suspend(&mut self, dir: InodeId, until: Mono) {
        self.suspended.retain(|_, until| now() < *until);
        let end = self.suspended.entry(dir).or_default();
        *end = until.max(*end);
    }

    fn add(&mut self, attr: &Attr, name: Option<(InodeId, &[u8])>, at: Mono, ttl: Duration) {
        self.recent_names.extend_from_slice(name.unwrap_or_default().1);
        let name = name.map(|(dir, name)| (dir, name.len()));
        let leads_on = matches!(attr.kind(), FileKind::Directory | FileKind::Symlink);
        self.recent.push(Recent { ino: InodeId(attr.inode), name, at, ttl, leads_on });
    }

    /// Must be called before the maps are read.
    pub fn enter_recent(&mut self) {
        let mut recent = take(&mut self.recent);
        let mut names = take(&mut self.recent_names);
        let mut left = &names[..];
        for promise in recent.drain(..) {
            let name =
                promise.name.map(|(dir, len)| (dir, left.split_off(..len).unwrap_or_default()));
            self.enter(&promise, name);
        }
        names.clear();
        self.recent = recent;
        self.recent_names = names;
    }

    fn enter(&mut self, promise: &Recent, name: Option<(InodeId, &[u8])>) {
        let Recent { ino, at: now, ttl, leads_on, .. } = *promise;
        let until = now + ttl + APPLIED_AFTER;
        let new = Promise { other: InodeId(0), at: Mono(0), until, revoked_by: 0, leads_on };
        let attrs = self.attrs.entry(ino).or_insert(new);
        attrs.until = attrs.until.max(until);
        attrs.revoked_by = 0;
        if let Some((dir, name)) = name {
            attrs.other = dir;
            attrs.at = now;
            let named = self.names.entry((dir, Bytes::copy_from_slice(name))).or_insert(new);
            *named = Promise { other: ino, at: now, until: named.until.max(until), ..new };
        }
    }
}

/// What the client's cache says of an answer at the moment when the kernel gets it.
enum Standing {
    /// The answer is out of date, or about to be.
    Stale,
    /// A share covers the answer until this time, unless the leader renews it.
    Shared(Mono),
    /// A share covers it, but this mount's pending changes may alter the attributes unseen by the
    /// kernel.
    Changing(Mono),
    /// No share covers it.
    Unshared,
}

impl Frontend {
    /// How long the kernel may cache these attributes, and with `name` also that name. Records the
    /// promise. With [`Fact::Rights`] the time is only for the name.
    pub(super) fn ttl_of(
        &self,
        call: Call,
        name: Option<(InodeId, &[u8])>,
        (attr, fact): (&Attr, Fact),
    ) -> Duration {
        let ino = InodeId(attr.inode);
        let dir = name.map(|(dir, _)| dir);
        let is_judged = |dir| {
            self.client.judges_each_lookup(dir) || self.callers.unnumbered.is_uncacheable(ino)
        };
        if dir.is_some_and(is_judged) || self.revoker.is_doubtful(ino) {
            return Duration::ZERO;
        }
        // An exchange of two cached names of one inode would not reach the mount (invariant S13).
        let has_moved = |name| {
            let may_move = !attr.has_hard_links() && !ino.is_past();
            may_move && !self.view.former_names(attr, name).is_empty()
        };
        let may_have_moved = dir.is_some_and(|dir| self.may_hold_unknown_name(dir, ino));
        if name.is_some_and(has_moved) || may_have_moved || self.revoker.is_behind_in(attr) {
            return Duration::ZERO;
        }
        if self.has_two_numbers([Some(ino), dir]) {
            return Duration::ZERO;
        }
        // Without expiry, names must run out by themselves. So must those that a squashed root may
        // not look up: the kernel lets root use the names that other users have brought into its
        // cache.
        let is_closed = |dir| {
            let is_open = || self.client.known_attr(dir).is_some_and(|attr| is_searchable(&attr));
            self.client.grant().squash && !is_open()
        };
        let lasts = dir
            .is_none_or(|dir| self.revoker.can_expire.load(Ordering::Relaxed) && !is_closed(dir));
        let lasts =
            lasts && !guard!(PROMISE_OUTLIVES_CRASH, self.outlives_crashes.load(Ordering::Relaxed));
        // A notice first invalidates the client's cache and then takes this lock, so it cannot miss
        // the promise.
        let mut promises = self.revoker.promises.lock();
        let now = now();
        if dir.and_then(|dir| promises.suspended.get(&dir)).is_some_and(|until| now < *until) {
            return Duration::ZERO;
        }
        let has_room =
            promises.has_room(self.client.limits.inodes_cached_max.min(LASTING_MAX), now);
        let ttl = match self.standing(name, (attr, fact), now) {
            Standing::Stale => return Duration::ZERO,
            Standing::Unshared => {
                let ttl = self.ttl.min(self.client.cache.timed_for(dir, ino));
                let is_cached = |name: &(_, _)| !ttl.is_zero() && !export::is_dots(name.1);
                let Some(name) = name.filter(is_cached) else { return ttl };
                drop(promises);
                if guard!(LATE_ANSWER_RENEWS_FORMER_NAME, true) {
                    self.revoker.unapplied.answers(call.caller.thread, now);
                }
                self.view.times(attr, name, ttl);
                return ttl;
            }
            _ if self.client.session.leases.is_leaving.load(Ordering::Relaxed) => {
                return Duration::ZERO;
            }
            // The notice about snapshots names no inode.
            Standing::Shared(_) if lasts && has_room && !ino.is_past() => SHARED_TTL,
            Standing::Shared(until) | Standing::Changing(until) => {
                self.ttl.min(Duration::from_secs(1)).min(now.until(until))
            }
        };
        promises.add(attr, name, now, ttl);
        if name.is_some() {
            self.revoker.unapplied.answers(call.caller.thread, now);
        }
        drop(promises);
        if let Some(name) = name.filter(|name| !export::is_dots(name.1)) {
            self.view.times(attr, name, ttl);
        }
        ttl
    }

    fn standing(
        &self,
        name: Option<(InodeId, &[u8])>,
        (attr, fact): (&Attr, Fact),
        now: Mono,
    ) -> Standing {
        let is_busy = |noticed: Option<Mono>| noticed.is_some_and(|at| now.since(at) < BUSY_FOR);
        let table = &self.client.cache.table;
        let ino = InodeId(attr.inode);
        let Some(inode) = table.peek(ino) else { return Standing::Stale };
        let state = inode.lock();
        // The size is an estimate, and a read must ask for the real one (invariant K3).
        if state.floats() {
            return Standing::Stale;
        }
        let mut until = state.reasons(fact).share;
        let is_changing = state.is_dirty() || state.ahead.early > 0;
        let is_newest = state.attr.is_some_and(|known| known.change == attr.change);
        let is_stale = (name.is_some() && is_busy(state.last_notice())) || !is_newest;
        if now < until && is_stale && fact == Fact::Attributes {
            return Standing::Stale;
        }
        drop(state);
        if let Some((dir, name)) = name {
            let Some(dir) = table.peek(dir) else { return Standing::Stale };
            let state = dir.lock();
            let Some(names) = &state.dir else { return Standing::Stale };
            let is_lasting = names.lasting.get(name, now) == Some(ino);
            until = until.min(if is_lasting {
                names.lasting.until()
            } else {
                state.reasons(Fact::Names).share
            });
            let is_right = is_lasting || names.hint(name) == Some(ino);
            // While both mounts change the directory, its lock would often keep a removed name from
            // going (invariant S4).
            let is_changed_here = || self.client.session.leases.is_watched(dir.id, now);
            let is_contended = (is_busy(state.last_notice()) && is_changed_here())
                || (state.is_busy_dir(now) && names.is_changed_here(now));
            if now < until && (!is_right || is_contended) {
                return Standing::Stale;
            }
        }
        match (now < until, is_changing) {
            (false, _) => Standing::Unshared,
            (true, false) => Standing::Shared(until),
            (true, true) => Standing::Changing(until),
        }
    }

    /// Must be called when a rename has succeeded. The kernel moves its cached name, with its time
    /// to live, and for an exchange also the other one.
    pub(super) fn carry_promises(&self, old: &Name, new: &Name, exchanges: bool) {
        let mut promises = self.revoker.entered();
        let now = now();
        let moved = [(promises.names.remove(old), new), (promises.names.remove(new), old)];
        let mut wrong = Vec::new();
        for (promise, to) in moved.into_iter().take(1 + usize::from(exchanges)) {
            let Some(promise) = promise.filter(|promise| now < promise.until) else { continue };
            let is_right = self.client.cache.table.get(to.0).is_some_and(|dir| {
                let state = dir.lock();
                let found = state.dir.as_ref().and_then(|names| names.hint(&to.1));
                now < state.reasons(Fact::Names).share && found == Some(promise.other)
            });
            if !is_right || promise.revoked_by != 0 {
                mark!("renamed name was out of date in the kernel");
                wrong.push(to.clone());
            }
            promises.names.insert(to.clone(), Promise { revoked_by: 0, ..promise });
        }
        drop(promises);
        self.revoker.doubt(&wrong);
    }
}
