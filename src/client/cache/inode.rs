//! One inode as this mount caches it, and the bounded table of cached inodes.

use super::dirs::Dir;
use super::dirty_map::PieceMap;
use super::extents::ExtentMap;
use super::leases::Hold;
use super::pending::{Ahead, WaitingRename};
use super::truncated_tail::Cut;
use super::xattrs::Xattrs;
use crate::errno::Errno;
use crate::ids::{InodeId, NthSession};
use crate::pb::{Attr, CommitOp};
use crate::posix::effects::without_privileges;
use crate::seam::{Mono, Mutex, MutexGuard};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// The times of two writes to a file are at least this far apart, nanoseconds. If several commits store one write, each
/// needs a time of its own, because mtime must rise with each. The times between the writes are for these commits.
pub const WRITES_APART_NS: i64 = 1_000;

/// One write-back of a file: bytes taken out of the dirty map that are being stored and then committed.
#[derive(Clone, Debug)]
pub struct Flight {
    /// Numbers the flights of an inode in their order.
    pub number: u64,
    /// The bytes, by file offset.
    pub pieces: Arc<BTreeMap<u64, Bytes>>,
    /// Length of all pieces together.
    pub bytes: usize,
    /// Number of a write. Once this flight and all earlier ones are committed, so are all writes up to this one.
    pub upto: u64,
    /// Only this session may commit the flight.
    pub session: NthSession,
    /// Time of the last write before the flight began, nanoseconds since 1970. The commit sets the file's mtime to it,
    /// so that stat shows the same time before and after the commit.
    pub mtime_ns: i64,
    /// A program has set mtime since the flight's bytes were written.
    pub keep_mtime: bool,
}

impl Flight {
    fn end(&self) -> u64 {
        self.pieces.last_key_value().map_or(0, |(off, data)| off + data.len() as u64)
    }

    /// Drops the bytes from offset `size` on.
    pub fn truncate(&mut self, size: u64) {
        if self.end() <= size {
            return;
        }
        let mut pieces = (*self.pieces).clone();
        pieces.split_off(&size);
        if let Some(mut last) = pieces.last_entry() {
            let left = size - last.key();
            last.get_mut().truncate(left as usize);
        }
        self.bytes = pieces.values().map(Bytes::len).sum();
        self.pieces = Arc::new(pieces);
    }
}

/// A rename that was answered before the data was committed which the program had written before (rule B5).
#[derive(Clone, Copy, Debug)]
pub struct Renamed {
    /// Its place in the session's stream.
    pub place: u64,
    /// Number of the last write before it.
    pub upto: u64,
    /// The data was lost.
    pub lost: bool,
}

/// State of this mount's pin on a file. The masters keep a pinned file when its last name is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pin {
    /// The masters hold no pin.
    #[default]
    None,
    /// The client has asked for a pin.
    Requested,
    /// The masters hold the pin.
    Held,
    /// The client has told the masters to drop the pin, because the file is not open here any more. This also cancels
    /// a pin that was requested before.
    Released,
}

