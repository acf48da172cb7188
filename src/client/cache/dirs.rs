//! The cached names of one directory.
//!
//! Every change of a directory raises its change counter. Entries that were recorded at one value
//! of the counter are valid for as long as the counter has that value, so a single answer with the
//! directory's attributes renews all of them. If an operation of this mount has raised the counter
//! by exactly one, its changes are made in the entries too. After any other change all entries are
//! dropped.

mod filter;
mod packed;

pub use filter::CRCS_PER_NAME;

use super::cookies::{Next, Order};
use super::lasting_names::LastingNames;
use super::prefetch::Misses;
use super::validity::Valid;
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind, ReaddirResult};
use mooseng_core::seam::Mono;
use mooseng_core::{guard, mark, shrunk};
use std::collections::BTreeMap;
use std::time::Duration;

/// With more cached names than this, looking up absent names does not make the client read more of
/// the directory.
const COMPLETE_NAMES_MAX: usize = 8192;

/// What the cache says about a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CachedName {
    /// The name leads to this inode.
    Is(InodeId),
    /// The directory has no such name.
    Absent,
    /// The cache does not know, so the masters must be asked.
    Unknown,
}

/// The inode that a name leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// Its number.
    pub inode: InodeId,
    /// A file, a directory, ...
    pub kind: FileKind,
}

impl Target {
    /// The inode with these attributes.
    pub fn of(attr: &Attr) -> Target {
        Target { inode: InodeId(attr.inode), kind: attr.kind() }
    }
}

/// A name with its position in listings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its position.
    pub cookie: u64,
    pub name: Bytes,
    /// The inode that it leads to.
    pub target: Target,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    target: Target,
    /// Its position in listings; 0 if the masters have not sent it yet.
    cookie: u64,
}

/// The cached names of a directory.
#[derive(Debug, Default)]
pub struct Dir {
    /// The value of the directory's change counter for which the entries are valid; 0 before
    /// anything is cached.
    change: u64,
    /// The highest value of the change counter in any answer.
    heard: u64,
    /// For how long the entries may be used without asking the masters.
    valid: Valid,
    /// Until when their time to live rests on the leader's word. Answers of followers do not
    /// prolong this.
    pub confirmed_until: Mono,
    /// Until then, a higher change counter may come from an operation of this mount whose answer is
    /// on its way.
    own_until: Mono,
    /// `None` marks a name that is known to be absent.
    entries: BTreeMap<Bytes, Option<Entry>>,
    /// Whether `entries` has every name of the directory.
    complete: bool,
    /// Valid together with the entries.
    filter: Option<filter::Filter>,
    /// The cache has had no room for the whole filter.
    is_too_large: bool,
    order: Order,
    /// Names that are not in `entries` and `order` yet.
    packed: Option<Box<packed::Packed>>,
    /// The parent directory, if it is known.
    parent: Option<InodeId>,
    misses: Misses,
    /// Names that are valid even if the entries are not.
    pub lasting: LastingNames,
}

impl Dir {
    /// What the cache says about `name`, however old that is.
    pub fn find(&self, name: &[u8]) -> CachedName {
        let known = match self.entries.get(name) {
            Some(Some(entry)) => CachedName::Is(entry.target.inode),
            Some(None) => CachedName::Absent,
            None if self.complete => CachedName::Absent,
            None if self.filter.as_ref().is_some_and(|it| it.excludes(name)) => {
                return CachedName::Absent;
            }
            None => return CachedName::Unknown,
        };
        self.misses.hit();
        known
    }

    /// The inode that `name` led to when it was last seen; may be out of date.
    pub fn hint(&self, name: &[u8]) -> Option<InodeId> {
        self.entries.get(name)?.map(|entry| entry.target.inode)
    }

    /// Whether `name` was absent when it was last seen.
    pub fn was_absent(&self, name: &[u8]) -> bool {
        matches!(self.entries.get(name), Some(None))
    }

