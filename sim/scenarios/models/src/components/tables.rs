//! The tables and their file, crashed at every change of the disk.
//!
//! | checked | against |
//! |---|---|
//! | after any crash the file holds the last acknowledged checkpoint, or the one that was being written | a model |
//! | the file's rows, metadata and state hash belong to the same checkpoint | the model; the hash of the rows |
//! | after recovery the tables take more changes, checkpoints and power losses | the model |
//! | a snapshot that begins while another one is being installed changes nothing | the model, after a crash |
//! | a checkpoint that a snapshot has overtaken changes nothing | the model, after a crash |
//! | if the disk fails, rots or misdirects writes, a step fails or has the right result | injected faults |
//! | if another program fills the disk, at any call, the checkpoint only comes later; readers continue | the model |
//! | a long read of old rows returns these rows to its end, also if a checkpoint meets a full disk | the model |
//! | on a full disk, checkpoints succeed while most of the file is unused, and survive a crash | the model |
//! | a checkpoint that fails again and again leaves no files open | the disk's count of handles |
//! | the space for pending changes does not shrink when their checkpoint begins | the space before |
//! | tables that have opened survive the loss of any one slot of the file's own metadata | injected rot |
//!
//! Not checked: how the log uses checkpoints; time; several threads.

use mooseng_core::limits::{BLOCK_BYTES, Limits};
use mooseng_core::pb;
use mooseng_core::seam::Disk;
use mooseng_sim_world::disk::{Chosen, Faults, Outcome, SimDisk};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_tables::{Db, Read, Table, TableError, View};
use std::collections::BTreeMap;
use std::sync::Arc;

const PATH: &str = "tables.redb";
/// The blocks 1 to 4 of the file are slots: two for redb's header, two for the CRCs of the first
/// blocks.
const SLOTS: u64 = 4;

struct TestTable;

impl Table for TestTable {
    const ID: u8 = 7;
    const NAME: &'static str = "things";
    type Key = (u64, Vec<u8>);
    type Row = pb::LookupQuery;
}

type Model = BTreeMap<(u64, Vec<u8>), pb::LookupQuery>;

/// A checkpoint: its index and its rows.
type Checkpoint = (u64, Model);

/// What a run did. The scenario requires that no number stays zero.
#[derive(Debug, Default)]
pub struct Report {
    /// Calls that change the disk in a run without a crash.
    pub changes: u64,
    /// Crashes tried. A crash at the same call counts once for each fate of the unsynced data.
    pub crashes: u64,
    /// Crashes after which the file held the checkpoint that was being written, not the one before.
    pub went_forward: u64,
    /// Steps that an injected fault made fail.
    pub refusals: u64,
}

/// One step of a program.
#[derive(Clone, Debug)]
pub enum Step {
    /// Writes a row: the two parts of its key (see [`key`]), and its size in bytes.
    Put(u64, usize, usize),
    /// Deletes the row with this key.
    Delete(u64, usize),
    Checkpoint,
    /// Installs a snapshot with the current rows.
    Install,
    /// Begins a checkpoint, installs a snapshot with one more row, and then writes the checkpoint.
    OvertakeCheckpoint,
    /// Closes the tables without a checkpoint and opens them again.
    Reopen,
}

/// Draws a program. There are few keys, so that rows are overwritten; rows are up to several pages
/// long.
fn program(rng: &mut Rng, steps: usize) -> Vec<Step> {
    let step = |rng: &mut Rng| match rng.below(40) {
        0..22 => Step::Put(rng.below(3), rng.index(90), rng.index(300)),
        22 => Step::Put(rng.below(3), rng.index(90), 3000 + rng.index(9000)),
        23..36 => Step::Delete(rng.below(3), rng.index(90)),
        36 | 37 => Step::Checkpoint,
        38 if rng.chance(1, 2) => Step::OvertakeCheckpoint,
        38 => Step::Install,
        _ => Step::Reopen,
    };
    let mut steps: Vec<Step> = (0..steps).map(|_| step(rng)).collect();
    steps.push(Step::Checkpoint);
    steps
}

