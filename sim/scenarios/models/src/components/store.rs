//! The chunk store under random programs: appends, syncs, seals, punches, rebuilds, deletes, and
//! faults in between.
//!
//! | checked | by |
//! |---|---|
//! | a length that the store reports as durable is in the durable image at that moment (O13 of the store) | `inspect` |
//! | a refused append leaves nothing behind; an answered one can be read, with matching CRCs | the model |
//! | a seal ends a replica at the requested length | the model |
//! | a block is refused at every place but its own | another offset, another replica's id |
//! | exactly the punched blocks are holes; the rest of the replica reads as before | the model |
//! | a punch that a power loss interrupts leaves each block as it was, or as a hole | the model |
//! | a rebuilt replica is whole, or the rebuild is refused | misdirected writes |
//! | after a kill, also one during a rebuild, reported lengths are in the durable image | `inspect` |
//! | after a crash each replica has at least its durable length, and deleted ones stay deleted | the model |
//! | a replica that is deleted while it is rebuilt stays deleted | the model |
//! | neither an append nor a rebuild creates a deleted replica again | the model |
//! | a full disk stays in use, also when the store starts; a refused call works when there is space again | ENOSPC |
//! | a replica that cannot be opened or read when the store starts affects no other, and is good again later | EIO |
//! | without a free descriptor a call works or is refused as busy, and no replica or disk counts as bad | EMFILE |
//! | after a failed sync the store acknowledges nothing any more | EIO |
//! | the free space that the store reports leaves the reserve untouched | the disk's free space |
//! | the disk belongs to a cluster when the store says so, also after a power loss | EIO, the superblock |
//!
//! Not checked: rot, and misdirected writes except in a rebuild (readers find both by the CRCs);
//! several threads.

mod starts;

use bytes::Bytes;
use mooseng_core::checksum::{block_crcs, hole_crc};
use mooseng_core::ids::{ChunkId, Generation, Uuid};
use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::pb::Hole;
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_store::{Append, ReplicaId, Store, StoreError, assemble, inspect};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

const BLOCK: u64 = BLOCK_BYTES as u64;
const CLUSTER: Uuid = Uuid([7; 16]);

/// How often each thing happened. The scenario fails if one of them never did.
#[derive(Debug, Default)]
pub struct Report {
    pub appends: u64,
    pub syncs: u64,
    pub seals: u64,
    pub punches: u64,
    pub deletes: u64,
    pub kills: u64,
    pub power_losses: u64,
    pub failed_syncs: u64,
    /// Replicas that could not be read when a store started.
    pub unread: u64,
    /// Starts of a store with a replica that could not be opened.
    pub barred: u64,
    /// Starts of a store with a directory that could not be listed.
    pub shut: u64,
    /// Appends refused on a full disk.
    pub no_space: u64,
    /// Punches and rebuilds refused on a full disk.
    pub no_space_for_books: u64,
    /// Calls refused as busy because the process had no free descriptor.
    pub told_later: u64,
    pub blocks: u64,
    pub punches_cut_short: u64,
    pub builds: u64,
    pub builds_refused: u64,
    pub builds_cut_short: u64,
    /// Rebuilds of a replica that was deleted before they ended.
    pub builds_overtaken: u64,
}

/// What the store must hold.
type Model = BTreeMap<ReplicaId, Known>;

/// The model of a replica.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    length: u64,
    durable: u64,
    sealed: bool,
}

/// A call that is made first without a free descriptor, and then again with one.
enum Job {
    Append(Append),
    Sync,
    Seal(u64),
    Read(u64),
    Delete,
    Build,
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Job::Append(_) => "append",
            Job::Sync => "sync",
            Job::Seal(_) => "seal",
            Job::Read(_) => "read",
            Job::Delete => "delete",
            Job::Build => "rebuild",
        })
    }
}

