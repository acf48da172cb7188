//! A record of each inode that the kernel has cached.
//!
//! The kernel counts the answers that have named an inode, and FORGET returns a part of that count.
//! It also sends FORGET for an inode that it keeps: if a cached name turns out to lead to another
//! inode, it returns that one answer. So a record ends when the whole count is returned.
//!
//! The kernel may cache many millions of inodes, so old records end earlier. That is safe for an
//! inode that is not open and has no usable name: an open that finds no record of the pages makes
//! the kernel drop them.

use super::file::{FileState, Present, Shown, Version};
use super::promises::Name;
use crate::Handle;
use crate::cache::truncated_tail::APPLIED_AFTER;
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, KernelName, KernelRecord};
use mooseng_core::seam::{Mono, Mutex, MutexGuard, now};
use mooseng_core::{guard, mark};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasherDefault, Hasher};
use std::time::Duration;

/// Number of hash maps, each with its own lock, so that threads seldom wait for each other.
const SHARDS: usize = 16;
/// If the kernel can use more names of one inode, it must expire them, so that the record stays short.
const NAMES_MAX: usize = 32;
/// A call that is under way is assumed to have used one of so many latest names of its inode.
const LATEST_NAMES: usize = 8;
/// Most inodes that a shard lists for [`KernelView::unexpired_names`].
const UNEXPIRED_KEPT: usize = 256;

#[derive(Default)]
struct Known {
    /// Answers that have named the inode, less those that the kernel has returned by FORGET.
    lookups: u64,
    /// When the last of these answers was given.
    named_at: Mono,
    /// Open descriptors, if this is a directory.
    directories: u32,
    /// The one name that the kernel has of a directory.
    name: Option<Box<Name>>,
    /// The names by which a system call may have reached the inode.
    given: Vec<GivenName>,
    /// The name that has left `given` last. A call that is under way may still have used it.
    withdrawn: Option<Box<Name>>,
    content: Content,
}

/// A name that the kernel has got for an inode.
struct GivenName {
    name: Name,
    /// The inode's change counter in the last answer with this name.
    change: u64,
    /// Identifies the last answer with this name, or the kernel's last move of it.
    serial: u64,
    times: NameTimes,
    state: NameState,
}

/// Whether the kernel can use a name. Each answer with the name makes it usable again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NameState {
    Usable,
    /// The kernel has been told to expire it.
    Expiring,
    /// The kernel has expired or dropped it under its directory's lock, so no rename holds it.
    Expired,
}

impl GivenName {
    fn is(&self, (parent, name): (InodeId, &[u8])) -> bool {
        self.name.0 == parent && self.name.1 == name
    }

    fn cached(&self, ino: InodeId) -> CachedName {
        CachedName { ino, name: self.name.clone(), times: self.times, serial: self.serial }
    }

    fn handed(&self) -> KernelName {
        KernelName { parent: self.name.0.get(), name: self.name.1.clone(), change: self.change }
    }

    /// Whether the name may have stopped leading to the inode, which has another name too.
    fn may_be_stale(&self, attr: &Attr) -> bool {
        !attr.has_hard_links() || self.change != attr.change
    }
}

/// The time to live of a name.
#[derive(Clone, Copy, Default)]
pub struct NameTimes {
    /// When the kernel has last got one.
    pub answered: Mono,
    /// Until when the kernel may use the name without a lookup.
    pub usable_until: Mono,
}

/// A name of an inode, as the kernel had it at some moment.
pub struct CachedName {
    pub ino: InodeId,
    pub name: Name,
    pub times: NameTimes,
    serial: u64,
}

impl CachedName {
    /// Groups names by their directories.
    pub fn by_directory(names: Vec<CachedName>) -> BTreeMap<InodeId, Vec<CachedName>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for cached in names {
            groups.entry(cached.name.0).or_default().push(cached);
        }
        groups
    }
}

/// What the kernel has of an inode.
#[derive(Default)]
enum Content {
    #[default]
    Unknown,
    Attributes(Shown),
    File(Box<FileState>),
    /// The listing of a directory in this version. With a handle, that open has told the kernel to
    /// drop an older one, which it does only when the opening thread runs.
    Listing(Version, Option<Handle>),
}

