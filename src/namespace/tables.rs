//! The tables of the state machine, with the key and the row of each. They hold everything that the
//! masters agree on. Indexes are tables too. Thanks to them, no command has to scan a whole table.

use mooseng_core::ids::{ChunkId, Generation, InodeId, NodeId, Seq, ServerId, SessionId};
use mooseng_core::pb;
use mooseng_tables::Table;

macro_rules! tables {
    ($($(#[doc = $doc:literal])* $name:ident = $id:literal: $key:ty => $row:ty;)*) => {
        $(
            $(#[doc = $doc])*
            pub struct $name;

            impl Table for $name {
                const ID: u8 = $id;
                const NAME: &'static str = stringify!($name);
                type Key = $key;
                type Row = $row;
            }
        )*

        /// Number and name of every table, for tools and tests.
        pub const ALL: &[(u8, &str)] = &[$(($id, stringify!($name))),*];

        /// What the table of this name holds, for the reports of a check.
        pub(crate) fn meaning(name: &str) -> Option<&'static str> {
            match name {
                $(stringify!($name) => Some(concat!($($doc),*).trim()),)*
                _ => None,
            }
        }
    };
}

tables! {
    /// One row, key 0: the next ids, the latest command's time, totals.
    Counters = 1: u64 => pb::CountersRow;
    /// One row, key 0: the cluster's identity and the bounds that `apply` obeys.
    Cluster = 2: u64 => pb::ClusterRow;
    /// Every inode that has a name, is pinned, or waits to be purged.
    Inodes = 3: InodeId => pb::InodeRow;
    /// (directory, name) -> inode.
    Dentries = 4: (InodeId, Vec<u8>) => pb::DentryRow;
    /// (directory, cookie) -> name and inode: the order in which a directory is read.
    Cookies = 5: (InodeId, u64) => pb::CookieRow;
    /// (inode, file offset) -> a piece of the file. Pieces of one inode never overlap.
    Extents = 6: (InodeId, u64) => pb::Extent;
    /// (inode, first byte) -> end: the cuts, truncated ranges whose extents no longer count and
    /// wait to be purged.
    Cuts = 7: (InodeId, u64) => pb::CutRow;
    /// (inode, name) -> value.
    Xattrs = 8: (InodeId, Vec<u8>) => pb::XattrRow;
    /// Inodes for which `PurgeInodeCmd` has rows to free: they have neither name nor pin, or they
    /// have cuts.
    Orphans = 9: InodeId => pb::EmptyRow;
    /// (inode, session): the session pins the inode, because its mount has it open.
    Pins = 10: (InodeId, SessionId) => pb::EmptyRow;
    /// The same pins, by session.
    SessionPins = 11: (SessionId, InodeId) => pb::EmptyRow;
    /// Sessions, ended ones as tombstones.
    Sessions = 12: SessionId => pb::SessionRow;
    /// The nonce of an OpenSession -> its session.
    SessionNonces = 13: u64 => pb::IdRow;
    /// Ended sessions without pins. The row in `Sessions` stays until the tombstone is deleted.
    Tombstones = 14: SessionId => pb::EmptyRow;
    /// (session, seq) -> the reply, until the client has acknowledged it.
    Replies = 15: (SessionId, Seq) => pb::ReplyRow;
    /// (session, the client's request number) -> the chunk that the request opened.
    ChunkRequests = 16: (SessionId, u64) => pb::IdRow;
    /// Chunks.
    Chunks = 17: ChunkId => pb::Chunk;
    /// (chunk, offset in it, inode, offset in the file) -> length: the reverse of `Extents`, and of
    /// those in `Past`.
    Refs = 18: (ChunkId, u64, InodeId, u64) => pb::RefRow;
    /// (session, chunk): open chunks by their writer.
    OpenChunks = 19: (SessionId, ChunkId) => pb::EmptyRow;
    /// (server, chunk): the server has a replica in the chunk's set.
    ServerChunks = 20: (ServerId, ChunkId) => pb::EmptyRow;
    /// Chunks whose set has fewer replicas than their layout asks for. A dead server's chunks are
    /// not added here, because declaring a server dead must not change a row for each of them;
    /// repair finds them in `ServerChunks`.
    Degraded = 21: ChunkId => pb::EmptyRow;
    /// Sealed chunks that no extent refers to.
    Deletable = 22: ChunkId => pb::EmptyRow;
    /// Chunks whose replicas are being deleted.
    Deleting = 23: ChunkId => pb::SinceRow;
    /// (chunk, generation) -> an unfinished repair replica.
    PendingReplicas = 24: (ChunkId, Generation) => pb::PendingReplicaRow;
    /// (server, chunk, generation) -> a replica that was taken out of its chunk's set and is to be
    /// deleted.
    Doomed = 25: (ServerId, ChunkId, Generation) => pb::PendingReplicaRow;
    /// Chunkservers.
    Servers = 26: ServerId => pb::ServerRow;
    /// A chunkserver's uuid -> its id. Removed servers stay in this table.
    ServerUuids = 27: Vec<u8> => pb::IdRow;
    /// Masters.
    Masters = 28: NodeId => pb::MasterRow;
    /// The random incarnation of a master's data directory -> its id.
    MasterIncarnations = 29: Vec<u8> => pb::IdRow;
    /// Storage classes; 0 is the default.
    Classes = 30: u64 => pb::StorageClass;
    /// A class's name -> its id.
    ClassNames = 31: Vec<u8> => pb::IdRow;
    /// Chunks with garbage: about how many of their bytes have lost their reference since the chunk
    /// got its last holes.
    Garbage = 32: ChunkId => pb::GarbageRow;
    /// Sealed chunks -> their holes, the ranges that no extent may refer to ever again.
    Holes = 33: ChunkId => pb::HolesRow;
    /// Chunks with holes that some of their servers may not have freed.
    Punching = 34: ChunkId => pb::SinceRow;
    /// (inode, number) -> a lock, or a request that waits for one. Requests are in the order in
    /// which they came.
    Locks = 35: (InodeId, u64) => pb::LockRow;
    /// (session, inode): the session has locks or requests there.
    SessionLocks = 36: (SessionId, InodeId) => pb::EmptyRow;
    /// (session, owner, number) -> the inode whose lock the owner waits for; `number` as in
    /// `Locks`.
    LockWaits = 37: (SessionId, u64, u64) => pb::IdRow;
    /// One row, key 0, once the cluster has an identity: its root, roster and tokens.
    Authority = 38: u64 => pb::AuthorityRow;
    /// One row, key 0, beside that of `Authority`: the ticket keys, and whether strangers are
    /// refused.
    Gate = 39: u64 => pb::GateRow;
    /// The fingerprint of each admitted key -> its role.
    Parties = 40: Vec<u8> => pb::PartyRow;
    /// Exports by their names.
    Exports = 41: Vec<u8> => pb::ExportRow;
    /// Volumes by their root directories.
    Volumes = 42: InodeId => pb::VolumeRow;
    /// One row, key 0, once an administrator has set one of them: the order of the regions, and
    /// their limits.
    RegionSettings = 43: u64 => pb::RegionsRow;
    /// The latest events by their numbers.
    Events = 44: u64 => pb::EventRow;
    /// Samples of space and load by the minute since 1970; older ones are thinned.
    Samples = 45: u64 => pb::SampleRow;
    /// One row, key 0, once anything in it is set: backups, the delay of freeing, and the speed of
    /// moves.
    Upkeep = 46: u64 => pb::UpkeepRow;
    /// (volume, id) -> a snapshot that is not deleted.
    Snapshots = 47: (u64, u64) => pb::SnapshotRow;
    /// Volume -> how many snapshots the leader takes of it.
    Schedules = 48: u64 => pb::ScheduleRow;
    /// Deleted snapshots that may still have rows in `Kept`.
    Purging = 49: u64 => pb::EmptyRow;
    /// (table, key, 0, the newest snapshot when the row went) -> a row that a snapshot shows.
    Past = 50: Vec<u8> => pb::PastRow;
    /// (snapshot, serial) -> a row of `Past` that this snapshot keeps. No newer one shows the row.
    Kept = 51: (u64, u64) => pb::KeptRow;
    /// (directory, time in nanoseconds) -> a name that was removed from it. No two names have the
    /// same time.
    Trash = 52: (InodeId, u64) => pb::TrashRow;
    /// The times in `Trash` -> their directories.
    Removals = 53: u64 => pb::IdRow;
    /// One row, key 0: which names leave the trash.
    Expiry = 54: u64 => pb::ExpiryRow;
    /// (volume, 0) -> what it uses and may use.
    Accounts = 55: (u64, u64) => pb::AccountRow;
    /// (session, volume) -> what the session may add although others fill the quota.
    Allowances = 56: (SessionId, u64) => pb::Amount;
    /// Directory -> what lies below it, as far as that was summed up.
    Sums = 57: InodeId => pb::SumRow;
    /// Directory -> changes that its row in `Sums`, and those above, still lack.
    Unsummed = 58: InodeId => pb::SumRow;
    /// (file, directory) -> how many names it has there, without the one by which it counts in a
    /// sum.
    Links = 59: (InodeId, InodeId) => pb::LinksRow;
    /// One row, key 0, while the names of an upgraded cluster are being counted.
    Census = 60: u64 => pb::CensusRow;
    /// One row, key 0: the numbers of chunks.
    ChunkTotals = 61: u64 => pb::ChunkTotalsRow;
    /// (level, server, range of chunk ids) -> the digest of the server's replicas there, unless it
    /// is 0.
    Digests = 62: (u64, ServerId, u64) => pb::DigestRow;
    /// The keys of access for S3, by their ids.
    AccessKeys = 63: Vec<u8> => pb::AccessKeyRow;
    /// The volumes whose stage is not READY.
    Unready = 64: InodeId => pb::EmptyRow;
    /// (chunk, volume) -> the references of that volume to a chunk of another one.
    Loans = 65: (ChunkId, u64) => pb::LoanRow;
    /// (volume, user or group) -> what that uses and may use there.
    Owners = 66: (u64, u64) => pb::OwnerRow;
    /// (session, volume, uid and gid) -> as in `Allowances`, for the inodes of one owner.
    OwnerAllowances = 67: (SessionId, u64, u64) => pb::Amount;
    /// The volumes whose older inodes do not all count for their owners yet.
    Uncounted = 68: u64 => pb::EmptyRow;
    /// Volume -> its feed, while that is on or has pages.
    Feeds = 69: u64 => pb::FeedRow;
    /// (volume, serial of the first change) -> some changes in its feed.
    FeedPages = 70: (u64, u64) => pb::FeedPage;
    /// (file, directory, cookie): a name of the file besides that in its row.
    Places = 71: (InodeId, InodeId, u64) => pb::EmptyRow;
    /// One row, key 0, while the names from before the first feed get their places.
    Unplaced = 72: u64 => pb::CensusRow;
    /// (minute since 1970, chunkserver) -> its space and traffic, for a day.
    ServerSamples = 73: (u64, ServerId) => pb::SampleRow;
    /// (root of an export, bucket) -> the log index of its claim on the bucket's public URLs.
    PublicUrls = 74: (InodeId, Vec<u8>) => pb::IdRow;
    /// Root of an export -> the volumes with which it shares the names of public buckets.
    UrlNeighbours = 75: InodeId => pb::UrlNeighboursRow;
    /// (bucket, key): an S3 client has made the key private.
    PrivateKeys = 76: (InodeId, Vec<u8>) => pb::EmptyRow;
    /// Bucket -> the number of its rows in `PrivateKeys`, unless that is 0.
    PrivateKeyCounts = 77: InodeId => pb::PrivateKeysRow;
}
