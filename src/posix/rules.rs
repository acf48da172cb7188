//! The number of the rules from which each change of `apply` holds. docs/internals/rules.md says how a group raises
//! its number.

/// From these rules on, each operation happens at the time that it carries, and mtime rises with every change of
/// content.
pub(crate) const RULES_TIMES: u32 = 1;
/// From these rules on, every change of a file's content removes its capabilities.
pub(crate) const RULES_CAPABILITIES: u32 = 1;
/// From these rules on, an inode that lost its last name and pin lingers until the leader purges it.
pub(crate) const RULES_LINGER: u32 = 1;
/// From these rules on, the masters keep locks.
pub const RULES_LOCKS: u32 = 1;
/// From these rules on, sessions hold inodes, and an operation that was answered early ends its session if it fails.
pub const RULES_LEASES: u32 = 1;
/// From these rules on, a cluster can have an identity, volumes and exports.
pub const RULES_ACCESS: u32 = 2;
/// From these rules on, a storage class can name regions.
pub const RULES_REGIONS: u32 = 2;
/// From these rules on, chunks can have copies in other regions, masters can be observers, regions have an order and
/// limits, and a master can begin a new epoch.
pub const RULES_COPIES: u32 = 3;
/// From these rules on, replicas move to another chunkserver with their disk.
pub const RULES_ADOPTION: u32 = 4;
/// From these rules on, the tables keep several addresses of a chunkserver or master.
pub const RULES_ADDRESSES: u32 = 4;
/// From these rules on, locks of flock do not exclude those of fcntl.
pub(crate) const RULES_LOCK_FAMILIES: u32 = 4;
/// From these rules on, an export that squashes root guards the inodes of uid 0 or gid 0 against every caller, and the
/// removal of an export revokes all keys that name it.
pub const RULES_GUARDS: u32 = 4;
/// From these rules on, the leader grants shares. They change no row, but each later leader must respect them.
pub const RULES_SHARES: u32 = 5;
/// From these rules on, only the holder of a file locks it, and may keep the locks itself.
pub const RULES_LOCAL_LOCKS: u32 = 5;
/// From these rules on, a commit can put its extents at the end of the file.
pub const RULES_APPENDS: u32 = 5;
/// From these rules on, the tables keep events, samples and times of maintenance, and a class can be removed.
pub const RULES_MONITOR: u32 = 6;

/// From these rules on, there are backups, the freeing of bytes can wait, and replicas of another history can count.
pub const RULES_UPKEEP: u32 = 7;

/// From these rules on, a file can be created without a name, references move to other chunks, and files and classes can
/// ask for conversion.
pub const RULES_MOVES: u32 = 8;

/// From these rules on, a new inode has a time of birth.
pub(crate) const RULES_BIRTH: u32 = 9;
/// From these rules on, a rename can leave a whiteout.
pub(crate) const RULES_WHITEOUTS: u32 = 9;

/// From these rules on, files can share bytes, and a range of a file can become a hole.
pub(crate) const RULES_CLONES: u32 = 10;

/// From these rules on, inodes can have ACLs, and a new cluster allows them.
pub const RULES_ACLS: u32 = 11;

/// From these rules on, there are snapshots.
pub const RULES_SNAPSHOTS: u32 = 12;

/// From these rules on, there are a trash and automatic snapshots.
pub const RULES_TRASH: u32 = 13;
/// From these rules on, volumes and directories know what they hold, and volumes can have quotas.
pub const RULES_QUOTAS: u32 = 13;

/// From these rules on, synced writes can go through the log, a client can rewrite ranges, and a larger file may have more
/// extents.
pub const RULES_REWRITES: u32 = 14;

/// From these rules on, a name in the trash records the closed directories of its path.
pub const RULES_CLOSED_PATHS: u32 = 15;
/// From these rules on, the owner of an inode can take its names out of the trash.
pub const RULES_DISCARD: u32 = 15;
/// From these rules on, extended attributes count in quotas, and the leader can take any name out of the trash.
pub const RULES_ROOM: u32 = 15;