/// What the cache holds of a regular file.
#[derive(Debug, Default)]
pub struct FileData {
    /// Where the committed bytes are stored.
    pub extents: ExtentMap,
    /// The dirty map: accepted bytes that no flight has taken yet.
    pub dirty: PieceMap,
    /// Flights under way, oldest first. They commit in this order.
    pub flights: VecDeque<Flight>,
    /// Session in which the oldest uncommitted byte was written. Only this session may commit the uncommitted bytes.
    pub session: NthSession,
    /// Number of the latest flight.
    pub last_flight: u64,
    /// Number of the latest write. Writes of a file are numbered from 1.
    pub written: u64,
    /// All writes up to this number are committed.
    pub committed: u64,
    /// Writes up to this number must be committed now, because a caller waits for that.
    pub wanted: u64,
    /// Writes up to this number were there at a close(2) or rename that did not wait, and are committed soon.
    pub closed: u64,
    /// Number of failed write-backs. Each open file description reports each failure once.
    pub failures: u64,
    /// Error of the latest failed write-back.
    pub failure: Option<Errno>,
    /// Why written bytes were lost. The next rename or link of the file fails with this error, once, unless the file is
    /// synced or emptied before.
    pub lost: Option<Errno>,
    /// Number of the newest flight that was under way when a flight last failed. The success of this flight or an
    /// older one does not prove that earlier writes are committed.
    pub tainted: u64,
    /// A failed write-back is not repeated before this time, unless a caller waits for it.
    pub retry_at: Mono,
    /// When the first of the write-backs failed that have failed in a row.
    pub failing_since: Option<Mono>,
    /// Bytes were lost after a close(2) that did not wait. The next descriptor reports that.
    pub untold: bool,
    /// While above 0 no flight begins, because a change of size is being ordered with the data.
    pub frozen: u32,
    /// The latest rename of the file that was answered before the data was committed.
    pub renamed: Option<Renamed>,
    /// When the oldest dirty byte was written.
    pub dirty_since: Option<Mono>,
    /// Time of the last write, nanoseconds since 1970. stat shows it until the commit has set the time.
    pub written_at: i64,
    /// A program has set mtime since the last write, and the commit must not change that.
    pub keep_mtime: bool,
    /// Open file descriptions on this mount. Of a directory only those count that have been open for a while.
    pub opens: u32,
    /// Those of them that read through the kernel's page cache on every kernel.
    pub page_readers: u32,
    /// Since when the file has been open on this mount without a break.
    pub opened_at: Mono,
    /// This mount's pin on the file.
    pub pin: Pin,
    /// Number of the file's entry in the queue of [`crate::client::cache::closed_extents::InlineKept`], if the file ever had one.
    pub inline_entry: Option<u64>,
    /// The masters have refused to keep more bytes of the file inline.
    pub inline_full: bool,
    /// The next commit clears setuid and setgid.
    pub kill_priv: bool,
    /// Number of commits under way that clear setuid and setgid.
    pub killing: u32,
    /// Number of changes of size by this mount that are under way.
    pub resizing: u32,
    /// Bytes that the last truncation cut off, for page reads of a kernel that does not know the new size yet.
    pub cut: Option<Box<Cut>>,
}

impl FileData {
    /// Whether the file has uncommitted bytes.
    pub fn is_dirty(&self) -> bool {
        !self.dirty.is_empty() || !self.flights.is_empty()
    }

    /// Number of a write: all writes up to this one are committed once the flights under way have succeeded.
    pub fn covered(&self) -> u64 {
        let sound = self.flights.iter().filter(|flight| flight.number > self.tainted);
        sound.map(|flight| flight.upto).max().unwrap_or(0).max(self.committed)
    }

    /// Whether the client must ask the masters for a pin now, because the file is open. Returns true once for each
    /// pin.
    pub fn request_pin(&mut self) -> bool {
        let request = self.opens > 0 && self.pin == Pin::None;
        if request {
            self.pin = Pin::Requested;
        }
        request
    }

    /// The masters have executed an operation that pins the file. If the client has released the pin since, the
    /// masters will still drop it.
    pub fn pinned(&mut self) {
        if self.pin != Pin::Released {
            self.pin = Pin::Held;
        }
    }

    /// Whether the client must tell the masters to drop the pin, because the file is not open any more. Returns true
    /// once for each pin.
    pub fn release_pin(&mut self) -> bool {
        let release = self.opens == 0 && matches!(self.pin, Pin::Requested | Pin::Held);
        if release {
            self.pin = Pin::Released;
        }
        release
    }

    /// The masters have dropped the pin. If the file is open again, the client requests a new one.
    pub fn unpinned(&mut self) {
        if self.pin == Pin::Released {
            self.pin = Pin::None;
        }
    }

    /// Whether an uncommitted write clears setuid and setgid.
    pub fn kills_priv(&self) -> bool {
        (self.kill_priv && self.is_dirty()) || self.killing > 0
    }

    /// Adds the file's new mtime to the commit of the oldest flight, unless the commit has one, and makes the commit
    /// clear setuid and setgid if [`FileData::kill_priv`] is set. Returns whether it clears them. If so, the caller
    /// must report the outcome of the commit to [`FileData::kill_priv_answered`].
    #[must_use]
    pub fn complete_commit(&mut self, commit: &mut CommitOp) -> bool {
        let (written_at, keep_mtime) = match self.flights.front() {
            Some(flight) => (flight.mtime_ns, flight.keep_mtime),
            None => (self.written_at, self.keep_mtime),
        };
        commit.mtime_ns.get_or_insert(written_at);
        commit.keep_mtime = keep_mtime;
        commit.kill_priv = std::mem::take(&mut self.kill_priv);
        self.killing += u32::from(commit.kill_priv);
        commit.kill_priv
    }

    /// A commit that clears setuid and setgid was answered. If it failed, the next commit clears them.
    pub fn kill_priv_answered(&mut self, done: bool) {
        self.killing -= 1;
        self.kill_priv |= !done;
    }

    /// End of the uncommitted bytes.
    pub fn dirty_end(&self) -> u64 {
        let flights = self.flights.iter().map(Flight::end).max().unwrap_or(0);
        self.dirty.end().max(flights)
    }

