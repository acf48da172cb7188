//! One inode as this mount caches it, and the bounded table of cached inodes.

use super::dirs::Dir;
use super::file::{FileData, Pin};
use super::pending::Ahead;
use super::uncommitted::WRITES_APART_NS;
use super::validity::Validity;
use super::xattrs::Xattrs;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::Attr;
use mooseng_core::posix::effects::without_privileges;
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_core::{guard, maybe};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// The mutable part of an inode.
#[derive(Debug, Default)]
pub struct InodeState {
    /// The attributes that the masters last gave.
    pub attr: Option<Attr>,
    /// Whether `attr` and the other cached facts may be used without asking the masters.
    pub validity: Validity,
    /// The cached names, if this is a directory.
    pub dir: Option<Box<Dir>>,
    /// Data and write-back, if this is a regular file.
    pub file: Option<Box<FileData>>,
    /// The cached extended attributes.
    pub xattrs: Option<Box<Xattrs>>,
    /// The names that this mount has made in this directory since it last listed it.
    pub unlisted: Option<Box<Unlisted>>,
    /// The directory in which this mount has last found or made the inode; 0 if that is not known.
    pub found_in: InodeId,
    /// The name under which this mount has last made, renamed, written or leased the inode. A rescue
    /// needs it, because the masters cannot tell the name of an inode.
    pub name: Option<Box<super::unsaved::Name>>,
    /// [`Syncs::count`](super::syncs::Syncs::count) when this process made the inode, if it has.
    pub syncs_at_birth: Option<u32>,

    /// Operations that this cached state does not have, or has before the masters.
    pub ahead: Ahead,
    /// The extents of this closed file were evicted. The kernel may still have its pages, so only a
    /// read loads them again.
    pub has_lost_extents: bool,
}

/// The CRCs of names.
#[derive(Debug, Default)]
pub struct Unlisted {
    sorted: BTreeSet<u32>,
    /// Sorting many at once takes a fraction of the time, because the set is then in the
    /// processor's cache.
    added: Vec<u32>,
}

impl Unlisted {
    const ADDED_MAX: usize = 256;

    /// Adds a name.
    pub fn add(&mut self, crc: u32) {
        if self.added.len() == Self::ADDED_MAX {
            self.sorted.extend(self.added.drain(..));
        }
        self.added.push(crc);
    }

    /// Removes a name. Returns whether it was there.
    pub fn remove(&mut self, crc: u32) -> bool {
        self.sorted.extend(self.added.drain(..));
        self.sorted.remove(&crc)
    }
}

impl InodeState {
    /// The attributes including uncommitted writes.
    pub fn view(&self) -> Option<Attr> {
        let mut attr = self.attr?;
        if let Some(file) = &self.file
            && file.is_dirty()
        {
            let end = file.uncommitted.floating_size();
            attr.size = attr.size.max(end.unwrap_or_else(|| file.uncommitted.dirty_end()));
            // Programs take a file with too few blocks for a sparse one, and do not read it. Too
            // many do no harm, so bytes that replace committed ones count twice until their commit,
            // up to the size.
            let most = attr.allocated.saturating_add(file.uncommitted.dirty_bytes() as u64);
            attr.allocated = attr.allocated.max(most.min(attr.size));
            attr.mtime_ns = if file.uncommitted.keeps_mtime() {
                attr.mtime_ns
            } else {
                file.uncommitted.written_at()
            };
            attr.ctime_ns = attr.ctime_ns.max(file.uncommitted.written_at());
        }
        if guard!(
            SETUID_SHOWN_AFTER_WRITE,
            self.file.as_ref().is_some_and(|file| file.kills_priv())
        ) {
            attr.mode = without_privileges(attr.mode);
        }
        Some(attr)
    }

    /// Records the time of a write that happens at `now_ns` by the leader's clock, for the file's
    /// mtime. The recorded time is later than every earlier change of the file. It also differs
    /// from the mtime that stat has shown so far, even if a program has set that mtime, because
    /// programs such as make and rsync notice a change only when mtime changes.
    pub fn modified(&mut self, now_ns: i64) {
        let Some(shown) = self.view() else {
            self.file().uncommitted.set_written_at(now_ns);
            return;
        };
        let at = now_ns.max(shown.ctime_ns.saturating_add(WRITES_APART_NS));
        let apart = at.saturating_sub(shown.mtime_ns);
        let too_close = (0..WRITES_APART_NS).contains(&apart);
        let at = if too_close { shown.mtime_ns.saturating_add(WRITES_APART_NS) } else { at };
        self.file().uncommitted.set_written_at(at);
    }

