//! O13, persist before send: when a frame with a promise leaves a machine, the promised data is in
//! the durable image of that machine's disk, where it certainly survives a power loss at that
//! moment. Source: the frames between the machines, and the masters' disks.
//!
//! | frame | must be durable |
//! |---|---|
//! | reply to RaftVote that grants | the vote |
//! | reply to RaftAppend that accepts | every entry up to the last of the request |
//! | any reply to RaftAppend or RaftVote | the last entry the machine accepted, until a newer leader removes it |
//! | reply to SubmitBatch | the entry at which it took effect, on a majority of the voters |
//! | any of these replies of a master | a checkpoint that covers the purged part of its log; if it has discarded its tables, that part on a majority of other masters |
//! | reply to Append with sync, to Sync | the replica up to the length named (`persist_chunks`) |
//!
//! A machine that has lost its disk still counts as holding the entries that were on it, because it
//! belonged to the majorities that promised them. Later entries must be on its new disk.
//!
//! Rot and misdirected writes are no process's fault. So a machine whose disk has them is not
//! checked any more, and its disk counts as holding every entry. There are too few such disks to
//! make up a majority.
//!
//! Not checked: whether the durable data is also right; promises that do not leave as frames.

use crate::disk::SimDisk;
use crate::failure::{Oracle, violation};
use crate::stats;
use crate::world::frames::Watcher;
use crate::world::{Role, World};
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::mem_disk::MemDisk;
use mooseng_raft::TABLES;
use mooseng_tables::Db;
use mooseng_wal::{LogId, Recovered, Vote};
use mooseng_wire::calls::{RaftAppend, RaftVote, SubmitBatch};
use mooseng_wire::frame::Kind;
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call, Role as WireRole};
use prost::Message;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// The log position that each machine accepted last. Clones share their state.
#[derive(Clone, Default)]
pub struct Accepted(Arc<Mutex<BTreeMap<String, LogId>>>);

impl Accepted {
    fn all(&self) -> mooseng_core::seam::MutexGuard<'_, BTreeMap<String, LogId>> {
        self.0.lock()
    }

    /// From now on the machine has another disk and another number.
    pub fn forget(&self, node: &str) {
        self.all().remove(node);
    }

    /// The machine got a request with the entries that follow index `before`. A leader other than
    /// the one that the accepted entry came from may replace everything after `before`, and the
    /// accepted entry with it.
    fn asked(&self, node: &str, leader: (u64, u64), before: u64) {
        let mut all = self.all();
        let replaceable = all
            .get(node)
            .is_some_and(|id| (id.term.get(), id.node.get()) != leader && id.index.get() > before);
        if replaceable {
            all.remove(node);
        }
    }
}

/// The logs on disks that masters have lost, by machine. Clones share their state.
#[derive(Clone, Default)]
pub struct Lost(Arc<Mutex<BTreeMap<String, Recovered>>>);

impl Lost {
    /// The machine, which is off, is about to lose this disk.
    pub fn add(&self, node: &str, disk: &Arc<SimDisk>) {
        let log = log_of(node, disk);
        self.0.lock().insert(node.to_owned(), log);
    }

    fn held(&self, node: &str, index: u64, term: u64) -> bool {
        let lost = self.0.lock();
        lost.get(node).is_some_and(|log| holds_index(log, index, term))
    }
}

/// A machine's durable log, as the oracle last read it.
struct Read {
    disk: Weak<SimDisk>,
    /// The version of the disk's durable image.
    version: u64,
    log: Arc<Recovered>,
}

impl Read {
    /// Updates the log to this version of the disk by reading only the records that were appended
    /// since. `false` if anything else has changed on the disk: then the whole log must be read
    /// again.
    fn follow(&mut self, disk: &SimDisk, version: u64) -> bool {
        let mut read_appended = || {
            let path = self.log.newest_segment()?;
            let changed = disk.changed_since(self.version, &path)?;
            let log = Arc::get_mut(&mut self.log)?;
            let upto = |bytes: &[u8]| bytes.len().min(changed.end as usize);
            let appended = changed.is_empty() || changed.start >= log.end;
            Some(appended && disk.with_durable(&path, |bytes| log.follow(&bytes[..upto(bytes)]))?)
        };
        let same = self.version == version || read_appended() == Some(true);
        self.version = version;
        same
    }
}

/// Returns how many masters must hold an entry, from the leader's machine and the entry's log
/// index.
type Majority = Box<dyn Fn(&str, u64) -> usize + Send + Sync>;

