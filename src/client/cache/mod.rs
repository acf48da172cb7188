//! The metadata cache of a mount: attributes, names, extents. Every answer of the masters fills it,
//! this mount's own operations update it, and [`validity`] says for how long an entry may be used.

pub mod allowances;
pub mod closed_extents;
pub mod cookies;
pub mod dirs;
pub mod dirty;
pub mod dirty_map;
pub mod extents;
pub mod file;
pub mod held_locks;
pub mod inode;
#[cfg(all(test, debug_assertions))]
mod interleavings;
pub mod invalidate;
pub mod lasting_names;
pub mod leases;
pub mod losses;
pub mod parts;
pub mod pending;
pub mod prefetch;
pub mod shares;
pub mod syncs;
pub mod timed;
pub mod truncated_tail;
pub mod uncommitted;
pub mod unsaved;
pub mod validity;
pub mod xattrs;

use crate::masters::query::Basis;
use closed_extents::ClosedExtents;
use dirs::{CachedName, Dir, Target};
use dirty::Dirty;
use held_locks::HeldLocks;
use inode::{Inode, Table};
use losses::Losses;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::{Limits, NAME_BYTES_MAX};
use mooseng_core::pb::{self, Attr, FileKind, OpResult, op};
use mooseng_core::posix::notices;
use mooseng_core::seam::{self, Mutex};
use mooseng_core::{fault, guard, mark, shrunk};
use pending::LeaseRequests;
use shares::Shares;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use timed::Timed;
use validity::Fact;

/// The extents of closed files may take so many times less memory than cached chunk bytes.
const CLOSED_EXTENTS_SHARE: usize = 4;
/// A cache for more inodes than this has so many bytes of extents for each further one, if that is more.
const INODES_WITHOUT_EXTENTS: usize = Limits::production().inodes_cached_max;
const EXTENTS_BYTES: usize = 1536;
/// Most directory entries that the client asks for at a time.
const PAGE_ENTRIES: usize = 1024;

/// The caches.
#[derive(Debug)]
pub struct Cache {
    pub table: Table,
    /// How many names are cached of all directories. It may be too high, because names that were
    /// dropped since the last count are still included.
    names: AtomicUsize,
    /// Uncommitted bytes of all files.
    pub dirty: Dirty,
    /// Closed files with extents in memory.
    pub closed_extents: ClosedExtents,
    /// This mount's locks on files.
    pub locks: HeldLocks,
    /// Inodes with lost changes.
    pub losses: Losses,
    /// The content of files that could not be stored, until it is rescued.
    pub unsaved: unsaved::Unsaved,
    /// The fsyncs of programs.
    pub syncs: syncs::Syncs,
    /// Requests for leases of directories.
    pub lease_requests: Mutex<LeaseRequests>,
    /// The inodes whose changes the leader reports.
    pub shares: Shares,
    /// What only times to live need.
    pub timed: Timed,
    /// Bounds and times.
    pub limits: Arc<Limits>,
}

impl Cache {
    /// Empty caches.
    pub fn new(limits: Arc<Limits>) -> Cache {
        let further_inodes = limits.inodes_cached_max.saturating_sub(INODES_WITHOUT_EXTENTS);
        let extents_bytes = further_inodes.saturating_mul(EXTENTS_BYTES);
        Cache {
            table: Table::new(limits.inodes_cached_max),
            names: AtomicUsize::new(0),
            dirty: Dirty::default(),
            closed_extents: ClosedExtents::new(
                extents_bytes.max(limits.data_cache_bytes / CLOSED_EXTENTS_SHARE),
            ),
            locks: HeldLocks::default(),
            losses: Losses::default(),
            unsaved: Default::default(),
            syncs: syncs::Syncs::default(),
            lease_requests: Mutex::default(),
            shares: Shares::default(),
            timed: Timed::default(),
            limits,
        }
    }

    /// Most entries on one page of a directory. The cache must have room for the inodes of a whole
    /// page.
    pub fn page_entries(&self) -> usize {
        shrunk!(PAGE_ENTRIES).min(self.limits.inodes_cached_max / 2).max(1)
    }

    /// Records attributes from the masters. Those of a directory renew its cached names if it has
    /// not changed; see [`Dir::learn_change`].
    pub fn learn(&self, attr: &Attr, basis: Basis) -> Arc<Inode> {
        let inode = self.table.get_or_new(InodeId(attr.inode));
        let mut state = inode.lock();
        let valid = self.valid(basis, inode.id);
        let is_changing = state.ahead.unknown > 0;
        if let Some(dir) = &mut state.dir {
            if is_changing {
                dir.expect_own_change(valid.horizon);
            }
            dir.learn_change(attr.change, valid.clone(), seam::now());
        }
        state.learn(attr, valid);
        drop(state);
        inode
    }