    /// Whether this mount has made the change that raised the file's counter to `change`, so that
    /// the extents stay valid if that change is made in them too.
    pub fn is_own_change(&self, change: u64) -> bool {
        let known = self.file.as_ref().map_or(0, |file| file.extents.change);
        known + 1 == change || (known < change && self.has_hold())
    }

    /// The file part, created when it is first needed.
    pub fn file(&mut self) -> &mut FileData {
        let change = self.attr.map_or(0, |attr| attr.change);
        self.file.get_or_insert_with(|| {
            let mut file = Box::<FileData>::default();
            file.extents.reset(change);
            file
        })
    }

    /// The directory part, created when it is first needed.
    pub fn dir(&mut self) -> &mut Dir {
        self.dir.get_or_insert_default()
    }

    /// Whether this is a file with uncommitted bytes.
    pub fn is_dirty(&self) -> bool {
        self.file.as_deref().is_some_and(FileData::is_dirty)
    }

    /// Size including uncommitted writes.
    pub fn size(&self) -> u64 {
        self.view().map_or(0, |attr| attr.size)
    }

    /// [`InodeState::size`] without floating bytes, which no read can find yet.
    pub fn placed_size(&self) -> u64 {
        if self.floats() { self.attr.map_or(0, |attr| attr.size) } else { self.size() }
    }

    /// Whether this is a file with floating bytes.
    pub fn floats(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.uncommitted.floats())
    }

    /// Whether the file has floating bytes that may come to lie before the offset `end`.
    pub fn floats_before(&self, end: u64) -> bool {
        self.floats() && end > self.placed_size()
    }

    /// Whether the inode must stay in the cache.
    fn is_busy(&self) -> bool {
        // The next rename or link of the file must report a loss of written bytes. That is
        // impossible if the file has no name left, or if the bytes were lost because the masters
        // had deleted the inode (ESTALE).
        let named = self.attr.is_some_and(|attr| attr.nlink > 0);
        self.file.as_ref().is_some_and(|f| {
            let unreported = named && f.failures.lost().is_some_and(|why| why != Errno::ESTALE);
            f.opens.any() || f.opens.pin() != Pin::None || f.is_dirty() || unreported
        })
    }
}

/// A cached inode.
#[derive(Debug)]
pub struct Inode {
    /// Its number.
    pub id: InodeId,
    state: Mutex<InodeState>,
    /// Notified when a flight has ended or an error was recorded.
    pub changed: Notify,
    /// Whether the inode was used since the search for an inode to evict last passed it.
    used: AtomicBool,
    /// Whether [`Dirty`](super::dirty::Dirty) lists the inode. It is cleared only while the state is locked.
    pub(super) is_listed: AtomicBool,
}

impl Inode {
    fn new(id: InodeId) -> Inode {
        Inode {
            id,
            state: Mutex::default(),
            changed: Notify::new(),
            used: AtomicBool::new(true),
            is_listed: AtomicBool::new(false),
        }
    }

    /// Locks the state. The lock must not be held across an await.
    pub fn lock(&self) -> MutexGuard<'_, InodeState> {
        self.state.lock()
    }

    /// Waits until `ready` returns a value. Calls `ready` at once, and again after each
    /// notification of `changed`.
    pub async fn wait_until<T>(&self, mut ready: impl FnMut(&mut InodeState) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(value) = ready(&mut self.lock()) {
                return value;
            }
            changed.await;
        }
    }
}

/// The cached inodes. Those in use always stay; the number of the others is bounded.
#[derive(Debug)]
pub struct Table {
    inodes: Mutex<Inodes>,
    inodes_max: usize,
}

#[derive(Debug, Default)]
struct Inodes {
    map: BTreeMap<InodeId, Arc<Inode>>,
    /// The inode that the search for inodes to evict has passed last.
    hand: InodeId,
}

impl Table {
    /// An empty table.
    pub fn new(inodes_max: usize) -> Table {
        Table { inodes: Mutex::default(), inodes_max }
    }

    /// The inode, if it is cached.
    pub fn get(&self, id: InodeId) -> Option<Arc<Inode>> {
        let inode = self.inodes.lock().map.get(&id).cloned()?;
        inode.used.store(true, Ordering::Relaxed);
        Some(inode)
    }

