//! Checks chunks, their replicas and the indexes over them.

use super::{Tally, Verdict, all, each, hold, id_index, index};
use crate::chunks::is_degraded;
use crate::chunks::totals::Counts;
use crate::holes::hole_unit;
use crate::tables::{
    ChunkTotals, Chunks, ClassNames, Classes, Counters, Degraded, Deletable, Deleting, Digests,
    Doomed, Garbage, Holes, Loans, OpenChunks, PendingReplicas, Punching, Refs, ServerChunks,
    ServerUuids, Servers,
};
use mooseng_core::ids::{ChunkId, Generation, ServerId, SessionId};
use mooseng_core::pb::{
    Chunk, ChunkState, ChunkTotalsRow, Hole, PendingReplicaRow, Replica, ServerRow,
};
use mooseng_tables::{Read, Table};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const REFERENCE: &str =
    "references ((chunk, offset, inode, file offset), length, volume)";
pub(super) const PAST_EXTENT: &str = "references to the past extent";
const BORROWED: &str = "the references to another volume's chunk that `Loans` counts for \
    (chunk, borrowing volume)";

type AllServers = BTreeMap<ServerId, ServerRow>;

pub(super) fn check(read: &impl Read, tally: &mut Tally) -> Verdict {
    let servers = all::<Servers>(read)?;
    let next = read.get::<Counters>(&0)?.unwrap_or_default().next_id;
    for row in each::<Chunks>(read)? {
        let (id, chunk) = row?;
        tally.note(replicas(id, &chunk).and_then(|()| sites(&chunk, &servers, next)));
        indexes(read, tally, &chunk)?;
    }
    index::<OpenChunks>(read, tally)?;
    index::<ServerChunks>(read, tally)?;
    index::<Degraded>(read, tally)?;
    index::<Deletable>(read, tally)?;
    index::<Deleting>(read, tally)?;
    totals(read, tally)?;
    references(read, tally)?;
    rows::<Holes>(read, tally, |id, row| holes(id, &chunk(read, id)?, &row.holes))?;
    rows::<Punching>(read, tally, |id, _| {
        hold!(read.contains::<Holes>(&id)?, "{id} is in `Punching` but has no holes");
        Ok(())
    })?;
    rows::<Garbage>(read, tally, |id, _| {
        let state = chunk(read, id)?.state();
        hold!(is_in_use(state), "{id} has garbage but is {state:?}");
        Ok(())
    })?;
    rows::<PendingReplicas>(read, tally, |key, row| unfinished(read, key, &row))?;
    rows::<Doomed>(read, tally, |key, row| doomed(read, &servers, key, &row))?;
    servers.values().for_each(|row| tally.due(ServerUuids::NAME, (row.uuid.to_vec(), row.id), 1));
    for row in each::<ServerUuids>(read)? {
        let (uuid, row) = row?;
        // The uuids of removed servers stay, without a row in `Servers`.
        if servers.contains_key(&ServerId(row.id)) {
            tally.stored(ServerUuids::NAME, (uuid, row.id));
        }
    }
    for row in each::<Classes>(read)? {
        let class = row?.1;
        // A removed class keeps its row, without a name.
        let is_named = !class.name.is_empty();
        tally.due(
            ClassNames::NAME,
            (class.name.into_bytes(), u64::from(class.id)),
            is_named.into(),
        );
    }
    id_index::<ClassNames>(read, tally)
}

/// The totals and the digests are those of the chunks that were counted.
fn totals(read: &impl Read, tally: &mut Tally) -> Verdict {
    let stored = read.get::<ChunkTotals>(&0)?.unwrap_or_default();
    hold!(stored.range_bits < u64::BITS / 2, "digests have ranges of {} bits", stored.range_bits);
    let mut due =
        Counts::of(ChunkTotalsRow { chunks: 0, deleting: 0, deleting_bytes: 0, ..stored });
    for row in read.range::<Chunks>(&ChunkId(0), Some(&ChunkId(stored.counted_below))) {
        due.add(&row?.1, 1);
        std::mem::take(&mut due.digests)
            .iter()
            .for_each(|(key, sum)| tally.due(Digests::NAME, key, *sum));
    }
    for row in each::<Digests>(read)? {
        let (key, row) = row?;
        tally.due(Digests::NAME, key, row.sum.wrapping_neg());
    }
    let wrong = || super::Violation(format!("{stored:?} should be {:?}", due.totals));
    tally.note((due.totals == stored).then_some(()).ok_or_else(wrong));
    Ok(())
}

