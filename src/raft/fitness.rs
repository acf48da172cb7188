//! One notion of how well a master could lead (invariant L5). Masters send their [`pb::Fitness`]
//! with each answer to the leader, and to each other once a second. Elections, handovers, the
//! admission of operations and the health checks all go by it.

use super::contact::is_majority;
use super::core::Core;
use super::pace::{HUNG_SYNC, is_much_slower};
use super::types::Members;
use mooseng_core::guard;
use mooseng_core::ids::NodeId;
use mooseng_core::pb::{self, DiskRoom, TablesState};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_wal::Shortage;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::atomic::{self, AtomicBool};
use std::time::Duration;

/// What another master has said about itself counts for so long.
const KNOWN_FOR: Duration = Duration::from_secs(3);

/// A sync counts as stalled when it has taken so many times as long as those of other masters.
const STALLED_AFTER_SYNCS: u32 = 3;

/// The most important respect in which two masters differ. Each outweighs all later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aspect {
    /// Whether its tables are sound.
    Tables,
    /// Whether its large packets arrive.
    Packets,
    /// How many chunkservers and mounts reach it.
    Reach,
    /// Whether its disk has room.
    Room,
    /// Whether it can open files.
    Descriptors,
    /// How fast its disk syncs.
    Disk,
}

/// Whether `one` is better off than `other` ([`Ordering::Greater`]) or worse, and in what. `None`
/// if the two differ too little to prefer one.
pub fn compare(one: &pb::Fitness, other: &pb::Fitness) -> Option<(Ordering, Aspect)> {
    let by = |is_worse: fn(&pb::Fitness, &pb::Fitness) -> bool| {
        is_worse(other, one).cmp(&is_worse(one, other))
    };
    let aspects = [
        (by(|one, other| tables_rank(one) > tables_rank(other)), Aspect::Tables),
        (by(|one, _| one.drops_large_packets), Aspect::Packets),
        (by(is_reached_less), Aspect::Reach),
        (by(|one, _| one.room() != DiskRoom::Ample), Aspect::Room),
        (by(|one, _| one.lacks_descriptors), Aspect::Descriptors),
        (by(has_slower_disk), Aspect::Disk),
    ];
    aspects.into_iter().find(|(order, _)| order.is_ne())
}

fn tables_rank(fitness: &pb::Fitness) -> u8 {
    match fitness.tables() {
        TablesState::Sound => 0,
        TablesState::Disputed | TablesState::Damaged => 1,
        TablesState::Corrupt | TablesState::Halted | TablesState::Discarded => 2,
    }
}

/// Whether fewer processes reach `one` than `other`. Mounts come and go, so an eighth of them makes
/// no difference.
fn is_reached_less(one: &pb::Fitness, other: &pb::Fitness) -> bool {
    one.callers.is_some_and(|callers| callers.is_complete) && has_fewer_callers(one, other)
}

/// The same for a master that has just started, and may not have heard from all processes yet.
fn may_be_reached_less(one: &pb::Fitness, other: &pb::Fitness) -> bool {
    one.callers.is_some_and(|callers| callers.is_asked_by_all) && has_fewer_callers(one, other)
}

fn has_fewer_callers(one: &pb::Fitness, other: &pb::Fitness) -> bool {
    let (Some(one), Some(other)) = (one.callers, other.callers) else { return false };
    let has_fewer_mounts = |one: u32, other: u32| u64::from(one) * 8 < u64::from(other) * 7;
    let lacks = one.servers < other.servers || has_fewer_mounts(one.mounts, other.lasting_mounts);
    let gains = other.servers < one.servers || has_fewer_mounts(other.mounts, one.lasting_mounts);
    lacks && !gains
}

/// In what `other` is known to be better off than `own`. A lesser advantage does not count while `other`
/// may still turn out to be cut off, and a faster disk does not while it may be slowing down too.
fn advantage(other: &pb::Fitness, own: &pb::Fitness) -> Option<Aspect> {
    let (order, aspect) = compare(other, own)?;
    let is_doubtful = aspect > Aspect::Reach && may_be_reached_less(other, own);
    let is_fading = aspect == Aspect::Disk
        && !is_much_slower(sync_time(own), Duration::from_micros(other.next_sync_us));
    (order.is_gt() && !is_doubtful && !guard!(LEADER_YIELDS_TO_SLOWING_DISK, is_fading))
        .then_some(aspect)
}

/// Whether the syncs of `one` are much slower than those of `other`.
pub fn has_slower_disk(one: &pb::Fitness, other: &pb::Fitness) -> bool {
    is_much_slower(sync_time(one), sync_time(other))
}

fn sync_time(fitness: &pb::Fitness) -> Duration {
    Duration::from_micros(fitness.sync_us)
}

/// What this master knows about the fitness of the group.
#[derive(Default)]
pub struct Fitnesses {
    /// By master: when it last answered, and what it said. An older version says nothing.
    others: Mutex<BTreeMap<u64, (Mono, Option<pb::Fitness>)>>,
    /// Whether one of them was short of room. That spares most operations a look at the others.
    is_any_short: AtomicBool,
    callers: Mutex<pb::Callers>,
    refuses_connections: AtomicBool,
    rests_until: Mutex<Mono>,
}