fn key(group: u64, name: usize) -> (u64, Vec<u8>) {
    (group, format!("name-{:1$}", name, name % 40).into_bytes())
}

fn meta(index: u64) -> pb::CheckpointMeta {
    let last = pb::RaftLogId { term: 1, node: 1, index };
    pb::CheckpointMeta { last_applied: Some(last), ..Default::default() }
}

/// The tables of a running process, and their model.
struct ModelledTables {
    disk: Arc<dyn Disk>,
    limits: Limits,
    db: Db,
    model: Model,
    /// The last checkpoint that is certainly on the disk.
    acknowledged: Checkpoint,
    /// The checkpoint that is being written.
    attempted: Option<Checkpoint>,
}

impl ModelledTables {
    /// Opens the tables and checks that they hold one of the `expected` checkpoints.
    fn open(
        disk: Arc<dyn Disk>,
        limits: Limits,
        expected: &[&Checkpoint],
    ) -> Result<ModelledTables, String> {
        let (db, found) = Db::open(disk.clone(), PATH, &limits).map_err(|e| e.to_string())?;
        let index = found.and_then(|meta| meta.last_applied).map_or(0, |last| last.index);
        let point = expected.iter().find(|point| point.0 == index);
        let known: Vec<u64> = expected.iter().map(|point| point.0).collect();
        let (_, model) =
            point.ok_or(format!("the disk holds checkpoint {index}, expected one of {known:?}"))?;
        compare(&db.view(), model)?;
        let model = model.clone();
        let acknowledged = (index, model.clone());
        Ok(ModelledTables { disk, limits, db, model, acknowledged, attempted: None })
    }

    fn step(&mut self, step: &Step, index: u64) -> Result<(), TableError> {
        match step {
            Step::Put(group, name, len) => {
                let row = pb::LookupQuery { parent: index, name: vec![index as u8; *len].into() };
                let key = key(*group, *name);
                self.db.put::<TestTable>(&key, &row)?;
                self.model.insert(key, row);
            }
            Step::Delete(group, name) => {
                self.db.delete::<TestTable>(&key(*group, *name))?;
                self.model.remove(&key(*group, *name));
            }
            Step::Checkpoint => {
                self.attempted = Some((index, self.model.clone()));
                let pending = self.db.pending_checkpoint_bytes();
                let mut begun =
                    self.db.begin_checkpoint(meta(index), false).expect("none is under way");
                if self.db.pending_checkpoint_bytes() < pending {
                    violation(
                        Oracle::ComponentModel,
                        "a running checkpoint does not count as pending",
                    );
                }
                drop(self.db.finish_checkpoint(begun.write()?));
                self.acknowledge();
            }
            Step::Install => {
                self.attempted = Some((index, self.model.clone()));
                let view = self.db.view();
                let meta = pb::CheckpointMeta { state_hash: view.hash(), ..meta(index) };
                let mut install = self.db.begin_install()?;
                for row in view.rows() {
                    let (key, row) = row?;
                    install.push(&key, &row)?;
                }
                // Meanwhile another snapshot arrives. The tables refuse it, and nothing changes.
                drop(self.db.begin_install());
                drop(self.db.finish_install(install.write(meta)?.publish()?));
                self.acknowledge();
            }
            Step::OvertakeCheckpoint => {
                let begun = self.db.begin_checkpoint(meta(index), false);
                self.step(&Step::Put(0, 0, 20), index)?;
                self.step(&Step::Install, index)?;
                if let Some(mut overtaken) = begun {
                    drop(self.db.finish_checkpoint(overtaken.write()?));
                }
            }
            Step::Reopen => {
                self.db = Db::memory();
                self.db = Db::open(self.disk.clone(), PATH, &self.limits)?.0;
                self.model = self.acknowledged.1.clone();
            }
        }
        Ok(())
    }

    /// The checkpoint that was being written is on the disk.
    fn acknowledge(&mut self) {
        if let Some(point) = self.attempted.take() {
            self.acknowledged = point;
        }
    }