/// A store, its disk and its model.
struct ModelledStore {
    disk: Arc<SimDisk>,
    incarnation: u64,
    store: Arc<Store>,
    known: Model,
    deleted: BTreeSet<ReplicaId>,
    /// Blocks that are holes.
    holes: BTreeSet<(ReplicaId, u64)>,
    /// Blocks whose punch a power loss interrupted. Each of them is a hole or as it was.
    half_punched: BTreeSet<(ReplicaId, u64)>,
    rng: Rng,
    /// Draws at which starts reads fail.
    unreadable_starts: Rng,
    /// Draws at which starts the disk is full.
    full_starts: Rng,
    /// Draws at which starts a file or a directory cannot be opened.
    barred_starts: Rng,
    /// Draws what is punched on a full disk.
    full_punches: Rng,
    /// Draws where a kill interrupts a rebuild.
    interruptions: Rng,
    /// The replica whose rebuild was just interrupted.
    interrupted: Option<ReplicaId>,
    /// Draws when a replica is deleted during its rebuild.
    deletes_in_build: Rng,
    /// Draws after which starts the store is bound to its cluster.
    bindings: Rng,
    report: Report,
    next_chunk: u64,
}

/// Runs one program.
pub fn run_program(seed: u64, steps: usize) -> Result<Report, String> {
    let disk = SimDisk::new("store", 64 << 20, seed);
    let store = open(&disk, 1)?;
    let mut run = ModelledStore {
        disk,
        incarnation: 1,
        store,
        known: BTreeMap::new(),
        deleted: BTreeSet::new(),
        holes: BTreeSet::new(),
        half_punched: BTreeSet::new(),
        rng: Rng::new(seed).fork("program"),
        unreadable_starts: Rng::new(seed).fork("unreadable starts"),
        full_starts: Rng::new(seed).fork("full starts"),
        barred_starts: Rng::new(seed).fork("barred starts"),
        full_punches: Rng::new(seed).fork("full punches"),
        interruptions: Rng::new(seed).fork("interruptions"),
        interrupted: None,
        deletes_in_build: Rng::new(seed).fork("deletes in build"),
        bindings: Rng::new(seed).fork("bindings"),
        report: Report::default(),
        next_chunk: 1,
    };
    for step in 0..steps {
        run.step().map_err(|error| format!("seed {seed}, step {step}: {error}"))?;
    }
    Ok(run.report)
}

fn open(disk: &Arc<SimDisk>, incarnation: u64) -> Result<Arc<Store>, String> {
    disk.fence(incarnation);
    let claimed = assemble(vec![disk.handle(incarnation)], None, &[]);
    let claimed = claimed.map_err(|error| error.to_string())?.disks.swap_remove(0);
    let store = Store::open(claimed, Arc::new(Limits::tiny()));
    Ok(Arc::new(store.map_err(|error| error.to_string())?))
}

/// The replicas that would survive a power loss at this moment, with their lengths.
fn inspect_durable(disk: &Arc<SimDisk>) -> Result<BTreeMap<ReplicaId, u64>, String> {
    let image = inspect(&*disk.durable()).map_err(|error| error.to_string())?;
    Ok(image.into_iter().collect())
}

fn id_of(chunk: u64) -> ReplicaId {
    // Every third replica is a shard of a k+m chunk, the others are copies.
    let (shard, data_shards) = if chunk.is_multiple_of(3) { (2, 4) } else { (0, 1) };
    ReplicaId { chunk: ChunkId(chunk), generation: Generation(7), shard, data_shards }
}

/// The bytes that the model writes at `offset` of a replica.
fn fill(id: ReplicaId, offset: u64, len: usize) -> Bytes {
    let byte = |at: u64| (at ^ (at >> 8) ^ (at >> 12) ^ id.chunk.0.wrapping_mul(31)) as u8;
    (offset..offset + len as u64).map(byte).collect()
}

/// An append of the `len` bytes that the model writes at `at`.
fn append_of(id: ReplicaId, at: u64, len: usize) -> Result<Append, String> {
    let data = fill(id, at, len);
    let crcs = block_crcs(id.chunk, id.crc_shard(), (at / BLOCK) as u32, &data);
    Append::checked(id, at, data, crcs, true).map_err(|error| format!("append {id}: {error}"))
}

