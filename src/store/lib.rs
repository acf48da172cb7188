//! The chunk store on one disk: one file per replica, nothing else.
//!
//! ```text
//! superblock                 which cluster, server and disk this is
//! LOCK                       held by the live process
//! probe                      the progress of the scrub, and the number of errors
//! chunks/xx/<replica>.dat    4 KiB header | CRC table | data; xx is the low byte of the chunk id
//! chunks/xx/<replica>.build  a replica being built; renamed when it is whole, verified and durable
//! ```
//! Header, CRC table and data share one file so that **one** fdatasync makes an append durable:
//! bytes and their CRCs together. A separate file for the table would need two syncs, and a crash
//! between them would leave durable bytes without durable CRCs. The table has its full size from
//! the start (64 KiB for copies), so the data is contiguous in the file and aligned to 4 KiB.
//!
//! A replica grows only by appends at its current length, and the bytes below that length never
//! change (invariant A4). So the store needs no journal: after a crash it trusts everything up to
//! the length recorded in the header, checks the blocks beyond against their CRCs, and cuts the
//! file at the first block that does not match.
//!
//! [`Store`] is synchronous. [`Writer`] is the queue in front of it. It carries out waiting
//! requests in batches, and syncs each replica once for a whole batch.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

mod deleted;
mod format;
mod hang;
mod inspect;
mod list;
mod open;
mod probe;
mod punch;
mod read;
mod rebuild;
mod replica;
mod space;
mod superblock;
#[cfg(test)]
mod threads;
mod write;
mod writer;

pub use format::ReplicaId;
pub use inspect::{inspect, inspect_replica};
pub use list::{DiskList, MissingDisk};
pub use open::Store;
pub use read::Blocks;
pub use rebuild::Build;
pub use superblock::{
    Assembled, Claimed, DiskError, Unclaimed, adopt, assemble, assemble_claims, claim,
};
pub use write::Append;
pub use writer::{Admitted, Writer};

use mooseng_core::ids::Uuid;

/// Why the store refused a request. Each variant has its own refusal code on the wire.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The request is invalid, for example misaligned or too long.
    #[error("{0}")]
    Bad(String),
    /// This disk has no replica of that id.
    #[error("replica {0} not found")]
    NoSuchReplica(ReplicaId),
    /// An append at another offset than the end of the replica.
    #[error(
        "replica {id} is {length} bytes long{}, append at {offset} refused",
        if *.sealed { " and sealed" } else { "" }
    )]
    WrongOffset {
        /// The replica.
        id: ReplicaId,
        /// Offset of the append.
        offset: u64,
        /// Length of the replica.
        length: u64,
        /// Whether the replica is sealed.
        sealed: bool,
    },
    /// The replica is shorter than the request needs.
    #[error("replica {id} has {length} bytes, but {wanted} were requested")]
    NotDurable {
        /// The replica.
        id: ReplicaId,
        /// Its length.
        length: u64,
        /// The length that was asked for.
        wanted: u64,
    },
    /// Bytes do not match their CRC.
    #[error("{0}")]
    Corrupt(String),
    /// A write or a sync of this disk failed, so it is out of use until the chunkserver starts
    /// again.
    #[error("disk {0} has failed")]
    DiskFailed(String),
    /// Only the reserve is left on this disk.
    #[error("disk {0} is full")]
    NoSpace(String),
    /// The disk returned an error for a read.
    #[error("{0}")]
    Read(String),
    /// The disk's queue is full, the replica is being built, or the process has no free file
    /// descriptor. The caller tries again later.
    #[error("disk {0} is busy; try again")]
    Busy(String),
    /// The store is being closed.
    #[error("shutting down")]
    Closed,
}

/// The state of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The replica.
    pub id: ReplicaId,
    /// Bytes appended.
    pub length: u64,
    /// Bytes that survive a power loss.
    pub durable: u64,
    /// Nothing more is ever appended.
    pub sealed: bool,
    /// The replica counts as damaged: blocks cannot be read or do not match their CRCs, bytes are
    /// missing, or its whole disk is out of use.
    pub corrupt: bool,
    /// It counts so only because its disk takes no writes, and is a source of last resort.
    pub is_readable: bool,
}

/// The state of one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// The disk.
    pub disk: Uuid,
    /// Size of its file system, or of a quota that is nearly used up, bytes.
    pub total: u64,
    /// Bytes that appends may still take; 0 while the disk counts as failed.
    pub free: u64,
    /// Number of files that can still be made, if their number is limited.
    pub free_inodes: Option<u64>,
    /// A write or a sync failed, or the disk does not answer.
    pub failed: bool,
    /// Its quota is exhausted, and its filesystem needs space even to punch a hole.
    pub refuses_changes: bool,
    /// Number of replicas on it.
    pub replicas: u64,
}
