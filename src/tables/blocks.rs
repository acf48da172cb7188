//! The storage that redb uses: one file of blocks with CRCs. The module `layout` says where blocks
//! and slots lie.
//!
//! **Crashes.** Between two successful syncs nothing overwrites bytes that the state of the first
//! sync needs:
//! - redb copies on write: it never writes to a page that its last durable commit uses.
//! - redb's header and the CRCs of each group have two slots. A sync writes to the slot that the
//!   sync before it did not use.
//!
//! So whatever a power loss leaves of unsynced writes, the newest intact slots have the right CRC
//! of every page of the last durable commit. Blocks that redb wrote and did not commit may fail
//! their CRC, but redb does not read them before it writes them again.
//!
//! **Damage.** Each read checks the blocks against their CRCs, which are seeded with file and
//! position. The root slot says how many blocks the file must have, so that a shortened file is
//! refused. [`Blocks::complete_pairs`] brings the second slots up to date, so that a damaged slot
//! is replaced by an equal one and not by an older state. After the first error every call fails.
//!
//! **A full disk** must not stop the readers of the file. When a write finds no space, the running
//! transaction is *spoiled*: it writes nothing more to the file, and cannot be committed. But redb
//! does not learn that, and may read the blocks that it has just written. So these are set aside in
//! memory. At the end [`Blocks::is_spoiled`] tells that the commit did not happen. The file is then
//! as after a crash: the next attempt opens it again, while readers continue with the old store.

use super::fault::Fault;
use super::layout::*;
use mooseng_core::codec::{self, kind};
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::{self, DiskFile};
use mooseng_core::{mark, pb};
use redb::BackendError;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The last 8 bytes of a root slot tell the least number of blocks that the file must have. redb's
/// header lies before them.
const LEAST_AT: usize = PAYLOAD_BYTES - 8;

/// The blocks of one table file.
pub(super) struct Blocks {
    file: Arc<dyn DiskFile>,
    id: u64,
    fault: Arc<Fault>,
    state: Mutex<State>,
    /// Whether another file replaces this one, which is then no longer written.
    retired: AtomicBool,
    /// Whether readers use the file. Then a full disk must not count as an error of the file.
    has_readers: AtomicBool,
    /// How many reads have waited for the disk, on any thread.
    pub(super) disk_reads: AtomicU64,
    /// Whether reads are left out of that count at present.
    pub(super) is_uncounted: AtomicBool,
}

/// A read from the system's cache is quicker than this.
const SLOW_READ: std::time::Duration = std::time::Duration::from_micros(50);

/// The present content of all slots. Never locked during a call of the disk.
struct State {
    /// CRC of every block, by number; 0 if it was never written. Entry 0 stands for redb's header
    /// and stays 0.
    crcs: Vec<u32>,
    /// By number, whether this process has read the block intact or written it. Another block may
    /// fail its CRC without harm, if a crashed process has written it and not committed.
    is_known: Vec<bool>,
    /// Number of CRCs that are not 0.
    written: u64,
    /// redb's header.
    header: Box<[u8; PAYLOAD_BYTES]>,
    /// Which slot of each pair holds the last durable state.
    current: BTreeMap<Place, usize>,
    /// Pairs whose content has changed since the last sync.
    dirty: BTreeSet<Place>,
    /// Pairs whose other slot is older than the current one, with the generation of the current
    /// one.
    unpaired: BTreeMap<Place, u64>,
    /// Generation of the slots that were written last.
    generation: u64,
    /// Number of blocks at the last sync. The next root slot requires at least as many.
    durable_blocks: u64,
    /// `None` unless a write found the disk full. From then on, all blocks that redb writes, by
    /// number.
    set_aside: Option<BTreeMap<u64, Box<[u8]>>>,
}

impl Blocks {
    /// Creates an empty file. Nothing of it is durable yet.
    pub(super) fn create(
        file: Arc<dyn DiskFile>,
        id: u64,
        fault: Arc<Fault>,
    ) -> io::Result<Blocks> {
        let head = pb::TableFileHead {
            file_id: id,
            block_bytes: BLOCK as u32,
            group_blocks: GROUP_BLOCKS as u32,
        };
        let mut record = Vec::new();
        codec::encode_record(kind::TABLE_FILE, &prost::Message::encode_to_vec(&head), &mut record);
        record.resize(BLOCK_BYTES, 0);
        fault.note(file.set_len(0))?;
        fault.note(file.set_len(file_bytes(0)))?;
        fault.note(file.write_at(0, &record))?;
        Ok(Blocks::over(file, id, fault, State::new()))
    }