    /// [`Table::get`] for a look that does not count as a use of the inode.
    pub fn peek(&self, id: InodeId) -> Option<Arc<Inode>> {
        self.inodes.lock().map.get(&id).cloned()
    }

    /// The inode, which is added to the cache if it is not there.
    pub fn get_or_new(&self, id: InodeId) -> Arc<Inode> {
        let mut inodes = self.inodes.lock();
        if let Some(inode) = inodes.map.get(&id) {
            inode.used.store(true, Ordering::Relaxed);
            return inode.clone();
        }
        let inode = Arc::new(Inode::new(id));
        inodes.map.insert(id, inode.clone());
        if inodes.map.len() > self.inodes_max {
            inodes.evict(self.inodes_max);
        }
        inode
    }

    /// All cached inodes.
    pub fn all(&self) -> Vec<Arc<Inode>> {
        self.inodes.lock().map.values().cloned().collect()
    }

    /// The cached inodes of snapshots and of the trash.
    pub fn past(&self) -> Vec<Arc<Inode>> {
        let inodes = self.inodes.lock();
        let high = inodes.map.range(InodeId(InodeId::PAST_BITS)..);
        high.filter(|(id, _)| id.is_past()).map(|(_, inode)| inode.clone()).collect()
    }

    /// Number of cached inodes.
    pub fn len(&self) -> usize {
        self.inodes.lock().map.len()
    }
}