    /// Number of uncommitted bytes.
    pub fn dirty_bytes(&self) -> usize {
        self.dirty.bytes() + self.flights.iter().map(|flight| flight.bytes).sum::<usize>()
    }

    /// Whether a rename waits for data of the file.
    pub fn is_awaited(&self) -> bool {
        self.renamed.is_some_and(|renamed| renamed.lost || self.committed < renamed.upto)
    }

    /// Prevents new flights, unless a rename waits for them.
    pub fn freeze(&mut self) -> Option<()> {
        (!self.is_awaited()).then(|| self.frozen += 1)
    }

    /// The rename that waits for this flight, if there is one. `is_all` tells whether the commit covers all remaining
    /// bytes of the flight.
    pub fn waiting_rename(&self, flight: &Flight, is_all: bool) -> Option<WaitingRename> {
        let Renamed { place, upto, .. } = self.renamed.filter(|_| self.is_awaited())?;
        let is_last = is_all && flight.number > self.tainted && flight.upto >= upto;
        Some(WaitingRename { place, is_last })
    }

    /// What has become of the data that the rename at this place waits for; `None` while it is not known.
    pub fn fate_of_data(&self, place: u64) -> Option<Fate> {
        match self.renamed.filter(|renamed| renamed.place == place) {
            Some(renamed) if renamed.lost => Some(Fate::Lost),
            Some(renamed) if self.committed < renamed.upto => None,
            // This includes a file that was renamed again, which happens only after the data is committed.
            _ => Some(Fate::Committed),
        }
    }
}

/// The mutable part of an inode.
#[derive(Debug, Default)]
pub struct State {
    /// The attributes that the masters last gave.
    pub attr: Option<Attr>,
    /// Until when `attr` may be used without asking the masters.
    pub attr_until: Mono,
    /// The cached names, if this is a directory.
    pub dir: Option<Box<Dir>>,
    /// Data and write-back, if this is a regular file.
    pub file: Option<Box<FileData>>,
    /// The cached extended attributes.
    pub xattrs: Option<Box<Xattrs>>,
    /// This mount's lease of the inode.
    pub hold: Option<Hold>,
    /// Operations that this cached state does not have, or has before the masters.
    pub ahead: Ahead,
}

impl State {
    /// The attributes including uncommitted writes.
    pub fn view(&self) -> Option<Attr> {
        let mut attr = self.attr?;
        if let Some(file) = &self.file
            && file.is_dirty()
        {
            attr.size = attr.size.max(file.dirty_end());
            // Programs take a file with too few blocks for a sparse one, and do not read it. Too many do no harm, so
            // bytes that replace committed ones count twice until their commit, up to the size.
            let most = attr.allocated.saturating_add(file.dirty_bytes() as u64);
            attr.allocated = attr.allocated.max(most.min(attr.size));
            attr.mtime_ns = if file.keep_mtime { attr.mtime_ns } else { file.written_at };
            attr.ctime_ns = attr.ctime_ns.max(file.written_at);
        }
        if crate::guard!(SETUID, self.file.as_ref().is_some_and(|file| file.kills_priv())) {
            attr.mode = without_privileges(attr.mode);
        }
        Some(attr)
    }

    /// Records the time of a write that happens at `now_ns` by the leader's clock, for the file's mtime. The recorded
    /// time is later than every earlier change of the file. It also differs from the mtime that stat has shown so far,
    /// even if a program has set that mtime, because the kernel drops its cached pages of a file only when mtime
    /// changes.
    pub fn modified(&mut self, now_ns: i64) {
        let Some(shown) = self.view() else {
            self.file().written_at = now_ns;
            return;
        };
        let at = now_ns.max(shown.ctime_ns.saturating_add(WRITES_APART_NS));
        let apart = at.saturating_sub(shown.mtime_ns);
        let too_close = (0..WRITES_APART_NS).contains(&apart);
        let file = self.file();
        file.written_at =
            if too_close { shown.mtime_ns.saturating_add(WRITES_APART_NS) } else { at };
        file.keep_mtime = false;
    }

    /// [`State::view`], unless the cached attributes have expired.
    pub fn fresh(&self, now: Mono) -> Option<Attr> {
        if now < self.attr_until || self.knows_attr(now) { self.view() } else { None }
    }