/// The oracle. Watches all frames of a world.
pub struct Persist {
    world: Weak<World>,
    /// By receiving machine and request id: the log position that the machine promises if it
    /// accepts the request.
    appends: Mutex<BTreeMap<(String, u64), LogId>>,
    accepted: Accepted,
    lost: Lost,
    /// By machine: up to which index its log was purged when the oracle last checked its
    /// checkpoint.
    covered: Mutex<BTreeMap<String, u64>>,
    read: Mutex<BTreeMap<String, Read>>,
    majority: Majority,
}

impl Persist {
    /// `majority` takes the leader's machine and a log index, and returns how many voters are a
    /// majority there.
    pub fn new(
        world: &Arc<World>,
        majority: impl Fn(&str, u64) -> usize + Send + Sync + 'static,
    ) -> Persist {
        let world = Arc::downgrade(world);
        let (appends, accepted, lost, covered, read) = Default::default();
        Persist { world, appends, accepted, lost, covered, read, majority: Box::new(majority) }
    }

    /// The log position that each machine accepted last.
    pub fn accepted(&self) -> Accepted {
        self.accepted.clone()
    }

    /// The logs of lost disks. Add a disk here before it is taken away.
    pub fn lost(&self) -> Lost {
        self.lost.clone()
    }

    fn appends(&self) -> mooseng_core::seam::MutexGuard<'_, BTreeMap<(String, u64), LogId>> {
        self.appends.lock()
    }

    fn disk(&self, node: &str) -> Option<Arc<SimDisk>> {
        self.world.upgrade()?.disks(node).first().cloned()
    }

    /// The machine's durable log; `None` if its disk has rotten bytes or misdirected writes. Reads
    /// the log again when the disk's durable image has changed.
    fn log(&self, node: &str) -> Option<Arc<Recovered>> {
        let disk = self.disk(node).filter(|disk| !disk.has_silent_damage())?;
        let version = disk.durable_version();
        let mut read = self.read.lock();
        let of = Arc::downgrade(&disk);
        if let Some(last) = read.get_mut(node)
            && last.disk.ptr_eq(&of)
            && last.follow(&disk, version)
        {
            return Some(last.log.clone());
        }
        let log = Arc::new(log_of(node, &disk));
        self.check_purged(node, &disk, &log);
        read.insert(node.to_owned(), Read { disk: of, version, log: log.clone() });
        Some(log)
    }

    /// Checks that the durable checkpoint covers the purged part of the log.
    fn check_purged(&self, node: &str, disk: &SimDisk, log: &Recovered) {
        let Some(last) = log.purged else { return };
        let purged = last.index.get();
        let mut covered = self.covered.lock();
        if covered.get(node) == Some(&purged) {
            return;
        }
        stats::count("O13 purges checked");
        let checkpoint = checkpoint_of(node, disk);
        let has_discarded = disk.durable_read(TABLES).is_none();
        if checkpoint < purged && !(has_discarded && self.is_kept_by_others(node, last)) {
            violation(
                Oracle::DurableAcks,
                format!(
                    "{node} purged its log up to {purged}, but its durable checkpoint covers only \
                     {checkpoint}"
                ),
            );
        }
        covered.insert(node.to_owned(), purged);
    }

    /// Invariant C6: whether a majority without this machine has the entry `last` and the state before it.
    fn is_kept_by_others(&self, node: &str, last: LogId) -> bool {
        let (index, term) = (last.index.get(), last.term.get());
        let keeps = |name: &&String| {
            let Some(disk) = self.disk(name) else { return false };
            if disk.has_silent_damage() || self.lost.held(name, index, term) {
                return true;
            }
            let log = log_of(name, &disk);
            let checkpoint = checkpoint_of(name, &disk);
            let is_whole = log.purged.is_none_or(|purged| purged.index.get() <= checkpoint);
            checkpoint >= index || is_whole && holds_index(&log, index, term)
        };

        let masters = self.world.upgrade().map_or(Vec::new(), |world| world.names(Role::Master));
        let others = masters.iter().filter(|name| *name != node);
        others.filter(keeps).count() >= (self.majority)(node, index)
    }

    /// Whether the machine holds the entry durably, or held it on a disk that it has lost since.
    fn has(&self, node: &str, index: u64, term: u64) -> bool {
        let damaged = self.disk(node).is_some_and(|disk| disk.has_silent_damage());
        let now = |log: Arc<Recovered>| holds_index(&log, index, term);
        damaged || self.log(node).is_some_and(now) || self.lost.held(node, index, term)
    }

    /// Checks that the machine still holds the entry that it accepted last.
    fn keeps(&self, node: &str, log: &Recovered) {
        let Some(accepted) = self.accepted.all().get(node).copied() else { return };
        let installing = log.installing.is_some_and(|id| id.index >= accepted.index);
        // A newer leader may have replaced the entry before the reply that accepted it left the
        // machine.
        let id = |id: LogId| (id.term.get(), id.node.get());
        let replaced = log.last().is_some_and(|last| id(last) > id(accepted));
        if !holds(log, accepted) && !installing && !replaced {
            let last = log.last();
            violation(
                Oracle::DurableAcks,
                format!("{node} accepted {accepted:?}, but its durable log ends at {last:?}"),
            );
        }
    }

    fn vote_reply(&self, node: &str, frame: &FrameInfo<'_>) {
        let Ok(reply) = pb::RaftVoteReply::decode(frame.body) else { return };
        let Some(log) = self.log(node) else { return };
        self.keeps(node, &log);
        let (true, Some(vote)) = (reply.granted, reply.vote) else { return };
        let vote =
            Vote { term: vote.term.into(), node: vote.node.into(), committed: vote.committed };
        stats::count("O13 votes checked");
        if log.vote < Some(vote) {
            let durable = log.vote;
            violation(
                Oracle::DurableAcks,
                format!("{node} grants {vote:?}, but its durable vote is {durable:?}"),
            );
        }
    }

    fn append_request(&self, node: &str, frame: &FrameInfo<'_>) {
        let Ok(request) = pb::RaftAppendRequest::decode(frame.body) else { return };
        let last = request.heads.last().and_then(|head| head.log_id).or(request.prev);
        let key = (node.to_owned(), frame.request_id);
        if let Some(vote) = request.vote {
            let before = request.prev.as_ref().map_or(0, |id| id.index);
            self.accepted.asked(node, (vote.term, vote.node), before);
        }
        if let Some(last) = last {
            self.appends().insert(key, log_id(&last));
        }
    }

    fn append_reply(&self, node: &str, frame: &FrameInfo<'_>) {
        let promised = self.appends().remove(&(node.to_owned(), frame.request_id));
        let Ok(reply) = pb::RaftAppendReply::decode(frame.body) else { return };
        let Some(log) = self.log(node) else { return };
        self.keeps(node, &log);
        use pb::raft_append_reply::Result as R;
        let promised = match reply.result() {
            R::Success => promised,
            R::Partial => reply.matched.as_ref().map(log_id),
            _ => None,
        };
        let Some(promised) = promised else { return };
        stats::count("O13 appends checked");
        if !holds(&log, promised) {
            let last = log.last();
            violation(
                Oracle::DurableAcks,
                format!(
                    "{node} accepts entries up to {promised:?}, but its durable log ends at \
                     {last:?}"
                ),
            );
        }
        self.accepted.all().insert(node.to_owned(), promised);
    }

    fn batch_reply(&self, node: &str, frame: &FrameInfo<'_>) {
        let Ok(reply) = pb::BatchReply::decode(frame.body) else { return };
        let Some(world) = self.world.upgrade() else { return };
        if reply.index == 0 {
            return;
        }
        let have = |name: &&String| self.has(name, reply.index, reply.term);
        let masters = world.names(Role::Master);
        let have = masters.iter().filter(have).count();
        let need = (self.majority)(node, reply.index);
        stats::count("O13 commits checked");
        if have < need {
            violation(
                Oracle::DurableAcks,
                format!(
                    "{node} answers a batch from index {} of term {}, but only {have} masters \
                     hold that entry durably, a majority is {need}",
                    reply.index, reply.term
                ),
            );
        }
    }
}

