//! Checks the rows that snapshots keep.

use super::{Tally, Verdict, all, chunks, each, hold};
use crate::history::{PAST, extent_of, split_key};
use crate::tables::{Counters, Kept, Past, Purging, Snapshots, Volumes};
use mooseng_core::ids::{ChunkId, InodeId};
use mooseng_core::pb::extent::Source;
use mooseng_tables::{Read, Table};
use std::collections::BTreeSet;

pub(super) fn check(read: &impl Read, tally: &mut Tally) -> Verdict {
    let snapshots = all::<Snapshots>(read)?;
    let counters = read.get::<Counters>(&0)?.unwrap_or_default();
    let mut keepers: BTreeSet<u64> =
        each::<Purging>(read)?.map(|row| row.map(|(id, _)| id)).collect::<Result<_, _>>()?;
    for (volume, id) in snapshots.keys() {
        let exists = *volume == 0 || read.contains::<Volumes>(&InodeId(*volume))?;
        hold!(
            exists && *id <= counters.newest_snapshot,
            "snapshot {id} is too new, or has no volume"
        );
        hold!(keepers.insert(*id), "snapshot {id} is deleted but still exists");
    }
    let mut bytes = 0_u64;
    for row in each::<Past>(read)? {
        let (key, past) = row?;
        let keeper = past.keeper;
        let until = split_key(&key).1;
        let is_shown = keepers.contains(&keeper) && past.since < keeper && keeper <= until;
        hold!(is_shown, "snapshot {keeper} keeps the row {key:?}, but does not show it");
        if let Some((inode, extent)) = extent_of(&key, &past)? {
            bytes = bytes.saturating_add(extent.len);
            if let Some(Source::Chunk(at)) = extent.source {
                let key = (ChunkId(at.chunk), at.off, PAST, past.serial);
                chunks::refers(read, tally, key, extent.len, (past.volume, counters.has_lent))?;
                tally.due(
                    chunks::PAST_EXTENT,
                    (past.serial, inode.get(), extent.file_off, until),
                    1,
                );
            }
        }
        tally.due(Kept::NAME, ((keeper, past.serial), &key[..]), 1);
    }
    each::<Kept>(read)?
        .try_for_each(|row| row.map(|(at, kept)| tally.stored(Kept::NAME, (at, &kept.key[..]))))?;
    let count = snapshots.len() as u64;
    let counted = counters.snapshots;
    hold!(counted == count, "snapshot count is {counted}, but found {count}");
    hold!(
        counters.past_bytes == bytes,
        "history byte count is {}, but found {bytes}",
        counters.past_bytes
    );
    Ok(())
}
