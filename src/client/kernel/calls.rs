//! Chooses the errno of each failed request.
//!
//! For one system call of a program, the kernel may send several requests, for example one lookup
//! for each name of the path. If a request gets ESTALE, the kernel makes a second attempt: it
//! repeats the whole call once. The right errno depends on the system call and on the attempt
//! (`src/client/attempts.rs` has the rules). This module keeps track of both. Every error of the
//! client passes through it on its way to the kernel.

mod fresh_paths;
mod sources;
mod turns;
mod unnumbered;

use super::Frontend;
use super::promises::Name;
use super::requests::Request as Kind;
use crate::masters::caller::Caller;
use crate::{Actor, Attempt, Handle, Way};
use bytes::Bytes;
use fresh_paths::{FreshPaths, Walk};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::FileKind;
use mooseng_core::seam::{Mono, Mutex, now};
use mooseng_core::{guard, shrunk};
pub(super) use sources::PossibleSources;
use sources::RenameSources;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use unnumbered::Unnumbered;

/// The client does not always see how a second attempt ends. After this time the attempt counts as
/// ended.
const SECOND_ATTEMPT_MAX: Duration = Duration::from_secs(10);
/// The same if the request that got ESTALE tells what the call is. Other requests then end the
/// attempt, while its own may wait in the kernel for a directory's lock throughout an outage.
const KNOWN_CALL_MAX: Duration = Duration::from_secs(3600);
/// Expired entries of [`Callers`] are removed only when there are at least this many entries.
const ENTRIES_BEFORE_CLEANUP: usize = 256;
/// Most parents that are followed. Outdated names could form a cycle.
pub(super) const DEPTH_MAX: usize = 64;

/// The system call that a request belongs to.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub caller: Caller,
    /// The work for the request must run as this actor.
    pub actor: Actor,
    /// The request.
    pub kind: Kind,
    /// The inode that the request is about; for a lookup, the directory.
    pub ino: InodeId,
    /// The open file that the call asks for attributes through, or changes them.
    pub(super) handle: Option<Handle>,
    pub(super) attempt: Attempt,
    /// The kernel has just looked up each name of the path, whichever attempt this is.
    pub(super) has_fresh_path: bool,
    /// The last of these lookups has found the request's inode.
    pub(super) has_fresh_name: bool,
}

impl Call {
    /// The call, which uses this open file to ask for attributes or to change them.
    pub fn through(self, handle: Option<Handle>) -> Call {
        Call { handle, ..self }
    }

    /// Whether the request changes a name, so that the kernel keeps a directory locked until the answer.
    pub(super) fn locks_directory(self) -> bool {
        way(self.kind) == Way::Name
    }
}

impl Frontend {
    /// Counts a request about this inode, and finds out which attempt of a system call it belongs
    /// to.
    pub fn begin(&self, caller: Caller, kind: Kind, ino: InodeId) -> Call {
        self.counters.count(kind);
        self.revoker.unapplied.sees(caller.thread, kind);
        if kind == Kind::Lookup {
            self.check_for_earlier_rename(ino);
            if let Some(unknown) = self.unknown_names.get() {
                unknown.note_lookup(ino);
            }
        }
        let attempt = match caller.thread {
            0 => self.callers.unnumbered.attempt(kind, ino),
            thread => self.callers.attempt(thread, kind),
        };
        tracing::trace!(caller.thread, ?kind, %ino, ?attempt, "request of the kernel");

        // The kernel names root for its own requests. Only `begin_write` can tell whether a write is one.
        let is_unknown = matches!(kind, Kind::Release | Kind::Releasedir | Kind::Write);
        let actor = if is_unknown { Actor::default() } else { self.count_for(caller) };
        let walk = self.second_walk(caller.thread, kind, ino);
        let has_fresh_name = walk.as_ref().is_some_and(|walk| walk.found == Some(ino));
        let has_fresh_path = walk.is_some_and(|Walk { passed, .. }| {
            let is_passed = |(dir, _)| passed.contains(&dir);
            passed.contains(&ino) || self.view.latest_name(ino).is_some_and(is_passed)
        });
        Call { caller, actor, kind, ino, handle: None, attempt, has_fresh_path, has_fresh_name }
    }