/// The chunk's row; one without a state if there is none.
fn chunk(read: &impl Read, id: ChunkId) -> Result<Chunk, super::Violation> {
    Ok(read.get::<Chunks>(&id)?.unwrap_or_default())
}

fn is_in_use(state: ChunkState) -> bool {
    matches!(state, ChunkState::Open | ChunkState::Sealed)
}

/// Checks each row of a table by itself.
fn rows<T: Table>(
    read: &impl Read,
    tally: &mut Tally,
    check: impl Fn(T::Key, T::Row) -> Verdict,
) -> Verdict {
    Ok(each::<T>(read)?.try_for_each(|row| row.map(|(key, row)| tally.note(check(key, row))))?)
}

/// Counts the keys that a chunk must have in the indexes.
fn indexes(read: &impl Read, tally: &mut Tally, chunk: &Chunk) -> Verdict {
    let id = ChunkId(chunk.id);
    for server in chunk.stored().map(|it| ServerId(it.server)).collect::<BTreeSet<_>>() {
        tally.due(ServerChunks::NAME, (server, id), 1);
    }
    tally.due(Degraded::NAME, id, is_degraded(chunk).into());
    match chunk.state() {
        ChunkState::Open => tally.due(OpenChunks::NAME, (SessionId(chunk.session), id), 1),
        ChunkState::Deleting => tally.due(Deleting::NAME, id, 1),
        _ => {
            let first = read.range::<Refs>(&(id, 0, Default::default(), 0), None).next();
            let is_referenced = first.transpose()?.is_some_and(|(key, _)| key.0 == id);
            tally.due(Deletable::NAME, id, (!is_referenced).into());
        }
    }
    Ok(())
}

/// An extent needs its reference, to a chunk of its own volume or to bytes that are lent to that.
pub(super) fn refers(
    read: &impl Read,
    tally: &mut Tally,
    key: <Refs as Table>::Key,
    len: u64,
    (mut volume, has_lent): (u64, bool),
) -> Verdict {
    if has_lent && read.get::<Loans>(&(key.0, volume))?.is_some_and(|loan| loan.has(key.1, len)) {
        tally.stored(BORROWED, (key.0, volume));
        volume = chunk(read, key.0)?.volume;
    }
    tally.due(REFERENCE, (key, len, volume), 1);
    Ok(())
}

/// Each reference lies within its chunk's committed length, and in none of its holes.
fn references(read: &impl Read, tally: &mut Tally) -> Verdict {
    each::<Loans>(read)?
        .try_for_each(|row| row.map(|(key, loan)| tally.due(BORROWED, key, loan.refs.max(1))))?;
    let mut known = (None, Chunk::default(), Vec::new());
    for row in each::<Refs>(read)? {
        let (key @ (id, off, inode, at), row) = row?;
        if known.0 != Some(id) {
            known = (Some(id), chunk(read, id)?, read.get::<Holes>(&id)?.unwrap_or_default().holes);
        }
        let (_, chunk, holes) = &known;
        let end = off.saturating_add(row.len);
        tally.stored(REFERENCE, (key, row.len, chunk.volume));
        if inode == crate::history::PAST {
            tally.stored(PAST_EXTENT, (at, row.inode, row.file_off, row.until));
        }
        let fits = || {
            let state = chunk.state();
            let len = chunk.committed_len;
            hold!(is_in_use(state), "{inode} at {at} refers to {id}, which is {state:?}");
            hold!(
                end <= len,
                "{inode} at {at} refers to {id} up to {end}, but only {len} bytes are committed"
            );
            let next: Option<&Hole> = holes.get(holes.partition_point(|hole| hole.end <= off));
            let hole = next.filter(|hole| hole.from < end);
            hold!(hole.is_none(), "{inode} at {at} refers to {id} at {off}, into {hole:?}");
            Ok(())
        };
        tally.note(fits());
    }
    Ok(())
}