    /// What the cache says about a name, with the attributes of its inode; `None` if the masters
    /// must be asked.
    pub fn find(&self, parent: InodeId, name: &[u8]) -> Option<Result<Attr, Errno>> {
        if guard!(LONG_NAME_COUNTS_AS_ABSENT, name.len() > NAME_BYTES_MAX) && !parent.is_past() {
            return Some(Err(Errno::ENAMETOOLONG));
        }
        // `.` and `..` are never among the cached names, so they would look absent when all names
        // are cached.
        if matches!(name, b"." | b"..") {
            return None;
        }
        if fault!("client: name not remembered") {
            return None;
        }
        let now = seam::now();
        let known = {
            let dir = self.table.get(parent)?;
            let state = dir.lock();
            let names = state.dir.as_ref()?;
            let reasons = state.reasons(Fact::Names);
            let known = match reasons.is_valid(now).then(|| names.find(name)) {
                Some(known) if known != CachedName::Unknown => known,
                _ => CachedName::Is(names.lasting.get(name, now)?),
            };
            let is_sure = || {
                reasons.is_current(now)
                    || now < names.confirmed_until
                    || self.timed.followers.trusts_absence(now)
            };
            if guard!(FOLLOWER_LISTING_PROVES_ABSENCE, known == CachedName::Absent && !is_sure()) {
                return None;
            }
            known
        };
        match known {
            CachedName::Is(inode) => self.table.get(inode)?.lock().fresh(now).map(Ok),
            CachedName::Absent => Some(Err(Errno::ENOENT)),
            CachedName::Unknown => None,
        }
    }

    /// Calls `ask` on the cached names of a directory, however old they are; `None` if there are
    /// none.
    pub fn names_of<T>(&self, id: InodeId, ask: impl FnOnce(&Dir) -> T) -> Option<T> {
        let inode = self.table.get(id)?;
        let state = inode.lock();
        state.dir.as_deref().map(ask)
    }

    /// The inode that the name led to when it was last seen; may be out of date.
    pub fn hint(&self, parent: InodeId, name: &[u8]) -> Option<Arc<Inode>> {
        let inode = self.table.get(parent)?.lock().dir.as_ref()?.hint(name)?;
        self.table.get(inode)
    }

    /// Whether the name was absent when it was last seen; may be out of date.
    pub fn was_absent(&self, parent: InodeId, name: &[u8]) -> bool {
        let is_absent =
            |inode: Arc<Inode>| inode.lock().dir.as_ref().is_some_and(|dir| dir.was_absent(name));
        self.table.get(parent).is_some_and(is_absent)
    }

    /// Records the answer to a lookup: the directory's attributes, and those of the inode if the
    /// name exists.
    pub fn looked_up(
        &self,
        parent: InodeId,
        name: &[u8],
        dir: Option<&Attr>,
        found: Option<&Attr>,
        basis: Basis,
    ) {
        if let Some(attr) = found {
            self.learn(attr, basis).lock().found_in = parent;
        }
        let Some(dir) = dir else { return };
        self.name_found(parent, name, dir, found, basis);
        self.add_lasting(parent, found.map(|attr| (name, InodeId(attr.inode))).into_iter(), basis);
    }

    /// [`Cache::looked_up`] that records only the directory and its name.
    fn name_found(
        &self,
        parent: InodeId,
        name: &[u8],
        dir: &Attr,
        found: Option<&Attr>,
        basis: Basis,
    ) {
        let inode = self.learn(dir, basis);
        let mut state = inode.lock();
        let known = state.dir();
        if known.observe(dir.change, self.valid(basis, parent)) {
            let before = known.len();
            known.record(name, found.map(Target::of));
            let added = known.len().saturating_sub(before);
            drop(state);
            self.bound_names(parent, added);
        }
    }

