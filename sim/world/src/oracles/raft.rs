//! O5: the invariants of Raft. Source: the frames between masters, the entries that they apply, and
//! their disks.
//!
//! - Election safety: only one node sends as a given leader (term and node).
//! - Log matching: an entry with a given id has one content and one predecessor, in all logs.
//! - Committed entries stay: all machines apply the same entry at an index, also after restarts.
//! - Leader completeness: a leader elected after an entry was applied anywhere sends no other entry
//!   at its index, and does not name another one there as a predecessor.
//! - Votes only rise: when a machine answers a request for its vote, the vote on its disk is not
//!   lower than any vote that was there before.
//!
//! The id of a leader consists of term and node, because in openraft a node with a higher number
//! can win an election in a term that already has a leader.
//!
//! Not checked: state that stays inside a machine; snapshots beyond their state hash (O4); that
//! commits wait for the disks of a majority (O13).

use super::Applies;
use crate::failure::{Oracle, violation};
use crate::stats;
use crate::world::World;
use crate::world::frames::Watcher;
use mooseng_core::checksum::crc32c;
use mooseng_core::pb;
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_raft::{Applied, Taken};
use mooseng_wal::Vote;
use mooseng_wire::calls::{RaftAppend, RaftVote};
use mooseng_wire::frame::Kind;
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call, Role};
use prost::Message;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// The id of a leader: term and node.
type Leader = (u64, u64);
/// The id of an entry: its index and the leader that made it.
type Id = (u64, Leader);

/// An entry as a leader sends it.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Entry {
    /// The entry's predecessor in the log; `None` if the frame does not name it.
    before: Option<Id>,
    crc: u32,
}

/// An entry that a machine has applied.
#[derive(Clone, Copy)]
struct Committed {
    leader: Leader,
    /// The checksum of its command; `None` for entries without one.
    crc: Option<u32>,
    /// The newest leader that had sent a frame when the entry was first applied.
    newest: Leader,
}

#[derive(Default)]
struct State {
    /// All entries sent.
    entries: BTreeMap<Id, Entry>,
    /// By log index: the entry applied there first.
    committed: BTreeMap<u64, Committed>,
    /// The newest leader that has sent a frame.
    newest: Leader,
    /// By machine: the highest vote seen on its disk.
    votes: BTreeMap<String, Vote>,
}

/// The oracle. Clones share their state.
#[derive(Clone)]
pub struct Raft(Weak<World>, Arc<Mutex<State>>);

fn leader_of(id: &pb::RaftLogId) -> Leader {
    (id.term, id.node)
}

fn id_of(id: &pb::RaftLogId) -> Id {
    (id.index, leader_of(id))
}

impl Raft {
    /// An oracle for the machines of a world.
    pub fn new(world: &Arc<World>) -> Raft {
        Raft(Arc::downgrade(world), Arc::default())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.1.lock()
    }

    /// The machine has become another member of the group. Votes of the former member do not bind
    /// it.
    pub fn forget(&self, node: &str) {
        self.state().votes.remove(node);
    }

    /// Checks the entries that a leader sends.
    fn append(&self, node: &str, frame: &FrameInfo<'_>) {
        let Ok(request) = pb::RaftAppendRequest::decode(frame.body) else { return };
        let Some(vote) = request.vote else { return };
        let leader = (vote.term, vote.node);
        if frame.from.node != vote.node || !vote.committed {
            let number = frame.from.node;
            violation(
                Oracle::RaftSafety,
                format!("{node} is master {number}, but sends as leader {vote:?}"),
            );
        }
        let mut state = self.state();
        state.newest = state.newest.max(leader);
        let mut before = request.prev.as_ref().map(id_of);
        if let Some(id) = before {
            state.fits(leader, id, node);
        }
        let payload = frame.payload.concat();
        let mut at = 0;
        for head in &request.heads {
            let Some(id) = head.log_id.as_ref().map(id_of) else { return };
            let bytes = payload.get(at..at + head.len as usize).unwrap_or_default();
            at += head.len as usize;
            stats::count("O5 entries checked");
            state.fits(leader, id, node);
            state.matches(id, Entry { before, crc: crc32c(bytes) }, node);
            before = Some(id);
        }
    }

    /// Checks the disk of a machine that answers a request for its vote.
    fn vote_reply(&self, node: &str) {
        let Some(world) = self.0.upgrade() else { return };
        let disks = world.disks(node);
        let Some(disk) = disks.first() else { return };
        // A corrupt log is not reported here, but by O13.
        let Ok(log) = mooseng_wal::inspect(disk.durable().as_ref()) else { return };
        let Some(vote) = log.vote else { return };
        stats::count("O5 votes checked");
        let mut state = self.state();
        let highest = state.votes.entry(node.to_owned()).or_insert(vote);
        if vote < *highest {
            violation(
                Oracle::RaftSafety,
                format!("the vote of {node} falls from {highest:?} to {vote:?}"),
            );
        }
        *highest = vote;
    }
}

impl State {
    /// Leader completeness: `id` is in the log of `leader`.
    fn fits(&self, leader: Leader, id: Id, node: &str) {
        let Some(committed) = self.committed.get(&id.0) else { return };
        if leader > committed.newest && id.1 != committed.leader {
            violation(
                Oracle::RaftSafety,
                format!(
                    "{node} leads as {leader:?} with an entry of leader {:?} at index {}, but an \
                     entry of {:?} was committed there before its election",
                    id.1, id.0, committed.leader
                ),
            );
        }
    }

    /// Log matching: the entry is the same as in earlier frames.
    fn matches(&mut self, id: Id, entry: Entry, node: &str) {
        let first = *self.entries.entry(id).or_insert(entry);
        // The leader names no predecessor to a follower whose log begins with this entry.
        let differs = first.before.zip(entry.before).is_some_and(|(a, b)| a != b);
        if first.crc != entry.crc || differs {
            violation(
                Oracle::RaftSafety,
                format!("{node} sends entry {id:?} as {entry:?}, before it was {first:?}"),
            );
        }
        if first.before.is_none() {
            self.entries.insert(id, entry);
        }
    }
}

impl Applies for Raft {
    fn applied(&self, node: &str, applied: &Applied<'_>) {
        let crc = match applied.what {
            Taken::Command(command, _) => Some(crc32c(&command.encode_to_vec())),
            Taken::Other => None,
            Taken::Snapshot => return,
        };
        let leader = (applied.term.get(), applied.leader.get());
        let mut state = self.state();
        let newest = state.newest;
        let now = Committed { leader, crc, newest };
        let index = applied.index.get();
        let first = *state.committed.entry(index).or_insert(now);
        if (first.leader, first.crc) != (leader, crc) {
            let before = first.leader;
            violation(
                Oracle::RaftSafety,
                format!(
                    "{node} applies an entry of leader {leader:?} at index {index}, but another \
                     master or an earlier process applied one of {before:?} there"
                ),
            );
        }
        stats::count("O5 entries applied");
    }
}

impl Watcher for Raft {
    fn sent(&self, node: &str, frame: &FrameInfo<'_>) {
        match (frame.from.role, frame.method, frame.kind) {
            (Role::Master, RaftAppend::METHOD, Kind::Request) => self.append(node, frame),
            (Role::Master, RaftVote::METHOD, Kind::Reply) => self.vote_reply(node),
            _ => {}
        }
    }
}