impl Inodes {
    /// Evicts inodes that are not in use and were not used since the search last passed them (the
    /// "second chance" algorithm), until there are a few less than `keep`.
    fn evict(&mut self, keep: usize) {
        let surplus = self.map.len().saturating_sub(keep) + keep / 32;
        let mut tries = surplus * 4 + 8;
        let mut forgotten = 0;
        while forgotten < surplus && tries > 0 {
            tries -= 1;
            let next = self.map.range(InodeId(self.hand.0 + 1)..).next().map(|(id, _)| *id);
            let Some(id) = next.or_else(|| self.map.first_key_value().map(|(id, _)| *id)) else {
                return;
            };
            self.hand = id;
            let inode = &self.map[&id];
            let idle = Arc::strong_count(inode) == 1 && !inode.used.swap(false, Ordering::Relaxed);
            if idle && !inode.lock().is_busy() {
                self.map.remove(&id);
                forgotten += 1;
            }
        }
        maybe!(forgotten > 0, "inode forgotten by the client");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb::CommitOp;
    use mooseng_core::seam::Mono;

    #[test]
    fn the_table_stays_bounded_and_keeps_what_is_in_use() {
        let table = Table::new(16);
        let open = table.get_or_new(InodeId(5));
        open.lock().file().opens.open(Mono(0), libc::O_WRONLY);
        drop(open);
        let held = table.get_or_new(InodeId(6));
        for id in 100..1000 {
            table.get_or_new(InodeId(id));
        }
        assert!(table.len() <= 40, "{}", table.len());
        assert!(table.get(InodeId(5)).is_some());
        assert!(table.get(held.id).is_some());
    }

    /// A file is closed while the client's request for a pin is under way. When the masters then
    /// answer that request, the client has already released the pin, and must request a new one
    /// after the next open.
    #[test]
    fn a_released_pin_is_requested_again() {
        let mut file = FileData::default();
        file.opens.open(Mono(0), libc::O_WRONLY);
        assert!(file.opens.request_pin() && !file.opens.request_pin());
        file.opens.close(libc::O_WRONLY);
        assert!(file.opens.release_pin() && !file.opens.release_pin());
        file.opens.pinned();
        file.opens.open(Mono(0), libc::O_WRONLY);
        assert!(!file.opens.request_pin(), "the release is still under way");
        file.opens.unpinned();
        assert!(file.opens.request_pin());
        file.opens.pinned();
        assert_eq!(file.opens.pin(), Pin::Held);
    }

    /// A rename of the file must still report the loss.
    #[test]
    fn an_inode_with_an_unreported_loss_stays_cached() {
        let table = Table::new(16);
        let attr = Attr { inode: 5, nlink: 1, change: 1, ..Attr::default() };
        {
            let lost = table.get_or_new(InodeId(5));
            let mut state = lost.lock();
            state.learn(&attr, Mono(0));
            state.file().failures.lose(Errno::EIO);
        }
        (100..1000).for_each(|id| drop(table.get_or_new(InodeId(id))));
        let found = table.get(InodeId(5)).expect("still cached");
        assert_eq!(found.lock().file().failures.lost(), Some(Errno::EIO));
    }

    #[test]
    fn attributes_never_go_back() {
        let mut state = InodeState::default();
        let attr = |change, size| Attr { inode: 9, change, size, ..Attr::default() };
        state.learn(&attr(5, 10), Mono(100));
        state.learn(&attr(4, 99), Mono(200));
        assert_eq!(state.fresh(Mono(50)).unwrap().size, 10);
        assert!(state.fresh(Mono(100)).is_none());
        state.learn(&attr(6, 20), Mono(300));
        assert_eq!(state.fresh(Mono(250)).unwrap().size, 20);
    }

    #[test]
    fn dirty_data_shows_in_the_attributes() {
        let mut state = InodeState::default();
        state.learn(&Attr { inode: 9, change: 1, size: 10, ..Attr::default() }, Mono(100));
        state.file().uncommitted.write(5, &[1; 20], Mono(0));
        state.file().uncommitted.set_written_at(77);
        let attr = state.view().unwrap();
        assert_eq!((attr.size, attr.mtime_ns, attr.allocated), (25, 77, 20));
        state.attr = state.attr.map(|attr| Attr { allocated: 10, ..attr });
        assert_eq!(state.view().unwrap().allocated, 25, "five bytes are overwritten");
        state.file().uncommitted.write(1 << 20, &[1; 7], Mono(0));
        assert!(state.view().unwrap().allocated < 40, "a hole takes no space");
    }

    /// The clock goes back between the writes, but mtime must still rise: programs such as rsync
    /// notice a change only when mtime changes.
    #[test]
    fn every_write_raises_mtime() {
        let mut state = InodeState::default();
        let mut shown = 1_000_000;
        let times = Attr { mtime_ns: shown, ctime_ns: shown, ..Attr::default() };
        state.learn(&Attr { inode: 9, change: 1, ..times }, Mono(100));
        for wall_ns in [10, 20, 2_000_000, 1_500_000] {
            state.modified(wall_ns);
            state.file().uncommitted.write(0, b"new", Mono(0));
            let now = state.view().unwrap().mtime_ns;
            assert!(now > shown, "{now} after {shown}");
            shown = now;
        }
        assert_eq!(shown, 2_000_000 + WRITES_APART_NS);
    }

    /// Before each write, which comes at 2 ms, a program sets another mtime: first one in the
    /// future, then exactly the time of the write.
    #[test]
    fn a_write_after_utimens_gets_another_mtime() {
        let mut state = InodeState::default();
        let mut write = |mtime_ns, ctime_ns, change| {
            let attr = Attr { inode: 9, change, mtime_ns, ctime_ns, ..Attr::default() };
            state.file().uncommitted.clear();
            state.learn(&attr, Mono(100));
            state.modified(2_000_000);
            state.file().uncommitted.write(0, b"new", Mono(0));
            state.view().unwrap().mtime_ns
        };
        assert_eq!(write(9_000_000, 1_000_000, 1), 2_000_000);
        assert_eq!(write(2_000_000, 1_000_000, 2), 2_000_000 + WRITES_APART_NS);
        assert_eq!(write(500_000, 2_500_000, 3), 2_500_000 + WRITES_APART_NS, "after ctime");
    }

    /// stat shows the same time before and after a commit.
    #[test]
    fn a_commit_carries_the_time_that_stat_has_shown() {
        let mut state = InodeState::default();
        state.learn(&Attr { inode: 9, change: 1, mode: 0o6755, ..Attr::default() }, Mono(100));
        state.modified(77_000);
        let file = state.file();
        file.uncommitted.write(0, b"new", Mono(0));
        file.privileges.clear_at_commit();
        let mut commit = CommitOp::default();
        assert!(file.complete_commit(&mut commit));
        assert_eq!((commit.mtime_ns, commit.kill_priv), (Some(77_000), true));
        assert_eq!(state.view().unwrap().mode, 0o755, "at once, before the commit");
        state.file().privileges.commit_answered(false);
        assert!(state.file().complete_commit(&mut commit), "the next commit clears the bits");
        state.file().uncommitted.mtime_was_set();
        assert_eq!(state.view().unwrap().mtime_ns, 0, "a program has set this time since");
        assert!(!state.file().complete_commit(&mut commit) && commit.keep_mtime);
        state.modified(78_000);
        assert_eq!(state.view().unwrap().mtime_ns, 78_000);
    }
}