/// Holes are whole units of sealed chunks, apart from each other.
fn holes(id: ChunkId, chunk: &Chunk, holes: &[Hole]) -> Verdict {
    let state = chunk.state();
    let unit = hole_unit(chunk);
    hold!(state == ChunkState::Sealed, "{id} has a hole map but is {state:?}");
    for hole in holes {
        let whole = hole.from.is_multiple_of(unit) && hole.end.is_multiple_of(unit);
        hold!(whole && hole.from < hole.end, "{id}: {hole:?} is empty or not aligned to {unit}");
    }
    let apart = holes.windows(2).all(|pair| pair[0].end < pair[1].from);
    hold!(apart, "{id}: holes touch or are out of order");
    Ok(())
}

fn replicas(id: ChunkId, chunk: &Chunk) -> Verdict {
    hold!(chunk.id == id.get(), "{id}: the row has a different chunk id");
    hold!(chunk.state() != ChunkState::Unspecified, "{id} has no state");
    let shards = chunk.layout.map_or(0, |layout| layout.data + layout.parity);
    for (i, replica) in chunk.replicas.iter().enumerate() {
        hold!(
            replica.shard < shards,
            "{id} has shard {}, but its layout has {shards}",
            replica.shard
        );
        let others = &chunk.replicas[..i];
        let shard_twice = others.iter().any(|r| r.shard == replica.shard);
        hold!(!shard_twice, "{id} has shard {} twice", replica.shard);
    }
    for copy in &chunk.copies {
        hold!(
            chunk.state() == ChunkState::Sealed,
            "{id} has a remote replica but is {:?}",
            chunk.state()
        );
        let is_data = copy.shard < chunk.layout.unwrap_or_default().data;
        hold!(is_data, "{id} has a remote replica of parity shard {}", copy.shard);
    }
    hold!(!chunk.replicas.is_empty(), "{id} has no replicas");
    Ok(())
}

fn sites(chunk: &Chunk, servers: &AllServers, next_id: u64) -> Verdict {
    let id = ChunkId(chunk.id);
    for (i, replica) in chunk.stored().enumerate() {
        let row = servers.get(&ServerId(replica.server));
        hold!(row.is_some(), "{id} has a replica on the unknown server {}", replica.server);
        let is_first = chunk.stored().take(i).all(|r| r.server != replica.server);
        let has_adopted = row.is_some_and(|row| row.has_adopted);
        hold!(is_first || has_adopted, "{id} has two replicas on server {}", replica.server);
    }
    hold!(chunk.id < next_id, "{id} exists, but the next id is {next_id}");
    Ok(())
}

/// A replica is either in its chunk's set, or unfinished, or doomed.
fn unfinished(
    read: &impl Read,
    (id, generation): (ChunkId, Generation),
    row: &PendingReplicaRow,
) -> Verdict {
    let chunk = chunk(read, id)?;
    let state = chunk.state();
    hold!(state == ChunkState::Sealed, "{id} has an unfinished replica but is {state:?}");
    let fits = |it: Replica| it.r#gen == generation.get() && chunk.stored().all(|one| *one != it);
    let same = row.replica.is_some_and(fits);
    hold!(same, "{id}: unfinished replica {generation} is in the replica set or has a bad row");
    Ok(())
}

fn doomed(
    read: &impl Read,
    servers: &AllServers,
    (server, id, generation): (ServerId, ChunkId, Generation),
    row: &PendingReplicaRow,
) -> Verdict {
    let chunk = chunk(read, id)?;
    let known = servers.contains_key(&server);
    hold!(known, "{id}: replica {generation}, marked for deletion, is on unknown server {server}");
    let has_key = |it: &Replica| it.r#gen == generation.get() && it.server == server.get();
    let same = row.replica.is_some_and(|it| has_key(&it) && chunk.stored().all(|one| *one != it));
    hold!(
        same,
        "{id}: replica {generation}, marked for deletion, is in the replica set or has a bad row"
    );
    let is_pending = read.contains::<PendingReplicas>(&(id, generation))?;
    hold!(!is_pending, "{id}: replica {generation} is both marked for deletion and unfinished");
    Ok(())
}