    /// Carries out the steps until the first error.
    fn run(&mut self, steps: &[Step], first_index: u64) -> Result<(), TableError> {
        steps.iter().zip(first_index..).try_for_each(|(step, index)| self.step(step, index))
    }
}

fn compare(view: &View, model: &Model) -> Result<(), String> {
    let rows = view.range::<TestTable>(&(0, Vec::new()), None);
    let rows: Model = rows.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    if rows != *model {
        let found = rows.len();
        let expected = model.len();
        return Err(format!("the rows differ from the model: {found} rows, expected {expected}"));
    }
    let hash = view.hash_of_rows().map_err(|error| error.to_string())?;
    if hash != view.hash() {
        return Err(format!(
            "the rows hash to {hash:x}, the tables' state hash is {:x}",
            view.hash()
        ));
    }
    Ok(())
}

/// Compares the row of each key that a program may use. Single rows are read in another way than
/// many.
fn compare_each(view: &View, model: &Model) -> Result<(), String> {
    let keys = (0..3).flat_map(|group| (0..90).map(move |name| key(group, name)));
    for key in keys {
        let row = view.get::<TestTable>(&key).map_err(|error| error.to_string())?;
        if row.as_ref() != model.get(&key) {
            return Err(format!("the row at {key:?} differs from the model when it is read alone"));
        }
    }
    Ok(())
}

/// With even seeds the tables often write their file anew, with odd ones seldom.
fn limits(seed: u64) -> Limits {
    let table_slack_bytes = [30 << 10, 300 << 10][seed as usize % 2];
    Limits { redb_cache_bytes: 48 << 10, table_slack_bytes, ..Limits::tiny() }
}

fn fresh(seed: u64) -> Arc<SimDisk> {
    SimDisk::new("m", 64 << 20, seed)
}

const EMPTY: Checkpoint = (0, Model::new());

/// Runs a program of `steps` steps once without a crash, then once for each call that changes the
/// disk, crashed there. After each crash several fates of the unsynced data are tried.
pub fn crash_everywhere(seed: u64, steps: usize) -> Result<Report, String> {
    let mut rng = Rng::new(seed);
    let program = program(&mut rng, steps);
    let disk = fresh(seed);
    let mut tables = ModelledTables::open(disk.handle(1), limits(seed), &[&EMPTY])?;
    tables.run(&program, 1).map_err(|error| format!("without a crash: {error}"))?;
    let changes = disk.counters().changes;
    drop(tables);
    let mut report = Report { changes, ..Report::default() };
    for at in 0..changes {
        let place = |error| format!("seed {seed}, crash at change {at} of {changes}: {error}");
        crash_at(seed, &program, at, &mut report).map_err(place)?;
    }
    Ok(report)
}

/// Every program of one and of two steps.
pub fn small_programs() -> Vec<Vec<Step>> {
    let steps = [Step::Put(0, 1, 50), Step::Put(1, 2, 5000), Step::Delete(0, 1), Step::Install];
    let ones = steps.iter().map(|a| vec![a.clone()]);
    let twos = steps.iter().flat_map(|a| steps.iter().map(move |b| vec![a.clone(), b.clone()]));
    ones.chain(twos).collect()
}

/// Runs each program before a checkpoint, on tables with one checkpoint, crashed at every call that
/// changes the disk, with every fate of the unsynced data: nothing survives, everything does, only
/// one unit does, only half a unit does, or, if `pairs` is set, only two units do.
pub fn small_world(programs: &[Vec<Step>], pairs: bool) -> Result<Report, String> {
    let begun = [Step::Put(0, 1, 30), Step::Put(2, 5, 200), Step::Checkpoint];
    let mut report = Report::default();
    for program in programs {
        let all = [&begun[..], program, &[Step::Checkpoint]].concat();
        for at in 0.. {
            let disk = fresh(1);
            let mut tables =
                ModelledTables::open(disk.handle(1), limits(1), &[&(0, Model::new())])?;
            tables.run(&begun, 1).map_err(|error| error.to_string())?;
            disk.die_after(at);
            _ = tables.run(&all[begun.len()..], 1 + begun.len() as u64);
            if !disk.is_dead() {
                break;
            }
            report.changes += 1;
            let expected: Vec<&Checkpoint> =
                [&tables.acknowledged].into_iter().chain(&tables.attempted).collect();
            try_fates(&disk, &expected, pairs, &mut report)
                .map_err(|error| format!("{all:?}, crash at change {at}: {error}"))?;
        }
    }
    Ok(report)
}