    /// Records a page of a directory that was read from `cookie` on.
    pub fn listed(
        &self,
        ino: InodeId,
        cookie: u64,
        dir: Option<&Attr>,
        page: &pb::ReaddirResult,
        basis: Basis,
    ) {
        for entry in &page.entries {
            let Some(attr) = &entry.attr else { continue };
            let inode = self.learn(attr, basis);
            let mut state = inode.lock();
            state.found_in = ino;
            if entry.no_xattrs && state.attr.is_some_and(|known| known.change == attr.change) {
                state.no_xattrs();
            }
        }
        let Some(dir) = dir else { return };
        let inode = self.learn(dir, basis);
        let mut state = inode.lock();
        let known = state.dir();
        if known.observe(dir.change, self.valid(basis, ino)) {
            let before = known.len();
            known.page(cookie, page);
            let added = known.len().saturating_sub(before);
            drop(state);
            self.bound_names(ino, added);
        } else {
            drop(state);
        }
        let described = page.entries.iter().filter(|entry| entry.attr.is_some());
        self.add_lasting(
            ino,
            described.map(|entry| (&entry.name[..], InodeId(entry.inode))),
            basis,
        );
    }

    /// Must be called after names were added to a directory, while no inode is locked. If too many
    /// names are cached in all, drops those of whole directories until at most three quarters of
    /// the allowed number are left. Directories with more than half of the allowed number come
    /// first, because one of them would evict all others again and again. Then come those whose
    /// names expire first; the directory that got the new names comes last.
    pub fn bound_names(&self, added_to: InodeId, added: usize) {
        let is_pressed = fault!("client: names evicted");
        let most = if is_pressed { 0 } else { self.limits.inodes_cached_max * 2 };
        if self.names.fetch_add(added, Ordering::Relaxed) + added <= most {
            return;
        }
        let mut dirs = Vec::new();
        for inode in self.table.all() {
            if let Some(dir) = &inode.lock().dir
                && !dir.is_empty()
            {
                let order = (dir.len() <= most / 2, inode.id == added_to, dir.valid().horizon);
                dirs.push((order, inode.id, dir.len()));
            }
        }
        dirs.sort_unstable();
        let mut held: usize = dirs.iter().map(|(_, _, names)| names).sum();
        let mut filters_max = most / 2;
        for (_, id, names) in dirs {
            if held <= most / 4 * 3 {
                break;
            }
            mark!("names forgotten by the client");
            if let Some(inode) = self.table.get(id) {
                let mut state = inode.lock();
                let filter_max = if state.has_hold() { filters_max } else { 0 };
                state.dir().evict_names(filter_max);
                filters_max -= state.dir().len();
                held += state.dir().len();
            }
            held -= names;
        }
        self.names.store(held, Ordering::Relaxed);
    }

    // ---- this mount's operations ----

    /// Updates the caches after the masters have executed or refused an operation of this mount.
    /// The session calls this in the order of its operations, before the caller gets the result.
    pub fn applied(&self, op: &op::Op, result: &OpResult, basis: Basis) {
        let ok = result.errno == 0;
        if ok {
            self.names_changed(op, result, basis);
            self.data_changed(op, result);
            if let (op::Op::Rename(op), Some(attr)) = (op, &result.attr) {
                self.remember_name(
                    InodeId(attr.inode),
                    (InodeId(op.new_parent), op.new_name.clone()),
                );
            }
        } else if let op::Op::Create(create) = op
            && let (Some(attr), Some(dir)) = (&result.attr, &result.parent)
        {
            self.name_found(InodeId(create.parent), &create.name, dir, Some(attr), basis);
        }
        for (attr, basis) in attrs_of(op, result, basis) {
            self.learn(attr, basis);
        }
        if let op::Op::Create(create) = op
            && ok
            && let Some(attr) = &result.attr
        {
            self.created(create, attr, basis);
        }
        result
            .parent
            .iter()
            .chain(&result.new_parent)
            .for_each(|dir| self.shown_by_leader(dir, basis));
        self.pins_changed(op, result);
        self.locks.applied(op, result);
    }

    /// Records that a new inode is empty, or has the content that its create brought.
    fn created(&self, create: &pb::CreateOp, attr: &Attr, basis: Basis) {
        let inode = self.table.get_or_new(InodeId(attr.inode));
        let mut state = inode.lock();
        // If the create was sent again, another client may have changed the new inode before this
        // answer came.
        let is_new = state.attr.is_none_or(|known| known.change <= attr.change);
        state.name =
            (!create.nameless).then(|| (InodeId(create.parent), create.name.clone()).into());
        match attr.kind() {
            FileKind::Directory if is_new => {
                let parent = InodeId(create.parent);
                state.dir().created(parent, attr.change, self.valid(basis, inode.id));
            }
            FileKind::Regular => {
                let file = state.file();
                if is_new {
                    file.extents = crate::cache::extents::ExtentMap::of_new_file(attr.change);
                    file.extents.commit(&create.extents);
                }
            }
            _ => {}
        }
        if is_new {
            state.no_xattrs();
        }
    }

