//! What deleting a snapshot would free.

use super::versions::{PAST, extent_of, split_key};
use crate::tables::{Kept, Past, Refs, Snapshots};
use crate::volumes::outwards;
use mooseng_core::ids::{ChunkId, InodeId};
use mooseng_core::pb::{self, extent::Source};
use mooseng_tables::{Read, TableError};
use std::collections::{BTreeMap, BTreeSet};

/// Most rows that one list reads.
const ROWS_MAX: usize = 500_000;

/// Gives each snapshot the bytes of files that only it has. Those for which too many rows would
/// have to be read get none.
pub fn snapshot_sizes(
    read: &impl Read,
    snapshots: &mut [pb::SnapshotRow],
) -> Result<(), TableError> {
    let mut rows_left = ROWS_MAX;
    let count = snapshots.len();
    for (nth, one) in snapshots.iter_mut().enumerate() {
        // A large snapshot leaves rows to those after it.
        let allowed = if nth + 1 == count { rows_left } else { rows_left / 2 };
        let mut budget = allowed;
        one.frees_bytes = own_bytes(read, one.id, &mut budget)?;
        rows_left -= allowed - budget;
    }
    Ok(())
}

fn own_bytes(read: &impl Read, id: u64, budget: &mut usize) -> Result<Option<u64>, TableError> {
    let mut spend = || budget.checked_sub(1).map(|left| *budget = left).is_some();
    // The serials of its own extents in each chunk.
    let mut chunks = BTreeMap::<u64, BTreeSet<u64>>::new();
    let mut bytes = 0;
    for row in read.range::<Kept>(&(id, 0), Some(&(id, u64::MAX))) {
        if !spend() {
            return Ok(None);
        }
        let key = row?.1.key.to_vec();
        let past = read.get::<Past>(&key)?.unwrap_or_default();
        let Some((_, extent)) = extent_of(&key, &past)? else { continue };
        match extent.source {
            _ if is_shown_by_other(read, id, &past, split_key(&key).1)? => {}
            Some(Source::Chunk(at)) => _ = chunks.entry(at.chunk).or_default().insert(past.serial),
            _ => bytes += extent.len,
        }
    }
    for (chunk, serials) in chunks {
        let key = |chunk| (ChunkId(chunk), 0, InodeId(0), 0);
        // The end and the number of the bytes that all references cover, and the same for those of
        // others.
        let mut covered = [(0, 0); 2];
        for row in read.range::<Refs>(&key(chunk), Some(&key(chunk + 1))) {
            if !spend() {
                return Ok(None);
            }
            let ((_, off, inode, serial), pb::RefRow { len, .. }) = row?;
            let is_own = inode == PAST && serials.contains(&serial);
            for (end, sum) in &mut covered[..if is_own { 1 } else { 2 }] {
                *sum += (off + len).saturating_sub(off.max(*end));
                *end = (off + len).max(*end);
            }
        }
        bytes += covered[0].1 - covered[1].1;
    }
    Ok(Some(bytes))
}

fn is_shown_by_other(
    read: &impl Read,
    id: u64,
    past: &pb::PastRow,
    until: u64,
) -> Result<bool, TableError> {
    for volume in outwards(read, past.volume)?.into_iter().chain([0]) {
        for row in
            read.range::<Snapshots>(&(volume, past.since + 1), Some(&(volume, until + 1))).take(2)
        {
            if row?.0.1 != id {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