    /// Like [`Dir::hint`], but also tells the kind of the inode.
    pub fn target(&self, name: &[u8]) -> Option<Target> {
        self.entries.get(name)?.map(|entry| entry.target)
    }

    /// The cached names that lead to other inodes than directories.
    pub fn files(&self) -> impl Iterator<Item = (&Bytes, InodeId)> {
        let targets =
            self.entries.iter().filter_map(|(name, it)| Some((name, it.as_ref()?.target)));
        targets.filter(|(_, it)| it.kind != FileKind::Directory).map(|(name, it)| (name, it.inode))
    }

    /// Cached names, including absent ones.
    pub fn len(&self) -> usize {
        let packed = self.packed.as_ref().map_or(0, |it| it.len());
        let filter = self.filter.as_ref().map_or(0, |it| it.len());
        self.entries.len() + self.lasting.len() + packed + filter
    }

    /// Whether this mount has changed the directory a moment ago.
    pub fn is_changed_here(&self, now: Mono) -> bool {
        now < self.own_until
    }

    /// Whether this mount has listed the directory lately.
    pub fn is_listed(&self, now: Mono) -> bool {
        (self.complete || self.packed.is_some()) && now < self.valid.horizon
    }

    /// Whether the names are those from when the directory's change counter had this value.
    pub fn is_of(&self, change: u64) -> bool {
        self.change == change
    }

    /// Whether the directory had no names when the cache was last valid.
    pub fn is_empty(&self) -> bool {
        self.complete && self.entries.values().all(Option::is_none)
    }

    /// For how long the names may be used without asking the masters.
    pub(super) fn valid(&self) -> &Valid {
        &self.valid
    }

    /// The names are valid for this reason too.
    pub fn renew(&mut self, valid: impl Into<Valid>) {
        self.valid.extend(valid.into());
    }

    /// Another mount has changed the directory, or may do so from now on.
    pub fn outdate(&mut self) {
        (self.valid, self.confirmed_until, self.own_until) = Default::default();
    }

    /// Forgets everything but the statistics of misses.
    pub fn clear(&mut self) {
        *self = Dir { misses: std::mem::take(&mut self.misses), ..Dir::default() };
    }

    /// Drops the names. The change counter stays, so names found from now on are cached again.
    pub fn forget_names(&mut self) {
        self.entries.clear();
        (self.order, self.packed, self.filter) = Default::default();
        self.complete = false;
    }

    /// Records the directory's change counter from an answer that has attributes but no names. It
    /// renews the entries if the directory has not changed, and drops them otherwise. While this
    /// mount itself changes the directory, such an answer may overtake the one to an operation of
    /// this mount. Then the entries stay until that answer shows whether another mount has made a
    /// change too, and at most until they expire.
    pub fn learn_change(&mut self, change: u64, valid: impl Into<Valid>, now: Mono) {
        self.heard = self.heard.max(change);
        let may_be_own = guard!(OWN_CHANGE_VOIDS_NAMES, now < self.own_until);
        if change <= self.change || !may_be_own {
            self.observe(change, valid);
        }
    }

    /// An operation of this mount on the directory is under way, however long ago the last one was.
    pub fn expect_own_change(&mut self, until: Mono) {
        self.own_until = self.own_until.max(until);
    }

    /// Whether no answer has shown a later state of the directory than the entries.
    fn is_newest(&self) -> bool {
        self.heard <= self.change
    }

    /// Must be called before names from an answer of the masters are recorded. In that answer the
    /// directory's change counter was `change`. Returns `false` if the answer is older than the
    /// cache; then its names must not be recorded.
    pub fn observe(&mut self, change: u64, valid: impl Into<Valid>) -> bool {
        if change < self.change {
            return false;
        }
        if change > self.change {
            self.forget_names();
            self.parent = None;
            self.change = change;
        }
        self.renew(valid);
        true
    }