    /// Updates this mount's pins after an operation that sets or drops one.
    pub fn pins_changed(&self, op: &op::Op, result: &OpResult) {
        if let Some(id) = kept_by(op, result) {
            self.table.get_or_new(id).lock().file().opens.pinned();
        } else if let op::Op::Unpin(op) = op
            && let Some(inode) = self.table.get(InodeId(op.inode))
        {
            inode.lock().file().opens.unpinned();
        }
    }

    /// Whether the client must drop a pin now that was made by an operation whose caller has given
    /// up. If the file is open, its last close drops the pin.
    pub fn let_go(&self, id: InodeId) -> bool {
        self.table.get(id).is_some_and(|inode| inode.lock().file().opens.release_pin())
    }

    /// The session has ended, and the masters have dropped all of its pins, locks and leases.
    pub fn keep_nothing(&self) {
        self.locks.clear();
        self.table.all().iter().for_each(|inode| inode.lock().lose_hold());
        self.lose_pins();
    }

    /// The masters have dropped all pins of this mount.
    pub fn lose_pins(&self) {
        for inode in self.table.all() {
            inode.lock().file.iter_mut().for_each(|file| file.opens.lose_pin());
        }
    }

    /// Updates the cached names of directories after an operation of this mount.
    fn names_changed(&self, op: &op::Op, result: &OpResult, basis: Basis) {
        use op::Op::*;
        let target = result.attr.as_ref().map(Target::of);
        let parent = result.parent.as_ref();
        match op {
            Create(op) if op.nameless => {}
            Create(op) => self.own_change(parent, &[(&op.name, target)], basis),
            Link(op) => self.own_change(parent, &[(&op.name, target)], basis),
            Object(op) => self.own_change(parent, &[(&op.name, target)], basis),
            Unlink(op) => self.own_change(parent, &[(&op.name, None)], basis),
            Rmdir(op) => self.own_change(parent, &[(&op.name, None)], basis),
            Rename(op) => self.renamed(op, result, target, basis),
            // These change attributes of a directory and none of its names.
            Setattr(_) | Setxattr(_) | Removexattr(_) | SetAcl(_) | Configure(_) => {
                self.keep_names(result.attr.as_ref(), None, basis);
            }
            Commit(_) | Clone(_) | Pin(_) | Unpin(_) | AllocInodes(_) | Reserve(_) | Discard(_)
            | SealOwn(_) | Rewrite(_) | Refused(_) | Lock(_) | Unlock(_) | SetLocks(_)
            | Hold(_) | Release(_) | MakeVolume(_) | Close(_) => {}
        }
    }

    fn renamed(&self, op: &pb::RenameOp, result: &OpResult, moved: Option<Target>, basis: Basis) {
        let exchange = op.flags & libc::RENAME_EXCHANGE != 0;
        let victim = result.victim.as_ref().map(Target::of);
        let device =
            |new: pb::Whiteout| Target { inode: InodeId(new.inode), kind: FileKind::CharDevice };
        let left = if exchange { victim } else { op.whiteout.map(device) };
        let old: (&[u8], Option<Target>) = (&op.name, left);
        let new: (&[u8], Option<Target>) = (&op.new_name, moved);
        self.keep_names(result.attr.as_ref(), Some(InodeId(op.new_parent)), basis);
        if exchange {
            self.keep_names(result.victim.as_ref(), Some(InodeId(op.parent)), basis);
        }
        if moved.is_none() || (exchange && victim.is_none()) {
            // The answer does not say which inodes have the names now.
            self.forget_dir(InodeId(op.parent));
            self.forget_dir(InodeId(op.new_parent));
        } else if op.parent == op.new_parent {
            let both = if op.name == op.new_name { vec![new] } else { vec![old, new] };
            self.own_change(result.parent.as_ref().or(result.new_parent.as_ref()), &both, basis);
        } else {
            self.own_change(result.parent.as_ref(), &[old], basis);
            self.own_change(result.new_parent.as_ref(), &[new], basis);
        }
    }

    /// Records that an operation of this mount made these names of a directory lead to these inodes
    /// (`None`: removed the name).
    fn own_change(&self, dir: Option<&Attr>, names: &[(&[u8], Option<Target>)], basis: Basis) {
        let Some(attr) = dir else { return };
        let inode = self.table.get_or_new(InodeId(attr.inode));
        let added = {
            let mut state = inode.lock();
            let dir = state.dir();
            let before = dir.len();
            dir.own_change(names, attr.change, self.valid(basis, inode.id));
            dir.len().saturating_sub(before)
        };
        self.bound_names(inode.id, added);
    }