/// Draws blocks to punch: the replica, how many blocks it has, and the range.
fn draw_hole(known: &Model, rng: &mut Rng) -> Option<(ReplicaId, u64, Range<u64>)> {
    let sealed = known.iter().filter(|(_, known)| known.sealed && known.length > BLOCK);
    let sealed: Vec<(ReplicaId, u64)> =
        sealed.map(|(id, known)| (*id, known.length / BLOCK)).collect();
    if sealed.is_empty() {
        return None;
    }
    let (id, blocks) = *rng.pick(&sealed);
    let from = rng.range(0, blocks);
    Some((id, blocks, from..rng.range(from, blocks) + 1))
}

impl ModelledStore {
    fn step(&mut self) -> Result<(), String> {
        self.check_load()?;
        match self.rng.below(100) {
            0..40 => self.append(),
            40..54 => self.sync(),
            54..58 if plan::strikes(FaultClass::OutOfFiles) => self.without_descriptor(),
            54..58 => Ok(()),
            58..62 => self.seal(),
            62..66 => self.punch(),
            66..68 if self.deletes_in_build.chance(1, 3) => self.delete_during_rebuild(),
            66..68 => self.delete(),
            68..71 => self.rebuild(),
            71..78 => self.read(),
            78..84 => self.misplaced_block(),
            84..88 => self.full_disk(),
            88..92 if plan::strikes(FaultClass::Kill) => {
                if self.interruptions.chance(1, 2) {
                    self.kill_during_rebuild()
                } else {
                    self.restart(FaultClass::Kill)
                }
            }
            92..97 if plan::strikes(FaultClass::PowerLoss) => self.restart(FaultClass::PowerLoss),
            88..97 => Ok(()),
            _ => self.failing_sync(),
        }
    }

    /// The masters place replicas by the free space that the store reports. What it keeps for
    /// deletes and seals is not free, also if other files fill the disk.
    fn check_load(&self) -> Result<(), String> {
        let space = self.disk.handle(self.incarnation).space().map_err(|e| e.to_string())?;
        let kept = Limits::tiny().disk_reserve_bytes.min(space.total / 20);
        self.disk.leave_free(kept, "another file");
        let free = self.store.load().free;
        self.disk.relieve();
        if free == 0 { Ok(()) } else { Err(format!("{free} bytes of the reserve count as free")) }
    }

    /// Draws a replica that takes appends. Once in five times, or if no replica does, it is a new
    /// one.
    fn growing(&mut self) -> ReplicaId {
        let open = |known: &Known| !known.sealed && known.length < 24 * BLOCK;
        let ids: Vec<ReplicaId> =
            self.known.iter().filter(|(_, known)| open(known)).map(|(id, _)| *id).collect();
        if ids.is_empty() || self.rng.chance(1, 5) {
            self.next_chunk += 1;
            return id_of(self.next_chunk - 1);
        }
        *self.rng.pick(&ids)
    }

    /// Draws a replica that is not empty.
    fn any(&mut self) -> Option<(ReplicaId, Known)> {
        let live = self.known.iter().filter(|(_, known)| known.length > 0);
        let live: Vec<(ReplicaId, Known)> = live.map(|(id, known)| (*id, *known)).collect();
        (!live.is_empty()).then(|| *self.rng.pick(&live))
    }

    fn append(&mut self) -> Result<(), String> {
        let id = self.growing();
        let at = self.known.get(&id).map_or(0, |known| known.length);
        let len = self.rng.range(1, 6) as usize * BLOCK_BYTES;
        match self.store.append(&append_of(id, at, len)?) {
            Ok(length) if length == at + len as u64 => {
                self.known.entry(id).or_default().length = length;
                self.report.appends += 1;
                Ok(())
            }
            Ok(length) => {
                Err(format!("append of {len} bytes at {at} to {id}: reports a length of {length}"))
            }
            Err(StoreError::NoSpace(_)) => {
                self.report.no_space += 1;
                self.check_refused(id, at)
            }
            Err(error) => Err(format!("append {id}: {error}")),
        }
    }

    /// Checks that a refused append at `at` has left nothing behind.
    fn check_refused(&self, id: ReplicaId, at: u64) -> Result<(), String> {
        let length = self.store.status(id).map_or(0, |status| status.length);
        if length != at {
            return Err(format!("{id} has {length} bytes after a refused append at {at}"));
        }
        match self.store.verify(id) {
            Ok(bad) if !bad.is_empty() => Err(format!("{id}: bad blocks {bad:?}")),
            _ => Ok(()),
        }
    }