    /// Records the result of a lookup whose answer [`Dir::observe`] accepted.
    pub fn record(&mut self, name: &[u8], target: Option<Target>) {
        self.unpack();
        let Some(target) = target else { return self.remove(name) };
        match self.entries.get_mut(name) {
            // The position belongs to the name, whatever inode the name leads to.
            Some(Some(entry)) => entry.target = target,
            _ => {
                let entry = Entry { target, cookie: 0 };
                self.entries.insert(Bytes::copy_from_slice(name), Some(entry));
            }
        }
    }

    fn remove(&mut self, name: &[u8]) {
        let known = if self.complete {
            // With all names cached, a name without an entry is absent.
            self.entries.remove(name)
        } else {
            self.entries.insert(Bytes::copy_from_slice(name), None)
        };
        if let Some(Some(entry)) = known {
            self.order.remove(entry.cookie);
        }
    }

    /// Records an operation of this mount. It has made these names lead to these inodes (`None`:
    /// removed the name), and raised the change counter to `change`.
    pub fn own_change(
        &mut self,
        names: &[(&[u8], Option<Target>)],
        change: u64,
        valid: impl Into<Valid>,
    ) {
        let valid = valid.into();
        names.iter().for_each(|(name, _)| self.lasting.end(Some(name)));
        self.own_until = self.own_until.max(valid.horizon);
        if change <= self.change {
            return;
        }
        if change != self.change + 1 {
            self.forget_names();
            self.parent = None;
        }
        self.renew(valid);
        self.change = change;
        self.unpack();
        for (name, target) in names {
            if target.is_some() && self.hint(name).is_none() {
                self.order.name_added();
            }
            if let Some(filter) =
                self.filter.as_mut().filter(|_| guard!(FILTER_LACKS_OWN_NAMES, true))
            {
                filter.add(name);
            }
            self.record(name, *target);
        }
    }

    /// Records that this mount has just created the directory in `parent`, so that it is empty.
    pub fn created(&mut self, parent: InodeId, change: u64, valid: impl Into<Valid>) {
        let order = Order::of_empty_directory();
        let parent = Some(parent);
        let valid = valid.into();
        let own_until = valid.horizon;
        *self = Dir { change, valid, own_until, complete: true, order, parent, ..Dir::default() };
    }

    /// Records that this mount has moved the directory to `parent`.
    pub fn moved(&mut self, parent: InodeId) {
        self.parent = Some(parent);
    }

    /// Records a page of the listing that begins after `cookie`, whose answer [`Dir::observe`]
    /// accepted.
    pub fn page(&mut self, cookie: u64, page: &ReaddirResult) {
        self.parent = Some(InodeId(page.parent)).filter(|parent| parent.get() != 0);
        let is_bare = cookie > 0 && page.entries.first().is_some_and(|entry| entry.attr.is_none());
        let range = cookie..self.order.end_of(cookie, page);
        if is_bare
            && !self.complete
            && self.packed.get_or_insert_default().push(range, &page.entries)
        {
            mark!("names of a listing kept packed");
            return;
        }
        self.unpack();
        for entry in &page.entries {
            self.put(
                entry.cookie,
                &entry.name,
                Target { inode: InodeId(entry.inode), kind: entry.kind() },
            );
        }
        self.order.read(cookie, page);
        self.complete |= self.order.is_whole();
    }

    fn put(&mut self, cookie: u64, name: &[u8], target: Target) {
        // A slice would keep its whole page in memory.
        let name = Bytes::copy_from_slice(name);
        self.order.put(cookie, name.clone());
        self.entries.insert(name, Some(Entry { target, cookie }));
    }

    /// Must be called before a name is recorded.
    fn unpack(&mut self) {
        let Some(packed) = self.packed.take() else { return };
        packed.names(0).for_each(|it| self.put(it.cookie, &it.name, it.target));
        self.order.join(packed.range.start, packed.range.end);
        self.complete |= self.order.is_whole();
    }

    /// The parent directory and the last cookie that a name can have, if both are known for the
    /// newest state of the directory that the client has heard of.
    pub fn end(&self) -> Option<(InodeId, u64)> {
        Some((self.parent.filter(|_| self.is_newest())?, self.order.last()?))
    }