    /// Records attributes from the masters, unless newer ones are cached.
    pub fn learn(&mut self, attr: &Attr, until: Mono) {
        let known = self.attr.map_or(0, |known| known.change);
        let is_older = self.attr.is_some() && attr.change < known;
        // The masters have not yet applied everything that is cached.
        if is_older || self.ahead.early > 0 {
            return;
        }
        let until = self.attr_until.max(until);
        if self.attr.is_some_and(|known| attr.size < known.size) {
            let file = self.file.as_ref().filter(|file| file.is_dirty() && file.resizing == 0);
            let written = file.map_or(0, |file| file.dirty_end());
            // The kernel uses the old size until `until` at the latest.
            self.keep_cut(attr.size.max(written), until);
        }
        self.attr = Some(*attr);
        self.attr_until = until;
        let is_alone = self.hold.as_ref().is_some_and(Hold::is_alone);
        if let Some(hold) = &mut self.hold {
            hold.exact = true;
        }
        if let Some(file) = &mut self.file
            && file.extents.change != attr.change
        {
            if !is_alone {
                file.extents.reset(attr.change);
            } else if self.ahead.unknown == 0 {
                // Other mounts can only have renamed the file.
                file.extents.change = attr.change;
            }
            // Otherwise this mount may have changed the content. The answer to its operation brings the extents.
        }
    }

    /// Whether this mount has made the change that raised the file's counter to `change`, so that the extents stay
    /// valid if that change is made in them too.
    pub fn is_own_change(&self, change: u64) -> bool {
        let known = self.file.as_ref().map_or(0, |file| file.extents.change);
        known + 1 == change || (known < change && self.hold.is_some())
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

    /// Whether the inode must stay in the cache.
    fn is_busy(&self) -> bool {
        // The next rename or link of the file must report a loss of written bytes. That is impossible if the file has
        // no name left, or if the bytes were lost because the masters had deleted the inode (ESTALE).
        let named = self.attr.is_some_and(|attr| attr.nlink > 0);
        self.file.as_ref().is_some_and(|f| {
            let unreported = named && f.lost.is_some_and(|why| why != Errno::ESTALE);
            f.opens > 0 || f.pin != Pin::None || f.is_dirty() || unreported
        })
    }
}

/// A cached inode.
#[derive(Debug)]
pub struct Inode {
    /// Its number.
    pub id: InodeId,
    state: Mutex<State>,
    /// Notified when a flight has ended or an error was recorded.
    pub changed: Notify,
    /// Whether the inode was used since the search for an inode to evict last passed it.
    used: AtomicBool,
}

impl Inode {
    fn new(id: InodeId) -> Inode {
        Inode { id, state: Mutex::default(), changed: Notify::new(), used: AtomicBool::new(true) }
    }

    /// Locks the state. The lock must not be held across an await.
    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Waits until `ready` returns a value. Calls `ready` at once, and again after each notification of `changed`.
    pub async fn wait_until<T>(&self, mut ready: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            let mut changed = std::pin::pin!(changed);
            changed.as_mut().enable();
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

    fn inodes(&self) -> MutexGuard<'_, Inodes> {
        self.inodes.lock()
    }

    /// The inode, if it is cached.
    pub fn get(&self, id: InodeId) -> Option<Arc<Inode>> {
        let inode = self.inodes().map.get(&id).cloned()?;
        inode.used.store(true, Ordering::Relaxed);
        Some(inode)
    }

    /// [`Table::get`] for a look that does not count as a use of the inode.
    pub fn peek(&self, id: InodeId) -> Option<Arc<Inode>> {
        self.inodes().map.get(&id).cloned()
    }

    /// The inode, which is added to the cache if it is not there.
    pub fn get_or_new(&self, id: InodeId) -> Arc<Inode> {
        let mut inodes = self.inodes();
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
        self.inodes().map.values().cloned().collect()
    }

    /// Number of cached inodes.
    pub fn len(&self) -> usize {
        self.inodes().map.len()
    }
}

impl Inodes {
    /// Evicts inodes that are not in use and were not used since the search last passed them (the "second chance"
    /// algorithm), until there are a few less than `keep`.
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
        crate::maybe!(forgotten > 0, "inode forgotten by the client");
    }
}