    fn over(file: Arc<dyn DiskFile>, id: u64, fault: Arc<Fault>, state: State) -> Blocks {
        let retired = false.into();
        let has_readers = false.into();
        Blocks {
            file,
            disk_reads: 0.into(),
            is_uncounted: false.into(),
            id,
            fault,
            state: Mutex::new(state),
            retired,
            has_readers,
        }
    }

    /// Opens an existing file. First makes the bytes durable that a killed process may have left in
    /// the page cache.
    pub(super) fn open(file: Arc<dyn DiskFile>, fault: Arc<Fault>) -> io::Result<Blocks> {
        fault.note(file.sync_data())?;
        let mut head = vec![0; BLOCK_BYTES];
        let len = fault.note(file.len())?;
        let blocks = blocks_in(len);
        if blocks < 2 {
            return Err(fault.corrupt(format!("truncated to {len} bytes")));
        }
        fault.note(file.read_exact_at(0, &mut head))?;
        let id = read_head(&head).map_err(|detail| fault.corrupt(detail))?;
        let mut state = State::new();
        state.resize(blocks);
        let blocks = Blocks::over(file, id, fault, state);
        blocks.load()?;
        blocks.sync()?;
        Ok(blocks)
    }

    /// Identifies the file. Two stores that have opened the same file have the same id.
    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Bytes of all written blocks: the disk space of the file.
    pub(super) fn written_bytes(&self) -> u64 {
        self.state.lock().written * BLOCK
    }

    /// Whether this block has been written, and so takes disk space.
    pub(super) fn is_written(&self, block: u64) -> bool {
        self.state.lock().crcs.get(block as usize).is_some_and(|crc| *crc != 0)
    }

    /// Frees the disk space of blocks that redb does not use, given in ascending order. They count
    /// as never written afterwards.
    pub(super) fn punch(&self, unused: &[u64]) -> io::Result<()> {
        for run in unused.chunk_by(|a, b| block_offset(*a) + BLOCK == block_offset(*b)) {
            self.fault
                .note(self.file.punch_hole(block_offset(run[0]), run.len() as u64 * BLOCK))?;
            // The slots of a group without written blocks may have no disk space either.
            if run.iter().any(|block| self.is_written(*block)) {
                self.state.lock().set_crcs(run[0], &vec![0; run.len()]);
            }
        }
        self.sync()?;
        self.complete_pairs()
    }

