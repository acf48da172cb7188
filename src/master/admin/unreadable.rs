//! Lists the files that have lost bytes, or would with the next loss.

use super::failure::Failure;
use super::{linearizable_view, status};
use crate::Shared;
use crate::chunks::replicas;
use crate::chunkservers;
use crate::jobs::scan::each_row;
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_core::ids::{ChunkId, InodeId, ROOT, ReplicaKey, ServerId};
use mooseng_core::pb::{self, Hole};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, shrunk};
use mooseng_namespace::tables::{Chunks, Dentries, Inodes, Refs};
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::calls;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Most files that a reply names, and most bytes of their paths.
const FILES_MAX: usize = 100_000;
const PATHS_BYTES_MAX: usize = 3 << 20;
/// How long the leader waits for what the chunkservers have to say. After that the list counts as
/// incomplete.
const PATIENCE: Duration = Duration::from_secs(15);
/// Replicas whose holes one call asks for.
const REPLICAS_AT_ONCE: usize = 64;

/// Ranges of chunks that cannot be read.
type Lost = Vec<(ChunkId, Hole)>;
/// Holes of replicas, as ranges of their chunks.
type Holes = Vec<(pb::ReplicaId, Hole)>;

/// The files with bytes in chunks that have too few good shards, or in ranges that masters of an
/// earlier epoch have freed (invariant R4).
pub(super) async fn list(
    shared: &Shared,
    risk: &pb::AtRiskRequest,
) -> Result<pb::LoseRegionReply, Failure> {
    let until = seam::now() + PATIENCE;
    linearizable_view(shared).await?;
    // A new leader learns from the full reports which replicas are missing.
    let is_informed = || {
        let is_silent = |id: &ServerId| !shared.leader_state().beats.alive(*id, &shared.limits);
        shared.leader_state().term == shared.raft.term()
            && status::unreported(shared).iter().all(is_silent)
    };
    while !is_informed() && seam::now() < until {
        tokio::time::sleep(shared.limits.heartbeat).await;
    }
    let view = shared.raft.view();
    let was_informed = is_informed();
    let listed = async {
        let (lost, is_all) = lost_ranges(shared, &view, risk, until).await?;
        let files = files_in(&view, lost).await?;
        let mut reply = paths(&view, &files).await?;
        reply.complete &= !shared.leader_state().bad.is_full();
        reply.complete &= was_informed && is_all && files.len() < FILES_MAX;
        Ok(reply)
    };
    Ok(listed.await.map_err(shared.stops())?)
}

/// The lost ranges, and whether every server that was asked has answered.
async fn lost_ranges(
    shared: &Shared,
    view: &View,
    risk: &pb::AtRiskRequest,
    until: Mono,
) -> Result<(Lost, bool), TableError> {
    let mut servers = chunkservers::views(shared)?;
    let none = BTreeSet::new();
    let bad = if risk.spare > 0 {
        shared.leader_state().bad.all()
    } else {
        shared.leader_state().bad.all_lost()
    };
    // Repair waits for a silent server, but programs cannot read from it.
    for (id, server) in &mut servers {
        if guard!(SILENT_SERVER_COUNTS_AS_READABLE, !server.alive)
            || risk.without.contains(&id.get())
        {
            server.state = pb::ServerState::Dead;
        }
    }
    let spare = i32::from(risk.spare > 0);
    let mut lost = Lost::new();
    let first_own = mooseng_namespace::first_id(shared.raft.epoch());
    let mut older: BTreeMap<ServerId, Vec<pb::ReplicaId>> = BTreeMap::new();
    each_row::<Chunks>(view, ChunkId(0), |id, chunk| {
        if mooseng_placement::health(&chunk, &servers, bad.get(&chunk.id).unwrap_or(&none)).spare
            < spare
        {
            lost.push((id, Hole { from: 0, end: u64::MAX }));
        } else if chunk.id < first_own {
            for replica in chunk.stored() {
                older
                    .entry(ServerId(replica.server))
                    .or_default()
                    .push(replicas::replica_id(&chunk, replica));
            }
        }
        ChunkId(chunk.id + 1)
    })
    .await?;
    older.retain(|server, _| servers.get(server).is_some_and(|view| view.alive));
    let asked = older.iter().map(|(server, replicas)| holes_on(shared, *server, replicas, until));
    let (found, answered): (Vec<Holes>, Vec<bool>) =
        join_all(asked.collect::<Vec<_>>()).await.into_iter().unzip();
    let mut holes = found.concat();
    holes.sort_by_key(|(id, _)| id.chunk);
    for holes in holes.chunk_by(|(one, _), (other, _)| one.chunk == other.chunk) {
        let id = ChunkId(holes[0].0.chunk);
        let chunk = view.get::<Chunks>(&id)?.unwrap_or_default();
        let bad = bad.get(&chunk.id).unwrap_or(&none);
        let is_lost = |holed: &BTreeSet<ReplicaKey>| {
            mooseng_placement::health(&chunk, &servers, &(holed | bad)).spare < spare
        };
        lost.extend(lost_in(holes, is_lost).into_iter().map(|range| (id, range)));
    }
    Ok((lost, !answered.contains(&false)))
}