/// The durable log on this disk.
fn log_of(node: &str, disk: &Arc<SimDisk>) -> Recovered {
    match mooseng_wal::inspect(disk.durable().as_ref()) {
        Ok(log) => log,
        Err(error) => violation(
            Oracle::DurableAcks,
            format!("a power loss now would corrupt the log of {node}: {error}"),
        ),
    }
}

/// The log index of the durable checkpoint; 0 if there is none. Opens a copy of the table file,
/// because opening tables writes to their file.
fn checkpoint_of(node: &str, disk: &SimDisk) -> u64 {
    let copy = MemDisk::default();
    if let Some(bytes) = disk.durable_read(TABLES) {
        copy.put(TABLES, bytes);
    }
    match Db::open(Arc::new(copy), TABLES, &Limits::tiny()) {
        Ok((_, meta)) => meta.and_then(|meta| meta.last_applied).map_or(0, |id| id.index),
        Err(error) => violation(
            Oracle::DurableAcks,
            format!("a power loss now would corrupt the tables of {node}: {error}"),
        ),
    }
}

fn log_id(id: &pb::RaftLogId) -> LogId {
    LogId { term: id.term.into(), node: id.node.into(), index: id.index.into() }
}

/// Whether the log has this entry, or had it before a purge.
fn holds(log: &Recovered, id: LogId) -> bool {
    log.purged.is_some_and(|purged| purged.index >= id.index) || log.id_at(id.index) == Some(id)
}