    fn sync(&mut self) -> Result<(), String> {
        let Some((id, known)) = self.any() else { return Ok(()) };
        let durable = self.store.sync(&[id]).swap_remove(0);
        let durable = durable.map_err(|error| format!("sync {id}: {error}"))?;
        if durable < known.length {
            return Err(format!("sync {id}: only {durable} of {} bytes durable", known.length));
        }
        self.report.syncs += 1;
        self.check_durable(id, durable)
    }

    /// Checks that a length that the store reported as durable is in the durable image.
    fn check_durable(&mut self, id: ReplicaId, durable: u64) -> Result<(), String> {
        let found = inspect_durable(&self.disk)?.get(&id).copied().unwrap_or(0);
        if found < durable {
            return Err(format!("{id}: {durable} bytes are reported as durable, but {found} are"));
        }
        self.known.entry(id).or_default().durable = durable;
        Ok(())
    }

    fn seal(&mut self) -> Result<(), String> {
        let Some((id, known)) = self.any() else { return Ok(()) };
        if known.sealed {
            return Ok(());
        }
        let length = self.rng.range(1, known.length / BLOCK + 1) * BLOCK;
        let sealed = self.store.seal(id, length).map_err(|error| format!("seal {id}: {error}"))?;
        let status =
            self.store.status(id).ok_or_else(|| format!("{id} is missing after its seal"))?;
        if (sealed, status.length, status.sealed) != (length, length, true) {
            return Err(format!("seal {id} at {length}: answered {sealed}, then {status:?}"));
        }
        self.report.seals += 1;
        self.known.insert(id, Known { length, durable: length, sealed: true });
        self.check_durable(id, length)
    }

    fn punch(&mut self) -> Result<(), String> {
        let Some((id, blocks, Range { start: from, end })) = draw_hole(&self.known, &mut self.rng)
        else {
            return Ok(());
        };
        let cut_short = self.rng.chance(1, 2) && plan::strikes(FaultClass::PowerLoss);
        if cut_short {
            self.disk.die_after(self.rng.below(5));
        }
        let punched = self.store.punch(id, &[Hole { from: from * BLOCK, end: end * BLOCK }]);
        if cut_short {
            self.report.punches_cut_short += u64::from(punched.is_err());
            self.disk.revive();
            self.half_punched.extend((from..end).map(|block| (id, block)));
            return self.restart(FaultClass::PowerLoss);
        }
        punched.map_err(|error| format!("punch {id}: {error}"))?;
        self.report.punches += 1;
        self.holes.extend((from..end).map(|block| (id, block)));
        self.check_bytes(id, blocks * BLOCK)
    }

    /// Rebuilds a replica on a disk that may misdirect writes. The replica is whole, or the rebuild
    /// is refused.
    fn rebuild(&mut self) -> Result<(), String> {
        let id = id_of(self.next_chunk);
        self.next_chunk += 1;
        let blocks = self.rng.range(2, 9) as usize;
        let bytes = fill(id, 0, blocks * BLOCK_BYTES);
        let lost = self.disk.counters().misdirected;
        let (first, rest) = bytes.split_at(self.rng.range(1, blocks as u64) as usize * BLOCK_BYTES);
        if self.rng.chance(1, 2) {
            self.disk.set_faults(|faults| faults.misdirect = Ratio::one_in(4));
        }
        let built = self.store.build(id, bytes.len() as u64).and_then(|mut build| {
            build.write(first, &[])?;
            build.write(rest, &[])?;
            build.finish()
        });
        self.disk.set_faults(|faults| faults.misdirect = Ratio::NEVER);
        let lost = self.disk.counters().misdirected - lost;
        match (built, self.store.status(id)) {
            (Ok(length), Some(status)) if length == bytes.len() as u64 && status.sealed => {
                self.report.builds += 1;
                self.known.insert(id, Known { length, durable: length, sealed: true });
                self.check_durable(id, length)?;
                self.check_bytes(id, length)
            }
            (Err(_), None) if lost > 0 => {
                self.report.builds_refused += 1;
                Ok(())
            }
            (built, status) => {
                Err(format!("rebuild {id}: {built:?}, {lost} writes misdirected, then {status:?}"))
            }
        }
    }