/// A hash map, because there are many records. It has no random seed, so that simulations can be
/// repeated.
#[expect(clippy::disallowed_types, reason = "its order is never read")]
type Records = std::collections::HashMap<InodeId, Known, BuildHasherDefault<IdHasher>>;

/// The masters choose inode ids, so a multiplication spreads them well enough.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u64(&mut self, id: u64) {
        self.0 = (self.0 ^ id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// The low bits of the product are the same for all ids of a shard, and the map chooses buckets
    /// by its low bits.
    fn finish(&self) -> u64 {
        self.0.rotate_left(26)
    }
}

/// A part of the records.
#[derive(Default)]
struct Shard {
    records: Records,
    /// The next search for old records waits for this many, so that a search which finds few is not
    /// repeated at once.
    pruned_above: usize,
    /// The last [`GivenName::serial`].
    serial: u64,
    /// Inodes that may have a name which has not expired. If there are too many, those with the highest
    /// numbers stay, because a file that is renamed into place is usually new.
    unexpired: BTreeSet<InodeId>,
}

impl Shard {
    fn given(&self, ino: InodeId) -> &[GivenName] {
        self.records.get(&ino).map_or(&[], |known| &known.given)
    }

    fn unexpired(&self, ino: InodeId) -> impl Iterator<Item = &GivenName> {
        self.given(ino).iter().filter(|it| it.state != NameState::Expired)
    }

    /// Adds or renews a name; `None` if the kernel does not have the inode.
    fn give(&mut self, attr: &Attr, name: (InodeId, &[u8])) -> Option<&mut GivenName> {
        let ino = InodeId(attr.inode);
        let serial = self.next_serial(ino);
        let (change, state) = (attr.change, NameState::Usable);
        let given = &mut self.records.get_mut(&ino)?.given;
        if let Some(at) = given.iter().position(|it| it.is(name)) {
            let known = &mut given[at];
            (known.change, known.serial, known.state) = (change, serial, state);
            return Some(known);
        }

        if given.len() >= NAMES_MAX {
            // Any other name may be the source of a rename.
            given.retain(|it| guard!(MANY_LINKS_HIDE_SOURCE, it.state != NameState::Expired));
        }
        let name = (name.0, Bytes::copy_from_slice(name.1));
        given.reserve_exact(1);
        Some(given.push_mut(GivenName { name, change, serial, times: NameTimes::default(), state }))
    }

    /// Must be called when a name of this inode becomes usable.
    fn next_serial(&mut self, ino: InodeId) -> u64 {
        if self.unexpired.insert(ino) && self.unexpired.len() > UNEXPIRED_KEPT {
            self.unexpired.pop_first();
        }
        self.serial += 1;
        self.serial
    }

    /// The record of a name, unless the kernel has got the name again since.
    fn unchanged(&mut self, cached: &CachedName) -> Option<&mut GivenName> {
        let given = &mut self.records.get_mut(&cached.ino)?.given;
        given.iter_mut().find(|it| it.serial == cached.serial)
    }
}

/// Which records may end before the kernel has dropped their inode.
pub struct Pruning<F, A> {
    /// About this many records are kept.
    pub records_max: usize,
    /// A younger record stays, because the kernel may still use the attributes that it got.
    pub age_min: A,
    /// Whether a file is open.
    pub is_open: F,
}

/// The records by inode. **Lock order:** before the client's caches.
#[derive(Default)]
pub struct KernelView {
    shards: [Mutex<Shard>; SHARDS],
}

