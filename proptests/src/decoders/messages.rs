//! Decodes all types of messages: of calls, of the log, and of records on disks. A decoded message
//! must stay the same when it is encoded and decoded again.

use super::bytes::{set_u32, u32_at};
use super::{split, with_first};
use mooseng_core::checksum::crc32c_parts;
use mooseng_core::codec::{HEADER_BYTES, decode_record, encode_record, kind};
use mooseng_core::pb;
use mooseng_wire::calls::{self, Call};
use mooseng_wire::frame::Kind;
use prost::Message;

/// Decodes a message. If that succeeds, encodes it and decodes it again.
fn check<M: Message + Default + PartialEq + std::fmt::Debug>(bytes: &[u8]) {
    let Ok(message) = M::decode(bytes) else { return };
    let again = message.encode_to_vec();
    assert_eq!(again.len(), message.encoded_len());
    assert!(M::decode(&again[..]).is_ok_and(|decoded| decoded == message), "{message:?}");
}

/// [`check`] for one type of message.
type Check = fn(&[u8]);

macro_rules! of_calls {
    ($($call:ident),* $(,)?) => {
        /// For each call: its number, and the checks of its request and reply.
        const CALLS: &[(u16, Check, Check)] = &[$((
            calls::$call::METHOD,
            check::<<calls::$call as Call>::Request>,
            check::<<calls::$call as Call>::Reply>,
        )),*];
    };
}

of_calls!(
    OpenSession,
    SubmitBatch,
    Query,
    Keepalive,
    CloseSession,
    OpenChunk,
    ReportChunk,
    Watch,
    Recall,
    Settled,
    RaftVote,
    RaftAppend,
    RaftSnapshot,
    Leader,
    Join,
    Admin,
    StandForElection,
    Vouch,
    Enrol,
    RaftPreVote,
    Committed,
    Meet,
    Servers,
    Inspect,
    CopyTables,
    Depart,
    Register,
    Heartbeat,
    Report,
    Digests,
    Append,
    Sync,
    Read,
    Seal,
    Delete,
    Rebuild,
    Stat,
    Punch,
    CopyRuns,
    ChangeDisk,
);

/// Messages that belong to no call: the first one of a connection, entries of the log, and records
/// on disks.
const OTHERS: &[Check] = &[
    check::<pb::Hello>,
    check::<pb::Command>,
    check::<pb::RaftMembership>,
    check::<pb::CheckpointMeta>,
    check::<pb::MasterSuperblock>,
    check::<pb::ChunkDiskSuperblock>,
    check::<pb::ReplicaHeader>,
    check::<pb::TableFileHead>,
    check::<pb::HighestTerm>,
];

/// The first byte of the input chooses the type of message, the rest is the encoded message.
pub(super) fn run(input: &[u8]) {
    let [which, message @ ..] = input else { return };
    let which = usize::from(*which) % (2 * CALLS.len() + OTHERS.len());
    let check = match CALLS.get(which / 2) {
        Some((_, request, _)) if which.is_multiple_of(2) => request,
        Some((_, _, reply)) => reply,
        None => &OTHERS[which - 2 * CALLS.len()],
    };
    check(message);
}

/// Checks the body of a frame: a message whose type follows from the frame's kind and method.
pub(super) fn of_frame(kind: Kind, method: u16, body: &[u8]) {
    let call = CALLS.iter().find(|(number, ..)| *number == method);
    match (kind, call) {
        (Kind::Request, Some((_, request, _))) => request(body),
        (Kind::Reply, Some((_, _, reply))) => reply(body),
        (Kind::Hello, _) => check::<pb::Hello>(body),
        _ => {}
    }
}