    /// Keeps the cached names of a directory valid after an operation of this mount that changed
    /// the directory, but none of its names. With `parent` the operation has moved the directory
    /// there. Does nothing for other inodes.
    fn keep_names(&self, attr: Option<&Attr>, parent: Option<InodeId>, basis: Basis) {
        let Some(attr) = attr.filter(|attr| attr.kind() == FileKind::Directory) else { return };
        let Some(inode) = self.table.get(InodeId(attr.inode)) else { return };
        if let Some(dir) = &mut inode.lock().dir {
            dir.own_change(&[], attr.change, self.valid(basis.unshared(), inode.id));
            parent.into_iter().for_each(|parent| dir.moved(parent));
        }
    }

    /// Keeps the extent map valid after a commit, truncation or change of attributes by this mount,
    /// unless another client changed the file in between.
    fn data_changed(&self, op: &op::Op, result: &OpResult) {
        use op::Op::*;
        if let Rewrite(op) = op
            && let Some(inode) = self.table.get(InodeId(op.inode))
        {
            inode.lock().file().extents.rewritten(op, result.covered);
        }
        let Some(attr) = &result.attr else { return };
        let Some(inode) = self.table.get(InodeId(attr.inode)) else { return };
        let mut state = inode.lock();
        if let Setattr(pb::SetattrOp { size: Some(size), .. }) = op {
            let dropped = state.resized(attr, *size);
            self.dirty.changed(dropped, 0);
            return;
        }
        let is_own = state.is_own_change(attr.change);
        let Some(file) = &mut state.file else { return };
        let known = file.extents.change;
        let version = attr.change;
        tracing::trace!(inode = attr.inode, known, version, "this mount's operation answered");
        // The answer to a clone has no extents, and the lease of a file would keep the old ones
        // valid.
        let is_cloned = matches!(op, Clone(op) if op.source != 0 && known < version);
        if guard!(CLONE_KEEPS_CACHED_EXTENTS, is_cloned) {
            return file.extents.reset(version);
        }
        // The map stays valid only if this operation was the single change between the two
        // versions. An operation that never raises the change counter, such as an unpin, cannot
        // have been that change.
        if !is_own {
            return;
        }
        match op {
            Commit(commit) => file.extents.committed(commit, attr),
            Clone(op) if result.covered > 0 => {
                if op.source == 0 {
                    file.extents.set(op.off, result.covered, extents::Source::Hole);
                }
            }
            Setattr(_) | Link(_) | Setxattr(_) | Removexattr(_) | SetAcl(_) | Configure(_) => {}
            Create(_) | Object(_) | Clone(_) | Unlink(_) | Rmdir(_) | Rename(_) | Pin(_)
            | Unpin(_) | AllocInodes(_) | Reserve(_) | Discard(_) | SealOwn(_) | Rewrite(_)
            | Refused(_) | Lock(_) | Unlock(_) | SetLocks(_) | Hold(_) | Release(_)
            | MakeVolume(_) | Close(_) => return,
        }
        file.extents.change = attr.change;
    }
}

