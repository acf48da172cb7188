//! Which release has brought which feature of `apply`. No other code compares the number of the
//! rules with that of a release: it asks for a [`Feature`]. docs/internals/invariants.md says how a
//! group raises its number.

use crate::limits::RULES;

/// The rules of version 0.2.0. Those of version 0.1.0 are 0.
pub const RULES_0_2: u32 = 3;
/// The rules of version 0.3.0.
pub const RULES_0_3: u32 = 14;
/// The rules of version 0.4.0.
pub const RULES_0_4: u32 = 15;
/// The rules of version 0.5.0.
pub const RULES_0_5: u32 = 16;
/// The rules of version 0.6.0. Until they are active, programs store only what version 0.5.0 can
/// use (invariant V4).
pub const RULES_0_6: u32 = 17;
/// The rules of all releases, oldest first. Each release takes one number.
const RELEASED: [u32; 6] = [0, RULES_0_2, RULES_0_3, RULES_0_4, RULES_0_5, RULES_0_6];

const _: () = assert!(RELEASED[RELEASED.len() - 1] == RULES);

/// A part of `apply` that the masters of some release lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Each operation happens at the time that it carries, and mtime rises with every change of
    /// content.
    Times,
    /// Every change of a file's content removes its capabilities.
    Capabilities,
    /// An inode that lost its last name and pin lingers until the leader purges it.
    Lingering,
    /// The masters keep locks.
    Locks,
    /// Sessions hold inodes, and an operation that was answered early ends its session if it fails.
    Leases,
    /// A cluster can have an identity, volumes and exports.
    Access,
    /// Classes name regions, chunks have copies there, masters can be observers, and a master can
    /// begin an epoch.
    Regions,
    /// The tables keep several addresses of a chunkserver or master.
    Addresses,
    /// Locks of flock do not exclude those of fcntl.
    LockFamilies,
    /// Only the holder of a file locks it, and may keep the locks itself.
    LocalLocks,
    /// An export that squashes root guards root's inodes against every caller, and its removal
    /// revokes its keys.
    Guards,
    /// The leader grants shares. They change no row, but each later leader must respect them.
    Shares,
    /// A commit can put its extents at the end of the file.
    Appends,
    /// The tables keep events, samples and times of maintenance, and a class can be removed.
    Monitor,
    /// There are backups, the freeing of bytes can wait, and replicas of another server or history
    /// can count.
    Upkeep,
    /// Files can lack a name, references move to other chunks, and files and classes can ask for
    /// conversion.
    Moves,
    /// A new inode has a time of birth.
    Birth,
    /// A rename can leave a whiteout.
    Whiteouts,
    /// Files can share bytes, and a range of a file can become a hole.
    Clones,
    /// Inodes can have ACLs, and a new cluster allows them.
    Acls,
    /// There are snapshots and a trash.
    History,
    /// Volumes and directories know what they hold, and volumes can have quotas.
    Quotas,
    /// Synced writes can go through the log, a client can rewrite ranges, and a larger file may
    /// have more extents.
    Rewrites,
    /// A name in the trash records the closed directories of its path, and its owner can discard
    /// it.
    PrivateTrash,
    /// Extended attributes count in quotas, and the leader can take any name out of the trash.
    Room,
    /// Each change of an extended attribute or ACL raises ctime, even if the clocks are behind.
    RisingCtime,
    /// A commit of bytes in another class renews the file's request for conversion.
    LateConversion,
    /// The tables keep the totals of the chunks, and digests of each server's replicas.
    Digests,
    /// The row of a cookie names the inode and its kind.
    CookieTargets,
    /// A command gives the limit of moves its default again.
    DefaultMoveLimit,
    /// Classes name kinds of disk, the tables know each server's machine and lost labels, and
    /// repair can have a limit.
    Disks,
    /// The time of commands follows a clock that is set back, and delays count in steady time.
    Clocks,
    /// Files are objects with ETags, exports have keys of access, and snapshots can be listed by
    /// their times.
    Objects,
    /// The leader clones and removes whole volumes, and an export can manage those inside its own.
    WholeVolumes,
    /// Users and groups can have quotas.
    OwnerQuotas,
    /// A change of an object can have a deadline, and can replace only the description.
    ObjectDeadlines,
    /// Tokens can expire, a key can be one that only reads, and mounts may ask for the verdict.
    Invitations,
    /// The masters say what has changed between snapshots, an export can send them to a store, and a
    /// snapshot can be locked.
    Sending,
    /// Keys can have limits, buckets have settings, objects can expire, and each user who may write
    /// an object can upload it in parts.
    BucketSettings,
    /// A directory can have more subdirectories than a file has links.
    ManySubdirs,
    /// Volumes can have feeds, and the trash knows who has removed a name.
    Feeds,
    /// Volumes can have limits of their load, and the tables keep samples of each chunkserver.
    Rates,
    /// A volume knows its claim of Kubernetes, and a removed volume can come back from the trash.
    Claims,
    /// One operation changes a setting of S3, public URLs have an owner, and the masters decide
    /// whether an object expires.
    GuardedSettings,
    /// A new session can take the place of one whose client was only silent.
    Resumption,
    /// The masters know whether the scheduled jobs of a store have failed.
    JobReports,
    /// The first name of a nameless file can replace another file.
    ReplacingLinks,
    /// The tables keep the host names of masters and chunkservers.
    HostNames,
}

impl Feature {
    /// The rules of the first release that had the feature.
    pub const fn since(self) -> u32 {
        use Feature::*;
        match self {
            Times | Capabilities | Lingering | Locks | Leases | Access | Regions => RULES_0_2,
            Addresses | LockFamilies | LocalLocks | Guards | Shares | Appends | Monitor
            | Upkeep | Moves | Birth | Whiteouts | Clones | Acls | History | Quotas | Rewrites => {
                RULES_0_3
            }
            PrivateTrash | Room | RisingCtime | LateConversion | Digests | CookieTargets
            | DefaultMoveLimit | Disks | Clocks | Objects | WholeVolumes | OwnerQuotas => RULES_0_4,
            ObjectDeadlines | Invitations | Sending | BucketSettings | ManySubdirs | Feeds
            | Rates | Claims => RULES_0_5,
            GuardedSettings | Resumption | JobReports | ReplacingLinks | HostNames => RULES_0_6,
        }
    }

    /// Whether masters that follow these rules have the feature.
    pub const fn is_in(self, rules: u32) -> bool {
        rules >= self.since()
    }
}

/// Rules between those of two releases. This program would apply their commands in another way than
/// their writer did.
#[derive(Debug, thiserror::Error)]
#[error(
    "uses feature level {0}, which no release supports: open it with version 0.3.0, create a \
     metadata backup with that version, and restore the backup"
)]
pub struct UnreleasedRules(u32);

/// Refuses a number that lies between those of two releases.
pub fn vet_released(rules: u32) -> Result<(), UnreleasedRules> {
    if rules > RULES || RELEASED.contains(&rules) { Ok(()) } else { Err(UnreleasedRules(rules)) }
}