/// Some encoded requests with the numbers of their calls.
pub(super) fn requests() -> Vec<(u16, Vec<u8>)> {
    let replica = pb::ReplicaId { chunk: 3, r#gen: 7, shard: 1, data_shards: 4 };
    let replica = Some(replica);
    let append = pb::AppendRequest { replica, crcs: vec![1, 2], ..Default::default() };
    let vote = pb::RaftVote { term: 3, node: 2, committed: true };
    let id = pb::RaftLogId { term: 2, node: 1, index: 9 };
    let raft = pb::RaftAppendRequest {
        vote: Some(vote),
        prev: Some(id),
        heads: vec![pb::RaftEntryHead { log_id: Some(id), len: 20 }],
        from_incarnation: vec![1; 16].into(),
        ..Default::default()
    };
    let register = pb::RegisterRequest { labels: vec!["rack=r1".to_owned()], ..Default::default() };
    let states = vec![pb::ReplicaState { replica, length: 4096, ..Default::default() }; 2];
    vec![
        (calls::SubmitBatch::METHOD, batch().encode_to_vec()),
        (calls::Query::METHOD, super::machine::queries().encode_to_vec()),
        (calls::RaftAppend::METHOD, raft.encode_to_vec()),
        (calls::Register::METHOD, register.encode_to_vec()),
        (
            calls::Report::METHOD,
            pb::ReportRequest { server: 2, replicas: states, last: true, ..Default::default() }
                .encode_to_vec(),
        ),
        (calls::Append::METHOD, append.encode_to_vec()),
        (
            calls::Punch::METHOD,
            pb::PunchRequest { replica, term: 4, holes: vec![pb::Hole { from: 0, end: 4096 }] }
                .encode_to_vec(),
        ),
    ]
}

fn batch() -> pb::Batch {
    let create = pb::CreateOp { parent: 1, name: "a".into(), inode: 7, ..Default::default() };
    let extent = pb::Extent { file_off: 4096, ..Default::default() };
    let commit = pb::CommitOp { inode: 7, extents: vec![extent], ..Default::default() };
    let ops = [pb::op::Op::Create(create), pb::op::Op::Commit(commit)];
    let at_ns = 1 << 60;
    let op = |op| pb::Op { op: Some(op), at_ns, early: true, needed: true, ..Default::default() };
    let ops = ops.into_iter().map(op).collect();
    pb::Batch { session: 4, first_seq: 9, acked_seq: 8, ops, settles: false }
}

fn membership() -> pb::RaftMembership {
    let node = |id| pb::RaftNode {
        id,
        address: format!("master{id}:9420"),
        incarnation: vec![id as u8; 16].into(),
    };
    pb::RaftMembership {
        configs: vec![pb::RaftConfig { voters: vec![1, 2] }],
        nodes: vec![node(1), node(2), node(3)],
        log_id: Some(pb::RaftLogId { term: 1, node: 1, index: 5 }),
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let requests = requests().into_iter().map(|(method, message)| {
        let at = CALLS.iter().position(|(number, ..)| *number == method).expect("a call");
        [&[2 * at as u8], &message[..]].concat()
    });
    let meta = pb::CheckpointMeta {
        last_applied: Some(pb::RaftLogId { term: 1, node: 1, index: 9 }),
        membership: Some(membership()),
        state_hash: 77,
        ..Default::default()
    };
    let command = super::machine::commands().into_iter().last().unwrap_or_default();
    // Positions in `OTHERS`, and messages.
    let others = [
        (1, command.encode_to_vec()),
        (2, membership().encode_to_vec()),
        (3, meta.encode_to_vec()),
        (5, disk_superblock().encode_to_vec()),
    ];
    let others = others
        .into_iter()
        .map(|(at, message)| [&[(2 * CALLS.len() + at) as u8], &message[..]].concat());
    requests.chain(others).collect()
}

/// The superblock of a chunkserver with one disk.
pub(super) fn disk_superblock() -> pb::ChunkDiskSuperblock {
    let disk = bytes::Bytes::from(vec![2; 16]);
    pb::ChunkDiskSuperblock {
        uuid: vec![1; 16].into(),
        disks: vec![disk.clone()],
        disk,
        ..Default::default()
    }
}

/// For each kind of record on disks, the check of its message.
const RECORDS: &[(u16, Check)] = &[
    (kind::MASTER_SUPERBLOCK, check::<pb::MasterSuperblock>),
    (kind::CHUNK_DISK_SUPERBLOCK, check::<pb::ChunkDiskSuperblock>),
    (kind::REPLICA_HEADER, check::<pb::ReplicaHeader>),
    (kind::TABLE_FILE, check::<pb::TableFileHead>),
    (kind::HIGHEST_TERM, check::<pb::HighestTerm>),
];

/// The input is a list of records of one kind. Its first byte chooses the kind, and whether
/// checksums are corrected.
pub(super) fn run_records(input: &[u8]) {
    let (corrects, number, rest) = split(input);
    let (kind, check) = RECORDS[usize::from(number) % RECORDS.len()];
    let mut bytes = rest.to_vec();
    let mut at = 0;
    while at < bytes.len() {
        if corrects {
            correct_record(&mut bytes[at..]);
        }
        let Ok((body, used)) = decode_record(kind, &bytes[at..]) else { return };
        check(body);
        assert!(used >= HEADER_BYTES && at + used <= bytes.len());
        at += used;
    }
}

/// Corrects the checksum of the record at the beginning of these bytes.
pub(super) fn correct_record(bytes: &mut [u8]) {
    let Some(len) = u32_at(bytes, 8) else { return };
    let end = HEADER_BYTES.saturating_add(len);
    if bytes.starts_with(b"MNGr") && end <= bytes.len() {
        let crc = crc32c_parts(&[&bytes[..12], &bytes[HEADER_BYTES..end]]);
        set_u32(bytes, 12, crc);
    }
}

pub(super) fn record_seeds() -> Vec<Vec<u8>> {
    let master =
        pb::MasterSuperblock { cluster: vec![9; 16].into(), node: 2, ..Default::default() };
    let header = pb::ReplicaHeader { chunk: 1, r#gen: 7, data_shards: 1, ..Default::default() };
    let head = pb::TableFileHead { file_id: 5, block_bytes: 4096, group_blocks: 1020 };
    let bodies = [
        master.encode_to_vec(),
        disk_superblock().encode_to_vec(),
        header.encode_to_vec(),
        head.encode_to_vec(),
        pb::HighestTerm { term: 6 }.encode_to_vec(),
    ];
    let seed = |(number, body): (usize, Vec<u8>)| {
        let mut record = Vec::new();
        encode_record(RECORDS[number].0, &body, &mut record);
        with_first(number.is_multiple_of(2), number as u8, &record)
    };
    bodies.into_iter().enumerate().map(seed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_is_decoded() {
        let known: Vec<u16> = CALLS.iter().map(|(method, ..)| *method).collect();
        assert_eq!(known, calls::all().map(|(method, _)| method).collect::<Vec<_>>());
    }
}