    /// Stops all writes, because another file replaces this one. Readers continue.
    pub(super) fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }

    /// Tells that readers use the file from now on. A full disk must not stop them.
    pub(super) fn set_has_readers(&self) {
        self.has_readers.store(true, Ordering::Release);
    }

    /// Whether a transaction found the disk full, so that it could not be committed.
    pub(super) fn is_spoiled(&self) -> bool {
        self.state.lock().set_aside.is_some()
    }

    /// Writes nothing more to the file. The next transaction must open it again.
    pub(super) fn spoil(&self) {
        self.state.lock().set_aside.get_or_insert_default();
    }

    /// Handles the outcome of a write to the file. `false` if the disk is full: the transaction is
    /// now spoiled.
    fn note_write(&self, outcome: io::Result<()>) -> io::Result<bool> {
        match outcome {
            Err(error) if self.is_tolerated(&error) => {
                mark!("table file spoiled by a full disk");
                self.spoil();
                Ok(false)
            }
            outcome => self.fault.note(outcome).map(|()| true),
        }
    }

    /// Whether the file stays usable after this error of a write.
    fn is_tolerated(&self, error: &io::Error) -> bool {
        seam::is_full(error) && self.has_readers.load(Ordering::Acquire)
    }

    /// Makes all writes so far durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.check_writable()?;
        if self.is_spoiled() {
            return Ok(());
        }
        let (generation, slots, blocks) = self.state.lock().take_dirty(self.id);
        // The root slot last. Its space is allocated already, so a full disk stops the sync at an
        // earlier slot, before the root changes.
        for (place, copy, slot) in slots.iter().rev() {
            if !self.note_write(self.file.write_at(place.slot_offset(*copy), slot))? {
                return Ok(());
            }
        }
        self.fault.note(self.file.sync_data())?;
        let mut state = self.state.lock();
        state.durable_blocks = blocks;
        for (place, copy, _) in slots {
            state.current.insert(place, copy);
            state.unpaired.insert(place, generation);
        }
        Ok(())
    }

    /// Brings the second slots up to date, durably, so that a damaged slot can be replaced by its
    /// twin.
    pub(super) fn complete_pairs(&self) -> io::Result<()> {
        self.fault.check()?;
        let twins = self.state.lock().take_unpaired(self.id);
        if twins.is_empty() || self.is_spoiled() {
            return Ok(());
        }
        for (place, copy, slot) in &twins {
            match self.file.write_at(place.slot_offset(*copy), slot) {
                Err(error) if self.is_tolerated(&error) => {
                    // The commit is durable all the same. The next transaction writes the second
                    // slot.
                    mark!("table slot without a twin on a full disk");
                    self.state.lock().dirty.insert(*place);
                }
                outcome => self.fault.note(outcome)?,
            }
        }
        self.fault.note(self.file.sync_data())
    }

    /// Reads all slots. Pairs whose slots differ become dirty, so that the next sync writes them
    /// again.
    fn load(&self) -> io::Result<()> {
        let last = group_of(self.state.lock().crcs.len() as u64 - 1);
        let places = (0..=last).map(Place::Group).chain([Place::Root]);
        let mut pair = vec![0; 2 * BLOCK_BYTES];
        for place in places {
            self.fault.note(self.file.read_exact_at(place.slot_offset(0), &mut pair))?;
            self.load_pair(place, &pair)?;
        }
        Ok(())
    }

    fn load_pair(&self, place: Place, pair: &[u8]) -> io::Result<()> {
        let (a, b) = pair.split_at(BLOCK_BYTES);
        let slots = [decode_slot(self.id, place, a), decode_slot(self.id, place, b)];
        let generations = slots.map(|slot| slot.map(|(generation, _)| generation));
        let newest = usize::from(generations[1] > generations[0]);
        let Some((generation, payload)) = slots[newest] else {
            return Err(self.fault.corrupt(format!("{place:?}: neither slot is intact")));
        };
        if place == Place::Root && generation == 0 {
            return Err(self.fault.corrupt("it has no header".to_owned()));
        }
        let mut state = self.state.lock();
        let blocks = state.crcs.len() as u64;
        let least = State::least_blocks(payload);
        if place == Place::Root && blocks < least {
            let detail = format!("truncated to {blocks} of {least} blocks");
            return Err(self.fault.corrupt(detail));
        }
        state.durable_blocks = blocks;
        state.generation = state.generation.max(generation);
        state.current.insert(place, newest);
        if generations[0] != generations[1] {
            mark!("table slots differ at open");
            state.dirty.insert(place);
        }
        state.fill(place, payload);
        Ok(())
    }

    /// Reads blocks from `first` on and checks them. Reads the blocks of each group at once.
    fn read_blocks(&self, first: u64, out: &mut [u8]) -> io::Result<()> {
        let mut block = first;
        let mut rest = out;
        while !rest.is_empty() {
            let run = (run_of(block) * BLOCK).min(rest.len() as u64);
            let (now, later) = rest.split_at_mut(run as usize);
            if !self.state.lock().read_set_aside(block, now) {
                self.fault.note(self.file.read_exact_at(block_offset(block), now))?;
                self.verify(block, now)?;
            }
            block += run / BLOCK;
            rest = later;
        }
        Ok(())
    }

    fn verify(&self, first: u64, data: &[u8]) -> io::Result<()> {
        let count = data.len() / BLOCK_BYTES;
        let expected = self.state.lock().crcs[first as usize..][..count].to_vec();
        for ((data, expected), block) in data.chunks(BLOCK_BYTES).zip(expected).zip(first..) {
            if expected != block_crc(self.id, block, data) {
                mark!("table block refused");
                let what = if expected == 0 { "was never written" } else { "fails its CRC check" };
                let detail = format!("block {block} (at byte {}) {what}", block_offset(block));
                return Err(self.fault.corrupt(detail));
            }
        }
        self.state.lock().set_known(first, count);
        Ok(())
    }

    /// Reads up to `most` blocks from `first` on from the disk itself, past all caches. Returns the
    /// number of the next block, or `None` at the end of the file. The error describes a block that
    /// was intact and is no longer. Readers may still have it in a cache, so they go on. Nothing
    /// may write to the file meanwhile.
    pub(super) fn scrub(&self, first: u64, most: u64) -> Result<Option<u64>, String> {
        let state = self.state.lock();
        let left = (state.crcs.len() as u64).saturating_sub(first);
        let count = most.min(run_of(first)).min(left) as usize;
        if count == 0 || state.set_aside.is_some() {
            return Ok(None);
        }
        let crcs = state.crcs[first as usize..][..count].to_vec();
        let is_known = state.is_known[first as usize..][..count].to_vec();
        drop(state);

        let next = Some(first + count as u64);
        if blocks_of(group_of(first)).start == first {
            match self.scrub_frame(first) {
                Err(error) if seam::is_out_of_files(&error) => return Ok(Some(first)),
                Err(error) => return Err(format!("{}: {error}", self.fault.file())),
                Ok(()) => {}
            }
        }
        if !is_known.contains(&true) {
            return Ok(next);
        }
        let mut data = vec![0; count * BLOCK_BYTES];
        match self.file.read_uncached_at(block_offset(first), &mut data) {
            Err(error) if seam::is_out_of_files(&error) => return Ok(Some(first)),
            Err(error) => return Err(format!("{}: block {first}: {error}", self.fault.file())),
            Ok(()) => {}
        }

        for (at, (data, block)) in data.chunks(BLOCK_BYTES).zip(first..).enumerate() {
            if is_known[at] && crcs[at] != block_crc(self.id, block, data) {
                let (file, byte) = (self.fault.file(), block_offset(block));
                return Err(format!("{file}: block {block} (at byte {byte}) fails its CRC check"));
            }
        }
        Ok(next)
    }

    /// Checks what only the next start would read: the slots of the group that begins with this block, and
    /// with the first group also the head of the file and the root slots.
    fn scrub_frame(&self, first: u64) -> io::Result<()> {
        let mut bytes = vec![0; BLOCK_BYTES];
        if first == 1 {
            self.file.read_uncached_at(0, &mut bytes)?;
            if read_head(&bytes) != Ok(self.id) {
                return Err(io::Error::other("its header is damaged"));
            }
        }

        let places = [Some(Place::Group(group_of(first))), (first == 1).then_some(Place::Root)];
        for place in places.into_iter().flatten() {
            // A group without a written block has only zeros, which are no damage there.
            let (current, has_twin, is_written) = {
                let state = self.state.lock();
                let crcs = state.crcs[first as usize..].iter().take(GROUP_BLOCKS as usize);
                let is_written = place == Place::Root || crcs.copied().any(|crc| crc != 0);
                let current = state.current.get(&place).filter(|_| !state.dirty.contains(&place));
                (current.copied(), !state.unpaired.contains_key(&place), is_written)
            };
            let Some(current) = current.filter(|_| is_written) else { continue };

            for copy in [Some(current), has_twin.then_some(1 - current)].into_iter().flatten() {
                self.file.read_uncached_at(place.slot_offset(copy), &mut bytes)?;
                if decode_slot(self.id, place, &bytes).is_none_or(|(generation, _)| generation == 0)
                {
                    return Err(io::Error::other(format!("{place:?}: slot {copy} is damaged")));
                }
            }
        }
        Ok(())
    }

    fn write_blocks(&self, first: u64, data: &[u8]) -> io::Result<()> {
        let crcs = data.chunks(BLOCK_BYTES).zip(first..);
        let crcs: Vec<u32> = crcs.map(|(data, block)| block_crc(self.id, block, data)).collect();
        self.state.lock().set_crcs(first, &crcs);
        let mut block = first;
        let mut rest = data;
        while !rest.is_empty() {
            let run = (run_of(block) * BLOCK).min(rest.len() as u64);
            let (now, later) = rest.split_at(run as usize);
            if self.is_spoiled()
                || !self.note_write(self.file.write_at(block_offset(block), now))?
            {
                self.state.lock().set_aside(block, now);
            }
            block += run / BLOCK;
            rest = later;
        }
        Ok(())
    }

    /// Fails if the file is retired, so that redb closes it without a last commit.
    fn check_writable(&self) -> io::Result<()> {
        if self.retired.load(Ordering::Acquire) {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        self.fault.check()
    }

    /// Fails unless redb reads or writes whole blocks of the file, or a part of its header.
    fn check_range(&self, offset: u64, len: usize) -> io::Result<()> {
        self.fault.check()?;
        let end = offset.saturating_add(len as u64);
        if end > self.state.lock().crcs.len() as u64 * BLOCK {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let in_header = end <= LEAST_AT as u64;
        if in_header
            || (offset >= BLOCK && offset.is_multiple_of(BLOCK) && end.is_multiple_of(BLOCK))
        {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::InvalidInput, "not block-aligned"))
    }
}

