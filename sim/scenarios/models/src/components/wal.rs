//! The write-ahead log, crashed at every change of the disk.
//!
//! | checked | against |
//! |---|---|
//! | after any crash the log opens with the state after some step: the last durable one or a later one | a model |
//! | the vote is never older than the last one saved, nor newer than the last one begun | the model |
//! | after recovery the log takes more steps, and survives the next crash | the model |
//! | after a failed write or sync the log acknowledges nothing any more | injected EIO |
//! | a segment that could not be prepared leaves no file | injected EIO |
//! | a start that cannot read the log says so, and does not take the log for a damaged or shorter one | injected EIO |
//! | a rotten log is refused, or lacks only entries that no later record declares durable | injected rot |
//! | after a clean stop, a log with a damaged, short or missing file is refused or whole | injected damage |
//! | each read gives the entries that fit, or refuses rotten ones; an observer can follow the log | the model |
//! | purged segments are used again or removed; a full disk shows before the log needs room | the files |
//!
//! Not checked: how Raft uses the log; how long calls take.

mod intact;

pub use intact::{damage_after_stop, fill_disk, keep_files, read_everywhere};

use mooseng_core::ids::{LogIndex, NodeId, Term};
use mooseng_core::limits::Limits;
use mooseng_sim_world::disk::{Chosen, Outcome, SimDisk};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_wal::{Entry, LogId, Vote, Wal, WalError};
use std::sync::Arc;

/// What a run did.
#[derive(Debug, Default)]
pub struct Report {
    /// Calls that changed the disk in the run without a crash.
    pub changes: u64,
    /// Crashes tried. A crash at the same call counts once for each fate of the un-synced data.
    pub crashes: u64,
    /// Rotten logs that were refused.
    pub refused: u64,
    /// Steps that an injected fault made fail.
    pub errors: u64,
}

/// One step of a program.
#[derive(Clone, Debug)]
enum Step {
    /// Appends so many entries, each of so many bytes.
    Append(u64, usize),
    Vote,
    /// Removes so many entries at the end.
    Truncate(usize),
    /// Purges all entries except so many.
    Purge(usize),
    /// Purges up to so many indexes behind the last entry, as after a snapshot.
    PurgeBeyond(u64),
    /// Announces that a snapshot will be installed.
    Install,
    /// Saves the committed position.
    Committed,
    Flush,
    Sync,
    /// Prepares the next segment.
    Spare,
    /// Kills the process and opens the log again.
    Reopen,
}

/// The expected contents of the log.
#[derive(Clone, Default, PartialEq, Eq)]
struct Model {
    vote: Option<Vote>,
    term: u64,
    purged: Option<LogId>,
    committed: Option<LogId>,
    /// The last announced snapshot. A purge may drop that record, so the model forgets it then.
    installing: Option<LogId>,
    entries: Vec<Entry>,
}

/// Shows each entry by its id and the CRC of its payload. The payloads themselves would fill many
/// screens.
impl std::fmt::Debug for Model {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Model { vote, term, purged, committed, installing, .. } = self;
        write!(f, "{{vote {vote:?}, term {term}, purged {purged:?}, committed {committed:?}, ")?;
        write!(f, "installing {installing:?}, entries")?;
        for Entry { id, payload } in &self.entries {
            let crc = mooseng_core::checksum::crc32c(payload);
            write!(f, " {}{}{}:{crc:08x}", id.term, id.node, id.index)?;
        }
        f.write_str("}")
    }
}

impl Model {
    fn last_id(&self) -> Option<LogId> {
        self.entries.last().map(|entry| entry.id).or(self.purged)
    }

    fn last(&self) -> u64 {
        self.last_id().map_or(0, |id| id.index.0)
    }

    fn id(&self, index: u64) -> LogId {
        LogId { term: Term(self.term), node: NodeId(self.term % 3), index: LogIndex(index) }
    }

    fn append(&mut self, len: usize) {
        let id = self.id(self.last() + 1);
        let payload = (0..len).map(|at| (id.index.0 as usize * 31 + at * 7 + len) as u8).collect();
        self.entries.push(Entry { id, payload });
    }

