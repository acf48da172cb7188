//! Runs a script of changes against the log and a model of it, with a crash at every write. Then
//! damages single files.

use super::*;
use mooseng_core::seam::OpenMode;
use mooseng_core::seam::mem_disk::{Keep, MemDisk};
use mooseng_core::seam::{Mutex, MutexGuard};

/// Held by every test of this module, because one of them plants a bug, which the whole process
/// then has.
static ALONE: Mutex<()> = Mutex::new(());

fn alone() -> MutexGuard<'static, ()> {
    ALONE.lock()
}

fn limits() -> Limits {
    Limits { wal_segment_bytes: 4 << 10, ..Limits::tiny() }
}

fn open(disk: &MemDisk) -> Result<Wal, WalError> {
    Wal::open(Arc::new(disk.clone()), &limits())
}

fn id(term: u64, index: u64) -> LogId {
    LogId { term: Term(term), node: NodeId(1), index: LogIndex(index) }
}

fn entry(term: u64, index: u64, len: usize) -> Entry {
    let payload = (0..len).map(|at| (index as usize * 31 + at * 7 + term as usize) as u8).collect();
    Entry { id: id(term, index), payload }
}

fn vote(term: u64, node: u64) -> Vote {
    Vote { term: Term(term), node: NodeId(node), committed: false }
}

/// The expected content of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Model {
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: Vec<Entry>,
}

/// A change of the log.
#[derive(Clone, Debug)]
enum Op {
    /// Appends entries: their term, their number, and the length of each.
    Append(u64, usize, usize),
    /// Saves a vote of this term.
    Vote(u64),
    /// Removes this many of the last entries.
    Truncate(usize),
    /// Purges all entries but this many of the last ones.
    Purge(usize),
    /// Purges up to an entry that the log does not have, as after a snapshot: its term, and its
    /// distance from the last entry.
    PurgeBeyond(u64, u64),
    /// Saves that all entries are committed.
    Committed,
    Flush,
    Sync,
    /// Prepares the next segment.
    Spare,
}

impl Model {
    fn last(&self) -> u64 {
        let last = self.entries.last().map(|entry| entry.id).or(self.purged);
        last.map_or(0, |id| id.index.0)
    }

    fn apply(&mut self, op: &Op) {
        match op {
            Op::Append(term, count, len) => {
                for _ in 0..*count {
                    self.entries.push(entry(*term, self.last() + 1, *len));
                }
            }
            Op::Vote(term) => self.vote = Some(vote(*term, 2)),
            Op::Truncate(back) => {
                self.entries.truncate(self.entries.len().saturating_sub(*back));
            }
            Op::Purge(keep) => {
                let gone = self.entries.len().saturating_sub(*keep);
                if let Some(entry) = self.entries.drain(..gone).next_back() {
                    self.purged = Some(entry.id);
                }
            }
            Op::PurgeBeyond(term, by) => {
                self.purged = Some(id(*term, self.last() + by));
                self.entries.clear();
            }
            Op::Committed | Op::Flush | Op::Sync | Op::Spare => {}
        }
    }

    fn of(wal: &Wal) -> Result<Model, WalError> {
        let entries = wal.read(LogIndex(0), LogIndex(u64::MAX), usize::MAX)?;
        Ok(Model { vote: wal.vote(), purged: wal.purged(), entries })
    }
}

/// Runs `op` on the log. `before` is the content before it.
fn run(wal: &mut Wal, before: &Model, op: &Op) -> Result<(), WalError> {
    let mut after = before.clone();
    after.apply(op);
    match op {
        Op::Append(..) => wal.append(&after.entries[before.entries.len()..]),
        Op::Vote(term) => wal.save_vote(vote(*term, 2)),
        Op::Truncate(_) => wal.truncate(LogIndex(after.last() + 1)),
        Op::Purge(_) | Op::PurgeBeyond(..) if after.purged == before.purged => Ok(()),
        Op::Purge(_) | Op::PurgeBeyond(..) => wal.purge(after.purged.expect("something purged")),
        Op::Committed if before.last() == 0 => Ok(()),
        Op::Committed => wal.save_committed(wal.last().expect("there is a last entry")),
        Op::Flush => wal.flush(),
        Op::Sync => wal.sync(),
        Op::Spare => {
            if let Some(job) = wal.spare_wanted() {
                wal.add_spare(job.run());
            }
            Ok(())
        }
    }
}