impl Fitnesses {
    /// The master `node` has answered.
    pub fn note(&self, node: u64, fitness: Option<pb::Fitness>) {
        let now = seam::now();
        let mut others = self.others.lock();
        others.insert(node, (now, fitness));
        others.retain(|_, (at, _)| now.since(*at) < KNOWN_FOR);

        let mut all = others.values().filter_map(|(_, fitness)| fitness.as_ref());
        let is_any_short = all.any(|fitness| fitness.room() != DiskRoom::Ample);
        self.is_any_short.store(is_any_short, atomic::Ordering::Relaxed);
    }

    /// The outer `None` if the master is silent, the inner one if it is of an older version.
    fn answer_of(&self, node: u64) -> Option<Option<pb::Fitness>> {
        let (at, fitness) = *self.others.lock().get(&node)?;
        (seam::now().since(at) < KNOWN_FOR).then_some(fitness)
    }

    /// The fitness of another master, if it has told it lately.
    pub fn of(&self, node: u64) -> Option<pb::Fitness> {
        self.answer_of(node).flatten()
    }

    /// The usual time of a sync of another master; zero if it is not known.
    pub fn sync_time_of(&self, node: u64) -> Duration {
        self.of(node).as_ref().map_or(Duration::ZERO, sync_time)
    }

    /// The least time in which a majority without the master `own` gets through a sync, also on a bad
    /// day of its disks; `None` if no such majority answers.
    pub fn stall_time_without(&self, own: u64, members: &Members) -> Option<Duration> {
        let stall_time = |fitness: Option<pb::Fitness>| {
            let fitness = fitness.unwrap_or_default();
            let worst = Duration::from_micros(fitness.worst_sync_us);
            // A disk that has just stalled as long is no better than the leader's.
            let worst =
                if guard!(UNEVEN_SYNCS_DEPOSE_LEADER, true) { worst } else { Duration::ZERO };
            (sync_time(&fitness) * STALLED_AFTER_SYNCS).max(worst * 3 / 2)
        };
        let time = |id| self.answer_of(id).filter(|_| id != own).map(stall_time);
        let within = |limit| is_majority(members, |id| time(id).is_some_and(|time| time <= limit));
        members.voter_ids().filter_map(time).filter(|limit| within(*limit)).min()
    }
}

impl Core {
    /// The fitness of this master.
    pub fn fitness(&self) -> pb::Fitness {
        let shortage = self.log.with_wal(|wal| wal.shortage());
        let pace = &self.log.pace;
        // A sync that never ends has no time yet. In a shortage the log waits, and not the disk.
        let hung = pace.busy_for().filter(|time| *time >= HUNG_SYNC && shortage.is_none());
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        pb::Fitness {
            tables: self.shared.integrity.state().into(),
            room: self.space.room().into(),
            spare_bytes: self.space.spare_bytes(),
            sync_us: micros(hung.unwrap_or(pace.usual())),
            worst_sync_us: micros(pace.worst()),
            next_sync_us: micros(pace.expected()),
            lacks_descriptors: shortage == Some(Shortage::Descriptors)
                || self.peers.fitnesses.refuses_connections.load(atomic::Ordering::Relaxed),
            drops_large_packets: self.peers.reach.is_unfit(),
            callers: Some(*self.peers.fitnesses.callers.lock()),
            is_resting: seam::now() < *self.peers.fitnesses.rests_until.lock(),
        }
    }

    /// Records how many processes reach this master.
    pub fn set_callers(&self, callers: pb::Callers) {
        *self.peers.fitnesses.callers.lock() = callers;
    }

    /// Records whether this master lacks the descriptors for new connections.
    pub fn set_refuses_connections(&self, refuses: bool) {
        self.peers.fitnesses.refuses_connections.store(refuses, atomic::Ordering::Relaxed);
    }

    /// Records that this master has handed over because it was unfit, and rests until then.
    pub fn rest_until(&self, until: Mono) {
        *self.peers.fitnesses.rests_until.lock() = until;
    }

    /// The voters that are better off than this master, those with the weightiest reason first. One
    /// that rests was unfit a moment ago, so it comes after its equals.
    pub fn fitter_masters(&self) -> Vec<(Aspect, NodeId)> {
        let own = self.fitness();
        let better = |node: u64| {
            let other = self.peers.fitnesses.of(node)?;
            Some((advantage(&other, &own)?, other.is_resting, NodeId(node)))
        };
        let mut all = Vec::from_iter(self.other_voters().into_iter().filter_map(better));
        all.sort_unstable();
        all.into_iter().map(|(aspect, _, node)| (aspect, node)).collect()
    }

    /// Whether another voter is known to be better off than this master.
    pub fn is_fitter(&self, node: NodeId) -> bool {
        self.fitter_masters().iter().any(|(_, fitter)| *fitter == node)
    }