    /// The walk that has led to this request, if it followed an ESTALE during a walk.
    fn second_walk(&self, thread: u32, kind: Kind, ino: InodeId) -> Option<Walk> {
        let fresh = &self.callers.fresh_paths;
        if precedes_call(kind) {
            // Until it has reached the stale name, the walk may wait long for a directory's lock.
            if guard!(SLOW_WALK_IS_NOT_FRESH, self.callers.stale_directory(thread).is_some()) {
                fresh.goes_on(thread);
            }
            fresh.passes(thread, ino);
        }
        (!precedes_call(kind) && !may_come_late(kind)).then(|| fresh.take(thread))?
    }

    /// Counts a request of a program, and returns its actor.
    pub(super) fn count_for(&self, caller: Caller) -> Actor {
        let program = || self.cache.program(caller.thread);
        self.client.masters.meter.request(caller.thread, caller.user, program)
    }

    /// Whether the export may deny the caller a look into the inode although the kernel has allowed
    /// it.
    pub fn is_squashed(&self, call: Call) -> bool {
        self.client.needs_permit(call.caller.user, call.ino)
    }

    /// Turns the client's result of a request into the one for the kernel. A success may become
    /// ESTALE, so that the kernel repeats the call.
    pub fn settle<T>(&self, call: Call, outcome: Result<T, Errno>) -> Result<T, Errno> {
        match outcome {
            Err(error) => Err(self.failed(call, error)),
            Ok(_) if guard!(REMOVED_FILE_CHANGED, self.changed_removed_inode(call)) => {
                Err(self.failed(call, Errno::ESTALE))
            }
            done => {
                self.answered(call);
                done
            }
        }
    }

    /// [`Frontend::settle`] for a request about a name in a directory.
    pub(super) fn settle_name<T>(
        &self,
        call: Call,
        name: (InodeId, &[u8]),
        outcome: Result<T, Errno>,
    ) -> Result<T, Errno> {
        match outcome {
            Err(error) => Err(self.failed_at(call, error, Some(name))),
            done => self.settle(call, done),
        }
    }

    /// The errno that the kernel gets when the client fails a request with `error`. Records whether
    /// the kernel continues the call after it.
    pub(super) fn failed(&self, call: Call, error: Errno) -> Errno {
        self.failed_at(call, error, None)
    }

    fn failed_at(&self, call: Call, error: Errno, name: Option<(InodeId, &[u8])>) -> Errno {
        let file = || match name {
            Some((dir, name)) => self.path_for_log(dir, name),
            None => format!("{} ({})", self.path_for_log(call.ino, b""), call.ino),
        };
        let answer = match error {
            // The name of a stand-in exists, so ENOENT would be wrong in any attempt.
            Errno::ESTALE if super::is_stand_in(call.ino) => error,
            _ => call.attempt.answer(way(call.kind), error),
        };
        let thread = call.caller.thread;
        tracing::trace!(?call, %error, %answer, "request of the kernel failed");
        self.client.log_error(answer, call.kind.name(), file);
        match answer {
            Errno::ESTALE if thread == 0 => self.callers.unnumbered.expect_repeat(call.ino),
            Errno::ESTALE => self.expect_repeat(call),
            Errno::ENOENT if call.kind == Kind::Lookup => {
                self.callers.found_nothing(thread, call.ino, name.map_or(b"", |(_, name)| name));
            }
            // A directory has no ACL.
            Errno::ENODATA => self.answered(call),
            _ => self.callers.ended(thread, call.kind),
        }
        answer
    }

    /// The request gets ESTALE. Records the name that the kernel will look up if it repeats the call.
    fn expect_repeat(&self, call: Call) {
        let is_repeated = call.attempt == Attempt::First && call.handle.is_none();
        let name = self.view.latest_name(call.ino).filter(|_| is_repeated);
        self.callers.expect_repeat(call.caller.thread, call.kind, name);
    }

    /// Whether a program has a descriptor of this file or directory.
    pub(super) fn is_open(&self, ino: InodeId) -> bool {
        self.files.opens(ino).any() || self.view.is_open_directory(ino)
    }

    /// Records an answer after which the kernel may continue to walk a path.
    fn answered(&self, call: Call) {
        self.callers.answered(call, |dir| Some(self.view.name_of(dir)?.0));
    }