/// What has become of the data that a rename waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The data is committed.
    Committed,
    /// The client has discarded the data.
    Lost,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_stays_bounded_and_keeps_what_is_in_use() {
        let table = Table::new(16);
        let open = table.get_or_new(InodeId(5));
        open.lock().file().opens = 1;
        drop(open);
        let held = table.get_or_new(InodeId(6));
        for id in 100..1000 {
            table.get_or_new(InodeId(id));
        }
        assert!(table.len() <= 40, "{}", table.len());
        assert!(table.get(InodeId(5)).is_some());
        assert!(table.get(held.id).is_some());
    }

    /// A file is closed while the client's request for a pin is under way. When the masters then answer that request,
    /// the client has already released the pin, and must request a new one after the next open.
    #[test]
    fn a_released_pin_is_requested_again() {
        let mut file = FileData { opens: 1, ..FileData::default() };
        assert!(file.request_pin() && !file.request_pin());
        file.opens = 0;
        assert!(file.release_pin() && !file.release_pin());
        file.pinned();
        file.opens = 1;
        assert!(!file.request_pin(), "the release is still under way");
        file.unpinned();
        assert!(file.request_pin());
        file.pinned();
        assert_eq!(file.pin, Pin::Held);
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
            state.file().lost = Some(Errno::EIO);
        }
        (100..1000).for_each(|id| drop(table.get_or_new(InodeId(id))));
        let found = table.get(InodeId(5)).expect("still cached");
        assert_eq!(found.lock().file().lost, Some(Errno::EIO));
    }

    #[test]
    fn attributes_never_go_back() {
        let mut state = State::default();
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
        let mut state = State::default();
        state.learn(&Attr { inode: 9, change: 1, size: 10, ..Attr::default() }, Mono(100));
        state.file().dirty.write(5, &[1; 20]);
        state.file().written_at = 77;
        let attr = state.view().unwrap();
        assert_eq!((attr.size, attr.mtime_ns, attr.allocated), (25, 77, 20));
        state.attr = state.attr.map(|attr| Attr { allocated: 10, ..attr });
        assert_eq!(state.view().unwrap().allocated, 25, "five bytes are overwritten");
        state.file().dirty.write(1 << 20, &[1; 7]);
        assert!(state.view().unwrap().allocated < 40, "a hole takes no space");
    }

    /// The clock goes back between the writes, but mtime must still rise: the kernel drops its cached pages of a file
    /// only when mtime changes.
    #[test]
    fn every_write_raises_mtime() {
        let mut state = State::default();
        let mut shown = 1_000_000;
        let times = Attr { mtime_ns: shown, ctime_ns: shown, ..Attr::default() };
        state.learn(&Attr { inode: 9, change: 1, ..times }, Mono(100));
        for wall_ns in [10, 20, 2_000_000, 1_500_000] {
            state.modified(wall_ns);
            state.file().dirty.write(0, b"new");
            let now = state.view().unwrap().mtime_ns;
            assert!(now > shown, "{now} after {shown}");
            shown = now;
        }
        assert_eq!(shown, 2_000_000 + WRITES_APART_NS);
    }

    /// Before each write, which comes at 2 ms, a program sets another mtime: first one in the future, then exactly the
    /// time of the write.
    #[test]
    fn a_write_after_utimens_gets_another_mtime() {
        let mut state = State::default();
        let mut write = |mtime_ns, ctime_ns, change| {
            let attr = Attr { inode: 9, change, mtime_ns, ctime_ns, ..Attr::default() };
            state.file().dirty.take();
            state.learn(&attr, Mono(100));
            state.modified(2_000_000);
            state.file().dirty.write(0, b"new");
            state.view().unwrap().mtime_ns
        };
        assert_eq!(write(9_000_000, 1_000_000, 1), 2_000_000);
        assert_eq!(write(2_000_000, 1_000_000, 2), 2_000_000 + WRITES_APART_NS);
        assert_eq!(write(500_000, 2_500_000, 3), 2_500_000 + WRITES_APART_NS, "after ctime");
    }

    /// stat shows the same time before and after a commit.
    #[test]
    fn a_commit_carries_the_time_that_stat_has_shown() {
        let mut state = State::default();
        state.learn(&Attr { inode: 9, change: 1, mode: 0o6755, ..Attr::default() }, Mono(100));
        state.modified(77_000);
        let file = state.file();
        file.dirty.write(0, b"new");
        file.kill_priv = true;
        let mut commit = CommitOp::default();
        assert!(file.complete_commit(&mut commit));
        assert_eq!((commit.mtime_ns, commit.kill_priv), (Some(77_000), true));
        assert_eq!(state.view().unwrap().mode, 0o755, "at once, before the commit");
        state.file().kill_priv_answered(false);
        assert!(state.file().complete_commit(&mut commit), "the next commit clears the bits");
        state.file().keep_mtime = true;
        assert_eq!(state.view().unwrap().mtime_ns, 0, "a program has set this time since");
        assert!(!state.file().complete_commit(&mut commit) && commit.keep_mtime);
        state.modified(78_000);
        assert_eq!(state.view().unwrap().mtime_ns, 78_000);
    }
}