impl KernelView {
    fn shard(&self, ino: InodeId) -> MutexGuard<'_, Shard> {
        self.shards[ino.get() as usize % SHARDS].lock()
    }

    /// Counts an answer that names an inode. Must be called before the kernel gets the answer.
    pub fn names(
        &self,
        ino: InodeId,
        pruning: &Pruning<impl Fn(InodeId) -> bool, impl Fn() -> Duration>,
    ) {
        let mut shard = self.shard(ino);
        let known = shard.records.entry(ino).or_default();
        known.lookups += 1;
        known.named_at = now();
        if shard.records.len() > shard.pruned_above.max(pruning.records_max / SHARDS) {
            Self::prune(&mut shard, pruning);
        }
    }

    /// Ends the older half of the records.
    fn prune(
        shard: &mut Shard,
        pruning: &Pruning<impl Fn(InodeId) -> bool, impl Fn() -> Duration>,
    ) {
        let mut times: Vec<Mono> = shard.records.values().map(|known| known.named_at).collect();
        let before = times.len();
        let now = now();
        let age_min = (pruning.age_min)();
        let median = *times.select_nth_unstable(before / 2).1;
        shard.records.retain(|ino, known| {
            let is_old = known.named_at <= median && now.since(known.named_at) > age_min;
            // A rename may take a promised name from the kernel's cache long after its answer.
            let is_usable = |it: &GivenName| now < it.times.usable_until + age_min;
            let may_be_source = guard!(PRUNING_HIDES_SOURCE, known.given.iter().any(is_usable));
            !is_old || may_be_source || known.directories > 0 || (pruning.is_open)(*ino)
        });
        let left = shard.records.len();
        if left < before {
            mark!("records of the kernel's inodes pruned");
        }
        shard.pruned_above = left + left / 4;
        shard.records.shrink_to(before);
    }

    /// The kernel returns `lookups` of the answers that have named an inode. The count of a record
    /// that was pruned and made anew is too low, so the record of an open file stays in any case.
    pub fn forget(&self, ino: InodeId, lookups: u64, is_open: impl Fn(InodeId) -> bool) {
        let mut shard = self.shard(ino);
        let Some(known) = shard.records.get_mut(&ino) else { return };
        known.lookups = known.lookups.saturating_sub(lookups);
        let is_kept = known.lookups > 0 || known.directories > 0 || is_open(ino);
        if !guard!(ANY_FORGET_ENDS_INODE, is_kept) {
            shard.records.remove(&ino);
        }
    }

    /// The records that a successor needs: those that `pruning` must keep, and those with the name
    /// of a directory.
    pub fn hand_over(
        &self,
        pruning: &Pruning<impl Fn(InodeId) -> bool, impl Fn() -> Duration>,
        present: impl Fn(InodeId) -> Present,
    ) -> Vec<KernelRecord> {
        let mut all = Vec::new();
        let now = now();
        let age_min = (pruning.age_min)();
        for shard in &self.shards {
            for (ino, known) in &mut shard.lock().records {
                let is_open = matches!(known.content, Content::File(_)) && (pruning.is_open)(*ino);
                if !is_open && known.name.is_none() && now.since(known.named_at) > age_min {
                    continue;
                }
                let (shown, pages) = match &mut known.content {
                    Content::File(file) => (Some(file.shown), Some(file.hand_over())),
                    Content::Attributes(shown) => (Some(*shown), None),
                    Content::Listing(..) | Content::Unknown => (None, None),
                };
                let (parent, name) = known.name.as_deref().cloned().unwrap_or_default();
                let shown = shown.map(|it| it.handed(&present(*ino)));
                let names = known.given.iter().filter(|it| it.state != NameState::Expired);
                all.push(KernelRecord {
                    inode: ino.get(),
                    lookups: known.lookups,
                    parent: parent.get(),
                    name,
                    shown,
                    pages,
                    names: names.map(GivenName::handed).collect(),
                });
            }
        }
        all
    }

    /// Adds a record of a predecessor. The kernel may use its names for as long as `names_last`.
    pub fn take_over(&self, from: &KernelRecord, names_last: Duration) {
        let content = match (from.shown.map(Shown::taken), &from.pages) {
            (Some(shown), Some(pages)) => Content::File(Box::new(FileState::taken(shown, pages))),
            (shown, _) => shown.map_or(Content::Unknown, Content::Attributes),
        };
        let name = (from.parent != 0)
            .then(|| Box::new((InodeId(from.parent), Bytes::copy_from_slice(&from.name))));
        let lookups = from.lookups;
        let known = Known { lookups, named_at: now(), name, content, ..Default::default() };
        let mut shard = self.shard(InodeId(from.inode));
        shard.records.insert(InodeId(from.inode), known);

        for handed in from.names.iter().filter(|_| guard!(SUCCESSOR_FORGETS_SOURCE, true)) {
            let attr = Attr { inode: from.inode, change: handed.change, ..Attr::default() };
            if let Some(given) = shard.give(&attr, (InodeId(handed.parent), &handed.name)) {
                given.times = NameTimes { answered: now(), usable_until: now() + names_last };
            }
        }
    }

    // ---- the names of an inode ----

    /// Records that the kernel gets this name with these attributes. Returns the inode's names if they
    /// are too many, and must be expired.
    pub fn gives(&self, attr: &Attr, name: (InodeId, &[u8])) -> Vec<CachedName> {
        let ino = InodeId(attr.inode);
        let mut shard = self.shard(ino);
        shard.give(attr, name);

        let usable = shard.given(ino).iter().filter(|it| it.state == NameState::Usable).count();
        let Some(known) = shard.records.get_mut(&ino).filter(|_| usable > NAMES_MAX) else {
            return Vec::new();
        };
        known.given.retain(|it| it.state != NameState::Expired);
        known.given.iter_mut().for_each(|it| it.state = NameState::Expiring);
        known.given.iter().map(|it| it.cached(ino)).collect()
    }

    /// Records that the masters have just shown these attributes for a name that the kernel has.
    pub fn confirms(&self, attr: &Attr, name: &Name) {
        let ino = InodeId(attr.inode);
        if let Some(known) = self.shard(ino).records.get_mut(&ino)
            && let Some(given) = known.given.iter_mut().find(|it| it.name == *name)
        {
            given.change = attr.change;
        }
    }

    /// Records that the kernel may cache a name for this long. An expiry that has begun since
    /// [`KernelView::gives`] does not cover this answer.
    pub fn times(&self, attr: &Attr, name: (InodeId, &[u8]), ttl: Duration) {
        if let Some(given) = self.shard(InodeId(attr.inode)).give(attr, name) {
            given.times.answered = now();
            // The time begins only when the kernel applies the answer.
            given.times.usable_until = given.times.usable_until.max(now() + ttl + APPLIED_AFTER);
        }
    }

    /// A name of an inode; `None` if the kernel does not have it, or has expired it.
    pub fn cached(&self, ino: InodeId, name: &Name) -> Option<CachedName> {
        let shard = self.shard(ino);
        shard.unexpired(ino).find(|it| it.name == *name).map(|it| it.cached(ino))
    }

    /// Some thousands at most of the names that the kernel has not expired, from the directories that
    /// pass the test.
    pub fn unexpired_names(&self, is_wanted: impl Fn(InodeId) -> bool) -> Vec<CachedName> {
        let mut names = Vec::new();
        for shard in &self.shards {
            let mut shard = shard.lock();
            let mut inodes = std::mem::take(&mut shard.unexpired);
            inodes.retain(|ino| {
                let wanted = shard.unexpired(*ino).filter(|it| is_wanted(it.name.0));
                names.extend(wanted.map(|it| it.cached(*ino)));
                shard.unexpired(*ino).next().is_some()
            });
            shard.unexpired = inodes;
        }
        names
    }

    /// The other names that the kernel has got of this inode, and that may lead elsewhere by now.
    pub fn former_names(&self, attr: &Attr, name: (InodeId, &[u8])) -> Vec<Name> {
        let ino = InodeId(attr.inode);
        let shard = self.shard(ino);
        let former = shard.unexpired(ino).filter(|it| !it.is(name) && it.may_be_stale(attr));
        former.map(|it| it.name.clone()).collect()
    }

    /// The names by which a call that is under way may have reached an inode.
    pub fn names_of(&self, ino: InodeId) -> Vec<Name> {
        let shard = self.shard(ino);
        let withdrawn = shard.records.get(&ino).and_then(|known| known.withdrawn.as_deref());
        shard
            .given(ino)
            .iter()
            .rev()
            .take(LATEST_NAMES)
            .map(|it| &it.name)
            .chain(withdrawn)
            .cloned()
            .collect()
    }

    /// The name that the kernel has got last for this inode.
    pub fn latest_name(&self, ino: InodeId) -> Option<Name> {
        Some(self.shard(ino).records.get(&ino)?.given.last()?.name.clone())
    }

    /// Records that the kernel is told to expire a name. Returns false if it was told before.
    pub fn begin_expiry(&self, cached: &CachedName) -> bool {
        let mut shard = self.shard(cached.ino);
        let usable = shard.unchanged(cached).filter(|it| it.state == NameState::Usable);
        usable.map(|it| it.state = NameState::Expiring).is_some()
    }

    /// The kernel has expired or dropped the name, so no call uses it without a new lookup.
    pub fn has_expired(&self, cached: &CachedName) {
        if let Some(given) = self.shard(cached.ino).unchanged(cached) {
            given.state = NameState::Expired;
            given.times = NameTimes::default();
        }
    }

    /// The same for a name that no longer leads to the inode.
    pub fn withdraw(&self, cached: &CachedName) {
        if let Some(known) = self.shard(cached.ino).records.get_mut(&cached.ino)
            && let Some(at) = known.given.iter().position(|it| it.serial == cached.serial)
        {
            known.withdrawn = Some(Box::new(known.given.remove(at).name));
        }
    }

    /// The kernel has moved its name of an inode, or with `None` removed it. Returns false if the
    /// kernel has not got that name for this inode.
    pub fn moves(&self, ino: InodeId, old: (InodeId, &[u8]), new: Option<&Name>) -> bool {
        let mut shard = self.shard(ino);
        let serial = shard.next_serial(ino);
        let Some(known) = shard.records.get_mut(&ino) else { return false };
        let Some(at) = known.given.iter().position(|it| it.is(old)) else { return false };

        let moved = known.given.remove(at);
        match new.cloned() {
            Some(name) => {
                known.given.push(GivenName { name, serial, state: NameState::Usable, ..moved })
            }
            None => known.withdrawn = Some(Box::new(moved.name)),
        }
        true
    }

    // ---- files ----

    /// Records that the kernel gets these attributes, after so many `losses` of written bytes.
    pub fn shows(&self, attr: &Attr, losses: u64) {
        let ino = InodeId(attr.inode);
        match &mut self.shard(ino).records.entry(ino).or_default().content {
            Content::File(file) => file.shows(attr),
            Content::Attributes(shown) => shown.add(attr),
            Content::Listing(..) => {}
            unknown @ Content::Unknown => {
                let version = Version { change: attr.change, losses };
                *unknown = Content::Attributes(Shown::new(version, attr.size));
            }
        }
    }

    /// Records that the kernel gets an answer to SETATTR. A program may open the file before the
    /// kernel has taken its size.
    pub fn sets(&self, attr: &Attr, losses: u64) {
        self.shows(attr, losses);
        let ino = InodeId(attr.inode);
        if let Some(Known { content: Content::Attributes(shown), .. }) =
            self.shard(ino).records.get_mut(&ino)
        {
            shown.is_resizing = guard!(CHMOD_SHOWS_OLD_SIZE, true);
        }
    }

    /// Calls `act` on the record of a file; `None` if the kernel has neither a descriptor nor a
    /// page of it.
    pub fn file<T>(&self, ino: InodeId, act: impl FnOnce(&mut FileState) -> T) -> Option<T> {
        match &mut self.shard(ino).records.get_mut(&ino)?.content {
            Content::File(file) => Some(act(file)),
            _ => None,
        }
    }

    /// [`KernelView::file`] for a file that is open. A new record of an unknown inode is outdated.
    pub fn open_file<T>(
        &self,
        ino: InodeId,
        now: &Present,
        act: impl FnOnce(&mut FileState) -> T,
    ) -> T {
        let mut shard = self.shard(ino);
        let content = &mut shard.records.entry(ino).or_default().content;
        let shown = match content {
            Content::File(file) => return act(file),
            Content::Attributes(shown) => *shown,
            _ => Shown::new(Version { change: 0, losses: u64::MAX }, now.size),
        };
        let mut file = Box::new(FileState::new(shown));
        let outcome = act(&mut file);
        *content = Content::File(file);
        outcome
    }

    /// A descriptor is closed. The record of a closed file without pages becomes small again.
    pub fn close_file(&self, ino: InodeId, handle: Handle, is_open: impl FnOnce() -> bool) {
        let mut shard = self.shard(ino);
        let Some(known) = shard.records.get_mut(&ino) else { return };
        let Content::File(file) = &mut known.content else { return };
        file.sees(handle);
        if file.is_idle() && !is_open() {
            known.content = Content::Attributes(file.shown);
        }
    }

    // ---- directories ----

    /// Records that the kernel gets this name of a directory.
    pub fn calls(&self, ino: InodeId, (parent, name): (InodeId, &[u8])) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino)
            && known.name.as_ref().is_none_or(|old| (old.0, &old.1[..]) != (parent, name))
        {
            known.name = Some(Box::new((parent, Bytes::copy_from_slice(name))));
        }
    }

    /// The name that the kernel has of a directory.
    pub fn name_of(&self, ino: InodeId) -> Option<Name> {
        self.shard(ino).records.get(&ino)?.name.as_deref().cloned()
    }

    /// Records that a directory is opened with a handle that uses the kernel's cached listing.
    /// Returns whether that has this version.
    pub fn open_listing(&self, ino: InodeId, handle: Handle, version: Version) -> bool {
        let mut shard = self.shard(ino);
        let content = &mut shard.records.entry(ino).or_default().content;
        let is_kept = matches!(content, Content::Listing(old, None) if *old == version);
        let is_outdated = guard!(OLD_LISTING_KEPT, !is_kept);
        if is_outdated {
            *content = Content::Listing(version, Some(handle));
        }
        !is_outdated
    }

    /// Records that the kernel lists through `handle`, which proves that it has ended that open.
    pub fn lists(&self, ino: InodeId, handle: Handle) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino)
            && let Content::Listing(_, opener) = &mut known.content
        {
            opener.take_if(|opener| *opener == handle);
        }
    }

    pub fn open_directory(&self, ino: InodeId) {
        self.shard(ino).records.entry(ino).or_default().directories += 1;
    }

    pub fn close_directory(&self, ino: InodeId) {
        if let Some(known) = self.shard(ino).records.get_mut(&ino) {
            known.directories = known.directories.saturating_sub(1);
        }
    }

    /// Whether the directory is open.
    pub fn is_open_directory(&self, ino: InodeId) -> bool {
        self.shard(ino).records.get(&ino).is_some_and(|known| known.directories > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: InodeId = InodeId(7);

    fn records(view: &KernelView) -> usize {
        view.shards.iter().map(|shard| shard.lock().records.len()).sum()
    }

    fn pruning() -> Pruning<impl Fn(InodeId) -> bool, impl Fn() -> Duration> {
        Pruning { records_max: 160, age_min: || Duration::ZERO, is_open: |ino| ino == FILE }
    }

    #[test]
    fn a_record_ends_when_all_its_lookups_are_returned() {
        let view = KernelView::default();
        (0..3).for_each(|_| view.names(FILE, &pruning()));
        view.forget(FILE, 1, |_| false);
        assert_eq!(records(&view), 1);
        view.forget(FILE, 2, |_| false);
        assert_eq!(records(&view), 0);
    }

    #[test]
    #[cfg(not(feature = "sim"))]
    fn records_are_bounded_and_those_of_open_files_stay() {
        let view = KernelView::default();
        (1..20_000).for_each(|ino| view.names(InodeId(ino), &pruning()));
        assert!(records(&view) <= 2 * 160, "{}", records(&view));
        view.forget(FILE, 5, |_| true);
        assert!(view.shard(FILE).records.contains_key(&FILE));
    }
}