    fn delete(&mut self) -> Result<(), String> {
        let Some((id, _)) = self.any() else { return Ok(()) };
        self.store.disown(id);
        self.store.delete(&[id]).map_err(|error| format!("delete {id}: {error}"))?;
        self.report.deletes += 1;
        self.known.remove(&id);
        self.deleted.insert(id);
        match self.store.append(&append_of(id, 0, BLOCK_BYTES)?) {
            Err(StoreError::NoSuchReplica(_)) => {}
            answer => return Err(format!("an append to deleted {id} is answered {answer:?}")),
        }
        match self.store.build(id, BLOCK).map(drop) {
            Err(StoreError::NoSuchReplica(_)) => {}
            answer => return Err(format!("a rebuild of deleted {id} is answered {answer:?}")),
        }
        match self.store.status(id) {
            Some(status) => Err(format!("deleted {id} still exists: {status:?}")),
            None => Ok(()),
        }
    }

    fn read(&mut self) -> Result<(), String> {
        let Some((id, known)) = self.any() else { return Ok(()) };
        self.check_bytes(id, known.length)
    }

    fn check_bytes(&mut self, id: ReplicaId, length: u64) -> Result<(), String> {
        let blocks =
            self.store.read(id, 0, length).map_err(|error| format!("read {id}: {error}"))?;
        self.report.blocks += blocks.data.len() as u64 / BLOCK;
        let wanted = fill(id, 0, length as usize);
        let shard = id.crc_shard();
        let mut crcs = block_crcs(id.chunk, shard, 0, &wanted);
        for (index, data) in blocks.data.chunks(BLOCK_BYTES).enumerate() {
            let at = index * BLOCK_BYTES;
            let block = (id, index as u64);
            let hole = hole_crc(id.chunk, shard, index as u32);
            if self.half_punched.contains(&block) && blocks.crcs[index] == hole {
                self.half_punched.remove(&block);
                self.holes.insert(block);
            }
            if self.holes.contains(&block) {
                crcs[index] = hole;
            } else if *data != wanted[at..at + data.len()] {
                return Err(format!("{id}: block {index} does not hold the appended bytes"));
            }
        }
        if blocks.crcs != crcs {
            return Err(format!("{id}: CRCs are {:x?}, expected {crcs:x?}", blocks.crcs));
        }
        Ok(())
    }

    /// A block that belongs to another offset or replica is refused, because its CRC says so.
    fn misplaced_block(&mut self) -> Result<(), String> {
        let Some((id, _)) = self.any() else { return Ok(()) };
        if self.holes.contains(&(id, 0)) {
            return Ok(());
        }
        let blocks = self.store.read(id, 0, 1).map_err(|error| format!("read {id}: {error}"))?;
        let other = ReplicaId { chunk: ChunkId(id.chunk.0 + 3000), ..id };
        let places = [(id, BLOCK), (other, 0), (other, 2 * BLOCK)];
        let (to, offset) = *self.rng.pick(&places);
        match Append::checked(to, offset, blocks.data, blocks.crcs, true) {
            Ok(_) => Err(format!("{to} accepts the first block of {id} at {offset}")),
            Err(_) => Ok(()),
        }
    }

    /// Another program takes the free space just before an append, a punch and a rebuild.
    fn full_disk(&mut self) -> Result<(), String> {
        let full = plan::strikes(FaultClass::FullDisk);
        self.disk.set_faults(|faults| faults.next_enospc = u32::from(full));
        let done = self.append();
        self.disk.set_faults(|faults| faults.next_enospc = 0);
        done?;
        if !full {
            return Ok(());
        }
        self.punch_on_full_disk()?;
        self.rebuild_on_full_disk()
    }

    /// A punch fails because the file system has no space for the metadata of the hole. It works
    /// when there is space.
    fn punch_on_full_disk(&mut self) -> Result<(), String> {
        let Some((id, blocks, range)) = draw_hole(&self.known, &mut self.full_punches) else {
            return Ok(());
        };
        let holes = [Hole { from: range.start * BLOCK, end: range.end * BLOCK }];
        self.disk.set_faults(|faults| faults.next_enospc = 1);
        let first = self.store.punch(id, &holes);
        self.disk.set_faults(|faults| faults.next_enospc = 0);
        self.check_refused_for_space("punch", id, first)?;
        let again = self.store.punch(id, &holes);
        again.map_err(|error| format!("punch {id} when there is space again: {error}"))?;
        self.holes.extend(range.map(|block| (id, block)));
        self.check_bytes(id, blocks * BLOCK)
    }