    /// The path by which programs have reached an inode, as far as it is cached, and then `last`.
    fn path_for_log(&self, ino: InodeId, last: &[u8]) -> String {
        let name_of = |ino| {
            let cached = || self.client.cache.table.peek(ino)?.lock().name.as_deref().cloned();
            self.view.name_of(ino).or_else(cached)
        };
        let way_up = std::iter::successors(name_of(ino), |(parent, _)| name_of(*parent));
        let mut names = Vec::from_iter(way_up.take(DEPTH_MAX).map(|(_, name)| name));
        names.reverse();
        names.extend((!last.is_empty()).then(|| Bytes::copy_from_slice(last)));

        let path = if names.is_empty() { b".".to_vec() } else { names.join(&b'/') };
        format!("{:?}", String::from_utf8_lossy(&path))
    }

    /// Whether the call changed an inode that has no name left and is not open here. Its path may
    /// lead to another inode by now, so the kernel must repeat the call.
    fn changed_removed_inode(&self, call: Call) -> bool {
        changes_inode(call.kind)
            && call.attempt == Attempt::First
            && self.client.was_in_vain(call.ino)
            && !self.view.is_open_directory(call.ino)
    }
}

/// How the system call behind a request reaches its file or directory.
fn way(kind: Kind) -> Way {
    match kind {
        Kind::Create | Kind::Mknod | Kind::Mkdir | Kind::Symlink | Kind::Link => Way::Name,
        Kind::Unlink | Kind::Rmdir | Kind::Rename => Way::Name,
        Kind::Getattr | Kind::Setattr | Kind::Readlink | Kind::Open | Kind::Opendir => Way::Inode,
        Kind::Setxattr | Kind::Getxattr | Kind::Listxattr | Kind::Removexattr => Way::Inode,
        Kind::Lookup | Kind::Readdir | Kind::Readdirplus | Kind::Fsyncdir => Way::Directory,
        _ => Way::Descriptor,
    }
}

fn changes_inode(kind: Kind) -> bool {
    matches!(kind, Kind::Setattr | Kind::Setxattr | Kind::Removexattr)
}

/// Whether the kernel also sends this kind of request before the one that the system call is for:
/// to resolve the path, or to check permissions and file capabilities.
fn precedes_call(kind: Kind) -> bool {
    matches!(kind, Kind::Lookup | Kind::Getattr | Kind::Readlink | Kind::Getxattr)
}

/// Whether the kernel may send this kind of request in the background. It names a thread that has
/// gone on, so it can arrive in the middle of that thread's next system call.
fn may_come_late(kind: Kind) -> bool {
    matches!(kind, Kind::Release | Kind::Releasedir | Kind::Read | Kind::Write | Kind::Forget)
}

/// Whether one system call may send `first` in its first attempt and `second` in the second. An
/// open may send different requests, because its name may lead to another type of file by then, or
/// be gone. The truncation of O_TRUNC is a request of its own.
fn same_call(first: Kind, second: Kind) -> bool {
    let opens = |kind| matches!(kind, Kind::Open | Kind::Create | Kind::Opendir);
    first == second || ((opens(first) || first == Kind::Setattr) && opens(second))
}

/// Whether the kernel continues the call after a lookup has found that its name does not exist.
fn accepts_absent_name(kind: Kind) -> bool {
    way(kind) == Way::Name && !matches!(kind, Kind::Unlink | Kind::Rmdir)
}

/// A system call that the kernel repeats.
struct Retry {
    /// The request that got ESTALE.
    kind: Kind,
    /// The name that led to that request's inode, until the thread looks it up again.
    stale_name: Option<Name>,
    /// When the request got ESTALE, or the end of the latest wait for the masters.
    since: Mono,
    /// The name of the latest lookup, if that found nothing.
    absent: Option<Absent>,
    /// When the latest request of the second attempt arrived.
    asked: Mono,
}

/// A name that a lookup has not found.
struct Absent {
    name: Name,
    /// The kernel has looked it up twice.
    is_repeated: bool,
}

impl Retry {
    /// Records a lookup, which may be that of the stale name.
    ///
    /// Only in its own directory does the name end the search: a directory further up in the path may
    /// have the same name.
    fn looks_up(&mut self, dir: InodeId, name: &[u8]) {
        self.stale_name.take_if(|stale| stale.0 == dir && stale.1 == name);
    }