fn script() -> Vec<Op> {
    use Op::{Append, Committed, Flush, Purge, PurgeBeyond, Spare, Sync, Truncate, Vote};
    vec![
        Vote(1),
        Append(1, 2, 100),
        Sync,
        Committed,
        Append(1, 1, 700),
        Flush,
        Append(1, 2, 30),
        Sync,
        Spare,
        Truncate(2),
        Append(2, 3, 400),
        Vote(3),
        Append(3, 4, 300),
        Sync,
        Committed,
        Append(3, 3, 900),
        Sync,
        Purge(4),
        Append(3, 1, 10),
        Sync,
        Append(3, 6, 600),
        Flush,
        Purge(2),
        Truncate(1),
        Append(4, 1, 5000),
        Sync,
        PurgeBeyond(5, 7),
        Append(5, 2, 50),
        Sync,
        Vote(9),
        Append(9, 9, 500),
        Purge(1),
        Sync,
        Append(9, 3, 500),
        Sync,
    ]
}

/// The result of a script.
struct Ran {
    /// The contents that may survive a power loss: the last one known to be durable, and all after
    /// it.
    possible: Vec<Model>,
    disk_failed: bool,
}

/// Runs the script until its end or until the disk fails. `start` is the content before it.
fn run_script(wal: &mut Wal, disk: &MemDisk, start: Model, script: &[Op]) -> Ran {
    let mut model = start.clone();
    let mut possible = vec![start];
    for op in script {
        let result = run(wal, &model, op);
        // A batch may survive in part, so the content after each of its entries is possible.
        if let Op::Append(term, count, len) = op {
            for _ in 1..*count {
                model.apply(&Op::Append(*term, 1, *len));
                possible.push(model.clone());
            }
            model.apply(&Op::Append(*term, 1, *len));
        } else {
            model.apply(op);
        }
        possible.push(model.clone());
        match result {
            Err(error) => {
                assert!(disk.has_failed(), "{op:?}: {error}");
                assert!(matches!(wal.sync(), Err(WalError::Fenced(_)) | Ok(())), "fenced");
                return Ran { possible, disk_failed: true };
            }
            Ok(()) if matches!(op, Op::Sync | Op::Vote(_)) => possible = vec![model.clone()],
            Ok(()) => {}
        }
    }
    Ran { possible, disk_failed: false }
}

/// Whether `found` is one of the possible contents. Its vote may be newer than the rest, because
/// the vote file may have survived when the last records of the log did not.
fn is_possible(found: &Model, possible: &[Model]) -> bool {
    let newest_vote = possible.iter().map(|model| model.vote).max().flatten();
    possible.iter().any(|model| {
        model.purged == found.purged
            && model.entries == found.entries
            && model.vote <= found.vote
            && found.vote <= newest_vote
    })
}

fn keeps() -> Vec<Keep> {
    let torn = (0..12).map(|seed| Keep::Torn(seed * 7919 + 3));
    [Keep::Nothing, Keep::Everything].into_iter().chain(torn).collect()
}

/// Lets the disk fail at every change of the script, and then the power, with each choice of what
/// survives. The recovered log continues, crashes again and must be correct once more. Returns the
/// number of crashes, or the first error.
fn crash_everywhere() -> Result<u64, String> {
    let mut crashes = 0;
    for changes in 0.. {
        let disk = MemDisk::with_write_cache();
        disk.fail_after(changes);
        let ran = match open(&disk) {
            Ok(mut wal) => run_script(&mut wal, &disk, Model::default(), &script()),
            Err(_) => Ran { possible: vec![Model::default()], disk_failed: true },
        };
        for keep in keeps() {
            crashes += 1;
            let first = disk.after_power_loss(keep);
            let at = format!("failure after {changes} changes, {keep:?}");
            let mut wal = open(&first).map_err(|e| format!("{at}: {e}"))?;
            let found = Model::of(&wal).map_err(|e| format!("{at}: {e}"))?;
            if !is_possible(&found, &ran.possible) {
                return Err(format!("{at}: {found:?} is none of {:?}", ran.possible));
            }
            first.fail_after(3 + changes % 5);
            let again = [Op::Append(20, 2, 90), Op::Sync, Op::Append(20, 1, 800), Op::Sync];
            let ran = run_script(&mut wal, &first, found, &again);
            let second = first.after_power_loss(keep);
            let wal = open(&second).map_err(|e| format!("{at}, again: {e}"))?;
            let found = Model::of(&wal).map_err(|e| format!("{at}, again: {e}"))?;
            if !is_possible(&found, &ran.possible) {
                return Err(format!("{at}, again: {found:?}"));
            }
        }
        if !ran.disk_failed {
            return Ok(crashes);
        }
    }
    unreachable!("the script ends")
}