    fn apply(&mut self, step: &Step) {
        match step {
            Step::Append(count, len) => (0..*count).for_each(|_| self.append(*len)),
            Step::Vote => {
                self.term += 1;
                let node = NodeId(self.term % 3);
                self.vote =
                    Some(Vote { term: Term(self.term), node, committed: self.term % 2 == 1 });
            }
            Step::Truncate(back) => {
                self.entries.truncate(self.entries.len().saturating_sub(*back));
            }
            Step::Purge(keep) => {
                let gone = self.entries.len().saturating_sub(*keep);
                if let Some(entry) = self.entries.drain(..gone).next_back() {
                    self.purged = Some(entry.id);
                }
            }
            Step::PurgeBeyond(by) => {
                self.purged = Some(self.id(self.last() + by));
                self.entries.clear();
            }
            Step::Committed if self.committed.is_none_or(|it| it.index.0 < self.last()) => {
                self.committed = self.last_id();
            }
            Step::Install => self.installing = Some(self.id(self.last() + 5)),
            _ => {}
        }
        self.installing.take_if(|_| matches!(step, Step::Purge(_) | Step::PurgeBeyond(_)));
    }

    /// The contents of `wal`. The model needs a term to continue with, which the log does not hold.
    fn of(wal: &Wal, term: u64) -> Result<Model, WalError> {
        let entries = wal.read(LogIndex(0), LogIndex(u64::MAX), usize::MAX)?;
        let committed = wal.committed();
        let installing = wal.installing();
        Ok(Model { vote: wal.vote(), term, purged: wal.purged(), committed, installing, entries })
    }
}

fn program(rng: &mut Rng, steps: usize) -> Vec<Step> {
    let step = |rng: &mut Rng| match rng.below(40) {
        0..12 => Step::Append(rng.range(1, 4), rng.index(400)),
        12 => Step::Append(1, 1500 + rng.index(6000)),
        13..24 => Step::Sync,
        24..26 => Step::Flush,
        26..28 => Step::Vote,
        28..30 => Step::Truncate(rng.index(4)),
        30..34 => Step::Purge(rng.index(6)),
        34 => Step::PurgeBeyond(rng.range(1, 9)),
        35 => Step::Install,
        36 | 37 => Step::Committed,
        38 => Step::Spare,
        _ => Step::Reopen,
    };
    (0..steps).map(|_| step(rng)).collect()
}

fn limits() -> Limits {
    Limits { wal_segment_bytes: 4 << 10, ..Limits::tiny() }
}

/// The log of a running process, and its model.
struct ModelledLog {
    disk: Arc<SimDisk>,
    incarnation: u64,
    wal: Wal,
    model: Model,
    /// The states that may survive a crash now: from the last durable one to the newest one begun.
    possible: Vec<Model>,
}

impl ModelledLog {
    /// Opens the log and checks that it holds one of the `expected` states.
    fn open(
        disk: &Arc<SimDisk>,
        incarnation: u64,
        expected: &[Model],
    ) -> Result<ModelledLog, String> {
        let wal = Wal::open(disk.handle(incarnation), &limits()).map_err(|e| e.to_string())?;
        let term = expected.iter().map(|model| model.term).max().unwrap_or(0);
        let found = Model::of(&wal, term).map_err(|e| e.to_string())?;
        if !may_survive(&found, expected) {
            return Err(format!("the log holds {found:?}, expected one of {expected:?}"));
        }
        let disk = disk.clone();
        let possible = vec![found.clone()];
        Ok(ModelledLog { disk, incarnation, wal, model: found, possible })
    }

    fn step(&mut self, step: &Step) -> Result<(), String> {
        if matches!(step, Step::Reopen) {
            // Only the process ends, so everything that it wrote survives in the page cache.
            // Records that it had not written yet are lost. The fence keeps the old handle from
            // writing them now.
            self.disk.crash();
            self.incarnation += 1;
            self.disk.fence(self.incarnation);
            let expected = self.possible.clone();
            *self = ModelledLog::open(&self.disk, self.incarnation, &expected)?;
            return Ok(());
        }
        if matches!(step, Step::Spare) {
            return self.prepare_spare();
        }
        let before = self.model.clone();
        if let Step::Append(count, len) = step {
            for _ in 0..*count {
                self.model.append(*len);
                self.possible.push(self.model.clone());
            }
        } else {
            self.model.apply(step);
            self.possible.push(self.model.clone());
        }
        self.perform(&before, step).map_err(|error| format!("{step:?}: {error}"))?;
        if matches!(step, Step::Sync | Step::Vote | Step::Install) {
            self.possible = vec![self.model.clone()];
        }
        Ok(())
    }

