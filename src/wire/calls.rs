//! Every remote call: its number, name and message types. The numbers are part of the protocol.

use mooseng_core::pb;

/// One kind of remote call.
pub trait Call: Send + std::marker::Sync + 'static {
    /// Number on the wire.
    const METHOD: u16;
    /// Name for logs.
    const NAME: &'static str;
    /// Whether the call carries much data. Such calls have a second connection, so that short calls
    /// do not wait behind them.
    const BULK: bool;
    /// Message type of the request.
    type Request: prost::Message + Default;
    /// Message type of the reply.
    type Reply: prost::Message + Default;

    /// The length of the payload that a request asks for.
    fn reply_bytes(_request: &Self::Request) -> usize {
        0
    }
}

/// What the constants of a [`Call`] say, for code that has only the call's number.
struct Row {
    method: u16,
    name: &'static str,
    bulk: bool,
    /// Whether a frame has a CRC of its payload.
    payload_crc: bool,
}

macro_rules! calls {
    ($($(#[$doc:meta])* $method:literal $name:ident($request:ident) -> $reply:ident
        $(, bulk: $bulk:literal)? $(, own_crcs: $own:literal)? $(, asks_for: $len:expr)?;)*) => {
        $($(#[$doc])*
        pub struct $name;

        impl Call for $name {
            const METHOD: u16 = $method;
            const NAME: &'static str = stringify!($name);
            const BULK: bool = false $(|| $bulk)?;
            type Request = pb::$request;
            type Reply = pb::$reply;

            $(fn reply_bytes(request: &Self::Request) -> usize {
                let len: fn(&Self::Request) -> u64 = $len;
                len(request) as usize
            })?
        })*

        const ROWS: &[Row] = &[$(Row {
            method: $method,
            name: stringify!($name),
            bulk: false $(|| $bulk)?,
            payload_crc: !(false $(|| $own)?),
        }),*];
    };
}

calls! {
    /// Client to leader: open a session.
    1 OpenSession(OpenSessionRequest) -> OpenSessionReply;
    /// Client to leader: apply operations of a session, in order.
    2 SubmitBatch(Batch) -> BatchReply;
    /// Client to leader: answer linearizable reads. To a follower: answer them from a state of
    /// known age.
    3 Query(QueryRequest) -> QueryReply;
    /// Client to leader: keep the session alive.
    4 Keepalive(KeepaliveRequest) -> KeepaliveReply;
    /// Client to leader: end the session.
    5 CloseSession(CloseSessionRequest) -> CloseSessionReply;
    /// Client to leader: open a chunk to write into.
    6 OpenChunk(OpenChunkRequest) -> OpenChunkReply;
    /// Client to leader: these servers of a chunk have failed.
    7 ReportChunk(ReportChunkRequest) -> ReportChunkReply;
    /// Client to leader: keep the session alive, and wait for news.
    8 Watch(WatchRequest) -> WatchReply;
    /// Client to leader: have other sessions give back inodes that they hold.
    9 Recall(RecallRequest) -> RecallReply;
    /// Client to leader: wait until the other mounts know this session's changes.
    10 Settled(SettledRequest) -> SettledReply;
    /// Master to master: vote in an election.
    32 RaftVote(RaftVoteRequest) -> RaftVoteReply;
    /// Master to master: append log entries (in the payload).
    33 RaftAppend(RaftAppendRequest) -> RaftAppendReply;
    /// Master to master: take a part of a snapshot (in the payload).
    34 RaftSnapshot(RaftSnapshotRequest) -> RaftSnapshotReply, bulk: true;
    /// Any process to any master: who leads?
    35 Leader(LeaderRequest) -> LeaderReply;
    /// New master to leader: admit this master to the group and give it a node id.
    36 Join(JoinRequest) -> JoinReply;
    /// Follower to leader: carry out an administrator's call that reached the follower.
    37 Admin(AdminCall) -> AdminAnswer;
    /// Leader to a follower: stand for election.
    38 StandForElection(StandRequest) -> StandReply;
    /// Any process to any master: which root and which masters does the cluster have?
    39 Vouch(VouchRequest) -> VouchReply;
    /// Any process to any master: admit this key, or sign it anew.
    40 Enrol(EnrolRequest) -> EnrolReply;
    /// Master to master: whether it would vote for the caller.
    41 RaftPreVote(RaftVoteRequest) -> RaftVoteReply;
    /// Follower to leader: up to which index is the log committed?
    42 Committed(CommittedRequest) -> CommittedReply;
    /// Master to master: the caller is at these addresses now.
    43 Meet(MeetRequest) -> MeetReply;
    /// Client to leader: where are some chunkservers that are alive?
    44 Servers(EmptyRow) -> ServersReply;
    /// Master to master: its fitness and state hash, after it has carried out an order.
    45 Inspect(InspectRequest) -> InspectReply;
    /// Master to master: send a part of a copy of the tables (in the reply's payload).
    46 CopyTables(CopyTablesRequest) -> CopyTablesReply, bulk: true, asks_for: |it| it.len.into();
    /// Master or chunkserver to leader: may this daemon stop now?
    47 Depart(DepartRequest) -> DepartReply;
    /// Chunkserver to leader: register this server with its disks.
    64 Register(RegisterRequest) -> RegisterReply;
    /// Chunkserver to leader: this server is alive; the state of its disks.
    65 Heartbeat(HeartbeatRequest) -> HeartbeatReply;
    /// Chunkserver to leader: take a page of the list of its replicas.
    66 Report(ReportRequest) -> ReportReply;
    /// Chunkserver to leader: the digests of the replicas that this server should hold.
    67 Digests(DigestsRequest) -> DigestsReply;
    /// Client to chunkserver: append bytes (in the payload).
    80 Append(AppendRequest) -> AppendReply, bulk: true, own_crcs: true;
    /// Client to chunkserver: make appended bytes durable.
    81 Sync(SyncRequest) -> SyncReply;
    /// Client or chunkserver to chunkserver: read bytes (in the reply's payload).
    82 Read(ReadRequest) -> ReadReply, bulk: true, own_crcs: true, asks_for: pb::ReadRequest::bytes;
    /// Leader to chunkserver: cut a replica at its final length.
    83 Seal(SealRequest) -> SealReply;
    /// Leader to chunkserver: delete a replica by its id.
    84 Delete(DeleteRequest) -> DeleteReply;
    /// Leader to chunkserver: build a replica from others.
    85 Rebuild(RebuildRequest) -> RebuildReply;
    /// Leader to chunkserver: the state of these replicas.
    86 Stat(StatRequest) -> StatReply;
    /// Leader to chunkserver: free these ranges, to which no file refers.
    87 Punch(PunchRequest) -> PunchReply;
    /// Leader to chunkserver: copy ranges of chunks into an open one.
    88 CopyRuns(CopyRequest) -> CopyReply;
    /// Leader to chunkserver: add, remove or scrub a disk.
    89 ChangeDisk(ChangeDiskRequest) -> ChangeDiskReply;
}

fn row(method: u16) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.method == method)
}

/// The call's name; `None` if this version of the program does not know the call.
pub fn name(method: u16) -> Option<&'static str> {
    row(method).map(|row| row.name)
}

/// Whether chunkservers answer the call. Masters answer all others.
pub(super) fn is_for_chunkserver(method: u16) -> bool {
    method >= Append::METHOD
}

/// Whether the call travels on the connection for bulk data.
pub(super) fn is_bulk(method: u16) -> bool {
    row(method).is_some_and(|row| row.bulk)
}

/// Whether the call's frames have a CRC of their payload. Those with file data do not, because each
/// block of it has a CRC of its own.
pub(super) fn payload_crc(method: u16) -> bool {
    row(method).is_none_or(|row| row.payload_crc)
}

/// Whether the payloads of the call may be compressed between regions: those of log, snapshots and
/// copies.
pub(super) fn may_be_packed(method: u16, is_request: bool) -> bool {
    if is_request {
        [RaftAppend::METHOD, RaftSnapshot::METHOD].contains(&method)
    } else {
        method == Read::METHOD
    }
}

/// Every call's number and name, for tests and logs.
pub fn all() -> impl Iterator<Item = (u16, &'static str)> {
    ROWS.iter().map(|row| (row.method, row.name))
}