#[test]
fn the_log_survives_a_crash_at_every_write() {
    let _alone = alone();
    let crashes = crash_everywhere().expect("every crash leaves a correct log");
    assert!(crashes > 800, "only {crashes} crashes");
}

/// Runs the whole script on this disk and returns the content of the log.
fn filled(disk: &MemDisk) -> Model {
    let mut wal = open(disk).expect("opens");
    let mut model = Model::default();
    for op in script() {
        run(&mut wal, &model, &op).expect("works");
        model.apply(&op);
    }
    model
}

#[test]
fn reopens_with_the_same_content_and_recycles_segments() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    let model = filled(&disk);
    for _ in 0..20 {
        let wal = open(&disk).expect("opens");
        assert_eq!(Model::of(&wal).expect("readable"), model);
        let seen = inspect(&disk).expect("readable");
        assert_eq!(seen.vote, model.vote);
        assert_eq!(seen.last(), model.entries.last().map(|entry| entry.id));
    }
    let files = disk.list("wal").expect("lists").len();
    assert!(files <= 8, "{files} files");
}

#[test]
fn a_damaged_entry_below_the_watermark_is_refused_and_its_file_is_named() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    filled(&disk);
    drop(open(&disk).expect("opens"));
    let found = inspect(&disk).expect("readable");
    for located in &found.entries {
        let path = recover::slot_path(found.live[&located.generation].slot);
        disk.flip(&path, located.offset as usize);
        let error = open(&disk).err().expect("refused");
        assert!(matches!(error, WalError::Corrupt { .. }), "{error}");
        assert!(error.to_string().contains(&path), "{error}");
        mooseng_core::marks::plant(Some("DAMAGED_LOG_CUT_AS_TORN"));
        let with_bug = inspect(&disk);
        mooseng_core::marks::plant(None);
        assert!(
            with_bug.is_ok(),
            "with the planted bug DAMAGED_LOG_CUT_AS_TORN the damage counts as a torn tail"
        );
        disk.flip(&path, located.offset as usize);
    }
    open(&disk).expect("opens again");
}

#[test]
fn after_a_clean_end_damage_to_the_last_entry_is_corruption() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    let mut wal = open(&disk).expect("opens");
    wal.append(&[entry(1, 1, 64), entry(1, 2, 64)]).expect("appended");
    wal.close().expect("closed");
    drop(wal);
    let found = inspect(&disk).expect("readable");
    let path = recover::slot_path(0);
    disk.flip(&path, found.entries[1].offset as usize);
    assert!(matches!(inspect(&disk), Err(WalError::Corrupt { .. })), "the last entry was durable");
    disk.flip(&path, found.entries[1].offset as usize);
    // The very last record only carries the watermark. No watermark covers that record itself.
    disk.flip(&path, found.end as usize - 10);
    let without_last = inspect(&disk).expect("the last record is a torn tail");
    assert_eq!(without_last.last(), Some(id(1, 2)));
}

/// A client has written bytes that are an intact record for exactly this place. The entry with
/// these bytes is damaged, so recovery looks into it.
#[test]
fn a_record_in_the_data_of_a_client_does_not_count() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    let mut wal = open(&disk).expect("opens");
    wal.append(&[entry(1, 1, 64)]).expect("appended");
    wal.sync().expect("synced");
    let payload_at = wal.offset + (record::HEADER_BYTES + record::ENTRY_PREFIX_BYTES) as u64;
    let number = 1 << 50;
    let kind = Kind::Mark;
    let index = 0;
    let header = Header { kind, generation: 7, sequence: number, durable: number, index };
    let mut payload = Vec::new();
    record::encode(&mut payload, payload_at, &header, &[]);
    wal.append(&[Entry { id: id(1, 2), payload: payload.into() }]).expect("appended");
    wal.sync().expect("synced");
    drop(wal);
    let found = inspect(&disk).expect("readable");
    assert_eq!(found.entries[1].offset, payload_at);
    disk.flip(&recover::slot_path(0), payload_at as usize - 1);
    let found = inspect(&disk).expect("the damaged entry is a torn tail");
    assert_eq!((found.last(), found.sequence_seen < number), (Some(id(1, 1)), true));
}