    fn is_recent(&self) -> bool {
        let longest = if precedes_call(self.kind) { SECOND_ATTEMPT_MAX } else { KNOWN_CALL_MAX };
        now().since(self.since) < longest
    }

    /// Whether that request has waited for the masters. Such a wait does not end the attempt.
    fn is_slow(&self) -> bool {
        now().since(self.asked) > unnumbered::REPEATED_WITHIN
    }

    /// The second attempt continues after the answer to this request.
    fn goes_on(&mut self, kind: Kind) {
        if self.is_slow() {
            self.since = now();
        }
        self.absent.take_if(|_| kind == Kind::Lookup);
    }
}

/// The threads whose system call the kernel repeats after ESTALE.
#[derive(Default)]
pub struct Callers {
    retries: Mutex<BTreeMap<u32, Retry>>,
    /// Length of `retries`, which is nearly always 0. Requests read it without taking the lock.
    count: AtomicUsize,
    /// The same for threads with the number 0.
    pub(super) unnumbered: Unnumbered,
    fresh_paths: FreshPaths,
    pub(super) sources: RenameSources,
}

impl Callers {
    /// Whether a call has got ESTALE a moment ago, and may be in its second attempt.
    pub(super) fn is_repeating(&self) -> bool {
        let is_young = |retry: &Retry| now().since(retry.since) < unnumbered::REPEATED_WITHIN;
        self.retries.lock().values().any(is_young) || self.unnumbered.during(|_| ()).is_some()
    }

    /// Whether this lookup may belong to a second attempt that a stand-in of this kind would fail.
    pub(super) fn fails_by_stand_in(&self, call: Call, kind: FileKind) -> bool {
        // A stand-in harms a rename only as a directory in its paths.
        let is_harmed = |retry: &Retry| retry.kind != Kind::Rename || kind == FileKind::Directory;
        call.attempt == Attempt::Second
            && self.retries.lock().get(&call.caller.thread).is_some_and(is_harmed)
    }

    /// Records the inode that the kernel gets for a name.
    pub(super) fn has_found(&self, call: Call, (dir, name): (InodeId, &[u8]), ino: InodeId) {
        if call.kind == Kind::Lookup {
            self.fresh_paths.finds(call.caller.thread, ino);
            self.sources.finds(call.caller.thread, dir, name);
        }
    }

    /// Records that the kernel gets ESTALE for this request only now.
    pub(super) fn retry_begins(&self, call: Call) {
        let thread = call.caller.thread;
        if thread == 0 {
            return self.unnumbered.expect_repeat(call.ino);
        }

        self.fresh_paths.goes_on(thread);
        self.sources.begin(thread);
        if let Some(retry) = self.retries.lock().get_mut(&thread) {
            retry.since = now();
            retry.asked = retry.since;
        }
    }

    /// The directory of the name that the thread's repeated call has not looked up yet.
    fn stale_directory(&self, thread: u32) -> Option<InodeId> {
        let retries = self.any_retries().then(|| self.retries.lock())?;
        Some(retries.get(&thread)?.stale_name.as_ref()?.0)
    }

    /// Corrects the attempt of a lookup by its name. If the kernel has cached a name and a lookup
    /// does not find it, the kernel looks it up once more. Any other lookup after that begins a
    /// new call.
    pub(super) fn for_lookup(&self, call: Call, name: &[u8]) -> Call {
        let thread = call.caller.thread;
        if call.attempt == Attempt::First || thread == 0 {
            return call;
        }

        let mut all = self.retries.lock();
        let Some(retry) = all.get_mut(&thread) else { return call };
        retry.looks_up(call.ino, name);
        let Some(absent) = &retry.absent else { return call };
        if absent.name.0 == call.ino && absent.name.1 == name && !absent.is_repeated {
            return call;
        }
        all.remove(&thread);
        self.count.store(all.len(), Relaxed);
        Call { attempt: Attempt::First, ..call }
    }