/// The file's id, from the head of the file.
fn read_head(block: &[u8]) -> Result<u64, String> {
    let (body, _) = codec::decode_record(kind::TABLE_FILE, block).map_err(|e| e.to_string())?;
    let head = <pb::TableFileHead as prost::Message>::decode(body).map_err(|e| e.to_string())?;
    if (u64::from(head.block_bytes), u64::from(head.group_blocks)) != (BLOCK, GROUP_BLOCKS) {
        return Err("its header has a different block size".to_owned());
    }
    Ok(head.file_id)
}

impl redb::StorageBackend for Blocks {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.state.lock().crcs.len() as u64 * BLOCK)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.check_range(offset, out.len())?;
        if offset < BLOCK {
            out.copy_from_slice(&self.state.lock().header[offset as usize..][..out.len()]);
            return Ok(());
        }
        let (read, took) = seam::cost::timed(|| self.read_blocks(offset / BLOCK, out));
        let counts = took > SLOW_READ && !self.is_uncounted.load(Ordering::Relaxed);
        self.disk_reads.fetch_add(counts.into(), Ordering::Relaxed);
        Ok(read?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.check_writable()?;
        if !len.is_multiple_of(BLOCK) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not block-aligned").into());
        }
        // Before the file becomes shorter, the root must no longer require the old length.
        if self.state.lock().resize(len / BLOCK) {
            self.sync()?;
        }
        if !self.is_spoiled() {
            self.note_write(self.file.set_len(file_bytes(len / BLOCK)))?;
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check_writable()?;
        self.check_range(offset, data.len())?;
        if offset < BLOCK {
            self.state.lock().set_header(offset as usize, data);
            return Ok(());
        }
        Ok(self.write_blocks(offset / BLOCK, data)?)
    }
}