/// The ranges of one chunk in which so many replicas have holes that `is_lost` holds. The other
/// history may have ended before all servers had punched a hole.
fn lost_in(
    holes: &[(pb::ReplicaId, Hole)],
    is_lost: impl Fn(&BTreeSet<ReplicaKey>) -> bool,
) -> Vec<Hole> {
    let edges = holes
        .iter()
        .flat_map(|(id, hole)| [(hole.from, true, id.key()), (hole.end, false, id.key())]);
    let edges = Vec::from_iter(BTreeSet::from_iter(edges));
    let mut holed = BTreeSet::new();
    let mut lost = Vec::new();
    for (&(from, begins, replica), &(end, ..)) in edges.iter().zip(edges.iter().skip(1)) {
        _ = if begins { holed.insert(replica) } else { holed.remove(&replica) };
        lost.extend((from < end && is_lost(&holed)).then_some(Hole { from, end }));
    }
    lost
}

/// The holes that a server has in these replicas, and whether it has answered for all of them.
async fn holes_on(
    shared: &Shared,
    server: ServerId,
    replicas: &[pb::ReplicaId],
    until: Mono,
) -> (Holes, bool) {
    let mut holes = Holes::new();
    let Some(address) = replicas::address(shared, server) else { return (holes, true) };
    for some in replicas.chunks(shrunk!(REPLICAS_AT_ONCE)) {
        let request =
            pb::StatRequest { replicas: some.to_vec(), verify: false, holes: true, kinds: false };
        let call = shared.pool.call::<calls::Stat>(
            &address,
            &request,
            Vec::new(),
            seam::now().until(until),
        );
        let Ok((reply, _)) = call.await else { return (holes, false) };
        for (id, state) in some.iter().zip(reply.states) {
            // A hole takes the same range of each shard.
            let times = u64::from(id.data_shards);
            let logical = |hole: Hole| Hole {
                from: hole.from.saturating_mul(times),
                end: hole.end.saturating_mul(times),
            };
            holes.extend(state.holes.into_iter().map(|hole| (*id, logical(hole))));
        }
    }
    (holes, true)
}

/// The files that refer to these ranges.
async fn files_in(view: &View, lost: Lost) -> Result<BTreeSet<InodeId>, TableError> {
    let mut files = BTreeSet::new();
    for (chunk, range) in lost {
        let from = (chunk, 0, InodeId(0), 0);
        let to = (chunk, range.end, InodeId(0), 0);
        for row in view.range::<Refs>(&from, Some(&to)) {
            let ((_, at, inode, _), row) = row?;
            files.extend((at + row.len > range.from).then_some(inode));
        }
        if files.len() >= FILES_MAX {
            break;
        }
        tokio::task::yield_now().await;
    }
    Ok(files)
}

/// One path of each of these files that has a name.
async fn paths(view: &View, files: &BTreeSet<InodeId>) -> Result<pb::LoseRegionReply, TableError> {
    let named = names(view, files).await?;
    let mut dirs = BTreeSet::new();
    for mut dir in named.values().map(|(parent, _)| *parent) {
        while dir != ROOT && dirs.insert(dir) {
            dir = InodeId(view.get::<Inodes>(&dir)?.unwrap_or_default().parent);
        }
    }
    let dirs = names(view, &dirs).await?;
    let mut bytes = 0;
    let path = |entry| {
        let upwards = std::iter::successors(Some(entry), |(parent, _): &&(InodeId, Vec<u8>)| {
            dirs.get(parent)
        });
        Bytes::from(upwards.fold(Vec::new(), |below, (_, name)| [b"/", &name[..], &below].concat()))
    };
    let fits = |path: &Bytes| {
        bytes += path.len();
        bytes <= PATHS_BYTES_MAX
    };
    let mut unreadable: Vec<Bytes> = named.values().map(path).take_while(fits).collect();
    let complete = unreadable.len() == named.len();
    // The references of snapshots name inode 0.
    let mut has_past = files.contains(&InodeId(0));
    for file in files.iter().filter(|file| !named.contains_key(file)) {
        let Some(row) = view.get::<Inodes>(file)?.filter(|_| !has_past) else { continue };
        has_past = row.trashed > 0
            || guard!(LOSS_IN_SNAPSHOT_NOT_LISTED, mooseng_namespace::is_in_snapshot(view, &row)?);
    }
    unreadable.extend(has_past.then(|| format!("/{}", mooseng_core::posix::SNAPSHOTS_DIR).into()));
    unreadable.sort();
    Ok(pb::LoseRegionReply { complete, unreadable })
}

/// A directory and a name of each of these inodes. No table leads from an inode to its names, so
/// this reads all names.
async fn names(
    view: &View,
    inodes: &BTreeSet<InodeId>,
) -> Result<BTreeMap<InodeId, (InodeId, Vec<u8>)>, TableError> {
    let mut found = BTreeMap::new();
    if !inodes.is_empty() {
        each_row::<Dentries>(view, (ROOT, Vec::new()), |mut key, row| {
            if inodes.contains(&InodeId(row.inode)) {
                found.insert(InodeId(row.inode), key.clone());
            }
            key.1.push(0);
            key
        })
        .await?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: only one of two servers had punched a hole, and the file
    /// could be read.
    #[test]
    fn a_range_is_lost_only_where_too_many_replicas_have_holes() {
        let hole =
            |shard, from, end| (pb::ReplicaId { shard, ..Default::default() }, Hole { from, end });
        let holes = [hole(0, 0, 8), hole(0, 20, 30), hole(1, 4, 20), hole(1, 40, 50)];
        assert_eq!(lost_in(&holes, |holed| holed.len() == 2), [Hole { from: 4, end: 8 }]);
    }
}