/// Tries every fate of the unsynced data on copies of a crashed disk. The tables must open with one
/// of the `expected` checkpoints.
fn try_fates(
    disk: &Arc<SimDisk>,
    expected: &[&Checkpoint],
    pairs: bool,
    report: &mut Report,
) -> Result<(), String> {
    let (sectors, names) = disk.unsynced();
    let mut chosen = Chosen::all(sectors + names);
    chosen.retain(|chosen| pairs || chosen.kept[1].is_none());
    let chosen = chosen.into_iter().map(Outcome::Only);
    for fate in [Outcome::DropAll, Outcome::KeepAll].into_iter().chain(chosen) {
        let copy = disk.duplicate(1);
        copy.fence(10);
        copy.power_loss_as(fate);
        let tables = ModelledTables::open(copy.handle(10), limits(1), expected);
        let index = tables.map_err(|error| format!("{fate:?}: {error}"))?.acknowledged.0;
        report.crashes += 1;
        report.went_forward += u64::from(index != expected[0].0);
    }
    Ok(())
}

/// Runs the program until its call number `at` that changes the disk, and crashes it there.
fn crash_at(seed: u64, program: &[Step], at: u64, report: &mut Report) -> Result<(), String> {
    let disk = fresh(seed);
    let mut tables = ModelledTables::open(disk.handle(1), limits(seed), &[&EMPTY])?;
    disk.die_after(at);
    let died = tables.run(program, 1).is_err();
    let acknowledged = tables.acknowledged.clone();
    let attempted = tables.attempted.clone();
    drop(tables);
    if !died {
        return Ok(());
    }
    let fates = [
        None,
        Some(Outcome::DropAll),
        Some(Outcome::KeepAll),
        Some(Outcome::InPlace),
        Some(Outcome::Mixed),
        Some(Outcome::Mixed),
    ];
    for (number, fate) in fates.into_iter().enumerate() {
        let copy = disk.duplicate(seed ^ (at << 8) ^ number as u64);
        let expected: Vec<&Checkpoint> = [&acknowledged].into_iter().chain(&attempted).collect();
        let recovered = survive(&copy, fate, &expected, seed + 2 * at);
        let index = recovered.map_err(|error| format!("fate {number} ({fate:?}): {error}"))?;
        report.crashes += 1;
        report.went_forward += u64::from(index != acknowledged.0);
    }
    Ok(())
}

/// After a crash with this fate the tables must open. They must also survive a power loss right
/// after that, and another one after more steps. Returns the index of the checkpoint that they held
/// after the crash.
fn survive(
    disk: &Arc<SimDisk>,
    fate: Option<Outcome>,
    expected: &[&Checkpoint],
    seed: u64,
) -> Result<u64, String> {
    crash(disk, fate);
    let tables = ModelledTables::open(disk.handle(1), limits(seed), expected)?;
    let found = tables.acknowledged.clone();
    disk.fence(2);
    drop(tables);
    lose_a_slot(disk, seed, &found)?;
    crash(disk, Some(Outcome::Mixed));
    let mut tables = ModelledTables::open(disk.handle(2), limits(seed), &[&found])
        .map_err(|error| format!("after a second power loss: {error}"))?;
    let mut more = program(&mut Rng::new(seed), 12);
    more.retain(|step| !matches!(step, Step::Reopen));
    tables.run(&more, 1_000_000).map_err(|error| format!("running on after recovery: {error}"))?;
    let reached = tables.acknowledged.clone();
    disk.fence(3);
    drop(tables);
    crash(disk, Some(Outcome::DropAll));
    ModelledTables::open(disk.handle(3), limits(seed), &[&reached])
        .map_err(|error| format!("after running on and a third power loss: {error}"))?;
    Ok(found.0)
}