impl std::fmt::Debug for Blocks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "table file {:016x}", self.id)
    }
}

/// Number of blocks that were written, by their CRCs.
fn written(crcs: &[u32]) -> u64 {
    crcs.iter().filter(|crc| **crc != 0).count() as u64
}

/// Slots to be written: the pair, which slot of it (0 or 1), and the content.
type Slots = Vec<(Place, usize, Vec<u8>)>;

impl State {
    fn new() -> State {
        State {
            crcs: Vec::new(),
            is_known: Vec::new(),
            written: 0,
            header: Box::new([0; PAYLOAD_BYTES]),
            current: BTreeMap::new(),
            dirty: BTreeSet::new(),
            unpaired: BTreeMap::new(),
            generation: 0,
            durable_blocks: 0,
            set_aside: None,
        }
    }

    /// Keeps blocks in memory that cannot be written to the file.
    fn set_aside(&mut self, first: u64, data: &[u8]) {
        let blocks = data.chunks(BLOCK_BYTES).zip(first..);
        let blocks = blocks.map(|(data, block)| (block, data.into()));
        self.set_aside.get_or_insert_default().extend(blocks);
    }

    /// Copies blocks to `out` if they were set aside, and returns whether they were. Either all of
    /// them were or none, because redb reads blocks in the same units in which it writes them.
    fn read_set_aside(&self, first: u64, out: &mut [u8]) -> bool {
        let Some(aside) = &self.set_aside else { return false };
        for (out, block) in out.chunks_mut(BLOCK_BYTES).zip(first..) {
            let Some(data) = aside.get(&block) else { return false };
            out.copy_from_slice(data);
        }
        true
    }

    fn set_header(&mut self, offset: usize, data: &[u8]) {
        self.header[offset..offset + data.len()].copy_from_slice(data);
        self.dirty.insert(Place::Root);
    }

    fn set_known(&mut self, first: u64, count: usize) {
        self.is_known.iter_mut().skip(first as usize).take(count).for_each(|known| *known = true);
    }

