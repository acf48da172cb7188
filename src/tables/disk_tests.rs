//! Compares the tables in a real file with a BTreeMap.

use super::tests::{Names, dentry};
use super::*;
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::mem_disk::{Keep, MemDisk};
use mooseng_core::seam::real::RealDisk;
use mooseng_core::seam::testing::Dice;
use mooseng_core::seam::{Disk, OpenMode};
use std::collections::BTreeMap;
use std::sync::Arc;

type Model = BTreeMap<(InodeId, Bytes), pb::DentryRow>;

/// A directory that is removed if the test succeeds.
struct Scratch(std::path::PathBuf);

impl Scratch {
    fn new(name: &str) -> (Scratch, Arc<RealDisk>) {
        let path = std::env::temp_dir().join(format!("mooseng-{}-{name}", std::process::id()));
        let disk = RealDisk::create(&path).unwrap();
        (Scratch(path), disk)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}

/// The description of a checkpoint at this log index.
fn meta(index: u64) -> pb::CheckpointMeta {
    let last = pb::RaftLogId { term: 1, node: 1, index };
    pb::CheckpointMeta { last_applied: Some(last), ..Default::default() }
}

/// A random key with one of `names` names, some of which are too long to be stored inline in the
/// overlay.
fn key(rng: &mut Dice, names: usize) -> (InodeId, Bytes) {
    let name = rng.below(names);
    let long = if name.is_multiple_of(7) { "a-long-name-that-does-not-fit-inline-" } else { "n" };
    (InodeId(rng.below(4) as u64), format!("{long}{name}").into())
}

/// Compares a random range and a random row.
fn compare(view: &View, model: &Model, rng: &mut Dice) {
    let from = key(rng, 60);
    let to = key(rng, 60);
    let rows: Vec<_> = view.range::<Names>(&from, Some(&to)).map(|row| row.unwrap()).collect();
    let expected = if from < to { model.range(from..to.clone()).collect() } else { Vec::new() };
    assert!(rows.iter().map(|(key, row)| (key, row)).eq(expected));
    let last = view.last_before::<Names>(&to).unwrap();
    let expected = model.range(..to.clone()).next_back();
    assert_eq!(last.as_ref().map(|(key, row)| (key, row)), expected);
    assert_eq!(view.get::<Names>(&to).unwrap().as_ref(), model.get(&to));
    assert_eq!(view.contains::<Names>(&to).unwrap(), model.contains_key(&to));
}

fn compare_all(view: &View, model: &Model) {
    let start = (InodeId(0), Bytes::new());
    let rows = view.range::<Names>(&start, None).map(|row| row.unwrap());
    assert!(rows.eq(model.clone()));
    assert_eq!(view.hash_of_rows().unwrap(), view.hash());
}

/// A random history from one start to the next: changes, views, checkpoints with other steps
/// between their own, and installed snapshots.
struct History {
    db: Db,
    model: Model,
    rng: Dice,
    /// A checkpoint that has begun, and one that is written but not shown to readers yet.
    running: Option<Checkpoint>,
    written: Option<Finished>,
    /// Index and rows of the last durable checkpoint.
    durable: (u64, Model),
    /// Index and rows of the checkpoint that has begun.
    pending: (u64, Model),
    /// Views, each with the rows that it must show.
    kept: Vec<(View, Model)>,
    /// The scrub under way, with the part that it has taken and not added yet.
    scrub: Option<(RowScrub, Option<ScrubPart>)>,
}

impl History {
    fn step(&mut self, index: u64) {
        let names = 60;
        if index.is_multiple_of(5) {
            self.scrub();
        }
        match self.rng.below(40) {
            0..16 => {
                let key = key(&mut self.rng, names);
                let row = dentry(self.rng.below(1 << 31) as u64);
                self.db.put::<Names>(&key, &row).unwrap();
                self.model.insert(key, row);
            }
            16..19 => {
                let from = key(&mut self.rng, names);
                let most = self.rng.below(3);
                let rows = self.db.first_rows::<Names>(&from, None, most).unwrap();
                let expected = self.model.range(from..).take(most);
                assert!(rows.iter().map(|(key, row)| (key, row)).eq(expected));
            }
            19..28 => {
                let key = key(&mut self.rng, names);
                self.db.delete::<Names>(&key).unwrap();
                self.model.remove(&key);
            }
            28..34 => compare(&self.db.view(), &self.model, &mut self.rng),
            34 => self.kept.push((self.db.view(), self.model.clone())),
            35 => {
                if let Some((view, model)) = self.kept.pop() {
                    compare_all(&view, &model);
                }
            }
            36..39 => self.checkpoint(index),
            _ if self.rng.below(6) == 0 => self.install(index),
            _ => {}
        }
    }