fn holds_index(log: &Recovered, index: u64, term: u64) -> bool {
    let found = log.id_at(index.into());
    log.purged.is_some_and(|purged| purged.index.get() >= index)
        || found.is_some_and(|id| id.term.get() == term)
}

impl Watcher for Persist {
    fn sent(&self, node: &str, frame: &FrameInfo<'_>) {
        if frame.kind != Kind::Reply {
            return;
        }
        match (frame.from.role, frame.method) {
            (WireRole::Master, RaftVote::METHOD) => self.vote_reply(node, frame),
            (WireRole::Master, RaftAppend::METHOD) => self.append_reply(node, frame),
            (WireRole::Master, SubmitBatch::METHOD) => self.batch_reply(node, frame),
            _ => {}
        }
    }

    fn received(&self, node: &str, frame: &FrameInfo<'_>) {
        if frame.kind == Kind::Request && frame.method == RaftAppend::METHOD {
            self.append_request(node, frame);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;
    use bytes::Bytes;
    use mooseng_wal::{Entry, Wal};

    fn id(term: u64, index: u64) -> LogId {
        LogId { term: term.into(), node: 1.into(), index: index.into() }
    }

    /// Carries out a random step; returns the term that follows.
    fn step(wal: &mut Wal, term: u64, rng: &mut Rng) -> u64 {
        let last = wal.last();
        let purged = wal.purged();
        let last = last.map_or(0, |id| id.index.get());
        let base = purged.map_or(0, |id| id.index.get());
        let done = match rng.below(12) {
            0 => {
                let node = 1.into();
                let vote = Vote { term: (term + 1).into(), node, committed: rng.chance(1, 2) };
                wal.save_vote(vote).expect("vote");
                return term + 1;
            }
            1 if last > base => wal.truncate((last - rng.below(last - base)).into()),
            2 if last > base => {
                let upto = last - rng.below(last - base);
                wal.purge(wal.id_at(upto.into()).expect("an entry"))
            }
            3 if last > 0 => wal.save_committed(wal.last().expect("an entry")),
            _ => {
                let payload = Bytes::from(vec![7; rng.below(3_000) as usize]);
                wal.append(&[Entry { id: id(term, last + 1), payload }])
            }
        };
        done.expect("a step");
        term
    }

    #[test]
    fn reading_appended_records_gives_the_whole_log() {
        let mut followed = 0;
        for seed in 0..20 {
            let mut rng = Rng::new(seed);
            let disk = SimDisk::new("d", crate::disk::DISK_BYTES, seed);
            let mut wal = Wal::open(disk.handle(1), &Limits::tiny()).expect("open");
            let read = || Read {
                disk: Arc::downgrade(&disk),
                version: disk.durable_version(),
                log: Arc::new(log_of("d", &disk)),
            };
            let mut last = read();
            let mut term = 1;
            for _ in 0..400 {
                term = step(&mut wal, term, &mut rng);
                if rng.chance(1, 2) {
                    wal.sync().expect("sync");
                }
                let now = read();
                if last.follow(&disk, now.version) {
                    followed += 1;
                    let contents = |read: &Read| {
                        let log = &read.log;
                        let ids: Vec<LogId> = log.entries.iter().map(|entry| entry.id).collect();
                        (log.vote, log.purged, log.installing, ids, log.last_sequence, log.end)
                    };
                    assert_eq!(contents(&last), contents(&now), "seed {seed}");
                } else {
                    last = now;
                }
            }
        }
        assert!(followed > 5_000, "followed {followed} times only");
    }
}