    /// A rebuild fails because the file system has no space for the replica's name. It works when
    /// there is space.
    fn rebuild_on_full_disk(&mut self) -> Result<(), String> {
        let id = id_of(self.next_chunk);
        self.next_chunk += 1;
        let name = Some(".dat".to_owned());
        self.disk.set_faults(|faults| (faults.next_enospc, faults.only) = (1, name));
        let first = self.try_job(id, &Job::Build).map(drop);
        self.disk.set_faults(|faults| (faults.next_enospc, faults.only) = (0, None));
        self.check_refused_for_space("rebuild", id, first)?;
        if let Some(status) = self.store.status(id) {
            return Err(format!("the rebuild of {id} was refused, but left {status:?}"));
        }
        let again = self.try_job(id, &Job::Build);
        let length = again.map_err(|e| format!("rebuild {id} when there is space again: {e}"))?;
        self.succeeded(id, Job::Build, length)
    }

    /// Checks that a call on a full disk was refused for that reason, and that the disk stays in
    /// use.
    fn check_refused_for_space(
        &mut self,
        what: &str,
        id: ReplicaId,
        done: Result<(), StoreError>,
    ) -> Result<(), String> {
        match done {
            Err(StoreError::NoSpace(_)) if !self.store.failed() => {
                self.report.no_space_for_books += 1;
                Ok(())
            }
            other => Err(format!("{what} {id} on a full disk: {other:?}, expected ENOSPC")),
        }
    }

    /// The process has no free descriptor for the next open. A call that needs one is refused as
    /// busy, and works later.
    fn without_descriptor(&mut self) -> Result<(), String> {
        let (id, job) = self.draw_job()?;
        self.disk.set_faults(|faults| faults.next_emfile = 1);
        let first = self.try_job(id, &job);
        self.disk.set_faults(|faults| faults.next_emfile = 0);
        match first {
            Err(StoreError::Busy(_)) => self.report.told_later += 1,
            Ok(_) => {}
            Err(error) => return Err(format!("{job} of {id} without a descriptor: {error}")),
        }
        let bad = self.store.list(None, usize::MAX).iter().any(|status| status.corrupt);
        if self.store.failed() || bad || !self.store.take_bad().is_empty() {
            return Err(format!("{job} of {id} without a descriptor: disk or replica is bad"));
        }
        let again = self.try_job(id, &job);
        let length = again.map_err(|e| format!("{job} of {id} with a descriptor again: {e}"))?;
        self.succeeded(id, job, length)
    }

    fn draw_job(&mut self) -> Result<(ReplicaId, Job), String> {
        let kind = self.rng.below(6);
        let existing = self.any();
        let (id, known) = match (kind, existing) {
            (0..2, _) | (_, None) => {
                let id = self.growing();
                let at = self.known.get(&id).map_or(0, |known| known.length);
                return Ok((id, Job::Append(append_of(id, at, BLOCK_BYTES)?)));
            }
            (_, Some(existing)) => existing,
        };
        Ok(match kind {
            2 if !known.sealed => (id, Job::Seal(known.length)),
            3 => (id, Job::Delete),
            4 => {
                self.next_chunk += 1;
                (id_of(self.next_chunk - 1), Job::Build)
            }
            5 if !known.sealed => (id, Job::Sync),
            _ => (id, Job::Read(known.length)),
        })
    }

    /// Makes a call, perhaps for the second time. Returns the length of the replica.
    fn try_job(&self, id: ReplicaId, job: &Job) -> Result<u64, StoreError> {
        match job {
            Job::Append(append) => self.store.append(append),
            Job::Sync => self.store.sync(&[id]).swap_remove(0),
            Job::Seal(length) => self.store.seal(id, *length),
            Job::Read(length) => self.store.read(id, 0, *length).map(|_| *length),
            Job::Delete => self.store.delete(&[id]).map(|()| 0),
            Job::Build => {
                let mut build = self.store.build(id, BLOCK)?;
                build.write(&fill(id, 0, BLOCK_BYTES), &[])?;
                build.finish()
            }
        }
    }

