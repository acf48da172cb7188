//! The snapshots and the trash, and when they may go (docs/guide/undo.md).

use super::Tree;
use super::files::text;
use crate::failure::{Oracle, violation};
use crate::world::damage::DamageKind;
use crate::{stats, trace};
use mooseng_core::pb::{self, Period, snapshot_cmd::Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The leader marks so many parts of the trash's time.
const MARKS: u64 = 24;
/// The automatic snapshots of so many minutes stay.
const MINUTES_KEPT: usize = 15;

/// A snapshot.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub volume: u64,
    pub name: String,
    pub period: Period,
    pub tree: Arc<Tree>,
    /// When the first master applied it, simulated nanoseconds.
    pub taken_ns: u64,
    /// The minute of the log's time in which it was taken.
    minute: u64,
    /// Of a sender's snapshot: the id of its store, and whether the store has it.
    pub send: Option<(String, bool)>,
    /// In the time without jumps.
    locked_until_ns: u64,
}

impl Snapshot {
    /// Whether the inode had a name in the snapshot's volume, or in one inside it.
    pub fn shows(&self, ino: u64) -> bool {
        let named = self.tree.nodes.get(&ino).filter(|node| node.names > 0 || ino == super::ROOT);
        named.is_some_and(|node| self.tree.outwards(node.volume).any(|it| it == self.volume))
    }
}

/// A name in the trash.
#[derive(Clone, Debug)]
pub struct Removed {
    pub dir: u64,
    pub name: String,
    pub ino: u64,
    /// The file had other names, so a later change of it hides this one from all but its owner.
    pub had_others: bool,
    /// When the first master applied the removal, simulated nanoseconds.
    pub removed_ns: u64,
    /// The log's time at the removal, and the number of marks before it.
    time_ns: u64,
    marks: u64,
    /// An administrator has emptied the trash since.
    is_emptied: bool,
    steady_ns: u64,
}

/// What is kept of the past.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// By their ids.
    pub snapshots: BTreeMap<u64, Snapshot>,
    /// All snapshots that senders have taken, by their ids.
    pub sent: BTreeMap<u64, Arc<Tree>>,
    /// By the times in their names.
    pub trash: BTreeMap<u64, Removed>,
    /// The snapshots that an administrator has asked to delete.
    pub doomed: BTreeSet<String>,
    /// How long the trash keeps a name.
    pub(super) trash_time: Duration,
    /// The latest time of a command, nanoseconds.
    pub(super) time_ns: u64,
    /// The same without the jumps of the clock.
    pub(super) steady_ns: u64,
    /// The leader's disk is nearly full.
    pub(super) is_frugal: bool,
    pub(super) settings: BTreeMap<u64, pb::History>,
    /// By their volumes.
    pub schedules: BTreeMap<u64, pb::ScheduleRow>,
    /// Whether the log's time has ever gone back.
    pub was_set_back: bool,
    last_removal_ns: u64,
    /// The number of marks when the clock was last set back.
    set_back_at: u64,
    marks: u64,
}

impl History {
    /// Whether names that are removed in this volume go into the trash.
    pub fn has_trash(&self, tree: &Tree, volume: u64) -> bool {
        let own = |volume| self.settings.get(&volume).filter(|it| **it != pb::History::Unspecified);
        tree.outwards(volume).find_map(own).is_some_and(|it| *it >= pb::History::Removals)
    }

    /// How many names have had all their marks, or were in the trash when it was emptied.
    pub fn due(&self) -> u64 {
        self.trash.values().filter(|it| it.is_emptied || self.marks - it.marks > MARKS).count()
            as u64
    }

    /// An administrator lets so many of the oldest names go before their time.
    pub fn empty(&mut self, count: usize) {
        self.trash.values_mut().take(count).for_each(|it| it.is_emptied = true);
    }

    /// The clock was set back to this time.
    pub(super) fn set_back(&mut self, time_ns: u64) {
        self.time_ns = time_ns;
        self.last_removal_ns = self.last_removal_ns.min(time_ns);
        self.set_back_at = self.marks;
        self.was_set_back = true;
        self.trash.values_mut().for_each(|it| it.time_ns = it.time_ns.min(time_ns));
    }

    /// An inode has lost a name.
    pub(super) fn removed(&mut self, tree: &Tree, (dir, name): (u64, String), ino: u64) {
        if self.has_trash(tree, tree.node(dir).volume) && !self.is_frugal {
            let time_ns = self.time_ns;
            let marks = self.marks;
            let had_others = tree.node(ino).names > 0;
            self.last_removal_ns = time_ns.max(self.last_removal_ns + 1);
            let removed = Removed {
                dir,
                name,
                ino,
                had_others,
                removed_ns: trace::now_ns(),
                time_ns,
                steady_ns: self.steady_ns,
                marks,
                is_emptied: false,
            };
            self.trash.insert(self.last_removal_ns, removed);
        }
    }