/// On a copy of the disk one slot of the table file rots: of redb's header, or of the first blocks'
/// CRCs. Each has a twin, so nothing is lost.
fn lose_a_slot(disk: &Arc<SimDisk>, seed: u64, expected: &Checkpoint) -> Result<(), String> {
    let copy = disk.duplicate(seed);
    let slot = 1 + seed / 2 % SLOTS;
    if !plan::strikes(FaultClass::Rot) || !copy.rot(PATH, slot * BLOCK_BYTES as u64 + 100, 1) {
        return Ok(());
    }
    let opened = ModelledTables::open(copy.handle(2), limits(seed), &[expected]);
    opened.map(drop).map_err(|error| format!("slot {slot} is rotten: {error}"))
}

/// Runs a program once for each call that changes the disk. At that call another program fills the
/// disk, and it frees the space only after a step was refused. Returns how often steps were
/// refused.
pub fn full_everywhere(seed: u64, steps: usize) -> Result<u64, String> {
    let mut rng = Rng::new(seed);
    let program = program(&mut rng, steps);
    let mut refused = 0;
    for at in 0.. {
        let place = |error| format!("seed {seed}, disk full from change {at} on: {error}");
        let disk = fresh(seed);
        let mut tables =
            ModelledTables::open(disk.handle(1), limits(seed), &[&EMPTY]).map_err(place)?;
        disk.fill_after(at);
        for (step, index) in program.iter().zip(1..) {
            refused += tables.step_on_full(&disk, step, index).map_err(place)?;
        }
        let reached = tables.acknowledged.clone();
        let was_never_full = disk.counters().changes < at;
        disk.fence(2);
        drop(tables);
        crash(&disk, Some(Outcome::DropAll));
        ModelledTables::open(disk.handle(2), limits(seed), &[&reached]).map_err(place)?;
        if was_never_full {
            break;
        }
    }
    Ok(refused)
}

impl ModelledTables {
    /// Carries out a step on a disk that may be full. A refused step must change nothing, and must
    /// succeed when there is space again. Returns how often the step was refused.
    fn step_on_full(&mut self, disk: &SimDisk, step: &Step, index: u64) -> Result<u64, String> {
        let Step::Checkpoint = step else {
            return match self.step(step, index) {
                Ok(()) => Ok(0),
                Err(error) if error.is_full() => {
                    if disk.paths().iter().any(|path| path != PATH) {
                        return Err("a step that met a full disk leaves files behind".to_owned());
                    }
                    disk.relieve();
                    self.step(step, index).map_err(|error| error.to_string())?;
                    Ok(1)
                }
                Err(error) => Err(error.to_string()),
            };
        };
        self.attempted = Some((index, self.model.clone()));
        let mut begun = self.db.begin_checkpoint(meta(index), true).expect("none is under way");
        let frozen = (self.db.view(), self.model.clone());
        let mut refused = 0;
        let finished = loop {
            match begun.write() {
                Ok(finished) => break finished,
                Err(error) if error.is_full() && refused < 3 => {
                    refused += 1;
                    compare(&self.db.view(), &self.model)?;
                    compare_each(&self.db.view(), &self.model)?;
                    // Changes continue meanwhile. They are not part of the checkpoint.
                    for name in 0..8 {
                        let later = Step::Put(1, name, 20 * refused as usize);
                        self.step(&later, index).map_err(|error| error.to_string())?;
                    }
                    if refused > 1 {
                        disk.relieve();
                    }
                }
                Err(error) => return Err(error.to_string()),
            }
        };
        drop(self.db.finish_checkpoint(finished));
        self.acknowledge();
        compare(&frozen.0, &frozen.1)?;
        compare(&self.db.view(), &self.model)?;
        Ok(refused)
    }
}

/// So many changes that the file has to grow for their checkpoint.
fn many_changes(seed: u64) -> Vec<Step> {
    let mut changes = program(&mut Rng::new(seed), 60);
    changes.retain(|step| matches!(step, Step::Put(..) | Step::Delete(..)));
    changes.extend((0..10).map(|name| Step::Put(2, name, 9000)));
    changes
}

