//! A simulated disk. It outlives the process that uses it and keeps two images: the written image,
//! which a killed process leaves behind, and the durable image, which is all that certainly
//! survives a power loss.
//!
//! A handle belongs to one incarnation, that is, one start of a process. After [`SimDisk::fence`]
//! the handles of older incarnations fail, so that destructors of a killed process change nothing.
//!
//! Calls return at once and only tell `mooseng_core::seam::owe` how much simulated time they take.
//! So the disk also works where no simulation runs.

mod content;
mod durable;
mod faults;
mod handle;
mod names;
pub mod rated;
mod recent;
#[cfg(test)]
mod tests;

pub use content::{BLOCK, Chosen, Outcome, SECTOR};
pub use faults::{Counters, Event, Faults, REFUSED_CALLS};

use crate::plan::{self, FaultClass};
use crate::rng::Rng;
use crate::sequences::{self, Object};
use content::Content;
use mooseng_core::seam::Disk;
use mooseng_core::seam::{Mutex, MutexGuard};
use names::{Names, Node};
use recent::Recent;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// A simulated disk.
pub struct SimDisk {
    name: String,
    state: Mutex<State>,
}

type Observer = Box<dyn FnMut(&Event<'_>) + Send>;

/// Size of disks in scenarios that do not depend on it, bytes.
pub const DISK_BYTES: u64 = 256 << 20;

/// If there are more unsynced changes of names than this, the simulated file system writes its
/// journal.
const JOURNAL_NAMES_MAX: usize = 256;

struct State {
    rng: Rng,
    capacity: u64,
    kind: &'static str,
    files: BTreeMap<u64, File>,
    next_file: u64,
    names: Names,
    locks: BTreeMap<String, u64>,
    incarnation: u64,
    faults: Faults,
    counters: Counters,
    /// After this many changes (`Counters::changes`) every call fails.
    dies_at: Option<u64>,
    /// After this many changes another program takes all free space.
    fills_at: Option<u64>,
    /// When the last slow call ends, in simulated nanoseconds.
    slow_until_ns: u64,
    /// Space taken by another program, bytes.
    taken: u64,
    /// Space that the filesystem shows as free but cannot allocate, bytes.
    overstated: u64,
    /// The most bytes that the disk's files may use. The reported free space ignores this limit.
    quota: Option<u64>,
    /// Whether every change needs some room in the quota, as on btrfs.
    is_copy_on_write: bool,
    observer: Option<Observer>,
    recent: Recent,
}

#[derive(Clone, Default)]
struct File {
    content: Content,
    /// Whether the file has a written name.
    linked: bool,
    /// The number of open handles.
    open: u32,
}

/// The error of a dead disk, and of a handle whose process has ended.
fn gone() -> io::Error {
    io::Error::from_raw_os_error(19) // ENODEV
}

/// Lets `power_loss` strike names or content; returns how much was lost. If `keeps` is set,
/// everything survives. The same random numbers are drawn even then, so that the rest of the run
/// stays the same.
fn lose<T: Clone>(
    what: &mut T,
    keeps: bool,
    power_loss: fn(&mut T, Outcome, &mut Rng, &mut usize) -> u64,
    (outcome, rng, unit): (Outcome, &mut Rng, &mut usize),
) -> u64 {
    if !keeps {
        return power_loss(what, outcome, rng, unit);
    }
    let mut whole = what.clone();
    power_loss(what, outcome, rng, unit);
    power_loss(&mut whole, Outcome::KeepAll, &mut rng.clone(), &mut 0);
    *what = whole;
    0
}

fn no_such_file() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl SimDisk {
    /// An empty disk of this size.
    pub fn new(name: &str, capacity_bytes: u64, seed: u64) -> Arc<SimDisk> {
        let state = State {
            rng: Rng::new(seed).fork(name),
            capacity: capacity_bytes,
            kind: "",
            files: BTreeMap::new(),
            next_file: 1,
            names: Names::default(),
            locks: BTreeMap::new(),
            incarnation: 0,
            faults: Faults::default(),
            counters: Counters::default(),
            dies_at: None,
            fills_at: None,
            slow_until_ns: 0,
            taken: 0,
            overstated: 0,
            quota: None,
            is_copy_on_write: false,
            observer: None,
            recent: Recent::default(),
        };
        Arc::new(SimDisk { name: name.to_owned(), state: Mutex::new(state) })
    }

    /// A copy of both images with a seed of its own and without faults. With copies a test can try
    /// several crashes on the same contents.
    pub fn duplicate(&self, seed: u64) -> Arc<SimDisk> {
        let copy = SimDisk::new(&self.name, self.state().capacity, seed);
        {
            let from = self.state();
            let mut to = copy.state();
            to.files = from.files.clone();
            to.next_file = from.next_file;
            to.names = from.names.clone();
            to.files.values_mut().for_each(|file| file.open = 0);
        }
        copy
    }

    /// A copy that holds only this file.
    pub fn with_only(&self, path: &str, seed: u64) -> Arc<SimDisk> {
        let copy = self.duplicate(seed);
        {
            let mut state = copy.state();
            state.names.keep_only(path);
            let named = state.names.files();
            state.files.retain(|number, _| named.contains(number));
        }
        copy
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The name of the disk.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The disk as the process of this incarnation sees it.
    pub fn handle(self: &Arc<SimDisk>, incarnation: u64) -> Arc<dyn Disk> {
        Arc::new(handle::Handle::new(self.clone(), incarnation))
    }

    /// The same for a process that knows the disk by the directory at which it is mounted.
    pub fn handle_at(self: &Arc<SimDisk>, incarnation: u64, dir: String) -> Arc<dyn Disk> {
        let mut handle = handle::Handle::new(self.clone(), incarnation);
        handle.dir = Some(dir);
        Arc::new(handle)
    }

    /// The kind that the disk reports; empty if it has none.
    pub fn kind(&self) -> &'static str {
        self.state().kind
    }

    /// Makes the disk report this kind.
    pub fn set_kind(&self, kind: &'static str) {
        self.state().kind = kind;
    }

    /// Removes one file durably.
    pub fn lose(&self, path: &str) {
        let mut state = self.state();
        handle::unlink(&mut state, path);
        state.change_names(vec![(path.to_owned(), None)]);
        state.names.sync(names::parent(path));
        state.counters.rotten += 1;
        state.collect();
    }

    /// Removes all files and directories durably, as `rm -r` does under a running process.
    pub fn wipe(&self) {
        let mut state = self.state();
        state.names = Names::default();
        state.files.values_mut().for_each(|file| file.linked = false);
        state.counters.rotten += 1;
        state.collect();
    }

    /// From now on the handles of all older incarnations fail, and their locks are free.
    pub fn fence(&self, incarnation: u64) {
        let mut state = self.state();
        state.incarnation = state.incarnation.max(incarnation);
        let current = state.incarnation;
        state.locks.retain(|_, holder| *holder >= current);
        state.slow_until_ns = 0;
    }

    /// The process was killed (kill -9). The whole page cache survives; only open files without a
    /// name are freed. Call [`SimDisk::fence`] for the next incarnation as well.
    pub fn crash(&self) {
        self.record(sequences::Event::Crashed);
        let mut state = self.state();
        state.files.values_mut().for_each(|file| file.open = 0);
        state.locks.clear();
        state.collect();
    }

    /// The machine lost power: unsynced sectors and names are kept, dropped or torn, as the seed
    /// decides.
    pub fn power_loss(&self) {
        self.power_loss_as(Outcome::Mixed);
    }

    /// A power loss with a chosen outcome.
    pub fn power_loss_as(&self, outcome: Outcome) {
        self.record(sequences::Event::LostPower);
        let mut state = self.state();
        let State { rng, files, names, counters, .. } = &mut *state;
        let mut unit = 0;
        let keeps = names.pending() > 0 && !plan::strikes(FaultClass::LostNames);
        let loss = (outcome, &mut *rng, &mut unit);
        counters.names_lost += lose(names, keeps, Names::power_loss, loss);
        let unsynced = files.values().any(|file| !file.content.synced());
        let keeps = unsynced && !plan::strikes(FaultClass::LostSectors);
        for file in files.values_mut() {
            let loss = (outcome, &mut *rng, &mut unit);
            counters.sectors_lost += lose(&mut file.content, keeps, Content::power_loss, loss);
            file.open = 0;
        }
        counters.power_losses += 1;
        let linked = names.written_files();
        for (number, file) in files.iter_mut() {
            file.linked = linked.contains(number);
        }
        state.locks.clear();
        state.collect();
    }

    /// When the last slow call of the running process ends, in simulated nanoseconds.
    pub fn slow_until_ns(&self) -> u64 {
        self.state().slow_until_ns
    }

    /// Changes the faults of the disk from now on.
    pub fn set_faults(&self, change: impl FnOnce(&mut Faults)) {
        let before = self.faults();
        change(&mut self.state().faults);

        let earlier = before.events();
        for event in self.faults().events().into_iter().filter(|it| !earlier.contains(it)) {
            self.record(event);
        }
    }

    /// Records an event if this is a chunkserver's disk, whose name begins like `s1`.
    fn record(&self, event: sequences::Event) {
        if matches!(self.name.as_bytes(), [b's', b'0'..=b'9', ..]) {
            sequences::record(Object::Disk(self.name.clone()), event);
        }
    }

    /// The current faults.
    pub fn faults(&self) -> Faults {
        self.state().faults.clone()
    }

    /// After `more` further calls that change the disk (writes, syncs, changes of names) every call
    /// fails until [`SimDisk::revive`]. So a test can crash code between any two disk calls, also
    /// if the code does not await between them.
    pub fn die_after(&self, more: u64) {
        let mut state = self.state();
        state.dies_at = Some(state.counters.changes + more);
    }

    /// Whether [`SimDisk::die_after`] has set a point.
    pub fn will_die(&self) -> bool {
        self.state().dies_at.is_some()
    }

    /// Whether the disk has reached the point that [`SimDisk::die_after`] set.
    pub fn is_dead(&self) -> bool {
        let state = self.state();
        state.dies_at.is_some_and(|at| state.counters.changes >= at)
    }

    /// After `more` further calls that change the disk another program takes all free space, until
    /// [`SimDisk::relieve`]. So a test can fill the disk in the middle of an operation of several
    /// calls.
    pub fn fill_after(&self, more: u64) {
        let mut state = self.state();
        state.fills_at = Some(state.counters.changes + more);
    }

    /// Another program takes all space except this many bytes, until [`SimDisk::relieve`]. The
    /// space that `file` and unlinked files hold counts as part of these bytes.
    pub fn leave_free(&self, bytes: u64, file: &str) {
        let mut state = self.state();
        state.taken = state.capacity.saturating_sub(state.used_beside(file) + bytes);
    }

    /// As [`SimDisk::leave_free`], but by a quota, which the reported free space does not show.
    pub fn leave_quota(&self, bytes: u64, file: &str) {
        let mut state = self.state();
        state.quota = Some(state.used_beside(file) + bytes);
    }

    /// Another program uses up the quota, except for the space that the disk's files hold now.
    pub fn exhaust_quota(&self) {
        let mut state = self.state();
        state.quota = Some(state.used());
    }

    /// From now on the disk refuses all changes but removals once its quota is nearly used up. A
    /// process learns of this at its start.
    pub fn make_copy_on_write(&self) {
        self.state().is_copy_on_write = true;
    }

    /// Removes the quota.
    pub fn lift_quota(&self) {
        self.state().quota = None;
    }

    /// From now on the disk shows this many more free bytes than it can allocate.
    pub fn overstate_free(&self, bytes: u64) {
        self.state().overstated = bytes;
    }

    /// The other program frees its space.
    pub fn relieve(&self) {
        let mut state = self.state();
        state.fills_at = None;
        state.taken = 0;
    }

    /// The disk answers again after [`SimDisk::die_after`].
    pub fn revive(&self) {
        self.state().dies_at = None;
    }

    /// Flips the bits of `mask` in one byte of a file. The byte stays wrong until it is
    /// overwritten. Returns false if the file has no such byte.
    pub fn rot(&self, path: &str, offset: u64, mask: u8) -> bool {
        let mut state = self.state();
        let rotten = match state.file_at(path) {
            Ok(number) => state.content(number).rot(offset, mask),
            Err(_) => false,
        };
        state.counters.rotten += u64::from(rotten);
        if rotten {
            self.record(sequences::Event::Rotted);
        }
        rotten
    }

    /// As [`SimDisk::rot`], but the disk notices: each read of that byte fails with EIO.
    pub fn break_sector(&self, path: &str, offset: u64) -> bool {
        self.rot(path, offset, 0xff) && {
            let mut state = self.state();
            let number = state.file_at(path).expect("a byte of the file has just rotted");
            state.content(number).unreadable.insert(offset)
        }
    }

    /// What the disk has done and which faults it has injected so far.
    pub fn counters(&self) -> Counters {
        self.state().counters.clone()
    }

    /// Whether written data may be lost although no call failed: bytes have rotted, or writes went
    /// to another place of their file.
    pub fn has_silent_damage(&self) -> bool {
        self.state().counters.silent_changes() > 0
    }

    /// A number that changes whenever the durable image does.
    pub fn durable_version(&self) -> u64 {
        self.state().counters.durable_changes()
    }

    /// Calls `observer` with every operation that changes the disk, while the disk is locked.
    pub fn observe(&self, observer: impl FnMut(&Event<'_>) + Send + 'static) {
        self.state().observer = Some(Box::new(observer));
    }

    /// The bytes of a file that certainly survive a power loss right now; `None` if its name is not
    /// durable.
    pub fn durable_read(&self, path: &str) -> Option<Vec<u8>> {
        let state = self.state();
        let Node::File(number) = state.names.get_durable(path)? else { return None };
        let content = &state.files.get(&number)?.content;
        Some(content.durable().into_owned())
    }

    /// The range of durable bytes of this file that has changed since this version of the durable
    /// image. `None` if the disk does not remember that range, or if another file in the same
    /// directory has changed too.
    pub fn changed_since(&self, version: u64, path: &str) -> Option<Range<u64>> {
        let state = self.state();
        let (dir, _) = path.rsplit_once('/').expect("the path of a file in a directory");
        let siblings = state.names.list_durable(dir);
        let number = |name: &str| match state.names.get_durable(name)? {
            Node::File(number) => Some(number),
            Node::Dir => None,
        };
        let others = siblings.iter().map(|name| format!("{dir}/{name}"));
        let others: Vec<u64> =
            others.filter(|name| name != path).filter_map(|name| number(&name)).collect();
        let now = state.counters.durable_changes();
        state.recent.since(version, now, number(path)?, &others)
    }

    /// Calls `look` with the durable bytes of a file. Copies them only if they differ from the
    /// written ones.
    pub fn with_durable<T>(&self, path: &str, look: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let state = self.state();
        let Node::File(number) = state.names.get_durable(path)? else { return None };
        Some(look(&state.files.get(&number)?.content.durable()))
    }

    /// Durable names in a directory, sorted.
    pub fn durable_list(&self, dir: &str) -> Vec<String> {
        self.state().names.list_durable(dir)
    }

    /// The durable image as a read-only disk. Later changes of the image are visible there. Calls
    /// take no simulated time.
    pub fn durable(self: &Arc<SimDisk>) -> Arc<dyn Disk> {
        Arc::new(durable::DurableImage(self.clone()))
    }

    /// Written paths of all files, sorted.
    pub fn paths(&self) -> Vec<String> {
        self.state().names.paths()
    }

    /// The written bytes of a file. Takes no simulated time and meets no faults.
    pub fn written(&self, path: &str) -> Option<Vec<u8>> {
        let mut state = self.state();
        let number = state.file_at(path).ok()?;
        Some(state.content(number).written().to_vec())
    }

    /// How many handles of a file are open.
    pub fn handles(&self, path: &str) -> u32 {
        let state = self.state();
        let file = state.file_at(path).ok().and_then(|number| state.files.get(&number));
        file.map_or(0, |file| file.open)
    }

    /// The numbers of unsynced sectors and of unsynced changes of names.
    pub fn unsynced(&self) -> (usize, usize) {
        let state = self.state();
        let sectors = state.files.values().map(|file| file.content.dirty_sectors()).sum();
        (sectors, state.names.pending())
    }
}

impl State {
    /// Carries out one create, remove or rename. Changes become durable even without a sync when
    /// the journal is full.
    fn change_names(&mut self, names: Vec<(String, Option<Node>)>) {
        self.names.change(names);
        if self.names.pending() > JOURNAL_NAMES_MAX {
            self.names.commit();
            self.counters.dir_syncs += 1;
            self.collect();
        }
    }

    fn file_at(&self, path: &str) -> io::Result<u64> {
        match self.names.get(path) {
            Some(Node::File(number)) => Ok(number),
            Some(Node::Dir) => Err(io::Error::from_raw_os_error(21)), // EISDIR
            None => Err(no_such_file()),
        }
    }

    fn content(&mut self, number: u64) -> &mut Content {
        &mut self.files.entry(number).or_default().content
    }

    fn used(&self) -> u64 {
        let held = self.files.values().filter(|file| file.linked || file.open > 0);
        held.map(|file| file.content.allocated()).sum()
    }

    /// The space of all files that have a name, except `path`.
    fn used_beside(&self, path: &str) -> u64 {
        let excepted = self.file_at(path).ok();
        let named =
            self.files.iter().filter(|(number, it)| it.linked && Some(**number) != excepted);
        named.map(|(_, file)| file.content.allocated()).sum()
    }

    /// Drops files that have neither a name nor a handle.
    fn collect(&mut self) {
        if self.files.values().all(|file| file.linked || file.open > 0) {
            return;
        }
        let named = self.names.files();
        self.files.retain(|number, file| file.linked || file.open > 0 || named.contains(number));
    }
}
