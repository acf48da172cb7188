//! What the operations of the filesystem mean, for the masters that apply them and for the clients
//! that predict them.
//!
//! **Invariant:** nothing here knows a table.

pub mod acl;
mod describe;
pub mod effects;
pub mod feed;
pub mod locks;
pub mod notices;
pub mod objects;
pub mod owners;
pub mod rewrites;
pub mod rights;
mod rules;
pub mod trash;
pub mod xattrs;

pub use describe::{Accepted, Description, Privilege, Target, Touch, Touched, describe, touched};
pub use rules::*;

use crate::pb::{ChunkRange, Extent, extent::Source};

/// Most open chunks of a session. The client must seal one before it opens another (EBUSY).
pub const OPEN_CHUNKS_MAX: usize = 32;
/// How far the time of an operation may be ahead of its command's time, nanoseconds. The mount
/// takes the operation's time from the leader's time, which it advances by its own clock. The next
/// leader's clock may be behind.
pub const TIME_AHEAD_NS_MAX: i64 = 5_000_000_000;
/// A clock that is further behind a time than this was set back, nanoseconds. Nearer times never
/// run backwards (invariant B3).
pub const SET_BACK_NS: i64 = 120_000_000_000;
/// The extended attribute with a file's capabilities. Every change of the content or the owner
/// removes it.
pub const CAPABILITY: &[u8] = b"security.capability";
/// The name under which a directory shows its snapshots.
pub const SNAPSHOTS_DIR: &str = ".snapshots";
/// A second name of the same, which a real entry [`SNAPSHOTS_DIR`] does not hide. Only here can the
/// trash be purged.
pub const HISTORY_DIR: &str = ".mooseng-snapshots";
/// A third name, under which each snapshot is named after its time, as Samba wants it for previous
/// versions.
pub const BY_TIME_DIR: &str = ".snapshots-by-time";
/// All three names.
pub const PAST_DIRS: [&str; 3] = [SNAPSHOTS_DIR, HISTORY_DIR, BY_TIME_DIR];
/// The link count of that directory while it has no entries.
pub const NLINK_OF_EMPTY: u32 = 2;
/// With a time in nanoseconds since 1970: the extended attribute of that directory that names the
/// newest snapshot up to then.
pub const SNAPSHOT_BEFORE: &str = "mooseng.before.";
/// Root reads this extended attribute of a directory in a snapshot for a page of the inodes that have
/// changed since, as the message `ChangesResult`. The name goes on with the number of the directory at
/// the later time, and then with `.KEEPER.SERIAL` of the page.
pub const CHANGES_SINCE: &str = "mooseng.changes.";
/// The extended attribute with three numbers for an inode and all below it: their sizes, their
/// stored bytes, and their count.
pub const SUMS: &str = "mooseng.sums";
/// The first cookie of a directory entry; 1 and 2 are "." and "..".
pub const FIRST_COOKIE: u64 = 3;

/// With a uid: the directory into which a mount rescues the files of that user.
pub const RESCUE_DIR: &str = ".mooseng-rescued-";

/// The part of an extent that lies in `[from, to)`. The extent must overlap this range.
pub fn clip(extent: &Extent, from: u64, to: u64) -> Extent {
    let start = extent.file_off.max(from);
    let end = (extent.file_off + extent.len).min(to);
    let skip = start - extent.file_off;
    let len = end - start;
    let source = extent.source.as_ref().map(|source| match source {
        Source::Chunk(range) => Source::Chunk(ChunkRange { off: range.off + skip, ..*range }),
        Source::Inline(bytes) => {
            let skip = usize::try_from(skip).unwrap_or(usize::MAX).min(bytes.len());
            let keep = usize::try_from(len).unwrap_or(usize::MAX).min(bytes.len() - skip);
            Source::Inline(bytes.slice(skip..skip + keep))
        }
    });
    Extent { file_off: start, len, source }
}