/// Tries one checkpoint many times on a disk that stays full. The attempts must leave no handles
/// open, and the checkpoint must succeed when there is space again.
pub fn full_for_long(seed: u64) -> Result<(), String> {
    let say = |error: TableError| format!("seed {seed}, full for long: {error}");
    let disk = fresh(seed);
    let mut tables = ModelledTables::open(disk.handle(1), limits(seed), &[&EMPTY])?;
    tables.run(&many_changes(seed), 1).map_err(say)?;
    tables.run(&[Step::Checkpoint], 100).map_err(say)?;
    tables.run(&many_changes(seed + 1), 200).map_err(say)?;
    let mut begun = tables.db.begin_checkpoint(meta(300), true).expect("none is under way");
    disk.fill_after(0);
    for tries in 1..=60 {
        match begun.write() {
            Err(error) if error.is_full() => {}
            Err(error) => return Err(say(error)),
            Ok(_) => return Err(format!("seed {seed}: a checkpoint succeeds on a full disk")),
        }
        // Readers need one handle, and the next attempt may have opened another.
        let open = disk.handles(PATH);
        if open > 2 {
            return Err(format!(
                "seed {seed}: {open} handles after {tries} attempts, at most 2 are needed"
            ));
        }
    }
    disk.relieve();
    drop(tables.db.finish_checkpoint(begun.write().map_err(say)?));
    compare(&tables.db.view(), &tables.model)
}

/// Writes checkpoints on a nearly full disk while most pages of the table file are unused. Each must
/// succeed within three attempts. Further runs crash the same checkpoints at drawn calls.
pub fn full_with_unused_pages(seed: u64) -> Result<(), String> {
    let say = |error| format!("seed {seed}, full with unused pages: {error}");
    let (disk, mut tables) = mostly_unused(seed).map_err(say)?;
    let changes_before = disk.counters().changes;
    tables.churn_on_full(seed).map_err(say)?;
    let changes = disk.counters().changes - changes_before;

    let mut rng = Rng::new(seed).fork("crashes");
    for _ in 0..4 {
        let (disk, mut tables) = mostly_unused(seed).map_err(say)?;
        disk.die_after(rng.below(changes));
        _ = tables.churn_on_full(seed);
        let ModelledTables { db, acknowledged, attempted, .. } = tables;
        drop(db);

        let expected = Vec::from_iter([&acknowledged].into_iter().chain(&attempted));
        disk.relieve();
        survive(&disk.duplicate(seed), Some(Outcome::Mixed), &expected, seed).map_err(say)?;
    }
    Ok(())
}

/// Tables whose file has grown beside a reader, on a disk with a few free blocks. With odd seeds no
/// commit has freed the reader's pages yet.
fn mostly_unused(seed: u64) -> Result<(Arc<SimDisk>, ModelledTables), String> {
    let disk = fresh(seed);
    // With much slack, the size of the rows does not show that the file has unused pages.
    let table_slack_bytes = if seed % 4 < 2 { limits(0).table_slack_bytes } else { 16 << 20 };
    let limits = Limits { table_slack_bytes, ..limits(0) };
    let mut tables = ModelledTables::open(disk.handle(1), limits, &[&EMPTY])?;
    let rows = 100 + Rng::new(seed).index(200);
    let puts = (0..rows).map(|name| Step::Put(0, name, 1500));
    let steps = Vec::from_iter(puts.chain([Step::Checkpoint]));

    // With more rounds a checkpoint would write a new file.
    let mut readers = Vec::new();
    while tables.db.file_bytes() < rows as u64 * 1500 * 4 {
        tables.run(&steps, 1 + readers.len() as u64 * 400).map_err(|error| error.to_string())?;
        readers.push(tables.db.view());
    }
    drop(readers);

    if seed.is_multiple_of(2) {
        disk.leave_free(128 << 10, "");
        tables.checkpoint_on_full(2000)?;
    }
    disk.leave_free(32 << 10, "");
    Ok((disk, tables))
}

