//! Decodes keys and rows of the tables. A decoded key must be encoded to the same bytes again,
//! because the tables find and sort their rows by these bytes.

use mooseng_namespace::tables;
use mooseng_tables::{Key, Table};
use prost::Message;

/// Decodes a key and a row of one table.
fn check<T: Table>(key: &[u8], row: &[u8]) {
    if let Some(decoded) = T::Key::decode(key) {
        let mut again = Vec::new();
        decoded.encode(&mut again);
        assert_eq!(again, key, "{}: a decoded key is encoded to other bytes", T::NAME);
    }
    drop(T::Row::decode(row));
}

macro_rules! tables {
    ($($name:ident),* $(,)?) => {
        const TABLES: &[(u8, &str, fn(&[u8], &[u8]))] =
            &[$((tables::$name::ID, tables::$name::NAME, check::<tables::$name>)),*];
    };
}

tables!(
    Counters,
    Cluster,
    Inodes,
    Dentries,
    Cookies,
    Extents,
    Cuts,
    Xattrs,
    Orphans,
    Pins,
    SessionPins,
    Sessions,
    SessionNonces,
    Tombstones,
    Replies,
    ChunkRequests,
    Chunks,
    Refs,
    OpenChunks,
    ServerChunks,
    Degraded,
    Deletable,
    Deleting,
    PendingReplicas,
    Doomed,
    Servers,
    ServerUuids,
    Masters,
    MasterIncarnations,
    Classes,
    ClassNames,
    Garbage,
    Holes,
    Punching,
    Locks,
    SessionLocks,
    LockWaits,
    Authority,
    Gate,
    Parties,
    Exports,
    Volumes,
    RegionSettings,
    Events,
    Samples,
    Upkeep,
    Snapshots,
    Schedules,
    Purging,
    Past,
    Kept,
    Trash,
    Removals,
    Expiry,
    Accounts,
    Allowances,
    Sums,
    Unsummed,
    Links,
    Census,
    ChunkTotals,
    Digests,
    AccessKeys,
    Unready,
    Loans,
    Owners,
    OwnerAllowances,
    Uncounted,
    Feeds,
    FeedPages,
    Places,
    Unplaced,
    ServerSamples,
    PublicUrls,
    UrlNeighbours,
    PrivateKeys,
    PrivateKeyCounts,
);

/// The input has a byte that chooses the table, a byte with the length of the key, the key, and the
/// row.
pub(super) fn run(input: &[u8]) {
    let [which, key_len, rest @ ..] = input else { return };
    let (_, _, check) = TABLES[usize::from(*which) % TABLES.len()];
    let (key, row) = rest.split_at(usize::from(*key_len).min(rest.len()));
    check(key, row);
}

/// One row of each table that has any, from a state machine after some operations.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let machine = super::machine::base();
    let view = machine.db().view();
    let mut seeds: Vec<Vec<u8>> = Vec::new();
    for (raw, row) in view.rows().map(|row| row.expect("tables in memory")) {
        let Some(at) = TABLES.iter().position(|(id, ..)| *id == raw[0]) else { continue };
        if seeds.iter().all(|seed| usize::from(seed[0]) != at) {
            seeds.push([&[at as u8, raw.len() as u8 - 1], &raw[1..], &row[..]].concat());
        }
    }
    seeds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_is_decoded() {
        let known: Vec<(u8, &str)> = TABLES.iter().map(|(id, name, _)| (*id, *name)).collect();
        assert_eq!(known, tables::ALL);
    }
}