    /// Updates the model after a call that succeeded, and checks what the store promised with it.
    fn succeeded(&mut self, id: ReplicaId, job: Job, length: u64) -> Result<(), String> {
        match job {
            Job::Append(_) => self.known.entry(id).or_default().length = length,
            Job::Read(_) => return self.check_bytes(id, length),
            Job::Sync => return self.check_durable(id, length),
            Job::Seal(_) | Job::Build => {
                self.known.insert(id, Known { length, durable: length, sealed: true });
                return self.check_durable(id, length);
            }
            Job::Delete => {
                self.known.remove(&id);
                self.deleted.insert(id);
                if inspect_durable(&self.disk)?.contains_key(&id) {
                    return Err(format!("the deletion of {id} is not durable"));
                }
            }
        }
        Ok(())
    }

    /// A replica that is deleted during its rebuild stays deleted.
    fn delete_during_rebuild(&mut self) -> Result<(), String> {
        let id = id_of(self.next_chunk);
        self.next_chunk += 1;
        let refused = |error: StoreError| format!("rebuild of {id}: {error}");
        let mut build = self.store.build(id, BLOCK).map_err(refused)?;
        build.write(&fill(id, 0, BLOCK_BYTES), &[]).map_err(refused)?;
        self.store.disown(id);
        let early = self.store.delete(&[id]);
        if let Ok(length) = build.finish() {
            return Err(format!("{id} was deleted, but its rebuild finished with {length} bytes"));
        }
        // The leader repeats a delete until it succeeds.
        early.or_else(|_| self.store.delete(&[id])).map_err(|e| format!("delete {id}: {e}"))?;
        self.report.builds_overtaken += 1;
        self.succeeded(id, Job::Delete, 0)
    }

    /// After a kill during a rebuild the replica is whole, or it does not exist.
    fn kill_during_rebuild(&mut self) -> Result<(), String> {
        let id = id_of(self.next_chunk);
        self.next_chunk += 1;
        self.disk.die_after(self.interruptions.below(30));
        let built = self.store.build(id, BLOCK).and_then(|mut build| {
            build.write(&fill(id, 0, BLOCK_BYTES), &[])?;
            build.finish()
        });
        self.disk.revive();
        self.report.builds_cut_short += u64::from(built.is_err());
        self.interrupted = Some(id);
        self.restart(FaultClass::Kill)?;
        self.interrupted = None;
        let whole = Known { length: BLOCK, durable: BLOCK, sealed: true };
        match self.store.status(id) {
            Some(status) if status.length == BLOCK && status.sealed => {
                self.known.insert(id, whole);
                self.check_bytes(id, BLOCK)
            }
            None if built.is_err() => Ok(()),
            status => Err(format!("rebuild {id}: {built:?}; after a kill {status:?}")),
        }
    }

    /// After a failed sync the store stops using the disk. The next start finds everything that was
    /// durable before.
    fn failing_sync(&mut self) -> Result<(), String> {
        let Some((id, known)) = self.any() else { return Ok(()) };
        let nothing_to_sync = known.sealed || known.durable == known.length;
        if nothing_to_sync || !plan::strikes(FaultClass::EioOnFsync) {
            return Ok(());
        }
        self.disk.set_faults(|faults| faults.next_sync_eio = 1);
        let synced = self.store.sync(&[id]).swap_remove(0);
        self.disk.set_faults(|faults| faults.next_sync_eio = 0);
        self.report.failed_syncs += 1;
        match synced {
            Ok(durable) => {
                self.check_durable(id, durable)?;
                Err(format!("a sync of {id} failed, but was answered with {durable} bytes"))
            }
            Err(_) if !self.store.failed() => {
                Err("after a failed sync the disk is still in use".to_owned())
            }
            Err(_) if plan::strikes(FaultClass::PowerLoss) => self.restart(FaultClass::PowerLoss),
            Err(_) => self.restart(FaultClass::Kill),
        }
    }
}
