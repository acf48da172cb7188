//! The log without crashes: reads of the open log, its use of the disk, and damage after a clean
//! stop.

use super::{Model, ModelledLog, Report, Step, limits, lose, may_survive, new_disk, program};
use mooseng_core::ids::LogIndex;
use mooseng_core::limits::Limits;
use mooseng_core::seam::OpenMode;
use mooseng_sim_world::disk::{Outcome, SimDisk};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_wal::{Recovered, Wal};
use std::sync::Arc;

/// Files beside the live segments: the vote, two free segments, and one that was being prepared.
const OTHER_FILES_MAX: u64 = 4;

fn require(holds: bool, what: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("it is not true that {what}")) }
}

fn files(disk: &SimDisk) -> Vec<String> {
    disk.paths().into_iter().filter(|path| path.starts_with("wal/")).collect()
}

impl ModelledLog {
    /// The open log has the model's state, and a read returns as many entries as fit, and at least
    /// one.
    fn compare(&self, rng: &mut Rng) -> Result<(), String> {
        let found = Model::of(&self.wal, 0).map_err(|error| error.to_string())?;
        require(
            may_survive(&found, std::slice::from_ref(&self.model)),
            &format!("{found:?} is {:?}", self.model),
        )?;
        let from = (self.model.last() + 1).saturating_sub(rng.below(8));
        let to = from + rng.below(8);
        let most = rng.index(900);
        let mut bytes = 0;
        let within = self.model.entries.iter().filter(|it| (from..to).contains(&it.id.index.0));
        let right = within.take_while(|it| {
            let fits = bytes == 0 || bytes + it.payload.len() <= most;
            bytes += it.payload.len().max(1);
            fits
        });
        let read = self.wal.read(LogIndex(from), LogIndex(to), most);
        require(
            read.is_ok_and(|read| read.iter().eq(right)),
            &format!("{from}..{to} is read up to {most} bytes"),
        )
    }

    /// After a sync an observer knows the log, and no segment stays that is not needed.
    fn observe(&self, seen: &mut Recovered) -> Result<(), String> {
        let whole =
            mooseng_wal::inspect(&*self.disk.durable()).map_err(|error| error.to_string())?;
        let segment = seen.newest_segment().and_then(|path| self.disk.durable_read(&path));
        let is_same = seen.live.keys().last() == whole.live.keys().last();
        require(self.wal.segments() == whole.live.len() as u64, "the log counts its segments")?;
        if !(is_same && segment.is_some_and(|bytes| seen.follow(&bytes))) {
            *seen = whole;
        }
        let Model { vote, purged, committed, .. } = self.model;
        let right = (vote, purged, committed, self.model.last_id());
        require(
            (seen.vote, seen.purged, seen.committed, seen.last()) == right,
            "an observer follows",
        )
    }
}

/// Compares the open log with its model after each step. Then each entry rots in turn, and must not
/// be read.
pub fn read_everywhere(seed: u64, steps: usize) -> Result<(), String> {
    let disk = new_disk(seed);
    let mut rng = Rng::new(seed);
    let mut seen = Recovered::default();
    let mut log = ModelledLog::open(&disk, 1, &[Model::default()])?;
    for step in program(&mut rng, steps) {
        let before = log.wal.stats();
        let files_before = files(&disk).len() as u64;
        log.step(&step)?;
        log.compare(&mut rng).map_err(|error| format!("after {step:?}: {error}"))?;
        match step {
            Step::Vote => {
                let after = log.wal.stats();
                require(
                    after.fsyncs >= before.fsyncs + 2 && after.bytes > before.bytes,
                    "a vote is counted",
                )?;
            }
            Step::Sync => {
                log.observe(&mut seen)?;
                let changes = disk.counters().changes;
                log.run(&[Step::Flush, Step::Sync])?;
                require(disk.counters().changes == changes, "a second sync is free")?;
            }
            Step::Spare => {
                let is_needless = files_before > log.wal.segments() + 1;
                require(
                    files(&disk).len() as u64 == files_before + u64::from(!is_needless),
                    "one spare is made",
                )?;
            }
            _ => {}
        }
    }
    log.run(&[Step::Append(20, 2_000), Step::PurgeBeyond(1), Step::Append(3, 50), Step::Sync])?;
    require(
        log.wal.segments() <= 2 && files(&disk).len() as u64 <= 2 + OTHER_FILES_MAX,
        "purged segments go",
    )?;
    let found = mooseng_wal::inspect(&*disk.durable()).map_err(|error| error.to_string())?;
    for entry in found.entries.iter().filter(|_| plan::strikes(FaultClass::Rot)) {
        disk.rot(&format!("wal/{:020}.log", found.live[&entry.generation].slot), entry.offset, 1);
        require(
            log.wal.read(entry.id.index, LogIndex(u64::MAX), 1).is_err(),
            "a rotten entry is refused",
        )?;
    }
    Ok(())
}