    fn set_crcs(&mut self, first: u64, crcs: &[u32]) {
        self.set_known(first, crcs.len());
        let places = &mut self.crcs[first as usize..][..crcs.len()];
        self.written -= written(places);
        places.copy_from_slice(crcs);
        self.written += written(places);
        let last = first + crcs.len() as u64 - 1;
        self.dirty.extend((group_of(first)..=group_of(last)).map(Place::Group));
    }

    /// Changes the number of blocks, and returns whether the file becomes shorter. Blocks that are
    /// cut off count as never written if the file grows again.
    fn resize(&mut self, blocks: u64) -> bool {
        let cut = blocks < self.crcs.len() as u64;
        if cut {
            self.written -= written(&self.crcs[blocks as usize..]);
            let groups = if blocks > 1 { group_of(blocks - 1) + 1 } else { 0 };
            let gone = Place::Group(groups);
            self.current.split_off(&gone);
            self.dirty.split_off(&gone);
            self.unpaired.split_off(&gone);
            self.dirty.extend(groups.checked_sub(1).map(Place::Group));
            self.dirty.insert(Place::Root);
            self.durable_blocks = self.durable_blocks.min(blocks);
        }
        self.crcs.resize(blocks as usize, 0);
        self.is_known.resize(blocks as usize, false);
        cut
    }

    /// The least number of blocks that the file must have, from the payload of a root slot.
    fn least_blocks(payload: &[u8]) -> u64 {
        u64::from_le_bytes(payload[LEAST_AT..].try_into().expect("eight bytes"))
    }

    /// Takes over the payload of a slot that was read.
    fn fill(&mut self, place: Place, payload: &[u8]) {
        let Place::Group(group) = place else {
            self.header.copy_from_slice(payload);
            return;
        };
        let blocks = blocks_of(group);
        let end = blocks.end.min(self.crcs.len() as u64);
        let entries = &mut self.crcs[blocks.start as usize..end as usize];
        self.written -= written(entries);
        for (entry, raw) in entries.iter_mut().zip(payload.chunks(4)) {
            *entry = u32::from_le_bytes([raw[0], raw[1], raw[2], raw[3]]);
        }
        self.written += written(entries);
    }

    /// The payload for a slot that is to be written.
    fn payload(&self, place: Place) -> Box<[u8; PAYLOAD_BYTES]> {
        let Place::Group(group) = place else {
            let mut payload = self.header.clone();
            payload[LEAST_AT..].copy_from_slice(&self.durable_blocks.to_le_bytes());
            return payload;
        };
        let mut payload = Box::new([0; PAYLOAD_BYTES]);
        let blocks = blocks_of(group);
        let end = blocks.end.min(self.crcs.len() as u64);
        let entries = &self.crcs[blocks.start as usize..end as usize];
        for (raw, entry) in payload.chunks_mut(4).zip(entries) {
            raw.copy_from_slice(&entry.to_le_bytes());
        }
        payload
    }

    /// The slots that the next sync must write, with their generation, and the present number of
    /// blocks. Of each pair this is the slot that does not hold the last durable state.
    ///
    /// The whole file has one sequence of generations. So if a group is cut off and the file grows
    /// again, the group's new slots are newer than those of its earlier life.
    fn take_dirty(&mut self, file_id: u64) -> (u64, Slots, u64) {
        let dirty = std::mem::take(&mut self.dirty);
        self.generation += 1;
        let slots = dirty.into_iter().map(|place| {
            let copy = self.current.get(&place).map_or(0, |copy| 1 - copy);
            (place, copy, encode_slot(file_id, place, self.generation, &self.payload(place)))
        });
        (self.generation, slots.collect(), self.crcs.len() as u64)
    }

    /// The missing twins: for each pair whose other slot is older, that slot with the content of
    /// the current one. Pairs that have changed again are left out, because the next sync writes
    /// them anyway.
    fn take_unpaired(&mut self, file_id: u64) -> Slots {
        let unpaired = std::mem::take(&mut self.unpaired);
        let twins = unpaired.into_iter().filter(|(place, _)| !self.dirty.contains(place));
        let twins = twins.map(|(place, generation)| {
            let copy = self.current.get(&place).map_or(0, |copy| 1 - copy);
            (place, copy, encode_slot(file_id, place, generation, &self.payload(place)))
        });
        twins.collect()
    }
}
