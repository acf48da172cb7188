//! Verifies every invariant of the state machine. It reads all rows, so it is for tests,
//! simulations and tools. Only the numbers of directories, and the rows about sessions, locks and
//! servers, stay in memory.

mod chunks;
mod feeds;
mod files;
mod history;
mod leases;
mod locks;
mod sessions;
mod tally;
mod tree;
mod usage;

use mooseng_core::pb::IdRow;
use mooseng_tables::{Read, Scan, Table, TableError, View};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::Hash;
use tally::Tally;

/// An invariant that does not hold.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub String);

impl From<TableError> for Violation {
    fn from(error: TableError) -> Violation {
        Violation(error.to_string())
    }
}

/// Most violations that [`violations`] lists.
pub const VIOLATIONS_MAX: usize = 1000;

type Verdict = Result<(), Violation>;

/// Returns a violation unless the condition holds.
macro_rules! hold {
    ($cond:expr, $($message:tt)*) => {
        if !$cond {
            return Err($crate::Violation(format!($($message)*)));
        }
    };
}
use hold;

/// The first of the [`violations`].
pub fn check(read: &impl Read) -> Result<(), Violation> {
    violations(read.levels()).into_iter().next().map_or(Ok(()), Err)
}

/// Checks over all rows:
///
/// - Names: every entry names an inode of the same kind and has exactly one row in `Cookies`. Link
///   counts, entry counts and parents agree with the entries. Every directory is reachable from the
///   root.
/// - Files: extents do not overlap, and lie within the size or under a cut. The counts in the
///   inode's row agree with its extents, cuts and xattrs. The orphans are exactly the inodes that a
///   purge has to free.
/// - Chunks: every extent lies within its chunk's committed length, and the reverse index agrees
///   with the extents. The indexes by server and session, and the lists of degraded, deletable and
///   deleting chunks, agree with the chunks. The replicas of a chunk are different shards on
///   different servers.
/// - Sessions: both indexes of pins agree with each other and with the inodes. Exactly the
///   unacknowledged replies are kept. Ranges of inode ids do not overlap. Ended sessions have
///   neither replies nor inode ids nor open chunks.
/// - Locks: no two locks exclude each other. Each waiting request has something to wait for. Locks
///   and requests belong to an inode that is not gone, and to a session that has no tombstone.
///   Their indexes agree with them.
/// - Leases: inodes are held only by sessions whose clients know leases.
/// - Volumes: an inode is in the volume of its directories or is the root of one inside it, and its
///   bytes are in chunks of its volume. Each open session has the present grant of its export.
/// - History: each past row is kept by one snapshot that shows it, and each past extent has its
///   reference.
/// - Feeds: the pages follow each other without holes, and the places are those of the names.
/// - Totals, the accounts of volumes and the sums of directories agree with the rows. So do the
///   names in the trash.
pub fn violations(read: &View) -> Vec<Violation> {
    let mut tally = Tally::new();
    pass(read, &mut tally);
    if tally.begin_naming() {
        pass(read, &mut tally);
    }
    tally.finish()
}

fn pass(read: &impl Read, tally: &mut Tally) {
    for part in [
        tree::check,
        files::check,
        history::check,
        usage::check,
        feeds::check,
        chunks::check,
        sessions::check,
        locks::check,
    ] {
        let verdict = part(read, tally);
        tally.note(verdict);
    }
    tally.note(leases::check(read));
}

/// The rows of a table, one at a time.
fn each<T: Table>(read: &impl Read) -> Result<Scan<'_, T>, Violation> {
    Ok(read.range::<T>(&first_key::<T>()?, None))
}

/// All rows of a table that does not grow with the number of files.
fn all<T: Table<Key: Ord>>(read: &impl Read) -> Result<BTreeMap<T::Key, T::Row>, Violation> {
    let mut all = BTreeMap::new();
    each::<T>(read)?.try_for_each(|row| row.map(|(key, row)| _ = all.insert(key, row)))?;
    Ok(all)
}

/// The smallest key of a table: the shortest run of zero bytes that decodes to a key.
fn first_key<T: Table>() -> Result<T::Key, Violation> {
    use mooseng_tables::Key;
    (0..=40)
        .find_map(|len| T::Key::decode(&vec![0; len]))
        .ok_or_else(|| Violation(format!("table {} has no smallest key", T::NAME)))
}

/// Counts the keys of an index as stored.
fn index<T: Table<Key: Hash + Debug>>(read: &impl Read, tally: &mut Tally) -> Verdict {
    Ok(each::<T>(read)?.try_for_each(|row| row.map(|(key, _)| tally.stored(T::NAME, key)))?)
}

/// Counts the keys of an index as stored, each with the id that it leads to.
fn id_index<T: Table<Key: Hash + Debug, Row = IdRow>>(
    read: &impl Read,
    tally: &mut Tally,
) -> Verdict {
    Ok(each::<T>(read)?
        .try_for_each(|row| row.map(|(key, row)| tally.stored(T::NAME, (key, row.id))))?)
}