    /// Follows a command that has succeeded with this number as its outcome.
    pub(super) fn obey(&mut self, tree: &Tree, command: &pb::SnapshotCmd, outcome: u64) {
        let volume = command.volume;
        match &command.kind {
            Some(Kind::Take(new)) => {
                let name = text(&new.name);
                let period = new.period();
                let taken_ns = trace::now_ns();
                let new = Snapshot {
                    volume,
                    name,
                    period,
                    tree: Arc::new(tree.clone()),
                    taken_ns,
                    minute: self.time_ns / 60_000_000_000,
                    send: new.send.as_ref().map(|mark| (mark.store.clone(), false)),
                    locked_until_ns: 0,
                };
                if new.send.is_some() {
                    self.sent.entry(outcome).or_insert(new.tree.clone());
                }
                // A repeated request gets the first one's snapshot.
                self.snapshots.entry(outcome).or_insert(new);
            }
            Some(Kind::Delete(_) | Kind::Release(_)) => self.delete(outcome),
            Some(Kind::Lock(lock)) => {
                let until_ns = self.steady_ns + lock.for_ms * 1_000_000;
                self.snapshots
                    .entry(outcome)
                    .and_modify(|it| it.locked_until_ns = until_ns.max(it.locked_until_ns));
            }
            Some(Kind::Sent(_)) => {
                self.snapshots
                    .entry(outcome)
                    .and_modify(|it| it.send.iter_mut().for_each(|it| it.1 = true));
            }
            Some(Kind::Schedule(kept)) => _ = self.schedules.insert(volume, *kept),
            Some(Kind::History(setting)) => {
                self.settings.insert(volume, (*setting).try_into().unwrap_or_default());
            }
            Some(Kind::Mark(_)) => self.marks += 1,
            Some(Kind::EmptyTrash(_)) => self.empty(usize::MAX),
            Some(Kind::Expire(_)) => (0..outcome).for_each(|_| self.expire()),
            Some(Kind::Purge(_) | Kind::Report(_)) | None => {}
        }
    }

    /// O23: no snapshot goes early.
    fn delete(&mut self, id: u64) {
        let Some(gone) = self.snapshots.remove(&id) else {
            violation(
                Oracle::History,
                format!("the masters delete snapshot {id}, which does not exist"),
            )
        };
        if gone.locked_until_ns > self.steady_ns {
            violation(
                Oracle::History,
                format!("the masters delete the snapshot {}, which is locked", gone.name),
            );
        }
        let is_alike = |it: &&Snapshot| (it.volume, it.period) == (gone.volume, gone.period);
        let newer = self.snapshots.range(id..).map(|(_, it)| it).filter(is_alike).count();
        let schedule = self.schedules.get(&gone.volume).copied().unwrap_or_default();
        let is_due = match gone.period {
            // The next changes count from the last snapshot that the store has.
            Period::Unspecified => gone.send.as_ref().is_some_and(|(store, is_sent)| {
                let mut later = self.snapshots.range(id..).filter_map(|(_, it)| it.send.as_ref());
                later.any(|it| it.0 == *store && (it.1 || !is_sent))
            }),
            Period::Automatic => {
                // A leader whose clock is behind takes more than one in a minute of the log's time.
                let is_second =
                    self.snapshots.values().filter(is_alike).any(|it| it.minute == gone.minute);
                is_second
                    || newer >= MINUTES_KEPT
                    || self.settings.get(&gone.volume) != Some(&pb::History::All)
                    || may_lack_room()
            }
            Period::Hourly => newer >= schedule.hourly as usize,
            Period::Daily => newer >= schedule.daily as usize,
            Period::Weekly => newer >= schedule.weekly as usize,
            Period::Monthly => newer >= schedule.monthly as usize,
        };
        if !is_due && !self.doomed.contains(&gone.name) {
            let name = gone.name;
            let period = gone.period;
            violation(
                Oracle::History,
                format!(
                    "the leader deletes the snapshot {name} of the kind {period:?}, which has only {newer} newer ones"
                ),
            );
        }
        stats::add("snapshots that the leader has thinned out", is_due.into());
    }

    /// O23: no name leaves the trash early. Its time must be over by the clocks, and by the marks
    /// that survive their jumps.
    fn expire(&mut self) {
        // Names that are dated ahead go first, once they are due.
        let ahead = self.trash.range(self.time_ns.max(self.last_removal_ns) + 1..).next();
        let ahead = ahead
            .filter(|(_, it)| it.is_emptied || self.marks - self.set_back_at > MARKS)
            .map(|it| *it.0);
        let Some(gone) =
            ahead.or(self.trash.keys().next().copied()).and_then(|key| self.trash.remove(&key))
        else {
            violation(Oracle::History, "the masters take more names out of the trash than it has")
        };
        let age = Duration::from_nanos(
            (self.time_ns - gone.time_ns).max(self.steady_ns - gone.steady_ns),
        );
        let marks = self.marks - gone.marks;
        if !gone.is_emptied && (age < self.trash_time || marks < MARKS) {
            let name = gone.name;
            let ino = gone.ino;
            let time = self.trash_time;
            violation(
                Oracle::History,
                format!(
                    "{name} (inode {ino}) leaves the trash after {age:?} and {marks} marks, but it must stay for {time:?} and {MARKS} marks"
                ),
            );
        }
        stats::add("names that have expired in the trash", (!gone.is_emptied).into());
    }

    /// O23: the trash gives way only if room is missing.
    pub(super) fn give_up(&mut self, times: &[u64]) {
        if !may_lack_room() {
            violation(
                Oracle::History,
                format!(
                    "{} names leave the trash for room, although no disk was full",
                    times.len()
                ),
            );
        }
        times.iter().for_each(|time| _ = self.trash.remove(time));
    }
}

/// Whether a disk has been full in this run.
pub fn may_lack_room() -> bool {
    stats::get(DamageKind::FullDisk.counter()) > 0
}