    fn any_retries(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    /// The attempt that a new request belongs to.
    fn attempt(&self, caller: u32, kind: Kind) -> Attempt {
        if !self.any_retries() || may_come_late(kind) {
            return Attempt::First;
        }
        let mut all = self.retries.lock();
        let Some(retry) = all.get_mut(&caller) else { return Attempt::First };
        // A call ends at an absent name, unless it creates the name: then the kernel may first check
        // permissions. [`Callers::for_lookup`] decides about lookups.
        let checks = matches!(kind, Kind::Lookup | Kind::Getattr | Kind::Getxattr);
        let goes_on = retry.absent.is_none() || accepts_absent_name(kind) || checks;
        if retry.is_recent() && goes_on && (precedes_call(kind) || same_call(retry.kind, kind)) {
            retry.asked = now();
            return Attempt::Second;
        }
        all.remove(&caller);
        self.count.store(all.len(), Relaxed);
        Attempt::First
    }

    /// A request of the caller gets ESTALE, so the kernel will repeat its system call.
    fn expect_repeat(&self, caller: u32, kind: Kind, stale_name: Option<Name>) {
        if precedes_call(kind) {
            self.fresh_paths.begin(caller);
        }

        let mut all = self.retries.lock();
        if all.len() >= shrunk!(ENTRIES_BEFORE_CLEANUP) {
            all.retain(|_, retry| retry.is_recent());
        }
        let now = now();
        let retry = Retry { kind, stale_name, since: now, absent: None, asked: now };
        all.insert(caller, retry);
        self.count.store(all.len(), Relaxed);
    }

    /// A lookup of the caller has not found this name in this directory.
    fn found_nothing(&self, caller: u32, dir: InodeId, name: &[u8]) {
        self.fresh_paths.goes_on(caller);
        if self.any_retries()
            && let Some(retry) = self.retries.lock().get_mut(&caller)
        {
            let name = (dir, Bytes::copy_from_slice(name));
            retry.absent = Some(Absent { name, is_repeated: retry.absent.is_some() });
            retry.since = if retry.is_slow() { now() } else { retry.since };
        }
    }

    /// A request of the caller gets its final answer. This ends the system call, unless the kernel
    /// may send more requests for it.
    fn ended(&self, caller: u32, kind: Kind) {
        self.fresh_paths.goes_on(caller);
        if !self.any_retries() || may_come_late(kind) {
            return;
        }
        let mut all = self.retries.lock();
        if all.get(&caller).is_some_and(|retry| retry.kind == kind || !precedes_call(kind)) {
            all.remove(&caller);
            self.count.store(all.len(), Relaxed);
        } else if let Some(retry) = all.get_mut(&caller) {
            retry.goes_on(kind);
        }
    }

    /// A request succeeds. `parent_of` gives the directory that holds a directory.
    ///
    /// A repeated call checks and searches each directory above the stale name. These requests look
    /// like the one that got ESTALE, but cannot end the call, because it has not reached that name.
    fn answered(&self, call: Call, parent_of: impl Fn(InodeId) -> Option<InodeId>) {
        let thread = call.caller.thread;
        let above = std::iter::successors(self.stale_directory(thread), |dir| parent_of(*dir));
        let is_on_the_way = above.take(DEPTH_MAX).any(|dir| dir == call.ino);

        if is_on_the_way && precedes_call(call.kind) {
            self.goes_on(thread, call.kind);
        } else {
            self.ended(thread, call.kind);
        }
    }

    /// A request of the caller gets an answer that certainly does not end the system call.
    fn goes_on(&self, caller: u32, kind: Kind) {
        self.fresh_paths.goes_on(caller);
        if let Some(retry) = self.retries.lock().get_mut(&caller) {
            retry.goes_on(kind);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(callers: &Callers, kind: Kind, ino: InodeId) -> Call {
        Call {
            caller: Caller { thread: 7, user: 0 },
            actor: Actor::default(),
            kind,
            ino,
            handle: None,
            attempt: callers.attempt(7, kind),
            has_fresh_path: false,
            has_fresh_name: false,
        }
    }

    fn look_up(callers: &Callers, name: &[u8]) -> Attempt {
        callers.for_lookup(request(callers, Kind::Lookup, InodeId(1)), name).attempt
    }

    #[test]
    fn a_repeated_stat_passes_a_directory_that_has_the_name_of_its_file() {
        let [root, dir, file] = [1, 2, 3].map(InodeId);
        let parent_of = |ino| (ino == dir).then_some(root);
        let callers = Callers::default();
        callers.expect_repeat(7, Kind::Getattr, Some((dir, Bytes::from_static(b"same"))));

        for searched in [root, dir] {
            callers.answered(request(&callers, Kind::Getattr, searched), parent_of);
            let lookup = callers.for_lookup(request(&callers, Kind::Lookup, searched), b"same");
            assert_eq!(lookup.attempt, Attempt::Second, "in {searched}");
            callers.answered(lookup, parent_of);
        }

        callers.answered(request(&callers, Kind::Getattr, file), parent_of);
        assert_eq!(callers.attempt(7, Kind::Getattr), Attempt::First);
    }

    #[test]
    fn a_lookup_after_an_absent_name_begins_the_next_call() {
        for (misses, next) in [(1, &b"other"[..]), (2, b"other"), (2, b"name")] {
            let callers = Callers::default();
            callers.expect_repeat(7, Kind::Rename, None);
            for _ in 0..misses {
                assert_eq!(look_up(&callers, b"name"), Attempt::Second);
                callers.found_nothing(7, InodeId(1), b"name");
            }
            assert_eq!(look_up(&callers, next), Attempt::First, "{misses} {next:?}");
        }
    }

    #[test]
    fn an_open_whose_truncation_has_failed_is_repeated() {
        let callers = Callers::default();
        callers.expect_repeat(7, Kind::Setattr, None);
        callers.found_nothing(7, InodeId(1), b"name");
        assert_eq!(callers.attempt(7, Kind::Create), Attempt::Second);
    }

    #[test]
    fn only_requests_of_the_repeated_call_are_a_second_attempt() {
        let callers = Callers::default();
        let is_second = |caller, kind| callers.attempt(caller, kind) == Attempt::Second;
        callers.expect_repeat(7, Kind::Open, None);
        assert!(!is_second(8, Kind::Open), "another thread");
        assert!(is_second(7, Kind::Lookup) && is_second(7, Kind::Getattr));
        assert!(is_second(7, Kind::Open));
        callers.ended(7, Kind::Lookup);
        assert!(is_second(7, Kind::Create), "the name is gone, so the same open(2) creates it");
        callers.ended(7, Kind::Create);
        assert!(!is_second(7, Kind::Open), "the next call");
        callers.expect_repeat(7, Kind::Unlink, None);
        assert!(!is_second(7, Kind::Mkdir), "a mkdir begins only after the unlink has ended");
        assert!(!is_second(7, Kind::Unlink));
    }

    #[test]
    fn the_release_of_an_earlier_file_does_not_end_a_call() {
        let callers = Callers::default();
        let attempt = |caller, kind| callers.attempt(caller, kind);
        callers.expect_repeat(7, Kind::Open, None);
        assert_eq!(attempt(7, Kind::Release), Attempt::First);
        callers.ended(7, Kind::Release);
        assert_eq!(attempt(7, Kind::Open), Attempt::Second);
        assert_eq!(attempt(7, Kind::Flush), Attempt::First);
        assert_eq!(attempt(7, Kind::Open), Attempt::First, "the thread has begun another call");
    }

    #[test]
    fn a_call_ends_at_an_absent_name_unless_it_creates_the_name() {
        let callers = Callers::default();
        for (kind, then, attempt) in [
            (Kind::Open, Kind::Open, Attempt::First),
            (Kind::Open, Kind::Create, Attempt::Second),
            (Kind::Mkdir, Kind::Mkdir, Attempt::Second),
            (Kind::Rmdir, Kind::Rmdir, Attempt::First),
        ] {
            callers.expect_repeat(7, kind, None);
            callers.found_nothing(7, InodeId(1), b"name");
            assert_eq!(callers.attempt(7, then), attempt, "{kind:?} {then:?}");
            callers.ended(7, kind);
        }
        assert!(!callers.any_retries());
        callers.expect_repeat(7, Kind::Setattr, None);
        callers.found_nothing(7, InodeId(1), b"name");
        assert_eq!(look_up(&callers, b"name"), Attempt::Second);
        callers.ended(7, Kind::Lookup);
        assert_eq!(
            callers.attempt(7, Kind::Setattr),
            Attempt::Second,
            "the second lookup found the name"
        );
    }
}