/// The attributes in the result of an operation, each with the basis on which it may be cached.
fn attrs_of<'a>(
    op: &op::Op,
    result: &'a OpResult,
    basis: Basis,
) -> impl Iterator<Item = (&'a Attr, Basis)> + use<'a> {
    let subject = if notices::grants_subject(op, result) { basis } else { basis.unshared() };
    let all = [
        (&result.attr, subject),
        (&result.parent, basis),
        (&result.new_parent, basis),
        (&result.victim, basis.unshared()),
    ];
    all.into_iter().filter_map(|(attr, basis)| Some((attr.as_ref()?, basis)))
}

/// The inode that this operation has pinned for the session, if any.
pub fn kept_by(op: &op::Op, result: &OpResult) -> Option<InodeId> {
    let kept = match op {
        op::Op::Create(op) if op.pin => result.attr,
        op::Op::Unlink(op) if op.pin => result.victim.or(result.attr),
        op::Op::Rename(op) if op.pin_victim && op.flags & libc::RENAME_EXCHANGE == 0 => {
            result.victim
        }
        op::Op::Link(op) if op.pin_victim => result.victim,
        op::Op::Pin(_) => result.attr,
        _ => None,
    };
    kept.filter(|_| result.errno == 0).map(|attr| InodeId(attr.inode))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::extents::Source;
    use crate::cache::file::Pin;
    use mooseng_core::seam::Mono;

    fn attr(change: u64) -> Attr {
        Attr { inode: 9, kind: FileKind::Regular.into(), change, size: 100, ..Attr::default() }
    }

    fn result(change: u64) -> OpResult {
        OpResult { attr: Some(attr(change)), ..OpResult::default() }
    }

    fn known(cache: &Cache) -> Option<Source> {
        let inode = cache.table.get(InodeId(9)).expect("known");
        let found = inode.lock().file().extents.lookup(0, 100);
        found[0].2.clone()
    }

    /// The bound holds for names from listings, and for names that this mount creates and removes.
    #[test]
    fn the_names_of_one_directory_are_bounded() {
        let limits = Limits::tiny();
        let most = limits.inodes_cached_max * 3;
        let cache = Cache::new(Arc::new(limits));
        let dir = |change| Attr { inode: 1, change, kind: FileKind::Directory.into(), ..attr(1) };
        let known = |cache: &Cache| cache.table.get(InodeId(1)).expect("known").lock().dir().len();
        for page in 0..50u64 {
            let entry = |n: u64| pb::DirEntry {
                name: format!("{page}-{n}").into(),
                inode: 100 + n,
                cookie: page * 8 + n + 1,
                ..Default::default()
            };
            let listing =
                pb::ReaddirResult { entries: (0..8).map(entry).collect(), ..Default::default() };
            cache.listed(InodeId(1), page * 8, Some(&dir(5)), &listing, Basis::timed(Mono(0)));
            assert!(known(&cache) <= most, "{} names listed", known(&cache));
        }
        for change in 6..500 {
            let name = format!("gone {change}");
            cache.own_change(Some(&dir(change)), &[(name.as_bytes(), None)], Basis::timed(Mono(0)));
            assert!(known(&cache) <= most, "{} names that came and went", known(&cache));
        }
    }

    /// Another client writes the new file before a repeated create is answered. The late answer
    /// must not make the file look empty.
    #[test]
    fn a_late_answer_to_a_create_does_not_empty_the_file() {
        let cache = Cache::new(Arc::new(Limits::tiny()));
        let inode = cache.learn(&attr(6), Basis::timed(Mono(0)));
        let data = pb::extent::Source::Inline("by another".into());
        let extent = pb::Extent { file_off: 0, len: 10, source: Some(data) };
        assert!(inode.lock().file().extents.load(6, 0, u64::MAX, &[extent]));
        let create = op::Op::Create(pb::CreateOp { inode: 9, pin: true, ..Default::default() });
        cache.applied(&create, &result(5), Basis::timed(Mono(0)));
        assert_eq!(known(&cache), Some(Source::Inline("by another".into())));
        assert_eq!(inode.lock().file().opens.pin(), Pin::Held, "the create has pinned the file");
        let other = pb::CreateOp { inode: 9, ..Default::default() };
        cache.applied(&op::Op::Create(other), &result(7), Basis::timed(Mono(0)));
        assert_eq!(known(&cache), Some(Source::Hole), "nothing newer is known");
    }

    /// An unpin never raises the change counter. If its answer has a higher counter, another client
    /// has changed the file, and the cached extents are void.
    #[test]
    fn a_commit_of_another_client_is_not_taken_for_an_unpin() {
        let cache = Cache::new(Arc::new(Limits::tiny()));
        let inode = cache.learn(&attr(5), Basis::timed(Mono(0)));
        assert!(inode.lock().file().extents.load(5, 0, u64::MAX, &[]));
        assert_eq!(known(&cache), Some(Source::Hole));
        let setxattr = op::Op::Setxattr(pb::SetxattrOp { inode: 9, ..Default::default() });
        cache.applied(&setxattr, &result(6), Basis::timed(Mono(0)));
        assert_eq!(known(&cache), Some(Source::Hole), "this mount changed only attributes");
        cache.applied(&op::Op::Unpin(pb::UnpinOp { inode: 9 }), &result(6), Basis::timed(Mono(0)));
        assert_eq!(known(&cache), Some(Source::Hole), "no client changed the file");
        cache.applied(&op::Op::Unpin(pb::UnpinOp { inode: 9 }), &result(7), Basis::timed(Mono(0)));
        assert_eq!(known(&cache), None, "another client changed the file");
    }
}