    /// Does the next step of a scrub, which must find nothing whatever happens between its steps.
    fn scrub(&mut self) {
        let db = &mut self.db;
        db.view().verify_memory().unwrap();
        self.scrub = match self.scrub.take() {
            None => Some((RowScrub::begin(db), None)),
            Some((mut scrub, Some(part))) => {
                scrub.add(part).unwrap();
                Some((scrub, None))
            }
            Some((scrub, None)) if scrub.is_complete() => return scrub.finish(db).unwrap(),
            Some((scrub, None)) => {
                let end = scrub.plan(&db.view(), 500).unwrap();
                scrub.take(db, end).map(|part| (scrub, Some(part)))
            }
        };
    }

    /// Does the next step of a checkpoint: shows it to readers, writes it, or begins it.
    fn checkpoint(&mut self, index: u64) {
        if let Some(finished) = self.written.take() {
            drop(self.db.finish_checkpoint(finished));
        } else if let Some(mut checkpoint) = self.running.take() {
            self.written = Some(checkpoint.write().unwrap());
            self.durable = self.pending.clone();
        } else {
            self.running = self.db.begin_checkpoint(meta(index), false);
            assert!(self.running.is_some());
            assert!(self.db.begin_checkpoint(meta(index), false).is_none());
            self.pending = (index, self.model.clone());
        }
    }

