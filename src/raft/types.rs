//! The type parameters of openraft, and how its types are encoded on the wire and on disk.
//!
//! openraft counts log entries from 0. Everywhere else the first entry has index 1, so that 0 can
//! mean "none".

use super::machine::{Applier, SnapshotBody};
use super::runtime::Runtime;
use bytes::Bytes;
use mooseng_core::ids::{LogIndex, NodeId, Term, Uuid};
use mooseng_core::pb;
use openraft::entry::EntryPayload;
use openraft::impls::OneshotResponder;
use openraft::type_config::alias;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

openraft::declare_raft_types!(
    /// openraft's type parameters.
    pub Types:
        D = LogCommand,
        R = Vec<pb::Outcome>,
        NodeId = u64,
        Node = Master,
        Responder<T> = OneshotResponder<Self, T>,
        AsyncRuntime = Runtime,
);

pub type Raft = openraft::Raft<Types, Applier>;
pub type LogId = alias::LogIdOf<Types>;
pub type Vote = alias::VoteOf<Types>;
pub type Entry = alias::EntryOf<Types>;
pub type Membership = openraft::Membership<u64, Master>;
/// A membership, with the id of the log entry that set it.
pub type Members = alias::StoredMembershipOf<Types>;
pub type Snapshot = alias::SnapshotOf<Types, SnapshotBody>;
pub type SnapshotMeta = alias::SnapshotMetaOf<Types>;
type LeaderId = alias::LeaderIdOf<Types>;

/// A member of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Master {
    /// host:port of its listener.
    pub address: String,
    /// Incarnation of its data directory. The others refuse another incarnation under its id.
    pub incarnation: Uuid,
}

// The first byte of an encoded entry tells its kind. Part of the disk format and of the protocol.
const TAG_BLANK: u8 = 0;
const TAG_COMMAND: u8 = 1;
const TAG_MEMBERSHIP: u8 = 2;

/// A command of the log.
#[derive(Clone)]
pub struct LogCommand {
    /// The command as it is stored and sent: `TAG_COMMAND`, then the encoded message.
    pub tagged: Bytes,
    pub command: Arc<pb::Command>,
}

impl LogCommand {
    /// Encodes the command. The log and all calls to followers share these bytes.
    pub fn new(command: pb::Command) -> LogCommand {
        let mut tagged = Vec::with_capacity(1 + command.encoded_len());
        tagged.push(TAG_COMMAND);
        command.encode(&mut tagged).expect("a Vec takes any message");
        LogCommand { tagged: tagged.into(), command: Arc::new(command) }
    }
}

impl fmt::Debug for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} proposals, {} bytes", self.command.proposals.len(), self.tagged.len())
    }
}

/// The payload of an entry as it is stored and sent.
pub fn entry_bytes(payload: &EntryPayload<LogCommand, Membership>) -> Bytes {
    match payload {
        EntryPayload::Blank => Bytes::from_static(&[TAG_BLANK]),
        EntryPayload::Normal(command) => command.tagged.clone(),
        EntryPayload::Membership(membership) => {
            let mut out = vec![TAG_MEMBERSHIP];
            let message = membership_to_pb(membership, None);
            message.encode(&mut out).expect("a Vec takes any message");
            out.into()
        }
    }
}

/// The inverse of [`entry_bytes`].
pub fn entry_from_bytes(log_id: LogId, tagged: Bytes) -> Result<Entry, String> {
    let bad = |error: prost::DecodeError| format!("log entry {}: {error}", log_id.index + 1);
    let payload = match tagged.first() {
        Some(&TAG_BLANK) => EntryPayload::Blank,
        Some(&TAG_COMMAND) => {
            let command = Arc::new(pb::Command::decode(tagged.slice(1..)).map_err(bad)?);
            EntryPayload::Normal(LogCommand { tagged, command })
        }
        Some(&TAG_MEMBERSHIP) => {
            let message = pb::RaftMembership::decode(&tagged[1..]).map_err(bad)?;
            EntryPayload::Membership(membership_from_pb(&message)?.membership().clone())
        }
        _ => return Err(format!("log entry {}: unknown type", log_id.index + 1)),
    };
    Ok(Entry { log_id, payload })
}