    /// Prepares the next segment. An attempt that fails must not take disk space.
    fn prepare_spare(&mut self) -> Result<(), String> {
        let Some(job) = self.wal.spare_wanted() else { return Ok(()) };
        let files = self.disk.paths();
        let spare = job.run();
        if spare.is_err() && !self.disk.is_dead() && self.disk.paths() != files {
            return Err("a segment that could not be prepared leaves its file".to_owned());
        }
        self.wal.add_spare(spare);
        Ok(())
    }

    fn perform(&mut self, before: &Model, step: &Step) -> Result<(), WalError> {
        let wal = &mut self.wal;
        let after = &self.model;
        match step {
            Step::Append(..) => wal.append(&after.entries[before.entries.len()..]),
            Step::Vote => wal.save_vote(after.vote.expect("voted")),
            Step::Truncate(_) => wal.truncate(LogIndex(after.last() + 1)),
            // An older purge that comes late changes nothing.
            Step::Purge(_) | Step::PurgeBeyond(_) => {
                [after.purged, before.purged].into_iter().flatten().try_for_each(|id| wal.purge(id))
            }
            Step::Install => wal.announce_install(after.id(after.last() + 5)),
            Step::Committed => wal.last().map_or(Ok(()), |last| wal.save_committed(last)),
            Step::Flush => wal.flush(),
            Step::Sync => wal.sync(),
            Step::Spare | Step::Reopen => Ok(()),
        }
    }

    fn run(&mut self, program: &[Step]) -> Result<(), String> {
        program.iter().try_for_each(|step| self.step(step))
    }
}

/// Whether a crash may have left `found` of these states. The vote has a file of its own, so it may
/// be newer than the entries.
fn may_survive(found: &Model, possible: &[Model]) -> bool {
    let newest = possible.iter().map(|model| model.vote).max().flatten();
    possible.iter().any(|model| {
        let same = (model.purged, model.committed) == (found.purged, found.committed)
            && model.installing.is_none_or(|id| found.installing == Some(id))
            && model.entries == found.entries;
        same && model.vote <= found.vote && found.vote <= newest
    })
}

fn new_disk(seed: u64) -> Arc<SimDisk> {
    SimDisk::new("m", 16 << 20, seed)
}

/// Runs a program of `steps` steps without a crash. Then runs it once for each call that changes
/// the disk, and crashes it there. After each crash several fates of the un-synced data are tried.
pub fn crash_everywhere(seed: u64, steps: usize) -> Result<Report, String> {
    let program = program(&mut Rng::new(seed), steps);
    let disk = new_disk(seed);
    let mut log = ModelledLog::open(&disk, 1, &[Model::default()])?;
    log.run(&program).map_err(|error| format!("without a crash: {error}"))?;
    let changes = disk.counters().changes;
    let mut report = Report { changes, ..Report::default() };
    for at in 0..changes {
        crash_at(seed, &program, at, &mut report)
            .map_err(|error| format!("seed {seed}, crash at change {at} of {changes}: {error}"))?;
    }
    Ok(report)
}

/// One small step of each kind that changes the log.
const SMALL: [Step; 9] = [
    Step::Append(1, 40),
    Step::Append(2, 700),
    Step::Vote,
    Step::Truncate(1),
    Step::Purge(1),
    Step::PurgeBeyond(2),
    Step::Install,
    Step::Committed,
    Step::Sync,
];

/// Runs every program of one or two small steps on a log with two entries, and crashes it at every
/// call that changes the disk. After each crash every fate of the un-synced sectors and names is
/// tried: none survives, all survive, one or two of them survive, half of one survives.
pub fn small_world() -> Result<Report, String> {
    let setup = [Step::Append(2, 60), Step::Vote, Step::Sync];
    let mut report = Report::default();
    let ones = SMALL.iter().map(|a| vec![a]);
    let twos = SMALL.iter().flat_map(|a| SMALL.iter().map(move |b| vec![a, b]));
    for program in ones.chain(twos) {
        let steps: Vec<Step> = setup.iter().chain(program).chain([&Step::Sync]).cloned().collect();
        let disk = new_disk(1);
        let mut log = ModelledLog::open(&disk, 1, &[Model::default()])?;
        log.run(&setup)?;
        let from = disk.counters().changes;
        log.run(&steps[setup.len()..]).map_err(|error| format!("without a crash: {error}"))?;
        let to = disk.counters().changes;
        report.changes += to - from;
        for at in from..to {
            crash_every_way(&steps, at, &mut report)
                .map_err(|error| format!("{steps:?}, crash at change {at} of {to}: {error}"))?;
        }
    }
    Ok(report)
}