/// What makes a sync cheap and a torn write harmless: a sync is one write and one fdatasync, files
/// are made whole and used again, no record follows torn ones in their segment, and the vote file
/// has the last two votes.
pub fn keep_files(seed: u64) -> Result<(), String> {
    let disk = new_disk(seed);
    let mut log = ModelledLog::open(&disk, 1, &[Model::default()])?;
    let inspect = |disk: &Arc<SimDisk>| {
        mooseng_wal::inspect(&*disk.durable()).map_err(|error| error.to_string())
    };
    let changes = disk.counters().changes;
    log.run(&[Step::Append(1, 40), Step::Sync])?;
    require(disk.counters().changes == changes + 2, "a sync changes the disk twice")?;
    log.run(&[Step::Reopen, Step::Append(3, 300), Step::Sync])?;
    require(log.wal.segments() == 1, "a clean start goes on in its segment")?;
    let found = inspect(&disk)?;
    let torn = disk.duplicate(seed);
    torn.rot(&found.newest_segment().unwrap_or_default(), found.entries[1].offset, 1);
    require(
        Wal::open(torn.handle(9), &limits()).is_ok_and(|wal| wal.segments() == 2),
        "a torn segment is left",
    )?;
    for step in [Step::Vote, Step::Vote, Step::Reopen, Step::Vote, Step::Vote, Step::Reopen] {
        let old = log.model.vote;
        let before = inspect(&disk)?.vote_file.sequence;
        log.step(&step)?;
        let now = inspect(&disk)?.vote_file;
        require(now.vote == log.model.vote && now.sequence > before, "the vote file has the vote")?;
        for at in [20, 4096 + 20] {
            let copy = disk.duplicate(seed);
            copy.rot("wal/vote", at, 1);
            require(inspect(&copy)?.vote_file.vote >= old, "the vote file has the vote before")?;
        }
    }
    log.run(&[Step::Append(4, 3_000), Step::Purge(0), Step::Sync])?;
    let sizes = || {
        Vec::from_iter(
            files(&disk).into_iter().map(|path| (disk.written(&path).map(|it| it.len()), path)),
        )
    };
    let before = sizes();
    log.run(&[Step::Append(1, 3_000), Step::Vote])?;
    require(
        sizes() == before && before.iter().all(|(len, _)| matches!(len, Some(4096 | 8192))),
        "whole files are used again",
    )?;
    let changes = disk.counters().changes;
    log.step(&Step::Append(1, 3_000))?;
    log.step(&Step::Sync)?;
    require(disk.counters().changes == changes + 4, "a new segment is named in the vote file")?;
    disk.die_after(3);
    require(log.step(&Step::Vote).is_err(), "a vote fails with its file")
}

/// A start that needs a new segment takes a short one if the disk has no room for a whole one.
fn start_with_little_room(seed: u64) -> Result<(), String> {
    let disk = new_disk(seed);
    disk.leave_free(200 << 10, "");
    let limits = Limits { wal_segment_bytes: 1 << 20, ..limits() };

    let wal = Wal::open(disk.handle(1), &limits).map_err(|error| error.to_string())?;
    require(wal.accepts([40_000; 2]) == 1, "the log has a segment of 64 KiB")
}