/// A shortened file loses its last records, and maybe with them every watermark that covers these.
/// Only the length in the segment's head shows the loss.
#[test]
fn a_shortened_segment_is_refused() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    filled(&disk);
    let found = inspect(&disk).expect("readable");
    for live in found.live.values() {
        let path = recover::slot_path(live.slot);
        let len = disk.open(&path, OpenMode::Read).and_then(|file| file.len()).expect("a file");
        for cut in (0..len).step_by(256) {
            let copy = disk.after_power_loss(Keep::Everything);
            copy.cut(&path, cut as usize);
            let error = open(&copy).err().expect("refused");
            assert!(matches!(error, WalError::Corrupt { .. }), "{cut}: {error}");
            assert!(error.to_string().contains(".log"), "{error}");
        }
    }
}

#[test]
fn a_segment_may_end_within_the_padding_of_a_record() {
    use record::{Head, Header, Kind};
    let _alone = alone();
    let header = Header { kind: Kind::Head, generation: 1, sequence: 1, durable: 0, index: 0 };
    let head = Head { first_generation: 1, vote: Some(vote(3, 1)), ..Head::default() }.encode();
    let mut bytes = Vec::new();
    record::encode(&mut bytes, 0, &header, &[&head]);
    assert!(bytes.len() > record::HEADER_BYTES + head.len(), "the head has no padding");
    bytes.pop();
    let disk = MemDisk::default();
    disk.create_dir(recover::DIR).unwrap();
    disk.put(&recover::slot_path(0), bytes);
    for _ in 0..2 {
        assert_eq!(open(&disk).expect("opens").vote(), Some(vote(3, 1)));
    }
}

#[test]
fn a_damaged_head_is_refused() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    filled(&disk);
    // Each start adds a record whose watermark covers the records before it.
    drop(open(&disk).expect("opens"));
    drop(open(&disk).expect("opens"));
    let found = inspect(&disk).expect("readable");
    for live in found.live.values() {
        let path = recover::slot_path(live.slot);
        disk.flip(&path, 60);
        assert!(matches!(open(&disk), Err(WalError::Corrupt { .. })), "{path}");
        disk.flip(&path, 60);
    }
}

#[test]
fn a_missing_segment_is_refused() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    filled(&disk);
    let found = inspect(&disk).expect("readable");
    assert!(found.live.len() > 1, "several segments");
    for live in found.live.values() {
        let copy = disk.after_power_loss(Keep::Everything);
        copy.remove(&recover::slot_path(live.slot)).expect("removed");
        assert!(matches!(open(&copy), Err(WalError::Corrupt { .. })), "slot {}", live.slot);
    }
}

#[test]
fn the_vote_survives_one_damaged_copy() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    let mut wal = open(&disk).expect("opens");
    wal.save_vote(vote(7, 3)).expect("saved");
    drop(wal);
    // No watermark covers the last record of the log, which is the vote, so recovery cuts it off as
    // a torn tail. The vote file still has the vote.
    let found = inspect(&disk).expect("readable");
    let slot = found.live.values().next_back().expect("a segment").slot;
    let copy = disk.after_power_loss(Keep::Everything);
    copy.flip(&recover::slot_path(slot), found.end as usize - 10);
    assert_eq!(open(&copy).expect("opens").vote(), Some(vote(7, 3)));
    for at in [0, 4096] {
        let copy = disk.after_power_loss(Keep::Everything);
        copy.flip("wal/vote", at + 50);
        assert_eq!(open(&copy).expect("opens").vote(), Some(vote(7, 3)));
    }
}

#[test]
fn a_full_disk_is_reported_while_the_log_has_room() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    let mut wal = open(&disk).expect("opens");
    let job = wal.spare_wanted().expect("wants a spare");
    assert!(wal.spare_wanted().is_none(), "one at a time");
    wal.add_spare(job.run());
    disk.set_full(true);
    let mut index = 0;
    while !wal.space_is_low() {
        index += 1;
        wal.append(&[entry(1, index, 300)]).expect("there is a spare");
        wal.sync().expect("synced");
        if let Some(job) = wal.spare_wanted() {
            wal.add_spare(job.run());
        }
    }
    wal.purge(id(1, index)).expect("purging needs no room");
    wal.sync().expect("synced");
    assert!(!wal.space_is_low(), "the purge has freed segments");
    wal.append(&[entry(1, index + 1, 3000)]).expect("the log continues in a freed segment");
}