    /// All names with cookies up to this one are cached; 0 if the cache is known to be out of date.
    pub fn read_to(&self) -> u64 {
        if self.is_newest() { self.order.read_to() } else { 0 }
    }

    /// At most `count` names after `cookie`, for a listing that ends with the cookie `last`. After
    /// [`Dir::valid`] ends, the names may be out of date, but [`Next::End`] is still right, because
    /// a range of cookies never gains a name.
    pub fn after(&self, cookie: u64, last: u64, count: usize) -> Next<Listed> {
        let listed = |(cookie, name): (u64, &Bytes)| {
            let target = self.entries.get(name).copied().flatten()?.target;
            Some(Listed { cookie, name: name.clone(), target })
        };
        match self.order.after(cookie, last, count) {
            Next::Names(_) if !self.is_newest() => Next::Ask(cookie),
            Next::Names(names) => Next::Names(names.into_iter().filter_map(listed).collect()),
            Next::End => Next::End,
            Next::Ask(from) => {
                let packed = self.packed.as_ref().filter(|_| self.is_newest());
                packed.map_or(Next::Ask(from), |packed| packed.after(from, last, count))
            }
        }
    }

    /// Must be called after a lookup of `name` has missed the cache and its result was recorded. If
    /// a page of `names` names would now save enough further lookups, returns the cookie after
    /// which that page should begin.
    pub fn missed(&mut self, name: &[u8], now: Mono, ttl: Duration, names: usize) -> Option<u64> {
        let from = match self.entries.get(name) {
            // The name was cached, but the attributes of its inode were not. The page that has the
            // name brings them together with those of its neighbours.
            Some(Some(entry)) if entry.cookie > 0 => {
                (entry.cookie - 1) / names as u64 * names as u64
            }
            Some(Some(_)) => self.order.read_to(),
            // If all names are cached, a page adds nothing, because any answer about the directory
            // renews all entries.
            _ if self.complete || self.entries.len() >= shrunk!(COMPLETE_NAMES_MAX) => {
                return None;
            }
            _ => self.order.read_to(),
        };
        self.misses.missed(now, ttl, names).then_some(from)
    }

    /// Returns false if a page is being read. Otherwise [`Dir::read_done`] must follow.
    pub fn begin_read(&mut self) -> bool {
        self.misses.begin_read()
    }

    /// Most reads of the masters' disk for the page that [`Dir::missed`] asked for.
    pub fn reads_max(&self) -> u32 {
        self.misses.reads_max
    }

    /// The page that [`Dir::missed`] asked for has arrived, or reading it has failed.
    pub fn read_done(&mut self) {
        self.misses.read_done();
    }