    /// Installs an older view of the same tables. A running checkpoint becomes void, even if it is
    /// written later.
    fn install(&mut self, index: u64) {
        let (view, model) = self.kept.pop().unwrap_or((self.db.view(), self.model.clone()));
        let meta = pb::CheckpointMeta { state_hash: view.hash(), ..meta(index) };
        drop(self.db.install(view.rows(), meta).unwrap());
        if let Some(finished) = self.written.take() {
            drop(self.db.finish_checkpoint(finished));
        }
        if let Some(mut checkpoint) = self.running.take() {
            drop(self.db.finish_checkpoint(checkpoint.write().unwrap()));
        }
        self.model = model.clone();
        self.durable = (index, model);
    }
}

#[test]
fn random_histories_agree_with_a_map_across_checkpoints_installs_and_restarts() {
    let limits = Limits::tiny();
    for seed in 0..5 {
        let (_scratch, disk) = Scratch::new(&format!("history-{seed}"));
        let mut durable = (0, Model::new());
        for start in 0..6 {
            let (db, found) = Db::open(disk.clone(), "tables.redb", &limits).unwrap();
            let at = found.as_ref().map_or(0, |meta| meta.last_applied.unwrap().index);
            assert_eq!(at, durable.0);
            let mut history = History {
                db,
                model: durable.1.clone(),
                rng: Dice(seed * 100 + start),
                running: None,
                written: None,
                pending: durable.clone(),
                durable,
                kept: Vec::new(),
                scrub: None,
            };
            compare_all(&history.db.view(), &history.model);
            (0..1500).for_each(|step| history.step(start * 10_000 + step + 1));
            compare_all(&history.db.view(), &history.model);
            durable = history.durable;
        }
    }
}

#[test]
fn rows_can_be_changed_and_read_while_another_thread_writes_a_checkpoint() {
    let (_scratch, disk) = Scratch::new("threads");
    let limits = Limits { table_slack_bytes: 1 << 20, ..Limits::tiny() };
    let (mut db, _) = Db::open(disk.clone(), "tables.redb", &limits).unwrap();
    let mut model = Model::new();
    let mut rng = Dice(3);
    let change = |db: &mut Db, rng: &mut Dice, model: &mut Model, value| {
        let key = key(rng, 4000);
        if rng.below(3) == 0 {
            db.delete::<Names>(&key).unwrap();
            model.remove(&key);
        } else {
            db.put::<Names>(&key, &dentry(value)).unwrap();
            model.insert(key, dentry(value));
        }
    };
    for round in 0..12 {
        (0..800).for_each(|_| change(&mut db, &mut rng, &mut model, round));
        let mut begun = db.begin_checkpoint(meta(round), false).unwrap();
        let before = (db.view(), model.clone());
        let writer = std::thread::spawn(move || begun.write().unwrap());
        while !writer.is_finished() {
            (0..20).for_each(|_| change(&mut db, &mut rng, &mut model, round + 100));
            compare(&db.view(), &model, &mut rng);
            compare(&before.0, &before.1, &mut rng);
        }
        drop(db.finish_checkpoint(writer.join().unwrap()));
        compare_all(&db.view(), &model);
        compare_all(&before.0, &before.1);
    }
}

/// A table file with the rows of three checkpoints, the last at log index 2. Returns its disk and
/// the expected rows.
fn filled(name: &str, rows: u64) -> (Scratch, Arc<RealDisk>, Model) {
    let (scratch, disk) = Scratch::new(name);
    let (mut db, _) = Db::open(disk.clone(), "tables.redb", &Limits::tiny()).unwrap();
    let mut model = Model::new();
    let mut rng = Dice(rows);
    for round in 0..3 {
        for _ in 0..rows {
            let key = key(&mut rng, 1000);
            let row = dentry(round);
            db.put::<Names>(&key, &row).unwrap();
            model.insert(key, row);
        }
        let finished = db.begin_checkpoint(meta(round), false).unwrap().write().unwrap();
        drop(db.finish_checkpoint(finished));
    }
    (scratch, disk, model)
}

/// The log index of the checkpoint in the file, and all rows.
fn read_all(disk: &Arc<RealDisk>) -> Result<(u64, Model), TableError> {
    let (db, meta) = Db::open(disk.clone(), "tables.redb", &Limits::tiny())?;
    let rows: Result<Model, _> = db.range::<Names>(&(InodeId(0), Bytes::new()), None).collect();
    let rows = rows?;
    assert_eq!(db.view().hash_of_rows()?, db.hash());
    Ok((meta.unwrap().last_applied.unwrap().index, rows))
}

#[test]
fn a_damaged_block_is_refused_or_has_no_effect() {
    let (_scratch, disk, model) = filled("rot", 1500);
    let path = format!("{}/tables.redb", disk.describe());
    let good = std::fs::read(&path).unwrap();
    let mut refused = 0;
    let mut without_effect = 0;
    let mut rng = Dice(1);
    for block in 0..good.len() / 4096 {
        let mut bad = good.clone();
        let at = block * 4096 + rng.below(4096);
        bad[at] ^= 1 << rng.below(8);
        if rng.below(4) == 0 {
            bad[block * 4096..][..4096].fill(0);
        }
        std::fs::write(&path, &bad).unwrap();
        match read_all(&disk) {
            Ok(rows) => {
                assert_eq!(rows, (2, model.clone()), "block {block}");
                without_effect += 1;
            }
            Err(error) => {
                assert!(error.is_corrupt(), "block {block}: {error}");
                assert!(error.to_string().contains("tables.redb"), "{error}");
                refused += 1;
            }
        }
    }
    assert!(
        refused > 30 && without_effect > 30,
        "refused {refused}, without effect {without_effect}"
    );
    for len in [0, 1, 4096, 8192, 12288, 16384, 20480, good.len() / 2, good.len() - 4096] {
        std::fs::write(&path, &good[..len]).unwrap();
        let error = read_all(&disk).expect_err("cut");
        assert!(error.is_corrupt(), "cut to {len}: {error}");
    }
}

#[test]
fn a_file_that_was_not_closed_and_then_shortened_is_refused() {
    let (_scratch, disk, _) = filled("killed", 1500);
    let path = format!("{}/tables.redb", disk.describe());
    let (db, _) = Db::open(disk.clone(), "tables.redb", &Limits::tiny()).unwrap();
    // As a killed process would leave the file: redb changes it once more when it closes it.
    let not_closed = std::fs::read(&path).unwrap();
    drop(db);
    std::fs::write(&path, &not_closed).unwrap();
    assert_eq!(read_all(&disk).unwrap().0, 2);
    for blocks in 0..not_closed.len() / 4096 {
        std::fs::write(&path, &not_closed[..blocks * 4096]).unwrap();
        let error = read_all(&disk).expect_err("cut");
        assert!(error.is_corrupt(), "cut to {blocks} blocks: {error}");
    }
}

#[test]
fn a_block_from_another_place_in_the_file_is_refused() {
    let (_scratch, disk, model) = filled("moved", 1500);
    let path = format!("{}/tables.redb", disk.describe());
    let good = std::fs::read(&path).unwrap();
    let blocks = good.len() / 4096;
    let mut refused = 0;
    for block in (3..blocks - 1).step_by(3) {
        let mut bad = good.clone();
        let to = block * 4096;
        let from = (block + 1) * 4096;
        bad.copy_within(from..from + 4096, to);
        std::fs::write(&path, &bad).unwrap();
        match read_all(&disk) {
            Ok(rows) => assert_eq!(rows, (2, model.clone()), "block {block}"),
            Err(error) => refused += u32::from(error.is_corrupt()),
        }
    }
    assert!(refused > 10, "{refused}");
}

#[test]
fn the_size_of_the_file_is_bounded() {
    let limits = Limits { table_slack_bytes: 1 << 20, ..Limits::tiny() };
    let (_scratch, disk) = Scratch::new("growth");
    let (mut db, _) = Db::open(disk.clone(), "tables.redb", &limits).unwrap();
    let mut rng = Dice(5);
    let mut most = 0;
    for round in 0..60 {
        for _ in 0..400 {
            let key =
                (InodeId(rng.below(4000) as u64), Bytes::from_static(b"a-name-of-usual-length"));
            db.put::<Names>(&key, &dentry(round)).unwrap();
        }
        let finished = db.begin_checkpoint(meta(round), false).unwrap().write().unwrap();
        drop(db.finish_checkpoint(finished));
        most = most.max(db.file_bytes());
    }
    let rows = db.range::<Names>(&(InodeId(0), Bytes::new()), None).count() as u64;
    assert!(rows > 3900);
    let bound = 4 * rows * 60 + (1 << 20) + (1 << 20);
    assert!(most < bound, "{most} bytes for {rows} rows, bound {bound}");
    assert!(mooseng_core::marks::hits().contains_key("table file written anew"));
}

#[test]
fn a_snapshot_whose_rows_are_missing_or_unsorted_is_refused() {
    let (_scratch, disk, model) = filled("bad-snapshot", 100);
    let (mut db, _) = Db::open(disk.clone(), "tables.redb", &Limits::tiny()).unwrap();
    let view = db.view();
    let meta = pb::CheckpointMeta { state_hash: view.hash(), ..meta(9) };
    let error = db.install(view.rows().skip(1), meta.clone()).err().unwrap();
    assert!(matches!(error, TableError::Snapshot(_)), "{error}");
    let mut unsorted: Vec<_> = view.rows().collect::<Result<_, _>>().unwrap();
    unsorted.swap(3, 4);
    let error = db.install(unsorted.into_iter().map(Ok), meta).err().unwrap();
    assert!(matches!(error, TableError::Snapshot(_)), "{error}");
    compare_all(&db.view(), &model);
    drop((db, view));
    assert_eq!(read_all(&disk).unwrap(), (2, model));
    assert!(!disk.exists("tables.redb.install").unwrap());
}

/// Both snapshots would use the same file: the older one would publish the rows of the newer one,
/// or truncate its file when dropped.
#[test]
fn a_snapshot_cannot_begin_before_the_last_one_is_installed_or_dropped() {
    let (_scratch, disk, model) = filled("two-installs", 4000);
    let (mut db, _) = Db::open(disk.clone(), "tables.redb", &Limits::tiny()).unwrap();
    let view = db.view();
    let meta = pb::CheckpointMeta { state_hash: view.hash(), ..meta(9) };
    let push_all = |install: &mut Install| {
        for row in view.rows() {
            let (key, row) = row.unwrap();
            install.push(&key, &row).unwrap();
        }
    };
    let mut older = db.begin_install().unwrap();
    push_all(&mut older);
    assert!(matches!(db.begin_install().err().unwrap(), TableError::Snapshot(_)));
    drop(older);
    let mut newer = db.begin_install().unwrap();
    push_all(&mut newer);
    assert!(matches!(db.begin_install().err().unwrap(), TableError::Snapshot(_)));
    drop(db.finish_install(newer.write(meta).unwrap().publish().unwrap()));
    compare_all(&db.view(), &model);
    drop(db.begin_install().unwrap());
    drop((db, view));
    assert_eq!(read_all(&disk).unwrap(), (9, model));
}

#[test]
fn the_tables_are_empty_after_their_file_was_discarded() {
    let (_scratch, disk, _) = filled("discard", 10);
    Db::discard(&*disk, "tables.redb").unwrap();
    Db::discard(&*disk, "tables.redb").unwrap();
    let (db, found) = Db::open(disk, "tables.redb", &Limits::tiny()).unwrap();
    assert_eq!((found, db.hash(), db.file_bytes()), (None, 0, 0));
}

#[test]
fn a_crash_during_a_discard_leaves_the_rows_or_the_note() {
    let (_scratch, real, model) = filled("discard-crash", 100);
    let file = real.open("tables.redb", OpenMode::Read).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(0, &mut bytes).unwrap();

    for changes in 0.. {
        let disk = MemDisk::with_write_cache();
        disk.put("tables.redb", bytes.clone());
        let (mut db, _) = Db::open(Arc::new(disk.clone()), "tables.redb", &Limits::tiny()).unwrap();
        disk.fail_after(changes);
        let is_done = db.begin_discard().unwrap().remove_file(&meta(9)).is_ok();

        for keep in [Keep::Nothing, Keep::Everything] {
            let after = Arc::new(disk.after_power_loss(keep));
            if let Some((_, note)) =
                Db::open_discarded(after.clone(), "tables.redb", &Limits::tiny())
            {
                assert_eq!(note, meta(9));
                assert!(after.files().iter().all(|(_, left)| left.len() < bytes.len() / 2));
            } else {
                assert!(!is_done, "the note is missing");
                let (db, _) = Db::open(after, "tables.redb", &Limits::tiny()).unwrap();
                compare_all(&db.view(), &model);
            }
        }
        if is_done {
            return;
        }
    }
}

fn scrub_rows(db: &mut Db) -> Result<(), TableError> {
    let mut scrub = RowScrub::begin(db);
    while !scrub.is_complete() {
        let end = scrub.plan(&db.view(), 1000)?;
        let part = scrub.take(db, end).unwrap();
        scrub.add(part)?;
    }
    scrub.finish(db)
}

fn scrub_blocks(db: &Db) -> Result<(), String> {
    let mut scrub = BlockScrub::begin(db).unwrap();
    while scrub.step(64 << 10)? {}
    Ok(())
}

#[test]
fn a_row_that_has_changed_in_memory_is_found_and_never_written() {
    let (_scratch, disk, model) = filled("flipped", 100);
    let (mut db, _) = Db::open(disk.clone(), "tables.redb", &Limits::tiny()).unwrap();
    let key = model.keys().next().unwrap();
    db.put::<Names>(key, &dentry(1000)).unwrap();
    db.put_unnoticed::<Names>(key, &dentry(1001));
    assert!(scrub_rows(&mut db).unwrap_err().is_corrupt());

    // What was computed from the wrong row may be wrong too, so its removal changes nothing.
    db.delete::<Names>(key).unwrap();
    assert!(db.view().verify_memory().unwrap_err().is_corrupt());
    let written = db.begin_checkpoint(meta(3), false).unwrap().write();
    assert!(written.is_err_and(|error| error.is_corrupt()));
    drop(db);
    assert_eq!(read_all(&disk).unwrap(), (2, model));
}

#[test]
fn rot_below_the_cache_is_found_and_repaired_by_a_new_file() {
    let (_scratch, disk, model) = filled("rot-below-cache", 100);
    let limits = Limits { redb_cache_bytes: 16 << 20, ..Limits::tiny() };
    let (mut db, _) = Db::open(disk.clone(), "tables.redb", &limits).unwrap();
    scrub_rows(&mut db).unwrap();
    scrub_blocks(&db).unwrap();

    let file = disk.open("tables.redb", mooseng_core::seam::OpenMode::Write).unwrap();
    for at in (5 * 4096..file.len().unwrap()).step_by(4096) {
        file.write_at(at + 100, b"rot").unwrap();
    }
    scrub_rows(&mut db).expect("the cache hides the rot");
    assert!(scrub_blocks(&db).unwrap_err().contains("fails its CRC") && db.has_rot());

    let finished = db.begin_checkpoint(meta(3), false).unwrap().write().unwrap();
    drop(db.finish_checkpoint(finished));
    assert!(scrub_blocks(&db).is_ok() && !db.has_rot());
    drop(db);
    assert_eq!(read_all(&disk).unwrap(), (3, model));
}

#[test]
fn damage_that_only_a_start_would_meet_is_found_and_repaired() {
    // The head, the root slots and the slots of the first group; and then the name.
    for block in (0..5).map(Some).chain([None]) {
        let (_scratch, disk, model) = filled("rot-in-frame", 100);
        let (mut db, _) = Db::open(disk.clone(), "tables.redb", &Limits::tiny()).unwrap();
        let finished = db.begin_checkpoint(meta(3), false).unwrap().write().unwrap();
        drop(db.finish_checkpoint(finished));
        scrub_blocks(&db).unwrap();

        match block {
            Some(block) => {
                let file = disk.open("tables.redb", mooseng_core::seam::OpenMode::Write).unwrap();
                file.write_at(block * 4096 + 20, b"rot").unwrap();
            }
            None => disk.remove("tables.redb").unwrap(),
        }
        assert!(scrub_blocks(&db).is_err(), "{block:?}");

        let finished = db.begin_checkpoint(meta(4), false).unwrap().write().unwrap();
        drop(db.finish_checkpoint(finished));
        scrub_blocks(&db).unwrap();
        drop(db);
        assert_eq!(read_all(&disk).unwrap(), (4, model));
    }
}
