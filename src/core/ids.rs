//! A type for each kind of id and log position, so that the compiler notices if two kinds are mixed
//! up.

use std::fmt;

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident $prefix:literal;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// The raw number, for the wire and for keys.
            pub const fn get(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl From<u64> for $name {
            fn from(raw: u64) -> $name {
                $name(raw)
            }
        }

        impl From<$name> for u64 {
            fn from(id: $name) -> u64 {
                id.0
            }
        }
    )*};
}

ids! {
    /// An inode; 1 is the root directory. Never reused.
    InodeId "i";
    /// A chunk. Never reused.
    ChunkId "c";
    /// A chunkserver. The masters assign the number when it registers for the first time.
    ServerId "s";
    /// A master; also its node id in openraft. The group assigns the number when the master joins.
    NodeId "m";
    /// A client session. The masters assign the number when they open the session.
    SessionId "x";
    /// A position in the Raft log.
    LogIndex "#";
    /// A Raft term.
    Term "t";
    /// The number of an operation within its session, from 1.
    Seq "q";
    /// The log index of the command that created a replica.
    Generation "g";
    /// A client's own number for its sessions, 1 for the first. Unlike the [`SessionId`] it is
    /// known before the masters have opened the session.
    NthSession "n";
    /// A random number that names one start of a chunkserver.
    Incarnation "b";
}

/// The bits from this one on of a Raft term, of a roster's version and of a ticket key's number are
/// the cluster's epoch. So each of them is higher than all that masters of earlier epochs can reach
/// (invariant R4).
pub const EPOCH_SHIFT: u32 = 32;
/// The bits of an id from this one on are the cluster's epoch (invariant B4).
pub const ID_SHIFT: u32 = 40;

impl Term {
    /// The epoch of the cluster that this term belongs to (invariant R4).
    pub const fn epoch(self) -> u64 {
        self.0 >> EPOCH_SHIFT
    }
}

/// Names a replica among those of its chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaKey {
    /// The command that created the replica.
    pub generation: Generation,
    /// The shard that the replica holds; with copies, the number of the copy.
    pub shard: u32,
}

/// The root directory.
pub const ROOT: InodeId = InodeId(1);

impl InodeId {
    /// Marks the numbers that a mount gives to `.snapshots` and all below it. They stay below 2^53,
    /// because some programs keep inode numbers as floats. Bit 52 alone would also mark the ids of
    /// epoch 4,096, but no epoch gives 2^39 ids.
    pub const PAST_BITS: u64 = 1 << 52 | 1 << 39;
    /// The bits of the id that such a number keeps.
    pub const KEPT_IN_PAST: u64 = (1 << 31) - 1;

    /// Whether a mount has given this number to `.snapshots`, or to an inode below it. Mounts of
    /// version 0.3.0 set bit 63.
    pub fn is_past(self) -> bool {
        self.0 & (u64::MAX << 53 | InodeId::PAST_BITS) == InodeId::PAST_BITS || self.0 >> 63 == 1
    }
}

/// 16 random bytes that name a cluster, a chunkserver or a disk; they never change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uuid(pub [u8; 16]);

impl Uuid {
    /// From wire or disk bytes; `None` unless there are exactly 16.
    pub fn from_bytes(bytes: &[u8]) -> Option<Uuid> {
        bytes.try_into().ok().map(Uuid)
    }

    /// The 16 bytes, for messages.
    pub fn bytes(&self) -> bytes::Bytes {
        bytes::Bytes::copy_from_slice(&self.0)
    }

    /// From 32 hexadecimal digits; dashes are allowed.
    pub fn parse(text: &str) -> Option<Uuid> {
        let digits: Vec<u8> = text
            .bytes()
            .filter(|b| *b != b'-')
            .map(|b| (b as char).to_digit(16).map(|d| d as u8))
            .collect::<Option<_>>()?;
        let pairs: [u8; 32] = digits.try_into().ok()?;
        let mut out = [0; 16];
        for (byte, pair) in out.iter_mut().zip(pairs.chunks(2)) {
            *byte = pair[0] << 4 | pair[1];
        }
        Some(Uuid(out))
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