    /// The fitness of another master, if it has told it lately.
    pub fn fitness_of(&self, node: NodeId) -> Option<pb::Fitness> {
        self.peers.fitnesses.of(node.0)
    }

    /// Whether another master is known to be worse off than this one.
    pub(super) fn is_less_fit(&self, node: u64) -> bool {
        let order = self.peers.fitnesses.of(node).and_then(|it| compare(&it, &self.fitness()));
        order.is_some_and(|(order, _)| order.is_lt())
    }

    /// The room that operations can count on: that of this master, or of the roomiest quorum if
    /// that has less.
    pub fn room(&self) -> DiskRoom {
        let own = self.space.room();
        let fitnesses = &self.peers.fitnesses;
        if !guard!(FULL_FOLLOWERS_IGNORED, fitnesses.is_any_short.load(atomic::Ordering::Relaxed)) {
            return own;
        }

        let members = self.membership();
        let room_of = |id| Some(fitnesses.answer_of(id)?.unwrap_or_default().room());
        let has_quorum = |room: &DiskRoom| {
            is_majority(&members, |id| {
                id == self.node.0 || room_of(id).is_some_and(|it| it <= *room)
            })
        };
        let rooms = [DiskRoom::Ample, DiskRoom::Low, DiskRoom::Critical];
        rooms.into_iter().find(has_quorum).map_or(own, |room| room.max(own))
    }

    /// Whether only commands that free space should be proposed.
    pub fn space_is_low(&self) -> bool {
        self.room() != DiskRoom::Ample
    }

    /// Disk space that new commands can use before space is low, bytes.
    pub fn spare_disk_bytes(&self) -> u64 {
        let own = self.space.spare_bytes();
        let members = self.membership();
        let spare_of = |id| match self.peers.fitnesses.answer_of(id) {
            _ if id == self.node.0 => Some(own),
            answer => Some(answer?.map_or(u64::MAX, |fitness| fitness.spare_bytes)),
        };
        let has_quorum = |bytes: &u64| is_majority(&members, |id| spare_of(id) >= Some(*bytes));
        let of_quorum = members.voter_ids().filter_map(spare_of).filter(has_quorum).max();
        of_quorum.map_or(own, |bytes| bytes.min(own))
    }

    /// Tells how much of that space the clients rely on. This master allocates it in advance.
    pub fn promise_disk_bytes(&self, bytes: u64) {
        self.space.promise(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reached_by(servers: u32, mounts: u32) -> pb::Fitness {
        let callers = Some(pb::Callers {
            servers,
            mounts,
            lasting_mounts: mounts,
            is_complete: true,
            is_asked_by_all: true,
        });
        pb::Fitness { callers, sync_us: 1000, ..Default::default() }
    }

    #[test]
    fn small_differences_prefer_no_master() {
        let usual = reached_by(5, 100);
        assert_eq!(compare(&usual, &reached_by(5, 95)), None);
        assert_eq!(compare(&usual, &reached_by(6, 50)), None, "each reaches what the other lacks");
        assert_eq!(compare(&usual, &pb::Fitness { sync_us: 30_000, ..usual }), None);
        assert_eq!(
            compare(&usual, &pb::Fitness { callers: Some(Default::default()), ..usual }),
            None
        );
    }

    #[test]
    fn a_fast_disk_counts_only_when_its_master_is_known_to_be_reached() {
        let slow = pb::Fitness { sync_us: 200_000, ..reached_by(2, 2) };
        let starting = |servers, is_asked_by_all| {
            let callers =
                pb::Callers { servers, mounts: servers, is_asked_by_all, ..Default::default() };
            pb::Fitness { callers: Some(callers), ..reached_by(0, 0) }
        };

        assert_eq!(advantage(&starting(0, true), &slow), None);
        assert_eq!(advantage(&starting(2, true), &slow), Some(Aspect::Disk));
        assert_eq!(
            advantage(&starting(0, false), &slow),
            Some(Aspect::Disk),
            "none calls a follower"
        );
    }

    #[test]
    fn the_weightier_defect_decides() {
        let cut_off = reached_by(0, 0);
        let slow = pb::Fitness { sync_us: 200_000, ..reached_by(2, 2) };
        let full = pb::Fitness { room: DiskRoom::Low.into(), ..reached_by(2, 2) };
        let corrupt = pb::Fitness { tables: TablesState::Corrupt.into(), ..reached_by(2, 2) };
        let rising = [corrupt, cut_off, full, slow, reached_by(2, 2)];
        let aspects = [Aspect::Tables, Aspect::Reach, Aspect::Room, Aspect::Disk];

        for (place, (worse, aspect)) in rising.iter().zip(aspects).enumerate() {
            for better in &rising[place + 1..] {
                assert_eq!(compare(better, worse), Some((Ordering::Greater, aspect)));
                assert_eq!(compare(worse, better), Some((Ordering::Less, aspect)));
            }
        }
    }
}