/// Crashes a program at one call that changes the disk, with every fate of the un-synced data.
fn crash_every_way(program: &[Step], at: u64, report: &mut Report) -> Result<(), String> {
    let disk = new_disk(1);
    disk.die_after(at);
    let Ok(mut log) = ModelledLog::open(&disk, 1, &[Model::default()]) else { return Ok(()) };
    if log.run(program).is_ok() {
        return Ok(());
    }
    let (sectors, names) = disk.unsynced();
    let chosen = Chosen::all(sectors + names).into_iter().map(Outcome::Only);
    for fate in [Outcome::DropAll, Outcome::KeepAll].into_iter().chain(chosen) {
        let copy = disk.duplicate(at);
        lose(&copy, Some(fate), 10);
        let recovered = ModelledLog::open(&copy, 10, &log.possible);
        let found = recovered.map_err(|error| format!("{fate:?}: {error}"))?.model;
        // Recovery has made the state durable, so that it survives a power loss.
        lose(&copy, Some(Outcome::DropAll), 11);
        ModelledLog::open(&copy, 11, &[found])
            .map_err(|error| format!("{fate:?}, again: {error}"))?;
        report.crashes += 1;
    }
    Ok(())
}

/// Crashes a program at one call that changes the disk, with several fates of the un-synced data.
fn crash_at(seed: u64, program: &[Step], at: u64, report: &mut Report) -> Result<(), String> {
    let disk = new_disk(seed);
    disk.die_after(at);
    let possible = match Wal::open(disk.handle(1), &limits()) {
        Err(_) => vec![Model::default()],
        Ok(wal) => {
            let model = Model::default();
            let possible = vec![Model::default()];
            let disk = disk.clone();
            let mut log = ModelledLog { disk, incarnation: 1, wal, model, possible };
            if log.run(program).is_ok() {
                return Ok(());
            }
            log.possible
        }
    };
    let mixed = [Some(Outcome::Mixed); 3];
    let certain = [Outcome::DropAll, Outcome::KeepAll, Outcome::InPlace].map(Some);
    let fates = [None].into_iter().chain(certain).chain(mixed);
    for (number, fate) in fates.enumerate() {
        let copy = disk.duplicate(seed ^ (at << 8) ^ number as u64);
        survive(&copy, fate, &possible, seed + at)
            .map_err(|error| format!("fate {number} ({fate:?}): {error}"))?;
        report.crashes += 1;
    }
    Ok(())
}

/// Checks that the log recovers from a crash, and then from two power losses: one at once, and one
/// after more steps.
fn survive(
    disk: &Arc<SimDisk>,
    fate: Option<Outcome>,
    expected: &[Model],
    seed: u64,
) -> Result<(), String> {
    lose(disk, fate, 10);
    let log = ModelledLog::open(disk, 10, expected)?;
    let found = log.model.clone();
    lose(disk, Some(Outcome::Mixed), 11);
    let mut log = ModelledLog::open(disk, 11, &[found])
        .map_err(|e| format!("after a second power loss: {e}"))?;
    log.run(&program(&mut Rng::new(seed), 10))
        .map_err(|e| format!("more steps after recovery: {e}"))?;
    let possible = log.possible.clone();
    drop(log);
    lose(disk, Some(Outcome::Mixed), 100);
    ModelledLog::open(disk, 100, &possible)
        .map_err(|e| format!("after more steps and a third power loss: {e}"))?;
    Ok(())
}

/// Ends the process that uses the disk: by a power loss with this fate of the un-synced data, or by
/// a kill if there is none. From then on only processes from this incarnation on can use the disk.
fn lose(disk: &Arc<SimDisk>, fate: Option<Outcome>, incarnation: u64) {
    disk.fence(incarnation);
    match fate {
        Some(outcome) if plan::strikes(FaultClass::PowerLoss) => disk.power_loss_as(outcome),
        _ => disk.crash(),
    }
    disk.revive();
}