    /// Whether a page that [`Dir::missed`] asked for is being read.
    pub fn is_reading(&self) -> bool {
        self.misses.is_reading()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb::DirEntry;

    impl Dir {
        fn get(&self, name: &[u8], now: Mono) -> CachedName {
            if self.valid.reasons().is_valid(now) { self.find(name) } else { CachedName::Unknown }
        }
    }

    const TTL: Duration = Duration::from_secs(1);

    fn at(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    fn file(inode: u64) -> Option<Target> {
        Some(Target { inode: InodeId(inode), kind: FileKind::Regular })
    }

    /// A page whose names are `n` and their cookie; each leads to the inode with that number.
    fn page(cookies: impl IntoIterator<Item = u64>, next: u64, end: bool) -> ReaddirResult {
        let entry = |cookie: u64| DirEntry {
            name: format!("n{cookie}").into(),
            inode: cookie,
            cookie,
            kind: FileKind::Regular.into(),
            attr: Some(Attr::default()),
            ..DirEntry::default()
        };
        let entries = cookies.into_iter().map(entry).collect();
        ReaddirResult { entries, end, parent: 1, next_cookie: next }
    }

    fn listed(dir: &Dir, cookie: u64, last: u64) -> Next<u64> {
        match dir.after(cookie, last, 99) {
            Next::Names(names) => {
                Next::Names(names.iter().map(|name| name.target.inode.get()).collect())
            }
            Next::End => Next::End,
            Next::Ask(from) => Next::Ask(from),
        }
    }

    #[test]
    fn entries_live_as_long_as_the_change_counter() {
        let mut dir = Dir::default();
        assert!(dir.observe(5, at(1000)));
        dir.record(b"a", file(7));
        dir.record(b"b", None);
        assert_eq!(dir.get(b"a", at(10)), CachedName::Is(InodeId(7)));
        assert_eq!(dir.get(b"b", at(10)), CachedName::Absent);
        assert_eq!(dir.get(b"c", at(10)), CachedName::Unknown);
        assert_eq!(dir.get(b"a", at(1000)), CachedName::Unknown, "expired");
        assert!(dir.observe(5, at(2000)));
        assert_eq!(dir.get(b"a", at(1500)), CachedName::Is(InodeId(7)), "renewed");
        assert!(!dir.observe(4, at(9000)), "an older answer is refused");
        assert!(dir.observe(6, at(2500)));
        assert_eq!(dir.get(b"a", at(1500)), CachedName::Unknown);
    }

    #[test]
    fn operations_of_this_mount_keep_the_other_entries() {
        let mut dir = Dir::default();
        dir.observe(5, at(1000));
        dir.page(0, &page([3], 4, true));
        assert_eq!(dir.get(b"zzz", at(1)), CachedName::Absent);
        dir.own_change(&[(b"b", file(2))], 6, at(1000));
        dir.own_change(&[(b"n3", None)], 7, at(1000));
        assert_eq!(dir.get(b"b", at(1)), CachedName::Is(InodeId(2)));
        assert_eq!(dir.get(b"n3", at(1)), CachedName::Absent);
        assert_eq!(dir.get(b"zzz", at(1)), CachedName::Absent, "still complete");
        dir.own_change(&[(b"c", file(3))], 9, at(1000));
        assert_eq!(
            dir.get(b"b", at(1)),
            CachedName::Unknown,
            "another client made a change in between"
        );
        assert_eq!(dir.get(b"c", at(1)), CachedName::Is(InodeId(3)));
        assert_eq!(dir.get(b"zzz", at(1)), CachedName::Unknown);
        dir.own_change(&[(b"c", None)], 9, at(1000));
        assert_eq!(
            dir.get(b"c", at(1)),
            CachedName::Is(InodeId(3)),
            "the entries are newer than the reply"
        );
    }

    #[test]
    fn attributes_that_overtake_an_own_change_do_not_drop_the_names() {
        let mut dir = Dir::default();
        dir.created(InodeId(1), 5, at(1000));
        dir.own_change(&[(b"a", file(2))], 6, at(1010));
        dir.learn_change(7, at(1020), at(20));
        assert_eq!(dir.get(b"zzz", at(21)), CachedName::Absent, "still complete");
        dir.own_change(&[(b"b", file(3))], 7, at(1015));
        assert_eq!(dir.get(b"a", at(22)), CachedName::Is(InodeId(2)));
        assert_eq!(dir.get(b"zzz", at(22)), CachedName::Absent);
        dir.learn_change(8, at(1030), at(30));
        dir.own_change(&[(b"c", file(4))], 9, at(1040));
        assert_eq!(dir.get(b"a", at(41)), CachedName::Unknown, "another mount changed it too");
        dir.record(b"a", file(2));
        dir.learn_change(10, at(9000), at(2000));
        assert_eq!(
            dir.get(b"a", at(2001)),
            CachedName::Unknown,
            "this mount changed nothing lately"
        );
    }

    #[test]
    fn a_listing_ignores_names_that_are_known_to_be_out_of_date() {
        let mut dir = Dir::default();
        dir.observe(1, at(1000));
        dir.page(0, &page([3, 4], 5, true));
        dir.own_change(&[(b"n3", file(7))], 2, at(1000));
        dir.learn_change(3, at(1001), at(1));
        assert_eq!((dir.end(), listed(&dir, 0, 4)), (None, Next::Ask(0)));
        dir.own_change(&[(b"n4", file(8))], 3, at(1002));
        assert_eq!(listed(&dir, 0, 4), Next::Names(vec![7, 8]));
    }

    #[test]
    fn pages_make_the_cache_complete_only_without_a_gap() {
        let mut dir = Dir::default();
        dir.observe(1, at(1000));
        dir.page(50, &page([60], 61, true));
        assert_eq!(dir.get(b"q", at(1)), CachedName::Unknown);
        dir.page(0, &page([3, 20], 61, false));
        assert_eq!(dir.get(b"q", at(1)), CachedName::Unknown);
        dir.page(20, &page([50], 61, false));
        assert_eq!(dir.get(b"q", at(1)), CachedName::Absent);
    }

    #[test]
    fn pages_without_attributes_get_their_index_with_the_first_lookup() {
        let mut dir = Dir::default();
        dir.observe(1, at(1000));
        dir.page(0, &page([3], 8, false));
        for (cookie, mut bare) in [(3, page([4, 5], 8, false)), (5, page([7], 8, true))] {
            bare.entries.iter_mut().for_each(|entry| entry.attr = None);
            dir.page(cookie, &bare);
        }
        assert_eq!((dir.len(), listed(&dir, 3, 7)), (4, Next::Names(vec![4, 5, 7])));
        assert_eq!(dir.get(b"n5", at(1)), CachedName::Unknown);
        dir.record(b"n5", file(5));
        assert_eq!(dir.get(b"n7", at(1)), CachedName::Is(InodeId(7)));
        assert_eq!(dir.get(b"q", at(1)), CachedName::Absent);
        assert_eq!((dir.len(), listed(&dir, 0, 7)), (4, Next::Names(vec![3, 4, 5, 7])));
    }

    #[test]
    fn a_listing_shows_operations_of_this_mount() {
        let mut dir = Dir::default();
        dir.observe(1, at(1000));
        dir.page(0, &page([3, 4, 5, 6], 7, true));
        let (parent, last) = dir.end().expect("the page had both");
        assert_eq!((parent, last), (InodeId(1), 6));
        dir.own_change(&[(b"n3", None), (b"new", file(3))], 2, at(1000));
        dir.own_change(&[(b"n4", None), (b"n6", file(4))], 3, at(1000));
        assert_eq!(
            listed(&dir, 0, last),
            Next::Names(vec![5, 4]),
            "renamed over n6, in its position"
        );
        assert_eq!(listed(&dir, 6, last), Next::End);
        assert_eq!(dir.end(), None, "only the masters know the position of the new name");
        assert_eq!(dir.read_to(), 6);
        dir.page(6, &page([7], 8, true));
        assert_eq!(listed(&dir, 6, u64::MAX), Next::Names(vec![7]));
        dir.observe(9, at(1000));
        assert_eq!(listed(&dir, 0, last), Next::Ask(0));
    }

    #[test]
    fn lookups_that_miss_bring_the_page_with_their_names() {
        let miss =
            |dir: &mut Dir, name: &[u8]| (0..3).find_map(|_| dir.missed(name, at(1), TTL, 8));
        let mut dir = Dir::default();
        dir.observe(1, at(1000));
        dir.record(b"a", file(2));
        assert_eq!(miss(&mut dir, b"a"), Some(0), "its position is not known");
        assert!(dir.is_reading());
        dir.page(0, &page(3..9, 40, false));
        dir.read_done();
        dir.misses = Misses::default();
        assert_eq!(miss(&mut dir, b"absent"), Some(8), "reading goes on");
        dir.page(8, &page(9..40, 40, true));
        dir.misses = Misses::default();
        assert_eq!(miss(&mut dir, b"n20"), Some(16), "the page that has the name");
        dir.misses = Misses::default();
        assert_eq!(miss(&mut dir, b"absent"), None, "all names are known");
        dir.forget_names();
        assert_eq!(miss(&mut dir, b"absent"), Some(0));
    }
}