impl ModelledTables {
    /// Overwrites the rows of [`mostly_unused`] again and again.
    fn churn_on_full(&mut self, seed: u64) -> Result<(), String> {
        let mut rng = Rng::new(seed).fork("churn");
        for index in (3000..).step_by(100).take(6) {
            let count = 1 + rng.index(40);
            let puts = Vec::from_iter((0..count).map(|_| Step::Put(0, rng.index(60), 1500)));
            self.run(&puts, index).map_err(|error| error.to_string())?;
            self.checkpoint_on_full(index + 99)?;
        }
        Ok(())
    }

    /// Writes a checkpoint in at most three attempts, beside a reader of the rows before.
    fn checkpoint_on_full(&mut self, index: u64) -> Result<(), String> {
        self.attempted = Some((index, self.model.clone()));
        let mut begun = self.db.begin_checkpoint(meta(index), true).expect("none is under way");
        let reader = self.db.view();

        let mut written = begun.write();
        for _ in 0..2 {
            if written.as_ref().is_err_and(TableError::is_full) {
                compare(&reader, &self.model)?;
                written = begun.write();
            }
        }
        drop(self.db.finish_checkpoint(written.map_err(|error| error.to_string())?));
        self.acknowledge();

        compare(&reader, &self.model)?;
        compare(&self.db.view(), &self.model)
    }
}

/// Reads old rows for a long time, as for a snapshot that is being sent, while checkpoints are
/// written and one of them meets a full disk. The read must return the old rows to its end.
///
/// In each of many runs the disk becomes full at another call of those that change it. Every third
/// call is tried, from call `seed % 3` on. Returns in how many runs the read kept a checkpoint from
/// being written into the table file.
pub fn read_for_long(seed: u64) -> Result<u64, String> {
    let mut in_the_way = 0;
    for at in (seed % 3..).step_by(3) {
        let place = |error: String| {
            format!("seed {seed}, long read, disk full from change {at} on: {error}")
        };
        let disk = fresh(seed);
        // With the limits of an odd seed the file is seldom written anew. A read is never in the
        // way of a new file.
        let mut tables =
            ModelledTables::open(disk.handle(1), limits(1), &[&EMPTY]).map_err(place)?;
        let begun = [many_changes(seed), vec![Step::Checkpoint]].concat();
        tables.run(&begun, 1).map_err(|error| place(error.to_string()))?;
        let view = tables.db.view();
        let model = tables.model.clone();
        let more = [many_changes(seed + 1), vec![Step::Checkpoint]].concat();
        tables.run(&more, 200).map_err(|error| place(error.to_string()))?;
        disk.fill_after(at);
        let mut refused = 0;
        for round in 2..5 {
            let steps = [many_changes(seed + round), vec![Step::Checkpoint]].concat();
            for (step, index) in steps.iter().zip(200 * round..) {
                refused += tables.step_on_full(&disk, step, index).map_err(place)?;
            }
            compare(&view, &model).map_err(place)?;
            // The first round ended before call `at`, so all calls have had their turn.
            if refused == 0 {
                return Ok(in_the_way);
            }
        }
        in_the_way += u64::from(view.is_in_the_way());
    }
    unreachable!("the first round makes a limited number of calls")
}

/// Crashes the machine with this fate of the unsynced data. With `None` only the process ends.
fn crash(disk: &Arc<SimDisk>, fate: Option<Outcome>) {
    match fate {
        Some(outcome) if plan::strikes(FaultClass::PowerLoss) => disk.power_loss_as(outcome),
        _ => disk.crash(),
    }
}

