//! O6: once everything has converged, each replica lies on the kind of disk that its class names.
//! Source: the leader's tables, and the files on the simulated disks. A replica may lie elsewhere
//! only if neither its server nor a free one of its region has a disk of that kind with room.
//!
//! Not checked: strict classes (`tiers`), and how soon a replica moves.

use super::liveness::within;
use crate::cluster::full::Cluster;
use crate::cluster::rows::machine;
use crate::disk::SimDisk;
use crate::world::World;
use crate::{stats, trace};
use mooseng_core::ids::{ChunkId, Generation, ServerId};
use mooseng_core::pb::{self, ChunkState, ServerState, region_of};
use mooseng_namespace::tables::{Chunks, Classes, Servers};
use mooseng_store::ReplicaId;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

const SETTLED: Duration = Duration::from_secs(90);

/// Waits until all replicas are on their kinds.
pub async fn check(world: &World, cluster: &Cluster) {
    within("ms until all replicas were on their kinds", SETTLED, trace::now_ns(), || {
        let view = cluster.leader_view(world)?;
        let leader = cluster.leader_name(world).ok_or("no master leads")?;
        misplaced(world, &view, world.wall_ms(&leader).cast_unsigned(), true).map_or(Ok(()), Err)
    })
    .await;
    stats::count("O6 kinds checked");
}

/// The first replica on another kind than its class wants at this time. With `has_excuse` only one
/// that could move.
pub fn misplaced(world: &World, view: &impl Read, now_ms: u64, has_excuse: bool) -> Option<String> {
    let servers =
        Vec::from_iter(view.range::<Servers>(&ServerId(0), None).map(|row| row.expect("tables").1));
    let disks = |server: u64| world.disks(&machine(world, view, ServerId(server)));
    let mut chunks = view.range::<Chunks>(&ChunkId(0), None).map(|row| row.expect("tables").1);
    chunks.find_map(|chunk| {
        let class = view.get::<Classes>(&chunk.class.into()).expect("tables")?;
        let kind = wanted(&class, &chunk, now_ms)
            .filter(|_| chunk.state() != ChunkState::Deleting && chunk.committed_len > 0)?;
        let has_room = |row: &&pb::ServerRow| {
            row.state() == ServerState::Active
                && disks(row.id).iter().any(|it| it.kind() == kind && !it.faults().full)
        };
        chunk.stored().find_map(|replica| {
            let own = servers
                .iter()
                .find(|row| row.id == replica.server && row.state() == ServerState::Active)?;
            let is_free = |row: &&pb::ServerRow| {
                row.id == own.id
                    || (region_of(&row.labels) == region_of(&own.labels)
                        && chunk.stored().all(|it| it.server != row.id))
            };
            let found = disks(own.id).into_iter().find(|disk| holds(disk, &chunk, replica))?.kind();
            (found != kind
                && (!has_excuse || servers.iter().filter(is_free).any(|row| has_room(&row))))
            .then(|| {
                format!("{replica:?} of chunk {} lies on {found:?} instead of {kind}", chunk.id)
            })
        })
    })
}

fn wanted<'a>(class: &'a pb::StorageClass, chunk: &pb::Chunk, now_ms: u64) -> Option<&'a str> {
    let is_old = class.after.is_some_and(|after| {
        now_ms >= chunk.opened_ns / 1_000_000 + after.ms
            || (chunk.layout == after.layout && after.layout != class.layout)
    });
    class
        .tiers
        .as_ref()
        .map(|it| if is_old { &*it.later_kind } else { &*it.kind })
        .filter(|kind| !kind.is_empty())
}

fn holds(disk: &Arc<SimDisk>, chunk: &pb::Chunk, replica: &pb::Replica) -> bool {
    let shard = replica.shard as u8;
    let data_shards = chunk.layout.unwrap_or_default().data as u8;
    let id = ReplicaId {
        chunk: ChunkId(chunk.id),
        generation: Generation(replica.r#gen),
        shard,
        data_shards,
    };
    disk.paths().contains(&id.path())
}
