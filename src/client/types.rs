//! Parameters and results of the client's methods.

use bytes::Bytes;
use mooseng_core::ids::{InodeId, Uuid};
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// How to reach a cluster.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Addresses (`host:port`) of masters. One that answers is enough to find the others.
    pub masters: Vec<String>,
    /// The cluster that the masters must belong to; `None` accepts any.
    pub cluster: Option<Uuid>,
    /// Shown to administrators beside this mount's session.
    pub host: String,
    /// Bounds and times.
    pub limits: Arc<Limits>,
}

/// Why a client could not connect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The configuration names no master.
    #[error("no master address is configured")]
    NoMasters,
    /// No master opened a session before the deadline.
    #[error("none of the masters {masters} opened a session: {reason}")]
    Unreachable {
        /// The addresses that were tried.
        masters: String,
        /// The error of the last attempt.
        reason: String,
    },
    /// The masters belong to another cluster, or speak another protocol.
    #[error("the masters rejected this client: {0}")]
    Refused(String),
}

/// The number of an open file description. A client never uses a number twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Handle(pub u64);

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "h{}", self.0)
    }
}

/// A timestamp to set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetTime {
    /// The time at which the operation takes effect.
    Now,
    /// Nanoseconds since 1970.
    At(i64),
}

/// How one write is done, regardless of the flags that its handle was opened with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Manner {
    /// The data goes to the end of the file and not to the given offset.
    pub appends: bool,
    /// The write returns after its commit.
    pub synchronous: bool,
}

/// What setattr changes; `None` leaves a field alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetAttr {
    /// Permission bits, 0o7777.
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// New size, bytes. A larger one extends the file with zeros.
    pub size: Option<u64>,
    /// Time of last access.
    pub atime: Option<SetTime>,
    /// Time of last modification.
    pub mtime: Option<SetTime>,
    /// Clear setuid, and setgid if the group may execute.
    pub kill_priv: bool,
}

impl SetAttr {
    /// Whether this changes nothing.
    pub fn is_empty(&self) -> bool {
        *self == SetAttr::default()
    }
}

/// Data for the kernel's page cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pages {
    /// The bytes in order. They are fewer than requested only if the file ends there by the size
    /// that the kernel knows.
    pub pieces: Vec<Bytes>,
    /// Pages that the kernel must drop later.
    pub old: Option<OldPages>,
}

impl Pages {
    /// Number of bytes.
    pub fn bytes(&self) -> u64 {
        self.pieces.iter().map(|piece| piece.len() as u64).sum()
    }
}

/// Pages of the kernel's cache that may show bytes which a truncation has cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldPages {
    /// The file.
    pub inode: InodeId,
    /// Offset of the first such page.
    pub from: u64,
    /// How long to wait before the kernel is told to drop them. After this time no read returns
    /// cut-off bytes any more, so the kernel cannot cache them again.
    pub after: Duration,
}

/// Where [`with_umask`] keeps the bits that the umask takes.
pub(super) const UMASKED_SHIFT: u32 = 16;

/// The mode of a new inode, whose umask counts unless its directory has a default ACL.
pub fn with_umask(mode: u32, umask: u32) -> u32 {
    let taken = mode & umask & 0o777;
    (mode & 0o7777 & !taken) | (taken << UMASKED_SHIFT)
}

/// A regular file to create and open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewFile {
    /// Permission bits after umask, or the result of [`with_umask`].
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Linux open flags (`O_EXCL`, `O_APPEND`, access mode, ...).
    pub flags: i32,
}

/// A directory, FIFO, socket, device or empty regular file to create.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewNode {
    /// Its type.
    pub kind: pb::FileKind,
    /// Permission bits after umask, or the result of [`with_umask`].
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Device number of a device node.
    pub rdev: u32,
}

/// Counters of a client since it connected.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Stats {
    /// Operations that have ended, with or without an answer of the masters.
    pub operations: u64,
    /// Operations whose programs got the answer before the masters had applied them.
    pub answered_early: u64,
    /// Batches in which operations were sent.
    pub batches: u64,
    /// Query requests sent.
    pub queries: u64,
    /// Append calls answered, over all servers.
    pub appends: u64,
    /// Sync calls answered, over all servers.
    pub syncs: u64,
    /// Read calls answered.
    pub reads: u64,
    /// Bytes read from chunkservers.
    pub read_bytes: u64,
    /// Bytes appended to chunks, padding included. Copies and parity are not counted.
    pub written_bytes: u64,
    /// Calls to masters that were repeated.
    pub retries: u64,
    /// Chunks that the client gave up before they were full, mostly because a server had failed.
    pub chunks_lost: u64,
    /// Reads from chunkservers that met damaged replicas.
    pub corrupt_reads: u64,
    /// Bytes that the client computed from other shards, because their own shard could not be read.
    pub degraded_bytes: u64,
    /// Written bytes that are not committed yet.
    pub dirty_bytes: u64,
    /// Failed write-backs.
    pub failed_writebacks: u64,
    /// Written bytes that were lost while no program had the file open, so that no program got the
    /// error.
    pub lost_bytes: u64,
    /// Sessions opened, the first included.
    pub sessions: u64,
    /// Sessions that the masters ended while the client still used them.
    pub sessions_lost: u64,
    /// Inodes in the cache now.
    pub inodes_cached: u64,
    /// Most bytes of the cache on the local disk; 0 without one.
    pub cache_size: u64,
    /// Bytes read from that cache.
    pub cache_read_bytes: u64,
    /// Bytes that this cache did not store, because its disk was full, slow or failing.
    pub cache_dropped_bytes: u64,
}