fn add_spare(wal: &mut Wal) {
    let job = wal.spare_wanted().expect("wants a spare");
    wal.add_spare(job.run());
}

#[test]
fn accepted_entries_need_no_disk_space_and_leave_room_for_a_vote() {
    let _alone = alone();
    for len in (0..9000).step_by(97) {
        let disk = MemDisk::with_write_cache();
        let mut wal = open(&disk).expect("opens");
        wal.expect_entry(len);
        add_spare(&mut wal);
        disk.set_full(true);

        let mut last = 0;
        while let count @ 1.. = wal.accepts([len; 50]) as u64 {
            let entries = Vec::from_iter((1..=count).map(|at| entry(1, last + at, len)));
            wal.append(&entries).expect("there is room");
            wal.sync().expect("synced");
            last += count;
        }

        assert!(last > 0, "an entry of {len} bytes is not accepted");
        wal.save_vote(vote(2, 1)).expect("there is room");
    }
}

#[test]
fn a_partly_prepared_segment_does_not_count_as_free() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    drop(open(&disk).expect("opens"));
    disk.put(&recover::slot_path(7), vec![0; 1024]);

    let mut wal = open(&disk).expect("opens");
    wal.append(&[entry(1, 1, 2500)]).expect("appended");
    assert!(!wal.has_room(2500));

    let files = disk.files().len();
    add_spare(&mut wal);
    assert_eq!(disk.files().len(), files, "the short file is completed");
    disk.set_full(true);
    wal.append(&[entry(1, 2, 2500)]).expect("there is a spare");
}

#[test]
fn shorter_segments_stay_in_use_on_a_full_disk_after_the_setting_was_raised() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    let open_with = |wal_segment_bytes| {
        Wal::open(Arc::new(disk.clone()), &Limits { wal_segment_bytes, ..limits() }).expect("opens")
    };
    add_spare(&mut open_with(64 << 10));
    disk.set_full(true);

    let mut wal = open_with(1 << 20);
    assert!(wal.spare_wanted().is_none() && !wal.space_is_low());
    for index in 1..=2 {
        assert_eq!(wal.accepts([40_000]), 1);
        wal.append(&[entry(1, index, 40_000)]).expect("there is room");
    }
    assert_eq!(wal.accepts([40_000]), 0);

    disk.set_full(false);
    wal.purge(id(1, 2)).expect("purged");
    wal.sync().expect("synced");
    wal.remove_short_segments();
    add_spare(&mut wal);
    assert_eq!(wal.accepts([500_000]), 1);
}

#[test]
fn a_failure_to_prepare_a_segment_does_not_count_as_a_full_disk() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    let mut wal = open(&disk).expect("opens");
    let job = wal.spare_wanted().expect("wants a spare");
    disk.fail_after(0);
    wal.add_spare(job.run());
    assert!(!wal.space_is_low());
    assert!(wal.spare_wanted().is_none(), "the log does not try again at once");
    assert!((0..100).any(|_| wal.spare_wanted().is_some()), "the log tries again later");
}

#[test]
fn reading_a_damaged_entry_is_an_error() {
    let _alone = alone();
    let disk = MemDisk::with_write_cache();
    let mut wal = open(&disk).expect("opens");
    wal.append(&[entry(1, 1, 64), entry(1, 2, 64)]).expect("appended");
    assert_eq!(wal.read(LogIndex(1), LogIndex(3), 1).expect("reads").len(), 1);
    assert_eq!(wal.read(LogIndex(1), LogIndex(9), 4096).expect("reads").len(), 2);
    wal.sync().expect("synced");
    let found = inspect(&disk).expect("readable");
    disk.flip(&recover::slot_path(0), found.entries[1].offset as usize);
    assert!(wal.read(LogIndex(1), LogIndex(2), 4096).is_ok());
    assert!(matches!(wal.read(LogIndex(2), LogIndex(3), 4096), Err(WalError::Corrupt { .. })));
}