/// Runs a program on a disk that now and then fails, misdirects a write or rots. Each step must
/// fail or leave the right rows.
pub fn bad_disk(seed: u64, steps: usize) -> Result<Report, String> {
    let mut rng = Rng::new(seed);
    let mut report = Report::default();
    let program = program(&mut rng, steps);
    let disk = fresh(seed);
    // All checkpoints that the program has made or begun.
    let mut known = vec![EMPTY];
    let mut incarnation = 1;
    let mut tables = ModelledTables::open(disk.handle(incarnation), limits(seed), &[&EMPTY])?;
    disk.set_faults(|faults| *faults = draw_faults(&mut rng));
    for (step, index) in program.iter().zip(1..) {
        if rng.chance(1, 25) {
            let len = disk.written(PATH).map_or(0, |bytes| bytes.len() as u64);
            let at = rng.below(len);
            let mask = 1 << rng.below(8);
            if plan::strikes(FaultClass::Rot) {
                disk.rot(PATH, at, mask);
            }
        }
        let stepped = tables.step(step, index);
        known.extend(tables.attempted.clone());
        known.push(tables.acknowledged.clone());
        let right = stepped.is_ok() && right_or_refused(&tables.db.view(), &tables.model)?;
        if !right {
            report.refusals += 1;
            incarnation += 1;
            disk.fence(incarnation);
            crash(&disk, Some(Outcome::Mixed));
            let Some(reopened) = reopen(&disk, seed, incarnation, &known)? else {
                return Ok(report);
            };
            tables = reopened;
        }
    }
    Ok(report)
}

fn draw_faults(rng: &mut Rng) -> Faults {
    let mut rare = |one_in| if rng.chance(1, 2) { Ratio::one_in(one_in) } else { Ratio::NEVER };
    Faults {
        read_eio: rare(300),
        write_eio: rare(400),
        sync_eio: rare(60),
        misdirect: rare(100),
        ..Faults::default()
    }
}

/// Compares all rows with the model. Returns false if a read failed; the rows before that must be
/// right.
fn right_or_refused(view: &View, model: &Model) -> Result<bool, String> {
    let mut expected = model.iter();
    for row in view.range::<TestTable>(&(0, Vec::new()), None) {
        let Ok((key, row)) = row else {
            return Ok(false);
        };
        if expected.next() != Some((&key, &row)) {
            return Err(format!("the row at {key:?} differs from the model"));
        }
    }
    match expected.next() {
        None => Ok(true),
        Some((key, _)) => Err(format!("the rows from {key:?} on are missing")),
    }
}

/// Opens the tables on a damaged disk; `None` if they refuse to open. A disk that lost synced bytes
/// may hold an older checkpoint, but it must be one of the `known` ones.
fn reopen(
    disk: &Arc<SimDisk>,
    seed: u64,
    incarnation: u64,
    known: &[Checkpoint],
) -> Result<Option<ModelledTables>, String> {
    let disk = disk.handle(incarnation);
    let limits = limits(seed);
    let Ok((db, found)) = Db::open(disk.clone(), PATH, &limits) else {
        return Ok(None);
    };
    let index = found.and_then(|meta| meta.last_applied).map_or(0, |last| last.index);
    let point = known.iter().find(|point| point.0 == index);
    let (_, model) =
        point.ok_or(format!("the disk holds checkpoint {index}, which was never begun"))?;
    if !right_or_refused(&db.view(), model)? {
        return Ok(None);
    }
    let model = model.clone();
    let acknowledged = (index, model.clone());
    Ok(Some(ModelledTables { disk, limits, db, model, acknowledged, attempted: None }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_postpones_checkpoints_and_changes_go_on() {
        let disk = fresh(1);
        let mut tables = ModelledTables::open(disk.handle(1), limits(1), &[&EMPTY]).unwrap();
        let changes = program(&mut Rng::new(1), 60);
        let changes: Vec<Step> =
            changes.into_iter().filter(|s| matches!(s, Step::Put(..) | Step::Delete(..))).collect();
        tables.run(&changes, 1).unwrap();
        tables.run(&[Step::Checkpoint], 100).unwrap();
        disk.set_faults(|faults| faults.full = true);
        tables.run(&changes, 200).unwrap();
        assert!(tables.db.begin_checkpoint(meta(300), false).is_none());
        compare(&tables.db.view(), &tables.model).unwrap();
        disk.set_faults(|faults| faults.full = false);
        tables.run(&[Step::Checkpoint], 400).unwrap();
        assert_eq!(tables.acknowledged.0, 400);
        compare(&tables.db.view(), &tables.model).unwrap();
    }
}