pub fn vote_to_wal(vote: &Vote) -> mooseng_wal::Vote {
    let term = Term(vote.leader_id.term);
    let node = NodeId(vote.leader_id.node_id);
    mooseng_wal::Vote { term, node, committed: vote.committed }
}

pub fn vote_from_wal(vote: mooseng_wal::Vote) -> Vote {
    let leader_id = LeaderId { term: vote.term.0, node_id: vote.node.0 };
    Vote { leader_id, committed: vote.committed }
}

pub fn id_to_wal(id: &LogId) -> mooseng_wal::LogId {
    mooseng_wal::LogId {
        term: Term(id.leader_id.term),
        node: NodeId(id.leader_id.node_id),
        index: LogIndex(id.index + 1),
    }
}

pub fn id_from_wal(id: mooseng_wal::LogId) -> LogId {
    LogId::new(LeaderId { term: id.term.0, node_id: id.node.0 }, id.index.0.saturating_sub(1))
}

pub fn vote_to_pb(vote: &Vote) -> pb::RaftVote {
    pb::RaftVote {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

pub fn vote_from_pb(vote: &Option<pb::RaftVote>) -> Result<Vote, String> {
    let vote = vote.as_ref().ok_or("a vote is missing")?;
    let leader_id = LeaderId { term: vote.term, node_id: vote.node };
    Ok(Vote { leader_id, committed: vote.committed })
}

pub fn id_to_pb(id: &LogId) -> pb::RaftLogId {
    let leader = &id.leader_id;
    pb::RaftLogId { term: leader.term, node: leader.node_id, index: id.index + 1 }
}

pub fn id_from_pb(id: &pb::RaftLogId) -> Result<LogId, String> {
    let index = id.index.checked_sub(1).ok_or("a log id has index 0")?;
    Ok(LogId::new(LeaderId { term: id.term, node_id: id.node }, index))
}

pub fn opt_id_from_pb(id: &Option<pb::RaftLogId>) -> Result<Option<LogId>, String> {
    id.as_ref().map(id_from_pb).transpose()
}

fn membership_to_pb(membership: &Membership, log_id: Option<&LogId>) -> pb::RaftMembership {
    let configs = membership.get_joint_config().iter();
    let nodes = membership.nodes().map(|(id, master)| pb::RaftNode {
        id: *id,
        address: master.address.clone(),
        incarnation: master.incarnation.bytes(),
    });
    pb::RaftMembership {
        configs: configs
            .map(|voters| pb::RaftConfig { voters: voters.iter().copied().collect() })
            .collect(),
        nodes: nodes.collect(),
        log_id: log_id.map(id_to_pb),
    }
}

/// The membership for messages and checkpoints, with the id of the log entry that set it.
pub fn members_to_pb(members: &Members) -> pb::RaftMembership {
    membership_to_pb(members.membership(), members.log_id().as_ref())
}

pub fn membership_from_pb(message: &pb::RaftMembership) -> Result<Members, String> {
    let mut nodes = BTreeMap::new();
    for node in &message.nodes {
        let incarnation =
            Uuid::from_bytes(&node.incarnation).ok_or("a member's incarnation is malformed")?;
        nodes.insert(node.id, Master { address: node.address.clone(), incarnation });
    }
    let configs: Vec<BTreeSet<u64>> =
        message.configs.iter().map(|config| config.voters.iter().copied().collect()).collect();
    let membership = Membership::new(configs, nodes).map_err(|error| error.to_string())?;
    Ok(Members::new(opt_id_from_pb(&message.log_id)?, membership))
}