/// The log says that room is missing until it has a segment to go on in. After another error it
/// waits before it tries again.
pub fn fill_disk(seed: u64) -> Result<(), String> {
    start_with_little_room(seed)?;

    let disk = new_disk(seed);
    let mut log = ModelledLog::open(&disk, 1, &[Model::default()])?;
    for relief in [&[Step::Spare][..], &[Step::Purge(0), Step::Sync]] {
        log.run(&[Step::Append(4, 3_000), Step::Sync])?;
        disk.set_faults(|faults| faults.full = true);
        log.step(&Step::Spare)?;
        disk.set_faults(|faults| faults.full = false);
        require(log.wal.space_is_low(), "a full disk shows")?;
        log.run(relief)?;
        require(!log.wal.space_is_low(), &format!("{relief:?} make room"))?;
    }
    log.run(&[Step::Append(4, 3_000), Step::Sync])?;
    disk.set_faults(|faults| faults.next_write_eio = 1);
    log.step(&Step::Spare)?;
    let waits = (0..100).position(|_| log.wal.spare_wanted().is_some());
    require(
        waits > Some(0) && log.wal.spare_wanted().is_none(),
        "one spare is tried again, later",
    )?;
    disk.set_faults(|faults| faults.full = true);
    let refused = log.step(&Step::Append(2, 3_000));
    require(
        refused.is_err() && log.wal.sync().is_err() && log.wal.flush().is_err(),
        "a log without room is fenced",
    )
}

/// Stops a log cleanly, or starts it again, after which all its records are known to be durable.
/// Then its files rot, are cut short or vanish. It must be refused, or whole.
pub fn damage_after_stop(seed: u64, steps: usize) -> Result<Report, String> {
    let disk = new_disk(seed);
    let mut rng = Rng::new(seed);
    let mut report = Report::default();
    let mut log = ModelledLog::open(&disk, 1, &[Model::default()])?;
    log.run(&program(&mut rng, steps))?;
    log.step(&Step::Append(1, 200))?;
    if rng.chance(1, 2) {
        log.wal.close().map_err(|error| error.to_string())
    } else {
        log.run(&[Step::Sync, Step::Reopen])
    }?;
    lose(&disk, Some(Outcome::DropAll), 100);
    let mut judge = |what: String, damage: &dyn Fn(&Arc<SimDisk>)| {
        let copy = disk.duplicate(seed);
        damage(&copy);
        let Ok(found) = Wal::open(copy.handle(100), &limits()).and_then(|wal| Model::of(&wal, 0))
        else {
            report.refused += 1;
            return require(
                !what.starts_with("wal/vote"),
                &format!("the log opens although {what}"),
            );
        };
        require(
            may_survive(&found, std::slice::from_ref(&log.model)),
            &format!("the log is whole although {what}"),
        )
    };
    let all = if plan::strikes(FaultClass::Rot) { files(&disk) } else { Vec::new() };
    let remove =
        |copy: &Arc<SimDisk>, path: &str| copy.handle(100).remove(path).expect("it is listed");
    for path in &all {
        judge(format!("{path} is missing"), &|copy| remove(copy, path))?;
        for at in (0..disk.written(path).map_or(0, |bytes| bytes.len() as u64)).step_by(151) {
            judge(format!("{path} is rotten at {at}"), &|copy| _ = copy.rot(path, at, 4))?;
            let cut =
                |copy: &Arc<SimDisk>| copy.handle(100).open(path, OpenMode::Write)?.set_len(at);
            judge(format!("{path} ends at {at}"), &|copy| cut(copy).expect("the disk works"))?;
        }
    }
    let segments = || all.iter().filter(|path| path.ends_with(".log"));
    judge("all segments are missing".to_owned(), &|copy| {
        segments().for_each(|path| remove(copy, path))
    })?;
    judge("all heads and the vote are lost".to_owned(), &|copy| {
        all.iter().for_each(|path| {
            if path.ends_with(".log") { _ = copy.rot(path, 9, 4) } else { remove(copy, path) }
        });
    })?;
    Ok(report)
}