/// Runs a program on a disk whose writes and syncs sometimes fail. After each error the process
/// ends.
pub fn failing_disk(seed: u64, steps: usize) -> Result<Report, String> {
    let mut rng = Rng::new(seed);
    let mut report = Report::default();
    let disk = new_disk(seed);
    let mut log = ModelledLog::open(&disk, 1, &[Model::default()])?;
    disk.set_faults(|faults| {
        faults.write_eio = Ratio::one_in(60);
        faults.sync_eio = Ratio::one_in(40);
    });
    for step in program(&mut rng, steps) {
        let Err(error) = log.step(&step) else { continue };
        report.errors += 1;
        // After an error the log must acknowledge nothing more.
        if log.wal.append(&[]).and_then(|()| log.wal.sync()).is_ok()
            && !matches!(step, Step::Reopen)
        {
            return Err(format!("{step:?}: {error}; the log still acknowledges a sync"));
        }
        let possible = log.possible.clone();
        let incarnation = log.incarnation + 2;
        let faults = disk.faults();
        disk.set_faults(|faults| *faults = Default::default());
        // Without a power loss the page cache keeps bytes that a failed sync has not written.
        lose(&disk, rng.chance(1, 2).then_some(Outcome::Mixed), incarnation - 1);
        open_unreadable(&disk, incarnation - 1).map_err(|error| format!("{step:?}: {error}"))?;
        disk.fence(incarnation);
        log = ModelledLog::open(&disk, incarnation, &possible)
            .map_err(|error| format!("after an error at {step:?}: {error}"))?;
        let copy = disk.duplicate(seed);
        lose(&copy, Some(Outcome::DropAll), incarnation + 1);
        ModelledLog::open(&copy, incarnation + 1, &log.possible).map_err(|error| {
            format!("after an error at {step:?}, a start and a power loss: {error}")
        })?;
        disk.set_faults(|now| *now = faults);
    }
    Ok(report)
}

/// Opens the log while some reads fail, as one process that ends at once. The master would leave
/// the group for good if the log counted as damaged.
fn open_unreadable(disk: &Arc<SimDisk>, incarnation: u64) -> Result<(), String> {
    if !plan::strikes(FaultClass::EioOnRead) {
        return Ok(());
    }
    disk.set_faults(|faults| faults.read_eio = Ratio::one_in(4));
    let opened = Wal::open(disk.handle(incarnation), &limits());
    disk.set_faults(|faults| faults.read_eio = Ratio::NEVER);
    match opened {
        Err(error @ WalError::Corrupt { .. }) => Err(format!("while reads fail: {error}")),
        _ => Ok(()),
    }
}

/// Flips a bit in a log that no process uses, in every `stride`-th byte in turn. The log is
/// refused, or it has the last vote and the entries of its last state or of an earlier one.
pub fn rot_everywhere(seed: u64, steps: usize, stride: usize) -> Result<Report, String> {
    let mut report = Report::default();
    let disk = new_disk(seed);
    let mut log = ModelledLog::open(&disk, 1, &[Model::default()])?;
    let mut history = vec![Model::default()];
    for step in program(&mut Rng::new(seed), steps).iter().chain([&Step::Sync]) {
        log.step(step)?;
        history.extend(log.possible.clone());
    }
    let model = log.model.clone();
    for path in disk.paths().into_iter().filter(|path| path.starts_with("wal/")) {
        let len = disk.written(&path).map_or(0, |bytes| bytes.len());
        for at in (0..len).step_by(stride) {
            let copy = disk.duplicate(seed);
            copy.fence(5);
            if !plan::strikes(FaultClass::Rot) || !copy.rot(&path, at as u64, 0x10) {
                continue;
            }
            let Ok(found) = mooseng_wal::inspect(copy.handle(5).as_ref()) else {
                report.refused += 1;
                continue;
            };
            let error = |what: &str| format!("{path} rotten at {at}: {what}");
            if found.vote != model.vote {
                return Err(error(&format!(
                    "the vote is {:?}, but {:?} was saved",
                    found.vote, model.vote
                )));
            }
            let ids = || found.entries.iter().map(|entry| entry.id);
            let is_same = |past: &Model| {
                past.purged == found.purged && past.entries.iter().map(|entry| entry.id).eq(ids())
            };
            if !history.iter().any(is_same) {
                return Err(error("the log has entries that it never had together"));
            }
        }
    }
    Ok(report)
}
